//! Phrases that the messages of all checks share.

use eraft_machine::shardkv::TenureId;

use super::{Mention, Statement};
use crate::statement;

/// A number with its noun: `1 write`, `2 writes`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    eraft_testbed_core::plural::count(number as u64, noun)
}

/// `a, b and c`, or `empty` if there are no `items`.
pub(crate) fn list<T: Mention>(items: impl IntoIterator<Item = T>, empty: &str) -> Statement {
    let items = Vec::from_iter(items);
    if items.is_empty() { empty.into() } else { statement!("{items}", items) }
}

/// `g2 (owner from config 3)`.
pub(crate) fn owner(period: impl Into<TenureId>) -> Statement {
    let TenureId { group, epoch } = period.into();
    statement!("{group} (owner from config {epoch})", group, epoch)
}
