//! Runs the store's quick start as it stands in the manual, except for the ports, and checks its output.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::shell::{Shell, blocks};
use crate::support::{eraft, free_ports, run, wait_until};

/// The beginning of every address in the page.
const HOST: &str = "127.0.0.1:";
/// The number of processes that the quick start leaves running: three controllers and two groups of three.
const NODES: u16 = 9;
/// The most time for the whole quick start. Its own benchmark takes five seconds of it.
const WITHIN: Duration = Duration::from_secs(60);

/// Returns the block of the page that starts separate processes.
fn block() -> String {
    let mut found = blocks("docs/operate/QUICKSTART.md");
    found.retain(|block| block.contains("eraft serve ctrler"));
    assert_eq!(found.len(), 1, "one block starts separate processes: {found:?}");
    found.remove(0)
}

/// Replaces the ports of the script by free ones.
fn with_free_ports(script: &str) -> String {
    let mut ports: BTreeMap<String, u16> = BTreeMap::new();
    for rest in script.split(HOST).skip(1) {
        ports.insert(rest.chars().take_while(char::is_ascii_digit).collect(), 0);
    }
    assert_eq!(ports.len(), usize::from(NODES), "each node has an address: {ports:?}");
    let first = free_ports(NODES);
    let pairs = ports.keys().zip(first..);
    // No port of the page is in the range of the new ones, so no port is replaced twice.
    pairs.fold(script.to_owned(), |script, (old, new)| {
        assert!(!(first..first + NODES).contains(&old.parse::<u16>().expect("a port")));
        script.replace(&format!("{HOST}{old}"), &format!("{HOST}{new}"))
    })
}

#[test]
fn quick_start_page_works_step_by_step() {
    let home = tempfile::tempdir().unwrap();
    let script = with_free_ports(&block());
    // The script writes down the controllers' addresses, and waits with its nodes.
    let script = format!("{script}\necho $ERAFT_CTRLERS > ctrlers\nmv ctrlers over\nwait\n");
    let mut shell = Shell::start(home.path(), &script);

    // Check the output of each step.
    let said = shell.until_over(home.path(), WITHIN);
    let mut rest = &said[..];
    for step in [
        "OK: config 1\n",                         // join
        "OK\n",                                   // put
        "OK\n",                                   // append
        "12",                                     // get
        " operations/s; 0 errors; 4 clients x 1", // bench
        "config 1\n",                             // status
        "OK: config 2\n",                         // move
        "config 2, the latest: 10 shards\n",
        "OK: config 3\n", // leave
    ] {
        let at = rest.find(step).unwrap_or_else(|| panic!("{step:?} is missing after {rest:?} in {said}"));
        rest = &rest[at + step.len()..];
    }

    // At the end all shards are at the group that stayed, and the value is there.
    let ctrlers = std::fs::read_to_string(home.path().join("over")).unwrap();
    let client = |arguments: &[&str]| run(eraft().args(arguments).args(["--ctrlers", ctrlers.trim()]));
    client(&["get", "a"]).printed("12");
    wait_until(|| {
        let status = client(&["status", "-o", "json"]).json();
        let nodes = status["nodes"].as_array().unwrap();
        let serving = |node: &&Value| {
            let shards = node["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
            shards.iter().filter(|shard| shard["state"] == "Serving").count() == 10
        };
        let leads = nodes.iter().filter(|node| node["role"] == "leader" && node["group"] == json!(100));
        if leads.filter(serving).count() == 1 { Ok(()) } else { Err(status) }
    });
}
