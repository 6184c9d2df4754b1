//! Tests that copies of keys, and puts with `--keep-ttl`, keep their deadlines.

use std::time::Duration;

use eraft_machine::ctrler::shard_of;
use serde_json::Value;

use crate::fencing::{await_status, serves};
use crate::support::{
    Server, Single, addresses, eraft, free_ports, run, run_with_input, serve, serve_as, wait_for,
};

const HOUR_MS: u64 = 3_600_000;

/// The keys of `node` with their remaining times, or 0.
fn times(node: &Single) -> Vec<(String, u64)> {
    let time = |line| {
        let line: Value = serde_json::from_str(line).unwrap();
        (line["key"].as_str().unwrap().to_owned(), line["ttl_ms"].as_u64().unwrap_or(0))
    };
    node.run(&["export"]).text().lines().map(time).collect()
}

#[test]
#[ignore = "slow"]
fn every_kind_of_copy_keeps_deadlines_and_skips_expired_keys() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    let [old, new] = ["old", "new"].map(|name| Single::start(path(name).as_ref()));
    let puts = Vec::from_iter("txn put long v ttl 1h put plain v put short v ttl 5s".split(' '));
    assert_eq!(old.run(&puts).code, Some(0));
    assert_eq!(old.run(&["backup", "save", &path("saved.eraft")]).code, Some(0));
    let mut copies = vec![old.run(&["export"]), old.run(&["scan", "-o", "json"])];
    copies.push(old.run(&["scan", "-o", "json", "--versions"]));
    let Single { mut server, .. } = old;
    server.signal(libc::SIGTERM);
    assert!(server.wait().success());
    std::thread::sleep(Duration::from_millis(5_200));
    copies.push(run(eraft().args(["data", "dump", &path("old/n1"), "-o", "json"])));

    let check_and_clear = || {
        let times = times(&new);
        assert!(
            times.len() == 2 && (HOUR_MS - 600_000..HOUR_MS - 4_500).contains(&times[0].1) && times[1].1 == 0,
            "{times:?}"
        );
        assert_eq!(new.run(&["txn", "delete", "long", "delete", "plain"]).code, Some(0));
    };
    for copy in copies {
        let said = run_with_input(&mut new.eraft(&["import", "-", "-o", "json"]), &copy.out);
        assert!(said.json()["expired"] == 1 && !said.err.contains("unknown fields"), "{said:?}");
        check_and_clear();
    }
    let restore = |flag| new.run(&["backup", "restore", &path("saved.eraft"), "-o", "json", flag]).json();
    for flag in ["--into-existing", "--missing-only"] {
        assert_eq!(restore(flag)["expired_keys"], 1);
        check_and_clear();
    }
    assert_eq!(restore("--drop-ttl")["keys"], 3);
    assert_eq!(times(&new).iter().map(|(_, ms)| *ms).collect::<Vec<_>>(), [0; 3]);
}

#[test]
#[ignore = "slow"]
fn interrupted_restore_resumes_behind_the_expired_keys() {
    let home = tempfile::tempdir().unwrap();
    let (old, saved) = (Single::start(&home.path().join("old")), home.path().join("saved.eraft"));
    let (saved, large) = (saved.to_str().unwrap(), "x".repeat(101));
    let puts = ["txn", "put", "a", "v", "ttl", "2s", "put", "b", "v", "put", "c", &large];
    assert_eq!(old.run(&puts).code, Some(0));
    assert_eq!(old.run(&["backup", "save", saved, "-o", "json"]).json()["keys"], 3);
    wait_for("the key expires", || (times(&old).len() == 2).then_some(()));
    std::thread::sleep(Duration::from_millis(300));
    let port = free_ports(1);
    let mut command = serve(1, &addresses(port, 1), &home.path().join("new"));
    let strict = Single {
        server: Server::start(command.args(["--value-bytes-max", "100", "--cluster-id", "new"])).0,
        port,
    };
    strict.run(&["backup", "restore", saved]).failed(1, &["1 key was written", "--skip 2"]);
}

