//! Modules and types under the names that they had in earlier versions, so that programs that use them still compile.
//!
//! A field or a variant cannot have two names, so those of the first release keep theirs.
//! `tests/released.rs` fails to compile if a name of either kind is gone.

use crate::env::buggify::Point;
use crate::machine::shardkv::{Task, TaskId, Tenures};
use crate::mutants::Mutants;
use crate::types::{ConfigNum, GroupId, ShardId};

pub use crate::env::{buggify, observe, random};
pub use crate::machine::{ctrler, kv, session, view};
#[cfg(not(madsim))]
pub use crate::process as server;
pub use crate::service::node;

/// The sharded store.
pub mod shardkv {
    pub use crate::machine::shardkv::*;
    pub use crate::machine::shardkv::{Task as Chore, TaskId as Errand, Tasks as Chores, TenureId as Reign};
    pub use crate::service::shardkv::{GroupOptions, MigrationOptions, serve};
}

/// Messages of `proto::shardkv`.
pub mod messages {
    use crate::proto::shardkv::v1;

    pub use v1::{ConfirmRequest as Arrived, Confirmed as Told, TenureId as Reign};
}

impl Tenures {
    /// The same as [`Tenures::tasks`].
    #[doc(hidden)]
    pub fn chores(&self, me: GroupId, mutants: Mutants) -> Vec<Task> {
        self.tasks(me, mutants)
    }

    /// The same as [`Tenures::confirmed`].
    #[doc(hidden)]
    pub fn told(&mut self, born: ConfigNum) {
        self.confirmed(born);
    }
}

impl Task {
    /// The same as [`Task::id`].
    #[doc(hidden)]
    pub fn errand(&self, shard: ShardId) -> TaskId {
        self.id(shard)
    }
}

#[doc(hidden)]
#[allow(non_upper_case_globals, reason = "they stand where variants did")]
impl Point {
    pub const LostPart: Self = Self::LostChunk;
    pub const RepeatedArrival: Self = Self::RepeatedConfirm;
}
