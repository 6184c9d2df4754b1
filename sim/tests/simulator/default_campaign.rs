//! `fuzz` without a scenario, as a user runs the installed program: outside the checkout, and without cargo.
#![cfg(madsim)]

use std::path::Path;
use std::process::Command;

use eraft_sim::fuzz::{Source, merge};
use eraft_sim::runner::{RunOptions, run};
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_plan::schedule::Configuration;
use eraft_sim_pure::outcome::Outcome;
use tempfile::TempDir;

use crate::browser::{browser, document};

/// Runs a shell command that must exit with `code`, and returns its output.
fn shell(home: &TempDir, line: &str, code: i32) -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_eraft-sim")).parent().unwrap();
    let mut command = Command::new("/bin/sh");
    let output =
        command.args(["-c", line]).current_dir(home).env_clear().env("PATH", programs).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn rows<'a>(output: &'a str, name: &str) -> Vec<&'a str> {
    output.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix("  ")).map(str::trim).collect()
}

#[test]
fn default_campaign_prints_commands_that_repeat_a_failure_of_any_layer() {
    for (mutant, layer) in [
        ("election.vote_twice", "raft_scheduler"),
        ("shardkv.skip_config", "shard_scheduler"),
        ("lease.cleanup_misses_key", "txn_scheduler"),
        ("async.deadline_without_timer", "composed"),
    ] {
        let home = TempDir::new().unwrap();
        let found =
            shell(&home, &format!("eraft-sim fuzz --seeds 0..300 --mutant {mutant} --junit all.xml"), 1);
        assert!(rows(&found, "scenario")[0].starts_with(layer), "{found}");
        let [replay, again] = rows(&found, "reproduce")[..] else { panic!("{found}") };
        shell(&home, replay, 0);
        assert_eq!(rows(&shell(&home, again, 1), "violation"), rows(&found, "violation"));
        assert!(std::fs::read_to_string(home.path().join("all.xml")).unwrap().contains(replay));
    }
}

#[test]
fn default_campaign_has_the_same_runs_when_it_is_split_and_resumed() {
    let home = TempDir::new().unwrap();
    let fuzz = |flags: &str, code| shell(&home, &format!("eraft-sim fuzz --seeds 0..12 {flags}"), code);
    fuzz("--jobs 1 --out whole", 0);
    fuzz("--jobs 3 --out parts --shard 1/2", 0);
    fuzz("--jobs 3 --out parts --shard 2/2", 0);

    // The second part was killed after two runs.
    let log = home.path().join("parts/results-2-of-2.jsonl");
    let kept: String = std::fs::read_to_string(&log).unwrap().split_inclusive('\n').take(3).collect();
    std::fs::write(&log, kept).unwrap();
    assert!(shell(&home, "eraft-sim merge parts", 5).contains("4 of its 6 runs never ran"));
    let other = fuzz("scenarios/dense/raft.toml --out parts --shard 2/2 --resume", 2);
    assert!(other.contains("it was run with the default campaign"), "{other}");
    fuzz("--out parts --shard 2/2 --resume", 0);

    let digests = |directory: &str| {
        let (_, runs, _) = merge(&[home.path().join(directory)]).unwrap();
        runs.into_iter().map(|run| (run.line.scenario, run.line.digest)).collect::<Vec<_>>()
    };
    assert_eq!(digests("parts"), digests("whole"));
    let summary = shell(&home, "eraft-sim merge parts --details --junit all.xml", 0);
    assert_eq!(rows(&summary, "runs"), ["12 (12 pass)"]);
    assert!(rows(&summary, "raft_scheduler")[0].contains("elections"), "{summary}");
    assert!(rows(&summary, "left out")[0].contains("make fuzz-production"), "{summary}");
    assert!(rows(&summary, "not run")[0].contains("shard_combined"), "{summary}");
    assert!(std::fs::read_to_string(home.path().join("all.xml")).unwrap().contains("<skipped"));
}

