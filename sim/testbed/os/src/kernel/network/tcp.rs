//! The system calls of TCP sockets. `segments` carries their data, and `tcp_timers` detects dead connections.

use std::collections::VecDeque;

use libc::{EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};

use super::Network;
use super::endpoint::{Endpoint, Socket, Transport};
use super::options::{RECEIVE_BUFFER, SEND_BUFFER};
use super::routing::Packet;
use crate::kernel::abi::{Buffer, Call, Result, Stop, capacity, errno, when};
use crate::kernel::descriptors::Id;
use crate::kernel::interface::{Event, Host};

/// The size of a segment on Ethernet, for programs that ask.
pub(super) const SEGMENT_BYTES: u32 = 1_448;

pub(super) enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Idle,
    Listening,
    Connecting,
    Connected,
    /// Reset, refused, timed out or closed.
    Over,
}

#[derive(Default)]
pub(super) struct Tcp {
    pub phase: Phase,
    /// Whether `connect` has yet to report the result of the handshake.
    is_unreported: bool,
    /// The host at the other end, and its socket once that is known.
    pub remote_host: Option<Host>,
    pub peer: Option<Id>,
    /// The connections that have not been accepted yet.
    pub backlog: VecDeque<Id>,
    pub received: VecDeque<u8>,
    pub has_fin: bool,
    /// The number of sent bytes that the peer has not read, and whether they fill the buffers of both sockets.
    unread: usize,
    is_full: bool,
    pub last_arrival: u64,
    /// The segments that wait for a blocked link, as if they were being retransmitted.
    pub stalled: VecDeque<Box<Packet>>,
    /// Whether the host has forgotten the connection, so that it retransmits nothing.
    pub is_forgotten: bool,
    /// Whether some data will never arrive. Nothing that follows it may arrive either.
    pub has_gap: bool,
    /// Whether the end of its stream has reached the peer, and whether a `close` waits for that.
    pub is_finished: bool,
    pub is_lingering: bool,
    pub timers: super::tcp_timers::Timers,
}

impl Tcp {
    pub fn readiness(&self, socket: &Socket) -> i32 {
        socket.readiness()
            | match self.phase {
                Phase::Idle => EPOLLOUT | EPOLLHUP,
                Phase::Listening => when(!self.backlog.is_empty(), EPOLLIN),
                Phase::Connecting => 0,
                Phase::Over => EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP,
                Phase::Connected => {
                    when(!self.received.is_empty() && self.received.len() >= socket.low_water_mark(), EPOLLIN)
                        | when(!self.is_full || socket.is_write_shut, EPOLLOUT)
                }
            }
    }

    pub fn is_listening(&self) -> bool {
        self.phase == Phase::Listening
    }

    /// Whether it is connected, and not both sides have ended their streams.
    pub fn is_open(&self, socket: &Socket) -> bool {
        self.phase == Phase::Connected && !(self.has_fin && socket.is_write_shut)
    }

    pub fn accept(&mut self) -> Result<Option<Id>> {
        if self.is_listening() { Ok(self.backlog.pop_front()) } else { errno(libc::EINVAL) }
    }

    pub fn readable(&self) -> Result {
        if self.is_listening() { errno(libc::EINVAL) } else { Ok(self.received.len()) }
    }
}

impl Network {
    #[inline]
    pub(super) fn connection(&mut self, id: Id) -> (&mut Tcp, &mut Socket) {
        match self.endpoint(id) {
            Endpoint { socket, transport: Transport::Tcp(tcp) } => (tcp, socket),
            _ => unreachable!("a TCP socket keeps its description after it is closed"),
        }
    }

    #[inline]
    pub(super) fn tcp(&mut self, id: Id) -> &mut Tcp {
        self.connection(id).0
    }

    /// The sent bytes that have not reached the receive buffer of the peer.
    pub(super) fn unacknowledged_bytes(&self, tcp: &Tcp) -> usize {
        let Some(Transport::Tcp(peer)) = tcp.peer.and_then(|peer| self.transport(peer)) else { return 0 };
        tcp.unread.saturating_sub(peer.received.len())
    }

