//! Shrinking of real simulations.
#![cfg(madsim)]

use std::ops::ControlFlow;

use eraft_sim::fuzz::Source;
use eraft_sim::runner::{RunOptions, run};
use eraft_sim::shrink::{Effort, RUNS_MAX, shrink};
use eraft_sim::{words, world};
use eraft_sim_plan::scenario::{Action, MessageKind, Scenario};
use eraft_sim_plan::schedule::Plan;

const ONE_CLIENT: &str = "
cluster.nodes = 1
workload = { clients = 1, operations = 300, think_ms = 5, deadline_ms = 900 }
phases = { safety_ms = 4000, liveness_ms = 0 }
";

/// Shrinks the first run of `kv.no_dedup` under `trouble` that applies a write twice after more than ten operations.
/// Checks that one write and its lost reply remain.
fn shrink_to_lost_reply(trouble: &str) -> Plan {
    let text = format!("{ONE_CLIENT}{trouble}");
    let scenario = Scenario::parse("s.toml", &text).unwrap();
    let source = Source { file: "s.toml".to_owned(), text, scenario };
    let failure = (0..20).find_map(|seed| {
        let request = source.request(seed, Some("kv.no_dedup"));
        let outcome = run(world::run, &request, &RunOptions::default()).unwrap();
        let violation =
            outcome.violation.filter(|it| it.oracle == "kv.exactly_once" && outcome.operations > 10)?;
        Some((request, violation.fingerprint.clone()))
    });
    let (request, fingerprint) = failure.expect("a seed that applies a write twice");
    let effort = Effort { jobs: 1, runs_max: RUNS_MAX };
    let shrunk =
        shrink(world::run, &request, &fingerprint, effort, &|_, _| ControlFlow::Continue(())).unwrap();
    let plan = shrunk.request.plan;
    let summary = words::of_plan(&plan, &shrunk.outcome.hits, None).join("\n");
    let actions: Vec<&Action> = plan.faults.iter().map(|fault| &fault.action).collect();
    assert_eq!(actions, [&Action::NetLoseOne { message: MessageKind::WriteReply, number: 1 }], "{summary}");
    assert_eq!((shrunk.after.operations, plan.configuration.network.loss), (1, 0.0), "{summary}");
    assert!(summary.contains("the reply to write 1 of c1 is lost."), "{summary}");
    plan
}

#[test]
fn shrink_turns_random_loss_into_a_decision() {
    let plan = shrink_to_lost_reply("network.loss = 0.02");
    assert!(
        plan.faults[0].id.starts_with("decision#"),
        "the fault is not a recorded loss: {:?}",
        plan.faults
    );
}

#[test]
fn shrink_replaces_a_partition_by_a_lost_reply() {
    shrink_to_lost_reply(
        "faults = [{ at_ms = 1500, action = 'net.partition', target = 'c1', shape = 'inbound', duration_ms = 200 }]",
    );
}

/// A cutoff that added a timer to the run could change the result of a candidate.
#[test]
fn shrink_keeps_only_candidates_that_also_fail_without_a_cutoff() {
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/swarm/members.toml");
    let request = Source::read(&file).unwrap().request(54, Some("members.committed_elect"));
    let violation =
        run(world::run, &request, &RunOptions::default()).unwrap().violation.expect("the seed fails");
    let effort = Effort { jobs: 1, runs_max: 200 };
    let shrunk =
        shrink(world::run, &request, &violation.fingerprint, effort, &|_, _| ControlFlow::Continue(()));
    assert_eq!(
        shrunk.unwrap().outcome.violation.map(|found| found.fingerprint.clone()),
        Some(violation.fingerprint.clone())
    );
}
