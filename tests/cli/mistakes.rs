//! Tests of mistakes with the nodes of a sharded cluster: the controllers of another one, and disks that are not there or old.

use std::path::Path;

use serde_json::Value;

use crate::support::{Said, Server, addresses, copy, eraft, free_ports, run, serve_as, wait_until};

fn start(service: &str, address: &str, db: &Path, flags: &[&str]) -> Server {
    Server::start(serve_as(service, 1, address, db).args(["--log-level", "off"]).args(flags)).0
}

fn say(ctrlers: &str, arguments: &[&str]) -> Said {
    run(eraft().args(arguments).args(["--ctrlers", ctrlers]))
}

/// Waits until the status of group 100, which has one node, is `ready`.
fn wait_for_group(ctrlers: &str, ready: impl Fn(&Value) -> bool) {
    wait_until(|| {
        let node = say(ctrlers, &["status", "-o", "json"]).json()["nodes"][1].clone();
        if ready(&node) { Ok(()) } else { Err(node) }
    });
}

fn says(node: &Value, words: &str) -> bool {
    node["notice"].as_str().is_some_and(|notice| notice.contains(words))
}

/// The other cluster's configs must not make the group give its shards away.
#[test]
#[ignore = "slow"]
fn a_group_that_is_started_with_the_controllers_of_another_cluster_keeps_its_shards() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(4);
    let [here, there, group, other] = [0, 1, 2, 3].map(|place| addresses(port + place, 1));
    let db = |name: &str| directory.path().join(name);
    let group_with =
        |ctrlers: &str| start("shard", &group, &db("here"), &["--gid", "100", "--ctrlers", ctrlers]);
    let ctrlers = [start("ctrler", &here, &db("here"), &[]), start("ctrler", &there, &db("there"), &[])];
    let _other = start("shard", &other, &db("there"), &["--gid", "100", "--ctrlers", &there]);
    let right = group_with(&here);
    say(&here, &["join", &format!("100={group}")]).printed("OK: config 1\n");
    say(&there, &["join", &format!("100={other}")]).printed("OK: config 1\n");
    say(&here, &["put", "a", "kept"]).printed("OK\n");

    drop(right);
    let wrong = group_with(&there);
    say(&there, &["move", "0", "100"]).printed("OK: config 2\n");
    wait_for_group(&here, |node| says(node, "--ctrlers names another cluster"));
    say(&here, &["get", "a", "--timeout", "1s"]).failed(3, &["eraft member confirm"]);
    run(eraft().args(["member", "confirm", "--cluster", &group]))
        .printed("OK: the group serves without the controllers until all its members have stopped\n");
    say(&here, &["get", "a"]).printed("kept");

    drop(wrong);
    let _right = group_with(&here);
    say(&here, &["move", "0", "100"]).printed("OK: config 2\n");
    wait_for_group(&here, |node| node["config"] == 2 && node["notice"].is_null());
    say(&here, &["get", "a"]).printed("kept");

    // If the controllers are gone for good, any group says where the shards are.
    drop(ctrlers);
    say(&group, &["get", "a"]).printed("kept");
}