    /// The value of `TCP_INFO`. Its counters are 0.
    pub(super) fn tcp_information(&mut self, id: Id) -> Vec<u8> {
        let (host, (tcp, socket)) = (self.host_of(id), self.connection(id));
        // The states of linux/tcp_states.h.
        let state = match (tcp.phase, socket.is_write_shut, tcp.has_fin) {
            (Phase::Connected, false, false) => 1,
            (Phase::Connecting, ..) => 2,
            (Phase::Connected, true, false) => 5,
            (Phase::Connected, false, true) => 8,
            (Phase::Listening, ..) => 10,
            _ => 7,
        };
        let latency = tcp.remote_host.map_or(0, |remote| self.interfaces[host].links[remote].latency.0);
        let mut words = [0u32; 58];
        // The state, the retransmission timeout, the segment sizes, the round-trip time and the congestion window.
        [words[0], words[2], words[4], words[5], words[17], words[20]] =
            [state, 200_000, SEGMENT_BYTES, SEGMENT_BYTES, (latency / 500) as u32, 10];
        words.map(u32::to_ne_bytes).concat()
    }

    pub(super) fn listen_tcp(&mut self, id: Id) -> Result {
        if !matches!(self.tcp(id).phase, Phase::Idle | Phase::Listening) {
            return errno(libc::EINVAL);
        }
        self.ensure_port(id)?;
        if self.tcp(id).phase == Phase::Idle && self.has_port_conflict(id) {
            return errno(libc::EADDRINUSE);
        }
        self.tcp(id).phase = Phase::Listening;
        Ok(0)
    }

    pub(super) fn connect_tcp(&mut self, id: Id, call: &mut Call, name: &[u8]) -> Result {
        if self.tcp(id).phase == Phase::Idle {
            let (local, remote) = self.endpoints(id, name)?;
            let remote_host =
                self.route(self.host_of(id), remote.ip()).ok_or(Stop::Errno(libc::EHOSTUNREACH))?;
            let (tcp, socket) = self.connection(id);
            (socket.local, socket.remote) = (Some(local), Some(remote));
            (tcp.remote_host, tcp.phase, tcp.is_unreported) = (Some(remote_host), Phase::Connecting, true);
            self.send_segment(id, Segment::Syn);
        } else if self.tcp(id).phase == Phase::Connecting && !self.may_block(id, 0) {
            return errno(libc::EALREADY);
        }
        let (tcp, socket) = self.connection(id);
        match tcp.phase {
            Phase::Connecting => match self.socket_would_block(id, call, 0, libc::SO_SNDTIMEO) {
                Err(Stop::Errno(_)) => errno(libc::EINPROGRESS),
                blocked => blocked,
            },
            _ if !std::mem::take(&mut tcp.is_unreported) => errno(libc::EISCONN),
            Phase::Connected => Ok(0),
            _ => {
                // A socket whose handshake has failed can try again.
                if tcp.peer.is_none() {
                    (*tcp, socket.remote) = (Tcp::default(), None);
                }
                socket.take_error().and(errno(libc::ECONNABORTED))
            }
        }
    }

    pub(super) fn receive_tcp(&mut self, id: Id, call: &mut Call, buffers: &[Buffer], flags: i32) -> Result {
        let tcp = self.tcp(id);
        let consumed = match flags & libc::MSG_TRUNC {
            0 => call.receive_stream(&mut tcp.received, buffers, flags),
            _ => call.discard_stream(&mut tcp.received, buffers, flags),
        };
        if let Some(peer) = tcp.peer.filter(|_| consumed > 0) {
            let sender = self.tcp(peer);
            sender.unread = sender.unread.saturating_sub(consumed);
            if std::mem::take(&mut sender.is_full) {
                self.notify(peer, EPOLLOUT);
            }
            self.open_window(peer, id);
        }
        let (is_enough, (tcp, socket)) = (self.has_received(id, call, buffers, flags), self.connection(id));
        if is_enough {
            return Ok(call.progress);
        } else if call.progress == 0 && !tcp.has_fin {
            socket.take_error()?;
        }
        match tcp.phase {
            Phase::Idle | Phase::Listening => errno(libc::ENOTCONN),
            phase if phase == Phase::Over || socket.is_read_shut => Ok(call.progress),
            _ => self.socket_would_block(id, call, flags, libc::SO_RCVTIMEO),
        }
    }

