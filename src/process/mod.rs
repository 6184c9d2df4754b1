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

use std::io;

pub use in_memory::serve_in_memory;
pub use transfer::{Drain, drain_of, lead_while_open, take_leave};

use crate::env::Surroundings;
use crate::env::buggify::Buggify;
use crate::env::link::Link;
use crate::env::random::Draws;
use crate::env::timers::Clock;

/// The surroundings of a real process: no injected faults, true time, and randomness from the operating system. The
/// seed has 128 bits, because client ids are drawn from it and must never be equal.
pub fn surroundings(purpose: &str) -> io::Result<Surroundings> {
    let word = || getrandom::u64().map_err(io::Error::from);
    let draws = Draws::new(word()?, &format!("{purpose} {:016x}", word()?));
    Ok(Surroundings { link: Link, clock: Clock::default(), draws, buggify: Buggify })
}
