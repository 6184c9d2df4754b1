//! Measures what the settings of the network, the disks and the protocol do, and compares that with their descriptions.
#![cfg(madsim)]

use std::ops::RangeInclusive;

use serde_json::Value;

use crate::sweep::{MEASURED, rows};

const PUTS: &str = "workload.get=0; workload.put=100";
const MEDIAN: &str = "latency_p50_ms";

/// Runs one seed of the scenario [`MEASURED`], whose round trip takes 10 ms and whose synced write takes 1 ms.
fn measure(settings: &str) -> Value {
    let overrides = settings.split("; ").flat_map(|setting| ["--set", setting]);
    rows(&[MEASURED, "--seeds", "0..1"].into_iter().chain(overrides).collect::<Vec<_>>()).remove(0)
}

/// The setting for one fault that lasts for the whole measured period.
fn fault(keys: &str) -> String {
    format!("faults=[{{ at_ms = 1400, duration_ms = 2600, {keys} }}]")
}

#[track_caller]
fn assert_within(row: &Value, metric: &str, expected: RangeInclusive<f64>) {
    let is_within = row[metric].as_f64().is_some_and(|value| expected.contains(&value));
    assert!(is_within, "{metric} is not within {expected:?}: {row}");
}

/// Allows for the time that the simulated tasks take.
#[track_caller]
fn assert_median(settings: &str, expected_ms: f64) {
    assert_within(&measure(settings), MEDIAN, expected_ms..=expected_ms + 0.1);
}

#[test]
fn latency_settings_add_up_to_the_latency_of_an_operation() {
    assert_median("network.latency_ms=5", 10.0);
    assert_median("network.latency_ms=0.75", 1.5);
    assert_median("network.links.c1.n1=2; network.links.n1.c1=7.5", 9.5);
    assert_median(&format!("{PUTS}; disk.latency_ms=3"), 13.0);
    assert_median(&format!("{PUTS}; disk.latency_ms=0.25"), 10.25);
    // The log's write of 0.2 MB takes 1 ms more, and may queue behind a write of the state.
    let large = measure(&format!("{PUTS}; workload.value_bytes=200000; phases.safety_ms=1700"));
    assert_within(&large, MEDIAN, 12.0..=14.1);
}

#[test]
fn client_without_think_time_starts_an_operation_as_soon_as_one_ends() {
    assert_within(&measure("workload.think_ms=0"), "throughput", 99.0..=100.0);
}

#[test]
fn latencies_of_reads_and_writes_are_measured_apart() {
    let row = measure("workload.put=100; disk.latency_ms=3");
    assert_within(&row, "read_latency_p99_ms", 10.0..=10.1);
    assert_within(&row, "write_latency_p50_ms", 13.0..=13.1);
    assert_eq!(measure("workload.put=0")["write_latency_p50_ms"], Value::Null);
}

/// A closed loop of one client would stop at 100 operations a second.
#[test]
fn open_loop_clients_keep_their_rate_and_start_on_time() {
    let row = measure("workload={ arrivals_per_second = 400, clients = 2, keys = 100 }");
    assert_within(&row, "throughput", 360.0..=440.0);
    assert_within(&row, "latency_max_ms", 10.0..=10.1);
}

/// A fifth of the operations arrive during the outage of 500 ms, so the p90 is half of that.
#[test]
fn open_loop_latency_counts_from_the_intended_start() {
    for (action, target) in [("client.pause", "c1"), ("client.crash", "c1"), ("node.pause", "n1")] {
        let fault = format!(
            "faults=[{{ action = '{action}', target = '{target}', at_ms = 2000, duration_ms = 500 }}]"
        );
        let row = measure(&format!("workload={{ arrivals_per_second = 200, keys = 100 }}; {fault}"));
        assert_within(&row, "latency_p90_ms", 200.0..=400.0);
        assert_within(&row, "throughput", 170.0..=230.0);
    }
}

#[test]
fn node_settings_apply_to_that_node_only() {
    assert_median(&format!("{PUTS}; node.n1.disk.latency_ms=4"), 14.0);
    assert_median("node.n1.network.latency_ms=1.5", 3.0);
    // The node with the shortest timeout leads, and commits with the follower that is as near as usual.
    let far = "cluster={ nodes = 3, election_timeout_ms = 2000 }; node.n3.network.latency_ms=40";
    assert_median(&format!("{far}; node.n2.cluster.election_timeout_ms=100"), 20.0);
    assert_median(&format!("{far}; node.n3.cluster.election_timeout_ms=200"), 160.0);
}

/// An exponential distribution has its median at 0.69 of its mean, and the sum of two has it at 1.68.
#[test]
fn jitter_settings_add_half_of_their_value_on_average() {
    assert_within(&measure("network.jitter_ms=1"), MEDIAN, 10.7..=11.1);
    assert_within(&measure("network.jitter_ms=0.2"), MEDIAN, 10.13..=10.25);
    assert_within(&measure(&format!("{PUTS}; disk.jitter_ms=4")), MEDIAN, 12.0..=12.9);
}

