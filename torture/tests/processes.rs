//! A small scenario on three processes: the store holds, and a planted bug is found.
#![cfg(not(madsim))]

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;

/// Few keys and many appends, so that a write that takes effect twice shows: at first client c1 gets no answers, and asks
/// again.
const SCENARIO: &str = r#"
name = "short"
[workload]
clients = 4
keys = 3
think_ms = 2
append = 60
operations = 3000
[phases]
safety_ms = 9000
liveness_ms = 500
heal = "all"
[[faults]]
at_ms = 300
action = "net.partition"
target = "c1"
shape = "inbound"
duration_ms = 2500
[[faults]]
at_ms = 3000
action = "node.kill"
target = "leader"
duration_ms = 700
[[faults]]
at_ms = 4500
action = "net.partition"
target = "leader"
clients = true
duration_ms = 1500
[[faults]]
at_ms = 6800
action = "node.pause"
target = "leader"
duration_ms = 1200
"#;

/// A group of one gets a second voter, without which it cannot go on, and then all power goes. Not every operator
/// adds a member, so there are several.
const GROWN: &str = r#"
faults = [
    { at_ms = 2500, action = "ops.members", target = "leader" },
    { at_ms = 3000, action = "ops.members", target = "leader" },
    { at_ms = 3500, action = "ops.members", target = "leader" },
    { at_ms = 4000, action = "ops.members", target = "leader" },
    { at_ms = 4500, action = "ops.members", target = "leader" },
    { at_ms = 5000, action = "ops.members", target = "leader" },
    { at_ms = 11000, action = "node.crash_all", duration_ms = 200 },
]
cluster = { nodes = 1, spares = 1 }
workload = { clients = 1 }
phases = { safety_ms = 11500, liveness_ms = 500, heal = "all" }
"#;

fn run(text: &str, arguments: &[&str]) -> (Output, Value, tempfile::TempDir) {
    let home = tempfile::tempdir().expect("a temporary directory");
    let scenario = home.path().join("short.toml");
    fs::write(&scenario, text).expect("a scenario");
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-torture"));
    command.arg("run").arg(&scenario).args(["--eraft", env!("CARGO_BIN_EXE_eraft-planted"), "-o", "json"]);
    let output = command.arg("--out").arg(home.path()).args(arguments).output().expect("the binary starts");
    let said = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output, said, home)
}

#[test]
#[ignore = "slow"]
fn a_cluster_survives_a_kill_a_cut_and_a_pause_of_its_leader() {
    let (output, said, _home) = run(SCENARIO, &["--strict", "--deletions"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{errors}{said:#}");
    for (fault, count) in [("node.kill", 1), ("net.partition", 2), ("node.pause", 1)] {
        assert_eq!(said["faults"][fault], count, "{said:#}");
    }
    assert!(said["acknowledged"].as_u64() > Some(100), "{said:#}");
    assert!(said["deleted"].as_u64() > Some(0) && said["backups"].as_u64() > Some(0), "{said:#}");
}

#[test]
#[ignore = "slow"]
fn a_planted_bug_that_clients_can_see_is_found_and_drawn() {
    let (output, said, home) = run(SCENARIO, &["--mutant", "kv.no_dedup", "--minutes", "2"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}{said:#}");
    assert_eq!(said["violation"]["oracle"], "kv.linearizable", "{said:#}");
    let files = said["files"].as_array().expect("files");
    assert!(
        files.iter().any(|file| file.as_str().is_some_and(|file| file.ends_with("run.html"))),
        "{files:?}"
    );
    drop(home);
}

/// A node that has joined syncs the file with its address through a read-only descriptor. The shim has to count that sync, or
/// the file is lost with the power.
#[test]
#[ignore = "slow"]
fn a_node_that_has_joined_comes_back_after_a_loss_of_power() {
    let (output, said, _home) = run(GROWN, &[]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{errors}{said:#}");
    for fault in ["ops.members", "node.crash_all"] {
        assert_eq!(said["faults"][fault], 1, "{said:#}");
    }
}

/// The only false assertion is the last one, in the second round of its `repeat`. `agree` is skipped.
const SCRIPT: &str = r#"
steps = [
    { do = "one_leader", as = "first" },
    { do = "agree" },
    { do = "client", as = "minority", via = "first" },
    { do = "cut", nodes = "first" },
    { do = "one_leader" },
    { do = "put", client = "minority", key = "k", value = "v", in_background = true },
    { do = "pending", for_ms = 300 },
    { do = "rejoin", nodes = "all" },
    { do = "client", as = "minority", via = "all" },
    { do = "finished", within_ms = 30000 },
    { do = "restart", nodes = "all" },
    { do = "followed" },
    { do = "repeat", times = 2, steps = [{ do = "get", key = "k", value = "v" }, { do = "append", key = "k", value = "w" }] },
]
workload = { clients = 0 }
"#;

#[test]
#[ignore = "slow"]
fn script_runs_until_its_first_false_assertion() {
    let (output, said, _home) = run(SCRIPT, &[]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(said["violation"]["oracle"], "sim.script", "{errors}{said:#}");
    let message = said["violation"]["message"].as_str().expect("a violation has a message");
    assert_eq!(message, r#"step 13, round 2, 1, `get`: the get of "k" by c201 returned "vw" instead of "v""#);
}

#[test]
#[ignore = "slow"]
fn run_rejects_an_endless_repeat() {
    let text = r#"steps = [{ do = "repeat", times = 1000000, steps = [{ do = "repeat", times = 1000000, steps = [] }] }]"#;
    let (output, ..) = run(text, &[]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn run_escapes_control_characters_in_errors() {
    let (misspelt, ..) = run("", &["--a\nb"]);
    let (unknown, ..) = run("name = \"x\"", &["--only", "a\u{1b}\nb"]);
    assert!(String::from_utf8_lossy(&misspelt.stderr).contains(r"--a\nb"), "{misspelt:?}");
    assert!(String::from_utf8_lossy(&unknown.stderr).contains(r"a\u{1b}\nb"), "{unknown:?}");
}

#[test]
#[ignore = "slow"]
fn run_rejects_a_mutant_for_the_plain_binary() {
    let home = tempfile::tempdir().expect("a temporary directory");
    fs::write(home.path().join("short.toml"), SCENARIO).expect("a scenario");
    let mut command = Command::new(env!("CARGO_BIN_EXE_eraft-torture"));
    command.current_dir(home.path()).args([
        "run",
        "short.toml",
        "--mutant",
        "kv.no_dedup",
        "--eraft",
        "./eraft",
    ]);
    let output = command.output().expect("the binary starts");
    assert!(String::from_utf8_lossy(&output.stderr).contains("use `eraft-planted`"), "{output:?}");
}
