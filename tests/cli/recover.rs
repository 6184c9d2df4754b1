//! Tests of `data recover`, after a majority of a group is lost for good.

use std::path::Path;

use crate::support::{Ctrlers, Said, Server, addresses, eraft, free_ports, run, serve, serve_as, wait_until};

fn recover(directory: &Path, arguments: &[&str]) -> Said {
    run(eraft().args(["data", "recover"]).arg(directory).args(arguments))
}

#[test]
#[ignore = "slow"]
fn a_surviving_node_goes_on_alone_and_the_group_grows_again() {
    let db = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let cluster = addresses(port, 3);
    let start = |id| Server::start(serve(id, &cluster, db.path()).args(["--log-level", "off"])).0;
    let mut nodes: Vec<Server> = (1..=3).map(start).collect();
    run(eraft().args(["put", "a", "kept", "--cluster", &cluster, "--timeout", "30s"])).printed("OK\n");
    let own = db.path().join("n1");
    recover(&own, &["--new-cluster-id", "second"]).failed(3, &["in use by another process"]);
    nodes[0].signal(libc::SIGTERM);
    nodes[0].wait();
    let there = recover(&own, &["--new-cluster-id", "second"]);
    there.failed(1, &["n2 at 127.0.0.1:", "n3 at 127.0.0.1:", "still answers"]);
    let said = recover(&own, &["--dry-run", "-o", "json"]).json();
    assert_eq!((&said["node"], &said["members"]), (&1.into(), &serde_json::json!([1, 2, 3])));
    drop(nodes);
    for id in [2, 3] {
        std::fs::remove_dir_all(db.path().join(format!("n{id}"))).unwrap();
    }
    recover(&own, &["--new-cluster-id", "eraft"]).failed(2, &["must differ from \"eraft\""]);
    let done = recover(&own, &["--new-cluster-id", "second"]);
    assert!(done.code == Some(0) && done.text().starts_with("OK: n1 is the only member"), "{done:?}");
    assert!(done.err.contains("may be lost") && done.err.contains("cannot be fenced"), "{done:?}");

    let alone = addresses(port, 1);
    // It starts with the flags that are told.
    let flags = done.text().split("start it with ").nth(1).and_then(|told| told.split(", then").next());
    assert_eq!(flags, Some(&format!("--id 1 --cluster 1={alone} --cluster-id second")[..]), "{done:?}");
    let mut command = eraft();
    command.args(["serve", "kv", "--log-level", "off", "--db"]).arg(db.path());
    let (_first, _) = Server::start(command.args(flags.into_iter().flat_map(str::split_whitespace)));
    let ask =
        |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &alone, "--timeout", "30s"]));
    ask(&["get", "a"]).printed("kept");
    ask(&["put", "b", "new"]).printed("OK\n");
    // The group grows again. The ids of the lost members are not given to others.
    let second = addresses(free_ports(1), 1);
    let mut join = eraft();
    join.args(["serve", "kv", "--join", &alone, "--cluster-id", "second", "--log-level", "off", "--db"]);
    let joining = std::thread::scope(|scope| {
        let adding = scope.spawn(|| ask(&["member", "add", &second]));
        let (server, line) = Server::start(join.arg(db.path().join("more")));
        assert!(line.starts_with("n4 listens on "), "{line}");
        (server, adding.join().unwrap())
    });
    assert!(joining.1.text().ends_with("the voters are n1, n4\n"), "{:?}", joining.1);
}

/// The directories of the lost members were not deleted, and these members came back as a majority.
#[test]
#[ignore = "slow"]
fn lost_members_that_come_back_after_a_rename_are_fenced() {
    let db = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let cluster = addresses(port, 3);
    let start = |id| Server::start(serve(id, &cluster, db.path()).args(["--log-level", "off"])).0;
    let nodes: Vec<Server> = (1..=3).map(start).collect();
    run(eraft().args(["put", "a", "kept", "--cluster", &cluster, "--timeout", "30s"])).printed("OK\n");
    drop(nodes);
    assert_eq!(recover(&db.path().join("n1"), &["--new-cluster-id", "second"]).code, Some(0));
    let alone = addresses(port, 1);
    let mut command = serve(1, &alone, db.path());
    let (_first, _) = Server::start(command.args(["--cluster-id", "second", "--log-level", "off"]));
    let _lost = [2, 3].map(start);
    for lost in [port + 1, port + 2] {
        wait_until(|| {
            let said = run(eraft().args(["status", "-o", "json", "--cluster", &addresses(lost, 1)])).json();
            if said["nodes"][0]["role"] == "fenced" { Ok(()) } else { Err(said) }
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_node_without_data_is_refused_and_stays_in_its_cluster() {
    let db = tempfile::tempdir().unwrap();
    let (mut node, _) = Server::start(&mut serve(1, &addresses(free_ports(3), 3), db.path()));
    node.signal(libc::SIGTERM);
    node.wait();
    let own = db.path().join("n1");
    recover(&own, &["--new-cluster-id", "second"]).failed(5, &["no data to recover from"]);
    assert_eq!(recover(&own, &["--dry-run", "-o", "json"]).json()["cluster_id"], "eraft");
    recover(db.path(), &["--dry-run"]).failed(2, &["it is not a node's data directory", "DIR/n1"]);
    assert!(!db.path().join("stores").exists(), "a mistaken directory stays as it is");
}

/// The rest of a sharded cluster looks for its groups by the cluster's name. So a recovered one keeps that, with an ending.
#[test]
#[ignore = "slow"]
fn controllers_are_recovered_under_the_name_that_their_groups_know() {
    let db = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let ctrlers = Ctrlers::start_at(db.path(), port);
    ctrlers.run(&["create", "--shards", "4", "--timeout", "30s"]).printed("OK: config 0\n");
    // The survivor need not be in the majority that acknowledged the command.
    wait_until(|| {
        let status = ctrlers.run(&["status", "-o", "json"]).json();
        let applied = |node: usize| status["nodes"][node]["applied"].as_u64();
        if applied(0) >= applied(1).max(applied(2)) { Ok(()) } else { Err(status) }
    });
    drop(ctrlers);
    let own = db.path().join("ctrler/n1");
    recover(&own, &["--new-cluster-id", "second"]).failed(2, &["use eraft~2"]);
    assert_eq!(recover(&own, &["--new-cluster-id", "eraft~2"]).code, Some(0));
    let alone = addresses(port, 1);
    let mut command = serve_as("ctrler", 1, &alone, db.path());
    let (_server, _) = Server::start(command.args(["--cluster-id", "eraft~2", "--log-level", "off"]));
    let said = run(eraft().args(["query", "--ctrlers", &alone, "--timeout", "30s"]));
    assert!(said.text().starts_with("config 0, the latest: 4 shards"), "{said:?}");
}
