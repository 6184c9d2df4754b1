//! Tests of oversized input, control characters and environment variables that the binary must ignore.

use crate::support::{Server, addresses, eraft, free_ports, run, serve};

#[test]
#[ignore = "slow"]
fn config_check_rejects_an_oversized_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "# comment\n".repeat(110_000)).unwrap();
    run(eraft().args(["config", "check"]).arg(file.path())).failed(2, &["size limit of 1 MiB"]);
}

#[test]
#[ignore = "slow"]
fn put_stops_reading_an_oversized_value() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(9 << 20).unwrap();
    let cluster = addresses(free_ports(1), 1);
    run(eraft().args(["put", "key", "--cluster", &cluster, "--file"]).arg(file.path()))
        .failed(1, &["size limit of 8 MiB"]);
}

#[test]
#[ignore = "slow"]
fn messages_and_tables_escape_control_characters() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a\u{1b}\n.toml");
    let config = |command: &str| run(eraft().args(["config", command]).arg(&file));
    config("check").failed(2, &[r"a\u{1b}\n.toml"]);
    std::fs::write(&file, r#"db = "x\u001b[2J\ty\n::notice::z""#).unwrap();
    assert!(config("check").text().ends_with("a\\u{1b}\\n.toml: 1 setting\n"));
    let table = config("show");
    assert!(table.text().contains(r"x\u{1b}[2J\ty\n::notice::z"), "{}", table.text());
    let json = run(eraft().args(["config", "show", "-o", "json"]).arg(&file)).json();
    assert_eq!(json["db"]["value"], "x\u{1b}[2J\ty\n::notice::z");
}

/// The tests are built with the `mutants` feature. A binary that read the variable would reject this unknown name.
#[test]
#[ignore = "slow"]
fn serve_ignores_eraft_mutant() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = serve(1, &addresses(free_ports(1), 1), directory.path());
    let (_node, line) = Server::start(command.env("ERAFT_MUTANT", "no.such_mutant"));
    assert!(line.contains("n1"), "{line}");
}
