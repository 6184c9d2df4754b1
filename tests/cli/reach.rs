//! Tests of how little a command needs to know of a cluster: one address, or names that need not exist yet.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use crate::member::Trio;
use crate::support::{Ctrlers, PATIENCE, Server, addresses, eraft, free_ports, run, serve, serve_as};

/// A host that no resolver is asked for, because a part of a name has at most 63 letters.
fn nowhere(port: u16) -> String {
    format!("{}:{port}", "a".repeat(64))
}

#[test]
#[ignore = "slow"]
fn the_address_of_any_node_is_enough_for_every_command() {
    let trio = Trio::start();
    let leader = trio.leader();
    for address in trio.cluster.split(',') {
        let said = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CLUSTER", address));
        said(&["put", "a", "1"]).printed("OK\n");
        said(&["append", "a", "2"]).printed("OK\n");
        said(&["get", "a"]).printed("12");
        said(&["scan"]).printed("a\t12\n");
        said(&["delete", "a"]).printed("OK\n");
        let nodes = &said(&["status", "-o", "json"]).json()["nodes"];
        assert!(nodes[0]["online"] == true && nodes[0]["address"] == address, "{nodes}");
    }
    let (first, next) = (trio.cluster.split(',').next().unwrap(), leader % 3 + 1);
    run(eraft().args(["member", "transfer", "--to", &next.to_string(), "--cluster", first]))
        .printed(&format!("n{next} is now the leader\n"));
    assert_eq!(trio.leader(), next);
}

/// Regression: one address in the node list that belonged to another group or cluster failed every request,
/// although the other addresses were correct.
#[test]
#[ignore = "slow"]
fn the_address_of_any_controller_is_enough() {
    let directory = tempfile::tempdir().unwrap();
    let ctrlers = Ctrlers::start(directory.path());
    let group = addresses(free_ports(1), 1);
    let addresses: Vec<&str> = ctrlers.addresses.split(',').collect();
    let mut member = serve_as("shard", 1, &group, directory.path());
    let _member = Server::start(member.args(["--gid", "100", "--ctrlers", addresses[2]]));
    ctrlers.run(&["join", &format!("100={group}")]).printed("OK: config 1\n");
    for address in addresses {
        let said = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CTRLERS", address));
        said(&["put", "a", "1"]).printed("OK\n");
        said(&["move", "0", "100"]);
        assert_eq!(said(&["query", "1", "-o", "json"]).code, Some(0));
    }
    // An address that is not a controller's, as of a machine that has another task by now, does not keep the others away.
    let with_a_wrong_one = format!("{group},{}", ctrlers.addresses);
    run(eraft().args(["move", "1", "100", "--ctrlers", &with_a_wrong_one])).printed("OK: config 3\n");
}

#[test]
#[ignore = "slow"]
fn a_name_that_does_not_exist_is_a_node_that_is_down() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let start = |id, cluster: &str| {
        let (server, line) = Server::start(serve(id, cluster, directory.path()).args(["--log-level", "off"]));
        assert!(line.starts_with(&format!("n{id} listens on")), "{line}");
        server
    };
    // The names exist while the group is founded. The second name does not exist any more when the other nodes are
    // started again.
    let whole = format!("127.0.0.1:{port},localhost:{},localhost:{}", port + 1, port + 2);
    let founders: Vec<Server> = (1..=3).map(|id| start(id, &whole)).collect();
    run(eraft().args(["put", "a", "0", "--cluster", &whole])).printed("OK\n");
    drop(founders);
    let cluster = format!("127.0.0.1:{port},{},localhost:{}", nowhere(port + 1), port + 2);
    let _nodes = [start(1, &cluster), start(3, &cluster)];
    run(eraft().args(["put", "a", "1", "--cluster", &cluster])).printed("OK\n");
    let dead_first = format!("{},{cluster}", nowhere(1));
    run(eraft().args(["get", "a", "--cluster", &dead_first])).printed("1");
    let nodes = &run(eraft().args(["status", "-o", "json", "--cluster", &cluster])).json()["nodes"];
    assert!(nodes[1]["online"] == false && nodes[1]["address"] == nowhere(port + 1), "{nodes}");

    run(eraft().args(["get", "a", "--timeout", "300ms", "--cluster", &nowhere(1)]))
        .failed(3, &["not executed", &nowhere(1), "cannot connect", "lookup"]);
}

/// A node listens at its own name. A container may get its name later than its process starts.
#[test]
#[ignore = "slow"]
fn a_node_waits_for_its_own_name_and_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = format!("{},{}", nowhere(1), addresses(free_ports(1), 1));
    let config = directory.path().join("eraft.toml");
    std::fs::write(&config, "").unwrap();
    let mut command = serve(1, &cluster, directory.path());
    command.arg("--config").arg(&config);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut log = BufReader::new(child.stderr.take().expect("piped"));
    let out = BufReader::new(child.stdout.take().expect("piped"));
    let mut node = Server { child, out };
    let (mut line, begun) = (String::new(), Instant::now());
    while !line.contains("waiting for this node's host name") {
        line.clear();
        assert!(log.read_line(&mut line).expect("text") > 0, "it ended without a word");
        assert!(begun.elapsed() < PATIENCE, "{line}");
    }
    assert!(line.contains(&nowhere(1)) && line.contains("--listen"), "{line}");
    assert!(node.child.try_wait().unwrap().is_none(), "it ended");
    // logrotate sends this to all nodes. systemd would not start again what ends by it.
    node.signal(libc::SIGHUP);
    node.signal(libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(0));
}
