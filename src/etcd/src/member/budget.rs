//! Finds out whether work on the state is small enough for the replica's event loop, by trying it.

use std::borrow::Cow;
use std::cell::Cell;

use eraft_machine::view::{KeyRange, PageLimit, Pair, View, ViewError};

/// The cost of looking up a record, in bytes that could be copied in that time.
const RECORD_COST: usize = 2 << 10;

/// A view that fails once its budget is spent.
struct Budgeted<'a> {
    view: &'a dyn View,
    /// `None` after the failure.
    left: Cell<Option<usize>>,
}

impl Budgeted<'_> {
    /// The read that spends the budget still succeeds, so that a get of one large value needs no copy of the state.
    fn spend<T>(&self, read: impl FnOnce() -> Viewed<T>, cost: impl FnOnce(&T) -> usize) -> Viewed<T> {
        let Some(left) = self.left.take().filter(|left| *left > 0) else {
            return Err(ViewError("the read is too large for the event loop".to_owned()));
        };
        let result = read();
        self.left.set(Some(left.saturating_sub(result.as_ref().map_or(0, cost))));
        result
    }
}

type Viewed<T> = std::result::Result<T, ViewError>;

impl View for Budgeted<'_> {
    fn get(&self, key: &[u8]) -> Viewed<Option<Vec<u8>>> {
        self.spend(|| self.view.get(key), |value| RECORD_COST + value.as_ref().map_or(0, Vec::len))
    }

    fn peek(&self, key: &[u8]) -> Viewed<Option<Cow<'_, [u8]>>> {
        self.spend(|| self.view.peek(key), |value| RECORD_COST + value.as_deref().map_or(0, <[u8]>::len))
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Viewed<Vec<Pair>> {
        let size = |page: &Vec<Pair>| {
            page.iter().map(|(key, value)| RECORD_COST / 8 + key.len() + value.len()).sum::<usize>()
        };
        self.spend(|| self.view.page(range, limit), |page| 4 * RECORD_COST + size(page))
    }
}

/// Runs `work`, which must stop at a read error. Returns `None` if it has tried to read more than `budget` bytes.
pub fn within<T>(view: &dyn View, budget: usize, work: impl FnOnce(&dyn View) -> T) -> Option<T> {
    let view = Budgeted { view, left: Cell::new(Some(budget)) };
    let result = work(&view);
    view.left.get().map(|_| result)
}
