//! The timeouts of TCP connections, and keep-alive probes, with the defaults of tcp(7).

use libc::{IPPROTO_TCP, TCP_KEEPCNT, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_SYNCNT, TCP_USER_TIMEOUT};

use super::Network;
use super::endpoint::Socket;
use super::tcp::{Phase, Segment};
use crate::kernel::abi::SECOND;
use crate::kernel::descriptors::Id;
use crate::kernel::waiting::Due;

/// The time for which 15 retransmissions last.
const RETRANSMISSIONS: u64 = 924_600_000_000;
/// The longest interval between two retransmissions, in seconds.
const BACKOFF_MAX: u64 = 120;

/// All times are those of the simulation.
#[derive(Default)]
pub(super) struct Timers {
    /// When the oldest segment was sent whose acknowledgment is held up by a blocked link.
    pub unacknowledged_since: Option<u64>,
    last_heard: u64,
    /// The number of keep-alive probes without an answer.
    probes: u64,
    next_check: Option<u64>,
}

fn option(socket: &Socket, name: i32) -> u64 {
    socket.option((IPPROTO_TCP, name)) as u64
}

fn user_timeout(socket: &Socket) -> Option<u64> {
    Some(option(socket, TCP_USER_TIMEOUT) * 1_000_000).filter(|timeout| *timeout > 0)
}

/// The time without a segment from the peer after which the probe with this number is due.
fn silence(socket: &Socket, probes: u64) -> u64 {
    (option(socket, TCP_KEEPIDLE) + probes * option(socket, TCP_KEEPINTVL)) * SECOND
}

impl Network {
    #[inline]
    pub(super) fn hear_peer(&mut self, id: Id) {
        let (now, timers) = (self.now(), &mut self.tcp(id).timers);
        (timers.last_heard, timers.probes) = (now, 0);
    }

    /// The time at which a connection times out or sends a probe.
    fn tcp_deadline(&mut self, id: Id) -> Option<u64> {
        let clock = self.machine(self.host_of(id)).clock;
        let (tcp, socket) = self.connection(id);
        let (since, duration) = match (tcp.phase, tcp.timers.unacknowledged_since) {
            (Phase::Connecting, Some(since)) => {
                let seconds: u64 =
                    (0..=option(socket, TCP_SYNCNT)).map(|retry| (1 << retry.min(7)).min(BACKOFF_MAX)).sum();
                (since, user_timeout(socket).unwrap_or(seconds * SECOND))
            }
            _ if !tcp.is_open(socket) => return None,
            (_, Some(since)) => (since, user_timeout(socket).unwrap_or(RETRANSMISSIONS)),
            _ if socket.has(libc::SOL_SOCKET, libc::SO_KEEPALIVE) => {
                (tcp.timers.last_heard, silence(socket, tcp.timers.probes))
            }
            _ => return None,
        };
        Some(since + clock.true_duration(duration))
    }

    /// Arranges for [`Self::check_tcp_timer`] to be called no later than the deadline.
    pub(super) fn set_tcp_timer(&mut self, id: Id) {
        let Some(at) = self.tcp_deadline(id).map(|at| at.max(self.now())) else { return };
        let timers = &mut self.tcp(id).timers;
        if timers.next_check.is_none_or(|next| at < next) {
            timers.next_check = Some(at);
            self.schedule(at, Due::Check(id));
        }
    }

    pub(super) fn check_tcp_timer(&mut self, id: Id) {
        let now = self.now();
        if self.tcp(id).timers.next_check.take_if(|at| *at == now).is_none() {
            return;
        }
        if self.tcp_deadline(id).is_some_and(|deadline| deadline <= now) {
            let (tcp, socket) = self.connection(id);
            let probes = tcp.timers.probes;
            let has_probed_enough = match user_timeout(socket) {
                Some(timeout) => probes > 0 && silence(socket, probes) >= timeout,
                None => probes >= option(socket, TCP_KEEPCNT),
            };
            if tcp.timers.unacknowledged_since.is_some() || has_probed_enough {
                return self.abort(id, libc::ETIMEDOUT);
            }
            self.probe(id);
        }
        self.set_tcp_timer(id);
    }

    fn probe(&mut self, id: Id) {
        let Some(peer) = self.tcp(id).peer else { return };
        let (from, to) = (self.host_of(id), self.host_of(peer));
        self.tcp(id).timers.probes += 1;
        if self.is_blocked(from, to) || self.is_blocked(to, from) {
            return;
        }
        if self.tcp(peer).is_forgotten {
            self.tcp(peer).peer = Some(id);
            self.send_segment(peer, Segment::Reset);
        } else {
            self.hear_peer(id);
        }
    }
}
