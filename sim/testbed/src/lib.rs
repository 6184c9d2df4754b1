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

// The layers, from the bottom. Each uses only those before it; docs/internals/ARCHITECTURE.md has the map.
mod lock;
mod rng;
mod secrets;
mod spelling;

mod plan;

mod warnings;

mod description;

#[cfg(feature = "programs")]
mod compose;

mod generation;

mod stored;

#[cfg(feature = "programs")]
mod images;

mod recording;

mod execution;

#[cfg(feature = "tokio")]
mod hosts;

#[cfg(feature = "programs")]
mod programs;
mod protocols;
#[cfg(feature = "tokio")]
mod services;

mod search;

mod campaign;

mod cli;

pub use cli::main;
#[cfg(feature = "programs")]
pub use cli::programs::main as programs_main;
pub use description::config::Network;
pub use description::nodes::Sizes;
pub use description::sim::Sim;
pub use description::workload::{Checked, History, Workload};
pub use description::{oracles, workloads};
pub use eraft_assert::{always, reachable, sometimes};
pub use eraft_checker as checker;
#[cfg(feature = "tokio")]
pub use eraft_testbed_os::stored::DiskModel;
pub use execution::script::{FaultId, Script};
pub use execution::test::Test;
#[cfg(feature = "tokio")]
pub use hosts::{Call, Client, Error, Node, Rejected};
pub use plan::events::Event;
pub use plan::{NodeId, RequestId};
pub use protocols::{Disk, Op, Out, Protocol, Ret, SansIo, Start};
pub use rng::Rng;
#[cfg(feature = "tokio")]
pub use services::Tokio;
