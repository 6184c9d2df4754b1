//! A random scheduler for the transactions, leases, locks and event histories of one shard.
//!
//! It plays all coordinators, the leader and the other shards, and applies their steps in any order that the protocols allow. A race
//! that needs a pause of seconds in a cluster takes a few entries here. `shard.rs` executes the steps, `rules.rs` checks each
//! entry, and `stored.rs` checks each state. The checks describe a violation as a predicate of the shard.

mod recorded;
mod rules;
mod shard;
mod stored;
mod story;
mod words;
mod workload;

use eraft_base::limits::Lowered;
use eraft_base::mutants::Mutants;

use crate::core::dice::Dice;
use crate::core::replay::{self, Replayed, violation_of};
use crate::core::{Options, quiet, seeds};
use crate::oracles::Violation;
use crate::scope::Scope;
use crate::shards::Broken;
use crate::shards::violation;
use crate::shards::words::Party;
use crate::statement;
use shard::Shard;
use workload::Generator;
pub(crate) use workload::{Setup, Step};

/// The name of this scheduler.
pub(crate) const NAME: &str = "transactions";

/// The number of steps in a run, before it settles.
pub(crate) const STEPS: usize = 60;

/// What some runs have done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// The applied log entries.
    pub entries: u64,
    /// The transactions that were prepared.
    pub prepares: u64,
}

impl seeds::Tally for Counts {
    fn add(&mut self, other: &Self) {
        self.entries += other.entries;
        self.prepares += other.prepares;
    }

    fn of_steps(entries: u64) -> Self {
        Self { entries, prepares: 0 }
    }
}

/// Runs seeds until one fails or a bound is reached.
pub(crate) fn run(options: &Options, scope: Scope) -> seeds::Searched<Counts> {
    seeds::search(options, scope, |seed| run_seed(seed, options.mutants))
}

pub(crate) fn run_seed(seed: u64, mutants: Mutants) -> (Counts, Option<Violation>) {
    seeds::caught((NAME, seed, mutants), || match check_seed(seed, mutants) {
        Ok(counts) => (counts, Ok(())),
        Err(broken) => (Counts::default(), Err(violation(broken))),
    })
}

fn check_seed(seed: u64, mutants: Mutants) -> Result<Counts, Broken> {
    let mut dice = Dice::new(seed);
    explore(Setup::sample(&mut dice), mutants, &mut dice, &mut Vec::new()).map_err(of_shard)
}

fn of_shard((oracle, predicate): Broken) -> Broken {
    (oracle, statement!("the {shard} {predicate}", shard = Party(story::SHARD), predicate))
}

/// Takes random steps that fit the shard's state, and records them in `steps`.
fn explore(setup: Setup, mutants: Mutants, dice: &mut Dice, steps: &mut Vec<Step>) -> Result<Counts, Broken> {
    let _limits = Lowered::new(|_| setup.limit);
    let mut shard = Shard::new(setup, mutants)?;
    let mut generator = Generator::new(dice);
    for number in 0..=STEPS {
        steps.push(if number < STEPS { generator.step(shard.targets()) } else { Step::Settle });
        shard.take(&steps[number])?;
    }
    Ok(shard.counts)
}

/// The setup and the steps of `seed`, up to its violation.
pub(crate) fn record(seed: u64, mutants: Mutants) -> (Setup, Vec<replay::Step<Step>>) {
    let mut dice = Dice::new(seed);
    let setup = Setup::sample(&mut dice);
    let mut steps = Vec::new();
    // A replay of the steps finds the violation again.
    let _ = quiet::catch(|| explore(setup, mutants, &mut dice, &mut steps));
    (setup, (1..).zip(steps).map(|(id, action)| replay::Step { id, action, message: None }).collect())
}