/// At a rate of 3%, about 6% of the round trips are affected: more than the p99 admits, and fewer than the p90.
#[test]
fn loss_and_reorder_settings_affect_their_share_of_the_messages() {
    for setting in ["network.loss=0.03", "network.reorder=0.03"] {
        let row = measure(&format!("{setting}; phases.safety_ms=30000"));
        assert_within(&row, "latency_p90_ms", 10.0..=10.1);
        assert_within(&row, "latency_p99_ms", 11.0..=f64::MAX);
    }
}

/// An idle leader's heartbeat gets one reply, or two if it is duplicated.
#[test]
fn duplicate_setting_causes_its_share_of_further_replies() {
    let messages = |rate| {
        let row = measure(&format!(
            "cluster.nodes=3; workload.clients=0; phases.safety_ms=20000; network.duplicate={rate}"
        ));
        row["messages"].as_f64().unwrap()
    };
    let ratio = messages(0.5) / messages(0.0);
    assert!((1.2..=1.3).contains(&ratio), "{ratio}");
}

/// A buffer that is smaller than an entry holds one at a time, for the 5 ms that it takes to reach the follower.
#[test]
fn buffer_setting_limits_the_bytes_in_flight_on_a_link() {
    let load = format!("{PUTS}; cluster.nodes=2; workload.clients=8; workload.value_bytes=2000");
    assert_within(&measure(&format!("{load}; network.buffer_bytes=1024")), "throughput", 190.0..=200.0);
    assert_within(&measure(&load), "throughput", 300.0..=400.0);
}

/// The followers of a killed leader start an election as soon as they see the reset.
#[test]
fn reset_setting_delays_a_fast_failover_by_its_value() {
    let kill = "faults=[{ at_ms = 2000, action = 'node.kill', target = 'leader', duration_ms = 1500 }]";
    let leaderless = |reset_ms| {
        let row =
            measure(&format!("cluster.nodes=3; workload.clients=0; {kill}; network.reset_ms={reset_ms}"));
        row["leaderless_ms"].as_f64().unwrap()
    };
    let delay = leaderless(120) - leaderless(20);
    assert!((99.0..=101.0).contains(&delay), "{delay}");
}

#[test]
fn faults_on_links_and_disks_add_the_time_that_they_state() {
    let with = |settings: &str, keys: &str| format!("{PUTS}; {settings}; {}", fault(keys));
    assert_median(&with("disk.latency_ms=2", "action = 'disk.slow', target = 'n1', factor = 10"), 30.0);
    // The client's round trip, the leader's with its follower, and the follower's write.
    let bad_link = "action = 'net.bad_link', target = 'n1+n2', latency_ms = 20";
    assert_median(&with("cluster.nodes=2", bad_link), 10.0 + 50.0 + 1.0);
    let slow_link = "action = 'net.slow', target = 'c1', bytes_per_second = 100000";
    assert_within(&measure(&with("workload.value_bytes=10000", slow_link)), MEDIAN, 111.0..=113.0);
}

#[test]
fn cut_link_leaves_the_other_links_of_its_nodes() {
    let outage = |targets| {
        let cut = fault(&format!("action = 'net.cut_link', target = '{targets}'"));
        measure(&format!("{PUTS}; cluster.nodes=3; {cut}"))
    };
    assert_within(&outage("n1+n2"), "longest_outage_ms", 0.0..=50.0);
    assert_within(&outage("n1+n2+n3"), "longest_outage_ms", 2_400.0..=2_500.0);
}

/// The last heartbeat arrives at most 50 ms before the crash, or 5 ms after it. Pre-vote and vote take up to 25 ms.
#[test]
fn election_timeout_range_bounds_the_time_without_a_leader() {
    let cluster =
        "cluster={ nodes = 3, election_timeout_ms = 200, election_timeout_max_ms = 260, heartbeat_ms = 50 }";
    let crash = "faults=[{ at_ms = 2000, action = 'node.crash', target = 'leader' }]";
    let all = rows(&[
        MEASURED,
        "--seeds",
        "0..12",
        "--set",
        cluster,
        "--set",
        crash,
        "--set",
        "workload.clients=0",
    ]);
    let single_elections: Vec<_> = all.iter().filter(|row| row["elections"] == 1).collect();
    assert!(single_elections.len() >= 6);
    single_elections.iter().for_each(|row| assert_within(row, "leaderless_ms", 150.0..=290.0));
}

/// Regression: the new owner never confirmed a shard's arrival, and the measured period was extended by the bootstrap.
#[test]
fn sharded_cluster_on_long_links_moves_a_shard_and_is_measured_until_safety_ms() {
    let cluster =
        "cluster={ ctrlers = 1, groups = 2, nodes = 3, election_timeout_ms = 2000, peer_silence_ms = 10000 }";
    let phases = "phases={ measure_from_ms = 15000, safety_ms = 20000 }";
    let moving = "faults=[{ at_ms = 16000, action = 'ops.move' }]";
    let row = measure(&format!("{cluster}; {phases}; {moving}; network.latency_ms=120"));
    assert_within(&row, "measured_ms", 5_000.0..=5_000.0);
}

