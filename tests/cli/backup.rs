//! Tests of `backup`, `export` and `import` with clusters of processes.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::shell::{Shell, blocks};
use crate::support::{Said, Server, Single, addresses, eraft, free_ports, run, run_with_input, serve_as};
use eraft_base::types::ShardId;
use eraft_client::store::{Op, Transaction};
use eraft_machine::ctrler::shard_of;

/// A cluster of `eraft up`, and the variable that leads to it.
struct Cluster {
    _server: Server,
    variable: &'static str,
    addresses: String,
}

impl Cluster {
    /// Two groups with a node each, and a controller.
    fn sharded(data: &Path, shards: &str) -> Self {
        let arguments = ["--groups", "2", "--nodes", "1", "--shards", shards];
        Self::start(data, &arguments, 3, 1, "ERAFT_CTRLERS")
    }

    /// One group of `nodes` nodes.
    fn single(data: &Path, nodes: u16) -> Self {
        let arguments = ["--single", "--nodes", &nodes.to_string()];
        Self::start(data, &arguments, nodes, nodes, "ERAFT_CLUSTER")
    }

    fn start(data: &Path, arguments: &[&str], ports: u16, known: u16, variable: &'static str) -> Self {
        let port = free_ports(ports);
        let mut command = eraft();
        command.args(["up", "--port-base", &port.to_string(), "-o", "json", "--data"]).arg(data);
        let (server, line) = Server::start(command.args(arguments));
        assert!(line.contains("\"ready\":true"), "{line}");
        Self { _server: server, variable, addresses: addresses(port, known) }
    }

    fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = eraft();
        command.args(arguments).env(self.variable, &self.addresses).env("ERAFT_TIMEOUT", "30s");
        command
    }

    fn run(&self, arguments: &[&str]) -> Said {
        run(&mut self.command(arguments))
    }

    fn import(&self, keys: &BTreeMap<String, String>) {
        let lines: String =
            keys.iter().map(|(key, value)| format!("{}\n", json!({ "key": key, "value": value }))).collect();
        let said = run_with_input(&mut self.command(&["import", "-", "-o", "json"]), lines.as_bytes());
        assert_eq!((said.code, &said.json()["written"]), (Some(0), &json!(keys.len())), "{said:?}");
    }

    /// All keys that begin with `prefix`.
    fn export(&self, prefix: &str) -> BTreeMap<String, String> {
        let said = self.run(&["export", "--prefix", prefix]);
        assert_eq!(said.code, Some(0), "{said:?}");
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let lines = said.text().lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        lines.map(|line| (text(&line["key"]), text(&line["value"]))).collect()
    }
}

fn keys(prefix: &str, count: usize, value: &str) -> BTreeMap<String, String> {
    (0..count).map(|key| (format!("{prefix}{key:04}"), format!("{value}{key}"))).collect()
}

fn saved(said: &Said) -> PathBuf {
    assert_eq!((said.code, &said.err[..]), (Some(0), ""), "{said:?}");
    PathBuf::from(said.json()["file"].as_str().expect("a path"))
}

#[test]
#[ignore = "slow"]
fn backup_has_whole_transactions_and_no_leased_keys() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let cluster = Cluster::sharded(&directory.path().join("old"), "4");
    let counters = keys("counter/", 16, "");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let store = runtime.block_on(eraft_client::connect([&cluster.addresses])).unwrap();
    let count = || {
        let appends = counters.keys().map(|key| Op::append(key.clone(), "x"));
        runtime.block_on(store.transact(appends.fold(Transaction::new(), Transaction::then)))
    };
    count().unwrap();
    let lease = runtime.block_on(store.grant(std::time::Duration::from_secs(3_600))).unwrap().to_string();
    cluster.run(&["put", "counter/leased", "1", "--lease", &lease]).printed("OK\n");
    let is_done = AtomicBool::new(false);
    let saves = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let _ = count();
            }
        });
        let saves =
            [(); 4].map(|()| cluster.run(&["backup", "save", backups.to_str().unwrap(), "-o", "json"]));
        is_done.store(true, Ordering::Relaxed);
        saves
    });

    let restored = Cluster::single(&directory.path().join("new"), 1);
    for said in saves {
        let file = saved(&said);
        assert_eq!(said.json()["omitted_keys"], 1);
        assert_eq!(
            restored.run(&["backup", "restore", file.to_str().unwrap(), "--into-existing"]).code,
            Some(0)
        );
        let found = restored.export("");
        assert!(found.keys().eq(counters.keys()), "{found:?}");
        assert!(found.values().all(|value| *value == found["counter/0000"]), "{found:?}");
    }
}

