//! Tests of how `import` reports errors and counts.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::support::{Server, Single, addresses, eraft, free_ports, run, serve, serve_as};

/// Starts a node that accepts values of up to 100 bytes.
fn strict_node(directory: &Path) -> Single {
    let port = free_ports(1);
    let mut command = serve(1, &addresses(port, 1), &directory.join("data"));
    Single { server: Server::start(command.args(["--value-bytes-max", "100"])).0, port }
}

/// Writes a file with the keys `k0`, `k1`, … and values of the given sizes, and returns its path.
fn input(directory: &Path, sizes: &[usize]) -> String {
    let line = |(key, size): (usize, &usize)| {
        format!("{}\n", json!({ "key": format!("k{key}"), "value": "x".repeat(*size) }))
    };
    let path = directory.join("input.jsonl");
    fs::write(&path, sizes.iter().enumerate().map(line).collect::<String>()).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn import_writes_exactly_the_records_before_a_refused_value() {
    let directory = tempfile::tempdir().unwrap();
    let node = strict_node(directory.path());
    let file = input(directory.path(), &[1, 1, 101, 1, 1]);
    node.run(&["import", &file]).failed(1, &["line 3", "\"k2\"", "; 2 keys were written before the error"]);
    node.run(&["scan"]).printed("k0\tx\nk1\tx\n");
}

#[test]
#[ignore = "slow"]
fn import_writes_many_records_with_one_log_entry() {
    let directory = tempfile::tempdir().unwrap();
    let node = strict_node(directory.path());
    assert_eq!(
        node.run(&["import", &input(directory.path(), &[10; 2_000]), "-o", "json"]).json()["written"],
        2_000
    );
    let status = node.run(&["status", "-o", "json"]).json();
    assert!(
        status["nodes"][0]["keys"] == 2_000 && status["nodes"][0]["applied"].as_u64().unwrap() < 50,
        "{status}"
    );
}

#[test]
#[ignore = "slow"]
fn import_dry_run_checks_the_input_although_the_tls_files_are_missing() {
    let directory = tempfile::tempdir().unwrap();
    let (file, cluster) = (input(directory.path(), &[1]), addresses(free_ports(1), 1));
    let mut command = eraft();
    command.args(["import", &file, "--dry-run", "--cluster", &cluster, "--tls-ca"]);
    let said = run(command.arg(directory.path().join("missing.crt")));
    assert_eq!(said.code, Some(0), "{said:?}");
    assert!(
        said.err.contains("missing.crt") && said.err.contains("size limits were not checked"),
        "{said:?}"
    );
}

#[test]
#[ignore = "slow"]
fn import_dry_run_reports_every_value_above_the_limit_of_the_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let node = strict_node(directory.path());
    let said = node.run(&["import", &input(directory.path(), &[101, 100, 200]), "--dry-run"]);
    assert_eq!(said.code, Some(1), "{said:?}");
    for words in ["line 1: key \"k0\"", "line 3: key \"k2\"", "at most 100 ", "found 2 errors"] {
        assert!(said.err.contains(words), "{words}: {said:?}");
    }
    node.run(&["scan"]).printed("");
}

#[test]
#[ignore = "slow"]
fn import_dry_run_without_a_cluster_says_that_limits_were_not_checked() {
    let directory = tempfile::tempdir().unwrap();
    let file = input(directory.path(), &[7]);
    let said = run(eraft().args(["import", &file, "--dry-run"]));
    assert_eq!((said.code, said.text()), (Some(0), "read 1 keys, written 0\n"), "{said:?}");
    assert!(said.err.contains("not checked") && said.err.contains("value 7 bytes"), "{said:?}");
    run(eraft().args(["import", &file])).failed(2, &["--ctrlers"]);
}

#[test]
#[ignore = "slow"]
fn import_escapes_control_characters_in_file_names_and_types() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a\u{1b}[2J");
    fs::write(&file, r#"{"key":"k","type":"\u001b[31m"}"#).unwrap();
    let said = run(eraft().args(["import", "--dry-run", "--from", "redis"]).arg(file));
    said.failed(2, &["a\\x1b[2J", "\\x1b[31m"]);
}

/// Regression: the wait for a silent group used up the time for reading the limits, and `import` blamed the controllers.
#[test]
#[ignore = "slow"]
fn import_reads_the_limits_although_a_group_is_silent() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let [ctrlers, first, second] = [0, 1, 2].map(|offset| addresses(port + offset, 1));
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrlers, directory.path()));
    let [_answering, silent] = [("100", &first), ("101", &second)].map(|(gid, address)| {
        let mut node = serve_as("shard", 1, address, directory.path());
        Server::start(node.args(["--gid", gid, "--ctrlers", &ctrlers, "--value-bytes-max", "100"])).0
    });
    let command = |arguments: &[&str]| run(eraft().args(arguments).args(["--ctrlers", &ctrlers]));
    assert_eq!(command(&["join", &format!("100={first}"), &format!("101={second}")]).code, Some(0));
    silent.signal(libc::SIGSTOP);
    let said = command(&["import", "--dry-run", &input(directory.path(), &[101])]);
    assert!(said.err.contains("at most 100"), "{said:?}");
}
