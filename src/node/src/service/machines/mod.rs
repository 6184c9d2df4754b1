//! The services of the state machines. `kv`, `ctrler`, `shardkv` and `application` implement `Served`. Start with `stages`, which
//! has the path of a request.

pub(crate) mod application;
pub(crate) mod changes;
mod commands;
pub(crate) mod ctrler;
pub(crate) mod epochs;
pub(crate) mod expiry;
pub(crate) mod fencing;
pub(crate) mod kv;
mod other_groups;
mod queries;
pub(crate) mod records;
pub(crate) mod room;
pub(crate) mod routing;
pub(crate) mod services;
pub(crate) mod shardkv;
mod stages;
pub(crate) mod txn;
pub(crate) mod writes;
