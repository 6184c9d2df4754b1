//! Tests of `inspect` with real nodes: what it finds, its exit codes, and that its commands work as they are printed.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::support::{Said, Server, addresses, eraft, free_ports, run, serve, wait_until};

fn inspect(cluster: &str, patience: &str) -> Said {
    run(eraft().args(["inspect", "-o", "json", "--cluster", cluster, "--patience", patience]))
}

/// The findings that need an operator. Those about the machine's own disk are left out.
fn needing(report: &Value) -> Vec<&Value> {
    let findings = report["findings"].as_array().expect("a list").iter();
    findings.filter(|finding| finding["severity"] != "advice" && finding["check"] != "disk").collect()
}

/// Waits until nothing but the disk needs an operator.
fn wait_until_healthy(cluster: &str) {
    wait_until(|| {
        let report = inspect(cluster, "1s").json();
        if needing(&report).is_empty() { Ok(()) } else { Err(report) }
    });
}

/// A process that was started by a pasted command.
struct Pasted(Child);

impl Drop for Pasted {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command in a shell, as if it had been pasted there.
fn paste(command: &str, directory: &Path) -> Pasted {
    let programs = Path::new(env!("CARGO_BIN_EXE_eraft")).parent().expect("a directory");
    let path = std::env::join_paths([programs.to_owned()]).expect("a path");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("exec {command}")]).env("PATH", path).env("DIR", directory);
    Pasted(shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a shell"))
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_down_is_found_and_its_command_brings_it_back() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = addresses(free_ports(3), 3);
    let start = |id| Server::start(serve(id, &cluster, directory.path()).args(["--log-level", "off"])).0;
    let mut nodes: Vec<Server> = (1..=3).map(start).collect();
    wait_until_healthy(&cluster);

    drop(nodes.remove(1));
    let said = inspect(&cluster, "1s");
    assert_eq!(said.code, Some(1), "{said:?}");
    let report = said.json();
    let found = needing(&report);
    let online = found.iter().find(|finding| finding["check"] == "online").expect("the node that is down");
    assert_eq!((&online["severity"], &online["what"]), (&"warning".into(), &"n2 is offline".into()));
    assert_eq!((report["nodes"].as_u64(), report["online"].as_u64()), (Some(3), Some(2)));
    let command = online["command"].as_str().expect("a command");
    let _back = paste(command, directory.path());
    wait_until_healthy(&cluster);
}

#[test]
#[ignore = "slow"]
fn without_an_answer_it_exits_3() {
    let cluster = addresses(free_ports(1), 1);
    let said = run(eraft().args(["inspect", "--cluster", &cluster]));
    assert_eq!(said.code, Some(3));
    assert!(said.err.starts_with("eraft: inspect: no node responds; n1 at 127.0.0.1:"), "{said:?}");
    assert!(said.text().starts_with("1 finding needs attention; the node is offline\n"), "{said:?}");
    assert!(said.text().contains("critical: the group has no quorum"), "{said:?}");
}
