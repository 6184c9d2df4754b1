//! Tests of copied data directories on real processes: clones of a cluster, moves, and disk snapshots of different times.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{
    Said, Server, addresses, copy, eraft, free_ports, http, run, serve, serve_as, wait_until,
};

fn ask(endpoints: &str, arguments: &[&str]) -> Said {
    run(eraft().args(arguments).args(["--endpoints", endpoints]))
}

/// Repeats a command until it succeeds.
fn insist(endpoints: &str, arguments: &[&str]) -> Said {
    wait_until(|| {
        let said = ask(endpoints, arguments);
        if said.code == Some(0) { Ok(said) } else { Err(said) }
    })
}

/// A sharded cluster of one controller and one shard node.
struct Site {
    db: PathBuf,
    name: &'static str,
    ctrler: String,
    shard: String,
}

impl Site {
    fn new(db: PathBuf, name: &'static str) -> Self {
        let port = free_ports(2);
        Self { db, name, ctrler: addresses(port, 1), shard: addresses(port + 1, 1) }
    }

    fn commands(&self) -> [Command; 2] {
        let mut commands =
            [serve_as("ctrler", 1, &self.ctrler, &self.db), serve_as("shard", 1, &self.shard, &self.db)];
        commands[1].args(["--gid", "1", "--ctrlers", &self.ctrler]);
        for command in &mut commands {
            command.args(["--cluster-id", self.name, "--log-level", "off"]);
        }
        commands
    }

    fn start(&self) -> [Server; 2] {
        self.commands().map(|mut command| Server::start(&mut command).0)
    }

    /// Starts a new cluster, in which the key `k` has the value `original`.
    fn bootstrap(&self) -> [Server; 2] {
        let servers = self.start();
        insist(&self.ctrler, &["query"]);
        insist(&self.ctrler, &["join", &format!("1={}", self.shard)]);
        insist(&self.ctrler, &["put", "k", "original"]);
        servers
    }
}

/// Regression: the clients of a copied cluster deleted keys in the original.
#[test]
#[ignore = "slow"]
fn copied_cluster_starts_only_after_data_clone_and_never_changes_the_original() {
    let home = tempfile::tempdir().unwrap();
    let original = Site::new(home.path().join("original"), "eraft");
    drop(original.bootstrap());
    let mut clone = Site::new(home.path().join("clone"), "eraft");
    copy(&original.db, &clone.db);
    let _original = original.start();
    insist(&original.ctrler, &["get", "k"]);
    for command in clone.commands() {
        let said = run(Command::new("timeout").arg("60").arg(command.get_program()).args(command.get_args()));
        assert!(said.code == Some(5) && said.err.contains("eraft data clone"), "{said:?}");
    }

    let rename = |db: &Path, name| {
        run(eraft()
            .args(["data", "clone", "--new-cluster-id", name])
            .args([db.join("ctrler/n1"), db.join("g1/n1")]))
    };
    rename(&original.db, "staging").failed(3, &["in use"]);
    rename(&clone.db, "eraft").failed(1, &["already belongs to a cluster named"]);
    assert_eq!(rename(&clone.db, "staging").code, Some(0));
    clone.name = "staging";
    let _clone = clone.start();
    insist(&clone.ctrler, &["query"]);
    // The config still lists the original's group.
    assert_ne!(ask(&clone.ctrler, &["delete", "k", "--timeout", "1s"]).code, Some(0));
    assert_operator_commands_refused(&clone, "eraft update 1=");
    insist(&clone.ctrler, &["update", &format!("1={}", clone.shard)]);
    assert_eq!(insist(&clone.ctrler, &["get", "k"]).text(), "original");
    insist(&clone.ctrler, &["put", "k", "changed"]);
    assert_eq!(insist(&original.ctrler, &["get", "k"]).text(), "original");
}

