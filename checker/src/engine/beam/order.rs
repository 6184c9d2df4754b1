//! The candidate orders of the beam search, and the operations they consist of.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::engine::states::{KindId, StateId};
use crate::engine::trail::StepId;

/// An operation that returned.
pub(super) struct Known {
    pub(super) place: u32,
    pub(super) kind: KindId,
    pub(super) invoked: usize,
    pub(super) returned: usize,
    pub(super) is_read: bool,
    /// Whether it is legal everywhere, so that a blind write hides it.
    pub(super) is_hideable: bool,
}

/// Equal operations of unknown outcome.
pub(super) struct Pool {
    pub(super) kind: KindId,
    /// The event of each invocation, and its place.
    pub(super) offers: Vec<(usize, u32)>,
}

/// An order.
#[derive(Clone)]
pub(super) struct Config {
    pub(super) state: StateId,
    /// The first of the known operations that has not been looked at.
    pub(super) next: usize,
    pub(super) open: Vec<u32>,
    pub(super) reads: Vec<u32>,
    /// What has a place right before a blind write that hides it, and may be given another one.
    pub(super) free: Vec<u32>,
    /// The first return of what has no place.
    pub(super) first_return: usize,
    /// How many of each pool have a place.
    pub(super) used: Arc<Vec<u32>>,
    pub(super) cost: u32,
    /// The last invocation of what has a place. What returned before cannot be placed any more.
    pub(super) last: usize,
    /// How unlikely it is that the open operations have no place by then.
    pub(super) late: u32,
    pub(super) trail: StepId,
}

impl Config {
    /// How many of the operations that returned have a place.
    pub(super) fn level(&self) -> usize {
        self.next - self.open.len() - self.reads.len()
    }

    pub(super) fn rank(&self) -> (u32, usize) {
        (self.cost + self.late, self.reads.len())
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Config>()
            + (self.open.len() + self.reads.len() + self.free.len() + self.used.len()) * size_of::<u32>()
    }
}

/// An order as what comes behind it sees it: two that lead to the same state and have the same left to place are equal.
pub(super) struct Leading(pub(super) Arc<Config>);

impl Leading {
    fn left(&self) -> (StateId, &[u32], &[u32]) {
        (self.0.state, &self.0.open, &self.0.reads)
    }
}

impl PartialEq for Leading {
    fn eq(&self, other: &Leading) -> bool {
        self.left() == other.left()
    }
}

impl Eq for Leading {}

impl Hash for Leading {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.left().hash(state);
    }
}

/// What comes behind an order.
#[derive(Clone, Copy)]
pub(super) enum Change {
    /// The known operation with this number.
    Known(u32),
    /// The free operation with this number gets a place where it can be seen.
    Free(u32),
    /// The next operation of a pool.
    Unknown(usize),
    /// Nothing.
    Nothing,
}

/// A candidate for extension. Most are never selected, so they are materialized lazily.
#[derive(Clone)]
pub(super) struct Next {
    pub(super) before: Arc<Config>,
    pub(super) change: Change,
    pub(super) state: StateId,
    pub(super) rank: (u32, usize),
}

impl Next {
    /// An order that is made.
    pub(super) fn whole(config: Arc<Config>) -> Next {
        Next { change: Change::Nothing, state: config.state, rank: config.rank(), before: config }
    }
}

/// Orders by level.
pub(super) type Levels = BTreeMap<usize, Vec<Next>>;

/// How many orders there are.
pub(super) fn count(levels: &Levels) -> usize {
    levels.values().map(Vec::len).sum()
}