/// Takes `steps` until an oracle fails.
pub(crate) fn replay(
    setup: Setup,
    steps: &[replay::Step<Step>],
    mutants: Mutants,
    narrates: bool,
) -> Replayed<Step> {
    let _limits = Lowered::new(|_| setup.limit);
    let mut shard = None;
    let mut taken = Vec::new();
    let violation = violation_of(|| {
        let blame = |broken| violation(of_shard(broken));
        let shard = shard.insert(Shard::new(setup, mutants).map_err(blame)?);
        shard.story = narrates.then(|| story::begin(&setup));
        steps.iter().try_for_each(|step| {
            taken.push(step.clone());
            shard.take(&step.action).map_err(blame)
        })
    });
    Replayed { steps: taken, skipped: Vec::new(), violation, story: shard.and_then(|shard| shard.story) }
}

#[cfg(test)]
mod tests {
    use eraft_base::mutants::MutantId;

    use super::*;
    use crate::counterexample::Counterexample;
    use crate::shards::words::assert_readable;

    #[test]
    fn transaction_scheduler_passes_correct_code() {
        assert_eq!((0..100).find_map(|seed| run_seed(seed, Mutants::default()).1), None);
    }

    #[test]
    fn recorded_steps_survive_an_artifact() {
        for seed in 0..50 {
            let recorded = Counterexample::of_transaction_seed(seed, Mutants::default());
            let read: Counterexample =
                serde_json::from_str(&serde_json::to_string(&recorded).unwrap()).unwrap();
            assert_eq!((read.check(), read.steps()), (Ok(()), STEPS + 1));
            assert_eq!(read, recorded);
        }
    }

    #[test]
    fn violation_after_the_last_generated_step_is_shrunk_and_narrated() {
        let mutants = Mutants::with(MutantId::WatchProgressOvertakes);
        let (seed, found) = (0..1_000).find_map(|seed| Some((seed, run_seed(seed, mutants).1?))).unwrap();
        let recorded = Counterexample::of_transaction_seed(seed, mutants);
        assert_eq!(recorded.replay(mutants).violation.as_ref(), Some(&found));
        // Earlier releases stored only the seed.
        let old = format!(r#"{{"seed":{{"scheduler":"transactions","seed":{seed}}}}}"#);
        for whole in [recorded, serde_json::from_str(&old).unwrap()] {
            let go_on = |_, _| std::ops::ControlFlow::Continue(());
            let small = whole.shrink(mutants, &found.fingerprint, &go_on).unwrap().counterexample;
            assert!((2..8).contains(&small.steps()), "{small:?}");
            let story = small.replay(mutants).story;
            let last = story.lines.last().unwrap();
            assert_eq!(last.text, Step::Poll.to_string());
            assert!(last.effects[0].starts_with("the watch of") && !story.messages.is_empty(), "{last:?}");
            assert_eq!(small.replay(Mutants::default()).violation, None);
        }
    }

    #[test]
    fn check_rejects_steps_that_the_oracles_cannot_judge() {
        let unknown = Step::Acquire { key: "z".to_owned(), lease: 1 };
        for step in [unknown, Step::Wait(u64::MAX), Step::Settle] {
            assert!(step.check(false).is_err(), "{step}");
        }
    }

    #[test]
    fn transaction_scheduler_detects_mutants() {
        for (mutant, oracle) in [
            (MutantId::TxnCommitRemovedEarly, "txn.serializable"),
            (MutantId::LeaseDeposedLeaderClock, "lease.not_early"),
            (MutantId::LeaseCleanupMissesKey, "lease.expires"),
            (MutantId::LeaseLastWaiterFirst, "txn.fairness"),
            (MutantId::WatchTrimDropsEvent, "watch.events"),
        ] {
            let found = (0..1_000).find_map(|seed| check_seed(seed, Mutants::with(mutant)).err());
            let (found, statement) = found.unwrap_or_else(|| panic!("{mutant:?} is not detected"));
            assert_eq!(found, oracle, "{mutant:?}: {statement}");
            assert_readable(&statement);
        }
    }
}
