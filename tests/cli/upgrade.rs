//! Tests a rolling upgrade from the previous release's binary, which `make test-all` builds and names in `ERAFT_RELEASED_PREVIOUS`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use crate::common::without_settings;
use crate::fencing::{Group, Load, ask, await_status, serves};
use crate::support::{Server, addresses, free_ports, run};

fn versions(nodes: &[Value]) -> BTreeSet<Option<&str>> {
    nodes.iter().map(|node| node["version"].as_str()).collect()
}

#[test]
#[ignore = "nightly"]
fn rolling_upgrade_from_the_previous_release_loses_no_write_or_lock_while_shards_move() {
    let Some(previous) = std::env::var_os("ERAFT_RELEASED_PREVIOUS") else {
        return crate::missing::skip(
            "previous-release",
            "run `make test-all`, or set ERAFT_RELEASED_PREVIOUS",
        );
    };
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    let ctrlers = &addresses(port, 3);
    let mut groups = [
        Group::new("ctrler", (port, 3), db.path(), &[]),
        Group::new("shard", (port + 3, 3), db.path(), &["--gid", "100", "--ctrlers", ctrlers]),
        Group::new("shard", (port + 6, 3), db.path(), &["--gid", "101", "--ctrlers", ctrlers]),
    ];
    for group in &mut groups {
        (1..=3).for_each(|id| group.start_program(id, &previous));
    }
    let old_command = |arguments: &[&str]| {
        let mut command = without_settings(Command::new(&previous));
        command.args(arguments).env("ERAFT_CTRLERS", ctrlers).env("ERAFT_TIMEOUT", "60s");
        command
    };
    let join = ["join", &format!("100={}", groups[1].cluster()), &format!("101={}", groups[2].cluster())];
    assert_eq!(run(&mut old_command(&join)).code, Some(0));
    let current = Some(env!("CARGO_PKG_VERSION"));
    await_status(ctrlers, |nodes| versions(nodes).is_disjoint(&[None, current].into()));

    // The lock's holder is a client of the previous release. It exits if it loses the lock.
    let hold = ["lock", "job", "--ttl", "60s", "--", "sh", "-c", "echo $ERAFT_LOCK_TOKEN; exec sleep 600"];
    let (mut holder, token) = Server::start(&mut old_command(&hold));
    let load = Load::start(ctrlers, db.path());
    for id in 1..=3 {
        load.await_progress();
        run(&mut old_command(&["put", &format!("before {id}"), "upgrade"])).printed("OK\n");
        groups.iter_mut().for_each(|group| group.upgrade(id));
        assert_eq!(ask(&["move", &id.to_string(), "101"], "--ctrlers", ctrlers).code, Some(0));
    }
    assert_eq!(ask(&["leave", "101"], "--ctrlers", ctrlers).code, Some(0));
    await_status(ctrlers, |nodes| serves(nodes, 100, 10) && versions(nodes) == [current].into());
    load.assert_linearizable();
    assert_eq!(ask(&["export", "--prefix", "before "], "--ctrlers", ctrlers).text().lines().count(), 3);
    assert_eq!(holder.child.try_wait().unwrap(), None, "the holder has lost its lock");
    let lock = ask(&["get", "job", "--show-version", "-o", "json"], "--ctrlers", ctrlers).json();
    assert_eq!(lock["created"].to_string(), token);
    holder.signal(libc::SIGTERM);
    holder.wait();
}
