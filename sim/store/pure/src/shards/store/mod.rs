//! Compares the key-value state machine with the reference model, command by command.
//!
//! The scheduler's clients only append, and their sessions never expire. This workload covers the rest: every mutation,
//! scans, idempotency keys, closing and evicting sessions, and limits that are small enough to be reached. In half of the
//! runs the data is in a shard that migrates back and forth between two groups, often while commands are applied.

mod target;
mod workload;

use std::ops::Range;

use eraft_base::mutants::Mutants;

use super::Broken;
use super::words::{Party, blame_group};
use crate::core::dice::Dice;
use crate::core::replay::{self, Replayed, violation_of};
use crate::core::story::Story;
use crate::reference::Model;
use crate::shards::minimize::first_violation;
use target::Target;
use workload::{Setup, Step};

/// The lane of the store.
const STORE: &str = "store";

/// The workloads that follow the scheduler's run of `seed`. A workload takes longer than a run, so there is one for every
/// four seeds.
pub(super) fn seeds_after(seed: u64) -> Range<u64> {
    if seed % 16 == 15 { seed - 4..seed } else { 0..0 }
}

/// Runs the workload of `seed`. A violation lists a minimized sequence of steps that leads to it.
pub(super) fn run(seed: u64, mutants: Mutants) -> Result<(), Broken> {
    let (setup, steps) = sample(seed);
    first_violation(steps, &setup, |steps| execute(&setup, steps, mutants, |_| ())).map_err(blame)
}

/// The first workload that fails after the scheduler's run of `seed`: its own seed, and the descriptions of its steps.
pub(crate) fn record(seed: u64, mutants: Mutants) -> Option<(u64, Vec<replay::Step<String>>)> {
    seeds_after(seed).find_map(|seed| {
        let described = (1..).zip(sample(seed).1).map(|(id, step)| replay::Step {
            id,
            action: step.to_string(),
            message: None,
        });
        let replayed = replay(seed, &described.collect::<Vec<_>>(), mutants, false);
        replayed.violation.map(|_| (seed, replayed.steps))
    })
}

/// Takes the `wanted` steps of the workload of `seed`. A step is skipped if the generator no longer makes it.
pub(crate) fn replay(
    seed: u64,
    wanted: &[replay::Step<String>],
    mutants: Mutants,
    narrates: bool,
) -> Replayed<String> {
    let (setup, all) = sample(seed);
    let mut taken = Vec::new();
    let mut steps = Vec::new();
    let mut skipped = Vec::new();
    for named in wanted {
        let step = (named.id as usize).checked_sub(1).and_then(|place| all.get(place));
        match step.filter(|step| step.to_string() == named.action) {
            Some(step) => {
                taken.push(named.clone());
                steps.push(step.clone());
            }
            None => skipped.push(named.id),
        }
    }
    let mut story = narrates.then(|| Story::new(setup.to_string(), Vec::new(), vec![STORE.to_owned()]));
    let mut begun = 0;
    let violation = violation_of(|| {
        let begin = |step: &Step| {
            begun += 1;
            if let Some(story) = &mut story {
                story.step(STORE, step.to_string());
                story.mark("step", Vec::new());
            }
        };
        execute(&setup, &steps, mutants, begin).map_err(|broken| super::violation(blame(broken)))
    });
    taken.truncate(begun);
    Replayed { steps: taken, skipped, violation, story }
}

fn sample(seed: u64) -> (Setup, Vec<Step>) {
    let mut dice = Dice::new(!seed);
    let setup = Setup::sample(&mut dice);
    let steps = workload::sample(&setup, &mut dice);
    (setup, steps)
}

/// The reference model knows no groups, so its violations are those of the whole store.
fn blame((oracle, statement): Broken) -> Broken {
    if statement.diagnosis().groups.is_empty() {
        (oracle, statement.about(Party(STORE)))
    } else {
        blame_group((oracle, statement))
    }
}

/// Takes `steps`, and calls `begin` before each.
fn execute(
    setup: &Setup,
    steps: &[Step],
    mutants: Mutants,
    mut begin: impl FnMut(&Step),
) -> Result<(), Broken> {
    let mut target = Target::new(setup, mutants)?;
    let mut reference = Model::new(setup.limits.into()).with_names(workload::client_name);
    for step in steps {
        begin(step);
        match step {
            Step::Apply { entries, command } => {
                let (reply, position) = target.apply(*entries, command)?;
                reference.check_reply(position, command, &reply)?;
            }
            Step::Fill { commands } => {
                for command in commands {
                    let (reply, position) = target.apply(1, command)?;
                    reference.check_reply(position, command, &reply)?;
                }
            }
            Step::Query(query) => reference.check_answer(query, &target.read(query)?)?,
            Step::Migrate { until_pulled, limit } => target.migrate(*until_pulled, *limit)?,
            Step::Copy(limit) => target.copy(*limit)?,
        }
    }
    reference.check_stored(&target.pairs())
}

#[cfg(test)]
mod tests {
    use eraft_base::mutants::MutantId;

    use super::*;
    use crate::shards::words::assert_readable;

    #[test]
    fn store_matches_the_reference_model() {
        assert_eq!((0..60).try_for_each(|seed| run(seed, Mutants::default())), Ok(()));
    }

    #[test]
    fn scheduler_runs_the_store_workload() {
        let mutants = Mutants::with(MutantId::KvEvictedExecuted);
        let report =
            crate::shards::run(&crate::core::Options { seeds_max: 64, mutants, ..Default::default() });
        let found = report.violation.expect("only the store workload evicts sessions");
        assert!(found.violation.message.contains("in a generated workload"), "{found:?}");

        let recorded = crate::counterexample::Counterexample::of_shard_seed(
            found.seed,
            mutants,
            crate::scope::Scope::ALL,
        );
        let go_on = |_, _| std::ops::ControlFlow::Continue(());
        let small = recorded.shrink(mutants, &found.violation.fingerprint, &go_on).unwrap().counterexample;
        assert!((1..recorded.steps()).contains(&small.steps()), "{small:?}");
        assert_eq!(small.replay(mutants).story.lines.len(), small.steps());
        assert_eq!(small.replay(Mutants::default()).violation, None);
    }

    #[test]
    fn store_workload_detects_mutants_and_minimizes_the_steps() {
        for (mutant, oracle) in [
            (MutantId::KvNoDedup, "kv.exactly_once"),
            (MutantId::KvEvictedExecuted, "kv.exactly_once"),
            (MutantId::GatewayIdempotencyKeyIgnored, "kv.exactly_once"),
            (MutantId::ShardkvNeverDeletes, "shard.gc"),
        ] {
            let found: Vec<Broken> =
                (0..20).filter_map(|seed| run(seed, Mutants::with(mutant)).err()).collect();
            found.iter().for_each(|(_, statement)| assert_readable(statement));
            // The first input is the setup.
            let sizes = found
                .iter()
                .filter(|it| it.0 == oracle)
                .map(|it| it.1.diagnosis().generated_inputs.len() - 1);
            let shortest = sizes.min();
            assert!(shortest.is_some_and(|steps| steps <= 5), "{mutant:?}: {shortest:?}");
        }
    }
}
