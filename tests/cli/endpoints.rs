//! Tests of `--endpoints` and of the default address. `ERAFT_PORT_BASE` moves the default to a port that the test owns.

use std::path::Path;

use serde_json::Value;

use crate::support::{Said, Server, Single, addresses, eraft, free_ports, run, serve_as};

/// Runs `eraft up` without a port flag. Returns its output up to the last line.
fn up(data: &Path, port: u16, arguments: &[&str]) -> (Server, String) {
    let mut command = eraft();
    command.args(["up", "--data"]).arg(data).args(arguments).env("ERAFT_PORT_BASE", port.to_string());
    let (mut server, mut printed) = Server::start(&mut command);
    while !printed.ends_with("Press Ctrl-C to stop") {
        printed += &format!("\n{}", server.line());
    }
    (server, printed)
}

fn by_default(port: u16, line: &str) -> Said {
    run(eraft().args(line.split(' ')).env("ERAFT_PORT_BASE", port.to_string()))
}

fn through(endpoints: &str, line: &str) -> Said {
    run(eraft().args(line.split(' ')).args(["--endpoints", endpoints]))
}

/// Returns the `address` fields of the JSON array `list` in the output.
fn listed(said: &Said, list: &str) -> String {
    let address = |item: &Value| item["address"].as_str().unwrap().to_owned();
    said.json()[list].as_array().unwrap().iter().map(address).collect::<Vec<_>>().join(",")
}

#[test]
#[ignore = "slow"]
fn commands_without_an_address_use_the_cluster_of_up_only_where_that_is_safe() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let (_up, printed) = up(directory.path(), port, &["--single", "--replicas", "1"]);
    let address = addresses(port, 1);
    assert!(printed.contains(&format!("\n  eraft put hello world --endpoints {address}\n")), "{printed}");
    assert!(printed.contains(&format!("curl -X PUT --data-binary world http://{address}/v1/kv/hello\n")));
    assert!(printed.contains(&format!("\nexport ERAFT_CLUSTER={address}\n")), "{printed}");

    let put = by_default(port, "put a 1");
    assert_eq!((put.code, put.text()), (Some(0), "OK\n"), "{put:?}");
    assert!(put.err.contains(&format!("using the local cluster at {address}")), "{put:?}");
    by_default(port, "get a").printed("1");
    by_default(port, "scan").printed("a\t1\n");
    for line in ["status", "member list", "log level", "compare", "export"] {
        assert_eq!(by_default(port, line).code, Some(0), "{line}");
    }
    for line in [
        "import -",
        "backup save /none",
        "backup restore /none",
        "bench",
        "leave 100",
        "member remove 1",
        "member transfer --to 1",
        "member drain 1",
        "member confirm",
        "config set slow-request 1s",
        "log level debug",
        "dashboard --allow-changes",
    ] {
        by_default(port, line).failed(2, &["--endpoints", "never uses a default address"]);
    }
    let mut list = eraft();
    list.args(["member", "list"]).env("ERAFT_PORT_BASE", port.to_string());
    run(list.env("ERAFT_CTRLERS", addresses(free_ports(1), 1))).failed(2, &["ERAFT_CTRLERS does not apply"]);
}

#[test]
#[ignore = "slow"]
fn an_unused_default_port_is_a_usage_error_and_an_unused_endpoint_is_unavailable() {
    let port = free_ports(1);
    // A command that retried would outlast the test.
    by_default(port, "put a 1 --timeout 1h").failed(2, &["--endpoints", "`eraft up`", &addresses(port, 1)]);
    through(&addresses(port, 1), "put a 1 --timeout 200ms").failed(3, &["--endpoints", &addresses(port, 1)]);
    through("db1", "get a").failed(2, &["--endpoints", "\"db1\"", "HOST:PORT"]);
}

