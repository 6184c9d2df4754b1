//! Tests of `member transfer`: the named member leads, or one line says why not.

use serde_json::Value;

use crate::admin::get;
use crate::support::{Said, Server, addresses, eraft, free_ports, run, serve, wait_for, wait_until};

/// A group of three nodes.
pub struct Trio {
    servers: Vec<Server>,
    pub cluster: String,
    _directory: tempfile::TempDir,
}

impl Trio {
    pub fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = addresses(free_ports(3), 3);
        let servers = (1..=3)
            .map(|id| Server::start(serve(id, &cluster, directory.path()).args(["--log-level", "off"])).0);
        Self { servers: servers.collect(), cluster, _directory: directory }
    }

    fn run(&self, arguments: &[&str]) -> Said {
        run(eraft().args(arguments).env("ERAFT_CLUSTER", &self.cluster))
    }

    /// Returns the leader, once all running nodes agree on one.
    pub fn leader(&self) -> u64 {
        wait_until(|| {
            let status = self.run(&["status", "-o", "json"]).json();
            let nodes = status["nodes"].as_array().expect("a list").iter();
            let mut named = nodes.filter(|node| node["online"] == true).map(|node| node["leader"].as_u64());
            let leader = status["leader"].as_u64();
            leader.filter(|_| named.all(|name| name == leader)).ok_or(status)
        })
    }
}

fn answer(leader: u64, transferred: bool) -> Value {
    serde_json::json!({ "leader": leader, "transferred": transferred })
}

#[test]
#[ignore = "slow"]
fn leadership_goes_where_the_operator_says_and_nowhere_else() {
    let mut trio = Trio::start();
    let first = trio.leader();
    trio.run(&["put", "a", "1"]).printed("OK\n");
    let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    trio.run(&["member", "transfer", "--to", &second.to_string()])
        .printed(&format!("n{second} is now the leader\n"));
    assert_eq!(trio.leader(), second);
    trio.run(&["member", "transfer", "--to", &second.to_string()])
        .printed(&format!("n{second} is already the leader\n"));
    let again = trio.run(&["member", "transfer", "--to", &third.to_string(), "-o", "json"]).json();
    assert_eq!(again, answer(third, true));
    let already = trio.run(&["member", "transfer", "--to", &third.to_string(), "-o", "json"]).json();
    assert_eq!(already, answer(third, false));
    trio.run(&["get", "a"]).printed("1");

    // A dead member cannot take over. The leader reports that and goes on.
    trio.servers[first as usize - 1].child.kill().unwrap();
    trio.servers[first as usize - 1].wait();
    let dead = trio.run(&["member", "transfer", "--to", &first.to_string()]);
    dead.failed(
        1,
        &[&format!("cannot make n{first} the leader"), "did not take over within an election timeout"],
    );
    assert_eq!(trio.leader(), third);
    trio.run(&["put", "a", "2"]).printed("OK\n");

    trio.run(&["member", "transfer", "--to", "4"]).failed(2, &["--to 4", "--cluster lists 3 nodes"]);
    trio.run(&["member", "transfer", "--to", "0"]).failed(2, &["--to", "0"]);
    let other = trio.run(&[
        "member",
        "transfer",
        "--to",
        &second.to_string(),
        "--cluster-id",
        "other",
        "--timeout",
        "1s",
    ]);
    other.failed(1, &["cannot make n", "this node belongs to cluster \"eraft\", not \"other\""]);

    // Two of three nodes are gone, so no leader can be found.
    for number in [second, third] {
        trio.servers[number as usize - 1].child.kill().unwrap();
        trio.servers[number as usize - 1].wait();
    }
    trio.run(&["member", "transfer", "--to", "1", "--timeout", "500ms"])
        .failed(3, &["no leader", "eraft status"]);
}

#[test]
#[ignore = "slow"]
fn a_new_group_waits_for_all_its_nodes_or_is_told_who_will_not_come() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = addresses(free_ports(3), 3);
    let _nodes: Vec<Server> =
        [1, 2].map(|id| Server::start(&mut serve(id, &cluster, directory.path())).0).into();
    let ask = |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &cluster]));
    // Until n1 has reached n2, it reports both other nodes as missing.
    wait_for("n1 waits for n3 only", || {
        let node = &ask(&["status", "-o", "json"]).json()["nodes"][0];
        let notice = node["notice"].as_str().unwrap_or_default();
        (node["role"] == "waiting" && notice.contains("member found --without 3")).then_some(())
    });
    ask(&["put", "a", "1", "--timeout", "500ms"]).failed(3, &["not executed"]);
    ask(&["member", "found", "--without", "3"]).printed("OK: bootstrapping with n1, n2\n");
    ask(&["put", "a", "1"]).printed("OK\n");
    ask(&["member", "found", "--without", "3"]).failed(1, &["already belongs to a group"]);
}

#[test]
#[ignore = "slow"]
fn a_drained_node_hands_over_and_stays_until_it_is_put_back() {
    let trio = Trio::start();
    let first = trio.leader();
    let id = &first.to_string();
    trio.run(&["member", "drain", id]).printed(&format!("n{first} is drained\n"));
    assert_ne!(trio.leader(), first);
    let drained =
        || trio.run(&["status", "-o", "json"]).json()["nodes"][first as usize - 1]["drained"] == true;
    assert!(drained());
    // An operator makes the drained node the leader all the same, and it transfers its leadership again.
    trio.run(&["member", "transfer", "--to", id]);
    wait_for("another leader", || (trio.leader() != first).then_some(()));
    trio.run(&["member", "drain", id, "--end"]).printed(&format!("n{first} is in service\n"));
    assert!(!drained());
    trio.run(&["member", "drain", "4"]).failed(1, &["n4 is not a member; the members are n1, n2, n3"]);
}

#[test]
#[ignore = "slow"]
fn a_drained_node_that_nobody_can_replace_leads_on_and_is_not_ready() {
    let (directory, admin) = (tempfile::tempdir().unwrap(), free_ports(1));
    let cluster = addresses(free_ports(1), 1);
    let mut node = serve(1, &cluster, directory.path());
    let (_node, _) =
        Server::start(node.args(["--admin", &format!("127.0.0.1:{admin}"), "--log-level", "off"]));
    let ask = |arguments: &[&str]| run(eraft().args(arguments).args(["--cluster", &cluster]));
    ask(&["put", "a", "1"]).printed("OK\n");
    ask(&["member", "drain", "1"])
        .failed(1, &["n1 is drained but is still the leader, because no other member can take over"]);
    let (code, said) = get(admin, "/readyz");
    assert!(code == 503 && said.contains("[-] not_draining"), "{said}");
    assert_eq!(get(admin, "/livez").0, 200);
    ask(&["get", "a"]).printed("1");
    ask(&["member", "drain", "1", "--end"]).printed("n1 is in service\n");
    assert_eq!(get(admin, "/readyz"), (200, "ok\n".to_owned()));
}
