//! Turns events into words, for the accounts, timelines and traces of schedulers, models and clusters.

pub mod command;
pub mod message;
mod raft;
pub mod trace;

pub(crate) use raft::*;
