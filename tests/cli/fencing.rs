//! Tests of group identities and recovery epochs on real processes: old members that return after a forced recovery, commands that
//! are given the address of another cluster, and the adoption of identities after an upgrade.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use eraft_checker::{Options, Verdict, check_jsonl};
use eraft_launcher::without_settings;
use serde_json::Value;

use crate::common::status_at;
use crate::http::call;
use crate::support::{Said, Server, addresses, copy, eraft, free_ports, kill, run, serve_as, wait_until};

/// A group of real nodes on consecutive ports.
pub struct Group {
    service: &'static str,
    port: u16,
    size: u16,
    db: PathBuf,
    flags: Vec<String>,
    running: BTreeMap<u16, Server>,
}

impl Group {
    pub fn new(service: &'static str, (port, size): (u16, u16), db: &Path, flags: &[&str]) -> Self {
        let flags = flags.iter().map(ToString::to_string).collect();
        Self { service, port, size, db: db.to_owned(), flags, running: BTreeMap::new() }
    }

    pub fn started(service: &'static str, size: u16, db: &Path, flags: &[&str]) -> Self {
        let mut group = Self::new(service, (free_ports(size), size), db, flags);
        (1..=size).for_each(|id| group.start(id));
        group
    }

    pub fn cluster(&self) -> String {
        addresses(self.port, self.size)
    }

    fn address(&self, id: u16) -> String {
        addresses(self.port + id - 1, 1)
    }

    fn start_with(&mut self, id: u16, change: impl FnOnce(&Self) -> Command) {
        self.running.remove(&id);
        let mut command = change(self);
        self.running.insert(id, Server::start(command.args(&self.flags).args(["--log-level", "off"])).0);
    }

    fn start(&mut self, id: u16) {
        self.start_with(id, |group| serve_as(group.service, id.into(), &group.cluster(), &group.db));
    }

    /// Starts the node `id` with another release's `program`.
    pub fn start_program(&mut self, id: u16, program: &OsStr) {
        self.start_program_with(id, program, &[]);
    }

    pub fn start_program_with(&mut self, id: u16, program: &OsStr, variables: &[(&str, &str)]) {
        self.running.remove(&id);
        let mut command = self.command_of(id, program);
        command.envs(variables.iter().copied()).args(["--log-level", "off"]);
        self.running.insert(id, Server::start(&mut command).0);
    }

    /// The command that runs the node `id` with `program`.
    pub fn command_of(&self, id: u16, program: &OsStr) -> Command {
        let current = serve_as(self.service, id.into(), &self.cluster(), &self.db);
        let mut command = without_settings(Command::new(program));
        command.args(current.get_args()).args(&self.flags);
        command
    }

    /// Shuts the node `id` down gracefully, and starts it with the current release.
    pub fn upgrade(&mut self, id: u16) {
        self.shut_down(id);
        self.start(id);
    }

    /// Shuts the node `id` down gracefully, and starts `program` with these environment `variables`.
    pub fn restart_as(&mut self, id: u16, program: &OsStr, variables: &[(&str, &str)]) {
        self.shut_down(id);
        self.start_program_with(id, program, variables);
    }

    pub fn shut_down(&mut self, id: u16) {
        self.running[&id].signal(libc::SIGTERM);
        self.running.get_mut(&id).unwrap().wait();
    }

    /// Recovers the stopped node `id`, whose data is in `directory` below the group's, and starts it alone.
    fn recover(&mut self, id: u16, directory: &str) {
        let said = data(&["recover", "--new-cluster-id", "eraft~2"], &self.db.join(directory));
        assert_eq!(said.code, Some(0), "{said:?}");
        self.start_with(id, |group| {
            let mut command =
                serve_as(group.service, id.into(), &format!("{id}={}", group.address(id)), &group.db);
            command.args(["--cluster-id", "eraft~2"]);
            command
        });
    }

    /// Waits until each of the nodes `ids` of a single group reports that it is fenced.
    fn await_fenced(&self, ids: &[u16]) {
        for id in ids {
            wait_until(|| {
                let status = ask(&["status", "-o", "json"], "--cluster", &self.address(*id)).json();
                if status["nodes"][0]["role"] == "fenced" { Ok(()) } else { Err(status) }
            });
        }
    }
}

pub fn ask(arguments: &[&str], flag: &str, addresses: &str) -> Said {
    let patience = if arguments.contains(&"--timeout") { &[][..] } else { &["--timeout", "60s"] };
    run(eraft().args(arguments).args([flag, addresses]).args(patience))
}