#[test]
#[ignore = "slow"]
fn endpoints_find_a_sharded_cluster_through_any_node() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(5));
    let _up = up(directory.path(), port, &["--controllers", "1", "--groups", "2", "--replicas", "2"]);
    assert_eq!(by_default(port, "put a 1").text(), "OK\n");
    for node in port..port + 5 {
        through(&addresses(node, 1), "get a").printed("1");
    }
    let node = format!("{},http://127.0.0.1:{}/", addresses(free_ports(1), 1), port + 4);
    assert_eq!(listed(&through(&node, "status -o json"), "nodes"), addresses(port, 5));
    through(&node, "move 0 101").printed("OK: config 2\n");
    assert_eq!(through(&node, "query -o json").code, Some(0));
    assert_eq!(
        through(&node, "config set slow-request 1s -o json").json()["nodes"].as_array().unwrap().len(),
        5
    );

    through(&node, "member remove 1").failed(2, &["sharded", "--group"]);
    assert_eq!(listed(&through(&node, "member list --group 100 -o json"), "members"), addresses(port + 1, 2));
    assert_eq!(listed(&through(&node, "member list --group ctrler -o json"), "members"), addresses(port, 1));
    through(&node, "member list --group x").failed(2, &["--group x", "ctrler"]);
    let by_cluster = ["member", "list", "-o", "json", "--cluster", &addresses(port, 1)];
    assert_eq!(listed(&run(eraft().args(by_cluster).env("ERAFT_GROUP", "x")), "members"), addresses(port, 1));
    through(&node, "member list --group 7").failed(1, &["--group 7", "no such group"]);
    let mut both = eraft();
    both.args(["get", "a"]).env("ERAFT_CTRLERS", addresses(port, 1));
    run(both.env("ERAFT_ENDPOINTS", addresses(port + 4, 1))).printed("1");
    by_default(port, &format!("member list --group 100 --cluster {}", addresses(port, 1)))
        .failed(2, &["--group cannot be used with --cluster"]);
}

#[test]
#[ignore = "slow"]
fn endpoints_find_all_members_of_a_single_group_once() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let _up = up(directory.path(), port, &["--single"]);
    let alias = format!("localhost:{}", port + 1);
    through(&alias, "put a 1").printed("OK\n");
    assert_eq!(listed(&through(&alias, "status -o json"), "nodes"), addresses(port, 3));
    assert_eq!(listed(&through(&alias, "member list -o json"), "members"), addresses(port, 3));
    through(&alias, "member list --group 100").failed(2, &["not sharded"]);
    through(&alias, "query").failed(1, &["needs a sharded cluster"]);
}

/// As with a published container port, the advertised address leads to another process on the client's machine.
#[test]
#[ignore = "slow"]
fn an_endpoint_replaces_an_advertised_address_that_leads_elsewhere() {
    let directory = tempfile::tempdir().unwrap();
    let (other, published) = (Single::start(&directory.path().join("other")), addresses(free_ports(1), 1));
    let mut serve = crate::support::serve(1, &addresses(other.port, 1), &directory.path().join("own"));
    let _own = Server::start(serve.args(["--listen", &published]));
    for value in ["1", "2"] {
        through(&published, &format!("put a {value}")).printed("OK\n");
    }
    by_default(other.port, &format!("get a --cluster {published}")).printed("2");
    other.run(&["get", "a"]).failed(1, &["no such key"]);
}

#[test]
#[ignore = "slow"]
fn a_flag_beats_the_variables_which_must_lead_to_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let (live, dead) = (addresses(node.port, 1), addresses(free_ports(1), 1));
    run(eraft().args(["put", "a", "1"]).env("ERAFT_ENDPOINTS", &live)).printed("OK\n");
    run(eraft().args(["get", "a", "--endpoints", &live]).env("ERAFT_CLUSTER", &dead)).printed("1");
    run(eraft().args(["get", "a", "--cluster", &live]).env("ERAFT_ENDPOINTS", &dead)).printed("1");
    let with = |endpoints: &str| {
        run(node.eraft(&["put", "a", "2", "--timeout", "2s"]).env("ERAFT_ENDPOINTS", endpoints))
    };
    let other = Single::start(&directory.path().join("other"));
    with(&addresses(other.port, 1))
        .failed(2, &["ERAFT_CLUSTER and ERAFT_ENDPOINTS lead to different clusters"]);
    with(&dead).failed(3, &["cannot verify", "unset one"]);
    node.run(&["get", "a"]).printed("1");
    with(&live).printed("OK\n");
    with(&format!("localhost:{}", node.port)).printed("OK\n");
}

