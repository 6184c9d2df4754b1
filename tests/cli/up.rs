//! Tests of `up`, which starts a whole cluster.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{Said, Server, addresses, eraft, free_ports, kill, run, wait_for, wait_until};

fn up(data: &Path, port: u16, arguments: &[&str]) -> Command {
    let mut command = eraft();
    command.args(["up", "--port-base", &port.to_string(), "-o", "json", "--data"]).arg(data).args(arguments);
    command
}

/// Starts a cluster of `nodes` nodes. Returns it with the output of `up` when it is ready.
fn start(data: &Path, port: u16, arguments: &[&str], nodes: usize) -> (Server, Value) {
    let begun = Instant::now();
    let (server, line) = Server::start(&mut up(data, port, arguments));
    let ready: Value = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
    assert_eq!((&ready["ready"], ready["nodes"].as_array().unwrap().len()), (&Value::Bool(true), nodes));
    println!("up took {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(10));
    (server, ready)
}

/// Starts a single group of three nodes.
fn start_single(data: &Path, port: u16) -> (Server, Value) {
    start(data, port, &["--single"], 3)
}

fn pids(ready: &Value) -> Vec<u32> {
    let nodes = ready["nodes"].as_array().unwrap();
    nodes.iter().map(|node| node["pid"].as_u64().unwrap() as u32).collect()
}

/// Waits until there is no process `pid`. A zombie counts as gone.
#[cfg(target_os = "linux")]
fn wait_until_gone(pid: u32) {
    wait_for("a process is gone", || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.map_or(true, |stat| stat.contains(") Z ")).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_cluster_starts_survives_its_leader_stops_and_starts_again() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let (mut server, ready) = start_single(directory.path(), port);
    let cluster = addresses(port, 3);
    assert_eq!(ready["cluster"], cluster);
    let client = |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &cluster]));
    client(&["put", "a", "1"]).printed("OK\n");

    let leader = client(&["status", "-o", "json"]).json()["leader"].as_u64().unwrap();
    kill(pids(&ready)[leader as usize - 1], libc::SIGKILL);
    client(&["append", "a", "2"]).printed("OK\n");
    client(&["get", "a"]).printed("12");
    let status = client(&["status", "-o", "json"]).json();
    assert_eq!(status["nodes"][leader as usize - 1]["online"], false);
    assert_ne!(status["leader"], leader);

    server.signal(libc::SIGTERM);
    assert_eq!(server.wait().code(), Some(0));
    let said = server.rest_of_stderr();
    assert!(said.contains(&format!("n{leader} exited: signal: 9")), "{said}");
    let its_log = format!("n{leader}.log:\n  ");
    assert!(said.contains(&its_log) && said.contains("INFO eraft::node"), "the end of its log: {said}");
    let stopped: Vec<&str> = said.lines().filter(|line| line.ends_with(" stopped")).collect();
    let others: Vec<String> = (1..=3).filter(|id| *id != leader).map(|id| format!("n{id} stopped")).collect();
    assert_eq!(stopped, others, "in order");

    let (_server, _) = start_single(directory.path(), port);
    client(&["get", "a"]).printed("12");
}

#[test]
#[ignore = "slow"]
fn a_port_in_use_is_told_before_anything_starts() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let _taken = TcpListener::bind(("127.0.0.1", port + 2)).unwrap();
    let data = directory.path().join("data");
    let said = run(&mut up(&data, port, &["--single"]));
    said.failed(3, &[&format!("127.0.0.1:{}", port + 2), "in use", "nothing was started", "--port-base"]);
    assert!(!data.exists());
}

/// On other ports, too: there each node would end by itself, with a report of its own.
#[test]
#[ignore = "slow"]
fn a_cluster_that_runs_is_not_started_again() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(6));
    let (_server, _) = start_single(directory.path(), port);
    for port in [port, port + 3] {
        run(&mut up(directory.path(), port, &["--single"])).failed(3, &["another `eraft up`", "--data"]);
    }
    // A sharded cluster has other directories.
    let small = ["--controllers", "1", "--groups", "1", "--replicas", "1"];
    let _sharded = start(directory.path(), port + 3, &small, 2);
}

#[test]
#[ignore = "slow"]
fn when_all_nodes_have_ended_so_does_up() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let (mut server, ready) = start_single(directory.path(), port);
    for pid in pids(&ready) {
        kill(pid, libc::SIGKILL);
    }
    assert_eq!(server.wait().code(), Some(5));
    let said = server.rest_of_stderr();
    assert!(said.contains("all nodes have exited") && said.contains("n3.log"), "{said}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn nodes_end_with_an_up_that_is_killed() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let (mut server, ready) = start_single(directory.path(), port);
    server.child.kill().unwrap();
    server.wait();
    pids(&ready).into_iter().for_each(wait_until_gone);
}