fn data(arguments: &[&str], directory: &Path) -> Said {
    run(eraft().arg("data").args(arguments).arg(directory))
}

fn nodes(status: &Value) -> &[Value] {
    status["nodes"].as_array().expect("a list of nodes")
}

/// Waits until all nodes of a single group have applied everything.
fn await_caught_up(cluster: &str) {
    wait_until(|| {
        let status = ask(&["status", "-o", "json"], "--cluster", cluster).json();
        if nodes(&status).iter().all(|node| node["lag"] == 0) { Ok(()) } else { Err(status) }
    });
}

#[test]
#[ignore = "slow"]
fn old_members_are_fenced_durably_and_unfence_undoes_a_drill() {
    let db = tempfile::tempdir().unwrap();
    let mut group = Group::started("kv", 3, db.path(), &[]);
    let all = group.cluster();
    ask(&["put", "a", "before"], "--cluster", &all).printed("OK\n");
    await_caught_up(&all);
    group.running.clear();
    data(&["unfence"], &db.path().join("n2")).failed(1, &["not fenced"]);
    group.recover(1, "n1");
    ask(&["put", "a", "drill"], "--cluster", &group.address(1)).printed("OK\n");

    [2, 3].into_iter().for_each(|id| group.start(id));
    group.await_fenced(&[2, 3]);
    let reversed = [3, 2, 1].map(|id| group.address(id)).join(",");
    ask(&["get", "a"], "--cluster", &reversed).printed("drill");
    let findings = ask(&["inspect", "-o", "json", "--patience", "1s"], "--cluster", &all).json();
    assert!(
        findings["findings"].as_array().unwrap().iter().any(|finding| finding["check"] == "fenced"),
        "{findings}"
    );
    ask(&["member", "add", &group.address(2)], "--cluster", &group.address(1))
        .failed(1, &["is in use by n2"]);

    // The fence holds without the recovered node.
    group.running.clear();
    [2, 3].into_iter().for_each(|id| group.start(id));
    let old = [2, 3].map(|id| group.address(id)).join(",");
    let status = ask(&["status", "-o", "json"], "--cluster", &old).json();
    assert!(nodes(&status)[..2].iter().all(|node| node["role"] == "fenced"), "{status}");
    assert_eq!(ask(&["put", "a", "lost", "--timeout", "1s"], "--cluster", &old).code, Some(3));

    group.running.clear();
    data(&["recover", "--new-cluster-id", "third"], &db.path().join("n2"))
        .failed(1, &["this node is fenced"]);
    for id in [2, 3] {
        let said = data(&["unfence", "-o", "json"], &db.path().join(format!("n{id}"))).json();
        assert_eq!(said["recovery_epoch"], 2);
        group.start(id);
    }
    ask(&["get", "a"], "--cluster", &old).printed("before");
}

#[test]
#[ignore = "slow"]
fn member_commands_refuse_the_address_of_another_cluster_with_the_same_name() {
    let (db, other_db) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (own, other) =
        (Group::started("kv", 2, db.path(), &[]), Group::started("kv", 3, other_db.path(), &[]));
    for group in [&own, &other] {
        ask(&["put", "a", "1"], "--cluster", &group.cluster()).printed("OK\n");
    }
    ask(&["member", "replace", "1", &other.address(3)], "--cluster", &own.cluster())
        .failed(1, &["is in use by n3"]);
    let mixed = format!("{},{}", own.address(1), other.address(2));
    ask(&["member", "remove", "2"], "--cluster", &mixed).failed(1, &["two groups"]);
    ask(&["member", "transfer", "--to", "2"], "--cluster", &mixed).failed(1, &["two groups"]);
    for (group, size) in [(&own, 2), (&other, 3)] {
        let list = ask(&["member", "list", "-o", "json"], "--cluster", &group.cluster()).json();
        assert_eq!(list["members"].as_array().unwrap().len(), size, "{list}");
    }

    // A client that names a cluster by its ID does not talk to the other one.
    let status = ask(&["status", "-o", "json"], "--cluster", &own.cluster()).json();
    let id = status["nodes"][0]["cluster_uid"].as_str().expect("the cluster has an ID");
    ask(&["get", "a", "--cluster-id", id], "--cluster", &own.cluster()).printed("1");
    ask(&["get", "a", "--cluster-id", id], "--cluster", &other.cluster()).failed(1, &[id]);
}

/// Clients that record their history while a test changes the cluster.
pub struct Load(Child, PathBuf);

