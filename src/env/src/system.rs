//! The environment of a real process.

use std::io;

use crate::Env;
use crate::buggify::Buggify;
use crate::link::Link;
use crate::random::Draws;
use crate::timers::Clock;

impl Env {
    /// Returns the environment of a real process: the system clock, randomness from the operating system, and no injected
    /// faults. `purpose` is any label. It becomes part of the random seed.
    pub fn system(purpose: &str) -> io::Result<Self> {
        // The seed has 128 bits, because client IDs are derived from it and must be unique.
        let word = || getrandom::u64().map_err(io::Error::from);
        let draws = Draws::new(word()?, &format!("{purpose} {:016x}", word()?));
        Ok(Self { link: Link, clock: Clock::default(), draws, buggify: Buggify })
    }
}

/// The same as [`Env::system`](Env::system).
pub fn surroundings(purpose: &str) -> io::Result<Env> {
    Env::system(purpose)
}

/// Starts `work` on another thread. It continues if the future is dropped.
pub fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> crate::BoxFuture<T> {
    let task = tokio::task::spawn_blocking(work);
    Box::pin(async move {
        match task.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and is about to drop this future.
            Err(Err(_)) => std::future::pending().await,
        }
    })
}