#[test]
#[ignore = "slow"]
fn a_sharded_cluster_is_ready_at_once_and_goes_on_where_it_stopped() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    let (mut server, ready) = start(directory.path(), port, &["--shards", "16"], 9);
    let ctrlers = addresses(port, 3);
    let seen = (&ready["ctrlers"], &ready["config"], &ready["groups"], &ready["shards"]);
    assert_eq!(seen, (&json!(ctrlers), &json!(1), &json!([100, 101]), &json!(16)));
    let client = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CTRLERS", &ctrlers));
    for key in 0..20 {
        client(&["put", &format!("k{key}"), &key.to_string()]).printed("OK\n");
    }
    client(&["append", "k3", "!"]).printed("OK\n");
    client(&["cas", "k4", "4", "four"]).printed("OK\n");
    client(&["delete", "k5"]).printed("OK\n");
    client(&["move", "0", "101"]).printed("OK: config 2\n");
    let check = |client: &dyn Fn(&[&str]) -> Said| {
        client(&["get", "k3"]).printed("3!");
        client(&["get", "k4"]).printed("four");
        client(&["get", "k5"]).failed(1, &["no such key"]);
        let said = client(&["scan", "--prefix", "k1"]);
        let expected = ["k1\t1".to_owned()].into_iter().chain((10..20).map(|key| format!("k{key}\t{key}")));
        said.printed(&expected.map(|line| line + "\n").collect::<String>());
    };
    check(&client);
    let (status, shards) = wait_until(|| {
        let status = client(&["status", "-o", "json"]).json();
        let leaders = status["nodes"].as_array().unwrap().iter().filter(|node| node["role"] == "leader");
        let shards: Vec<Value> =
            leaders.filter_map(|node| node["shards"].as_array()).flatten().cloned().collect();
        if shards.len() == 16 && shards.iter().all(|shard| shard["state"] == "Serving") {
            return Ok((status, shards));
        }
        Err(status)
    });
    assert_eq!((&status["config"], status["nodes"].as_array().unwrap().len()), (&json!(2), 9), "{status}");
    let keys: u64 = shards.iter().map(|shard| shard["keys"].as_u64().unwrap()).sum();
    assert!(keys >= 19, "what was written is counted: {status}");
    let said = client(&["status", "--list-shards"]);
    let lines: Vec<&str> = said.text().lines().collect();
    assert_eq!(
        (lines[0], lines[11], lines.len()),
        ("config 2", "GROUP\tSHARD\tSTATE\tEPOCH\tKEYS\tSIZE\tREQUESTS/MIN", 28)
    );
    assert!(lines[5].starts_with("g100/n1\t127.0.0.1:"), "{said:?}");

    server.signal(libc::SIGTERM);
    assert_eq!(server.wait().code(), Some(0));
    let said = server.rest_of_stderr();
    let names = |directory: &'static str| (1..=3).map(move |id| format!("{directory}/n{id} stopped"));
    let expected: Vec<_> = ["g101", "g100", "ctrler"].into_iter().flat_map(names).collect();
    assert_eq!(said.lines().collect::<Vec<_>>(), expected, "the groups, then the controllers");

    // The cluster starts again on other ports and with one more group.
    let port = free_ports(12);
    let (mut server, ready) = start(directory.path(), port, &["--groups", "3"], 12);
    assert_eq!((&ready["groups"], &ready["shards"]), (&json!([100, 101, 102]), &json!(16)));
    let ctrlers = addresses(port, 3);
    let client = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CTRLERS", &ctrlers));
    check(&client);
    server.signal(libc::SIGTERM);
    assert_eq!(server.wait().code(), Some(0));

    let said = run(&mut up(directory.path(), port, &[]));
    said.failed(2, &["data of group 102", "--groups"]);
}

