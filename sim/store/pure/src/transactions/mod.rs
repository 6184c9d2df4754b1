//! A random scheduler for the transactions, leases, locks and event histories of one shard.
//!
//! It plays all coordinators, the leader and the other shards, and applies their steps in any order that the protocols allow. A race
//! that needs a pause of seconds in a cluster takes a few entries here. `shard.rs` executes the steps, `rules.rs` checks each
//! entry, and `stored.rs` checks each state. The checks describe a violation as a predicate of the shard.

mod rules;
mod shard;
mod stored;
mod words;
mod workload;

use eraft_base::limits::Lowered;
use eraft_base::mutants::Mutants;

use crate::core::dice::Dice;
use crate::core::{CoreViolation, Options, seeds};
use crate::diagnosis::Breach;
use crate::scope::Scope;
use crate::shards::Broken;
use crate::shards::minimize::first_violation;
use crate::shards::violation;
use crate::shards::words::Party;
use crate::statement;
use shard::Shard;
use workload::{Generator, Setup, Step};

/// The number of steps in a run, before it settles.
const STEPS: usize = 60;

/// What some runs have done.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Counts {
    /// The number of runs.
    pub schedules: u64,
    /// The applied log entries.
    pub entries: u64,
    /// The transactions that were prepared.
    pub prepares: u64,
}

impl seeds::Tally for Counts {
    fn add(&mut self, other: &Self) {
        self.schedules += other.schedules;
        self.entries += other.entries;
        self.prepares += other.prepares;
    }

    fn of_steps(entries: u64) -> Self {
        Self { schedules: 1, entries, prepares: 0 }
    }
}

/// Runs seeds until one fails or a bound is reached. A violation lists a minimized sequence of steps that leads to it.
pub fn run(options: &Options, scope: Scope) -> (Counts, Option<CoreViolation>) {
    let searched = seeds::search(options, scope, |seed| run_seed(seed, options.mutants));
    (searched.total, searched.violation)
}

pub(crate) fn run_seed(seed: u64, mutants: Mutants) -> (Counts, Option<Breach>) {
    seeds::caught(|| match check_seed(seed, mutants) {
        Ok(counts) => (counts, Ok(())),
        Err(broken) => (Counts { schedules: 1, ..Counts::default() }, Err(violation(broken))),
    })
}

fn check_seed(seed: u64, mutants: Mutants) -> Result<Counts, Broken> {
    let mut dice = Dice::new(seed);
    let setup = Setup::sample(&mut dice);
    let _limits = Lowered::new(|_| setup.limit);
    let mut steps = Vec::new();
    explore(setup, mutants, &mut dice, &mut steps).map_err(|broken| {
        let minimized =
            first_violation(steps, &setup, |steps| replay(setup, mutants, steps).map_err(of_shard));
        minimized.err().unwrap_or_else(|| of_shard(broken))
    })
}

fn of_shard((oracle, predicate): Broken) -> Broken {
    (oracle, statement!("the {shard} {predicate}", shard = Party("shard"), predicate))
}

/// Takes random steps that fit the shard's state, and records them in `steps`.
fn explore(setup: Setup, mutants: Mutants, dice: &mut Dice, steps: &mut Vec<Step>) -> Result<Counts, Broken> {
    let mut shard = Shard::new(setup, mutants)?;
    let mut generator = Generator::new(dice);
    for number in 0..STEPS {
        steps.push(generator.step(shard.targets()));
        shard.take(&steps[number])?;
    }
    shard.settle()?;
    Ok(shard.counts)
}

fn replay(setup: Setup, mutants: Mutants, steps: &[Step]) -> Result<(), Broken> {
    let mut shard = Shard::new(setup, mutants)?;
    steps.iter().try_for_each(|step| shard.take(step))?;
    let phase = "the violation occurs after the last step, while prepared transactions finish, watches read and time passes";
    shard.settle().map_err(|(oracle, statement)| (oracle, statement.evidence([phase.to_owned()])))
}

#[cfg(test)]
mod tests {
    use eraft_base::mutants::MutantId;

    use super::*;
    use crate::shards::words::assert_readable;

    #[test]
    fn transaction_scheduler_passes_correct_code() {
        assert_eq!((0..100).find_map(|seed| run_seed(seed, Mutants::default()).1), None);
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
            assert!(statement.diagnosis().generated_inputs.len() > 1, "{mutant:?}: {statement}");
        }
    }
}
