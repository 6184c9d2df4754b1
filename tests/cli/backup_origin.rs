//! Tests of backup commands that are pointed at the wrong cluster.

use std::fs;
use std::path::Path;

use crate::support::{Server, Single, addresses, free_ports, run_with_input, serve};

fn node(db: &Path, arguments: &[&str]) -> Single {
    let port = free_ports(1);
    let (server, _) = Server::start(serve(1, &addresses(port, 1), db).args(arguments));
    Single { server, port }
}

fn fill(node: &Single, values: &[&str]) {
    let line = |(number, value)| format!("{{\"key\":\"k{number:02}\",\"value\":\"{value}\"}}\n");
    let lines: String = values.iter().enumerate().map(line).collect();
    assert_eq!(run_with_input(&mut node.eraft(&["import", "-"]), lines.as_bytes()).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn backup_save_refuses_a_directory_of_another_cluster_until_told_otherwise() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let path = backups.to_str().unwrap();
    let original = node(&directory.path().join("original"), &["--cluster-id", "blue"]);
    fill(&original, &["v"; 30]);
    let first = original.run(&["backup", "save", path, "-o", "json"]).json();
    let first = first["file"].as_str().unwrap();

    let renamed = node(&directory.path().join("renamed"), &["--cluster-id", "green"]);
    let same_name = node(&directory.path().join("same"), &["--cluster-id", "blue"]);
    for (other, evidence) in [(&renamed, "from \"blue\" to \"green\""), (&same_name, "cluster ID changed")] {
        for flags in [&[][..], &["--full"], &["--full-every", "1ms"]] {
            let said = other.run(&[&["backup", "save", path], flags].concat());
            said.failed(1, &[first, evidence, "--new-cluster"]);
        }
    }
    assert_eq!(fs::read_dir(&backups).unwrap().count(), 1);

    let save =
        |flags: &[&str]| renamed.run(&[&["backup", "save", path, "-o", "json"], flags].concat()).json();
    assert_eq!(save(&["--new-cluster"])["kind"], "full");
    assert_eq!(save(&[])["kind"], "increment");

    // The empty backups of the new cluster neither hide the original backup nor get it pruned.
    same_name.run(&["backup", "restore", path]).failed(1, &["has 0 keys", "the 30 keys", first]);
    let pruned = renamed.run(&["backup", "prune", path, "--keep", "1ms"]);
    assert!(pruned.text().starts_with(&format!("kept {first}")), "{pruned:?}");
    assert!(renamed.run(&["backup", "restore", first]).text().starts_with("restored 30 keys"));
}

#[test]
#[ignore = "slow"]
fn backup_restore_counts_only_the_keys_that_it_wrote() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.eraft");
    let path = file.to_str().unwrap();
    let original = node(&directory.path().join("original"), &["--cluster-id", "blue"]);
    fill(&original, &["1", "2", &"x".repeat(200), "4", "5"]);
    assert_eq!(original.run(&["backup", "save", path]).code, Some(0));

    original
        .run(&["backup", "restore", path, "--skip", "2"])
        .failed(1, &["was saved from", "--into-existing"]);
    assert_eq!(original.run(&["backup", "restore", path, "--skip", "2", "--into-existing"]).code, Some(0));

    let strict = node(&directory.path().join("strict"), &["--value-bytes-max", "100"]);
    strict.run(&["backup", "restore", path, "--skip", "2"]).failed(1, &["the cluster has no keys"]);
    strict.run(&["backup", "restore", path]).failed(1, &["\"k02\"", "4 keys were written", "--skip 2"]);
    assert_eq!(strict.run(&["export"]).text().lines().count(), 4);
    let resumed = strict.run(&["backup", "restore", path, "--skip", "3"]);
    assert!(resumed.text().starts_with("restored 2 keys"), "{resumed:?}");
}
