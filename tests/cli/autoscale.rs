//! Tests of `rebalance --standby` on real processes, with the Kubernetes example and a stand-in for kubectl.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use eraft::client::{Client, ClientOptions};
use eraft::history::Recorder;
use eraft::process::surroundings;
use eraft::types::NodeId;
use eraft_checker::{Options, Verdict, check_jsonl};
use serde_json::Value;

use crate::common::dies_with_us;
use crate::support::{PATIENCE, Server, addresses, eraft, free_ports, run, serve_as, wait_until};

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

/// Appends to keys and reads them, with a pause of `pause_ms` between requests, until that is 0.
async fn work(client: Client, number: u64, pause_ms: Arc<AtomicU64>) {
    for turn in 0.. {
        let key = format!("key{}", (turn * 7 + number * 13) % 64).into();
        let result = match turn % 5 {
            0 => client.append(key, format!("{number}.{turn} ").into()).await.into_result(),
            _ => client.get(key).await.into_result().map(drop),
        };
        result.expect("no request fails");
        match pause_ms.load(Ordering::Relaxed) {
            0 => return,
            pause => tokio::time::sleep(Duration::from_millis(pause)).await,
        }
    }
}

#[test]
fn autoscaler_grows_to_three_groups_and_back_without_a_failed_request() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let (home, ctrlers) = (directory.path(), addresses(port, 1));
    let address = |group: u16| addresses(port + group - 99, 1);
    let start = |group: u16| {
        let mut node = serve_as("shard", 1, &address(group), home);
        Server::start(node.args(["--gid", &group.to_string(), "--ctrlers", &ctrlers])).0
    };
    let _permanent = (Server::start(&mut serve_as("ctrler", 1, &ctrlers, home)), start(100));
    let path = install_kubectl(home, &[101, 102]);
    let command = |arguments: &[&str]| {
        let mut command = eraft();
        command.args(arguments).env("ERAFT_CTRLERS", &ctrlers).env("PATH", &path).env("SCRIPT", SCRIPT);
        command
    };
    run(&mut command(&["join", &format!("100={}", address(100))])).printed("OK: config 1\n");

    let (runtime, recorder) = (tokio::runtime::Runtime::new().unwrap(), Arc::new(Recorder::in_memory()));
    let (pause_ms, _inside) = (Arc::new(AtomicU64::new(40)), runtime.enter());
    let mut options = ClientOptions::new([(NodeId(1), ctrlers.parse().unwrap())].into());
    options.deadline_ms = PATIENCE.as_millis() as u64;
    let client = || Client::sharded(options.clone(), surroundings("load").unwrap(), Some(recorder.clone()));
    let workers: Vec<_> =
        (0..6).map(|number| runtime.spawn(work(client(), number, pause_ms.clone()))).collect();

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
                    _ => drop(standby.entry(group).or_insert_with(|| start(group))),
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

    pause_ms.store(2_000, Ordering::Relaxed);
    let shrinking = scaler("shrink", &[]);
    expect("shrink", &["leave 102", "leave 101"], 0);
    end(shrinking);
    assert_eq!(joined(), 1);

    pause_ms.store(0, Ordering::Relaxed);
    runtime.block_on(async {
        for worker in workers {
            worker.await.unwrap();
        }
        let reader = client();
        for key in 0..64 {
            reader.get(format!("key{key}").into()).await.into_result().unwrap();
        }
    });
    let report = check_jsonl(&recorder.memory().unwrap()[..], None, &Options::default()).unwrap();
    assert_eq!(report.verdict, Verdict::Linearizable, "{report:?}");
    println!("{} operations are linearizable", report.operations);
}
