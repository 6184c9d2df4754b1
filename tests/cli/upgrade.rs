//! Tests upgrades from the previous release's binary, which `make test-all` builds and names in `ERAFT_RELEASED_PREVIOUS`.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use eraft_launcher::without_settings;
use serde_json::Value;
use tempfile::TempDir;

use crate::fencing::{Group, Load, ask, await_status, serves};
use crate::support::{Said, Server, addresses, free_ports, run, wait_for};

const CURRENT: &str = env!("CARGO_BIN_EXE_eraft");
/// The previous release ignores the variable, whereas it would refuse the flag.
const HOLD: &[(&str, &str)] = &[("ERAFT_HOLD_UPGRADE", "true")];

fn previous_release() -> Option<OsString> {
    let previous = std::env::var_os("ERAFT_RELEASED_PREVIOUS");
    if previous.is_none() {
        crate::missing::skip("previous-release", "run `make test-all`, or set ERAFT_RELEASED_PREVIOUS");
    }
    previous
}

fn versions(nodes: &[Value]) -> BTreeSet<Option<&str>> {
    nodes.iter().map(|node| node["version"].as_str()).collect()
}

fn command(program: &OsStr, ctrlers: &str, arguments: &[&str]) -> Command {
    let mut command = without_settings(Command::new(program));
    command.args(arguments).env("ERAFT_CTRLERS", ctrlers).env("ERAFT_TIMEOUT", "60s");
    command
}

/// A sharded cluster that the previous release has created.
struct Cluster {
    previous: OsString,
    groups: [Group; 3],
    ctrlers: String,
    /// The log version of the previous release.
    old_version: u64,
    db: TempDir,
}

impl Cluster {
    fn start(previous: OsString) -> Self {
        let (db, port) = (tempfile::tempdir().unwrap(), free_ports(9));
        let ctrlers = addresses(port, 3);
        let mut groups = [
            Group::new("ctrler", (port, 3), db.path(), &[]),
            Group::new("shard", (port + 3, 3), db.path(), &["--gid", "100", "--ctrlers", &ctrlers]),
            Group::new("shard", (port + 6, 3), db.path(), &["--gid", "101", "--ctrlers", &ctrlers]),
        ];
        for group in &mut groups {
            (1..=3).for_each(|id| group.start_program(id, &previous));
        }
        let join = ["join", &format!("100={}", groups[1].cluster()), &format!("101={}", groups[2].cluster())];
        assert_eq!(run(&mut command(&previous, &ctrlers, &join)).code, Some(0));
        await_status(&ctrlers, |nodes| {
            versions(nodes).is_disjoint(&[None, Some(env!("CARGO_PKG_VERSION"))].into())
        });
        let status = ask(&["status", "-o", "json"], "--ctrlers", &ctrlers).json();
        let old_version = status["nodes"][0]["log_version"].as_u64().unwrap();
        Self { previous, groups, ctrlers, old_version, db }
    }

    fn old_command(&self, arguments: &[&str]) -> Command {
        command(&self.previous, &self.ctrlers, arguments)
    }

    fn ask(&self, arguments: &[&str]) -> Said {
        ask(arguments, "--ctrlers", &self.ctrlers)
    }

    /// Waits until every node follows a leader, which a node that its group rejects never does, and has a version that `fits`.
    fn await_log_version(&self, fits: impl Fn(u64) -> bool) {
        let is_ready =
            |node: &Value| node["leader"].is_u64() && node["log_version"].as_u64().is_some_and(&fits);
        await_status(&self.ctrlers, |nodes| nodes.iter().all(is_ready));
    }

    fn upgrade_state(&self) -> Value {
        self.ask(&["status", "-o", "json"]).json()["upgrade"].clone()
    }

    /// Takes a lock with a client of the previous release, which exits if it loses the lock. Returns the client and its token.
    fn hold_lock(&self) -> (Server, String) {
        let hold =
            ["lock", "job", "--ttl", "60s", "--", "sh", "-c", "echo $ERAFT_LOCK_TOKEN; exec sleep 600"];
        Server::start(&mut self.old_command(&hold))
    }

    fn assert_lock_is_held(&self, (mut holder, token): (Server, String)) {
        assert_eq!(holder.child.try_wait().unwrap(), None, "the holder has lost its lock");
        assert_eq!(
            self.ask(&["get", "job", "--show-version", "-o", "json"]).json()["created"].to_string(),
            token
        );
        holder.signal(libc::SIGTERM);
        holder.wait();
    }
}

/// A client of each release, which take turns with one lock and append their fencing tokens to a file.
struct Contenders {
    tokens: PathBuf,
    is_stopped: Arc<AtomicBool>,
    threads: [JoinHandle<()>; 2],
}

