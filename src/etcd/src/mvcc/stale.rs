//! Finds the records that have returned after their deletion, by comparing them with the rest of the state.
//!
//! Other records that return are harmless. A lease expires again, and nothing reads the history below the floor.

use std::collections::BTreeSet;

use super::layout::{self, Span};
use super::views::Cursor;
use crate::proto::internal::Stamp;
use eraft_machine::view::{KeyRange, View, ViewError};

/// Returns the stored keys of the versions and attachments that must not exist.
pub fn stale_records(view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError> {
    let lacks_value = |stamp: &Stamp| view.peek(&layout::event(stamp.event())).map(|event| event.is_none());
    let mut stale = BTreeSet::new();

    // Until a compaction, the history shows that a version was deleted. Afterwards, the version's value is missing.
    let mut history = Cursor::new(view, Span::ALL.history());
    while let Some((stored, value)) = history.next()? {
        let (key, replaced_at) = layout::split_history(&stored)?;
        let live = layout::live(&key);
        if layout::get::<Stamp>(view, &live)?.is_some_and(|stamp| stamp.mod_revision < replaced_at) {
            stale.insert(live);
        }
        if lacks_value(&layout::decode(&stored, &value[..])?)? {
            stale.insert(stored);
        }
    }
    let mut live = Cursor::new(view, Span::ALL.live());
    while let Some((stored, value)) = live.next()? {
        if lacks_value(&layout::decode(&stored, &value[..])?)? {
            stale.insert(stored);
        }
    }

    let mut attachments = Cursor::new(view, KeyRange::prefix(layout::ATTACHMENTS));
    while let Some((stored, _)) = attachments.next()? {
        let (lease, key) = layout::split_attachment(&stored)?;
        let live = layout::live(key);
        if stale.contains(&live)
            || layout::get::<Stamp>(view, &live)?.is_none_or(|stamp| stamp.lease != lease)
        {
            stale.insert(stored);
        }
    }
    Ok(stale.into_iter().collect())
}
