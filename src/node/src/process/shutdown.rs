//! Signal handling. The first SIGTERM or SIGINT starts a graceful shutdown and a second one exits immediately. SIGHUP
//! reloads the configuration.

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::panics::exit_now;
use eraft_env::timers::Clock;

/// The exit code of a node whose graceful shutdown was cut short.
const NOT_GRACEFUL: i32 = 1;

/// The time allowed for the final writes, in addition to the time for a leadership transfer.
const LAST_WRITES_MAX: Duration = Duration::from_secs(15);

/// One bit for each signal number that the application handles itself.
static HANDLED: AtomicU64 = AtomicU64::new(0);

/// Makes the termination signals work when this process is PID 1, as in a container.
///
/// The kernel discards signals to PID 1 that have no handler, so Ctrl-C and `docker stop` would have no effect. The
/// handler installed here exits with 128 plus the signal number, unless [`Signals`] or [`Hangups`] has taken the signal
/// over. Signals that the parent set to be ignored stay ignored. Call this before any other handler is installed.
pub fn exit_on_signals_as_init() {
    // Tokio calls the previously installed handler as well as its own, so this one must ignore signals that Tokio handles.
    extern "C" fn exit_unless_handled(signal: libc::c_int) {
        if HANDLED.load(Ordering::SeqCst) & (1 << signal) == 0 {
            // SAFETY: _exit is async-signal-safe and has no preconditions.
            unsafe { libc::_exit(128 + signal) }
        }
    }
    if std::process::id() != 1 {
        return;
    }
    let handler = exit_unless_handled as extern "C" fn(libc::c_int) as libc::sighandler_t;
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
        // SAFETY: the handler only reads an atomic and calls _exit.
        unsafe {
            if libc::signal(signal, handler) == libc::SIG_IGN {
                libc::signal(signal, libc::SIG_IGN);
            }
        }
    }
}

/// Subscribes to a signal and takes it over from [`exit_on_signals_as_init`].
fn subscribe(kind: SignalKind) -> io::Result<Signal> {
    let stream = signal(kind)?;
    HANDLED.fetch_or(1 << kind.as_raw_value(), Ordering::SeqCst);
    Ok(stream)
}

/// Ignores SIGXFSZ, so that a write beyond the file size limit (`ulimit -f`) returns an error instead of killing the
/// process without a message.
pub fn outlive_file_limit() {
    // SAFETY: ignoring a signal installs no handler and has no preconditions.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// A subscription to SIGHUP.
pub struct Hangups(Signal);

impl Hangups {
    /// Installs the signal handler. Must be called within a Tokio runtime.
    pub fn catch() -> io::Result<Self> {
        subscribe(SignalKind::hangup()).map(Self)
    }

    /// Waits for the next signal. Returns false if no more signals can be received.
    pub async fn next(&mut self) -> bool {
        self.0.recv().await.is_some()
    }
}

/// A subscription to SIGTERM and SIGINT.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the signal handlers. Must be called within a Tokio runtime.
    pub fn catch() -> io::Result<Self> {
        let terminate = subscribe(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt: subscribe(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its number.
    pub async fn next(&mut self) -> i32 {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => libc::SIGTERM,
            _ = self.interrupt.recv() => libc::SIGINT,
        }
    }

    /// Runs the startup step `step`. A signal during the step exits the process immediately with code 0, because there
    /// is nothing to shut down yet.
    pub async fn end_before<T>(&mut self, step: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            signal = self.next() => {
                tracing::info!(target: "eraft::node", signal, "stopping before startup completed");
                exit_now(0)
            }
            done = step => done,
        }
    }

    /// Waits for the first signal and returns its number. A second signal then exits the process, as described for
    /// [`Self::end_at_next`].
    pub async fn first(mut self) -> i32 {
        let first = self.next().await;
        self.end_at_next();
        first
    }

    /// Makes the next signal exit the process with 128 plus the signal number. Must be called within a Tokio runtime.
    pub fn end_at_next(mut self) {
        tokio::spawn(async move {
            let signal = self.next().await;
            exit_now(128 + signal);
        });
    }

    /// Exits with code 1 if the graceful shutdown takes too long or a second signal arrives. `drain` is the time allowed
    /// for the leadership transfer. Must be called within a Tokio runtime.
    pub fn end_if_late(mut self, drain: Duration) {
        tokio::spawn(async move {
            let why = abort_reason(self.next(), drain + LAST_WRITES_MAX).await;
            tracing::warn!(target: "eraft::node", "exiting before the graceful shutdown completed: {why}");
            exit_now(NOT_GRACEFUL);
        });
    }
}

/// Waits up to `within` for `signal` and returns the reason why the wait ended.
async fn abort_reason(signal: impl Future<Output = i32> + Send, within: Duration) -> &'static str {
    match Clock::default().timeout(within, signal).await {
        Some(_) => "received a second signal",
        None => "the shutdown timed out",
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_node_that_does_not_come_to_an_end_is_ended() {
        assert_eq!(abort_reason(pending(), Duration::ZERO).await, "the shutdown timed out");
        assert_eq!(abort_reason(ready(libc::SIGTERM), LAST_WRITES_MAX).await, "received a second signal");
    }
}
