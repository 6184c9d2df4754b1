//! Verifies a linearization (a *witness*) in linear time.
//!
//! The verifier shares no code with the search, and uses only the model's steps and keys and the history's
//! event order. For each partition, it requires that every completed operation appears exactly once and every
//! other at most once, that the order respects real time, and that the model allows every result.

use std::collections::BTreeSet;

use crate::history::History;
use crate::model::Model;

/// The reason a witness is invalid. Operations are identified by their zero-based index in the history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// The index is out of range.
    #[error("operation {0} does not exist")]
    Absent(usize),
    /// The operation appears more than once.
    #[error("operation {0} appears twice in the witness")]
    Twice(usize),
    /// The operation completed but does not appear in any order.
    #[error("operation {0} completed, but is missing from the witness")]
    Missing(usize),
    /// The operation appears in the order of a different partition.
    #[error("operation {0} is listed under the wrong partition")]
    Partition(usize),
    /// The operation returned before an operation that precedes it in the order was invoked.
    #[error("operation {0} is ordered after an operation that was invoked after it returned")]
    RealTime(usize),
    /// The model does not allow the operation's result at its position.
    #[error("operation {0} has a result that is impossible at its position in the witness")]
    Illegal(usize),
}

/// Checks that `orders`, one for each partition, prove `history` linearizable.
pub fn verify<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    orders: &[Vec<usize>],
) -> Result<(), Flaw> {
    let mut seen = vec![false; history.operations.len()];
    let mut keys = BTreeSet::new();
    for order in orders.iter().filter(|order| !order.is_empty()) {
        let mut state = model.init();
        let mut invoked_last = 0;
        let mut own_keys = BTreeSet::new();
        for number in order {
            let operation = history.operations.get(*number).ok_or(Flaw::Absent(*number))?;
            if std::mem::replace(&mut seen[*number], true) {
                return Err(Flaw::Twice(*number));
            }
            let key = model.key(&operation.op);
            // Different keys share an order only if it is the order of everything.
            if own_keys.insert(key.clone()) && (!keys.insert(key) || own_keys.len() > 1 && orders.len() > 1) {
                return Err(Flaw::Partition(*number));
            }
            if operation.returned().is_some_and(|returned| returned.event < invoked_last) {
                return Err(Flaw::RealTime(*number));
            }
            invoked_last = invoked_last.max(operation.invoked.event);
            if !model.apply(&mut state, &operation.op, operation.ret()) {
                return Err(Flaw::Illegal(*number));
            }
        }
    }
    if keys.contains(&None) && orders.iter().filter(|order| !order.is_empty()).count() > 1 {
        return Err(Flaw::Partition(0));
    }
    let missing =
        (0..seen.len()).find(|number| !seen[*number] && history.operations[*number].ret().is_some());
    missing.map_or(Ok(()), |number| Err(Flaw::Missing(number)))
}