#[test]
fn list_names_the_built_in_scenarios_outside_a_checkout() {
    assert!(shell(&TempDir::new().unwrap(), "eraft-sim list", 0).contains("scenarios/dense/raft.toml"));
}

#[test]
fn shrink_lists_the_calls_that_ran_in_order_with_the_faults() {
    let home = TempDir::new().unwrap();
    // Only the retry of a write reveals this bug, so the shrunk run has both a call and a fault.
    let found = shell(&home, "eraft-sim fuzz scenarios/dense/sessions.toml --mutant kv.no_dedup", 1);
    let shrunk = shell(&home, rows(&found, "shrink")[0], 0);
    assert!(shrunk.contains(" starts: ") && !shrunk.contains("Client c"), "{shrunk}");
    let times =
        shrunk.lines().filter_map(|line| line.strip_prefix("At ")?.split(' ').next()?.parse::<f64>().ok());
    assert!(times.is_sorted(), "{shrunk}");

    let draw = rows(&shrunk, "timeline")[0];
    shell(&home, draw, 0);
    let Some(browser) = browser() else { return };
    let page = document(&browser, &home.path().join(draw.rsplit(' ').next().unwrap()), "");
    assert!(page.contains(" starts: "));
}

/// Runs seeds of a dense scenario, each with and without a part of its plan, until the outcomes show the `difference`.
fn differs_without(
    (file, mutant): (&str, Option<&str>),
    remove: fn(&mut Configuration),
    difference: fn(&Outcome, &Outcome) -> bool,
) -> bool {
    let source = Source::read(&Path::new("../scenarios/dense").join(file)).unwrap();
    (0..100).any(|seed| {
        let mut requests = [source.request(seed, mutant), source.request(seed, mutant)];
        remove(&mut requests[1].plan.configuration);
        let [with, without] =
            requests.map(|request| run(eraft_sim::world::run, &request, &RunOptions::default()).unwrap());
        difference(&with, &without)
    })
}

#[test]
fn premises_report_a_broken_rule_in_a_run_that_otherwise_passes() {
    assert!(differs_without(
        ("raft.toml", Some("election.vote_without_log_check")),
        |configuration| configuration.checks.retain(|id| id != "raft.premises"),
        |with, without| with.violation.is_some() && without.violation.is_none(),
    ));
}

#[test]
fn shard_premises_report_a_broken_rule_before_its_consequence() {
    assert!(differs_without(
        ("migration.toml", Some("shardkv.live_write_lost")),
        |configuration| configuration.checks.retain(|id| id != "shard.premises"),
        |with, without| with.violation.is_some() && with.sim_seconds < without.sim_seconds,
    ));
}

#[test]
fn boundary_premises_report_a_wrong_step_in_a_run_that_otherwise_passes() {
    assert!(differs_without(
        ("raft.toml", Some("disk.reply_before_sync")),
        |configuration| configuration.checks.retain(|id| id != "boundary.premises"),
        |with, without| with.violation.is_some() && without.violation.is_none(),
    ));
}

#[test]
fn parked_task_is_overtaken_and_its_run_repeats_exactly() {
    let source = Source::read(Path::new("../scenarios/dense/raft.toml")).unwrap();
    let mut request = source.request(1, None);
    request.plan.configuration.buggify = [("park.state_flushed".to_owned(), 1.0)].into();
    let [first, second] =
        [(); 2].map(|()| run(eraft_sim::world::run, &request, &RunOptions::default()).unwrap());
    assert_eq!(first.violation, None);
    let is_pair = |key: &String| key.starts_with("overtaking.park.state_flushed/");
    assert!(first.judged.keys().any(is_pair), "{:?}", first.judged);
    assert_eq!(first.digest, second.digest);
}

/// Regression: the shrinker tries such points, and never ended.
#[test]
fn run_ends_although_a_buggify_point_prevents_its_bootstrap() {
    let mut request = Source::read(Path::new("../scenarios/dense/migration.toml")).unwrap().request(1, None);
    request.plan.configuration.buggify = [("driver.full_inbox".to_owned(), 1.0)].into();
    let outcome = run(eraft_sim::world::run, &request, &RunOptions::default()).unwrap();
    assert_eq!(outcome.violation, None);
}

