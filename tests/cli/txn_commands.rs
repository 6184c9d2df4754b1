//! Tests of the commands for versions, transactions, leases, locks and prefix watches, with one node.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use serde_json::json;

use crate::support::{Server, Single, eraft, run, run_with_input, wait_until};

#[test]
#[ignore = "slow"]
fn conditional_commands_write_only_if_the_comparison_holds() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let run = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>());
    let version = run("put a 1 --if-version 0 -o json").json()["version"].clone();
    run("get a --show-version").printed(&format!("{version}\t1\n"));
    run("scan --versions").printed(&format!("a\t{version}\t1\n"));
    run("scan --keys-only").printed("a\n");
    run("put a 2 --if-version 0").failed(1, &["put \"a\"", "--if-version"]);
    run("delete a --if-version 1").failed(1, &["delete \"a\"", "--if-version"]);

    let append =
        format!("txn if version a {version} then append b x else get a --idempotency-key once -o json");
    let first = run(&append).json();
    assert_eq!((&first["succeeded"], &run(&append).json()), (&json!(true), &first));
    run("get b").printed("x");
    let said = run("txn if missing a then delete b else get a get c");
    assert_eq!((said.code, said.text()), (Some(1), &format!("get\ta\t{version}\t1\nget\tc\t0\n")[..]));
    run(&format!("delete a --if-version {version}")).printed("OK\n");
}

#[test]
#[ignore = "slow"]
fn watch_prints_the_keys_of_a_lease_and_resumes_from_its_cursor() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let (mut watch, start) = Server::start(&mut node.eraft(&["watch", "--prefix", "s/", "--show-cursor"]));
    let lease = node.run(&["lease", "grant", "1h"]).text().trim().to_owned();
    node.run(&["put", "s/1", "two\nlines", "--lease", &lease]).printed("OK\n");
    let put = watch.line();
    assert!(put.starts_with("put\ts/1\t") && put.ends_with("\ttwo\\nlines"), "{put}");
    watch.signal(libc::SIGTERM);
    assert!(watch.wait().success() && watch.rest_of_stderr().contains("--cursor"));

    node.run(&["lease", "renew", &lease]).printed("OK\n");
    node.run(&["lease", "revoke", &lease]).printed("OK\n");
    node.run(&["lease", "keep-alive", &lease]).failed(1, &["has ended"]);
    let cursor = start.strip_prefix("cursor\t").unwrap();
    let (mut watch, first) = Server::start(&mut node.eraft(&["watch", "--prefix", "s/", "--cursor", cursor]));
    assert_eq!(first, put);
    assert!(watch.line().starts_with("delete\ts/1\t"));
}

#[test]
#[ignore = "slow"]
fn lock_excludes_others_and_ends_together_with_its_command() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let hold = |ttl| {
        let script = "echo $ERAFT_LOCK_TOKEN; exec sleep 600";
        let (holder, token) = Server::start(
            &mut node.eraft(&["lock", "l", "--ttl", ttl, "--value", "me", "--", "sh", "-c", script]),
        );
        (holder, token.parse::<u64>().unwrap())
    };
    let (mut holder, first) = hold("1h");
    node.run(&["lock", "l", "--no-wait", "--", "true"]).failed(1, &["held by \"me\""]);
    holder.signal(libc::SIGTERM);
    assert_eq!(holder.wait().code(), Some(128 + libc::SIGTERM));
    assert_eq!(node.run(&["lock", "l", "--no-wait", "--", "sh", "-c", "exit 7"]).code, Some(7));
    node.run(&["lock", "l", "--no-wait", "--", "/no/such/command"]).failed(127, &["cannot run"]);

    let (mut holder, second) = hold("6s");
    assert!(second > first);
    node.run(&["delete", "l"]);
    assert_eq!(holder.wait().code(), Some(4));
    let stderr = holder.rest_of_stderr();
    assert!(stderr.contains("--ttl 6s may be too short") && stderr.contains("the lock was lost"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn lock_is_held_until_the_daemons_of_its_command_have_ended() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let script = r#"setsid sh -c 'sleep 1; echo "${ERAFT_TTL-unset}" >done' >/dev/null 2>&1 & exit 7"#;
    let mut lock = node.eraft(&["lock", "l", "--", "sh", "-c", script]);
    let status = lock.env("ERAFT_TTL", "1h").current_dir(&directory).status().unwrap();
    assert_eq!(status.code(), Some(7));
    assert_eq!(std::fs::read_to_string(directory.path().join("done")).unwrap(), "unset\n");
}

#[test]
#[ignore = "slow"]
fn lock_ends_the_daemons_of_its_command_if_it_or_its_guard_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let script = r#"setsid sh -c 'trap "" TERM; echo $$ $0; exec sleep 600' $PPID & wait"#;
    for victim in ["lock", "guard"] {
        let (holder, ids) =
            Server::start(&mut node.eraft(&["lock", victim, "--ttl", "20s", "--", "sh", "-c", script]));
        let (daemon, guard) = ids.split_once(' ').unwrap();
        match victim {
            "lock" => holder.signal(libc::SIGKILL),
            // SAFETY: kill has no preconditions.
            _ => assert_eq!(unsafe { libc::kill(guard.parse().unwrap(), libc::SIGKILL) }, 0),
        }
        wait_until(|| if Path::new("/proc").join(daemon).exists() { Err(victim) } else { Ok(()) });
    }
}

