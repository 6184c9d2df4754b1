//! Passes the cases of a guided search to the threads that run them.
//!
//! The case at a position depends only on the results that are at least [`LAG`] positions earlier. A campaign is therefore
//! the same with any number of jobs.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, PoisonError};

use eraft_testbed_core::Case;

use crate::lock::lock;
use crate::plan::Plan;

/// The first runs of a campaign are random, and at most this many run at a time.
pub(super) const LAG: u64 = 64;

/// A case, or `None` for the plan of the position's seed.
type Proposal = Option<Case<Plan>>;

#[derive(Default)]
pub(super) struct Proposals {
    /// The proposals that have not been taken, and whether the campaign is over.
    state: Mutex<(BTreeMap<u64, Proposal>, bool)>,
    changed: Condvar,
}

impl Proposals {
    pub fn put(&self, position: u64, proposal: Proposal) {
        lock(&self.state).0.insert(position, proposal);
        self.changed.notify_all();
    }

    pub fn close(&self) {
        lock(&self.state).1 = true;
        self.changed.notify_all();
    }

    /// Waits for the proposal for a position. Returns `None` if the campaign ends first.
    pub fn take(&self, position: u64) -> Option<Proposal> {
        if position < LAG {
            return Some(None);
        }
        let state = self
            .changed
            .wait_while(lock(&self.state), |(ready, is_over)| !*is_over && !ready.contains_key(&position));
        state.unwrap_or_else(PoisonError::into_inner).0.remove(&position)
    }
}
