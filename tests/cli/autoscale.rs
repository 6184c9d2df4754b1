//! Tests of `rebalance --standby` on real processes, with the Kubernetes example and a stand-in for kubectl.

use std::collections::BTreeMap;
use std::fs;
use std::io::BufReader;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use eraft_checker::transactions::{Consistency, Verdict};
use eraft_checker::{Format, Options, Source};
use eraft_client::store::{Op, Store, Transaction};
use eraft_launcher::dies_with_us;
use eraft_node::process::tls::{self, Files, Own};
use serde_json::{Value, json};

use crate::support::{
    PATIENCE, Server, addresses, eraft, free_ports, kill, run, serve_as, wait_for, wait_until,
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/kubernetes/scale-group.sh");

/// Keeps the resource version, replicas and generation of each StatefulSet in a file. If the file `race` exists, it replaces
/// that state just before the next patch.
const KUBECTL: &str = r#"#!/bin/sh
here=$(dirname "$0") file=$(dirname "$0")/${2#statefulset/}
[ "$1" = rollout ] && exit 0
[ "$1" = patch ] && [ -e "$here/race" ] && mv "$here/race" "$file"
read -r version _ generation <"$file"
[ "$1" = get ] && printf '%s %s' "$version" "$generation" && exit 0
field() { echo "$2" | sed -n "s|.*$1\":\"*\([0-9]*\).*|\1|p"; }
expected=$(field resourceVersion "$5")
[ "${expected:-$version}" = "$version" ] || exit 1
echo "$((version + 1)) $(field replicas "$5") $(field generation "$5")" >"$file.new" && mv "$file.new" "$file"
"#;

/// Installs the stand-in with stopped `groups`, and returns a `PATH` that finds it first.
fn install_kubectl(directory: &Path, groups: &[u16]) -> String {
    fs::write(directory.join("kubectl"), KUBECTL).unwrap();
    fs::set_permissions(directory.join("kubectl"), fs::Permissions::from_mode(0o755)).unwrap();
    groups.iter().for_each(|group| fs::write(directory.join(format!("eraft-g{group}")), "1 0\n").unwrap());
    format!("{}:{}", directory.display(), std::env::var("PATH").unwrap())
}

fn replicas(directory: &Path, group: u16) -> u64 {
    let state = fs::read_to_string(directory.join(format!("eraft-g{group}"))).unwrap();
    state.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn scale_group_script_discards_outdated_commands() {
    let directory = tempfile::tempdir().unwrap();
    let path = install_kubectl(directory.path(), &[101]);
    let scale = |action: &str, generation: &str| {
        let mut script = Command::new(SCRIPT);
        script.arg(action).env("PATH", &path).env("SCALE_GROUP", "101").env("SCALE_GENERATION", generation);
        (run(script.env("SCALE_ADDRESSES", "a:1,b:1,c:1")).code.unwrap(), replicas(directory.path(), 101))
    };
    assert_eq!(scale("start", "9"), (0, 3));
    assert_eq!(scale("stop", "8"), (0, 3), "a delayed stop");
    assert_eq!(scale("stop", "10"), (0, 0));
    assert_eq!(scale("start", "9"), (1, 0), "a delayed start");
    assert_eq!(scale("start", "11\"}"), (1, 0), "not a number");
    fs::write(directory.path().join("race"), "99 3 13\n").unwrap();
    assert_eq!(scale("stop", "12"), (0, 3), "a start between the stop's read and its patch");
}

/// Runs transactions that read one key and append to another, with a pause of `pause_ms` between them, until that is 0.
async fn work(store: Store, process: u64, pause_ms: Arc<AtomicU64>, history: Arc<Mutex<String>>) {
    for turn in 0.. {
        let (read, element) = ((turn * 7 + process * 13) % 64, turn * 10 + process);
        let written = (read + 1 + turn % 5) % 64;
        let record = |kind: &str, list: Value| {
            let value = json!([["r", read, list], ["append", written, element]]);
            *history.lock().unwrap() +=
                &format!("{}\n", json!({"process": process, "type": kind, "f": "txn", "value": value}));
        };
        let transaction = Transaction::new()
            .then(Op::get(format!("key{read}")))
            .then(Op::append(format!("key{written}"), format!("{element} ")));
        record("invoke", Value::Null);
        let found = store.transact(transaction).await.expect("no request fails").results.remove(0);
        let list = found.map(|item| String::from_utf8(item.value.into()).unwrap()).unwrap_or_default();
        record("ok", list.split_whitespace().map(|element| element.parse::<u64>().unwrap()).collect());
        match pause_ms.load(Ordering::Relaxed) {
            0 => return,
            pause => tokio::time::sleep(Duration::from_millis(pause)).await,
        }
    }
}

#[test]
#[ignore = "slower"]
fn transactions_take_a_tls_cluster_with_a_dead_follower_to_three_groups_and_back() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(6));
    let (home, ctrlers) = (directory.path(), addresses(port, 1));
    let nodes = ["node", "ctrler/n1", "g100/n1", "g100/n2", "g100/n3", "g101/n1", "g102/n1", "--days", "7"];
    for cert in [&["ca"][..], &nodes, &["client", "admin", "--operator"]] {
        assert_eq!(run(eraft().arg("cert").args(cert).arg("--out").arg(home)).code, Some(0));
    }
    let files = |name: &str| {
        ["ca.crt".to_owned(), format!("{name}.crt"), format!("{name}.key")].map(|file| home.join(file))
    };
    let tls_of =
        |name: &str| ["ERAFT_TLS_CA", "ERAFT_TLS_CERT", "ERAFT_TLS_KEY"].into_iter().zip(files(name));
    let address =
        |group: u16| if group == 100 { addresses(port + 3, 3) } else { addresses(port + group - 100, 1) };
    let start = |group: u16, id: u64| {
        let mut node = serve_as("shard", id, &address(group), home);
        Server::start(
            node.args(["--gid", &group.to_string(), "--ctrlers", &ctrlers]).envs(tls_of("ctrler-n1")),
        )
        .0
    };
    let _controller = Server::start(serve_as("ctrler", 1, &ctrlers, home).envs(tls_of("ctrler-n1")));
    let mut permanent: Vec<Server> = (1..=3).map(|id| start(100, id)).collect();
    let path = install_kubectl(home, &[101, 102]);
    let command = |arguments: &[&str]| {
        let mut command = eraft();
        command
            .args(arguments)
            .env("ERAFT_CTRLERS", &ctrlers)
            .env("PATH", &path)
            .env("SCRIPT", SCRIPT)
            .envs(tls_of("admin"));
        command
    };
    run(&mut command(&["join", &format!("100={}", address(100))])).printed("OK: config 1\n");
    run(&mut command(&["put", "ready", "yes", "--timeout", "60s"])).printed("OK\n");
    let follower = wait_for("a follower", || {
        let status = run(&mut command(&["status", "-o", "json"])).json();
        let is_follower = |node: &&Value| node["group"] == 100 && node["role"] == "follower";
        status["nodes"].as_array()?.iter().find(is_follower)?["id"].as_u64()
    });
    drop(permanent.remove(follower as usize - 1));

    let (runtime, pause_ms) = (tokio::runtime::Runtime::new().unwrap(), Arc::new(AtomicU64::new(40)));
    let history = Arc::new(Mutex::new(
        json!({"format": "eraft-history", "version": 1, "model": "list-append"}).to_string() + "\n",
    ));
    let [ca, certificate, key] = files("admin");
    let store = runtime.block_on(async {
        let link = tls::client(Files { own: Some(Own { certificate, key }), ca: Some(ca) }).unwrap();
        Store::builder([&ctrlers]).tls(link).timeout(PATIENCE).connect().await.unwrap()
    });
    let workers: Vec<_> = (0..6)
        .map(|process| runtime.spawn(work(store.clone(), process, pause_ms.clone(), history.clone())))
        .collect();

    let scaler = |log: &str, more: &[&str]| {
        let mut scaler =
            command(&["rebalance", "--continuous", "--window", "1s", "--scale-in-after", "1s", "-o", "json"]);
        scaler.args([
            "--group-requests",
            "15",
            "--start-command",
            "\"$SCRIPT\" start",
            "--stop-command",
            "\"$SCRIPT\" stop",
        ]);
        scaler.env("ERAFT_STANDBY", format!("101={} 102={}", address(101), address(102))).args(more);
        dies_with_us(&mut scaler)
            .stdout(fs::File::create(home.join(log)).unwrap())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap()
    };
    // Plays the kubelet until the log has all `wanted` actions, and `running` standby groups run.
    let mut standby = BTreeMap::new();
    let mut expect = |log: &str, wanted: &[&str], running: usize| {
        wait_until(|| {
            for group in [101, 102] {
                match replicas(home, group) {
                    0 => drop(standby.remove(&group)),
                    _ => drop(standby.entry(group).or_insert_with(|| start(group, 1))),
                }
            }
            let log = fs::read_to_string(home.join(log)).unwrap();
            let decisions = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let resizes = decisions
                .filter(|it| it["error"].is_null() && (it["action"] == "join" || it["action"] == "leave"));
            let resizes: Vec<_> =
                resizes.map(|it| format!("{} {}", it["action"].as_str().unwrap(), it["group"])).collect();
            if resizes.iter().take(wanted.len()).eq(wanted) && standby.len() == running {
                Ok(())
            } else {
                Err(log)
            }
        });
    };
    let config = || run(&mut command(&["query", "-o", "json"])).json();
    let joined = || config()["groups"].as_array().unwrap().iter().filter(|it| it["joined"] == true).count();
    let end = |mut scaler: std::process::Child| (scaler.kill().unwrap(), scaler.wait().unwrap());

    let mut rejected = command(&[
        "rebalance",
        "--continuous",
        "--group-requests",
        "1",
        "--standby",
        &format!("101={}", address(101)),
    ]);
    let rejected = run(rejected.env_remove("ERAFT_TLS_CERT").env_remove("ERAFT_TLS_KEY"));
    assert!(rejected.code == Some(1) && rejected.err.contains("certificate"), "{rejected:?}");

    let dry = scaler("dry", &["--dry-run"]);
    expect("dry", &["join 101"], 0);
    end(dry);
    assert_eq!(
        (&config()["config"], &fs::read_to_string(home.join("eraft-g101")).unwrap()[..]),
        (&1.into(), "1 0\n")
    );

    let growing = scaler("grow", &[]);
    expect("grow", &["join 101", "join 102"], 2);
    end(growing);
    assert_eq!(joined(), 3);

    pause_ms.store(4_000, Ordering::Relaxed);
    let shrinking = scaler("shrink", &[]);
    expect("shrink", &["leave 102", "leave 101"], 0);
    end(shrinking);
    assert_eq!(joined(), 1);

    pause_ms.store(0, Ordering::Relaxed);
    workers.into_iter().for_each(|worker| runtime.block_on(worker).unwrap());
    let source = Source { format: Format::Jsonl, ..Source::default() };
    let history = source.read_transactions(&mut history.lock().unwrap().as_bytes()).unwrap();
    let report = history.check(&[Consistency::StrictSerializable], &Options::default());
    assert_eq!(report.verdict, Verdict::Valid, "{report:?}");
}

#[test]
#[ignore = "slow"]
fn scaler_kills_slow_commands_guards_manual_joins_and_notices_outside_changes() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let (home, address) = (directory.path(), |number: u16| addresses(port + number, 1));
    let start = |group: u16, ctrlers: u16| {
        let mut node = serve_as("shard", 1, &address(group), home);
        Server::start(node.args(["--gid", &group.to_string(), "--ctrlers", &address(ctrlers)])).0
    };
    let (controller, _permanent) =
        (Server::start(&mut serve_as("ctrler", 1, &address(0), home)), start(1, 0));
    let command = |ctrlers: u16, arguments: &[&str]| {
        let mut command = eraft();
        command.args(arguments).env("ERAFT_ENDPOINTS", address(ctrlers)).current_dir(home);
        command
    };
    run(&mut command(0, &["join", &format!("1={}", address(1))])).printed("OK: config 1\n");
    let standby = format!("2={}", address(2));
    let mut scaler =
        command(0, &["rebalance", "--continuous", "--window", "200ms", "--group-requests", "1000"]);
    scaler.args([
        "--standby",
        &standby,
        "--command-timeout",
        "1s",
        "--start-command",
        "echo start >>commands",
    ]);
    scaler.args([
        "--stop-command",
        "if [ -e child ]; then echo stop >>commands; else sleep 600 & echo $! >child; wait; fi",
    ]);
    let mut scaler = dies_with_us(&mut scaler).stdout(Stdio::null()).spawn().unwrap();
    let commands = || fs::read_to_string(home.join("commands")).unwrap_or_default();

    wait_for("the second stop", || commands().contains("stop").then_some(()));
    let child = format!("/proc/{}/stat", fs::read_to_string(home.join("child")).unwrap().trim());
    wait_for("the child of the first stop ends", || {
        fs::read_to_string(&child).ok().is_none_or(|it| it.contains(") Z")).then_some(())
    });
    run(&mut command(0, &["join", &standby, "--force"])).failed(1, &["--ignore-pending-stop"]);

    // The new controller reports that it is ready only once it has been added.
    let mut new = eraft();
    new.args(["serve", "ctrler", "--join", &address(0), "--listen", &address(3), "--db"])
        .arg(home.join("new"));
    let new = new.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let _new =
        new.map(|mut child| Server { out: BufReader::new(child.stdout.take().unwrap()), child }).unwrap();
    assert_eq!(
        run(&mut command(0, &["member", "replace", "1", &address(3), "--group", "ctrler"])).code,
        Some(0)
    );
    let stops = commands().len();
    let restarted = start(2, 3);
    wait_for("the restarted group is stopped", || (commands().len() > stops).then_some(()));
    drop((restarted, controller));

    wait_for("the join", || {
        (run(&mut command(3, &["join", &standby, "--force", "--ignore-pending-stop"])).code == Some(0))
            .then_some(())
    });
    wait_for("the joined group is started", || commands().contains("start").then_some(()));
    kill(scaler.id(), libc::SIGTERM);
    assert!(scaler.wait().unwrap().success());
}
