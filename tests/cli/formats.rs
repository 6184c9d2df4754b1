//! Tests that the features that releases 0.1.2 to 0.1.8 added to data directories and backups still load.

use std::path::Path;
use std::process::Command;

use eraft_checker::{Options, Verdict, check_jsonl};
use serde_json::Value;

use crate::http::call;
use crate::support::{Single, addresses, free_ports, run, serve};

/// Unpacks the directories `names` of the sample of a release, or all if there are none.
pub fn unpack(release: &str, names: &[&str]) -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/{release}.tar.gz"));
    assert!(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(home.path())
            .args(names)
            .status()
            .unwrap()
            .success()
    );
    home
}

/// Returns the unpacked sample of a release, a node on its directory `name`, and a node that has restored the backup of it.
fn open(release: &str, name: &str) -> (tempfile::TempDir, Single, Single) {
    let home = unpack(release, &[]);
    let (opened, restored) =
        (Single::start(&home.path().join(name)), Single::start(&home.path().join("new")));
    let backups = home.path().join(format!("{name}-backups"));
    // The deadlines in the samples pass as the calendar advances.
    let restore = restored.run(&["backup", "restore", backups.to_str().unwrap(), "--restart-ttl"]);
    assert_eq!(restore.code, Some(0), "{restore:?}");
    // Only this release had expiring keys, but left them out of backups.
    assert_eq!(restore.text().contains("time to live"), release == "6d821b65", "{restore:?}");
    (home, opened, restored)
}

#[test]
fn hold_of_data_before_the_previous_release_is_refused_and_the_data_still_opens() {
    let home = unpack("ae153d3e", &["versions"]);
    let directory = home.path().join("versions");
    let files = || {
        let listed = Command::new("find")
            .arg(&directory)
            .args(["-type", "f", "!", "-name", "LOCK", "-exec", "cksum", "{}", "+"])
            .output();
        String::from_utf8(listed.unwrap().stdout).unwrap()
    };
    let before = files();
    let refused = run(serve(1, &addresses(free_ports(1), 1), &directory).arg("--hold-upgrade"));
    assert!(refused.code != Some(0) && refused.err.contains("can roll back only to 0.1.8"), "{refused:?}");
    assert_eq!(files(), before);
    Single::start(&directory).run(&["put", "a", "1"]).printed("OK\n");
}

/// A response that a client of the sample received.
fn saved(home: &tempfile::TempDir, name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(home.path().join(name)).unwrap()).unwrap()
}

fn json(node: &Single, request: &str) -> Value {
    call(node.port, request, &[], "").json()
}

#[test]
fn lock_queue_of_458bd485_keeps_its_order() {
    assert_queue_keeps_its_order("458bd485");
}

#[test]
fn lock_queue_of_48a585e0_keeps_its_order() {
    assert_queue_keeps_its_order("48a585e0");
}

#[test]
fn lock_queue_of_6e7aadca_keeps_its_order() {
    assert_queue_keeps_its_order("6e7aadca");
}

#[test]
fn lock_queue_of_ae153d3e_keeps_its_order() {
    assert_queue_keeps_its_order("ae153d3e");
}

#[test]
fn lock_queue_of_355b9a68_keeps_its_order() {
    assert_queue_keeps_its_order("355b9a68");
}

#[test]
fn history_of_355b9a68_is_linearizable() {
    let home = unpack("355b9a68", &["history.jsonl"]);
    let history = std::fs::read_to_string(home.path().join("history.jsonl")).unwrap();
    assert!(history.lines().count() > 10, "{history}");
    let report = check_jsonl(history.as_bytes(), None, &Options::default()).unwrap();
    assert_eq!(report.verdict, Verdict::Linearizable);
}

fn assert_queue_keeps_its_order(release: &str) {
    let (home, opened, restored) = open(release, "queues");
    let queue = saved(&home, "queue.json");
    let lease = |place: usize| queue[place]["lease"].as_str().unwrap();
    let token = |place| {
        json(&opened, &format!("POST /v1/locks/job?lease={}&wait=100ms", lease(place)))["token"].as_u64()
    };
    let mut previous = token(0);
    assert_eq!(previous, Some(queue[0]["token"].as_u64().unwrap()));

    // The waiters send no request before their turn, so their places and values can only come from the stored queue.
    for (place, value) in [(1, "first"), (2, "second")] {
        call(opened.port, &format!("DELETE /v1/leases/{}", lease(place - 1)), &[], "").is(204, "");
        call(opened.port, "GET /v1/kv/job", &[], "").is(200, value);
        let next = token(place);
        assert!(next > previous, "{next:?} follows {previous:?}");
        previous = next;
    }

    call(restored.port, "GET /v1/kv/plain", &[], "").is(200, "kept");
    assert_eq!(json(&restored, "GET /v1/kv/job")["code"], "key_not_found");
}

