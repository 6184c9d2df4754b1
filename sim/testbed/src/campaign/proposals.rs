//! Passes the cases of a guided search to the threads that run them.
//!
//! The case at a position depends only on the results up to a fixed earlier position. A campaign is therefore the same with any
//! number of jobs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Condvar, Mutex, PoisonError};

use eraft_testbed_core::Case;

use crate::description::config::Config;
use crate::lock::lock;
use crate::plan::Plan;

/// At most this many runs are in progress at a time.
const LAG: u64 = 64;

/// The number of first runs that depend on no result. A campaign on several hosts of programs often has fewer than [`LAG`] runs.
pub(crate) fn first_runs(config: &Config) -> u64 {
    if config.distributed().is_some() { 2 } else { LAG }
}

/// A case, or `None` for the plan of the position's seed.
type Proposal = Option<Case<Plan>>;

pub(crate) struct Proposals {
    first: u64,
    /// The proposals that have not been taken, and whether the campaign is over.
    state: Mutex<(BTreeMap<u64, Proposal>, bool)>,
    changed: Condvar,
}

impl Proposals {
    pub fn new(config: &Config) -> Self {
        Self { first: first_runs(config), state: Mutex::default(), changed: Condvar::new() }
    }

    /// The positions that get their proposals after the result at `position`. Each result lets one more run be in progress, up to [`LAG`].
    pub fn due_after(&self, position: u64) -> Range<u64> {
        let known = |results: u64| results + (self.first + results).min(LAG);
        known(position)..known(position + 1)
    }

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
        let state = self
            .changed
            .wait_while(lock(&self.state), |(ready, is_over)| !*is_over && !ready.contains_key(&position));
        state.unwrap_or_else(PoisonError::into_inner).0.remove(&position)
    }
}