/// Regression: the HTTP API of a copied controller changed the original's keys.
#[test]
#[ignore = "slow"]
fn copied_controller_that_started_first_forwards_no_write_to_the_original() {
    let home = tempfile::tempdir().unwrap();
    let original = Site::new(home.path().join("original"), "eraft");
    drop(original.bootstrap());
    let clone = Site::new(home.path().join("clone"), "eraft");
    copy(&original.db, &clone.db);
    let _clone = clone.start();
    insist(&clone.ctrler, &["query"]);
    let _original = original.start();
    insist(&original.ctrler, &["get", "k"]);
    wait_until(|| {
        let said = ask(&clone.ctrler, &["get", "k", "--timeout", "1s"]);
        if said.err.contains("different controllers") { Ok(()) } else { Err(said) }
    });

    let port = clone.ctrler.rsplit(':').next().unwrap().parse().unwrap();
    assert_eq!(http(port, "PUT /v1/kv/k", &[], "changed").0, 503);
    assert_operator_commands_refused(&clone, "eraft data clone");
    assert_eq!(insist(&original.ctrler, &["get", "k"]).text(), "original");
}

/// Regression: `inspect` said that the serving node was no member, and that no node responded.
#[test]
#[ignore = "slow"]
fn inspect_finds_the_groups_through_a_shard_node_while_the_controllers_are_down() {
    let home = tempfile::tempdir().unwrap();
    let site = Site::new(home.path().to_owned(), "eraft");
    let [ctrler, _shard] = site.bootstrap();
    drop(ctrler);
    let said = ask(&site.shard, &["inspect", "--patience", "0s"]);
    assert!(said.text().contains("1 of 2 nodes online") && said.err.is_empty(), "{said:?}");
    assert!(said.text().contains("cannot read the config from the controllers"), "{said:?}");
}

/// Regression: the config kept the addresses that a group had given up, for as long as the nodes also answered there.
#[test]
#[ignore = "slow"]
fn config_follows_a_group_whose_former_addresses_still_answer() {
    let home = tempfile::tempdir().unwrap();
    let (port, ctrler) = (free_ports(2), addresses(free_ports(1), 1));
    let _ctrler = Server::start(serve_as("ctrler", 1, &ctrler, home.path()).args(["--log-level", "off"]));
    let list = |host| format!("{host}:{port},{host}:{}", port + 1);
    let start = |host| {
        [1, 2].map(|id: u16| {
            let mut command = serve_as("shard", id.into(), &list(host), home.path());
            command.args(["--gid", "1", "--ctrlers", &ctrler, "--log-level", "off"]);
            Server::start(command.args(["--insecure", "--listen", &format!("0.0.0.0:{}", port + id - 1)])).0
        })
    };
    let before = start("127.0.0.1");
    insist(&ctrler, &["query"]);
    insist(&ctrler, &["join", &format!("1={}", list("127.0.0.1"))]);
    insist(&ctrler, &["put", "k", "v"]);
    drop(before);
    let _after = start("127.0.0.2");
    wait_until(|| {
        let config = insist(&ctrler, &["query"]);
        if config.text().contains("127.0.0.2") { Ok(()) } else { Err(config) }
    });
}

/// A group of three whose members are started one by one.
struct Group {
    home: tempfile::TempDir,
    port: u16,
}

impl Group {
    fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), port: free_ports(3) }
    }

    fn all(&self) -> String {
        addresses(self.port, 3)
    }

    /// Starts node `id` on its directory below `db`.
    fn start(&self, db: &str, id: u64) -> Server {
        let mut command = serve(id, &self.all(), &self.home.path().join(db));
        Server::start(command.args(["--log-level", "off", "--apply-flush", "10ms"])).0
    }

    fn health(&self, id: u16) -> u16 {
        http(self.port + id - 1, "GET /v1/health", &[], "").0
    }

    /// Runs the nodes `ids` below `db` until all of them have applied a put of each of `keys`, and then kills them.
    fn write(&self, db: &str, ids: &[u64], keys: &[&str]) {
        let servers: Vec<Server> = ids.iter().map(|id| self.start(db, *id)).collect();
        for key in keys {
            insist(&self.all(), &["put", key, "v"]);
        }
        wait_until(|| {
            let status = insist(&self.all(), &["status", "-o", "json"]).json();
            let nodes = status["nodes"].as_array().unwrap().iter();
            if nodes.filter(|node| node["lag"] == 0).count() == ids.len() { Ok(()) } else { Err(status) }
        });
        drop(servers);
    }

    /// Gives n1 and n2 disk snapshots from before the writes of the keys `old`, which the snapshot of n3 has. The three end up below `restored`.
    fn restore_with_a_later_n3(&self, old: &[&str]) {
        let path = |db: &str| self.home.path().join(db);
        self.write("live", &[1, 2, 3], &["k"]);
        copy(&path("live"), &path("restored"));
        self.write("live", &[1, 2, 3], old);
        std::fs::remove_dir_all(path("restored/n3")).unwrap();
        copy(&path("live/n3"), &path("restored/n3"));
    }
}

