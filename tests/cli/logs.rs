//! Tests of what nodes log, where to, and of what changes while they run.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::{Server, Single, addresses, eraft, free_ports, run, serve, wait_for};

/// The lines of a log in JSON of which `of` is true. The last one may be half written.
fn lines(log: &Path, of: impl Fn(&Value) -> bool) -> Vec<Value> {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).filter(of).collect()
}

fn says(line: &Value, message: &str) -> bool {
    line["fields"]["message"].as_str().is_some_and(|said| said.contains(message))
}

/// A group of one whose log is a file of JSON.
fn start(directory: &Path, more: &[&str]) -> Single {
    let port = free_ports(1);
    let mut command = serve(1, &addresses(port, 1), directory);
    command.args(["--log-format", "json", "--log-file"]).arg(directory.join("log")).args(more);
    let (server, _) = Server::start(&mut command);
    Single { server, port }
}

#[test]
#[ignore = "slow"]
fn levels_change_for_a_while_and_end_by_themselves() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), &[]);
    let log = directory.path().join("log");
    let applied = || lines(&log, |line| line["target"] == "eraft::apply").len();
    node.run(&["put", "a", "1"]).printed("OK\n");
    assert_eq!(applied(), 0);
    let at = addresses(node.port, 1);
    node.run(&["log", "level", "apply=debug", "--for", "5s"])
        .printed(&format!("NODE\tLEVELS\tFOR\n{at}\tinfo,apply=debug\t5s\n"));
    node.run(&["put", "a", "2"]).printed("OK\n");
    let line = wait_for("the apply is logged", || {
        lines(&log, |line| line["target"] == "eraft::apply" && line["fields"]["command"] != "none").pop()
    });
    assert_eq!((&line["node"], &line["group"], line["term"].as_u64()), (&"n1".into(), &"kv".into(), Some(1)));
    wait_for("the levels are as before", || lines(&log, |line| says(line, "log levels were reverted")).pop());
    run(eraft().args(["log", "level", "--node", &at]))
        .printed(&format!("NODE\tLEVELS\tFOR\n{at}\tinfo\t-\n"));
    let before = applied();
    node.run(&["put", "a", "3"]).printed("OK\n");
    assert_eq!(applied(), before);
    node.run(&["log", "level", "debgu"]).failed(1, &["\"debgu\" is not a valid log level", "raft=debug"]);
    node.run(&["log", "level", "raft=debug", "--for", "0s"]).failed(2, &["--for"]);
}

#[test]
#[ignore = "slow"]
fn a_slow_request_says_where_the_time_went_and_which_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), &["--slow-request", "1us"]);
    let trace = "0af7651916cd43dd8448eb211c80319c";
    let log = directory.path().join("log");
    let logged = |operation: &str| lines(&log, |line| line["fields"]["operation"] == operation).pop();
    // Only ten lines a second are written, and the attempts before there is a leader may have taken them.
    let line = wait_for("the put is logged", || {
        let traceparent = format!("00-{trace}-b7ad6b7169203331-01");
        node.run(&["put", "a", "1", "--traceparent", &traceparent]).printed("OK\n");
        logged("put")
    });
    let fields = &line["fields"];
    assert_eq!((&fields["trace"], &fields["code"]), (&trace.into(), &"ok".into()), "{line}");
    assert!(fields["command"].as_str().is_some_and(|command| command.ends_with(".1")), "{line}");
    for time in ["total_ms", "queue_ms", "replicate_ms", "sync_ms", "apply_ms"] {
        assert!(fields[time].is_f64(), "{time}: {line}");
    }
    assert!(fields["total_ms"].as_f64() >= fields["sync_ms"].as_f64(), "{line}");
    let line = wait_for("the get is logged", || {
        node.run(&["get", "a"]).printed("1");
        logged("get")
    });
    let own = line["fields"]["trace"].as_str().map(str::len);
    assert_eq!((own, &line["fields"]["command"]), (Some(trace.len()), &Value::Null), "{line}");
    node.run(&["config", "set", "slow-request", "0s"]);
    let count = || lines(&log, |line| says(line, "slow request")).len();
    let before = count();
    node.run(&["put", "a", "2"]).printed("OK\n");
    assert_eq!(count(), before, "none is slow any more");
}

#[test]
#[ignore = "slow"]
fn a_log_file_is_opened_again_and_none_becomes_too_large() {
    let directory = tempfile::tempdir().unwrap();
    let more = ["--log-file-bytes-max", "4KiB", "--log-files-max", "2", "--log-level", "info,apply=debug"];
    let mut node = start(directory.path(), &more);
    let (log, old) = (directory.path().join("log"), directory.path().join("log.old"));
    fs::rename(&log, &old).unwrap();
    node.server.signal(libc::SIGHUP);
    wait_for("the log has its file again", || log.exists().then_some(()));
    node.run(&["bench", "--clients", "1", "--seconds", "1"]);
    node.server.signal(libc::SIGTERM);
    assert_eq!(node.server.wait().code(), Some(0));
    let ends =
        [log, directory.path().join("log.1")].map(|log| lines(&log, |line| says(line, "stopped")).len());
    assert_eq!(ends.iter().sum::<usize>(), 1, "the last lines are there");
    let mut names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap()).collect();
    names.retain(|entry| entry.file_name().to_string_lossy().starts_with("log"));
    assert_eq!(names.len(), 3, "the file, the one before, and the one that was moved away: {names:?}");
    assert!(names.iter().all(|entry| entry.metadata().unwrap().len() <= 4 << 10), "{names:?}");
    let mut nowhere = serve(1, &addresses(free_ports(1), 1), directory.path());
    run(nowhere.args(["--log-file", "/none/log"])).failed(2, &["--log-file /none/log", "No such file"]);
}
