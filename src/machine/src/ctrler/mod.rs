//! The configuration service. It decides which group serves which shard.
//!
//! A [`Config`] is one version of the shard placement. A [`Change`] produces the next version by a pure function, so
//! every replica and every dry run computes the same result. [`CtrlerMachine`] keeps the configs in a replicated log
//! that contains only changes and reports. Queries use ReadIndex, so an idle cluster's log does not grow (eRaft's grew
//! with each query: B11).
//!
//! # How a group follows
//!
//! A group long-polls for the config after its current one and adopts every config in order. It reports the config
//! number that it has reached and whether it holds data, meaning that it owns a shard or keeps data that another group
//! has yet to pull. The controllers retain configs for a group from the one that joined it until it reports, at the
//! latest config, that it is not joined and holds nothing. If the next config is no longer retained, the group held
//! nothing at its last report and has been assigned nothing since, so it skips to the oldest retained config. A new
//! group does the same. The group's state machine requires both the controllers' answer and its own state to allow this
//! (`shardkv/adopt.rs`). Queries carry the group ID, so the controllers can tell a group that it had advanced further
//! than its data shows, or that it is not really new (`past.rs`).
//!
//! A lagging group that keeps old configs from being discarded costs only memory, at most [`CONFIG_BYTES_MAX`] bytes
//! per config.

mod change;
mod codec;
mod config;
pub mod handovers;
mod machine;
#[cfg(feature = "mutants")]
mod mutated;
mod past;
mod rebalance;
mod records;
pub mod registry;
mod stops;

#[cfg(test)]
mod change_tests;
#[cfg(test)]
mod machine_tests;
#[cfg(test)]
mod rebalance_tests;

pub use change::{Change, Refusal};
pub use codec::{decode_groups, encode_groups};
pub use config::{Config, Placement, SHARDS_DEFAULT, SHARDS_MAX, Source, shard_of};
pub use machine::parse_change;
pub use machine::{CtrlerAnswer, CtrlerMachine, CtrlerQuery, CtrlerReply};
pub use past::Past;
pub use records::config_of_pair;

use crate::session::SessionLimits;

/// The maximum encoded size of a config. A config is written to the log of every group and sent in one message.
pub const CONFIG_BYTES_MAX: usize = 1 << 20;

/// The lowest log version that a group may name in its reports. Older groups do not report their unfinished handovers.
pub const LOG_VERSION_REPORTS: u32 = 11;

/// The maximum number of configs that one entry may discard, which bounds the time to apply it.
pub const COMPACTED_PER_ENTRY_MAX: u64 = 64;

/// The limits of the controller state machine. Unlike those of [`kv`](crate::kv), they are not included in each
/// command, so all members of the group must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CtrlerLimits {
    /// The limits of operators' sessions.
    pub sessions: SessionLimits,
    /// This many configs before the latest are kept for operators, even if no group needs them.
    pub history_configs: u64,
}

impl Default for CtrlerLimits {
    fn default() -> Self {
        Self { sessions: SessionLimits::default(), history_configs: 100 }
    }
}
