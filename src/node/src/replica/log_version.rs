//! The versions of the log entry format. A replica can apply its own version and all earlier ones, and a leader proposes only
//! entries that all members can apply.
//!
//! Each release has a version of its own, even if it adds no entries. A group finishes an upgrade by recording that version, and an
//! operator can hold the upgrade to postpone that. The version therefore also guards new formats of files and backups.

use eraft_machine::txn::{LOG_VERSION_KEEP_TTL, LOG_VERSION_OPEN_TURNS, LOG_VERSION_QUEUES};

/// A version of the log entry format. The constants name it by what it has added; 0 is the first release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogVersion(pub u32);

impl LogVersion {
    /// Shards that are served until they are pulled.
    pub const UNTIL_PULLED: Self = Self(1);
    /// Group identities, and the controllers' record of them.
    pub const IDENTITIES: Self = Self(2);
    /// Conditional writes and idempotency keys.
    pub const CONDITIONAL_WRITES: Self = Self(3);
    /// Live shard migration.
    pub const LIVE_MIGRATION: Self = Self(4);
    /// Batches of puts, and rebalancing by load.
    pub const BATCHES: Self = Self(5);
    /// The expiry of idempotency records by the leader.
    pub const EXPIRY: Self = Self(6);
    /// The steps of versions, transactions, leases and events.
    pub const STEPS: Self = Self(7);
    /// The jump of versions after a forced recovery or a restore.
    pub const JUMPS: Self = Self(8);
    /// The queues of locks.
    pub const QUEUES: Self = Self(LOG_VERSION_QUEUES);
    /// Joins and leaves that depend on the latest config.
    pub const RESIZE: Self = Self(9);
    /// The controllers' record of pending stops.
    pub const STOPS: Self = Self(10);
    /// Open turns in the queues of locks.
    pub const OPEN_TURNS: Self = Self(LOG_VERSION_OPEN_TURNS);
    /// The version floor, in the controllers and in shard groups.
    pub const FLOOR: Self = Self(10);
    /// The retention of configs for unfinished handovers.
    pub const HANDOVERS: Self = Self(11);
    /// The addresses that groups report.
    pub const ADDRESSES: Self = Self(11);
    /// Upgrades that an operator can hold. From this version on, a group uses a version only after it has recorded it.
    pub const HOLDS: Self = Self(12);
    /// The controllers' record of the handovers that have ended.
    pub const HANDOVER_ENDS: Self = Self(12);
    /// Idempotency keys whose scope is the name in a certificate's role URI.
    pub const HOLDER_SCOPES: Self = Self(13);
    /// Puts that keep a key's deadline.
    pub const KEEP_TTL: Self = Self(LOG_VERSION_KEEP_TTL);

    /// The version of the previous release, at which a group starts if it is bootstrapped during a held upgrade.
    pub const PREVIOUS: Self = Self(12);
    /// The version of this release.
    pub const CURRENT: Self = Self(13);
}
