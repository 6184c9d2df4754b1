//! One interface to the three random schedulers, for the commands and the counterexamples that work with any of them.

use std::collections::BTreeMap;

use eraft_base::mutants::Mutants;
use serde::{Deserialize, Serialize};

use crate::core::seeds::Searched;
use crate::core::{self, CoreViolation, Options, Verdict};
use crate::oracles::Violation;
use crate::scope::Scope;
use crate::shards;
use crate::transactions;

/// A random scheduler over pure code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scheduler {
    /// The Raft core.
    Raft,
    /// The state machines of the controllers and the shard groups.
    Shard,
    /// The transactions, leases and watches of one shard.
    Transactions,
}

/// The result of a search, which ends at its first violation.
#[derive(Debug, PartialEq)]
#[non_exhaustive]
pub struct Search {
    /// The number of seeds that ran.
    pub schedules: u64,
    /// Those that ended where an oracle out of scope failed. If all did, the verdict is undecided.
    pub ended_early: u64,
    /// The scheduler's most telling events, by name.
    pub counts: [(&'static str, u64); 2],
    /// The verdict.
    pub verdict: Verdict,
    /// The first violation.
    pub violation: Option<CoreViolation>,
}

/// Describes the schedules that have ended early, if there are any.
pub fn early_endings(ended_early: u64, schedules: u64) -> Option<String> {
    let advice = if ended_early == schedules {
        "; none has finished, so run more seeds or change the oracle"
    } else {
        ""
    };
    (ended_early > 0)
        .then(|| format!("{ended_early} of {schedules} schedules, where a skipped oracle failed{advice}"))
}

impl Scheduler {
    /// All schedulers.
    pub const ALL: [Self; 3] = [Self::Raft, Self::Shard, Self::Transactions];

    /// The name in commands and artifacts.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raft => core::NAME,
            Self::Shard => shards::NAME,
            Self::Transactions => transactions::NAME,
        }
    }

    /// Runs seeds until one fails or a bound of `options` is reached.
    pub fn search(self, options: &Options, scope: Scope) -> Search {
        match self {
            Self::Raft => {
                let report = core::run_within(options, scope);
                let counts = [("elections", report.elections), ("commits", report.commits)];
                Search {
                    schedules: report.seeds,
                    ended_early: report.ended_early,
                    counts,
                    verdict: report.verdict,
                    violation: report.violation,
                }
            }
            Self::Shard => {
                let report = shards::run_within(options, scope);
                let counts =
                    [("migrations", report.counts["arrived"]), ("configs", report.counts["configs"])];
                Search {
                    schedules: report.seeds,
                    ended_early: report.ended_early,
                    counts,
                    verdict: report.verdict,
                    violation: report.violation,
                }
            }
            Self::Transactions => {
                let searched = transactions::run(options, scope);
                let verdict = searched.verdict(&BTreeMap::new());
                let Searched { seeds, ended_early, total, violation, .. } = searched;
                let counts = [("entries", total.entries), ("prepares", total.prepares)];
                Search { schedules: seeds, ended_early, counts, verdict, violation }
            }
        }
    }

    /// The number of schedules behind a quick verdict. Each takes a few CPU seconds.
    pub fn quick_schedules(self) -> u64 {
        match self {
            Self::Raft => 6_000,
            Self::Shard => 400,
            Self::Transactions => 3_000,
        }
    }

    /// Runs one seed as a search does.
    pub(crate) fn run_seed(self, seed: u64, mutants: Mutants, scope: Scope) -> Option<Violation> {
        let options = Options { mutants, ..Options::default() };
        match self {
            Self::Raft => core::run_seed(seed, &options, scope).1,
            Self::Shard => shards::run_seed(seed, &options, scope).1,
            Self::Transactions => transactions::run_seed(seed, mutants).1,
        }
    }
}
