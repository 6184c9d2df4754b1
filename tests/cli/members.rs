//! Tests of the commands that change the members of a group: disks that are gone, additions that were interrupted, what
//! is refused, and that the controllers hear of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::{Ctrlers, Said, Server, addresses, eraft, free_ports, run, serve, wait_for, wait_until};

/// Nodes of one group, each with a disk of its own. The first one founds it, and the others join.
struct Members {
    home: tempfile::TempDir,
    /// What stands between `serve` and the flags of one node.
    service: Vec<String>,
    port: u16,
    /// The number of nodes that the first one is told of.
    told: u16,
    nodes: Vec<Option<Server>>,
}

impl Members {
    fn found(service: &[&str]) -> Self {
        let (home, port) = (tempfile::tempdir().unwrap(), free_ports(4));
        let service = service.iter().map(|word| (*word).to_owned()).collect();
        let mut members = Self { home, service, port, told: 1, nodes: vec![None, None, None, None] };
        members.start(1);
        members
    }

    fn address(&self, id: u16) -> String {
        addresses(self.port + id - 1, 1)
    }

    fn disk(&self, id: u16) -> PathBuf {
        self.home.path().join(format!("disk{id}"))
    }

    /// Starts node `id` and waits until it listens.
    fn start(&mut self, id: u16) {
        let mut command = eraft();
        command.arg("serve").args(&self.service).args(["--log-level", "warn", "--db"]).arg(self.disk(id));
        match id {
            1 => command.args(["--id", "1", "--cluster", &addresses(self.port, self.told)]),
            _ => command.args(["--join", &addresses(self.port, 4)]),
        };
        self.nodes[usize::from(id) - 1] = Some(Server::start(&mut command).0);
    }

    fn kill(&mut self, id: u16) {
        let mut node = self.nodes[usize::from(id) - 1].take().expect("it runs");
        node.child.kill().unwrap();
        node.wait();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = eraft();
        command.args(arguments).args(["--cluster", &addresses(self.port, 4)]).env("ERAFT_TIMEOUT", "20s");
        command
    }

    fn run(&self, arguments: &[&str]) -> Said {
        run(&mut self.command(arguments))
    }

    /// Runs a command that waits for node `id`, and starts that node meanwhile.
    fn run_and_start(&mut self, arguments: &[&str], id: u16) -> Said {
        let command = self.command(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        self.start(id);
        said(command.unwrap())
    }

    fn grow(&mut self, to: u16) {
        for id in 2..=to {
            let done = self.run_and_start(&["member", "add", &self.address(id)], id);
            assert!(done.text().starts_with(&format!("OK: n{id} is a voter; ")), "{done:?}");
        }
    }
}

fn said(command: Child) -> Said {
    let output = command.wait_with_output().unwrap();
    Said { code: output.status.code(), out: output.stdout, err: String::from_utf8(output.stderr).unwrap() }
}

fn wipe(disk: &Path) {
    fs::remove_dir_all(disk).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_member_whose_disk_is_gone_comes_back_by_one_command() {
    let mut group = Members::found(&["kv"]);
    group.grow(3);
    group.run(&["put", "a", "kept"]).printed("OK\n");
    // n3 has joined, so nothing but the command makes a place for its empty disk.
    group.kill(3);
    wipe(&group.disk(3));
    let back = "OK: n3 has caught up; the voters are n1, n2, n3\n";
    let done = group.run_and_start(&["member", "replace", "3"], 3);
    assert_eq!((done.code, done.text()), (Some(0), back), "{done:?}");
    group.run(&["member", "replace", "3"]).printed(back); // as after an interruption
    // The first node is started with a list, and the command may come later. The member's own address may be given too.
    group.told = 3;
    group.kill(1);
    wipe(&group.disk(1));
    group.start(1);
    let done = group.run(&["member", "replace", "1", &group.address(1)]);
    assert_eq!(
        (done.code, done.text()),
        (Some(0), "OK: n1 has caught up; the voters are n1, n2, n3\n"),
        "{done:?}"
    );
    group.kill(2);
    group.run(&["get", "a"]).printed("kept");
}

/// The first start of an added node ended after it had found its number and before it was a member. Such a node once
/// founded a group of its own.
#[test]
#[ignore = "slow"]
fn an_added_node_that_was_interrupted_joins_and_founds_nothing() {
    let mut group = Members::found(&["kv"]);
    group.run(&["put", "a", "kept"]).printed("OK\n");
    let added = group.run(&["member", "add", "--learner", &group.address(2)]);
    added.printed("OK: n2 is a learner; the voters are n1\n");
    let directory = group.disk(2).join("n2");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("address"), format!("{}\n{}\n", group.address(2), addresses(group.port, 2)))
        .unwrap();
    group.start(2);
    wait_until(|| {
        let members = group.run(&["member", "list", "-o", "json"]).json();
        let joined = members["members"][1]["role"] == "learner" && members["members"][1]["behind"] == 0;
        if joined { Ok(()) } else { Err(members) }
    });
    // A node that knows no member waits.
    let directory = group.disk(3).join("n3");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("address"), group.address(3)).unwrap();
    group.start(3);
    let alone = run(eraft().args(["status", "-o", "json", "--cluster", &group.address(3)])).json();
    assert_eq!(alone["nodes"][0]["role"], "waiting", "{alone}");
}

