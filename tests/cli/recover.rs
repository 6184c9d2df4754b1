//! Tests of `data recover`, after a majority of a group is lost for good.

use std::path::Path;

use crate::common::status_at;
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

#[test]
#[ignore = "slow"]
fn dump_includes_the_writes_that_are_only_in_the_log() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let [single, ctrler, shard] = [0, 1, 2].map(|offset| addresses(port + offset, 1));
    let start = |service, address, flags: &[&str]| {
        Server::start(serve_as(service, 1, address, db.path()).args(["--apply-flush", "1h"]).args(flags)).0
    };
    let nodes = [
        start("kv", &single, &[]),
        start("ctrler", &ctrler, &[]),
        start("shard", &shard, &["--gid", "1", "--ctrlers", &ctrler]),
    ];
    let ask = |at: &str, line: &str| {
        let said = run(eraft().args(line.split(' ')).args(["--endpoints", at, "--timeout", "30s"]));
        assert_eq!(said.code, Some(0), "{line}: {said:?}");
    };
    ask(&ctrler, &format!("join 1={shard}"));
    for at in [&single, &ctrler] {
        for line in ["put kept one", "append kept two", "put gone x", "delete gone"] {
            ask(at, line);
        }
    }
    drop(nodes);
    let keys = |directory: &str| {
        let said = run(eraft().args(["data", "dump", "-o", "json"]).arg(db.path().join(directory)));
        assert_eq!(said.code, Some(0), "{said:?}");
        let lines = said.text().lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let keys = lines.filter(|line| line["user_key"].is_string());
        Vec::from_iter(keys.map(|line| format!("{} {}", line["user_key"], line["value"]))).join(",")
    };
    assert_eq!(["n1", "g1/n1", "ctrler/n1"].map(keys), [r#""kept" "onetwo""#, r#""kept" "onetwo""#, ""]);
}

/// A controller at the first port, and groups of one node at the following ones.
struct Sharded {
    db: tempfile::TempDir,
    port: u16,
}

impl Sharded {
    fn new() -> Self {
        Self { db: tempfile::tempdir().unwrap(), port: free_ports(3) }
    }

    fn at(&self, group: u16) -> String {
        addresses(self.port + group, 1)
    }

    fn ctrler(&self, name: &str) -> Server {
        Server::start(serve_as("ctrler", 1, &self.at(0), self.db.path()).args([
            "--cluster-id",
            name,
            "--log-level=off",
        ]))
        .0
    }

    fn group(&self, group: u16, flags: &[&str]) -> Server {
        let mut command = serve_as("shard", 1, &self.at(group), self.db.path());
        command.args(["--gid", &group.to_string(), "--ctrlers", &self.at(0), "--log-level=off"]);
        Server::start(command.args(flags)).0
    }

    fn ask(&self, line: &str) -> Said {
        run(eraft().args(line.split(' ')).args(["--ctrlers", &self.at(0), "--timeout", "30s"]))
    }

    fn must(&self, line: &str) {
        let said = self.ask(line);
        assert_eq!(said.code, Some(0), "{line}: {said:?}");
    }

    fn shell(&self, script: &str) {
        assert!(
            std::process::Command::new("sh")
                .args(["-c", script])
                .current_dir(&self.db)
                .status()
                .unwrap()
                .success()
        );
    }
}

#[test]
#[ignore = "slow"]
fn recovered_controllers_refuse_a_change_while_a_group_is_silent() {
    let cluster = Sharded::new();
    let (ctrler, _first, second) = (cluster.ctrler("eraft"), cluster.group(1, &[]), cluster.group(2, &[]));
    cluster.must(&format!("join 1={} 2={}", cluster.at(1), cluster.at(2)));
    cluster.must("scan");
    drop(second);
    cluster.must("move 0 1");
    drop(ctrler);
    assert_eq!(recover(&cluster.db.path().join("ctrler/n1"), &["--new-cluster-id", "eraft~2"]).code, Some(0));
    let _ctrler = cluster.ctrler("eraft~2");
    cluster.ask("move 1 1").failed(1, &["group 2 does not answer", "--ignore-silent-groups"]);
    cluster.must("move 1 1 --ignore-silent-groups");
    cluster.must(&format!("update 2=localhost:{}", cluster.port + 2));
    let _second = cluster.group(2, &[]);
    cluster.must("move 2 1");
}

#[test]
#[ignore = "slow"]
fn join_with_force_does_not_discard_the_writes_since_a_restore() {
    let cluster = Sharded::new();
    let start = || (cluster.ctrler("eraft"), cluster.group(1, &[]));
    let old = start();
    cluster.must(&format!("join 1={}", cluster.at(1)));
    cluster.must("scan");
    drop(old);
    cluster.shell("mkdir snapshot && cp -a ctrler g1 snapshot");
    let (old, _second, join) = (start(), cluster.group(2, &[]), format!("join 2={}", cluster.at(2)));
    cluster.must(&join);
    wait_until(|| {
        let said = cluster.ask("status");
        let is_moving = ["Pulling", "Leaving", "GCing"].iter().any(|state| said.text().contains(state));
        let shards = &cluster.ask("status -o json").json()["nodes"][2]["shards"];
        if !is_moving && shards.as_array().is_some_and(|shards| !shards.is_empty()) {
            Ok(())
        } else {
            Err(said)
        }
    });
    drop(old);
    cluster.shell("rm -r ctrler g1 && mv snapshot/* .");
    let _restored = start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_until(|| {
        let status = runtime.block_on(status_at(cluster.at(2).parse().unwrap())).unwrap_or_default();
        if status.is_rolled_back() { Ok(()) } else { Err(status.role) }
    });
    cluster.ask(&format!("{join} --force")).failed(1, &["is fenced", "--discard-restored-writes"]);
    cluster.must(&format!("{join} --discard-restored-writes"));
}

#[test]
#[ignore = "slow"]
fn inspect_reports_data_lost_until_the_flag_is_removed() {
    let cluster = Sharded::new();
    let (_ctrler, node) = (cluster.ctrler("eraft"), cluster.group(1, &["--data-lost"]));
    cluster.must(&format!("join 1={}", cluster.at(1)));
    cluster.must("scan");
    let said = cluster.ask("inspect");
    assert!(said.code == Some(1) && said.text().contains("--data-lost is set"), "{said:?}");
    drop(node);
    let _node = cluster.group(1, &[]);
    cluster.must("scan");
    assert!(!cluster.ask("inspect").text().contains("--data-lost is set"));
}
