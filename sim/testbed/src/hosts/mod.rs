//! Drives the hosts of the simulated kernel, for the engines of services and of programs. Each node and each client is a host
//! with its own tokio runtime. An engine adds a [`Supervisor`], and calls the phases of a run in order.

mod client;
mod driver;
mod excuses;
mod injection;
pub(crate) mod inspection;
mod node;
mod pcap;
mod phases;
pub(crate) mod processes;
mod reports;
mod runtime;
mod shared;
mod trace;
mod warnings;
mod wire;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub(crate) use crate::warnings::Excuse;
pub use client::{Call, Client, Rejected};
#[cfg(feature = "programs")]
pub(crate) use driver::Start;
pub(crate) use driver::{Driver, Supervisor, describe_exit};
#[cfg(feature = "programs")]
pub(crate) use excuses::is_terminated;
pub use node::Node;
#[cfg(feature = "programs")]
pub(crate) use phases::Sessions;
#[cfg(feature = "programs")]
pub(crate) use runtime::spawn_thread;
pub(crate) use shared::{STATICS_HINT, Shared};
#[cfg(feature = "programs")]
pub(crate) use warnings::{is_crash, is_error};

/// The error of a server or a client. `?` converts any error into it, including an `anyhow::Error`.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The main function of a host.
pub(crate) type Main<Argument> =
    Arc<dyn Fn(Argument) -> Pin<Box<dyn Future<Output = Result<(), Error>>>> + Send + Sync>;

pub(crate) fn erased<Argument, F>(main: impl Fn(Argument) -> F + Send + Sync + 'static) -> Main<Argument>
where
    F: Future<Output = Result<(), Error>> + 'static,
{
    Arc::new(move |argument| Box::pin(main(argument)))
}
