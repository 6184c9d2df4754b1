//! Tests that the features that releases daa4fd08 and 6d821b65 added to data directories and backups still load.

use std::path::Path;
use std::process::Command;

use crate::http::call;
use crate::support::Single;

/// Returns the unpacked sample of a release, a node on its directory `name`, and a node that has restored the backup of it.
fn open(release: &str, name: &str) -> (tempfile::TempDir, Single, Single) {
    let home = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/{release}.tar.gz"));
    assert!(
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(home.path()).status().unwrap().success()
    );
    let (opened, restored) =
        (Single::start(&home.path().join(name)), Single::start(&home.path().join("new")));
    let restore =
        restored.run(&["backup", "restore", home.path().join(format!("{name}-backups")).to_str().unwrap()]);
    assert_eq!(restore.code, Some(0), "{restore:?}");
    (home, opened, restored)
}

#[test]
fn versions_leases_and_events_of_6d821b65_open_whole() {
    let (home, opened, restored) = open("6d821b65", "versions");
    let saved = |name| {
        serde_json::from_slice::<serde_json::Value>(&std::fs::read(home.path().join(name)).unwrap()).unwrap()
    };
    let (watch, lease, txn) = (saved("watch.json"), saved("lease.json"), saved("txn.json"));
    let json = |node: &Single, request: &str| call(node.port, request, &[], "").json();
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

    let plain = &json(&restored, "GET /v1/kv?versions")["items"][0];
    assert!(plain["value"] == "old+" && plain["version"].as_u64() > items[2]["version"].as_u64(), "{plain}");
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