/// Makes `command` the foreground process of a new terminal. Returns the keyboard.
fn in_terminal(command: &mut std::process::Command) -> File {
    let (mut keyboard, mut terminal, null) = (0, 0, std::ptr::null_mut::<u8>());
    // SAFETY: the pointers are valid or may be null, and the new descriptors have no other owner. Between fork and exec, only
    // async-signal-safe functions are called.
    unsafe {
        assert_eq!(
            libc::openpty(&raw mut keyboard, &raw mut terminal, null.cast(), null.cast(), null.cast()),
            0
        );
        let terminal = File::from_raw_fd(terminal);
        command.pre_exec(move || {
            libc::setsid();
            libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY as _, 0);
            Ok(())
        });
        File::from_raw_fd(keyboard)
    }
}

#[test]
#[ignore = "slow"]
fn lock_in_a_terminal_delivers_sigint_once_to_every_process() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    let step = r#"trap "echo $0" INT; echo ready; while :; do sleep 0.05; done"#;
    let script = r#"setsid -f sh -c "$0" other; exec sh -c "$0" same"#;
    let mut command = node.eraft(&["lock", "l", "--", "sh", "-c", script, step]);
    let mut keyboard = in_terminal(&mut command);
    let (mut holder, _) = Server::start(&mut command);
    assert_eq!(holder.line(), "ready");
    for is_typed in [true, false, true] {
        match is_typed {
            true => keyboard.write_all(b"\x03").unwrap(),
            false => holder.signal(libc::SIGINT),
        }
        let mut lines = [holder.line(), holder.line()];
        lines.sort();
        assert_eq!(lines, ["other", "same"]);
    }
    holder.signal(libc::SIGTERM);
    assert_eq!(holder.wait().code(), Some(128 + libc::SIGTERM));
}

#[test]
#[ignore = "slow"]
fn dump_and_import_keep_the_expiry_of_keys() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [old, new] = [0, 1].map(|place| Single::start(directories[place].path()));
    let lease = old.run(&["lease", "grant", "2h"]).text().trim().to_owned();
    for put in
        [&["put", "0", "v"][..], &["put", "1", "v", "--ttl", "1h"], &["put", "2", "v", "--lease", &lease]]
    {
        old.run(put).printed("OK\n");
    }
    let Single { mut server, .. } = old;
    server.signal(libc::SIGTERM);
    assert!(server.wait().success());
    let dump = run(eraft().args(["data", "dump", "-o", "json"]).arg(directories[0].path().join("n1")));
    let import = |arguments: &[&str]| {
        let said = run_with_input(&mut new.eraft(arguments), dump.text().as_bytes());
        assert_eq!(said.text(), "read 3 keys, written 3\n", "{said:?}");
        let minutes = |line: &str| {
            serde_json::from_str::<serde_json::Value>(line).unwrap()["ttl_ms"]
                .as_u64()
                .map(|ms| ms.div_ceil(600_000) * 10)
        };
        Vec::from_iter(new.run(&["export"]).text().lines().map(minutes))
    };
    assert_eq!(import(&["import", "-", "--keep-ttl"]), [None, Some(60), Some(120)]);
    assert_eq!(import(&["import", "-", "--drop-ttl", "--into-existing"]), [None; 3]);

    let import = |arguments: &[&str]| run_with_input(&mut new.eraft(arguments), dump.text().as_bytes());
    new.run(&["put", "0", "newer"]).printed("OK\n");
    new.run(&["delete", "1"]).printed("OK\n");
    import(&["import", "-"]).failed(1, &["--missing-only", "--into-existing"]);
    let said = import(&["import", "-", "--missing-only", "--skip-leased", "-o", "json"]).json();
    assert_eq!([&said["written"], &said["existing"], &said["left_out"]], [1, 1, 2]);
    new.run(&["scan"]).printed("0\tnewer\n1\tv\n2\tv\n");
    import(&["import", "-", "--missing-only"]).failed(2, &["key \"2\"", "has a lease", "--skip-leased"]);
}
