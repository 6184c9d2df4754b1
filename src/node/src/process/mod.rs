//! The production-only parts of a node: signal handling, logging, TLS, exit on panic, and randomness.
//!
//! [`NodeBuilder`] runs a persistent node inside an application, and [`serve_in_memory`] starts a group for getting started.

pub mod admin;
pub mod allocator;
mod builder;
mod disk_plan;
mod drain_state;
mod in_memory;
pub mod logging;
pub mod panics;
pub mod profile;
pub mod room;
pub mod secrets;
pub mod shutdown;
pub mod stderr;
pub mod supervisor;
pub mod telemetry;
pub mod tls;
mod transfer;

pub use builder::{LocateExt, NodeBuilderExt, NodeParts, StartingNode, status_at};
pub use builder::{NodeBuilder, RunError, RunningNode, StartError};
pub use eraft_env::system::surroundings;
pub use in_memory::serve_in_memory;
pub use transfer::{Drain, drain_of, lead_while_open, take_leave};