#[test]
#[ignore = "slow"]
fn writes_without_an_address_refuse_a_node_that_up_has_not_started() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    node.run(&["put", "a", "1"]).printed("OK\n");
    for line in ["put a 2", "delete a", "txn delete a"] {
        by_default(node.port, line).failed(2, &["--endpoints", "not started by `eraft up`"]);
    }
    by_default(node.port, "get a").printed("1");
}

#[test]
#[ignore = "slow"]
fn continuous_rebalancer_waits_for_its_endpoints() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(2);
    let arguments = ["rebalance", "--continuous", "--window", "200ms", "--timeout", "200ms", "--endpoints"];
    let mut rebalancer = Server::spawn(eraft().args(arguments).arg(addresses(port, 1)));
    rebalancer.await_stderr("waiting: ");
    let _up = up(directory.path(), port, &["--controllers", "1", "--groups", "1", "--replicas", "1"]);
    rebalancer.await_stderr("measuring the load");
}

#[test]
#[ignore = "slow"]
fn command_does_not_follow_a_member_address_to_another_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let cluster = addresses(port, 3);
    let start = |id| Server::start(&mut crate::support::serve(id, &cluster, directory.path()));
    let first = start(1);
    let _others = [start(2), start(3)];
    let healthy = addresses(port + 1, 2);
    through(&healthy, "put a 1 --timeout 30s").printed("OK\n");

    drop(first);
    let mut stranger = crate::support::serve(1, &addresses(port, 1), &directory.path().join("stranger"));
    let _stranger = Server::start(stranger.args(["--cluster-id", "stranger"]));
    through(&addresses(port, 1), "put a 2").printed("OK\n");
    through(&healthy, "get a --timeout 30s").printed("1");
}

#[test]
#[ignore = "slow"]
fn inspect_fails_for_an_endpoint_outside_the_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(2);
    let _clusters = [port, port + 1].map(|port| {
        Server::start(&mut crate::support::serve(
            1,
            &addresses(port, 1),
            &directory.path().join(port.to_string()),
        ))
    });
    through(&addresses(port, 1), "put a 1").printed("OK\n");
    through(&addresses(port + 1, 1), "put a 1").printed("OK\n");
    let severities = |endpoints: &str| {
        let said = through(endpoints, "inspect -o json");
        let mut findings = said.json()["findings"].as_array().unwrap().clone();
        findings.retain(|finding| finding["check"] == "endpoints");
        (
            said.code,
            Vec::from_iter(findings.iter().map(|it| it["severity"].as_str().unwrap().to_owned())).join(" "),
        )
    };
    assert_eq!(severities(&addresses(port, 2)), (Some(1), "critical".to_owned()));
    let (healthy, found) = severities(&format!("127.0.0.1:{port},localhost:{port}"));
    assert_eq!(found, "");
    // This node waits for the other members of its list.
    let unused = free_ports(3);
    let _waiting = Server::start(&mut crate::support::serve(
        1,
        &addresses(unused, 3),
        &directory.path().join("waiting"),
    ));
    assert_eq!(severities(&format!("127.0.0.1:{port},127.0.0.1:{unused}")), (healthy, "advice".to_owned()));
}

#[test]
#[ignore = "slow"]
fn new_client_reads_through_a_shard_node_while_the_controllers_are_down() {
    let directory = tempfile::tempdir().unwrap();
    let ctrlers = addresses(free_ports(1), 1);
    let group = addresses(free_ports(1), 1);
    let ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrlers, directory.path()));
    let _group = Server::start(serve_as("shard", 1, &group, directory.path()).args([
        "--gid",
        "100",
        "--ctrlers",
        &ctrlers,
    ]));
    assert_eq!(through(&ctrlers, &format!("join 100={group}")).code, Some(0));
    through(&ctrlers, "put a 1 --timeout 30s").printed("OK\n");
    drop(ctrler);
    through(&group, "get a").printed("1");
}
