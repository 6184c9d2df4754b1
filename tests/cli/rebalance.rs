//! Tests of `rebalance` on a cluster of processes under a skewed load.

use std::process::Stdio;

use eraft::machine::ctrler::shard_of;
use serde_json::{Value, json};

use crate::support::{Server, addresses, eraft, free_ports, run, wait_for};

const SHARDS: usize = 12;

/// The largest share of the requests that a group serves.
fn peak(report: &Value) -> f64 {
    let groups = report["groups"].as_array().unwrap();
    groups.iter().map(|group| group["now"]["requests"].as_f64().unwrap()).fold(0.0, f64::max)
}

#[test]
fn rebalance_lowers_the_peak_of_a_zipf_load_respects_pins_and_then_moves_nothing() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let mut up = eraft();
    up.args(["up", "--groups", "2", "--nodes", "1", "--shards", &SHARDS.to_string(), "-o", "json"]);
    let _cluster = Server::start(up.args(["--port-base", &port.to_string(), "--data"]).arg(directory.path()));
    let command = |arguments: &[&str]| {
        let mut command = eraft();
        command.args(arguments).env("ERAFT_CTRLERS", addresses(port, 1));
        command
    };
    // The five hottest keys are in different shards of group 100, which has the first half of the shards.
    let shards = |prefix: &str| {
        (0..5).map(|rank| shard_of(format!("{prefix}{rank}").as_bytes(), SHARDS).0).collect::<Vec<_>>()
    };
    let is_skewed = |prefix: &String| {
        let shards = shards(prefix);
        shards
            .iter()
            .enumerate()
            .all(|(rank, shard)| *shard < SHARDS as u64 / 2 && !shards[..rank].contains(shard))
    };
    let prefix = (0..).map(|number| format!("{number}/")).find(is_skewed).unwrap();
    let hottest = shards(&prefix)[0];
    run(&mut command(&["move", &hottest.to_string(), "100"])).printed("OK: config 2\n");
    let mut bench = command(&[
        "bench",
        "--zipf",
        "1",
        "--keys",
        "8",
        "--seconds",
        "300",
        "--mix",
        "get=1",
        "--prefix",
        &prefix,
    ]);
    let mut bench = crate::common::dies_with_us(&mut bench).stdout(Stdio::null()).spawn().unwrap();

    let options = ["rebalance", "--by", "requests", "--window", "1s", "--threshold", "25", "-o", "json"];
    let measure = || {
        wait_for("a measurement of enough requests", || {
            let output = command(&options).output().unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).ok()?;
            (report["requests_per_second"].as_f64()? > 300.0).then_some(report)
        })
    };
    let before = measure();
    assert!(peak(&before) > 0.75 && before["moves"] != json!([]) && before["applied"].is_null(), "{before}");

    let (mut balancer, applied) = Server::start(command(&options).arg("--continuous"));
    let applied: Value = serde_json::from_str(&applied).unwrap();
    assert_eq!(applied["applied"], 3, "{applied}");
    assert!(applied["moves"].as_array().unwrap().iter().all(|to| to["shard"] != hottest), "{applied}");
    for _ in 0..3 {
        let after = measure();
        assert!(peak(&after) < 0.7, "{after}");
    }
    balancer.signal(libc::SIGTERM);
    assert!(balancer.wait().success());
    let config = run(&mut command(&["query", "-o", "json"])).json();
    assert_eq!((&config["config"], &config["groups"][0]["pinned"]), (&json!(3), &json!([hottest])));
    bench.kill().unwrap();
    bench.wait().unwrap();
}
