//! Search budgets. Steps and memory are counted rather than measured, so the same history and budget always
//! give the same result. Only the deadline depends on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytesize::ByteSize;

use crate::report::{Limit, counted};

/// The clock is read once in this many calls, or steps: some calls account for many.
const CLOCK_PERIOD: u64 = 1024;

/// Selects which algorithms may be used. Tests check that the verdict does not depend on the choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Engine {
    /// All algorithms, cheapest first.
    #[default]
    Portfolio,
    /// Only the general search, without the fast paths.
    Search,
    /// Only the frontier search.
    Breadth,
    /// Only the depth-first search.
    Depth,
    /// Only the heuristic search for likely orders, starting as if this many attempts had failed. It cannot
    /// find violations.
    Likely(u32),
}

/// Why a search gave up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exhausted {
    Steps(u64),
    Memory(usize),
    Time,
    Open {
        open_max: usize,
    },
    /// It follows likely orders only, and none of them explains everything.
    Likely,
    /// Another search of the same partition has decided it.
    Decided,
}

impl Exhausted {
    pub(crate) fn limit(self) -> Option<Limit> {
        match self {
            Exhausted::Steps(_) => Some(Limit::Steps),
            Exhausted::Memory(_) => Some(Limit::Memory),
            Exhausted::Time => Some(Limit::Time),
            Exhausted::Open { .. } => Some(Limit::Pending),
            Exhausted::Likely | Exhausted::Decided => None,
        }
    }
}

impl std::fmt::Display for Exhausted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Exhausted::Steps(steps_max) => {
                write!(f, "the step limit of {} was reached", counted(*steps_max, "step"))
            }
            Exhausted::Memory(bytes_max) => {
                write!(f, "the memory limit of {} was reached", ByteSize(*bytes_max as u64))
            }
            Exhausted::Time => f.write_str("the timeout expired"),
            Exhausted::Open { open_max } => {
                write!(f, "more than {open_max} operations are pending at the same time")
            }
            Exhausted::Likely => f.write_str("the heuristic search found no linearization"),
            Exhausted::Decided => f.write_str("another search finished first"),
        }
    }
}

/// What is wanted for a partition. Each value includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wanted {
    Verdict,
    /// The reason why it is a violation.
    Reason,
    /// The order that explains it.
    Order,
}

pub(crate) struct Budget {
    pub(crate) steps: u64,
    pub(crate) steps_max: u64,
    pub(crate) memory_bytes_max: usize,
    pub(crate) deadline: Option<Instant>,
    /// Whether violations are confirmed without hints.
    pub(crate) confirm: bool,
    /// What is wanted. The search does no work for anything else.
    pub(crate) wanted: Wanted,
    pub(crate) engine: Engine,
    /// What another thread sets when the answer is not needed any more.
    pub(crate) is_over: Option<Arc<AtomicBool>>,
    /// The step count at which the search yields to another search.
    pub(crate) pause_at: u64,
    /// The memory of a search that is paused.
    pub(crate) waiting_bytes: usize,
    /// The calls until the clock is read next, and at how many steps it is read in any case.
    calls_left: u64,
    clock_at: u64,
}

impl Budget {
    pub(crate) fn new(steps_max: u64, memory_bytes_max: usize, deadline: Option<Instant>) -> Budget {
        Budget {
            steps: 0,
            steps_max,
            memory_bytes_max,
            deadline,
            confirm: false,
            wanted: Wanted::Order,
            engine: Engine::Portfolio,
            is_over: None,
            pause_at: u64::MAX,
            waiting_bytes: 0,
            calls_left: 0,
            clock_at: 0,
        }
    }

    /// The same budget, with nothing spent.
    pub(crate) fn again(&self) -> Budget {
        Budget::new(self.steps_max, self.memory_bytes_max, self.deadline)
    }

    /// Accounts for `steps` more, with `bytes` of memory in use.
    pub(crate) fn spend(&mut self, steps: u64, bytes: usize) -> Result<(), Exhausted> {
        self.steps += steps;
        if self.steps > self.steps_max {
            return Err(Exhausted::Steps(self.steps_max));
        }
        if bytes.saturating_add(self.waiting_bytes) > self.memory_bytes_max {
            return Err(Exhausted::Memory(self.memory_bytes_max));
        }
        if self.calls_left > 0 && self.steps < self.clock_at {
            self.calls_left -= 1;
            return Ok(());
        }
        (self.calls_left, self.clock_at) = (CLOCK_PERIOD, self.steps.saturating_add(CLOCK_PERIOD));
        if self.is_over.as_ref().is_some_and(|is_over| is_over.load(Ordering::Relaxed)) {
            return Err(Exhausted::Decided);
        }
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if is_late { Err(Exhausted::Time) } else { Ok(()) }
    }

    /// Whether it is another search's turn.
    pub(crate) fn is_others_turn(&self) -> bool {
        self.steps >= self.pause_at
    }
}
