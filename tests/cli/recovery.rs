//! Tests of leases, watches and forwarding around a forced recovery that loses writes, on real processes.

use std::process::Command;

use crate::http::{Reply, call};
use crate::support::{Server, addresses, eraft, free_ports, run, serve_as, wait_until};

/// A controller and two groups of one node, at the ports with the offsets 0, 1 and 2. Group N serves shard N - 1.
struct Cluster {
    home: tempfile::TempDir,
    port: u16,
}

impl Cluster {
    fn start() -> (Self, [Server; 3]) {
        let cluster = Self { home: tempfile::tempdir().unwrap(), port: free_ports(4) };
        let ctrler =
            Server::start(serve_as("ctrler", 1, &cluster.at(0), cluster.home.path()).arg("--log-level=off"))
                .0;
        let servers = [ctrler, cluster.node(1, 1, "data"), cluster.node(2, 2, "data")];
        let join = format!("join 1={} 2={}", cluster.at(1), cluster.at(2));
        ["create --shards 2", &join, "move 0 1", "move 1 2", "scan"]
            .into_iter()
            .for_each(|command| cluster.run(command));
        (cluster, servers)
    }

    fn at(&self, offset: u16) -> String {
        addresses(self.port + offset, 1)
    }

    fn node(&self, group: u16, offset: u16, db: &str) -> Server {
        let mut command = serve_as("shard", 1, &self.at(offset), &self.home.path().join(db));
        command.args(["--gid", &group.to_string(), "--ctrlers", &self.at(0), "--log-level=off"]);
        Server::start(command.args(["--cluster-id", if db == "copy" { "eraft~2" } else { "eraft" }])).0
    }

    fn run(&self, command: &str) {
        let mut eraft = eraft();
        eraft.current_dir(&self.home).env("ERAFT_CTRLERS", self.at(0)).env("ERAFT_TIMEOUT", "60s");
        let said = run(eraft.args(command.split(' ')));
        assert_eq!(said.code, Some(0), "{command}: {said:?}");
    }

    fn http(&self, offset: u16, request: &str, body: &str) -> Reply {
        call(self.port + offset, request, &[], body)
    }

    /// Stops group 1, and recovers a copy of its data.
    fn recover_copy(&self, node: Server) {
        drop(node);
        assert!(
            Command::new("sh")
                .args(["-c", "mkdir copy && cp -a data/g1 copy"])
                .current_dir(&self.home)
                .status()
                .unwrap()
                .success()
        );
        self.run("data recover copy/g1/n1 --new-cluster-id eraft~2 --force");
    }

    /// Grants leases until one has its home in group 1, and attaches `key` to it.
    fn lease_in_group_1(&self, key: &str) -> String {
        let grant =
            || self.http(2, "POST /v1/leases?ttl=1h", "").json()["lease"].as_str().unwrap().to_owned();
        let home = |id: &str| {
            eraft_machine::ctrler::shard_of(&u64::from_str_radix(id, 16).unwrap().to_be_bytes(), 2).0
        };
        let lease = std::iter::repeat_with(grant).find(|id| home(id) == 0).unwrap();
        self.http(2, &format!("PUT /v1/kv/{key}?lease={lease}"), "held").is(204, "");
        lease
    }
}

// The key `bob` is in group 1, and `svc/0` and `svc/1` are in group 2.

#[test]
#[ignore = "slow"]
fn recovery_from_a_lagging_replica_ends_lost_leases_and_watches_only() {
    let (cluster, [_ctrler, first, _second]) = Cluster::start();
    let kept = cluster.lease_in_group_1("bob");
    cluster.http(2, "GET /v1/watch?prefix=other", "");
    cluster.recover_copy(first);

    let first = cluster.node(1, 1, "data");
    cluster.lease_in_group_1("svc/0");
    cluster.http(2, &format!("PUT /v1/kv/svc/1?lease={kept}"), "held").is(204, "");
    let cursor =
        cluster.http(2, "GET /v1/watch?prefix=bob", "").json()["cursor"].as_str().unwrap().to_owned();
    drop(first);

    let _recovered = cluster.node(1, 1, "copy");
    wait_until(|| {
        Some(cluster.http(2, "GET /v1/kv/svc/0", "")).filter(|it| it.status != 404).map_or(Ok(()), Err)
    });
    cluster.http(2, &format!("GET /v1/watch?prefix=bob&cursor={cursor}"), "").is_problem(410, "events_gone");
    // The surviving lease has its lost attachment back.
    cluster.http(2, "GET /v1/kv/svc/1", "").is(200, "held");
    cluster.http(2, &format!("DELETE /v1/leases/{kept}"), "").is(204, "");
    assert_eq!(cluster.http(2, "GET /v1/kv/svc/1", "").status, 404);
}