#[test]
fn oracles_with_a_bound_report_that_their_scenario_can_exceed_it() {
    for (file, oracle) in [
        ("dense/raft.toml", "availability.catch_up"),
        ("dense/raft.toml", "resource.flow_control"),
        ("dense/raft.toml", "resource.retries"),
        ("dense/slow_group.toml", "availability.progress"),
        ("dense/watches.toml", "gateway.watch_liveness"),
        ("dense/watches.toml", "txn.locks_end"),
        ("swarm/failover.toml", "availability.failover"),
        ("swarm/limits.toml", "resource.idle"),
        ("swarm/shard_handover.toml", "availability.handover"),
    ] {
        let source = Source::read(&Path::new("../scenarios").join(file)).unwrap();
        let can_exceed = |seed| {
            let outcome = run(eraft_sim::world::run, &source.request(seed, None), &RunOptions::default());
            outcome.unwrap().judged.get(&format!("allowance.{oracle}.exceedable")).is_some_and(|it| *it > 0)
        };
        assert!((0..40).any(can_exceed), "{oracle} in {file}");
    }
}

#[test]
fn buggify_section_selects_parking_only_by_its_prefix() {
    let parks = |pattern| {
        let scenario = Scenario::parse("s.toml", &format!("[buggify]\npoints = ['{pattern}']")).unwrap();
        scenario.buggify.unwrap().points.contains(&"park.watch_read")
    };
    assert_eq!(["*", "park.*", "park.watch_*"].map(parks), [false, true, true]);
}

#[test]
fn lowered_limit_reaches_the_state_machines_of_a_run() {
    assert!(differs_without(
        ("migration.toml", None),
        |configuration| _ = configuration.buggify.remove("limits.shard_deletion"),
        |with, without| with.digest != without.digest,
    ));
}

#[test]
fn buggify_section_selects_limits_only_by_their_prefix() {
    let has_limits = |pattern| {
        let scenario = Scenario::parse("s.toml", &format!("[buggify]\npoints = ['{pattern}']")).unwrap();
        scenario.buggify.unwrap().points.contains(&"limits.shard_chunk")
    };
    assert_eq!(["*", "l*", "limits.*", "limits.shard_chunk"].map(has_limits), [false, false, true, true]);
}

/// Regression: the operator followed a redirect from outside of its machine, so it never reached the leader.
#[test]
fn bootstrap_follows_a_redirect_of_the_only_known_controller() {
    let text = "cluster = { ctrlers = 3, groups = 1, nodes = 1, shards = 2 }\n\
                workload = { addresses = 1, operations = 2 }\nphases = { safety_ms = 500, heal = 'all' }";
    let source = Source {
        file: String::new(),
        text: text.to_owned(),
        scenario: Scenario::parse("s.toml", text).unwrap(),
    };
    for seed in 0..4 {
        let outcome =
            run(eraft_sim::world::run, &source.request(seed, None), &RunOptions::default()).unwrap();
        assert_eq!(outcome.violation, None);
    }
}

#[test]
fn composed_failure_is_repeated_by_its_seed_and_its_artifact_is_a_plain_scenario() {
    let home = TempDir::new().unwrap();
    let options = "--mutant kv.no_dedup --set workload.clients=2";
    let found = shell(&home, &format!("eraft-sim fuzz scenarios/composed.toml {options}"), 1);
    let [replay, again] = rows(&found, "reproduce")[..] else { panic!("{found}") };
    assert!(again.ends_with("--set 'workload.clients=2' --mutant kv.no_dedup"), "{again}");
    assert_eq!(rows(&shell(&home, again, 1), "violation"), rows(&found, "violation"));
    shell(&home, &format!("{replay} --scenario plan.toml"), 0);
    let plan = Source::read(&home.path().join("plan.toml")).unwrap().scenario;
    assert!(!plan.is_composed && !plan.faults.is_empty());
}
