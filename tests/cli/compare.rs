//! Tests of the comparison of replicas, and of the commands that look at a stopped node.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use eraft_machine::view::Batch;
use eraft_storage::Volume as _;
use eraft_storage::leveldb::LevelDbVolume;

use crate::common::wait_until;
use crate::returned_keys::let_a_key_return;
use crate::support::{PATIENCE, Said, Server, addresses, eraft, free_ports, http, run, serve};

struct Group {
    db: tempfile::TempDir,
    cluster: String,
    flags: Vec<&'static str>,
    nodes: Vec<Server>,
}

impl Group {
    fn start(flags: &[&'static str]) -> Self {
        let (db, cluster) = (tempfile::tempdir().unwrap(), addresses(free_ports(3), 3));
        let mut group = Self { db, cluster, flags: flags.to_vec(), nodes: Vec::new() };
        group.nodes = (1..=3).map(|id| group.node(id)).collect();
        for number in 0..20 {
            let (key, value) = (format!("key{number}"), "x".repeat(1000));
            group.run(&["put", &key, &value, "--timeout", "30s"]).printed("OK\n");
        }
        group
    }

    fn node(&self, id: u64) -> Server {
        let mut command = serve(id, &self.cluster, self.db.path());
        Server::start(command.args(["--log-level", "off"]).args(&self.flags)).0
    }

    fn data(&self, id: u64) -> PathBuf {
        self.db.path().join(format!("n{id}"))
    }

    fn run(&self, arguments: &[&str]) -> Said {
        run(eraft().args(arguments).args(["--cluster", &self.cluster]))
    }

    /// Changes a value in the state of node `id`, in such a way that the store notices nothing.
    fn change_a_value(&mut self, id: u64) {
        self.stop(id);
        let directory = self.data(id);
        let pointer = fs::read_to_string(directory.join("state")).unwrap_or_else(|_| "state.0".to_owned());
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let volume = LevelDbVolume::open(&directory).unwrap();
            let store = volume.open(&pointer).await.unwrap();
            let mut batch = Batch::new();
            batch.put("k/key7", "y".repeat(1000));
            store.write(batch).await.unwrap();
        });
    }

    fn stop(&mut self, id: u64) {
        let node = &mut self.nodes[id as usize - 1];
        node.signal(libc::SIGTERM);
        node.wait();
    }

    /// Waits until node `id` follows a leader and has caught up.
    fn await_ready(&self, id: usize) {
        let address: SocketAddr = self.cluster.split(',').nth(id - 1).unwrap().parse().unwrap();
        wait_until(|| match http(address.port(), "GET /v1/health", &[], "") {
            (200, _) => Ok(()),
            other => Err(other),
        });
    }

    /// Compares the replicas until all are the same.
    fn is_mended(&self) {
        let begun = Instant::now();
        while self.run(&["compare"]).code != Some(0) {
            assert!(begun.elapsed() < PATIENCE, "{:?}", self.run(&["compare"]));
        }
    }
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

fn data(command: &str, directory: &Path) -> Said {
    run(eraft().args(["data", command]).arg(directory))
}

#[test]
#[ignore = "slow"]
fn a_changed_value_of_a_follower_is_found_and_mended_with_a_snapshot() {
    let mut group = Group::start(&["--log-bytes-max", "4KiB", "--apply-flush", "10ms"]);
    let same = group.run(&["compare", "-o", "json"]).json();
    assert_eq!((&same["same"], same["nodes"].as_array().unwrap().len()), (&true.into(), 3), "{same}");

    data("verify", &group.data(3)).failed(3, &["in use by another process"]);
    group.stop(3);
    let before = files(&group.data(3));
    let said = data("verify", &group.data(3));
    assert!(said.code == Some(0) && said.text().starts_with("OK: n3 of cluster \"eraft\""), "{said:?}");
    let said = data("dump", &group.data(3));
    let is_there = |line: &str| said.text().lines().any(|found| found.starts_with(line));
    assert!(is_there("node\t") && is_there("member\t") && is_there("entry\t"), "{said:?}");
    assert!(said.text().contains("\tindex="), "{said:?}");
    assert!(is_there("key\tkey=\"k/key7\"\tvalue=\"xxx"), "{said:?}");
    assert_eq!(run(eraft().args(["data", "recover", "--dry-run"]).arg(group.data(3))).code, Some(0));
    assert_eq!(files(&group.data(3)), before, "nothing was changed");

    group.change_a_value(3);
    data("verify", &group.data(3)).failed(5, &["n3: the state", "checksum mismatch"]);
    group.nodes[2] = group.node(3);
    // The leader may compact the check's entry before a node has reconnected. That node then gets a snapshot instead.
    group.await_ready(3);
    group.run(&["compare"]).failed(5, &["n3 of kv"]);
    group.is_mended();
    let status = group.run(&["status"]);
    assert!(status.err.contains("n3: consistency check at entry"), "{status:?}");
    group.stop(3);
    assert_eq!(data("verify", &group.data(3)).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn a_changed_value_of_the_leader_is_found_and_mended_from_its_log() {
    let mut group = Group::start(&[]);
    group.change_a_value(1);
    group.nodes[0] = group.node(1);
    let begun = Instant::now();
    while group.run(&["member", "transfer", "--to", "1"]).code != Some(0) {
        assert!(begun.elapsed() < PATIENCE, "n1 does not lead");
    }
    group.run(&["compare"]).failed(5, &["n1 of kv"]);
    group.is_mended();
    assert_eq!(group.run(&["get", "key7", "--timeout", "30s"]).text(), "x".repeat(1000));
    group.run(&["put", "key7", "new"]).printed("OK\n");
}

#[test]
#[ignore = "slow"]
fn upgraded_member_with_a_returned_key_is_repaired_without_a_command() {
    let mut group = Group::start(&["--log-bytes-max", "4KiB", "--apply-flush", "10ms"]);
    group.await_ready(3);
    group.stop(3);
    let directory = group.data(3);
    // A member that has lagged may have installed a snapshot.
    let store = fs::read_to_string(directory.join("state")).unwrap_or_else(|_| "state.0".to_owned());
    let_a_key_return(&directory, &store);
    // Release 0.1.6 did not write this file.
    fs::remove_file(directory.join("stores").join(store).join("VERIFIED")).unwrap();
    data("verify", &directory).failed(5, &["checksum mismatch"]);
    data("salvage", &directory).failed(1, &["has the members n1, n2, n3", "--force"]);

    group.nodes[2] = group.node(3);
    group.await_ready(3);
    group.stop(3);
    let dump = data("dump", &directory);
    assert!(dump.text().contains("k/key7") && !dump.text().contains("k/returned"), "{dump:?}");
    assert_eq!(data("verify", &directory).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn the_replicas_are_compared_in_the_background() {
    let mut group = Group::start(&["--compare-every", "500ms"]);
    group.change_a_value(2);
    group.nodes[1] = group.node(2);
    let begun = Instant::now();
    while !group.run(&["status"]).err.contains("n2: consistency check at entry") {
        assert!(begun.elapsed() < PATIENCE, "nobody has found it");
    }
}