/// Regression: a member kept other entries than its group at the same indexes, was ready, and hid acknowledged writes as the leader.
///
/// The first election after the restore usually has the same term as the one in the log of n3, and then the member is repaired.
/// Otherwise it has to report the contradiction, or to replace entries that it has not applied.
#[test]
#[ignore = "slow"]
fn member_from_a_later_disk_snapshot_is_repaired_or_not_ready() {
    let group = Group::new();
    group.restore_with_a_later_n3(&["old1", "old2"]);
    let _majority = [1, 2].map(|id| group.start("restored", id));
    for key in ["new1", "new2", "new3", "new4"] {
        insist(&group.all(), &["put", key, "v"]);
    }
    let _later = group.start("restored", 3);
    wait_until(|| {
        let status = insist(&group.all(), &["status", "-o", "json"]).json();
        let [first, third] = [&status["nodes"][0], &status["nodes"][2]];
        let is_repaired =
            first["applied"] == third["applied"] && first["replica_hash"] == third["replica_hash"];
        let is_reported =
            third["notice"].as_str().is_some_and(|notice| notice.contains("the leader lacks entry"));
        if is_repaired || (is_reported && group.health(3) != 200) { Ok(()) } else { Err(status) }
    });
}

#[test]
#[ignore = "slow"]
fn data_dump_prints_a_replaced_state_and_names_those_that_exist() {
    let group = Group::new();
    // The further writes give the first one the time to be flushed.
    group.restore_with_a_later_n3(&["old", "a", "b", "c", "d"]);
    // As after a repair of n3, whose state is now that of n1.
    let [sound, repaired] = ["restored/n1", "restored/n3"].map(|path| group.home.path().join(path));
    copy(&sound.join("stores/state.0"), &repaired.join("stores/state.1"));
    std::fs::remove_dir_all(repaired.join("stores/log")).unwrap();
    copy(&sound.join("stores/log"), &repaired.join("stores/log"));
    std::fs::write(repaired.join("state"), "state.1").unwrap();
    std::fs::write(repaired.join("replaced"), "state.0").unwrap();
    let dump = |flags: &[&str]| run(eraft().args(["data", "dump", "-o", "json"]).arg(&repaired).args(flags));
    let has_old_key = |flags| dump(flags).text().contains(r#""user_key":"old""#);
    assert_eq!([has_old_key(&[]), has_old_key(&["--store", "stores/state.0/"])], [false, true]);
    dump(&["--store", "state.7"]).failed(2, &["no such replaced state", "use state.0"]);
    assert!(run(eraft().args(["data", "verify"]).arg(&repaired)).err.contains("--store state.0"));
}

/// Regression: `compare` waited forever for a member that answered, but got no entries.
#[test]
#[ignore = "slow"]
fn compare_ends_and_names_a_member_on_a_retired_directory() {
    let group = Group::new();
    group.write("live", &[1, 2, 3], &["k"]);
    let _majority = [1, 2].map(|id| group.start("live", id));
    let replacement = group.start("empty", 3);
    wait_until(|| if group.health(3) == 200 { Ok(()) } else { Err("n3 has not rejoined") });
    drop(replacement);
    let _retired = group.start("live", 3);
    insist(&group.all(), &["put", "k", "w"]);
    let said = ask(&group.all(), &["compare", "--timeout", "3s"]);
    assert!(said.code != Some(0) && said.err.contains("no state hash received from n3"), "{said:?}");
}

/// Checks that commands which follow the config of `copy` to the original's group fail, and name the `remedy`.
fn assert_operator_commands_refused(copy: &Site, remedy: &str) {
    let backup = copy.db.join("backup").display().to_string();
    for command in [
        &["inspect"][..],
        &["compare"],
        &["log", "level", "debug"],
        &["member", "drain", "1", "--group", "1"],
        &["backup", "save", &backup],
    ] {
        let said = ask(&copy.ctrler, command);
        let names_remedy = said.err.contains(remedy) || said.text().contains(remedy);
        assert!(said.code != Some(0) && names_remedy, "{command:?}: {said:?}");
    }
}
