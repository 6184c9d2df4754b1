//! The optional checks of a run, for [`Sim::check`](crate::Sim::check).
//!
//! Every run also checks linearizability if the workload has a model, agreement on the entries that nodes report as decided,
//! `always!` assertions and panics.

use std::time::Duration;

use eraft_checker::transactions::Consistency;

/// The optional oracles of a test.
#[derive(Clone, Debug)]
pub(crate) struct Checks {
    pub recovery: Option<Duration>,
    /// Whether some runs keep a minority down while recovery is checked.
    pub tolerates_minority: bool,
    pub convergence: Option<Duration>,
    /// The number of nodes on which a decided entry must be durable. `Some(None)` stands for a majority.
    pub durable_copies: Option<Option<usize>>,
    pub messages_per_second_max: u64,
    /// The model that transactions must satisfy, in place of their workload's.
    pub consistency: Option<Consistency>,
}

impl Default for Checks {
    fn default() -> Self {
        let (recovery, tolerates_minority, convergence, durable_copies, consistency) = Default::default();
        let messages_per_second_max = 100_000;
        Self {
            recovery,
            tolerates_minority,
            convergence,
            durable_copies,
            messages_per_second_max,
            consistency,
        }
    }
}

/// A check with its limit.
#[derive(Clone, Copy, Debug)]
pub struct Oracle(Kind);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Recovery(Duration),
    RecoveryWithMinorityDown(Duration),
    Convergence(Duration),
    Durability(Option<usize>),
    Messages(u64),
}

impl Oracle {
    pub(crate) fn enable(self, checks: &mut Checks) {
        match self.0 {
            Kind::Recovery(limit) => checks.recovery = Some(limit),
            Kind::RecoveryWithMinorityDown(limit) => {
                (checks.recovery, checks.tolerates_minority) = (Some(limit), true)
            }
            Kind::Durability(copies) => checks.durable_copies = Some(copies),
            Kind::Convergence(limit) => checks.convergence = Some(limit),
            Kind::Messages(limit) => checks.messages_per_second_max = limit,
        }
    }
}

/// Requires that operations succeed again this long after the faults have ended.
///
/// At that time, clients send a burst of operations to random nodes. A rejected operation is sent again, to the next node,
/// until `limit` has passed once more. With [`Sim::retries`](crate::Sim::retries), so is one that gets no answer.
pub fn recovers_within(limit: Duration) -> Oracle {
    Oracle(Kind::Recovery(limit))
}

/// Like [`recovers_within`], but in a third of the runs a minority of the members stays down or partitioned to the end.
///
/// Only one node stays down in a run with [actions](crate::Sim::actions), which must therefore keep at least three voters.
pub fn recovers_with_minority_down(limit: Duration) -> Oracle {
    Oracle(Kind::RecoveryWithMinorityDown(limit))
}

/// Requires that each [decided](crate::Out::decided) entry is [stored](crate::Out::stored) on a majority of the initial
/// members' number, from its decision to the end of the run.
pub fn durable_on_majority() -> Oracle {
    Oracle(Kind::Durability(None))
}

/// Like [`durable_on_majority`], with a fixed number of nodes. Use the smallest quorum if the membership changes.
pub fn durable_on(nodes: usize) -> Oracle {
    Oracle(Kind::Durability(Some(nodes)))
}

/// Requires that all nodes report the same [state](crate::Out::state) this long after the faults have ended. No operation
/// starts in between.
pub fn converges_within(limit: Duration) -> Oracle {
    Oracle(Kind::Convergence(limit))
}

/// Requires that no node sends more than `limit` messages in one second. The default is 100,000.
pub fn messages_per_second_at_most(limit: u64) -> Oracle {
    Oracle(Kind::Messages(limit))
}
