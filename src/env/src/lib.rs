//! The environment of a node: time, randomness, and links to other nodes.
//!
//! This crate is internal. Only the items that the `eraft` crate re-exports are stable, and any release may change the others.
//!
//! Production builds use the system clock, the operating system's randomness and TCP. In the simulator, the same types
//! are driven by the seed and inject faults. Code above this layer accesses its environment only through a
//! [`Env`], and its disk only through a `Volume` of the storage crate.
#![allow(missing_docs, reason = "the crate is internal")]

pub mod buggify;
pub mod caller;
pub mod claims;
mod dial;
#[cfg(not(madsim))]
pub mod direct;
pub mod frames;
pub mod hello;
pub mod link;
pub mod names;
pub mod permissions;
#[cfg(not(madsim))]
pub mod port;
pub mod random;
#[cfg(not(madsim))]
mod resolver;
pub mod spans;
mod streams;
#[cfg(not(madsim))]
pub mod system;
pub mod timers;
pub mod trace;
#[cfg(not(madsim))]
pub mod wire;

use std::future::Future;
use std::pin::Pin;

pub use dial::LinkExt;
pub use streams::{channel_frames, incoming, outgoing};

use buggify::Buggify;
use link::Link;
use random::Draws;
use timers::Clock;

/// A boxed future, so that real and simulated engines can implement one object-safe trait.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// Spawns a task of the node, which keeps running if its handle is dropped. The future is boxed because the runtime's
/// per-task code is large and would otherwise be monomorphized for every task and state machine.
pub fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    let task: BoxFuture<T> = Box::pin(task);
    tokio::spawn(task)
}

/// A task's environment: network, clock, randomness and fault injection.
#[derive(Clone)]
pub struct Env {
    /// The hook on the network, where the simulator injects faults.
    pub link: Link,
    /// This node's clock.
    pub clock: Clock,
    /// This node's RNG. Client session IDs are sampled from it, so outside the simulator the seed must be random, as in
    /// `process::surroundings`. Several clients may use clones of the same RNG.
    pub draws: Draws,
    /// The fault injection points at which the simulator forces rare behaviour.
    pub buggify: Buggify,
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_goes_on_though_nobody_waits() {
        let (go, gone) = oneshot::channel();
        let (done, is_done) = oneshot::channel();
        let mut work = spawn(async move {
            gone.await.expect("the test sends the signal to continue");
            done.send(()).expect("the test is waiting");
        });
        assert!((&mut work).now_or_never().is_none());
        drop(work);
        go.send(()).expect("the task is still running");
        assert_eq!(is_done.await, Ok(()));
    }

    #[tokio::test]
    async fn work_goes_on_though_its_stream_stands_still() {
        let (done, is_done) = oneshot::channel();
        let mut work = spawn(async move {
            tokio::task::yield_now().await;
            done.send(()).expect("the test is waiting");
        });
        assert!((&mut work).now_or_never().is_none());
        assert_eq!(is_done.await, Ok(()));
        assert_eq!(work.await.ok(), Some(()));
    }
}
