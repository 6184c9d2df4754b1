//! Contract drills: short, seeded tests of the client library and of the state machines in isolation.
//!
//! A cluster rarely gives a client a particular sequence of replies, and its services reject most invalid commands before they
//! reach a state machine. The drills produce these inputs directly, so that every run reaches every rule. They start after
//! the clients of the workload have finished, and do not use the run's nodes.

/// Returns an error with the given message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

mod client;
mod machines;

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;

use eraft::env::random::Draw;

use super::World;
use crate::observer::calls::violation;
use crate::scenario::FaultKind;

/// The result of a drill. The error describes the violation.
type Checked<T = ()> = Result<T, String>;

impl World {
    /// Runs the drills that the plan asks for.
    pub(super) async fn run_contract_drills(self: &Arc<Self>) {
        let is_planned = |kind| self.plan.faults.iter().any(|fault| fault.kind() == kind);
        if is_planned(FaultKind::ClientCommands) {
            self.drill_machines();
        }
        if is_planned(FaultKind::ClientContract) {
            Box::pin(self.drill_client()).await;
        }
    }

    /// Counts the drill `name` as a check of `oracle`, and reports its violation.
    fn report_drill(&self, oracle: &'static str, name: &str, result: Checked) {
        self.watcher.note("world", "drill", name);
        self.judged(oracle, 1);
        if let Err(reason) = result
            && self.watcher.checks(oracle)
        {
            let mut violation = violation(oracle, format!("{name}: {reason}"));
            violation.fingerprint = format!("{oracle}: {name}");
            self.watcher.violate(violation);
        }
    }
}

fn same<T: PartialEq + Debug>(what: &str, actual: T, expected: T) -> Checked {
    ensure!(actual == expected, "{what}: expected {expected:?}, but got {actual:?}");
    Ok(())
}

fn within<T: PartialOrd + Debug>(what: &str, actual: T, expected: RangeInclusive<T>) -> Checked {
    ensure!(expected.contains(&actual), "{what}: expected {expected:?}, but got {actual:?}");
    Ok(())
}

/// Adds the description of a drill's case to its error.
fn in_case<T>(case: impl Debug, result: Checked<T>) -> Checked<T> {
    result.map_err(|reason| format!("in the case {case:?}, {reason}"))
}

/// Random choices that drills often need.
trait Choose {
    fn one_of<T: Clone>(&mut self, items: &[T]) -> T;
    fn count(&mut self, range: RangeInclusive<usize>) -> usize;
}

impl Choose for Draw {
    fn one_of<T: Clone>(&mut self, items: &[T]) -> T {
        self.pick(items).expect("there are items").clone()
    }

    fn count(&mut self, range: RangeInclusive<usize>) -> usize {
        self.between(*range.start() as u64, *range.end() as u64) as usize
    }
}