#[test]
#[ignore = "slow"]
fn backup_and_export_keep_the_time_to_live_and_count_leased_keys() {
    const DAY_MS: u64 = 86_400_000;
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let old = Cluster::sharded(path("old").as_ref(), "2");
    // More keys than one transaction holds, of which every third is permanent.
    let line = |key: u64| json!({"key": format!("k{key:03}"), "value": "v", "ttl_ms": (!key.is_multiple_of(3)).then_some(30 * DAY_MS)});
    let import = |cluster: &Cluster, lines: &str| {
        run_with_input(&mut cluster.command(&["import", "-"]), lines.as_bytes())
    };
    let lines = Vec::from_iter((0..300).map(|key| line(key).to_string())).join("\n");
    assert_eq!(
        run_with_input(&mut old.command(&["import", "-", "--restart-ttl"]), lines.as_bytes()).code,
        Some(0)
    );
    import(&old, r#"{"key":"a","value":"v","ttl_ms":"1h"}"#).failed(2, &["line 1", "`ttl_ms` must be"]);
    let port = old.addresses.rsplit(':').next().unwrap().parse().unwrap();
    let lease = crate::http::call(port, "POST /v1/leases?ttl=1h", &[], "").json();
    old.run(&["put", "lock", "me", "--lease", lease["lease"].as_str().unwrap()]).printed("OK\n");
    let changes = || old.run(&["backup", "save", &path("backups"), "-o", "json"]).json()["changes"].clone();
    assert_eq!(changes(), 300);
    for put in [
        &["put", "k000", "v", "--ttl", "5d"][..],
        &["put", "k001", "v"],
        &["put", "k002", "v", "--ttl", "7d"],
    ] {
        old.run(put).printed("OK\n");
    }
    assert_eq!([changes(), changes()], [3, 0]);

    let [restored, imported] = ["restored", "imported"].map(|name| Cluster::single(path(name).as_ref(), 1));
    let export = old.run(&["export"]);
    assert_eq!(import(&imported, export.text()).code, Some(0));
    let save = old.run(&["backup", "save", &path("backups")]);
    let commands =
        ["list", "verify", "restore"].map(|command| restored.run(&["backup", command, &path("backups")]));
    for said in commands.iter().chain([&save, &export]) {
        assert!(format!("{}{}", said.text(), said.err).contains("omitted 1 keys with a lease\n"), "{said:?}");
    }
    let expected: Vec<u64> = [5, 0, 7].into_iter().chain([0, 30, 30].repeat(99)).collect();
    for copy in [restored, imported] {
        let days = |line| {
            serde_json::from_str::<Value>(line).unwrap()["ttl_ms"].as_u64().unwrap_or(0).div_ceil(DAY_MS)
        };
        let export = copy.run(&["export"]);
        assert_eq!(export.text().lines().map(days).collect::<Vec<_>>(), expected);
    }
}

#[test]
#[ignore = "slow"]
fn backup_compression_changes_the_size_of_the_file_and_not_its_contents() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::single(&directory.path().join("data"), 1);
    cluster.import(&keys("", 500, &"some text ".repeat(50)));
    let [none, fast, best] = ["none", "fast", "best"].map(|level| {
        let path = directory.path().join(format!("{level}.eraft"));
        let path = path.to_str().unwrap();
        let said = cluster.run(&["backup", "save", path, "--compression", level, "-o", "json"]);
        assert_eq!(
            (cluster.run(&["backup", "verify", path]).code, &said.json()["keys"]),
            (Some(0), &json!(500))
        );
        fs::metadata(saved(&said)).unwrap().len()
    });
    assert!(none > 250_000 && fast < none / 10 && best <= fast, "{none} {fast} {best}");
}

