//! Tests of the binary under the conditions of a container. `scripts/deploy/image-check` covers the read-only root file system.
#![cfg(target_os = "linux")]

use std::fs;
use std::io::BufReader;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use crate::support::{Server, Single, addresses, eraft, free_ports, kill, run, serve, wait_for};

/// Wraps `command` so that it runs as PID 1 of a new PID namespace. Returns `None` if the system does not allow that.
fn as_init(command: &Command) -> Option<Command> {
    let unshare = || {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--pid", "--kill-child", "env", "--default-signal"]);
        unshare
    };
    if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
        crate::missing::skip("pid-namespace", "allow `unshare` to create user and PID namespaces");
        return None;
    }
    let mut wrapped = unshare();
    wrapped.env_clear().env("PATH", std::env::var_os("PATH")?);
    wrapped.arg(command.get_program()).args(command.get_args());
    Some(wrapped)
}

/// Sends `signal` to the process that `unshare` has started.
fn signal_init(unshare: &Server, signal: i32) {
    let pid = unshare.child.id();
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    kill(children.trim().parse().expect("one child"), signal);
}

#[test]
#[ignore = "slow"]
fn command_as_pid_1_exits_on_termination_signals() {
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let cluster = silent.local_addr().unwrap().to_string();
        let Some(mut get) = as_init(eraft().args(["get", "a", "--timeout", "10m", "--cluster", &cluster]))
        else {
            return;
        };
        let mut child = get.stdout(Stdio::piped()).spawn().unwrap();
        let mut get = Server { out: BufReader::new(child.stdout.take().unwrap()), child };
        let _connection = wait_for("the command connects", || silent.accept().ok());
        signal_init(&get, signal);
        assert_eq!(get.wait().code(), Some(128 + signal));
    }
}

#[test]
#[ignore = "slow"]
fn node_as_pid_1_still_shuts_down_gracefully() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut node) = as_init(&serve(1, &addresses(free_ports(1), 1), directory.path())) else { return };
    let (mut node, _) = Server::start(&mut node);
    signal_init(&node, libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn data_dump_removes_its_scratch_copy_when_interrupted() {
    let (directory, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut node = Single::start(directory.path());
    // More than a pipe holds, so that the dump blocks until it is interrupted.
    for key in ["a", "b", "c"] {
        node.run(&["put", key, &"x".repeat(100_000)]).printed("OK\n");
    }
    node.server.signal(libc::SIGTERM);
    node.server.wait();
    let dump = |tmpdir: &std::path::Path| {
        let mut dump = eraft();
        dump.args(["data", "dump"]).arg(directory.path().join("n1")).env("TMPDIR", tmpdir);
        dump
    };
    run(&mut dump(&scratch.path().join("missing"))).failed(2, &["missing", "set TMPDIR"]);

    let copies = || fs::read_dir(scratch.path()).unwrap().count();
    let (mut dump, _) = Server::start(&mut dump(scratch.path()));
    assert_eq!(copies(), 1);
    dump.signal(libc::SIGINT);
    assert_eq!((dump.wait().code(), copies()), (Some(128 + libc::SIGINT), 0));
}