/// The leader that leaves has the next one elected at once. It once waited in vain for the others' last answers, because
/// they had parted with it already.
#[test]
#[ignore = "slow"]
fn a_leader_leaves_without_a_pause() {
    let mut group = Members::found(&["kv", "--election-timeout", "3s..4s"]);
    group.grow(3);
    assert_eq!(group.run(&["status", "-o", "json"]).json()["leader"], 1);
    let begun = Instant::now();
    let left = group.run(&["member", "remove", "1"]);
    assert_eq!(left.text(), "OK: n1 was removed; the voters are n2, n3\n", "{left:?}");
    group.run(&["put", "a", "1"]).printed("OK\n");
    assert!(begun.elapsed() < Duration::from_secs(3), "an election timeout passed: {:?}", begun.elapsed());
    let now = format!("export ERAFT_CLUSTER=2={},3={}", group.address(2), group.address(3));
    assert!(left.err.contains(&now), "one of the nodes that the command names is gone: {left:?}");
}

/// Such a node never gets the entry that removes it, so the members that it asks for votes have to tell it.
#[test]
#[ignore = "slow"]
fn a_node_that_was_away_when_it_was_removed_learns_it_and_disturbs_nobody() {
    // The others have no election of their own although the machine is busy.
    let mut group = Members::found(&["kv", "--election-timeout", "1s..2s"]);
    group.grow(3);
    group.kill(3);
    let removed = group.run(&["member", "remove", "3"]);
    assert_eq!(removed.text(), "OK: n3 was removed; the voters are n1, n2\n", "{removed:?}");
    let node = |group: &Members, id| {
        run(eraft().args(["status", "-o", "json", "--cluster", &group.address(id)])).json()["nodes"][0]
            .clone()
    };
    let term = node(&group, 1)["term"].clone();
    group.start(3);
    wait_until(|| {
        let away = node(&group, 3);
        let notice = away["notice"].as_str().unwrap_or_default();
        if notice.contains("n3 has been removed from the group") { Ok(()) } else { Err(away) }
    });
    assert_eq!(node(&group, 1)["term"], term, "it has caused an election");
}

#[test]
#[ignore = "slow"]
fn what_is_refused_says_what_would_have_happened() {
    let mut group = Members::found(&["kv"]);
    group
        .run(&["member", "remove", "1"])
        .failed(1, &["refused: the change would leave the group without voters"]);
    group.run(&["member", "promote", "9"]).failed(1, &["refused: n9 is not a member; the members are n1"]);
    group.run(&["member", "replace", "9"]).failed(1, &["refused: n9 is not a member; the members are n1"]);
    let for_nobody = group.run(&["member", "replace", "9", &group.address(2)]);
    for_nobody.failed(1, &["refused: n9 is not a member; the members are n1"]);
    group.run(&["member", "add", "--learner", &group.address(2)]);
    group
        .run(&["member", "promote", "2"])
        .failed(1, &["refused: cannot promote n2: it has not connected to the group yet"]);
    assert_eq!(group.run(&["member", "remove", "2"]).text(), "OK: n2 was removed; the voters are n1\n");
    let port = group.port;
    for id in [3, 4] {
        let done = group.run_and_start(&["member", "add", &addresses(port + id - 1, 1)], id);
        assert_eq!(done.code, Some(0), "{done:?}");
    }
    let taken = group.run(&["member", "replace", "1", &group.address(3)]);
    taken.failed(
        1,
        &["refused: ", "is n3, which is already a voter, so n1 would be removed without a replacement"],
    );
    group.kill(4);
    wait_for("n4 is missed", || {
        let members = group.run(&["member", "list", "-o", "json"]).json();
        (members["members"][2]["answers"] != true).then_some(())
    });
    let would = [
        "refused: the voters would be n3, n4, but there is no response from n4",
        "lose its quorum",
        "--force",
    ];
    group.run(&["member", "remove", "1"]).failed(1, &would);
    group.kill(3);
    let none = group.run(&["member", "replace", "4", "--timeout", "2s"]);
    let why = "no leader: only n1 responds, which is not a quorum. Restart n3, n4";
    assert!(
        none.code == Some(3) && none.err.contains(why) && none.err.contains("eraft data recover"),
        "{none:?}"
    );
}

