//! SIGTERM and SIGINT: the first asks the process to stop in order, the second ends it at once. SIGHUP: it reads its
//! settings again.

use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::panics::exit_now;
use crate::env::timers::Clock;

/// The exit code of a node that was ended before it had stopped in order.
const NOT_IN_ORDER: i32 = 1;

/// The time that a node has for its last writes, besides that for a transfer of leadership.
const LAST_WRITES_MAX: Duration = Duration::from_secs(15);

/// Lets a write beyond the limit of a file's size (`ulimit -f`) fail like any other. Otherwise a signal ends the process
/// without a word.
pub fn outlive_file_limit() {
    // SAFETY: to ignore a signal needs no handler, and has no other preconditions.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// SIGHUP, caught from the moment this exists.
pub struct Hangups(Signal);

impl Hangups {
    /// Starts to catch the signal. Needs a runtime.
    pub fn catch() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    /// Waits for the next signal. Returns false if none can come any more.
    pub async fn next(&mut self) -> bool {
        self.0.recv().await.is_some()
    }
}

/// Both signals, caught from the moment this exists.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Starts to catch the signals. Needs a runtime.
    pub fn catch() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its number.
    pub async fn next(&mut self) -> i32 {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => libc::SIGTERM,
            _ = self.interrupt.recv() => libc::SIGINT,
        }
    }

    /// Waits for `step`, without which a node cannot begin. A signal meanwhile ends the process at once, because there is
    /// nothing to stop in order. That is done by hand, because the first process of a container ignores signals that it does
    /// not handle.
    pub async fn end_before<T>(&mut self, step: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            signal = self.next() => {
                tracing::info!(target: "eraft::node", signal, "stopping before it was open");
                exit_now(0)
            }
            done = step => done,
        }
    }

    /// Waits for the first signal and returns its number. From then on, the next one ends the process as if it had not
    /// been caught.
    pub async fn first(mut self) -> i32 {
        let first = self.next().await;
        self.end_at_next();
        first
    }

    /// The next signal ends the process as if it had not been caught. Needs a runtime.
    pub fn end_at_next(mut self) {
        tokio::spawn(async move {
            let signal = self.next().await;
            exit_now(128 + signal);
        });
    }

    /// Lets a node stop in order, and ends the process with exit code 1 if that takes too long or another signal comes. To
    /// transfer leadership may take `drain`. Needs a runtime.
    pub fn end_if_late(mut self, drain: Duration) {
        tokio::spawn(async move {
            let why = end_of_patience(self.next(), drain + LAST_WRITES_MAX).await;
            tracing::warn!(target: "eraft::node", "exits without an orderly shutdown: {why}");
            exit_now(NOT_IN_ORDER);
        });
    }
}

/// Waits for `signal`, for `within` at most. Returns which of the two has ended.
async fn end_of_patience(signal: impl Future<Output = i32> + Send, within: Duration) -> &'static str {
    match Clock::default().timeout(within, signal).await {
        Some(_) => "another signal came",
        None => "it takes too long",
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_node_that_does_not_come_to_an_end_is_ended() {
        assert_eq!(end_of_patience(pending(), Duration::ZERO).await, "it takes too long");
        assert_eq!(end_of_patience(ready(libc::SIGTERM), LAST_WRITES_MAX).await, "another signal came");
    }
}
