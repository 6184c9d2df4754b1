//! The production-only parts of a node: signal handling, logging, TLS, exit on panic, and randomness. Also provides
//! in-process groups for getting started.

pub mod admin;
mod in_memory;
pub mod logging;
pub mod panics;
pub mod profile;
pub mod room;
pub mod shutdown;
pub mod stderr;
pub mod supervisor;
pub mod tls;
mod transfer;

pub use eraft_env::system::surroundings;
pub use in_memory::serve_in_memory;
pub use transfer::{Drain, drain_of, lead_while_open, take_leave};
