//! Tests of `rebalance` on a cluster of processes whose load or leaders are skewed.

use std::process::Stdio;

use eraft_machine::ctrler::shard_of;
use serde_json::{Value, json};

use crate::support::{Server, addresses, eraft, free_ports, run, serve_as, wait_for};

const SHARDS: usize = 12;

/// The largest share of the requests that a group serves.
fn peak(report: &Value) -> f64 {
    let groups = report["groups"].as_array().unwrap();
    groups.iter().map(|group| group["now"]["requests"].as_f64().unwrap()).fold(0.0, f64::max)
}

#[test]
#[ignore = "slow"]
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
    // The keys are in different shards, and only the five hottest in group 100, which has the first half of the shards. Its share
    // is then 84%, 66% after one swap, and 53% after two. None of these is so near the limit of 60% that noise decides.
    let shards = |prefix: &str| {
        (0..8).map(|rank| shard_of(format!("{prefix}{rank}").as_bytes(), SHARDS).0).collect::<Vec<_>>()
    };
    let is_skewed = |prefix: &String| {
        let shards = shards(prefix);
        let is_placed =
            |rank, shard| (shard < SHARDS as u64 / 2) == (rank < 5) && !shards[..rank].contains(&shard);
        shards.iter().enumerate().all(|(rank, shard)| is_placed(rank, *shard))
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
    let mut bench = eraft_launcher::dies_with_us(&mut bench).stdout(Stdio::null()).spawn().unwrap();

    let options = ["rebalance", "--by", "requests", "--window", "1s", "--threshold", "20", "-o", "json"];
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

/// Linux answers at all addresses of 127.0.0.0/8, so each can stand for a machine.
#[test]
#[ignore = "slow"]
fn rebalance_leaders_spreads_the_leaders_that_inspect_reports() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let members = |group: u16| [1, 2, 3].map(|host| format!("127.0.0.{host}:{}", port + group)).join(",");
    let command = |arguments: &[&str]| {
        run(eraft().args(arguments).args(["--timeout", "60s", "--ctrlers", &members(0)]))
    };
    let mut servers = Vec::new();
    for (group, id) in (0..3).flat_map(|group| (1..=3).map(move |id| (group, id))) {
        let mut node = serve_as(if group == 0 { "ctrler" } else { "shard" }, id, &members(group), db.path());
        if group > 0 {
            node.args(["--gid", &group.to_string(), "--ctrlers", &members(0)]);
        }
        servers.push(Server::start(node.args(["--log-level", "off"])).0);
    }
    assert_eq!(command(&["join", &format!("1={}", members(1)), &format!("2={}", members(2))]).code, Some(0));
    let finding = || {
        let report = command(&["inspect", "-o", "json"]).json();
        report["findings"].as_array().unwrap().iter().find(|finding| finding["check"] == "leaders").cloned()
    };
    // An election on a busy machine can move a leader again.
    let reported = wait_for("a report of the machine that leads all groups", || {
        for group in 0..3 {
            run(eraft().args(["member", "transfer", "--to", "2", "--cluster", &members(group)]));
        }
        finding()
    });
    assert_eq!(reported["what"], "the machine 127.0.0.2 leads 3 of 3 groups, but its share is 1");
    assert!(
        reported["command"].as_str().unwrap().starts_with("eraft rebalance leaders --apply"),
        "{reported}"
    );

    let leaders = || {
        let plan = command(&["rebalance", "leaders", "-o", "json"]).json();
        plan["machines"].as_array().unwrap().iter().map(|machine| machine["now"].clone()).collect::<Value>()
    };
    assert!(command(&["rebalance", "leaders"]).text().contains("Nothing was changed"));
    assert_ne!(leaders(), json!([1, 1, 1]));
    wait_for("one leader on each machine", || {
        command(&["rebalance", "leaders", "--apply"]);
        (leaders() == json!([1, 1, 1])).then_some(())
    });
    assert_eq!(finding(), None);
}
