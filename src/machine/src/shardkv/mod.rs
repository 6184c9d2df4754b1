//! The sharded store. Each group serves some shards of the key space, and migrates shards while it serves the others.
//!
//! A config ([`crate::ctrler::Config`]) assigns each shard to a group. A group adopts configs in order, each
//! as soon as it has adopted the previous one, and then migrates **per shard** (`migrate.rs`). The new owner pulls and
//! inserts the data chunk by chunk. The old owner keeps serving the shard meanwhile, and freezes it for the last changes
//! (`live/`), or at the first pull if a member of either group does not support that. The new owner serves the shard
//! once the last chunk is committed. The old owner then confirms the handover, deletes its
//! copy in small batches, and removes its record. Every step goes through the logs of the two groups, so crashes,
//! leader changes, and lost or duplicated messages only delay a migration.
//!
//! [`ShardMachine`] runs the state machine of [`crate::kv`] once per shard, over that shard's keys. A shard's
//! sessions and session table are stored among its pairs, so they migrate with it: a retry that reaches the new owner
//! gets the reply that the old owner cached.
//!
//! # Keys in the state store
//!
//! | key | value |
//! |---|---|
//! | `0x00 …` | the driver's own records |
//! | `n` | [`proto::shardkv::Adopted`](eraft_messages::shardkv::Adopted): the number of the adopted config, the number of shards, and the version floor |
//! | `c` | the adopted config |
//! | `h/` shard | [`proto::shardkv::Tenures`](eraft_messages::shardkv::Tenures) |
//! | `d/` shard, born, then a key of [`crate::kv`] | that shard's values, sessions and table |
//! | `m/` shard, born | [`proto::shardkv::Journal`](eraft_messages::shardkv::Journal), while that data is copied live |
//! | `x/` shard, born, … | the entries of that journal |
//!
//! In these keys the shard takes 2 bytes and its data epoch (`born`, the config that brought the data here) takes 8,
//! both big endian. One shard's data from one epoch is therefore exactly one key range. Deleting that range affects
//! neither a neighboring shard (in eRaft it did: B1) nor the same shard if it has since been assigned back.
//!
//! # Positions
//!
//! A shard's entry positions continue across owners: a tenure's `offset` converts the group's log indexes to shard
//! positions. The indexes that clients see, and the positions by which sessions are evicted, therefore increase
//! monotonically across migrations.

mod adopt;
mod anew;
mod chunk;
mod confirmation;
mod follow;
mod gate;
mod live;
mod loss;
mod machine;
mod migrate;
mod query;
mod record;
mod task;

#[cfg(test)]
mod adopt_tests;
#[cfg(test)]
mod anew_tests;
#[cfg(test)]
mod machine_tests;
#[cfg(test)]
mod migrate_tests;
#[cfg(test)]
mod model_tests;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use chunk::BEHIND_ALL;
pub use chunk::CHUNK_LIMIT;
pub use confirmation::{Confirmation, Wait};
pub use follow::{Follow, Follower, adopt, follow};
pub use gate::HandoverGate;
pub use live::{LIVE_START, SIZE_ONLY, decode_cursor, encode_cursor};
pub use loss::{Versions, disposable_copies, leaving_copies, receiving_since};
pub use machine::OTHER_SHARD;
pub use machine::{DELETE_BYTES_MAX, DELETE_PAIRS_MAX, ShardMachine, ShardReply};
pub use migrate::{Next, NotServed, ShardState, Stage, Tenure, TenureId, Tenures};
pub use query::{Held, Pulled, ShardAnswer, ShardQuery};
pub use record::data_of_key;
pub use record::{is_current_copy, shard_of_tenures_key};
pub use task::{Answered, Question, Task, TaskId, Tasks, due, due_or_begun};
