use std::ops::ControlFlow;

use eraft_base::mutants::{CATALOGUE, Layer, MutantId};
use serde_json::Value;

use super::*;
use crate::core::dice::Dice;
use crate::core::{self, Options};
use crate::shards;

/// The first failing seed below `seeds_max` of the scheduler that runs `mutant`, as a counterexample, and the
/// violation that the campaign reported.
fn found(mutant: MutantId, seeds_max: u64) -> Option<(Counterexample, Violation)> {
    let mutants = Mutants::with(mutant);
    let options = Options { seeds_max, mutants, ..Options::default() };
    let group = CATALOGUE.iter().find(|entry| entry.mutant == mutant).unwrap().group;
    let is_sharded = ["ctrler", "shardkv"].contains(&group);
    let found = if is_sharded { shards::run(&options).violation } else { core::run(&options).violation }?;
    let record = if is_sharded { Counterexample::of_shard_seed } else { Counterexample::of_raft_seed };
    Some((record(found.seed, mutants, Scope::ALL), found.violation))
}

fn found_by_model(name: &str, mutant: MutantId) -> (Counterexample, model::ModelViolation) {
    let (only, mutants) = (vec![name.to_owned()], Mutants::with(mutant));
    let options = model::Options { only, jobs: 1, time_max: None, bounds: Vec::new(), mutants };
    let report = model::run(&options).models.remove(0);
    (
        Counterexample::of_model(&report, &options, Scope::ALL).expect("the model fails"),
        report.violation.unwrap(),
    )
}

#[test]
#[ignore = "slow"]
fn replay_reproduces_the_campaigns_violation_and_passes_without_the_mutant() {
    let mut recorded_mutants = 0;
    for entry in CATALOGUE.iter().filter(|entry| entry.layers.contains(&Layer::Core)) {
        let Some((recorded, violation)) = found(entry.mutant, 8) else { continue };
        let read: Counterexample = serde_json::from_str(&serde_json::to_string(&recorded).unwrap()).unwrap();
        assert_eq!(read.check(), Ok(()), "{}", entry.id);
        let replay = read.replay(Mutants::with(entry.mutant));
        assert_eq!(
            (replay.violation.as_ref(), &replay.skipped[..]),
            (Some(&violation), &[][..]),
            "{}",
            entry.id
        );
        assert_eq!(replay.executed, recorded, "{}", entry.id);
        assert_eq!(read.replay(Mutants::default()).violation, None, "{}", entry.id);
        assert!(!matches!(recorded.0, Recorded::Seed { scheduler: Scheduler::Raft, .. }), "{}", entry.id);
        recorded_mutants += usize::from(recorded.steps() > 0);
    }
    assert!(recorded_mutants >= 25, "only {recorded_mutants} mutants have recorded steps");
}

#[test]
#[ignore = "slow"]
fn seed_replaces_steps_that_have_a_different_result() {
    let mutants = Mutants::with(MutantId::ElectionVoteTwice);
    let found = core::run(&Options { seeds_max: 100, mutants, ..Options::default() }).violation.unwrap();
    let passing = Counterexample::of_raft_seed(found.seed, mutants, Scope::ALL).replay(Mutants::default());
    let whole = Counterexample::verified(found.seed, mutants, passing);
    assert_eq!((whole.steps(), whole.replay(mutants).violation.as_ref()), (0, Some(&found.violation)));
    assert!(!whole.replay(mutants).violation.unwrap().diagnosis.nodes.is_empty());
    let shrunk = whole.shrink(mutants, &found.violation.fingerprint, &|_, _| ControlFlow::Continue(()));
    assert_eq!(shrunk.unwrap().counterexample, whole);
}

#[test]
#[ignore = "slow"]
fn raft_recording_replays_every_input_of_a_passing_seed() {
    for seed in 0..40 {
        let inputs = core::run(&Options { seed, seeds_max: 1, ..Options::default() }).steps;
        let replay =
            Counterexample::of_raft_seed(seed, Mutants::default(), Scope::ALL).replay(Mutants::default());
        let last = replay.story.lines.iter().rev().find_map(|line| line.number);
        assert_eq!((last, replay.skipped), (Some(inputs), Vec::new()), "seed {seed}");
    }
}

/// Shrinking is sound only if correct code passes whichever steps are removed.
#[test]
#[ignore = "slow"]
fn replay_of_any_subsequence_passes_on_correct_code() {
    let (mut dice, correct) = (Dice::new(1), Mutants::default());
    for seed in 0..24 {
        let record = if seed % 4 == 0 { Counterexample::of_shard_seed } else { Counterexample::of_raft_seed };
        let mut recorded = record(seed, correct, Scope::ALL);
        assert!(recorded.steps() > 0, "seed {seed}");
        if let Recorded::Raft { steps, .. } = &mut recorded.0 {
            steps.push(Step {
                id: u32::MAX,
                action: raft::Action::Settle { dice: dice.clone() },
                message: None,
            });
        }
        for (percent, matching) in [(1, Matching::Exact), (5, Matching::Similar), (30, Matching::Similar)] {
            let candidate = recorded.without(|at| at + 1 < recorded.steps() && dice.percent(percent));
            let violation = candidate.execute(correct, matching, false).violation;
            assert_eq!(violation, None, "seed {seed} without {percent}% of its steps");
        }
    }
}

