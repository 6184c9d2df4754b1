//! What a run leaves behind: its events and digest, the verdicts of its oracles, its timeline and its artifact.

pub(crate) mod artifact;
pub(crate) mod backtrace;
pub(crate) mod behavior;
pub(crate) mod clients;
pub(crate) mod coverage;
pub(crate) mod crash;
pub(crate) mod drawing;
mod durability;
pub(crate) mod environment;
pub(crate) mod observer;
pub(crate) mod outcome;
pub(crate) mod output;
pub(crate) mod property;
mod routine;
pub(crate) mod story;
pub(crate) mod threads;
pub(crate) mod triggers;
