//! The services of the state machines. `kv`, `ctrler`, `shardkv` and `application` implement `Served`; `hooks` and `routing` connect
//! transactions, watches, migrations and quotas to the pipeline.

pub(crate) mod application;
pub(crate) mod changes;
pub(crate) mod ctrler;
pub(crate) mod epochs;
pub(crate) mod expiry;
pub(crate) mod fencing;
pub(crate) mod hooks;
pub(crate) mod kv;
pub(crate) mod records;
pub(crate) mod room;
pub(crate) mod routing;
pub(crate) mod services;
pub(crate) mod shardkv;
pub(crate) mod txn;
pub(crate) mod writes;