#[test]
#[ignore = "slow"]
fn import_lets_an_expired_last_value_remove_only_the_value_that_it_has_imported() {
    let home = tempfile::tempdir().unwrap();
    let node = Single::start(home.path());
    node.run(&["put", "existing", "kept"]).printed("OK\n");
    let import =
        |lines: &[&str]| run_with_input(&mut node.eraft(&["import", "-"]), lines.join("\n").as_bytes());
    let imported = import(&[
        r#"{"key":"twice","value":"old"}"#,
        r#"{"key":"twice","value":"new","expires_at_ms":1000}"#,
        r#"{"key":"existing","value":"new","expires_at_ms":1000}"#,
    ]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    wait_for("the key expires", || (times(&node) == [("existing".to_owned(), 0)]).then_some(()));
    import(&[r#"{"key":"k","value":"v","expires_at_ms":1899999999}"#]).failed(2, &["not of seconds"]);
}

#[test]
#[ignore = "slow"]
fn import_of_an_outdated_copy_needs_a_choice() {
    let home = tempfile::tempdir().unwrap();
    let node = Single::start(home.path());
    let dump = br#"{"what":"key","key":"k/a","value":"v","user_key":"a","outdated":true}"#;
    let import = |flags: &[&str]| run_with_input(node.eraft(&["import", "-"]).args(flags), dump);
    import(&["--into-existing"]).failed(2, &["--outdated skip"]);
    assert_eq!(import(&["--outdated", "skip"]).text(), "read 1 keys, written 0, skipped 1\n");
    import(&["--outdated", "import"]).printed("read 1 keys, written 1\n");
}

#[test]
#[ignore = "slow"]
fn shard_that_has_kept_a_deadline_stays_away_from_a_held_group() {
    let (home, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let [ctrlers, first, second] = [0, 1, 2].map(|offset| addresses(port + offset, 1));
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrlers, home.path()));
    let [_finished, mut held] =
        [("100", &first, None), ("101", &second, Some("--hold-upgrade"))].map(|(gid, address, hold)| {
            let mut node = serve_as("shard", 1, address, home.path());
            Server::start(node.args(["--gid", gid, "--ctrlers", &ctrlers]).args(hold)).0
        });
    let command = |line: &str| run(eraft().args(line.split(' ')).args(["--ctrlers", &ctrlers]));
    assert_eq!(command(&format!("join 100={first} 101={second}")).code, Some(0));
    (0..10).for_each(|shard| drop(command(&format!("move {shard} 100"))));
    await_status(&ctrlers, |nodes| serves(nodes, 100, 10));
    let [kept, other] = ["kept", "other"].map(|key| shard_of(key.as_bytes(), 10).0);
    assert_ne!(kept, other);
    for put in ["put kept 1 --ttl 1h", "put kept 2 --keep-ttl", "put other 1 --ttl 1h"] {
        command(put).printed("OK\n");
    }

    assert_eq!(command(&format!("move {other} 101")).code, Some(0));
    await_status(&ctrlers, |nodes| serves(nodes, 101, 1));
    let refused = command("put other 2 --keep-ttl --timeout 1s");
    assert!(refused.code != Some(0) && refused.err.contains("finish the rolling upgrade"), "{refused:?}");
    assert_eq!(command(&format!("move {kept} 101")).code, Some(0));
    std::thread::sleep(Duration::from_secs(2));
    command("put kept 3 --keep-ttl").printed("OK\n");

    assert_eq!(command("upgrade finish").code, Some(0));
    await_status(&ctrlers, |nodes| serves(nodes, 101, 2));
    command("put other 2 --keep-ttl").printed("OK\n");
    held.signal(libc::SIGTERM);
    assert!(held.wait().success());
    let dump = run(eraft().args(["data", "dump", "-o", "json"]).arg(home.path().join("g101/n1")));
    assert!(
        dump.text().matches("expires_at_ms").count() == 2 && !dump.text().contains("outdated"),
        "{dump:?}"
    );
}