    pub(super) fn send_tcp(&mut self, id: Id, call: &mut Call, buffers: &[Buffer], flags: i32) -> Result {
        let (tcp, socket) = self.connection(id);
        if socket.is_write_shut || !matches!(tcp.phase, Phase::Connected | Phase::Connecting) {
            return if call.progress > 0 {
                Ok(call.progress)
            } else {
                socket.take_error().and(errno(libc::EPIPE))
            };
        }
        if let Some(peer) = tcp.peer {
            let window = (socket.option(SEND_BUFFER) + self.socket(peer).option(RECEIVE_BUFFER)) as usize;
            let tcp = self.tcp(id);
            let data = call.memory.gather(buffers, call.progress, window.saturating_sub(tcp.unread));
            (tcp.unread, call.progress) = (tcp.unread + data.len(), call.progress + data.len());
            tcp.is_full = tcp.unread >= window;
            if !data.is_empty() {
                let host = self.host_of(id);
                self.trace(Event::Sent(host, &data));
                self.send_segment(id, Segment::Data(data));
            }
        }
        if call.progress == capacity(buffers) {
            Ok(call.progress)
        } else {
            self.socket_would_block(id, call, flags, libc::SO_SNDTIMEO)
        }
    }

    pub(super) fn shutdown_tcp(&mut self, id: Id, how: i32) -> Result {
        let (tcp, socket) = self.connection(id);
        match tcp.phase {
            Phase::Listening if how == libc::SHUT_WR => return Ok(0),
            Phase::Listening => {
                tcp.phase = Phase::Idle;
                self.reset_backlog(id);
            }
            Phase::Connecting => self.abort(id, libc::ECONNRESET),
            _ if !tcp.is_open(socket) => {
                self.notify(id, !0);
                return errno(libc::ENOTCONN);
            }
            _ => {
                let sends_fin = how != libc::SHUT_RD && !socket.is_write_shut;
                socket.shut(how);
                if sends_fin {
                    self.send_segment(id, Segment::Fin);
                }
            }
        }
        self.notify(id, !0);
        Ok(0)
    }

    fn reset_backlog(&mut self, id: Id) {
        for pending in std::mem::take(&mut self.tcp(id).backlog) {
            self.release_port(pending);
            let (tcp, socket) = self.connection(pending);
            if std::mem::replace(&mut tcp.phase, Phase::Over) == Phase::Connected && !socket.is_write_shut {
                self.send_segment(pending, Segment::Reset);
            }
        }
    }

    /// Ends a connection with an error for its socket.
    pub(super) fn abort(&mut self, id: Id, error: i32) {
        let (tcp, socket) = self.connection(id);
        (tcp.phase, socket.error) = (Phase::Over, error);
        self.forget(id);
        self.notify(id, !0);
    }

    pub(super) fn close_tcp(&mut self, id: Id, is_silent: bool) {
        let (tcp, socket) = self.connection(id);
        let (was_open, has_unread) = (tcp.is_open(socket), !std::mem::take(&mut tcp.received).is_empty());
        // A linger time of zero asks for a reset.
        let is_abortive = has_unread || socket.option((libc::SOL_SOCKET, libc::SO_LINGER)) == 0;
        let has_sent_fin = socket.is_write_shut;
        tcp.phase = Phase::Over;
        if is_silent {
            return self.forget(id);
        }
        self.reset_backlog(id);
        if was_open && is_abortive {
            self.forget(id);
            self.send_segment(id, Segment::Reset);
        } else if was_open && !has_sent_fin {
            self.send_segment(id, Segment::Fin);
        }
    }
}
