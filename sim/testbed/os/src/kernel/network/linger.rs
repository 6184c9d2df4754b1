//! `close`, which waits for the peer of a TCP socket that has `SO_LINGER`.

use super::Network;
use super::endpoint::Transport;
use super::tcp::Phase;
use crate::kernel::abi::{Call, Fd, Result, SECOND};
use crate::kernel::descriptors::{self, Id};

impl Network {
    /// The linger time of an open connection in nanoseconds, if it has one.
    fn linger_time(&mut self, id: Id) -> Option<u64> {
        if !matches!(self.transport(id), Some(Transport::Tcp(_))) {
            return None;
        }
        let (tcp, socket) = self.connection(id);
        let seconds = socket.option((libc::SOL_SOCKET, libc::SO_LINGER));
        (seconds > 0 && tcp.is_open(socket)).then(|| seconds as u64 * SECOND)
    }

    /// As on Linux, a non-blocking socket waits too, and a signal or the end of the linger time is not an error.
    pub fn close(&mut self, call: &mut Call, fd: Fd) -> Result {
        if call.kept.is_none() {
            let id = self.lookup(fd)?;
            let time = self.linger_time(id);
            descriptors::close(self, fd)?;
            if time.is_none() || self.tcp(id).phase != Phase::Over {
                return Ok(0);
            }
            self.has_expired(call, time);
            call.kept = Some(Box::new(id));
            self.tcp(id).is_lingering = true;
        }
        let Some(&id) = call.kept.as_ref().and_then(|kept| kept.downcast_ref::<Id>()) else { return Ok(0) };
        let tcp = self.tcp(id);
        let is_acknowledged = tcp.is_finished
            && tcp.timers.window_closed_since.is_none()
            && tcp.timers.unacknowledged_since.is_none();
        if is_acknowledged || tcp.is_forgotten || self.has_expired(call, None) || self.has_signal() {
            return Ok(0);
        }
        self.wait_on(&[id], call)
    }

    pub(super) fn wake_lingering(&mut self, id: Id) {
        if self.tcp(id).is_lingering {
            self.notify(id, 0);
        }
    }
}