impl Contenders {
    fn start(cluster: &Cluster) -> Self {
        // `mkdir` fails if both clients hold the lock.
        let script = "mkdir inside && echo $ERAFT_LOCK_TOKEN >> tokens && sleep 0.2 && rmdir inside";
        let is_stopped = Arc::new(AtomicBool::new(false));
        let threads = [cluster.previous.as_os_str(), CURRENT.as_ref()].map(|program| {
            let mut turn = command(
                program,
                &cluster.ctrlers,
                &["lock", "turn", "--ttl", "60s", "--", "sh", "-c", script],
            );
            turn.current_dir(cluster.db.path());
            let is_stopped = is_stopped.clone();
            std::thread::spawn(move || {
                while !is_stopped.load(Ordering::Relaxed) {
                    let said = run(&mut turn);
                    assert_eq!(said.code, Some(0), "{said:?}");
                }
            })
        });
        Self { tokens: cluster.db.path().join("tokens"), is_stopped, threads }
    }

    fn tokens(&self) -> Vec<u64> {
        let text = std::fs::read_to_string(&self.tokens).unwrap_or_default();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }

    fn await_progress(&self) {
        let before = self.tokens().len();
        wait_for("a client gets the lock", || (self.tokens().len() > before).then_some(()));
    }

    fn assert_tokens_increase(self) {
        let tokens = self.tokens();
        self.is_stopped.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
        println!("the lock was taken {} times", tokens.len());
    }
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_from_the_previous_release_loses_no_write_or_lock_while_shards_move() {
    let Some(mut cluster) = previous_release().map(Cluster::start) else { return };
    let lock = cluster.hold_lock();
    let load = Load::start(&cluster.ctrlers, cluster.db.path());
    for id in 1..=3 {
        load.await_progress();
        run(&mut cluster.old_command(&["put", &format!("before {id}"), "upgrade"])).printed("OK\n");
        cluster.groups.iter_mut().for_each(|group| group.upgrade(id));
        assert_eq!(cluster.ask(&["move", &id.to_string(), "101"]).code, Some(0));
    }
    cluster.await_log_version(|version| version > cluster.old_version);
    assert_eq!(cluster.ask(&["leave", "101"]).code, Some(0));
    let current = Some(env!("CARGO_PKG_VERSION"));
    await_status(&cluster.ctrlers, |nodes| serves(nodes, 100, 10) && versions(nodes) == [current].into());
    load.assert_linearizable();
    assert_eq!(cluster.ask(&["export", "--prefix", "before "]).text().lines().count(), 3);
    cluster.assert_lock_is_held(lock);
}

#[test]
#[ignore = "nightly"]
fn held_upgrade_goes_back_and_forward_under_load_with_moves_and_locks() {
    let Some(mut cluster) = previous_release().map(Cluster::start) else { return };
    let previous = cluster.previous.clone();
    let lock = cluster.hold_lock();
    let load = Load::start(&cluster.ctrlers, cluster.db.path());
    let contenders = Contenders::start(&cluster);
    let mut moves = 0;
    // Restarts one member of each group while a shard moves.
    let mut restart = |cluster: &mut Cluster, id: u16, program: &OsStr| {
        moves += 1;
        let owners = cluster.ask(&["query", "-o", "json"]).json()["shards"].clone();
        let other = if owners[moves % 10]["group"] == 100 { "101" } else { "100" };
        assert_eq!(cluster.ask(&["move", &(moves % 10).to_string(), other]).code, Some(0));
        cluster.groups.iter_mut().for_each(|group| group.restart_as(id, program, HOLD));
        cluster.await_log_version(|version| version == cluster.old_version);
        load.await_progress();
        contenders.await_progress();
        cluster.ask(&["put", &format!("step {moves}"), "done"]).printed("OK\n");
    };

    (1..=3).for_each(|id| restart(&mut cluster, id, CURRENT.as_ref()));
    assert_eq!(cluster.upgrade_state(), "held");
    let backups = cluster.db.path().join("backups").display().to_string();
    for _full_and_incremental in 0..2 {
        assert_eq!(cluster.ask(&["backup", "save", &backups]).code, Some(0));
    }

    (1..=3).for_each(|id| restart(&mut cluster, id, &previous));
    assert_eq!(cluster.upgrade_state(), "none");
    assert_eq!(run(&mut cluster.old_command(&["compare"])).code, Some(0));
    let mut empty = Group::new("kv", (free_ports(1), 1), cluster.db.path(), &[]);
    empty.start_program(1, &previous);
    let restored =
        run(&mut cluster.old_command(&["backup", "restore", &backups, "--cluster", &empty.cluster()]));
    assert_eq!(restored.code, Some(0), "{restored:?}");
    ask(&["get", "step 3"], "--cluster", &empty.cluster()).printed("done");

    (1..=2).for_each(|id| restart(&mut cluster, id, CURRENT.as_ref()));
    cluster.ask(&["upgrade", "finish"]).failed(1, &["nothing was changed", "ctrler/n3"]);
    restart(&mut cluster, 3, CURRENT.as_ref());
    let finished = cluster.ask(&["upgrade", "finish", "-o", "json"]).json();
    assert_eq!(finished["groups"], 3);
    assert_eq!(cluster.upgrade_state(), "none");
    cluster.await_log_version(|version| version > cluster.old_version && finished["log_version"] == version);

    // The end is final: the previous release refuses the data, and the variable does not hold the upgrade again.
    cluster.groups[1].shut_down(1);
    let refused = run(&mut cluster.groups[1].command_of(1, &previous));
    assert!(refused.code != Some(0) && refused.err.contains("has finished an upgrade"), "{refused:?}");
    cluster.groups[1].start_program_with(1, CURRENT.as_ref(), HOLD);
    cluster.await_log_version(|version| version > cluster.old_version);
    assert_eq!(cluster.upgrade_state(), "none");

    assert_eq!(cluster.ask(&["leave", "101"]).code, Some(0));
    await_status(&cluster.ctrlers, |nodes| serves(nodes, 100, 10));
    contenders.await_progress();
    load.assert_linearizable();
    contenders.assert_tokens_increase();
    assert_eq!(cluster.ask(&["export", "--prefix", "step "]).text().lines().count(), 9);
    assert_eq!(cluster.ask(&["compare"]).code, Some(0));
    cluster.assert_lock_is_held(lock);
}

#[test]
#[ignore = "nightly"]
fn group_bootstrapped_with_a_hold_admits_the_previous_release() {
    let Some(previous) = previous_release() else { return };
    let db = tempfile::tempdir().unwrap();
    let mut group = Group::new("kv", (free_ports(2), 2), db.path(), &[]);
    (1..=2).for_each(|id| group.start_program_with(id, CURRENT.as_ref(), HOLD));
    ask(&["put", "a", "new"], "--cluster", &group.cluster()).printed("OK\n");
    group.restart_as(2, &previous, HOLD);
    ask(&["cas", "a", "new", "old"], "--cluster", &group.cluster()).printed("OK\n");
}

#[test]
#[ignore = "slow"]
fn hold_survives_restarts_and_ends_only_with_the_command() {
    let db = tempfile::tempdir().unwrap();
    let mut group = Group::new("kv", (free_ports(2), 2), db.path(), &[]);
    let cluster = &group.cluster();
    let state = || {
        ask(&["put", "a", "1"], "--cluster", cluster).printed("OK\n");
        ask(&["status", "-o", "json"], "--cluster", cluster).json()["upgrade"].clone()
    };
    (1..=2).for_each(|id| group.start_program_with(id, CURRENT.as_ref(), HOLD));
    assert_eq!(state(), "held");
    (1..=2).for_each(|id| group.start_program(id, CURRENT.as_ref()));
    assert_eq!(state(), "held");
    assert!(ask(&["status"], "--cluster", cluster).err.contains("is held, with 2 of 2 nodes upgraded"));
    assert!(ask(&["inspect"], "--cluster", cluster).text().contains("eraft upgrade finish --cluster"));

    let finish = || ask(&["upgrade", "finish", "-o", "json"], "--cluster", cluster).json()["groups"].clone();
    assert_eq!([finish(), finish()], [1, 0]);
    (1..=2).for_each(|id| group.start_program_with(id, CURRENT.as_ref(), HOLD));
    assert_eq!(state(), "none");
}

#[test]
#[ignore = "slow"]
fn hold_outlasts_the_only_member_that_was_started_with_it() {
    let db = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let mut group = Group::new("kv", (port, 3), db.path(), &[]);
    (1..=3).for_each(|id| group.start_program_with(id, CURRENT.as_ref(), if id == 3 { HOLD } else { &[] }));
    let cluster = &addresses(port, 2);
    ask(&["put", "a", "1"], "--cluster", cluster).printed("OK\n");
    assert_eq!(ask(&["member", "remove", "3"], "--cluster", cluster).code, Some(0));
    group.shut_down(3);
    (1..=2).for_each(|id| group.restart_as(id, CURRENT.as_ref(), &[]));
    ask(&["put", "a", "2"], "--cluster", cluster).printed("OK\n");
    let status = ask(&["status"], "--cluster", cluster).err;
    assert!(
        status.contains("is held, with 2 of 2 nodes upgraded") && !status.contains("missing"),
        "{status}"
    );
    assert_eq!(ask(&["upgrade", "finish", "-o", "json"], "--cluster", cluster).json()["groups"], 1);
}
