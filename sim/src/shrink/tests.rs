use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_sim_plan::scenario::{ActionKind, CommandKind, Heal, Scenario, Target};
use eraft_sim_plan::schedule::{Operation, OperationKind};
use eraft_sim_pure::outcome::{Hit, Verdict, Violation};

use super::*;

const TEXT: &str = "[cluster]\nnodes = 5\n[workload]\nclients = 4\noperations = 300\n[network]\nloss = 0.01\n\
                    [phases]\nsafety_ms = 30000\n[random_faults]\nmean_interval_ms = 1500\n";

/// The planted bug of the fake: a power loss followed by a partition, in a group of at least three nodes, after a
/// client has put `k3`. It is found at the time of the partition.
pub(crate) fn fake(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    let plan = &request.plan;
    let crash = plan.faults.iter().find(|fault| fault.kind() == ActionKind::NodeCrash);
    let cut = plan.faults.iter().find(|fault| {
        fault.kind() == ActionKind::NetPartition && crash.is_some_and(|crash| crash.at_ms < fault.at_ms)
    });
    let puts = plan.operations.iter().flatten().any(|o| o.kind == OperationKind::Put && o.key == 3);
    let at_ms = cut.map_or(0, |fault| fault.at_ms);
    let is_seen =
        at_ms < plan.configuration.phases.safety_ms && options.until_ms.is_none_or(|until| at_ms < until);
    let is_bad = cut.is_some() && is_seen && puts && plan.configuration.cluster.nodes >= 3;
    let hits = plan.faults.iter().map(|fault| Hit {
        fault: fault.id.clone(),
        at_ms: fault.at_ms,
        parties: vec!["n2".to_owned()],
    });
    Ok(Outcome {
        migrations: 0,
        measurements: None,
        verdict: if is_bad { Verdict::Fail } else { Verdict::Pass },
        violation: is_bad.then(|| Violation::new("raft.monotonic", "it went back")),
        digest: plan.faults.len() as u64,
        records: 1,
        checkpoints: Vec::new(),
        trail: Default::default(),
        trace_tail: Vec::new(),
        history: Vec::new(),
        sim_seconds: if is_bad { at_ms as f64 / 1_000.0 } else { 40.0 },
        wall_seconds: 0.0,
        core_seconds: 0.0,
        operations: 0,
        faults: std::collections::BTreeMap::new(),
        buggify: Default::default(),
        judged: std::collections::BTreeMap::new(),
        leader_after_ms: None,
        coverage: eraft_sim_pure::coverage::Coverage::default(),
        is_complete: !is_bad,
        hits: hits.collect(),
    })
}

/// A run that fails by it.
pub(crate) fn request() -> RunRequest {
    let scenario = Scenario::parse("fake.toml", TEXT).unwrap();
    RunRequest {
        scenario_file: "fake.toml".to_owned(),
        scenario: "fake".to_owned(),
        scenario_text: TEXT.to_owned(),
        is_scripted: false,
        is_composed: false,
        model: scenario.model.clone(),
        scope: scenario.scope,
        seed: 7,
        mutant: None,
        plan: Plan::new(&scenario, 7),
    }
}

fn to_the_end(_: u64, _: &Plan) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

fn shrunk(jobs: usize, runs_max: u64) -> Shrunk {
    let request = request();
    let fingerprint =
        fake(&request, &RunOptions::default()).unwrap().violation.expect("it fails").fingerprint.clone();
    shrink(fake, &request, &fingerprint, Effort { jobs, runs_max }, &to_the_end).unwrap()
}

#[test]
fn only_what_the_violation_takes_is_left() {
    let shrunk = shrunk(2, 10_000);
    assert!(
        shrunk.before.faults > 100 && shrunk.before.operations == 4 * (300 + 10) + 10,
        "{:?}",
        shrunk.before
    );
    let after = shrunk.after;
    assert_eq!((after.faults, after.operations, after.nodes, after.clients), (2, 1, 3, 1));
    let plan = &shrunk.request.plan;
    assert_eq!(plan.kinds, ["net.partition", "node.crash"]);
    let is_plain = |target: &Target| matches!(target, Target::Leader) || *target == Target::Nodes(vec![2]);
    assert!(plan.faults.iter().all(|fault| is_plain(&fault.target)), "{:?}", plan.faults);
    assert_eq!((plan.configuration.network.loss, plan.configuration.heal), (0.0, Heal::All));
    assert!(plan.configuration.phases.safety_ms <= 30_000 && !shrunk.is_out_of_runs);
}

#[test]
fn the_result_is_the_same_for_any_number_of_threads_and_bounded_by_the_budget() {
    let one = shrunk(1, 20);
    assert!(one.is_out_of_runs && one.runs <= 20);
    for jobs in [2, 5] {
        let other = shrunk(jobs, 20);
        assert!(other.request == one.request, "{jobs} threads came to another plan");
        assert_eq!(other.runs, one.runs);
    }
}

#[test]
fn a_run_that_does_not_fail_as_it_did_is_refused() {
    let error = shrink(fake, &request(), "raft.vote_once", Effort { jobs: 1, runs_max: 10 }, &to_the_end)
        .unwrap_err();
    assert!(
        matches!(error, ShrinkError::Another { ref wanted, .. } if wanted == "raft.vote_once"),
        "{error}"
    );
}

