//! The result of a search, whichever algorithm runs it.

use super::budget::Exhausted;
use super::states::WrongHint;

/// What the search found.
pub(crate) enum Found {
    /// An order of operations, by place, that explains everything. Free operations are not in it.
    Order(Vec<u32>),
    /// No order explains the return at `event` of the operation at `place`.
    DeadEnd {
        place: u32,
        event: usize,
        /// The orders, of different final states, after which it was tried last.
        orders: Vec<Vec<u32>>,
        /// Whether there were more.
        more: bool,
        /// Whether all that returned before has an order.
        is_first: bool,
    },
}

/// Why there is no answer.
pub(crate) enum Failure {
    /// `returned` operations of the partition had been explained by then.
    Exhausted {
        exhausted: Exhausted,
        returned: usize,
    },
    WrongHint,
}

impl From<WrongHint> for Failure {
    fn from(_: WrongHint) -> Failure {
        Failure::WrongHint
    }
}
