//! Deterministic simulation testing for distributed systems.
//!
//! Implement [`Protocol`] for one node of a sans-IO protocol, and describe the test with [`Sim`]. The testbed runs clusters of
//! such nodes under faults that it generates from seeds, and checks each run. It can replay a failed run exactly, shrink it to
//! a few faults and operations, and render it as a timeline.
//!
//! With the feature `tokio`, `Sim::tokio` tests unmodified services in the same way.
//!
//! The test needs its own `main`, because each run gets a process:
//!
//! ```toml
//! [[test]]
//! name = "sim"
//! harness = false
//! ```
//!
//! This protocol is only a single server, so reads from other nodes are stale:
//!
//! ```no_run
//! use eraft_testbed::workloads::{RegisterOp, RegisterRet, Registers};
//! use eraft_testbed::{NodeId, Out, Protocol, RequestId, Sim, Start};
//!
//! #[derive(Default)]
//! struct Server {
//!     data: Registers,
//!     answers: Vec<(RequestId, RegisterRet)>,
//! }
//!
//! impl Protocol for Server {
//!     type Message = ();
//!     type Workload = Registers;
//!
//!     fn start(_: Start<'_>) -> Self {
//!         Self::default()
//!     }
//!     fn tick(&mut self) {}
//!     fn receive(&mut self, _from: NodeId, (): ()) {}
//!     fn request(&mut self, id: RequestId, op: RegisterOp) {
//!         self.answers.push((id, self.data.apply(&op)));
//!     }
//!     fn drain(&mut self, out: &mut Out<'_, Self>) {
//!         self.answers.drain(..).for_each(|(id, result)| out.answer(id, result));
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     Sim::protocol::<Server>("server").nodes([3, 5]).main()
//! }
//! ```
//!
//! `cargo test` runs the saved regressions and a fixed number of seeds. `cargo test --test sim -- help` lists the other
//! commands.

#[cfg(not(unix))]
compile_error!("eraft-testbed forks a process for each run, which needs a Unix system");

mod artifact;
mod backtrace;
mod cli;
mod clients;
mod commands;
mod config;
mod coverage;
mod drawing;
mod durability;
mod environment;
mod events;
mod faults;
mod guide;
mod mutation;
mod observer;
pub mod oracles;
mod outcome;
mod output;
mod plan;
mod prepared;
mod property;
mod protocol;
mod rng;
mod routine;
mod script;
#[cfg(feature = "tokio")]
mod service;
mod shrink;
mod sim;
mod start_up;
mod story;
mod swarm;
mod switches;
mod system;
mod transactions;
mod triggers;
mod workers;
mod workload;
pub mod workloads;

pub use cli::main;
#[cfg(feature = "programs")]
#[doc(hidden)]
pub use cli::programs::main as programs_main;
pub use config::Network;
pub use eraft_assert::{always, reachable, sometimes};
pub use eraft_checker as checker;
pub use eraft_testbed_core as tools;
#[cfg(feature = "tokio")]
pub use eraft_testbed_os::kernel::DiskModel;
pub use events::Event;
pub use protocol::{Disk, Op, Out, Protocol, Ret, SansIo, Start};
pub use rng::Rng;
pub use script::{FaultId, Script};
#[cfg(feature = "tokio")]
pub use service::{Call, Client, Error, Node, Rejected, Tokio};
pub use sim::{Sim, Sizes};
pub use system::Test;
pub use workload::{Checked, History, Workload};

/// The ID of a node. It is never 0. Messages and timelines call node 3 `n3`, unless it has a role.
pub type NodeId = u64;

/// The ID of a client operation. It is unique within a run, and a retry has the same ID.
pub type RequestId = u64;
