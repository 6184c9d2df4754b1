//! Tells which accepted connections may have waited in the kernel's backlog through a pause of this process.
//!
//! The kernel accepts connections and buffers their requests while a process is stopped, and a proxy may keep them open after their
//! callers have succeeded elsewhere. The gateway executes no write from such a connection, nor from one that was open during the pause.

use std::os::fd::RawFd;

use futures_util::{Stream, StreamExt as _, stream};

use eraft_env::timers::{Clock, Pauses};

/// Pairs each item of `accepted` with the pauses that had ended before it reached one of the listening `sockets`, which
/// `accepted` must keep open. The stream has to be polled soon after a pause, or it mistakes the next connection for a waiting one.
pub(super) fn with_pauses<T>(
    mut accepted: impl Stream<Item = T> + Unpin,
    sockets: Vec<RawFd>,
    clock: Clock,
) -> impl Stream<Item = (T, Pauses)> + Unpin {
    let mut before_backlog = clock.pauses();
    stream::poll_fn(move |context| {
        let pauses = clock.pauses();
        if pauses != before_backlog && !sockets.iter().copied().any(has_backlog) {
            before_backlog = pauses;
        }
        accepted.poll_next_unpin(context).map(|next| Some((next?, before_backlog)))
    })
}

/// Asks the kernel, because the runtime may not have looked at the socket since the pause.
fn has_backlog(fd: RawFd) -> bool {
    let mut polled = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    // SAFETY: `polled` is one writable entry.
    unsafe { libc::poll(&raw mut polled, 1, 0) != 0 }
}