#[test]
#[ignore = "slow"]
fn what_was_acknowledged_is_there_after_everything_was_destroyed_and_in_a_cluster_of_another_shape() {
    let directory = tempfile::tempdir().unwrap();
    let (data, backups) = (directory.path().join("data"), directory.path().join("backups"));
    let backups = backups.to_str().unwrap();
    let acknowledged = keys("kept/", 2_000, "v");
    let file = {
        let cluster = Cluster::sharded(&data, "7");
        cluster.import(&acknowledged);
        // Keys are written, and shards move, while the backup is made.
        let load = ["bench", "--seconds", "3", "--clients", "4", "--mix", "put=100", "--prefix", "load/"];
        let mut load = cluster.command(&load).stdout(std::process::Stdio::null()).spawn().unwrap();
        let file = std::thread::scope(|scope| {
            scope.spawn(|| {
                for (shard, group) in [("0", "101"), ("1", "100"), ("2", "101"), ("0", "100"), ("2", "100")] {
                    assert_eq!(cluster.run(&["move", shard, group]).code, Some(0));
                }
            });
            for _ in 0..3 {
                let said = cluster.run(&["backup", "save", backups, "--full", "-o", "json"]);
                assert!(said.json()["keys"].as_u64() >= Some(2_000), "{said:?}");
                saved(&said);
            }
            saved(&cluster.run(&["backup", "save", backups, "-o", "json"]))
        });
        assert!(load.wait().unwrap().success());
        file
    };
    fs::remove_dir_all(&data).unwrap();
    assert_eq!(run(eraft().args(["backup", "verify", backups])).code, Some(0));

    let single = Cluster::single(&directory.path().join("single"), 3);
    let said = single.run(&["backup", "restore", backups]);
    assert!(said.text().starts_with("restored ") && said.text().contains(file.to_str().unwrap()), "{said:?}");
    assert!(said.err.contains("has the same name as the backed-up cluster, \"eraft\""), "{said:?}");
    assert_eq!(single.export("kept/"), acknowledged);
    let refused = single.run(&["backup", "restore", backups]);
    refused.failed(1, &["the cluster has keys", "--into-existing"]);
    assert_eq!(single.run(&["backup", "restore", backups, "--into-existing"]).code, Some(0));

    // And from there to more shards than there were.
    let one = directory.path().join("one.eraft");
    let one = one.to_str().unwrap();
    assert_eq!(single.run(&["backup", "save", one]).code, Some(0));
    single.run(&["backup", "save", one]).failed(2, &["one.eraft already exists"]);
    let all = single.export("");
    drop(single);
    let cluster = Cluster::sharded(&directory.path().join("sharded"), "16");
    assert_eq!(cluster.run(&["backup", "restore", one]).code, Some(0));
    assert_eq!(cluster.export(""), all);

    // A shard that is lost comes back without the others.
    let mut newer = keys("kept/", 2_000, "newer");
    cluster.import(&newer);
    let restore = ["backup", "restore", one, "--into-existing", "--shard"];
    cluster.run(&[&restore[..], &["16"]].concat()).failed(2, &["--shard 16", "0 to 15"]);
    assert_eq!(cluster.run(&[&restore[..], &["3"]].concat()).code, Some(0));
    let of_the_shard = acknowledged.iter().filter(|(key, _)| shard_of(key.as_bytes(), 16) == ShardId(3));
    newer.extend(of_the_shard.map(|(key, value)| (key.clone(), value.clone())));
    assert_eq!(cluster.export("kept/"), newer);
}