/// The planted bug of another fake: after the faults an operator joins a group and a client deletes something, where
/// two groups have two nodes each. It is found at the end.
fn sharded(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    let plan = &request.plan;
    let cluster = &plan.configuration.cluster;
    let joins = plan.commands.iter().flatten().any(|command| matches!(command.kind, CommandKind::Join(_)));
    let deletes = |operation: &Operation| operation.kind == OperationKind::Delete;
    let is_bad = joins
        && plan.liveness_operations.iter().flatten().any(deletes)
        && (cluster.groups >= 2 && cluster.nodes >= 2 && cluster.ctrlers >= 1);
    let (verdict, violation) = match is_bad {
        true => (Verdict::Fail, Some(Violation::new("shard.no_leak", "it stayed"))),
        false => (Verdict::Pass, None),
    };
    Ok(Outcome { verdict, violation, is_complete: true, ..fake(request, options)? })
}

fn sharded_request() -> RunRequest {
    let text = "[cluster]\nctrlers = 3\ngroups = 4\nnodes = 3\n[workload]\nclients = 3\noperations = 50\n\
                liveness_operations = 40\n[operators]\noperators = 2\n[phases]\nsafety_ms = 3000\n";
    let scenario = Scenario::parse("fake.toml", text).unwrap();
    RunRequest { scenario_text: text.to_owned(), plan: Plan::new(&scenario, 7), ..request() }
}

/// Regression: `shrink` ignored operator actions and client operations after the faults, so it miscounted
/// operations and never reduced groups or controllers.
#[test]
fn what_comes_after_the_faults_operators_and_groups_are_made_small_like_everything_else() {
    let request = sharded_request();
    let fingerprint = Violation::new("shard.no_leak", "it stayed").fingerprint.clone();
    let effort = Effort { jobs: 2, runs_max: 10_000 };
    let Shrunk { before, after, request, .. } =
        shrink(sharded, &request, &fingerprint, effort, &to_the_end).unwrap();
    // 3 clients with 50 + 40 operations, 2 operators with 100 + 5 commands, 10 keys; 3 controllers and 4 groups of 3.
    assert_eq!((before.operations, before.nodes), (3 * 90 + 2 * 105 + 10, 15));
    assert_eq!((after.operations, after.nodes, after.clients, after.faults), (2, 5, 1, 0));
    let plan = &request.plan;
    assert_eq!((plan.configuration.operators.operators, plan.configuration.cluster.shards), (1, 1));
    let words = crate::words::of_plan(plan, &[], None);
    assert_eq!(words[0], "A cluster of 1 controller and 2 groups of 2 nodes.");
    assert!(words[1].starts_with("Operator o1 runs: join g10") && words[2] == "No faults.", "{words:?}");
    assert!(
        words[3].starts_with("After the faults client c1 runs: delete k") && words.len() == 4,
        "{words:?}"
    );
}

/// Regression: `shrink` did not terminate on an undecided run, and Ctrl-C discarded the smallest plan found
/// so far.
#[test]
fn a_search_that_is_ended_keeps_the_smallest_plan_so_far() {
    let request = request();
    let fingerprint = fake(&request, &RunOptions::default()).unwrap().violation.unwrap().fingerprint.clone();
    let effort = Effort { jobs: 1, runs_max: 10_000 };
    let heard = std::sync::atomic::AtomicU64::new(0);
    let for_a_while = |_: u64, _: &Plan| match heard.fetch_add(1, Ordering::Relaxed) {
        0..30 => ControlFlow::Continue(()),
        _ => ControlFlow::Break(()),
    };
    let shrunk = shrink(fake, &request, &fingerprint, effort, &for_a_while).unwrap();
    assert!(shrunk.is_ended && !shrunk.is_out_of_runs && heard.into_inner() == 31);
    assert!(shrunk.after.operations < shrunk.before.operations, "{:?}", shrunk.after);
    let outcome = fake(&shrunk.request, &RunOptions::default()).unwrap();
    assert_eq!(outcome.violation.map(|violation| violation.fingerprint.clone()), Some(fingerprint));
}

/// A fake whose clients wait forever after a power loss, and for ten seconds otherwise.
fn stuck(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    let wait_ms = request.plan.configuration.phases.acknowledge_ms;
    let has = |kind| request.plan.faults.iter().any(|fault| fault.kind() == kind);
    let is_stuck = has(ActionKind::NodeCrash) || wait_ms < 10_000;
    SHORT_WAITS.fetch_add(u64::from(wait_ms <= SHORT_WAIT_MS), Ordering::Relaxed);
    Ok(Outcome {
        verdict: if is_stuck { Verdict::Fail } else { Verdict::Pass },
        violation: is_stuck.then(|| Violation::new("sim.liveness", "no answer")),
        is_complete: !is_stuck,
        ..fake(request, options)?
    })
}

static SHORT_WAITS: AtomicU64 = AtomicU64::new(0);

#[test]
fn shrink_shortens_the_waits_of_liveness_candidates_but_keeps_no_plan_that_is_only_slow() {
    let (request, fingerprint) = (request(), Violation::new("sim.liveness", "no answer").fingerprint.clone());
    let shrunk =
        shrink(stuck, &request, &fingerprint, Effort { jobs: 1, runs_max: RUNS_MAX }, &to_the_end).unwrap();
    let plan = shrunk.request.plan;
    assert_eq!(plan.faults.iter().map(|fault| fault.kind()).collect::<Vec<_>>(), [ActionKind::NodeCrash]);
    assert_eq!(plan.configuration.phases.acknowledge_ms, request.plan.configuration.phases.acknowledge_ms);
    assert!(SHORT_WAITS.load(Ordering::Relaxed) > 0);
}
