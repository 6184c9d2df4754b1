//! Runs with a lasting degradation pass on both sides of each timeout, and availability.progress reports the rules that they replace.
#![cfg(madsim)]

use eraft_sim::fuzz::Source;
use eraft_sim::runner::{RunOptions, run};
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_pure::outcome::{Outcome, Verdict};

const CLUSTER: &str = "[cluster]\nheartbeat_ms = 150\npeer_silence_ms = 2000\n[workload]\noperations = 5\nthink_ms = 400\n\
                       liveness_operations = 1\n[phases]\nsafety_ms = 3000\nliveness_ms = 200\n";
const LEADER_RESTARTS: &str =
    "[[faults]]\nat_ms = 2000\naction = 'node.kill'\ntarget = 'leader'\nduration_ms = 500\n";

fn outcome(text: &str, mutant: Option<&str>) -> Outcome {
    let scenario = Scenario::parse("degraded.toml", text).unwrap_or_else(|error| panic!("{error}"));
    let source = Source { file: "degraded.toml".to_owned(), text: text.to_owned(), scenario };
    run(eraft_sim::world::run, &source.request(1, mutant), &RunOptions::default()).expect("no internal error")
}

fn degraded(action: &str, target: &str, latency_ms: u64) -> String {
    format!(
        "{CLUSTER}[[faults]]\nat_ms = 1500\naction = '{action}'\ntarget = '{target}'\nlatency_ms = {latency_ms}\n"
    )
}

#[test]
fn degraded_group_makes_progress_at_every_latency() {
    let disks = [100, 700, 1_200, 5_000].map(|latency_ms| ("disk.degraded", latency_ms));
    let links = [100, 400, 700].map(|latency_ms| ("net.degraded", latency_ms));
    for (action, latency_ms) in disks.into_iter().chain(links) {
        for (target, then) in [("leader", ""), ("group", ""), ("group", LEADER_RESTARTS)] {
            let text = degraded(action, target, latency_ms) + then;
            let Outcome { verdict, violation, judged, .. } = outcome(&text, None);
            assert_eq!(verdict, Verdict::Pass, "{violation:?}\n{text}");
            assert_eq!(judged["availability.progress"], 1, "{text}");
        }
    }
}

/// Regression: the source of a shard refused every pull, because it could not ask the controllers within one attempt.
#[test]
fn shard_migrates_although_its_source_is_far_from_the_controllers() {
    let text = degraded("net.degraded", "s1", 700)
        .replace("[cluster]\n", "[cluster]\nctrlers = 1\ngroups = 2\nnodes = 1\n")
        + "[[faults]]\nat_ms = 1600\naction = 'ops.move'\n";
    let Outcome { verdict, violation, .. } = outcome(&text, None);
    assert_eq!(verdict, Verdict::Pass, "{violation:?}");
}

#[test]
fn progress_oracle_reports_each_fixed_rule() {
    for (mutant, text, kind) in [
        ("client.attempt_timeout_fixed", degraded("disk.degraded", "group", 1_200), "a new client"),
        ("election.timeout_fixed", degraded("disk.degraded", "group", 1_200) + LEADER_RESTARTS, "no leader"),
        ("failover.slow_leader_stays", degraded("disk.degraded", "leader", 400), "latency"),
        ("failover.slow_leader_stays", degraded("net.degraded", "leader", 200), "latency"),
        ("failover.slow_majority_ignored", degraded("disk.degraded", "group", 400), "flapping"),
    ] {
        let fingerprint =
            outcome(&text, Some(mutant)).violation.map(|violation| violation.fingerprint.clone());
        assert_eq!(fingerprint, Some(format!("availability.progress: {kind}")), "{mutant}");
    }
}

#[test]
fn group_bootstraps_and_elects_a_leader_although_every_disk_or_link_exceeds_the_timeouts() {
    let cluster = "[cluster]\nelection_timeout_ms = 1000\nheartbeat_ms = 150\npeer_silence_ms = 2000\n\
                   [phases]\nsafety_ms = 20000\nliveness_ms = 20000\n";
    for slow in ["[disk]\nlatency_ms = 1200", "[network]\nlatency_ms = 600"] {
        let Outcome { verdict, violation, .. } = outcome(&format!("{cluster}{slow}"), None);
        assert_eq!(verdict, Verdict::Pass, "{slow}: {violation:?}");
    }
}