impl Load {
    pub fn start(ctrlers: &str, directory: &Path) -> Self {
        let (mut bench, history) = (eraft(), directory.join("history.jsonl"));
        bench.args(["bench", "--clients", "3", "--seconds", "600", "--keys", "20", "--value-bytes", "8"]);
        bench.args(["--mix", "get=50,put=30,cas=20", "--timeout", "60s", "--ctrlers", ctrlers, "--history"]);
        Self(
            bench.arg(&history).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"),
            history,
        )
    }

    /// Waits until the clients have recorded more operations.
    pub fn await_progress(&self) {
        let bytes = || std::fs::metadata(&self.1).map_or(0, |file| file.len());
        let before = bytes();
        wait_until(
            || if bytes() > before + (16 << 10) { Ok(()) } else { Err("the clients make no progress") },
        );
    }

    pub fn assert_linearizable(mut self) {
        self.await_progress();
        kill(self.0.id(), libc::SIGINT);
        self.0.wait().expect("it ends");
        let history = std::fs::read(&self.1).expect("a history");
        let report = check_jsonl(&history[..], None, &Options::default()).expect("a valid history");
        assert_eq!(report.verdict, Verdict::Linearizable, "{report:?}");
        println!("{} operations are linearizable", report.operations);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until the status of the sharded cluster at `ctrlers` is as `holds` says.
pub fn await_status(ctrlers: &str, holds: impl Fn(&[Value]) -> bool) {
    wait_until(|| {
        let status = ask(&["status", "-o", "json"], "--ctrlers", ctrlers).json();
        if holds(nodes(&status)) { Ok(()) } else { Err(status) }
    });
}

/// Whether the leader of `group` serves all `shards` shards and has nothing else to do.
pub fn serves(nodes: &[Value], group: u64, shards: usize) -> bool {
    let leader = nodes.iter().find(|node| node["group"] == group && node["role"] == "leader");
    let held = leader.and_then(|node| node["shards"].as_array());
    held.is_some_and(|held| held.len() == shards && held.iter().all(|shard| shard["state"] == "Serving"))
}

/// Whether all nodes know the ID of their group, and the same ID of their cluster.
fn are_identified(nodes: &[Value]) -> bool {
    let cluster = &nodes[0]["cluster_uid"];
    cluster.is_string()
        && nodes.iter().all(|node| node["group_uid"].is_string() && node["cluster_uid"] == *cluster)
}

#[test]
#[ignore = "slow"]
fn copy_of_a_sole_voter_warns_if_its_original_starts_later() {
    let db = tempfile::tempdir().unwrap();
    let controllers = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &controllers.cluster();
    let flags = ["--gid", "100", "--ctrlers", ctrlers];
    let mut original = Group::started("shard", 1, db.path(), &flags);
    assert_eq!(ask(&["join", &format!("100={}", original.cluster())], "--ctrlers", ctrlers).code, Some(0));
    await_status(ctrlers, |nodes| are_identified(nodes) && serves(nodes, 100, 10));
    original.running.clear();
    let copied = tempfile::tempdir().unwrap();
    assert_eq!(
        run(Command::new("cp").arg("-r").arg(db.path().join("g100")).arg(copied.path())).code,
        Some(0)
    );

    let address = addresses(free_ports(1), 1);
    let mut command = serve_as("shard", 1, &address, copied.path());
    let _copy = Server::start(command.args(flags).args(["--log-level", "off"]));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let await_notice = |words: &str| {
        wait_until(|| {
            let notice = runtime.block_on(status_at(address.parse().unwrap())).unwrap_or_default().notice;
            if notice.contains(words) { Ok(()) } else { Err(notice) }
        });
    };
    await_notice("if this node has moved and is not an old copy");
    original.start(1);
    await_notice(&format!("clients are sent to {}, which runs on a copy", original.cluster()));
}

#[test]
#[ignore = "slow"]
fn removed_member_that_still_runs_confirms_no_restored_group() {
    let (db, snapshot) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let replace_disks = |from: &Path, to: &Path| {
        for node in ["n1", "n2"] {
            let _ = std::fs::remove_dir_all(to.join(node));
            copy(&from.join(node), to);
        }
    };
    let mut ctrler = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &ctrler.cluster();
    let [mut old, new] = [("100", 3), ("101", 1)]
        .map(|(gid, size)| Group::started("shard", size, db.path(), &["--gid", gid, "--ctrlers", ctrlers]));
    let must = |arguments: &[&str]| {
        let said = ask(arguments, "--ctrlers", ctrlers);
        assert_eq!(said.code, Some(0), "{said:?}");
    };
    must(&["join", &format!("100={}", old.cluster())]);
    must(&["put", "k", "old"]);
    await_status(ctrlers, |nodes| serves(nodes, 100, 10));
    (1..=2).for_each(|id| old.shut_down(id));
    replace_disks(&db.path().join("g100"), snapshot.path());
    (1..=2).for_each(|id| old.start(id));
    // The leader refuses a removal until it has heard from the remaining members.
    await_status(ctrlers, |nodes| nodes.iter().all(|node| node["lag"] == 0));

    must(&["member", "remove", "3", "--cluster", &old.cluster()]);
    must(&["join", &format!("101={}", new.cluster())]);
    must(&["leave", "100"]);
    await_status(ctrlers, |nodes| serves(nodes, 101, 10));
    must(&["put", "k", "new"]);
    // The removed node notices at its next election timeout.
    wait_until(|| match call(old.port + 2, "GET /v1/ready", &[], "").status {
        503 => Ok(()),
        status => Err(status),
    });
    ctrler.shut_down(1);
    (1..=2).for_each(|id| old.shut_down(id));
    replace_disks(snapshot.path(), &db.path().join("g100"));
    (1..=2).for_each(|id| old.start(id));
    // The gateway retries for 10 s, which is enough for an election and a confirmation.
    assert_eq!(call(old.port, "GET /v1/kv/k", &[], "").status, 503);
}

#[test]
#[ignore = "slow"]
fn leave_warns_of_a_group_that_never_ran() {
    let db = tempfile::tempdir().unwrap();
    let controllers = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &controllers.cluster();
    let group = Group::started("shard", 1, db.path(), &["--gid", "100", "--ctrlers", ctrlers]);
    ask(&["join", &format!("100={}", group.cluster())], "--ctrlers", ctrlers).printed("OK: config 1\n");
    await_status(ctrlers, are_identified);
    ask(&["join", "--force", &format!("101={}", addresses(free_ports(1), 1))], "--ctrlers", ctrlers)
        .printed("OK: config 2\n");
    let said = ask(&["leave", "101"], "--ctrlers", ctrlers);
    assert!(said.code == Some(0) && said.err.contains("group 101 has never contacted"), "{said:?}");
}

#[test]
#[ignore = "slow"]
fn sharded_cluster_keeps_acknowledged_writes_through_recovery_returning_members_and_a_second_cluster() {
    let (db, other_db) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let controllers = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &controllers.cluster();
    let mut first = Group::started("shard", 3, db.path(), &["--gid", "100", "--ctrlers", ctrlers]);
    let second = Group::started("shard", 1, db.path(), &["--gid", "101", "--ctrlers", ctrlers]);
    let change = |arguments: &[&str]| {
        let said = ask(arguments, "--ctrlers", ctrlers);
        assert_eq!(said.code, Some(0), "{said:?}");
    };
    change(&["join", &format!("100={}", first.cluster()), &format!("101={}", second.cluster())]);
    (0..20).for_each(|key| change(&["put", &format!("kept/{key}"), "value"]));
    await_status(ctrlers, are_identified);
    let load = Load::start(ctrlers, db.path());
    load.await_progress();

    // All machines of group 100 are lost. The one with the latest log has every acknowledged write.
    first.running.clear();
    let log_end = |id: &u16| {
        let said =
            data(&["recover", "--dry-run", "-o", "json"], &db.path().join(format!("g100/n{id}"))).json();
        (said["last_term"].as_u64(), said["last"].as_u64())
    };
    let survivor = (1..=3).max_by_key(log_end).unwrap();
    first.recover(survivor, &format!("g100/n{survivor}"));
    change(&["update", &format!("100={}", first.address(survivor))]);
    change(&["move", "9", "100"]);
    change(&["move", "0", "101"]);
    load.await_progress();
    await_status(ctrlers, |nodes| serves(nodes, 100, 5) && serves(nodes, 101, 5));

    // The old members return while the survivor does not answer, and all shards move to their group. So does a group with the
    // same number from another cluster, whose --ctrlers is wrong.
    first.running[&survivor].signal(libc::SIGSTOP);
    let old: Vec<u16> = (1..=3).filter(|id| *id != survivor).collect();
    old.iter().for_each(|id| first.start(*id));
    let foreign = Group::started("shard", 1, other_db.path(), &["--gid", "100", "--ctrlers", ctrlers]);
    change(&["leave", "101"]);
    for id in &old {
        wait_until(|| {
            let said = ask(&["member", "list", "--timeout", "1s"], "--cluster", &first.address(*id));
            if said.err.contains("this node is fenced") { Ok(()) } else { Err(said) }
        });
    }
    first.running[&survivor].signal(libc::SIGCONT);
    await_status(ctrlers, |nodes| serves(nodes, 100, 10));
    let replace = ["member", "replace", &survivor.to_string(), &foreign.cluster()];
    ask(&replace, "--cluster", &first.address(survivor)).failed(1, &["is in use by"]);

    load.assert_linearizable();
    let kept = ask(&["export", "--prefix", "kept/"], "--ctrlers", ctrlers);
    assert_eq!(kept.text().lines().count(), 20, "{kept:?}");
}

/// A paused old member may send a confirmation that it had prepared before its group was recovered.
#[test]
#[ignore = "slow"]
fn source_checks_a_confirmation_against_the_record_of_the_controllers() {
    use eraft_proto::{kv, raft, shardkv};
    use prost::Message as _;

    let db = tempfile::tempdir().unwrap();
    let controllers = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &controllers.cluster();
    let [source, owner] = ["100", "101"]
        .map(|gid| Group::started("shard", 1, db.path(), &["--gid", gid, "--ctrlers", ctrlers]));
    let join = ["join", &format!("100={}", source.cluster()), &format!("101={}", owner.cluster())];
    assert_eq!(ask(&join, "--ctrlers", ctrlers).code, Some(0));
    await_status(ctrlers, are_identified);

    let tenure = |group, epoch| Some(shardkv::TenureId { group, epoch });
    let sender = Some(raft::Identities {
        log_version: 0,
        group: Some(raft::GroupIdentity { id: 7, epoch: 0, nonce: 0 }),
        cluster: None,
    });
    let confirm = shardkv::ConfirmRequest {
        shard: 0,
        source: tenure(100, 1),
        by: tenure(101, 2),
        sender,
        expected: None,
    };
    let operation = Some(kv::request::Operation::Arrived(confirm));
    let call = kv::Call {
        hello: Some(kv::ClientHello {
            format_version: eraft_node::replica::FORMAT_VERSION,
            ..Default::default()
        }),
        request: Some(kv::Request { id: 1, deadline_ms: 30_000, operation, ..Default::default() }),
    };
    let reply = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client =
            kv::kv_client::KvClient::connect(format!("http://{}", source.cluster())).await.unwrap();
        client.call(kv::Frame { payload: call.encode_to_vec().into() }).await.unwrap().into_inner().payload
    });
    let Some(kv::reply::Outcome::Refused(refused)) = kv::Reply::decode(reply).unwrap().outcome else {
        panic!("it was accepted")
    };
    assert_eq!(refused.reason(), kv::RefusedReason::RefusedForbidden, "{refused:?}");
}

