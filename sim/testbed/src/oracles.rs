//! The optional checks of a run, for [`Sim::check`](crate::Sim::check).
//!
//! Every run also checks linearizability if the workload has a model, agreement on the entries that nodes report as decided,
//! `always!` assertions and panics.

use std::time::Duration;

use crate::config::Config;

/// A check with its limit.
#[derive(Clone, Copy, Debug)]
pub struct Oracle(Kind);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Recovery(Duration),
    Convergence(Duration),
    Messages(u64),
}

impl Oracle {
    pub(crate) fn enable(self, config: &mut Config) {
        match self.0 {
            Kind::Recovery(limit) => config.recovery = Some(limit),
            Kind::Convergence(limit) => config.convergence = Some(limit),
            Kind::Messages(limit) => config.messages_per_second_max = limit,
        }
    }
}

/// Requires that operations succeed again this long after the faults have ended.
///
/// At that time, clients send a burst of operations to random nodes. Each must be answered within its timeout. If only some
/// nodes serve requests, enable [`Sim::retries`](crate::Sim::retries).
pub fn recovers_within(limit: Duration) -> Oracle {
    Oracle(Kind::Recovery(limit))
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