#[test]
#[ignore = "slow"]
fn the_drill_of_the_documentation_works_as_it_stands_there() {
    let home = tempfile::tempdir().unwrap();
    let drill = blocks("docs/operate/BACKUP.md").remove(0);
    let first = free_ports(12);
    // Nine nodes from 7101 on, and three from 7201 on.
    let ports = [(7101, 0), (7102, 1), (7103, 2), (7201, 9), (7202, 10), (7203, 11)];
    let drill = ports
        .iter()
        .fold(drill, |drill, (port, place)| drill.replace(&port.to_string(), &(first + place).to_string()));
    let mut shell = Shell::start(home.path(), &format!("{drill}\ntouch over\n"));
    let said = shell.until_over(home.path(), Duration::from_secs(60));
    assert!(said.contains("OK: 2 files are intact") && said.ends_with("hello again"), "{said}");
}

#[test]
#[ignore = "slow"]
fn an_interrupted_restore_says_how_to_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.eraft");
    let path = file.to_str().unwrap();
    let all = keys("k", 20_000, "v");
    let lines: String =
        all.iter().map(|(key, value)| format!("{}\n", json!({ "key": key, "value": value }))).collect();
    let node = Single::start(&directory.path().join("data"));
    assert_eq!(run_with_input(&mut node.eraft(&["import", "-"]), lines.as_bytes()).code, Some(0));
    let said = node.run(&["backup", "save", path, "-o", "json"]);
    assert_eq!(said.json()["file_bytes"], fs::metadata(&file).unwrap().len(), "{said:?}");

    let other = Single::start(&directory.path().join("other"));
    let mut restore = other.eraft(&["backup", "restore", path]);
    let restoring = restore.stderr(std::process::Stdio::piped()).spawn().unwrap();
    // Keys are written concurrently, and only the first key of the backup gives the restore something to skip.
    let first = all.keys().next().unwrap();
    // The restore runs in short slices, so that it cannot finish while a slow `get` starts.
    let signal = |signal| crate::support::kill(restoring.id(), signal);
    signal(libc::SIGSTOP);
    while other.run(&["get", first]).code != Some(0) {
        signal(libc::SIGCONT);
        std::thread::sleep(std::time::Duration::from_millis(10));
        signal(libc::SIGSTOP);
    }
    signal(libc::SIGINT);
    signal(libc::SIGCONT);
    let stopped = restoring.wait_with_output().unwrap();
    let said = String::from_utf8(stopped.stderr).unwrap();
    assert_eq!(stopped.status.code(), Some(4), "{said}");
    let (_, command) = said.split_once("to resume, run: eraft ").unwrap_or_else(|| panic!("{said}"));
    let command: Vec<&str> = command.split_whitespace().collect();
    // The signal can still arrive before the acknowledgement of the first key.
    assert!(matches!(command[3..], ["--skip", _] | ["--into-existing"]), "{said}");
    assert_eq!(command[..3], ["backup", "restore", path]);
    assert_eq!(other.run(&command).code, Some(0));
    let (there, here) = (node.run(&["export"]), other.run(&["export"]));
    assert!(there.out == here.out && there.text().lines().count() == all.len());
}

