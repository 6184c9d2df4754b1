//! The keys of the state store.
//!
//! | Key | Value |
//! |---|---|
//! | `m` | [`Meta`] |
//! | `k` key | the [`Stamp`](crate::proto::internal::Stamp) of the key's current version |
//! | `h` escaped key, revision | the stamp of the version that the revision replaced or deleted |
//! | `e` revision, ordinal | the [`Record`] of an event, which has the only copy of the value |
//! | `l` lease | the [`Lease`](crate::proto::internal::Lease) |
//! | `a` lease, key | nothing: the key is attached to the lease |
//! | `n` name | a note about a member |

use bytes::Bytes;
use prost::Message;

use crate::proto::KeyValue;
use crate::proto::internal::{EventId, Meta, Record};
use eraft_machine::view::{KeyRange, View, ViewError};

pub const META: &[u8] = b"m";
pub const LEASES: &[u8] = b"l";
pub const ATTACHMENTS: &[u8] = b"a";

pub fn live(key: &[u8]) -> Vec<u8> {
    [b"k", key].concat()
}

/// Escapes zero bytes, so that a suffix does not change the order of keys.
fn history_bound(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + 11);
    escaped.push(b'h');
    for byte in key {
        escaped.push(*byte);
        escaped.extend((*byte == 0).then_some(u8::MAX));
    }
    escaped
}

pub fn history(key: &[u8], revision: i64) -> Vec<u8> {
    let mut stored = history_bound(key);
    stored.extend([0, 1]);
    stored.extend(revision.to_be_bytes());
    stored
}

/// The inverse of [`history`].
pub fn split_history(stored: &[u8]) -> Result<(Vec<u8>, i64), ViewError> {
    let parts = stored.split_last_chunk().and_then(|(rest, revision)| {
        Some((rest.strip_prefix(b"h")?.strip_suffix(&[0, 1])?, i64::from_be_bytes(*revision)))
    });
    let (escaped, revision) = parts.ok_or_else(|| corrupt(stored, "not a key of the history"))?;
    let unescaped = escaped.iter().enumerate().filter(|(at, _)| *at == 0 || escaped[at - 1] != 0);
    Ok((unescaped.map(|(_, byte)| *byte).collect(), revision))
}

pub fn event(id: EventId) -> Vec<u8> {
    [&b"e"[..], &id.revision.max(0).to_be_bytes(), &id.ordinal.to_be_bytes()].concat()
}

/// The inverse of [`event`].
pub fn event_id(stored: &[u8]) -> Result<EventId, ViewError> {
    let id = stored.get(1..).and_then(|id| id.try_into().ok()).map(u128::from_be_bytes);
    let id = id.ok_or_else(|| corrupt(stored, "not a key of an event"))?;
    Ok(EventId { revision: (id >> 64) as i64, ordinal: id as u64 })
}

pub fn events_from(first: EventId) -> KeyRange {
    KeyRange { start: event(first), ..KeyRange::prefix(b"e") }
}

/// The keys of events and of the history contain the revision that creates them, so no later entry puts them again.
pub fn is_write_once(stored: &[u8]) -> bool {
    matches!(stored, [b'e' | b'h', ..])
}

pub fn lease(id: i64) -> Vec<u8> {
    [LEASES, &id.to_be_bytes()].concat()
}

pub fn attachment(lease: i64, key: &[u8]) -> Vec<u8> {
    [ATTACHMENTS, &lease.to_be_bytes(), key].concat()
}

/// The inverse of [`attachment`].
pub fn split_attachment(stored: &[u8]) -> Result<(i64, &[u8]), ViewError> {
    let parts = stored.strip_prefix(ATTACHMENTS).and_then(<[u8]>::split_first_chunk);
    let (lease, key) = parts.ok_or_else(|| corrupt(stored, "not a key of an attachment"))?;
    Ok((i64::from_be_bytes(*lease), key))
}

pub fn note(name: &str) -> Vec<u8> {
    [b"n", name.as_bytes()].concat()
}

/// The keys that a request selects.
#[derive(Clone, Copy)]
pub struct Span<'a> {
    pub key: &'a [u8],
    pub range_end: &'a [u8],
}

impl<'a> Span<'a> {
    pub const ALL: Self = Self { key: &[], range_end: &[0] };

    pub fn of(key: &'a [u8], range_end: &'a [u8]) -> Self {
        Self { key, range_end }
    }

    pub fn contains(self, key: &[u8]) -> bool {
        match self.range_end {
            [] => key == self.key,
            [0] => key >= self.key,
            end => key >= self.key && key < end,
        }
    }

    fn encoded(self, encode: fn(&[u8]) -> Vec<u8>) -> KeyRange {
        let end = match self.range_end {
            [] => Some(encode(&[self.key, &[0]].concat())),
            [0] => KeyRange::prefix(&encode(&[])).end,
            end => Some(encode(end)),
        };
        KeyRange { start: encode(self.key), end }
    }

    pub fn live(self) -> KeyRange {
        self.encoded(live)
    }

    pub fn history(self) -> KeyRange {
        self.encoded(history_bound)
    }
}

pub fn corrupt(stored: &[u8], reason: impl std::fmt::Display) -> ViewError {
    ViewError(format!("the record {} is corrupt: {reason}", stored.escape_ascii()))
}

pub fn decode<M: Message + Default>(stored: &[u8], value: impl bytes::Buf) -> Result<M, ViewError> {
    M::decode(value).map_err(|error| corrupt(stored, error))
}

pub fn get<M: Message + Default>(view: &dyn View, stored: &[u8]) -> Result<Option<M>, ViewError> {
    view.peek(stored)?.map(|value| decode(stored, &value[..])).transpose()
}

pub fn meta(view: &dyn View) -> Result<Meta, ViewError> {
    Ok(get(view, META)?.unwrap_or(Meta { revision: 1, floor: -1, first_event: -1, ..Meta::default() }))
}

/// Decodes an event without copying its value. Also returns whether it is transient.
pub fn record(stored: &[u8], value: Vec<u8>) -> Result<(KeyValue, bool), ViewError> {
    let Record { kv, is_transient } = decode(stored, Bytes::from(value))?;
    Ok((kv.unwrap_or_default(), is_transient))
}