#[test]
#[ignore = "slow"]
fn shrink_reduces_a_run_to_a_few_steps_with_the_same_fingerprint() {
    for (mutant, steps_max) in [
        (MutantId::ElectionVoteTwice, 20),
        (MutantId::ReplicationCommitOldTerm, 40),
        (MutantId::ShardkvSkipConfig, 25),
    ] {
        let (mutants, (recorded, violation)) = (Mutants::with(mutant), found(mutant, 100).unwrap());
        let shrunk =
            recorded.shrink(mutants, &violation.fingerprint, &|_, _| ControlFlow::Continue(())).unwrap();
        let (before, after) = (recorded.steps(), shrunk.counterexample.steps());
        assert!(
            shrunk.is_complete && after <= steps_max && after < before,
            "{mutant:?}: {before} -> {after}"
        );
        assert_eq!(shrunk.counterexample.check(), Ok(()));
        let replay = shrunk.counterexample.replay(mutants);
        assert_eq!(
            (replay.violation.unwrap().fingerprint.clone(), replay.skipped),
            (violation.fingerprint.clone(), Vec::new())
        );
    }
}

#[test]
#[ignore = "slow"]
fn shrink_stops_on_request_and_rejects_a_passing_run() {
    let mutants = Mutants::with(MutantId::ElectionVoteTwice);
    let (recorded, violation) = found(MutantId::ElectionVoteTwice, 100).unwrap();
    let three = |runs, _| if runs < 3 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
    let shrunk = recorded.shrink(mutants, &violation.fingerprint, &three).unwrap();
    assert_eq!((shrunk.runs, shrunk.is_complete), (3, false));
    assert!(recorded.shrink(Mutants::default(), &violation.fingerprint, &three).is_none());
}

#[test]
#[ignore = "slow"]
fn model_counterexample_replays_in_every_kind_of_model() {
    for (name, mutant) in [
        ("sessions.window", MutantId::KvNoDedup),
        ("founding.beside", MutantId::FoundingByPart),
        ("pair.fine", MutantId::ReplicationMedianOfEvenGroup),
        ("shards.move", MutantId::ShardkvServeBeforeArrival),
    ] {
        let (counterexample, reported) = found_by_model(name, mutant);
        let replay = counterexample.replay(Mutants::with(mutant));
        let violation = replay.violation.unwrap_or_else(|| panic!("{name}"));
        assert_eq!((&violation.oracle, &violation.message), (&reported.oracle, &reported.message));
        assert_eq!(replay.story.lines.len(), reported.steps.len(), "{name}");
        assert_eq!(counterexample.replay(Mutants::default()).violation, None, "{name}");
    }
}

/// Calls `visit` with every number in `value`.
fn numbers(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Number(_) => visit(value),
        Value::Array(items) => items.iter_mut().for_each(|item| numbers(item, visit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| numbers(field, visit)),
        _ => {}
    }
}

#[test]
#[ignore = "slow"]
fn counterexample_with_a_damaged_number_is_rejected_or_replays_without_a_panic() {
    let (mut dice, mut rejected, mut replayed) = (Dice::new(2), 0, 0);
    for mutant in [MutantId::ElectionVoteTwice, MutantId::MembersInOneStep, MutantId::ShardkvSkipConfig] {
        let recorded = found(mutant, 100).unwrap().0.without(|at| at >= 60);
        for _ in 0..100 {
            let mut value = serde_json::to_value(&recorded).unwrap();
            let mut count = 0;
            numbers(&mut value, &mut |_| count += 1);
            let (mut positions, target) = (0.., dice.below(count));
            let wrong = dice.pick(&[0, 1, 2, 7, 99, u32::MAX.into(), u64::MAX]);
            numbers(&mut value, &mut |number| {
                if positions.next() == Some(target) {
                    *number = wrong.into();
                }
            });
            match serde_json::from_value::<Counterexample>(value).ok().filter(|read| read.check().is_ok()) {
                Some(read) => {
                    assert_eq!(read.replay(Mutants::default()).violation, None, "{read:?}");
                    replayed += 1;
                }
                None => rejected += 1,
            }
        }
    }
    assert!(rejected > 30 && replayed > 30, "{rejected} rejected, {replayed} replayed");
}