#[test]
#[ignore = "slow"]
fn increments_hold_what_changed_and_a_damaged_backup_is_refused_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let path = backups.to_str().unwrap();
    let node = Single::start(&directory.path().join("data"));
    let put = |key: &str, value: &str| node.run(&["put", key, value]).printed("OK\n");
    let save = |arguments: &[&str]| node.run(&[&["backup", "save", path, "-o", "json"], arguments].concat());
    put("a", "1");
    put("b", "1");
    put("c", "");
    let full = save(&[]);
    assert_eq!((&full.json()["kind"], &full.json()["changes"]), (&json!("full"), &json!(3)));
    put("b", "2");
    put("d", "1");
    node.run(&["delete", "a"]).printed("OK\n");
    let increment = save(&[]);
    let json = increment.json();
    assert_eq!((&json["kind"], &json["changes"], &json["keys"]), (&json!("increment"), &json!(3), &json!(3)));
    let (full, increment) = (saved(&full), saved(&increment));
    let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&full).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
    let verify = || run(eraft().args(["backup", "verify", path]));
    assert!(verify().text().starts_with("OK: 2 files"), "{:?}", verify());
    let list = run(eraft().args(["backup", "list", path]));
    assert_eq!(list.text().lines().count(), 3, "{list:?}");

    // Later saves do not build on a file that the user has named, because the user may move it away.
    let own = backups.join("own.eraft");
    saved(&node.run(&["backup", "save", own.to_str().unwrap(), "-o", "json"]));
    let next = save(&[]);
    assert_eq!((&next.json()["kind"], &next.json()["changes"]), (&json!("increment"), &json!(0)), "{next:?}");
    fs::remove_file(own).unwrap();
    assert!(verify().text().starts_with("OK: 3 files"), "{:?}", verify());
    fs::remove_file(saved(&next)).unwrap();

    let other = Single::start(&directory.path().join("other"));
    assert_eq!(other.run(&["backup", "restore", full.to_str().unwrap()]).code, Some(0));
    other.run(&["scan"]).printed("a\t1\nb\t1\nc\t\n");
    let restored = other.run(&["backup", "restore", path, "--into-existing"]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    other.run(&["scan"]).printed("a\t1\nb\t2\nc\t\nd\t1\n");

    // Damage in what an increment builds on. The next save does without it.
    let whole = fs::read(&full).unwrap();
    let mut damaged = whole.clone();
    damaged[30] ^= 1;
    fs::write(&full, &damaged).unwrap();
    verify().failed(5, &[full.to_str().unwrap(), "checksum"]);
    other.run(&["backup", "restore", path, "--into-existing"]).failed(5, &[full.to_str().unwrap()]);
    let next = save(&[]);
    assert_eq!((next.code, &next.json()["kind"]), (Some(0), &json!("full")), "{next:?}");
    assert!(next.err.contains(full.to_str().unwrap()), "{next:?}");
    fs::write(&full, &whole[..whole.len() / 2]).unwrap();
    verify().failed(5, &[full.to_str().unwrap(), "incomplete"]);
    assert!(verify().text().starts_with("1 files are intact"), "{:?}", verify());
    let list = run(eraft().args(["backup", "list", path]));
    list.failed(5, &[full.to_str().unwrap()]);
    assert_eq!(list.text().lines().count(), 3, "the others are listed: {list:?}");
    fs::write(&full, &whole).unwrap();

    let prune = |arguments: &[&str]| run(eraft().args(["backup", "prune", path]).args(arguments));
    prune(&[]).printed("");
    std::thread::sleep(Duration::from_millis(5));
    let removed = prune(&["--keep", "1ms"]);
    assert_eq!(removed.text(), format!("removed {}\nremoved {}\n", full.display(), increment.display()));
    assert!(verify().text().starts_with("OK: 1 files"), "{:?}", verify());
}

