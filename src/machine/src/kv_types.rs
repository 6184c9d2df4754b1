//! The limits, queries and answers that the key-value machine shares with its transactions. `kv` exports them.

use bytes::Bytes;

use crate::session::{SessionLimits, WINDOW_CEILING};
use crate::view::{PageLimit, Pair};
use eraft_messages::kv::Limits;

/// The upper bound for `value_bytes_max`. A value must fit into a few 4 MiB messages.
pub const VALUE_BYTES_CEILING: usize = 8 << 20;

/// The upper bound for `key_bytes_max`.
pub const KEY_BYTES_CEILING: usize = 64 << 10;

/// The hash by which a change log names a key; see `ChangesResult` in `proto/kv.proto`.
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

/// User keys live under this prefix.
pub const USER_PREFIX: &[u8] = b"k/";

/// A query of the store's state.
#[derive(Clone, Debug)]
pub enum KvQuery {
    /// The value of a key.
    Get {
        /// The user's key.
        key: Bytes,
    },
    /// A page of the keys that start with `prefix`, in order.
    Scan {
        /// The key prefix; empty to match all keys.
        prefix: Bytes,
        /// The key after which the page begins; `None` for the first page.
        after: Option<Bytes>,
        /// The maximum size of the page.
        limit: PageLimit,
    },
    /// The state machine's section of the node status.
    Status,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KvAnswer {
    /// The answer to [`KvQuery::Get`].
    Value {
        /// The value; `None` if there is no such key.
        value: Option<Vec<u8>>,
    },
    /// The answer to [`KvQuery::Scan`].
    Pairs {
        /// Keys and values.
        pairs: Vec<Pair>,
        /// True if there are no further pairs.
        all: bool,
    },
    /// The answer to [`KvQuery::Status`].
    Status(KvStatus),
}

/// The state machine's section of the node status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvStatus {
    /// The number of open sessions.
    pub sessions: u64,
    /// The highest timestamp applied so far, in milliseconds.
    pub time_ms: u64,
}
