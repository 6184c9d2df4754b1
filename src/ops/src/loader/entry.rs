//! A key that an import or a restore writes, and its expiry.

use bytes::Bytes;

/// What an import or a restore does with keys that expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deadlines {
    /// Each key expires when it would have expired in its source, and a key that already has is skipped.
    #[default]
    Keep,
    /// The time that a key had left when it was copied starts again.
    Restart,
    /// All keys become permanent, including those that have expired.
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Permanent,
    /// This many milliseconds from the write.
    For(u64),
    /// Until this time, in milliseconds since the Unix epoch.
    Until(u64),
}

impl Lifetime {
    pub(crate) fn has_ended(self, now_ms: u64) -> bool {
        matches!(self, Self::Until(end_ms) if end_ms <= now_ms)
    }

    /// The time to live of a write that is sent at `now_ms`, or 0 for a permanent key.
    pub(super) fn ttl_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Permanent => 0,
            Self::For(ttl_ms) => ttl_ms,
            Self::Until(end_ms) => end_ms.saturating_sub(now_ms).clamp(1, eraft_machine::txn::TTL_MS_MAX),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    pub lifetime: Lifetime,
}

impl Entry {
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64
    }
}
