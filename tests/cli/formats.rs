//! Tests that the value files, compressed values, idempotency records and backups of release daa4fd08 still open.

use std::path::Path;
use std::process::Command;

use crate::http::call;
use crate::support::Single;

#[test]
fn data_directory_and_backup_of_daa4fd08_open_whole() {
    let home = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/daa4fd08.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(home.path()).status().unwrap().success()
    );
    let (opened, restored) =
        (Single::start(&home.path().join("values")), Single::start(&home.path().join("new")));
    let restore = restored.run(&["backup", "restore", home.path().join("values-backups").to_str().unwrap()]);
    assert_eq!(restore.code, Some(0), "{restore:?}");
    call(opened.port, "POST /v1/append/appended", &["Idempotency-Key: kept"], "once").is(204, "");
    for port in [opened.port, restored.port] {
        call(port, "GET /v1/kv/large", &[], "").is(200, &"v".repeat(200_000));
        call(port, "GET /v1/kv/compressed", &[], "").is(200, &"c".repeat(1_000));
        call(port, "GET /v1/kv/appended", &[], "").is(200, "once");
    }
}
