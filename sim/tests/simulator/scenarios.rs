//! Every scripted scenario and every regression passes: each fault delivered, each oracle used.
#![cfg(madsim)]

use std::path::Path;

use eraft_sim::fuzz::Source;
use eraft_sim::runner::{RunOptions, run};
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_pure::outcome::Verdict;

/// While one node is down, its disk and that of another node are slow.
const SLOW: &str = r#"
[phases]
safety_ms = 4000
[[faults]]
at_ms = 500
action = "node.kill"
target = "n3"
duration_ms = 3000
[[faults]]
at_ms = 1000
action = "disk.slow"
target = "n3"
duration_ms = 2000
[[faults]]
at_ms = 1000
action = "disk.slow"
target = "n1"
duration_ms = 2000
"#;

fn sources(directory: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("scenarios");
    let entries = std::fs::read_dir(root.join(directory)).expect("the directory is there");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.sort();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    let read = |path: &std::path::PathBuf| {
        let text = std::fs::read_to_string(path).expect("the scenario is read");
        let file = path.display().to_string();
        let scenario = Scenario::parse(&file, &text).unwrap_or_else(|error| panic!("{error}"));
        Source { file, text, scenario }
    };
    files.iter().map(read).collect()
}

#[test]
fn scripted_scenarios_and_regressions_pass() {
    let scripted = sources("scripted");
    assert!(scripted.len() >= 20, "only {} scripted scenarios", scripted.len());
    for source in scripted.into_iter().chain(sources("regressions")) {
        for seed in 0..1 {
            let request = source.request(seed, None);
            let outcome =
                run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
            assert_eq!(
                outcome.verdict,
                Verdict::Pass,
                "{} seed {seed}: {:?}",
                source.file,
                outcome.violation
            );
            let silent: Vec<&str> = request.plan.silent(&outcome.judged).collect();
            assert!(silent.is_empty(), "{}: never judged, and not in `skip`: {silent:?}", source.file);
        }
    }
}

/// Five lines are enough for a first scenario, although it comes to no snapshot.
#[test]
fn a_first_scenario_passes_or_fails_and_is_never_vacuous() {
    let (file, text) =
        ("first.toml".to_owned(), "name = \"first\"\nabout = \"Nothing happens\"\n".to_owned());
    let scenario = Scenario::parse(&file, &text).expect("it is a scenario");
    let request = Source { file, text, scenario }.request(1, None);
    let outcome = run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
    assert_eq!(outcome.verdict, Verdict::Pass, "{:?}", outcome.violation);
    assert!(request.plan.silent(&outcome.judged).any(|oracle| oracle == "raft.snapshot"));
}

/// Slowing the disk of a node that is down has no effect, although another node's disk is slow at the same time.
#[test]
fn a_fault_without_an_effect_is_not_delivered_by_another_one_of_its_kind() {
    let (file, text) = ("slow.toml".to_owned(), SLOW.to_owned());
    let scenario = Scenario::parse(&file, &text).expect("it is a scenario");
    let request = Source { file, text, scenario }.request(0, None);
    let outcome = run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
    assert_eq!(outcome.verdict, Verdict::Vacuous, "{:?}", outcome.faults);
    assert_eq!(outcome.faults["disk.slow"], 1);
}

#[test]
#[ignore = "nightly"]
fn swarm_scenario_passes_and_repeats() {
    for source in sources("swarm") {
        for seed in 0..2 {
            let request = source.request(seed, None);
            let once =
                || run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
            let (one, two) = (once(), once());
            assert_eq!(one.verdict, Verdict::Pass, "{} seed {seed}: {:?}", source.file, one.violation);
            assert_eq!((one.digest, one.records), (two.digest, two.records), "{} seed {seed}", source.file);
        }
    }
}

/// A leader that takes more than its links can carry in time leaves clients without an answer, although nothing is at
/// fault.
#[test]
fn what_a_leader_of_a_swarm_has_taken_goes_through_in_half_the_time_that_clients_wait() {
    for Source { file, scenario, .. } in sources("swarm").into_iter().chain(sources("dense")) {
        let (cluster, network, disk) = (&scenario.cluster, &scenario.network, &scenario.disk);
        let fitting = cluster.append_bytes_max.low() / scenario.workload.value_bytes.high();
        let entries =
            cluster.append_entries_max.low().min(fitting).max(1) * cluster.appends_in_flight_max.low();
        let link_ms = network.latency_ms.high() + network.jitter_ms.high() / 2;
        let write_ms = disk.latency_ms.high() + disk.jitter_ms.high() / 2;
        let round_trips = cluster.uncommitted_entries_max.high().div_ceil(entries);
        let needed_ms = round_trips * (2 * link_ms + write_ms);
        let patience_ms = scenario.phases.acknowledge_ms.low();
        assert!(needed_ms <= patience_ms / 2, "{file}: {needed_ms} ms of {patience_ms}");
    }
}

/// The planted bug takes the timer from a client that waits for an answer; the faults of that scenario lose some.
#[test]
fn a_lost_wakeup_is_noticed_although_time_goes_on() {
    let all = sources("scripted");
    let lossy = all.iter().find(|source| source.file.ends_with("lossy_network.toml")).expect("it is there");
    let request = lossy.request(0, Some("async.deadline_without_timer"));
    let outcome = run(eraft_sim::world::run, &request, &RunOptions::default()).expect("no internal error");
    let violation = outcome.violation.expect("somebody waits for ever");
    assert_eq!(violation.oracle, "sim.no_lost_wakeup");
    assert!(violation.message.contains("after its deadline"), "{}", violation.message);
}

/// Regression: a snapshot filled a half-full disk without end, and a leave made the remaining group unwritable.
#[test]
fn small_disks_report_each_broken_rule_in_a_run_that_otherwise_passes() {
    let all = sources("dense");
    for (file, mutant, words) in [
        ("small_disks.toml", "room.snapshot_unchecked", "fills its disk"),
        ("small_disks.toml", "room.state_never_discarded", "could hold a snapshot"),
        ("small_leader.toml", "room.handover_paused", "keeps leading"),
        ("small_receiver.toml", "room.move_unchecked", "migrations grow the state"),
        ("small_receiver.toml", "room.frozen_before_check", "nobody serves shard"),
    ] {
        let source = all.iter().find(|source| source.file.ends_with(file)).expect("it is there");
        let violation = |seed, mutant| {
            let outcome = run(eraft_sim::world::run, &source.request(seed, mutant), &RunOptions::default());
            outcome.expect("no internal error").violation
        };
        let (seed, found) =
            (0..30).find_map(|seed| Some((seed, violation(seed, Some(mutant))?))).expect(mutant);
        assert!(found.oracle == "resource.space" && found.message.contains(words), "{mutant}: {found:?}");
        assert_eq!(violation(seed, None), None, "{file}, seed {seed}");
    }
}

#[test]
fn availability_oracles_apply_to_the_calm_runs_of_a_broad_swarm() {
    let kv =
        sources("swarm").into_iter().find(|source| source.file.ends_with("/kv.toml")).expect("it is there");
    let calm = (0..)
        .map(|seed| kv.request(seed, None))
        .take(200)
        .filter(|it| it.plan.configuration.buggify.is_empty());
    let outcomes = calm
        .take(4)
        .map(|it| run(eraft_sim::world::run, &it, &RunOptions::default()).expect("no internal error"));
    assert!(outcomes.map(|outcome| outcome.judged["availability.clients"]).sum::<u64>() > 100);
}
