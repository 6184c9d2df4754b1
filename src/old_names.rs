//! Modules and types under the names that they had in earlier versions, so that programs that use them still compile.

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