/// The operator must be able to undo the join, so that clients are served again.
#[test]
#[ignore = "slow"]
fn a_group_that_joins_at_a_wrong_address_takes_nothing_away() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let [ctrler, group, nobody] = [0, 1, 2].map(|place| addresses(port + place, 1));
    let _ctrler = start("ctrler", &ctrler, directory.path(), &[]);
    let _group = start("shard", &group, directory.path(), &["--gid", "100", "--ctrlers", &ctrler]);
    say(&ctrler, &["join", &format!("100={group}")]).printed("OK: config 1\n");
    let joined = say(&ctrler, &["join", &format!("101={nobody}")]);
    assert_eq!((joined.code, joined.text()), (Some(0), "OK: config 2\n"), "it may be started later");
    assert!(joined.err.contains("no node of group 101 is reachable from this machine"), "{joined:?}");
    say(&ctrler, &["move", "1", "101"]).printed("OK: config 3\n"); // that of the key
    wait_for_group(&ctrler, |node| node["config"] == 3);
    say(&ctrler, &["put", "a", "kept"]).printed("OK\n");
    let backup = directory.path().join("all.eraft");
    let saved = say(&ctrler, &["backup", "save", backup.to_str().unwrap(), "--timeout", "1s"]);
    assert_eq!(saved.code, Some(0), "{saved:?}");

    let rolled_back = say(&ctrler, &["rollback", "1"]);
    assert_eq!((rolled_back.code, rolled_back.text()), (Some(0), "OK: config 4\n"));
    assert!(rolled_back.err.contains("group 101 has never contacted"), "{rolled_back:?}");
    wait_for_group(&ctrler, |node| node["config"] == 4);
    say(&ctrler, &["get", "a"]).printed("kept");
}

/// Shards that go there never arrive, and those of a group that has moved are not found any more.
#[test]
#[ignore = "slow"]
fn a_group_does_not_join_at_the_addresses_of_somebody_else() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(6);
    let [here, there, single, group, other, named] =
        [0, 1, 2, 3, 4, 5].map(|place| addresses(port + place, 1));
    let db = |name: &str| directory.path().join(name);
    let shard = |gid: &str, address: &str, ctrlers: &str, name: &str| {
        start("shard", address, &db(name), &["--gid", gid, "--ctrlers", ctrlers, "--cluster-id", name])
    };
    let _nodes = [
        start("ctrler", &here, &db("eraft"), &[]),
        start("ctrler", &there, &db("there"), &[]),
        start("kv", &single, &db("eraft"), &[]),
        shard("100", &group, &here, "eraft"),
        start("shard", &other, &db("there"), &["--gid", "101", "--ctrlers", &there]),
        shard("101", &named, &here, "named"),
    ];
    for (address, who) in [
        (&here, "is a controller"),
        (&single, "is a node of an unsharded cluster"),
        (&group, "is a node of group 100"),
        (&other, "is a node of group 101 that uses different controllers"),
        (&named, "is in cluster \"named\""),
    ] {
        let join = ["join", &format!("101={address}")];
        say(&here, &join).failed(1, &["join 101: refused", address, who, "--force"]);
    }
    say(&here, &["join", &format!("100={group}")]).printed("OK: config 1\n");
    let update = ["update", &format!("100={single}")];
    say(&here, &update)
        .failed(1, &["update 100: refused", &single, "is a node of an unsharded cluster", "--force"]);
    say(&here, &["join", "--force", &format!("101={other}")]).printed("OK: config 2\n");
}

/// An operator who is not told may let a group join on nodes that still hold another group's data.
#[test]
#[ignore = "slow"]
fn if_all_groups_leave_that_is_told_with_the_way_back() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let [ctrler, first, second] = [0, 1, 2].map(|place| addresses(port + place, 1));
    let _ctrler = start("ctrler", &ctrler, directory.path(), &[]);
    let group =
        |gid: &str, at: &str| start("shard", at, directory.path(), &["--gid", gid, "--ctrlers", &ctrler]);
    let _groups = [group("100", &first), group("101", &second)];
    say(&ctrler, &["join", &format!("100={first}"), &format!("101={second}")]).printed("OK: config 1\n");
    say(&ctrler, &["put", "a", "kept", "--timeout", "30s"]).printed("OK\n");
    let left = say(&ctrler, &["leave", "100", "101"]);
    assert_eq!((left.code, left.text()), (Some(0), "OK: config 2\n"), "scripts may want that");
    assert!(left.err.contains("no key can be read") && left.err.contains("eraft rollback 1"), "{left:?}");
    say(&ctrler, &["join", &format!("100={second}")]).failed(1, &["is a node of group 101"]);
    say(&ctrler, &["rollback", "1"]).printed("OK: config 3\n");
    say(&ctrler, &["get", "a", "--timeout", "30s"]).printed("kept");
}