#[test]
fn versions_leases_and_events_of_6d821b65_open_whole() {
    assert_eq!(restored_from_versions("6d821b65").len(), 1);
}

#[test]
fn versions_leases_and_events_of_later_releases_open_whole() {
    for release in ["458bd485", "48a585e0", "6e7aadca", "ae153d3e", "355b9a68"] {
        let items = restored_from_versions(release);
        assert!(
            items[0]["key"] == "expiring" && items[0]["ttl_ms"].as_u64() > Some(0),
            "{release}: {items:?}"
        );
    }
}

#[test]
fn backup_of_an_earlier_release_counts_deadlines_from_its_date() {
    let home = unpack("ae153d3e", &[]);
    let (node, backups) = (Single::start(&home.path().join("new")), home.path().join("versions-backups"));
    let backup = |command| node.run(&["backup", command, backups.to_str().unwrap(), "-o", "json"]).json();
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let left_ms = (backup("list")["saved_ms"].as_u64().unwrap() + 30 * 86_400_000).saturating_sub(now_ms);
    let expired = backup("restore")["expired_keys"].as_u64();
    let ttl_ms = json(&node, "GET /v1/kv?versions&prefix=expiring")["items"][0]["ttl_ms"].as_u64();
    assert!(ttl_ms.unwrap_or(0).abs_diff(left_ms) < 60_000, "{ttl_ms:?} instead of {left_ms}");
    assert_eq!(expired, Some(u64::from(ttl_ms.is_none())));
}

/// Checks the sample `versions` of a release, and returns the items that its backup restores.
fn restored_from_versions(release: &str) -> Vec<Value> {
    let (home, opened, restored) = open(release, "versions");
    let [watch, lease, txn] = ["watch.json", "lease.json", "txn.json"].map(|name| saved(&home, name));
    let append = r#"{"then":[{"op":"append","key":"plain","value":"+"}]}"#;
    assert_eq!(call(opened.port, "POST /v1/txn", &["Idempotency-Key: kept"], append).json(), txn);

    let items = &json(&opened, "GET /v1/kv?versions")["items"];
    assert!(items[0]["ttl_ms"].as_u64().unwrap() > 29 * 86_400_000, "{items}");
    assert_eq!((&items[1]["lease"], &items[2]["version"]), (&lease["lease"], &txn["results"][0]["version"]));
    let events =
        json(&opened, &format!("GET /v1/watch?prefix=&cursor={}", watch["cursor"].as_str().unwrap()));
    let values: Vec<_> = events["events"].as_array().unwrap().iter().map(|event| &event["value"]).collect();
    assert_eq!(values, ["holder", "token", "old+"]);

    let id = lease["lease"].as_str().unwrap();
    assert_eq!(json(&opened, &format!("POST /v1/leases/{id}/renew")), lease);
    call(opened.port, &format!("DELETE /v1/leases/{id}"), &[], "").is(204, "");
    assert_eq!(json(&opened, "GET /v1/kv/leased")["code"], "key_not_found");

    let copies = json(&restored, "GET /v1/kv?versions")["items"].as_array().unwrap().clone();
    let plain = copies.last().unwrap();
    assert!(plain["value"] == "old+" && plain["version"].as_u64() > items[2]["version"].as_u64(), "{plain}");
    copies
}

#[test]
fn data_directory_and_backup_of_daa4fd08_open_whole() {
    let (_home, opened, restored) = open("daa4fd08", "values");
    call(opened.port, "POST /v1/append/appended", &["Idempotency-Key: kept"], "once").is(204, "");
    for port in [opened.port, restored.port] {
        call(port, "GET /v1/kv/large", &[], "").is(200, &"v".repeat(200_000));
        call(port, "GET /v1/kv/compressed", &[], "").is(200, &"c".repeat(1_000));
        call(port, "GET /v1/kv/appended", &[], "").is(200, "once");
    }
}
