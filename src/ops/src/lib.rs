//! Administrative operations on an eraft cluster. The `eraft` command line is a thin layer over this crate.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! | Module | Operations | Available in simulations |
//! |---|---|---|
//! | [`backup`] | Save, list, verify, prune and restore backups | yes, with real files |
//! | [`import`] | Import keys from eraft, etcd or Redis dumps | no |
//! | [`loader`] | Write many keys concurrently | yes |
//! | [`status`], [`inspect`] | Query all nodes and diagnose problems | yes |
//! | [`members`] | Add, remove, replace and drain members; transfer leadership | yes |
//! | [`rebalance`] | Balance shards by requests and bytes, and leaders over machines; add and remove groups | yes |
//! | [`upgrade`] | Finish a held upgrade | yes |
//! | [`recovery`] | Force a new group from one surviving replica | no |
//!
//! An operation takes a [`Connection`] and its options, and passes progress and warnings to a [`Reporter`]. Nothing in
//! this crate prints. A failure is an [`Error`], whose [`ErrorKind`] tells whether it is safe to retry.
//!
//! The modules that are available in simulations (`--cfg madsim`) get time, randomness and connections only from the
//! [`Env`](eraft_env::Env) of their connection. Their options are exhaustive there, so a new field does not compile until the
//! simulator draws it.
#![allow(missing_docs, reason = "the crate is internal")]

pub mod backup;
mod cluster;
pub mod config_json;
mod connection;
mod error;
pub mod foreign;
#[cfg(not(madsim))]
pub mod import;
pub mod inspect;
mod leaders;
pub mod loader;
pub mod members;
pub mod rebalance;
#[cfg(not(madsim))]
pub mod recovery;
mod report;
pub mod rpc;
pub mod space;
pub mod status;
pub mod text;
pub mod upgrade;

pub use cluster::Cluster;
pub use connection::Connection;
pub use connection::{ConnectionExt, DEFAULT_CLUSTER_ID, client_options};
pub use error::advice_if_unavailable;
pub use error::outcome;
pub use error::{Error, ErrorKind};
pub use report::{Event, Progress, Reporter, Stage};
