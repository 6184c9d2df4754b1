//! Tests of the upgrade of single nodes from release 0.1.6, under which deleted keys could return.

use std::path::Path;

use eraft_machine::view::Batch;
use eraft_storage::Volume as _;
use eraft_storage::leveldb::LevelDbVolume;
use serde_json::json;

use crate::common::wait_until;
use crate::formats::unpack;
use crate::support::{Single, addresses, eraft, free_ports, run, serve};

/// Writes the key `returned` into a state store of a stopped node, and leaves the checksum unchanged.
pub fn let_a_key_return(directory: &Path, store: &str) {
    let mut batch = Batch::new();
    batch.put("k/returned", "old");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let store = LevelDbVolume::open(directory).unwrap().open(store).await.unwrap();
        store.write(batch).await.unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn directory_with_split_keys_is_compacted_and_no_key_returns() {
    let home = unpack("6e7aadca", &["split-keys"]);
    let db = home.path().join("split-keys");
    let stored_mib = || {
        let files = db.join("n1/stores/state.0").read_dir().unwrap();
        files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum::<u64>() >> 20
    };
    let before = stored_mib();
    let node = Single::start(&db);
    wait_until(|| if stored_mib() < before / 4 { Ok(()) } else { Err((before, stored_mib())) });

    let scan = node.run(&["scan", "--keys-only", "--timeout", "30s"]);
    let numbers: Vec<u32> = scan.text().lines().map(|key| key[..4].parse().unwrap()).collect();
    assert_eq!(numbers, Vec::from_iter((0..5_000).step_by(100)), "{}", scan.err);
    assert_eq!(node.run(&["compare"]).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn salvage_lets_a_node_with_a_returned_key_start_and_never_calls_it_intact() {
    let home = unpack("6e7aadca", &["queues"]);
    let db = home.path().join("queues");
    let salvage = |flags: &[&str]| run(eraft().args(["data", "salvage"]).arg(db.join("n1")).args(flags));
    assert_eq!(salvage(&["-o", "json"]).json()["intact"], true);

    let_a_key_return(&db.join("n1"), "state.0");
    let refused = run(serve(1, &addresses(free_ports(1), 1), &db).args(["--log-level", "off"]));
    refused.failed(5, &["checksum mismatch", "eraft data salvage"]);
    let first = salvage(&[]);
    assert!(first.code == Some(0) && first.text().contains("that is not intact"), "{first:?}");
    let second = salvage(&["-o", "json"]).json();
    assert_eq!((&second["intact"], &second["deleted"]), (&json!(false), &json!([])));

    let node = Single::start(&db);
    salvage(&[]).failed(3, &["in use by another process"]);
    let backups = home.path().join("backups");
    assert_eq!(node.run(&["backup", "save", backups.to_str().unwrap()]).code, Some(0));
    let restored = Single::start(&home.path().join("new"));
    assert_eq!(restored.run(&["backup", "restore", backups.to_str().unwrap()]).code, Some(0));
    restored.run(&["get", "plain"]).printed("kept");
}
