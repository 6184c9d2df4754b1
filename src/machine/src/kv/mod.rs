//! The key-value store of one Raft group.
//!
//! [`KvMachine`] applies [`Command`](eraft_messages::kv::Command)s, which open and close sessions and execute
//! each mutation at most once (see [`crate::session`]). Reads bypass the log and run as a
//! [`KvQuery`] against a view of the state.
//!
//! # Key layout in the state store
//!
//! | Key | Value |
//! |---|---|
//! | `0x00 …` | The driver's own records ([`crate::DRIVER_PREFIX`]) |
//! | `k/` user key | The user's value, unmodified |
//! | `s/` 16-byte client ID, big endian | [`proto::kv::Session`](eraft_messages::kv::Session) |
//! | `t` | [`proto::kv::SessionTable`](eraft_messages::kv::SessionTable) |
//! | `ti` 32-byte ID | [`proto::kv::IdempotencyRecord`](eraft_messages::kv::IdempotencyRecord) |
//! | `tq` 8-byte number, big endian | [`proto::kv::IdempotencyExpiry`](eraft_messages::kv::IdempotencyExpiry) |
//! | other keys that start with `t` | versions, transactions, leases and events; see `txn/mod.rs` |
//!
//! These key ranges are disjoint, whatever bytes a user key contains.
//!
//! # Determinism
//!
//! A machine's writes must depend only on the view and the entry. [`KvLimits`] determine which committed
//! commands are rejected and which sessions are evicted, so a replica that applied an entry under different
//! limits would diverge permanently. **Each command therefore carries its proposer's limits**, and every
//! replica uses them whenever it applies or replays the entry. Nodes may be configured differently or
//! reconfigured one at a time; the leader's limits take effect. A command without limits falls back to the
//! machine's own.
//!
//! Comparing configurations when nodes connect would not be enough, because entries committed under the old
//! limits are replayed after a restart with new ones. The active mutant still affects the result, which is
//! why `kv.no_dedup` is enabled for a whole group.

mod etag;
mod machine;
mod operation;

#[cfg(test)]
mod machine_tests;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod version_tests;
#[cfg(test)]
mod write_tests;

use crate::session::{Reply, SessionCommand, SessionLimits, WINDOW_CEILING};
use eraft_messages::kv::Limits;

pub use crate::session::Reply as KvReply;
pub use etag::{ETag, InvalidETag};
pub use machine::{KvAnswer, KvMachine, KvQuery, KvStatus};
#[doc(hidden)]
pub use operation::{USER_PREFIX, key_of, keys_of, unconditional};

/// The upper bound for `value_bytes_max`. A value must fit into a few 4 MiB messages.
pub const VALUE_BYTES_CEILING: usize = 8 << 20;

/// The upper bound for `key_bytes_max`.
pub const KEY_BYTES_CEILING: usize = 64 << 10;

/// The hash by which a change log names a key; see `ChangesResult` in `proto/kv.proto`.
#[doc(hidden)]
pub fn change_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// Limits on keys, values and sessions. Each command carries them; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KvLimits {
    /// The maximum value size. A put, append or compare-and-swap that would exceed it is rejected.
    pub value_bytes_max: usize,
    /// The maximum key size. Mutations of longer keys are rejected.
    pub key_bytes_max: usize,
    /// The session limits.
    pub sessions: SessionLimits,
}

impl Default for KvLimits {
    fn default() -> Self {
        Self { value_bytes_max: 1 << 20, key_bytes_max: 4 << 10, sessions: SessionLimits::default() }
    }
}

/// A limit is outside its allowed range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{limit} is {value}; it must be between {least} and {most}")]
pub struct LimitError {
    /// The name of the field in [`KvLimits`].
    pub limit: &'static str,
    /// The value that it was set to.
    pub value: u64,
    /// The smallest value that is allowed.
    pub least: u64,
    /// The largest value that is allowed.
    pub most: u64,
}

impl KvLimits {
    /// Checks that every limit is within its allowed range.
    pub fn validate(&self) -> Result<(), LimitError> {
        let bounds = [
            ("value_bytes_max", self.value_bytes_max as u64, 1, VALUE_BYTES_CEILING as u64),
            ("key_bytes_max", self.key_bytes_max as u64, 1, KEY_BYTES_CEILING as u64),
            ("session_window", self.sessions.session_window, 1, WINDOW_CEILING),
            ("sessions_max", self.sessions.sessions_max, 1, u64::MAX),
        ];
        for (limit, value, least, most) in bounds {
            if !(least..=most).contains(&value) {
                return Err(LimitError { limit, value, least, most });
            }
        }
        Ok(())
    }
}

impl From<KvLimits> for Limits {
    fn from(limits: KvLimits) -> Self {
        Self {
            value_bytes_max: limits.value_bytes_max as u64,
            key_bytes_max: limits.key_bytes_max as u64,
            session_window: limits.sessions.session_window,
            sessions_max: limits.sessions.sessions_max,
            session_idle_ms: limits.sessions.session_idle_ms,
            session_idle_entries: limits.sessions.session_idle_entries,
        }
    }
}

impl TryFrom<Limits> for KvLimits {
    type Error = LimitError;

    /// Returns an error for limits that [`KvLimits::validate`] refuses.
    fn try_from(limits: Limits) -> Result<Self, LimitError> {
        // A number that does not fit into `usize` is far above the ceilings anyway.
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let limits = Self {
            value_bytes_max: size(limits.value_bytes_max),
            key_bytes_max: size(limits.key_bytes_max),
            sessions: SessionLimits {
                session_window: limits.session_window,
                sessions_max: limits.sessions_max,
                session_idle_ms: limits.session_idle_ms,
                session_idle_entries: limits.session_idle_entries,
            },
        };
        limits.validate().map(|()| limits)
    }
}

impl SessionCommand {
    /// The limits that apply to the command: the proposer's limits, or `own` if the command carries none.
    pub(crate) fn limits_or(&self, own: KvLimits) -> Result<KvLimits, Reply> {
        let travelled = self.limits().map(KvLimits::try_from).transpose();
        let travelled = travelled.map_err(|_| Reply::malformed("the command's limits make no sense"))?;
        Ok(travelled.unwrap_or(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limits_are_valid_and_a_limit_out_of_bounds_is_named() {
        assert_eq!(KvLimits::default().validate(), Ok(()));
        let limits = KvLimits { value_bytes_max: (8 << 20) + 1, ..KvLimits::default() };
        let error = limits.validate().unwrap_err().to_string();
        assert_eq!(error, "value_bytes_max is 8388609; it must be between 1 and 8388608");
        let sessions = SessionLimits { session_window: 0, ..SessionLimits::default() };
        let limits = KvLimits { sessions, ..KvLimits::default() };
        assert_eq!(limits.validate().unwrap_err().limit, "session_window");
    }
}