/// Returns `metric` for each variant of a scenario in `scenarios/papers/`, under seed 0.
fn paper(name: &str, metric: &str, more: &[&str]) -> Vec<f64> {
    let file = format!("scenarios/papers/{name}.toml");
    let all = rows(&[&[file.as_str(), "--seeds", "0..1"], more].concat());
    all.iter().map(|row| row[metric].as_f64().unwrap()).collect()
}

#[test]
fn pre_vote_switch_decides_whether_an_isolated_follower_raises_its_term() {
    let isolated = fault("action = 'net.partition', target = 'follower'");
    let run = |is_on| {
        measure(&format!("cluster.nodes=3; workload.clients=0; {isolated}; protocol.pre_vote={is_on}"))
    };
    assert_within(&run(true), "elections", 0.0..=0.0);
    assert_within(&run(false), "elections", 3.0..=9.0);
}

#[test]
fn check_quorum_switch_decides_whether_an_isolated_leader_steps_down() {
    let isolated = fault("action = 'net.cut_link', target = 'n1+n2+n3'");
    let run = |is_on| {
        measure(&format!("cluster.nodes=3; workload.clients=0; {isolated}; protocol.check_quorum={is_on}"))
    };
    assert_within(&run(true), "leaderless_ms", 1_000.0..=2_500.0);
    assert_within(&run(false), "leaderless_ms", 0.0..=0.0);
}

#[test]
fn leader_stickiness_switch_decides_whether_a_cut_off_follower_deposes_the_leader() {
    let transfer = "{ at_ms = 1200, action = 'ops.transfer', target = 'n2' }";
    let cut = "{ at_ms = 1600, action = 'net.cut_link', target = 'n2+n3', duration_ms = 2400 }";
    let idle = format!("cluster.nodes=3; workload.clients=0; faults=[{transfer}, {cut}]");
    let run = |is_on| measure(&format!("{idle}; protocol.leader_stickiness={is_on}"));
    assert_within(&run(true), "leader_changes", 0.0..=0.0);
    assert_within(&run(false), "leader_changes", 1.0..=9.0);
}

#[test]
fn live_migration_switch_decides_the_outage_of_a_moving_shard() {
    let outages = paper("migration", "longest_outage_ms", &[]);
    assert!(2.0 * outages[0] < outages[1], "{outages:?}");
}

/// The slowdown leaves a backlog of at most 2 s of arrivals, and the store has 18 puts a second to spare.
#[test]
fn store_recovers_from_a_slowdown_at_90_percent_load_and_not_under_overload() {
    let file = "scenarios/papers/metastable.toml";
    let near_capacity = rows(&[file, "--seeds", "0..1"]).remove(0);
    assert_eq!(near_capacity["warning"], Value::Null);
    assert_within(&near_capacity, "recovery_ms", 2_000.0..=25_000.0);

    let faults = "faults=[{ at_ms = 2500, action = 'node.pause', target = 'n1', duration_ms = 300 }, \
                  { at_ms = 1400, action = 'net.slow', target = 'c1', bytes_per_second = 100000, duration_ms = 2600 }]";
    let warning_at = |rate| {
        let load = format!("workload={{ arrivals_per_second = {rate}, value_bytes = 1000, keys = 1000 }}");
        measure(&format!("{PUTS}; {load}; {faults}"))["warning"].to_string()
    };
    assert!(warning_at(200).contains("had not recovered") && !warning_at(40).contains("had not recovered"));
}

#[test]
fn thesis_wan_elects_a_leader_in_about_the_published_time() {
    let all = rows(&["scenarios/papers/thesis_wan.toml", "--seeds", "0..20"]);
    let total_ms: f64 = all.iter().map(|row| row["failover_ms"].as_f64().unwrap()).sum();
    // The standard error of 40 runs is 8% of their mean.
    let ratio = total_ms / (20.0 * (475.0 + 650.0));
    assert!((0.75..1.25).contains(&ratio), "{ratio}");
}

/// A put takes the client's round trip to California, the round trip from there to Virginia, and Virginia's write.
#[test]
fn three_regions_commit_in_the_time_that_the_matrix_predicts() {
    let medians = paper("three_regions", MEDIAN, &["--set", "phases.safety_ms=10000"]);
    let predicted = [0.4, 85.0, 156.0].map(|to_leader| to_leader + 85.0 + 1.0);
    assert_eq!(medians.len(), predicted.len());
    for (median, predicted) in medians.iter().zip(predicted) {
        assert!((predicted..predicted + 0.5).contains(median), "{median} instead of {predicted}");
    }
}