#[test]
#[ignore = "slow"]
fn cluster_with_data_of_a7a77edb_adopts_identities_under_load() {
    let db = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/a7a77edb.tar.gz");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(db.path()).args(["--strip-components=1", "sharded"]);
    assert!(tar.status().expect("tar is installed").success());
    let port = free_ports(9);
    let ctrlers = &addresses(port, 3);
    let mut groups = [
        Group::new("ctrler", (port, 3), db.path(), &[]),
        Group::new("shard", (port + 3, 3), db.path(), &["--gid", "100", "--ctrlers", ctrlers]),
        Group::new("shard", (port + 6, 3), db.path(), &["--gid", "101", "--ctrlers", ctrlers]),
    ];
    for group in &mut groups {
        (1..=3).for_each(|id| group.start(id));
    }
    let update = ["update", &format!("100={}", groups[1].cluster()), &format!("101={}", groups[2].cluster())];
    assert_eq!(ask(&update, "--ctrlers", ctrlers).code, Some(0));
    let load = Load::start(ctrlers, db.path());
    load.await_progress();
    for id in 1..=3 {
        groups.iter_mut().for_each(|group| group.upgrade(id));
        assert_eq!(ask(&["move", &(id - 1).to_string(), "101"], "--ctrlers", ctrlers).code, Some(0));
        load.await_progress();
    }
    await_status(ctrlers, are_identified);
    assert_eq!(ask(&["leave", "101"], "--ctrlers", ctrlers).code, Some(0));
    await_status(ctrlers, |nodes| serves(nodes, 100, 10));
    load.assert_linearizable();
    assert_eq!(ask(&["export", "--prefix", "key "], "--ctrlers", ctrlers).text().lines().count(), 60);
}