/// The group must not serve its shards as empty.
#[test]
#[ignore = "slow"]
fn a_group_without_its_disks_waits_for_them_or_for_its_operator() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(2);
    let [ctrler, group] = [0, 1].map(|place| addresses(port + place, 1));
    let group_on = |name: &str, more: &[&str]| {
        let flags = [&["--gid", "100", "--ctrlers", &ctrler][..], more].concat();
        start("shard", &group, &directory.path().join(name), &flags)
    };
    let _ctrler = start("ctrler", &ctrler, directory.path(), &[]);
    let node = group_on("disk", &[]);
    say(&ctrler, &["join", &format!("100={group}")]).printed("OK: config 1\n");
    say(&ctrler, &["put", "a", "kept"]).printed("OK\n");
    // The group reports a config before it adopts the next one, so the controllers know then that it has had shards.
    wait_for_group(&ctrler, |node| node["config"] == 1);
    say(&ctrler, &["move", "0", "100"]).printed("OK: config 2\n");
    wait_for_group(&ctrler, |node| node["config"] == 2);

    drop(node);
    let node = group_on("empty", &[]);
    wait_for_group(&ctrler, |node| says(node, "--data-lost"));
    say(&ctrler, &["get", "a", "--timeout", "300ms"]).failed(3, &["not executed"]);

    drop(node);
    let node = group_on("disk", &[]);
    say(&ctrler, &["get", "a", "--timeout", "30s"]).printed("kept");

    drop(node);
    let _node = group_on("empty", &["--data-lost"]);
    say(&ctrler, &["get", "a", "--timeout", "30s"]).failed(1, &["no such key"]);
}

/// Clients that do not reach the new owner would read old values there, and lose their writes.
#[test]
#[ignore = "slow"]
fn a_group_on_an_older_copy_of_its_disks_serves_nothing_that_others_have() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_ports(3);
    let [ctrler, first, second] = [0, 1, 2].map(|place| addresses(port + place, 1));
    let group_on = |gid: &str, address: &str, name: &str| {
        start("shard", address, &directory.path().join(name), &["--gid", gid, "--ctrlers", &ctrler])
    };
    let _ctrler = start("ctrler", &ctrler, directory.path(), &[]);
    let node = group_on("100", &first, "disk");
    say(&ctrler, &["join", &format!("100={first}")]).printed("OK: config 1\n");
    say(&ctrler, &["put", "a", "old"]).printed("OK\n");
    wait_for_group(&ctrler, |node| node["config"] == 1);
    drop(node);
    copy(&directory.path().join("disk"), &directory.path().join("copy"));

    let node = group_on("100", &first, "disk");
    let other = group_on("101", &second, "disk");
    say(&ctrler, &["join", &format!("101={second}")]).printed("OK: config 2\n");
    say(&ctrler, &["move", "1", "101"]).printed("OK: config 3\n"); // that of the key
    say(&ctrler, &["put", "a", "new", "--timeout", "30s"]).printed("OK\n");
    let has_given_it = |node: &Value| {
        let shards = node["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        node["config"] == 3 && shards.iter().all(|shard| shard["shard"] != 1)
    };
    wait_for_group(&ctrler, has_given_it);
    say(&ctrler, &["move", "0", "100"]).printed("OK: config 4\n"); // it reports a config before it adopts the next one
    wait_for_group(&ctrler, |node| node["config"] == 4);

    drop(node);
    let _node = group_on("100", &first, "copy");
    wait_for_group(&ctrler, |node| node["config"] == 4 && says(node, "its data is older"));
    say(&ctrler, &["get", "a"]).printed("new");
    drop(other);
    say(&ctrler, &["get", "a", "--timeout", "2s"]).failed(3, &["not executed"]);
}