#[test]
#[ignore = "slow"]
fn the_controllers_hear_where_a_group_is_and_otherwise_the_command_for_it_is_told() {
    let db = tempfile::tempdir().unwrap();
    let ctrlers = Ctrlers::start(db.path());
    let mut group = Members::found(&["shard", "--gid", "100", "--ctrlers", &ctrlers.addresses]);
    ctrlers.run(&["join", &format!("100={}", group.address(1))]).printed("OK: config 1\n");
    ctrlers.run(&["put", "a", "kept"]).printed("OK\n");
    let done = group.run_and_start(&["member", "add", &group.address(2)], 2);
    let told = "OK: n2 is a voter; the voters are n1, n2; the controllers were updated (config 2)\n";
    assert_eq!((done.code, done.text()), (Some(0), told), "{done:?}");
    let known =
        |ctrlers: &Ctrlers| ctrlers.run(&["query", "-o", "json"]).json()["groups"][0]["addresses"].clone();
    assert_eq!(known(&ctrlers), serde_json::json!([group.address(1), group.address(2)]));
    let left = group.run(&["member", "remove", "1", "-o", "json"]).json();
    assert_eq!(left, serde_json::json!({ "voters": [2], "config": 3 }));
    group.kill(1);
    ctrlers.run(&["get", "a"]).printed("kept");

    let at = ctrlers.addresses.clone();
    drop(ctrlers);
    let mut alone = group.command(&["member", "add", &group.address(3)]);
    let alone = alone.args(["--timeout", "1s"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    group.start(3);
    let done = said(alone.unwrap());
    assert_eq!((done.code, done.text()), (Some(0), "OK: n3 is a voter; the voters are n2, n3\n"), "{done:?}");
    let command = format!("eraft update 100={},{} --ctrlers {at}", group.address(2), group.address(3));
    assert!(done.err.contains(&command), "{done:?}");
}

/// The group was started with the address of the first controller, which leaves.
#[test]
#[ignore = "slow"]
fn a_group_follows_the_controllers_that_take_the_place_of_others() {
    let mut ctrlers = Members::found(&["ctrler"]);
    let (first, second) = (ctrlers.address(1), ctrlers.address(2));
    let group = Members::found(&["shard", "--gid", "100", "--ctrlers", &first]);
    let at = |ctrlers: &str, arguments: &[&str]| {
        run(eraft().args(arguments).args(["--ctrlers", ctrlers, "--timeout", "20s"]))
    };
    let adopts = |config: u64| {
        wait_until(|| {
            let status = at(&second, &["status", "-o", "json"]).json();
            let nodes = status["nodes"].as_array().expect("a list");
            let is_there = nodes.iter().any(|node| node["service"] == "shard" && node["config"] == config);
            if is_there { Ok(()) } else { Err(status) }
        });
    };
    at(&first, &["join", &format!("100={}", group.address(1))]).printed("OK: config 1\n");
    at(&first, &["put", "a", "kept"]).printed("OK\n");
    ctrlers.grow(2);
    assert_eq!(ctrlers.run(&["member", "remove", "1"]).text(), "OK: n1 was removed; the voters are n2\n");
    // The first one runs until the group has learned of the second.
    at(&second, &["move", "0", "100"]).printed("OK: config 2\n");
    adopts(2);
    ctrlers.kill(1);
    at(&second, &["unpin", "0"]).printed("OK: config 3\n");
    adopts(3);
    at(&second, &["get", "a"]).printed("kept");
}

/// A node that was tried out on its own machine gets an address that others reach.
#[test]
#[ignore = "slow"]
fn a_member_that_is_started_with_another_address_is_found_there() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let start = |port| Server::start(serve(1, &addresses(port, 1), db.path()).args(["--log-level", "off"])).0;
    let mut node = start(port);
    node.signal(libc::SIGTERM);
    node.wait();
    let _node = start(port + 1);
    wait_until(|| {
        let members =
            run(eraft().args(["member", "list", "-o", "json", "--cluster", &addresses(port + 1, 1)]));
        let is_new = members.json()["members"][0]["address"] == addresses(port + 1, 1);
        if is_new { Ok(()) } else { Err(members) }
    });
}
