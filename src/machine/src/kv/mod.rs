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

use crate::session::{Reply, SessionCommand};

pub use crate::etag::{ETag, InvalidETag};
pub use crate::kv_types::USER_PREFIX;
pub use crate::kv_types::change_hash;
pub use crate::kv_types::{KEY_BYTES_CEILING, KvLimits, LimitError, VALUE_BYTES_CEILING};
pub use crate::kv_types::{KvAnswer, KvQuery, KvStatus};
pub use crate::session::Reply as KvReply;
pub use machine::KvMachine;
pub use operation::{key_of, keys_of, unconditional};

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
    use crate::session::SessionLimits;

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
