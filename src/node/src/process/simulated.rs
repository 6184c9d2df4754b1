//! The `process` module of simulation builds. It has only the leadership transfer of graceful shutdown and draining, and the
//! log lines of a node's events, which need no signals, files or sockets.

mod drain_state;
#[path = "logging/observer.rs"]
mod observer;
mod transfer;

pub use observer::{LogObserver, SlowAfter};
pub use transfer::{Drain, drain_of, lead_while_open, take_leave};

/// The part of the admin port's state that the leadership transfer reads.
pub mod admin {
    pub use super::drain_state::DrainState as Watch;
}
