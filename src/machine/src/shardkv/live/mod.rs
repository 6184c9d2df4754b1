//! Live migration: the source serves a shard while the next owner copies it, and freezes it only for the last changes.
//!
//! The first pull starts a **journal** at the source, which records the keys that change (`journal.rs`). The next owner
//! copies all keys, and then the changed ones in rounds. Once few changes are left, its pull freezes the shard
//! (`source.rs`). Its progress is a [cursor](pb::CopyCursor), which takes the place of the last inserted key in
//! [`Stage::Pulling`](super::Stage::Pulling), so tasks and requests are the same as in a frozen copy (`receive.rs`).
//!
//! ```text
//!   Bulk ──▶ Changes ◀──▶ Cutover ──▶ last chunk
//!    ▲          │ the journal has dropped changes, or the checksum differs
//!    └─ Clear ◀─┘
//! ```
//!
//! Invariants:
//! - each key that the cursor has passed either equals the source's, or has a journal entry after the cursor's `change`.
//!   Values, deletions and session records are treated alike;
//! - a chunk is inserted only at the cursor for which it was read, and only a replica whose journal has reached that
//!   cursor reads one;
//! - the last chunk comes from frozen data, and the whole copy must match the checksum of that data. A defect in the
//!   journal can therefore delay a migration, but cannot change the shard;
//! - a pull freezes the shard only if the remaining changes fit into one small chunk;
//! - the journal has at most a fixed number of entries more than the shard has keys.

mod journal;
mod receive;
mod source;
#[cfg(test)]
mod tests;

use prost::Message as _;

use eraft_messages::shardkv as pb;

pub(super) use journal::Journal;
pub(super) use source::{Request, needed};

/// The position from which a pull starts a live copy, and the prefix of all cursors. No key of a shard begins with it.
pub const LIVE_START: &[u8] = &[u8::MAX, 1];

/// A pull that starts here returns only the size of the shard, and does not freeze it.
pub const SIZE_ONLY: &[u8] = &[u8::MAX, 2];

/// Decodes the position of a pull. Returns `None` unless it is the cursor of a live copy.
pub fn decode_cursor(after: &[u8]) -> Option<pb::CopyCursor> {
    pb::CopyCursor::decode(after.strip_prefix(LIVE_START)?).ok()
}

/// Encodes `cursor` as the position of a pull.
pub fn encode_cursor(cursor: &pb::CopyCursor) -> Vec<u8> {
    [LIVE_START, &cursor.encode_to_vec()].concat()
}

/// Returns the cursor in `after` if the copy has to be deleted before it restarts.
pub(super) fn clearing(after: &[u8]) -> Option<pb::CopyCursor> {
    decode_cursor(after).filter(|cursor| cursor.phase() == pb::CopyPhase::Clear)
}

/// The cursor with which an invalid copy starts over.
fn restarted(cursor: &pb::CopyCursor, is_overflow: bool) -> pb::CopyCursor {
    pb::CopyCursor {
        phase: pb::CopyPhase::Clear.into(),
        restarts: cursor.restarts.saturating_add(1),
        overflows: cursor.overflows.saturating_add(is_overflow.into()),
        ..pb::CopyCursor::default()
    }
}
