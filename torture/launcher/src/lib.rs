//! Starts real processes on loopback: their ports, command lines, lifetimes and resource use.
//!
//! The tests, the benchmarks and `eraft-torture` each decide which nodes run and what happens to them. This crate does not depend on
//! eraft, so it also starts earlier releases and other stores.

mod command;
mod ports;
mod process;
mod up;
pub mod usage;

pub use command::{Member, Service, dies_with_us, serve, signalled, without_settings};
pub use ports::{address_list, free_ports};
pub use process::Process;
pub use up::Up;
