//! Tests of connections: more of them than a node may have open files, and the addresses that a node listens on.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Outcome};
use futures_util::future::join_all;

use crate::admin::sample;
use crate::support::{Server, addresses, eraft, free_ports, run, serve, wait_until};

/// Returns `command`, run by a shell after it has executed `limit`.
fn limited(limit: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{limit} && exec \"$0\" \"$@\"")]).arg(command.get_program());
    shell.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn a_node_takes_all_open_files_that_it_may_have() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve(1, &addresses(free_ports(1), 1), directory.path());
    let (server, _) = Server::start(&mut limited("ulimit -Sn 300 && ulimit -Hn 700", &node));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.child.id())).unwrap();
    let files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(files.split_whitespace().nth(3), Some("700"), "{files}");
}

/// A leader that has no file left ends, and the other nodes must be able to connect to each other to elect another one.
#[test]
#[ignore = "slow"]
fn more_clients_than_open_files_are_told_so_and_the_cluster_goes_on() {
    const FILES: u16 = 300;
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let cluster = addresses(port, 3);
    let start = |id| {
        let node = serve(id, &cluster, directory.path());
        Server::start(limited(&format!("ulimit -n {FILES}"), &node).arg("--log-level=warn")).0
    };
    let mut servers: Vec<Server> = (1..=3).map(start).collect();
    let ask = |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &cluster]));
    ask(&["put", "a", "0"]).printed("OK\n");

    // Some clients connect and send nothing.
    let quiet = |id: u16| TcpStream::connect(("127.0.0.1", port + id % 3)).expect("it is let in");
    let _quiet: Vec<TcpStream> = (0..2 * FILES).map(quiet).collect();
    // More clients than the nodes have room for send requests all the time.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let at = |id: u16| (NodeId(id.into()), SocketAddr::from(([127, 0, 0, 1], port + id - 1)));
    let mut options = ClientOptions::new((1..=3).map(at).collect());
    options.deadline_ms = 3_000;
    let clients: Vec<Client> = runtime.block_on(async {
        let around = || eraft_node::process::surroundings("client").unwrap();
        (0..FILES).map(|_| Client::new(options.clone(), around(), None)).collect()
    });
    let ask_all = || runtime.block_on(join_all(clients.iter().map(|client| client.get("a".into()))));
    let says_why = |answer: &Outcome<_>| matches!(answer, Outcome::Refused(why) if why.detail.contains("client connections"));
    // A busy machine serves fewer clients within their deadline, and their last attempts may all time out.
    let answers = wait_until(|| {
        let answers = ask_all();
        let served = answers.iter().filter(|answer| **answer == Outcome::Ok(Some("0".into()))).count();
        assert!(served < usize::from(FILES), "{served}");
        if served >= 50 && answers.iter().any(says_why) { Ok(answers) } else { Err(answers) }
    });
    for answer in &answers {
        let Outcome::Refused(refused) = answer else { continue };
        assert!(refused.unavailable, "it is worth trying again: {refused:?}");
    }

    // A peer can connect all the same.
    servers[2].child.kill().unwrap();
    servers[2].wait();
    servers[2] = start(3);
    let leader = wait_until(|| {
        let status = ask(&["status", "-o", "json"]).json();
        let nodes = status["nodes"].as_array().unwrap();
        let knows = |node: &serde_json::Value| node["online"] == true && node["leader"] == status["leader"];
        status["leader"].as_u64().filter(|_| nodes.iter().all(knows)).ok_or(status)
    });
    assert!((1..=3).contains(&leader));

    drop(clients);
    ask(&["put", "a", "1"]).printed("OK\n");
    ask(&["get", "a"]).printed("1");
    for server in &mut servers {
        assert_eq!(server.child.try_wait().unwrap(), None, "nobody has ended");
    }
}

#[test]
#[ignore = "slow"]
fn a_client_that_asks_too_often_waits_and_loses_nothing() {
    let (directory, admin) = (tempfile::tempdir().unwrap(), free_ports(1));
    let cluster = addresses(free_ports(1), 1);
    let mut node = serve(1, &cluster, directory.path());
    node.args(["--client-requests-max", "10", "--admin", &addresses(admin, 1), "--log-level", "off"]);
    let (_node, _) = Server::start(&mut node);
    let load = ["bench", "--clients", "2", "--seconds", "1", "--mix", "get=1", "-o", "json", "--cluster"];
    let report = run(eraft().args(load).arg(&cluster)).json();
    assert_eq!(report["errors"], 0, "{report}");
    let refused = sample(admin, r#"eraft_requests_total{operation="get",code="overloaded"}"#);
    assert!(refused.is_some_and(|refused| refused > 0.0), "{refused:?}: {report}");
}

fn serve_elsewhere(directory: &Path, known: u16, listen: &str) -> Command {
    let mut command = serve(1, &addresses(known, 1), directory);
    command.args(["--listen", listen]);
    command
}

#[test]
#[ignore = "slow"]
fn a_node_may_listen_elsewhere_than_others_reach_it() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let at = format!("127.0.0.1:{}", port + 1);
    let (_server, line) = Server::start(&mut serve_elsewhere(directory.path(), port, &at));
    assert!(line.starts_with(&format!("n1 listens on {at}, advertised as 127.0.0.1:{port} (")), "{line}");
    run(eraft().args(["put", "a", "1", "--cluster", &at])).printed("OK\n");
    let other = tempfile::tempdir().unwrap();
    run(serve_elsewhere(other.path(), port, &at).args(["--log-level", "off"])).failed(3, &[&at, "--listen"]);
    run(&mut serve_elsewhere(other.path(), port, "127.0.0.1")).failed(2, &["--listen", "0.0.0.0:5001"]);
}
