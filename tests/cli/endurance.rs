//! Tests of what a process has to survive: the readers of its log and of its output are gone, and it is told to stop at
//! any time.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::support::{Server, Single, addresses, free_ports, serve, wait_until};

/// Checks that a node goes on although it logs with every write and none of these lines can be written.
fn outlives_its_log(stderr: Option<Stdio>) {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let mut command = serve(1, &addresses(port, 1), directory.path());
    command.args(["--log-level", "trace"]).stdout(Stdio::piped());
    let loses_reader = stderr.is_none();
    let mut child = command.stderr(stderr.unwrap_or_else(Stdio::piped)).spawn().unwrap();
    if loses_reader {
        let mut first = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut first).unwrap();
        assert!(!first.is_empty());
    }
    let out = BufReader::new(child.stdout.take().unwrap());
    let mut node = Single { server: Server { child, out }, port };
    assert!(node.server.line().starts_with("n1 listens on "));
    for value in ["1", "2", "3"] {
        node.run(&["put", "a", value]).printed("OK\n");
    }
    node.server.signal(libc::SIGTERM);
    assert_eq!(node.server.wait().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn a_node_outlives_the_reader_of_its_log() {
    outlives_its_log(None);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn a_node_outlives_the_disk_of_its_log() {
    outlives_its_log(Some(std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap().into()));
}

/// The reader of the log hangs, so the pipe to it is full after a few hundred lines.
#[test]
#[ignore = "slow"]
fn a_node_does_not_wait_for_the_reader_of_its_log() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let mut command = serve(1, &addresses(port, 1), directory.path());
    let (server, _) = Server::start(command.args(["--log-level", "trace"]));
    let mut node = Single { server, port };
    for _ in 0..100 {
        // Each line of HTTP/2 is there, too.
        assert_eq!(node.run(&["status"]).code, Some(0));
    }
    node.server.signal(libc::SIGTERM);
    assert_eq!(node.server.wait().code(), Some(0));
    assert!(node.server.rest_of_stderr().len() >= 48 << 10, "the pipe was full, or this says nothing");
}

/// Opening the stores may take long. Here it takes for ever, because one of the node's files is a pipe without a
/// writer.
#[test]
#[ignore = "slow"]
fn sigterm_is_obeyed_while_a_node_opens_its_stores() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let own = directory.path().join("n1");
    std::fs::create_dir(&own).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(own.join("identity")).status().unwrap().success());
    let mut command = serve(1, &addresses(port, 1), directory.path());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut server = Server { out: BufReader::new(child.stdout.take().unwrap()), child };
    wait_until(|| std::net::TcpStream::connect(("127.0.0.1", port)));
    server.signal(libc::SIGTERM);
    assert_eq!(server.wait().code(), Some(0));
    assert!(server.rest_of_stderr().contains("stopping before startup completed"));
}

/// Once its reader has gone, a scan makes no more requests. The node is gone too, and still the scan does not fail.
#[test]
#[ignore = "slow"]
fn a_scan_ends_with_its_reader() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Single::start(directory.path());
    let value = directory.path().join("value");
    std::fs::write(&value, "x".repeat(400 << 10)).unwrap();
    for key in ["a", "b", "c", "d"] {
        node.run(&["put", key, "--file", value.to_str().unwrap()]).printed("OK\n");
    }
    let mut scan = node.eraft(&["scan", "--timeout", "5s"]);
    let mut scan = scan.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The first page does not fit into the pipe.
    let mut out = BufReader::with_capacity(1, scan.stdout.take().unwrap());
    assert_eq!(out.fill_buf().unwrap(), b"a");
    node.server.child.kill().unwrap();
    node.server.wait();
    drop(out);
    let ended = scan.wait_with_output().unwrap();
    assert_eq!((ended.status.code(), &ended.stderr[..]), (Some(0), &b""[..]));
}

/// Values may begin with a dash, as in redis-cli. A misspelt flag is an error and not a value.
#[test]
#[ignore = "slow"]
fn keys_and_values_may_begin_with_a_dash() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    node.run(&["put", "key", "-param"]).printed("OK\n");
    node.run(&["get", "key"]).printed("-param");
    node.run(&["append", "-key", "-ok"]).printed("OK\n");
    node.run(&["cas", "-o", "json", "-key", "-ok", "-5"]).printed("{\"key\":\"-key\",\"swapped\":true}\n");
    node.run(&["get", "-key"]).printed("-5");
    node.run(&["put", "key", "--", "--param"]).printed("OK\n");
    node.run(&["get", "key"]).printed("--param");
    for misspelt in [&["put", "key", "--fiel"][..], &["put", "key", "v", "-x"], &["get", "--hexx"]] {
        let flag = misspelt.last().unwrap();
        node.run(misspelt).failed(2, &[&format!("unexpected argument '{flag}'")]);
    }
    node.run(&["put", "key", "--param"]).failed(2, &["'--param'", "-- "]);
    node.run(&["get", "key"]).printed("--param");
}
