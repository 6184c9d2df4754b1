//! The retransmissions and timeouts of TCP connections, and keep-alive probes, with the defaults of tcp(7).

use libc::{IPPROTO_TCP, TCP_KEEPCNT, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_SYNCNT, TCP_USER_TIMEOUT};

use super::Network;
use super::endpoint::Socket;
use super::routing::Payload;
use super::tcp::{Phase, Segment};
use crate::kernel::abi::SECOND;
use crate::kernel::descriptors::Id;
use crate::kernel::waiting::Due;

/// The shortest retransmission timeout of Linux, to which it adds the round-trip time.
pub(super) const RETRANSMISSION_TIMEOUT: u64 = 200_000_000;
/// The time for which 15 retransmissions last.
const RETRANSMISSIONS: u64 = 924_600_000_000;
/// The longest interval between two retransmissions, in seconds.
const BACKOFF_MAX: u64 = 120;

/// All times are those of the simulation.
#[derive(Default)]
pub(super) struct Timers {
    /// When the oldest segment was sent whose acknowledgment is held up by a blocked link.
    pub unacknowledged_since: Option<u64>,
    /// The time of the retransmission that will deliver the stalled segments, once their link is open again.
    pub retransmits_at: Option<u64>,
    /// The time since which the peer's receive window has been zero while data waits to be sent.
    pub window_closed_since: Option<u64>,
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

/// The time from the first transmission of a segment to its first retransmission that is not before `elapsed`. The timeout doubles
/// with each one, as in RFC 6298.
fn next_retransmission(mut timeout: u64, elapsed: u64) -> u64 {
    let mut total = timeout;
    while total < elapsed {
        timeout = (2 * timeout).min(BACKOFF_MAX * SECOND);
        total += timeout;
    }
    total
}

impl Network {
    /// Whether the stalled segments of a socket, whose link is open, are retransmitted only later.
    pub(super) fn awaits_retransmission(&mut self, id: Id) -> bool {
        let (now, host, backs_off, tcp) = (self.now(), self.host_of(id), self.backs_off, self.tcp(id));
        let (Some(first), Some(since), true) =
            (tcp.stalled.front(), tcp.timers.unacknowledged_since, backs_off)
        else {
            return false;
        };
        if let Some(at) = tcp.timers.retransmits_at {
            return at > now;
        }
        // A handshake has not measured the round-trip time yet.
        let is_handshake = matches!(first.payload, Payload::Segment(Segment::Syn | Segment::SynAck));
        let to = first.to;
        let round_trip = 2 * self.interfaces[host].links[to].latency.0;
        let at = since
            + next_retransmission(
                if is_handshake { SECOND } else { RETRANSMISSION_TIMEOUT + round_trip },
                now - since,
            );
        self.tcp(id).timers.retransmits_at = Some(at);
        self.schedule(at, Due::Check(id));
        true
    }

    #[inline]
    pub(super) fn hear_peer(&mut self, id: Id) {
        let (now, timers) = (self.now(), &mut self.tcp(id).timers);
        (timers.last_heard, timers.probes) = (now, 0);
    }

    /// The time at which a connection times out or sends a probe.
    fn tcp_deadline(&mut self, id: Id) -> Option<u64> {
        let clock = self.machine(self.host_of(id)).clock;
        let (tcp, socket) = self.connection(id);
        let probing = tcp.timers.window_closed_since.zip(user_timeout(socket));
        let (since, duration) = match (tcp.phase, tcp.timers.unacknowledged_since) {
            (Phase::Connecting, Some(since)) => {
                let seconds: u64 =
                    (0..=option(socket, TCP_SYNCNT)).map(|retry| (1 << retry.min(7)).min(BACKOFF_MAX)).sum();
                (since, user_timeout(socket).unwrap_or(seconds * SECOND))
            }
            _ if !tcp.is_open(socket) => return None,
            (_, Some(since)) => (since, user_timeout(socket).unwrap_or(RETRANSMISSIONS)),
            _ => match probing {
                // The timeout counts from the first window probe.
                Some((since, timeout)) => (since, RETRANSMISSION_TIMEOUT + timeout),
                None if socket.has(libc::SOL_SOCKET, libc::SO_KEEPALIVE) => {
                    (tcp.timers.last_heard, silence(socket, tcp.timers.probes))
                }
                None => return None,
            },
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
        if self.tcp(id).timers.retransmits_at == Some(now) {
            self.release_stalled();
        }
        if self.tcp(id).timers.next_check.take_if(|at| *at == now).is_none() {
            return;
        }
        if self.tcp_deadline(id).is_some_and(|deadline| deadline <= now) {
            let (tcp, socket) = self.connection(id);
            let probes = tcp.timers.probes;
            let has_probed_enough = match user_timeout(socket) {
                Some(_) if tcp.timers.window_closed_since.is_some() => true,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retransmission_timeout_doubles_up_to_two_minutes() {
        let after = |seconds| next_retransmission(SECOND, seconds * SECOND) / SECOND;
        assert_eq!([0, 1, 2, 4, 100, 128, 248].map(after), [1, 1, 3, 7, 127, 247, 367]);
    }
}
