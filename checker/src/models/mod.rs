//! The built-in models.

pub mod bank;
pub mod controller;
pub mod counter;
pub(crate) mod event;
pub mod expiring;
pub mod keyed;
pub mod kv;
pub mod list;
pub(crate) mod mixed;
pub mod nondeterministic;
pub mod queue;
pub mod register;
pub mod set;
#[cfg(feature = "stateright")]
pub mod stateright;
pub mod store;
pub mod whole;
mod wire;
mod wire_sets;

use serde::Deserialize;

/// The name of a built-in model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum ModelKind {
    /// A key-value store: get, put, append, delete, cas.
    Kv,
    /// Registers: read, write. Also named rw-register.
    #[serde(alias = "rw-register")]
    #[cfg_attr(feature = "cli", value(alias = "rw-register"))]
    Register,
    /// Registers: read, write, cas.
    CasRegister,
    /// A counter: add, read.
    Counter,
    /// Lists: append, read.
    ListAppend,
    /// A set: add, remove, contains.
    Set,
    /// A set that is read as a whole: add, read.
    WholeSet,
    /// Queues: enqueue, dequeue.
    Queue,
    /// A bank: transfer, read (all balances).
    Bank,
    /// A shard controller: join, leave, move, query.
    Ctrler,
}

impl ModelKind {
    /// The name used in files and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ModelKind::Kv => "kv",
            ModelKind::Register => "register",
            ModelKind::CasRegister => "cas-register",
            ModelKind::Counter => "counter",
            ModelKind::ListAppend => "list-append",
            ModelKind::Set => "set",
            ModelKind::WholeSet => "whole-set",
            ModelKind::Queue => "queue",
            ModelKind::Bank => "bank",
            ModelKind::Ctrler => "ctrler",
        }
    }
}