fn stop(mut server: Server) {
    server.signal(libc::SIGTERM);
    assert_eq!(server.wait().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn a_cluster_grows_and_shrinks_to_the_size_that_is_asked_for() {
    let data = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let (server, _) = start(data.path(), port, &["--single", "--nodes", "1"], 1);
    let client = |port, count, arguments: &[&str]| {
        run(eraft().args(arguments).args(["--cluster", &addresses(port, count), "--timeout", "20s"]))
    };
    let voters = |port, count| {
        let members = client(port, count, &["member", "list", "-o", "json"]).json();
        let members = members["members"].as_array().unwrap().clone();
        assert!(members.iter().all(|member| member["role"] == "voter"), "{members:?}");
        members.iter().map(|member| member["id"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    client(port, 1, &["put", "a", "kept"]).printed("OK\n");
    stop(server);
    // The members are on other ports than before, so the group has to record where they are.
    let port = free_ports(3);
    let (server, ready) = start(data.path(), port, &["--single", "--nodes", "3"], 3);
    assert_eq!((&ready["cluster"], voters(port, 3)), (&json!(addresses(port, 3)), vec![1, 2, 3]));
    stop(server);
    let (server, _) = start(data.path(), port, &["--single", "--nodes", "2"], 2);
    assert_eq!(voters(port, 2), [1, 2]);
    stop(server);
    // The number of a member that has left is not given again, and without --nodes the cluster stays as it is.
    let (server, _) = start(data.path(), port, &["--single", "--nodes", "3"], 3);
    assert_eq!(voters(port, 3), [1, 2, 4]);
    stop(server);
    let (_server, _) = start(data.path(), port, &["--single"], 3);
    assert_eq!(voters(port, 3), [1, 2, 4]);
    client(port, 3, &["get", "a"]).printed("kept");
}

#[test]
#[ignore = "slow"]
fn a_sharded_cluster_grows_with_its_controllers() {
    let (data, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let (server, _) = start(data.path(), port, &["--groups", "1", "--nodes", "1"], 2);
    let client = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CTRLERS", addresses(port, 1)));
    client(&["put", "a", "kept"]).printed("OK\n");
    stop(server);
    let (_server, ready) = start(data.path(), port, &["--groups", "1", "--nodes", "2"], 4);
    assert_eq!(ready["ctrlers"], addresses(port, 2));
    client(&["get", "a"]).printed("kept");
    let config = client(&["query", "-o", "json"]).json();
    let of_group = addresses(port + 2, 2);
    assert_eq!(config["groups"][0]["addresses"], json!(of_group.split(',').collect::<Vec<_>>()));
}

/// In eRaft each of these commands ended controllers or took all shards away from their groups (B8, B9, B10).
#[test]
#[ignore = "slow"]
fn bad_commands_are_refused_and_a_cluster_goes_on_as_if_nothing_had_been() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    let (_server, _) = start(directory.path(), port, &[], 9);
    let ctrlers = addresses(port, 3);
    let client = |arguments: &[&str]| run(eraft().args(arguments).env("ERAFT_CTRLERS", &ctrlers));
    let config = client(&["query", "-o", "json"]).json();
    let keys: Vec<String> = (0..20).map(|key| format!("k{key}")).collect();
    keys.iter().for_each(|key| client(&["put", key, "0"]).printed("OK\n"));
    let cases: [(&[&str], i32, &[&str]); 6] = [
        (&["join", "100:typo"], 2, &["100:typo", "such as 100=HOST:PORT"]),
        (
            &["move", "10", "100"],
            1,
            &["move 10 100: refused: shard 10 does not exist", "use a shard in that range"],
        ),
        (&["move", "3", "999"], 1, &["move 3 999: refused: group 999 is not joined", "eraft query"]),
        (&["move", "abc", "1"], 2, &["'abc'", "--help"]),
        (&["leave", "999"], 1, &["leave 999: refused: group 999 is not joined", "eraft query"]),
        (&["query", "99999"], 1, &["query 99999: no such config", "0 to 1 are available"]),
    ];
    let mut expected = "0".to_owned();
    for (arguments, code, words) in cases {
        client(arguments).failed(code, words);
        assert_eq!(client(&["query", "-o", "json"]).json(), config, "after {arguments:?}");
        expected.push('+');
        for key in &keys {
            client(&["append", key, "+"]).printed("OK\n");
            client(&["get", key]).printed(&expected);
        }
    }
    // Valid commands still work.
    client(&["move", "3", "101"]).printed("OK: config 2\n");
    keys.iter().for_each(|key| client(&["get", key]).printed(&expected));
}

#[test]
#[ignore = "slow"]
fn each_node_gets_an_admin_port_if_that_is_wanted() {
    let (directory, port, admin) = (tempfile::tempdir().unwrap(), free_ports(3), free_ports(3));
    let flags = ["--single", "--admin-port-base", &admin.to_string()];
    let (_server, ready) = start(directory.path(), port, &flags, 3);
    assert_eq!(ready["nodes"][2]["admin"], addresses(admin + 2, 1));
    for port in admin..admin + 3 {
        assert_eq!(crate::admin::get(port, "/livez").0, 200);
    }
}

/// The group must not bootstrap again and serve its shards as empty.
#[test]
#[ignore = "slow"]
fn a_group_whose_directory_is_gone_is_missed() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let small = ["--controllers", "1", "--replicas", "1"];
    let client = |arguments: &[&str]| {
        run(eraft().args(arguments).args(["--ctrlers", &addresses(port, 1), "--timeout", "30s"]))
    };
    let (mut server, _) = start(directory.path(), port, &small, 3);
    for key in 0..10 {
        client(&["put", &format!("k{key}"), "kept"]).printed("OK\n");
    }
    server.signal(libc::SIGTERM);
    server.wait();
    let (place, elsewhere) = (directory.path().join("g101"), directory.path().join("elsewhere"));
    std::fs::rename(&place, &elsewhere).unwrap();
    let said = run(&mut up(directory.path(), port, &small));
    assert_eq!(said.code, Some(5), "{said:?}");
    assert!(said.err.contains("g101 was missing") && said.err.contains("--data-lost"), "{said:?}");

    std::fs::remove_dir_all(&place).unwrap();
    std::fs::rename(&elsewhere, &place).unwrap();
    let _server = start(directory.path(), port, &small, 3);
    for key in 0..10 {
        client(&["get", &format!("k{key}")]).printed("kept");
    }
}
