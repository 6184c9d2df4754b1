//! Turns Ctrl-C and SIGTERM into a request to stop, so that a campaign can still write its results.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// How often a thread that waits for a run looks for a request.
const POLL_MS: libc::c_int = 50;
/// Signals within this time count as one, because `timeout` signals both its child and the child's process group.
const REPEAT_MS: u64 = 500;

static IS_CAUGHT: AtomicBool = AtomicBool::new(false);
/// The time of the first signal in milliseconds since the Unix epoch, or 0.
static REQUESTED_MS: AtomicU64 = AtomicU64::new(0);
/// The time until which runs may continue after a request.
static GRACE: Mutex<Option<Instant>> = Mutex::new(None);

/// From now on, the first SIGINT or SIGTERM only cancels all runs. A later one ends the process.
pub fn catch() {
    IS_CAUGHT.store(true, Ordering::SeqCst);
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: The handler calls only `clock_gettime` and `_exit`, which are async-signal-safe.
        unsafe { libc::signal(signal, handle as *const () as libc::sighandler_t) };
    }
}

extern "C" fn handle(signal: libc::c_int) {
    let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64).max(1);
    let first = REQUESTED_MS.compare_exchange(0, now, Ordering::SeqCst, Ordering::SeqCst);
    if first.is_err_and(|first| first.abs_diff(now) > REPEAT_MS) {
        // SAFETY: `_exit` has no preconditions.
        unsafe { libc::_exit(128 + signal) }
    }
}

/// Whether a signal has arrived.
pub fn is_requested() -> bool {
    REQUESTED_MS.load(Ordering::SeqCst) != 0
}

/// Lets runs continue for `time` from now, even after a request.
pub fn allow_runs_for(time: Duration) {
    *GRACE.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now() + time);
}

/// Waits until the socket of a worker has data. Fails if a request cancels its run.
pub(crate) fn await_response(socket: &impl AsRawFd) -> io::Result<()> {
    let has_grace = || GRACE.lock().is_ok_and(|end| end.is_some_and(|end| Instant::now() < end));
    let mut entry = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: `poll` gets one local entry.
    while IS_CAUGHT.load(Ordering::SeqCst) && unsafe { libc::poll(&raw mut entry, 1, POLL_MS) } <= 0 {
        if is_requested() && !has_grace() {
            return Err(io::ErrorKind::Interrupted.into());
        }
    }
    Ok(())
}
