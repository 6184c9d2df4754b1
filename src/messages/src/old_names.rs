//! The names that messages of [`shardkv`](crate::shardkv) had in earlier releases.

pub use crate::shardkv::v1::{ConfirmRequest as Arrived, Confirmed as Told, TenureId as Reign};