#[test]
#[ignore = "slow"]
fn restarted_node_rejects_a_replaced_member_without_the_controllers() {
    let (cluster, [ctrler, first, second]) = Cluster::start();
    cluster.lease_in_group_1("svc/0");
    let epochs = || std::fs::read(cluster.home.path().join("data/g2/n1/epochs")).unwrap();
    cluster.recover_copy(first);
    let (before, recovered) = (epochs(), cluster.node(1, 1, "copy"));
    cluster.run("put bob new");
    crate::common::wait_for("group 2 has stored the new epoch", || (epochs() != before).then_some(()));
    drop((ctrler, second, recovered));

    let _nodes = [cluster.node(1, 1, "data"), cluster.node(2, 2, "data")];
    [1, 2]
        .into_iter()
        .for_each(|group| cluster.run(&format!("member confirm --cluster {}", cluster.at(group))));
    std::thread::scope(|scope| {
        // A write to the replaced member, and one from it.
        scope.spawn(|| assert_eq!(cluster.http(2, "PUT /v1/kv/bob", "lost").status, 503));
        assert_eq!(cluster.http(1, "DELETE /v1/kv/svc/0", "").status, 503);
    });
    cluster.http(2, "GET /v1/kv/svc/0", "").is(200, "held");
}

#[test]
#[ignore = "slow"]
fn restarted_group_refuses_keys_and_backups_without_the_controllers_until_an_operator_consents() {
    let (cluster, [ctrler, first, _second]) = Cluster::start();
    cluster.run("put bob old");
    drop((ctrler, first));
    let (at, consent) = (cluster.at(1), format!("eraft member confirm --cluster {}", cluster.at(1)));
    let ask = |command: &str| {
        run(eraft().current_dir(&cluster.home).env("ERAFT_CTRLERS", &at).args(command.split(' ')))
    };
    let mut command = serve_as("shard", 1, &at, &cluster.home.path().join("data"));
    let (mut node, _) = Server::start(command.args(["--gid", "1", "--ctrlers", &cluster.at(0)]));
    node.await_stderr(&consent);
    for command in ["put bob lost --timeout 1s", "get bob --timeout 1s", "backup save all --timeout 1s"] {
        ask(command).failed(3, &[&consent]);
    }
    let stale = cluster.http(1, "GET /v1/kv/bob?stale", "");
    assert!(stale.status == 503 && stale.body.contains(&consent), "{stale:?}");
    for command in ["status", "inspect --patience 0s"] {
        let said = ask(command);
        assert!((said.text().to_owned() + &said.err).contains("eraft member confirm --cluster"), "{said:?}");
    }

    cluster.run(&format!("member confirm --cluster {at}"));
    ask("get bob").printed("old");
    assert_eq!(ask("backup save all").code, Some(0));
    drop(node);
    let _node = cluster.node(1, 1, "data");
    ask("get bob --timeout 1s").failed(3, &[&consent]);
}

#[test]
#[ignore = "slow"]
fn node_forwards_only_after_its_group_has_joined() {
    let (cluster, _servers) = Cluster::start();
    let _third = cluster.node(3, 3, "data");
    let refused = cluster.http(3, "PUT /v1/kv/bob", "early");
    assert!(refused.status == 503 && refused.body.contains("has not joined"), "{refused:?}");
    cluster.run(&format!("join 3={}", cluster.at(3)));
    cluster.http(3, "PUT /v1/kv/bob", "late").is(204, "");
}