#[test]
#[ignore = "slow"]
fn what_is_in_files_already_does_not_come_from_the_nodes_again() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::single(&directory.path().join("data"), 1);
    cluster.import(&keys("k", 5_000, &"v".repeat(200)));
    let save = |place: &Path| {
        let said = cluster.run(&["backup", "save", place.to_str().unwrap(), "-o", "json"]);
        let json = said.json();
        let number = |key: &str| json[key].as_u64().expect("a number");
        (saved(&said), number("received_bytes"), number("bytes"), number("changes"))
    };
    let backups = directory.path().join("backups");
    let (full, received, bytes, _) = save(&backups);
    assert_eq!(received, bytes);
    cluster.run(&["put", "k2500", "other"]).printed("OK\n");
    let (_, received, _, changes) = save(&backups);
    assert!(changes == 1 && received > 0 && received < bytes / 5, "{received} of {bytes} bytes");

    // What a save leaves that was killed when it had written most of it.
    let (other, left) = (directory.path().join("other"), fs::read(&full).unwrap());
    fs::create_dir(&other).unwrap();
    let unfinished = other.join(".20260102T030405.678Z-full.eraft.partial");
    fs::write(&unfinished, &left[..left.len() * 4 / 5]).unwrap();
    let (_, received, bytes, _) = save(&other);
    assert!(received > 0 && received < bytes / 2, "{received} of {bytes} bytes");
    assert_eq!(fs::read_dir(&other).unwrap().count(), 1, "nothing else is left");
    for place in [&backups, &other] {
        assert_eq!(run(eraft().args(["backup", "verify"]).arg(place)).code, Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn any_bytes_are_exported_and_imported_and_mistakes_are_told_with_their_line() {
    let directory = tempfile::tempdir().unwrap();
    let node = Single::start(directory.path());
    node.run(&["put", "--key-hex", "ff00", "--hex", "00fe"]).printed("OK\n");
    node.run(&["put", "größe", "a\nb"]).printed("OK\n");
    let all = node.run(&["export"]);
    let lines = "{\"key\":\"größe\",\"value\":\"a\\nb\"}\n{\"key\":{\"base64\":\"/wA=\"},\"value\":{\"base64\":\"AP4=\"}}\n";
    assert_eq!((all.text(), &all.err[..]), (lines, "exported 2 keys\n"));

    let other = Single::start(&directory.path().join("other"));
    let file = directory.path().join("all.jsonl");
    fs::write(&file, lines).unwrap();
    let path = file.to_str().unwrap();
    other.run(&["import", path, "--dry-run"]).printed("read 2 keys, written 0\n");
    other.run(&["scan"]).printed("");
    other.run(&["import", path]).printed("read 2 keys, written 2\n");
    assert_eq!(other.run(&["export"]).text(), lines);
    // What `scan` prints is read, too. A key that is there twice has its last value.
    let twice = "{\"key\":\"k\",\"value\":\"1\"}\n{\"key\":\"k\",\"value\":{\"hex\":\"32\"}}\n";
    let import =
        |arguments: &[&str], input: &str| run_with_input(&mut other.eraft(arguments), input.as_bytes());
    import(&["import", "-"], twice).printed("read 2 keys, written 2\n");
    other.run(&["get", "k"]).printed("2");

    fs::File::options().append(true).open(&file).unwrap().write_all(b"{\"key\":1}\n").unwrap();
    other.run(&["import", path]).failed(2, &["all.jsonl", "line 3", "2 keys were written before"]);
    let large = format!("\n{}\n", json!({ "key": "large", "value": "x".repeat(2 << 20) }));
    import(&["import", "-"], &large).failed(1, &["standard input: line 2", "at most 1048576"]);
    let etcd = r#"{"header":{},"kvs":[{"key":"ZXRjZA==","value":"eWVz"}],"count":1}"#;
    import(&["import", "-", "--from", "etcd"], etcd).printed("read 1 keys, written 1\n");
    other.run(&["get", "etcd"]).printed("yes");
    let redis = r#"{"db":0,"key":"l","ttl":-1,"type":"list","value":["x"],"size":1}"#;
    import(&["import", "-", "--from", "redis"], redis)
        .failed(2, &["line 1", "\"l\" has the Redis type \"list\"", "--strings-only"]);
}

#[test]
#[ignore = "slow"]
fn fencing_tokens_rise_if_a_group_loses_its_disks_just_after_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let ctrler = addresses(free_ports(1), 1);
    let group = addresses(free_ports(1), 1);
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrler, directory.path()));
    let start_group = |disk: &str, flags: &[&str]| {
        let mut node = serve_as("shard", 1, &group, &directory.path().join(disk));
        Server::start(node.args(["--gid", "100", "--ctrlers", &ctrler]).args(flags))
    };
    let ask = |arguments: &[&str]| {
        let said = run(eraft().args(arguments).env("ERAFT_CTRLERS", &ctrler).current_dir(directory.path()));
        assert_eq!(said.code, Some(0), "{said:?}");
        said
    };
    let token =
        || ask(&["lock", "job", "--", "printenv", "ERAFT_LOCK_TOKEN"]).text().trim().parse::<u64>().unwrap();
    let node = start_group("first", &[]);
    ask(&["join", &format!("100={group}")]);
    ask(&["put", "a", "1"]);
    ask(&["backup", "save", "saved.eraft"]);
    ask(&["backup", "restore", "saved.eraft", "--into-existing"]);
    let before = token();

    drop(node);
    let _node = start_group("second", &["--data-lost"]);
    assert!(token() > before);
}
