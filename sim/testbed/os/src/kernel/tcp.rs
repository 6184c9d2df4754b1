//! TCP connections. Pipes and socket pairs are connections without a network in between.
//!
//! A segment that meets a blocked link waits, as if it were retransmitted without limit. Connections therefore never time
//! out, and keep-alive options have no effect.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};

use super::calls::Call;
use super::descriptors::{Id, Object};
use super::memory::{Buffer, capacity};
use super::network::{Packet, Payload};
use super::state::{Result, State, errno};
use super::{Event, Host};

/// The number of bytes that can be sent but not yet read.
const WINDOW: usize = 256 << 10;
const RETRANSMISSION_TIMEOUT: u64 = 200_000_000;
/// The share of writes that arrive in two parts.
const SPLIT_PERCENT: u64 = 2;
const ANY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

pub(super) enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Listening,
    Connecting,
    Connected,
    /// Reset, refused or closed.
    Over,
}

#[derive(Default)]
pub(super) struct Tcp {
    pub is_pipe: bool,
    pub local: Option<SocketAddrV4>,
    remote: Option<SocketAddrV4>,
    /// The error that the next operation reports, or 0.
    pub error: i32,
    phase: Phase,
    /// The host at the other end, and its socket once that is known.
    remote_host: Option<Host>,
    peer: Option<Id>,
    /// The connections that have not been accepted yet.
    backlog: VecDeque<Id>,
    received: VecDeque<u8>,
    has_fin: bool,
    has_sent_fin: bool,
    is_read_shut: bool,
    /// The number of sent bytes that the peer has not read.
    unread: usize,
    last_arrival: u64,
    stalled: VecDeque<Box<Packet>>,
}

impl Tcp {
    pub fn readiness(&self) -> i32 {
        let when = |condition: bool, events: i32| if condition { events } else { 0 };
        let state = match self.phase {
            Phase::Idle => EPOLLOUT | EPOLLHUP,
            Phase::Listening => when(!self.backlog.is_empty(), EPOLLIN),
            Phase::Connecting => 0,
            Phase::Over => EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP,
            Phase::Connected => {
                when(!self.received.is_empty(), EPOLLIN)
                    | when(self.has_fin || self.is_read_shut, EPOLLIN | EPOLLRDHUP)
                    | when(self.has_fin && self.has_sent_fin, EPOLLHUP)
                    | when(self.unread < WINDOW || self.has_sent_fin, EPOLLOUT)
            }
        };
        state | when(self.error != 0, EPOLLERR)
    }

    pub fn peer_address(&self) -> Option<SocketAddrV4> {
        self.remote.filter(|_| self.phase == Phase::Connected)
    }

    fn take_error(&mut self) -> Result<()> {
        if self.error == 0 { Ok(()) } else { errno(std::mem::take(&mut self.error)) }
    }
}

impl State {
    fn tcp(&mut self, id: Id) -> &mut Tcp {
        match self.object(id) {
            Object::Tcp(tcp) => tcp,
            _ => unreachable!("a TCP socket keeps its description after it is closed"),
        }
    }

    /// Creates a pipe or a pair of Unix sockets, and stores the two descriptors at `address`.
    pub fn open_pair(&mut self, call: &Call, address: usize, flags: usize) -> Result {
        let first = self.descriptors.all.len();
        let descriptors = [first + 1, first].map(|peer| {
            let tcp = Tcp { is_pipe: true, phase: Phase::Connected, peer: Some(peer), ..Tcp::default() };
            self.open(Object::Tcp(Box::new(tcp)), flags) as i32
        });
        call.memory.write(address, descriptors);
        Ok(0)
    }

    pub fn listen(&mut self, id: Id) -> Result {
        if !matches!(self.tcp(id).phase, Phase::Idle | Phase::Listening) {
            return errno(libc::EINVAL);
        }
        if self.tcp(id).local.is_none() {
            self.tcp(id).local = Some(self.bind_port(id, true, ANY)?);
        }
        self.tcp(id).phase = Phase::Listening;
        Ok(0)
    }

    pub fn accept(&mut self, id: Id, call: &mut Call, flags: usize) -> Result {
        if self.tcp(id).phase != Phase::Listening {
            return errno(libc::EINVAL);
        }
        let Some(accepted) = self.tcp(id).backlog.pop_front() else {
            return self.would_block(id, call, 0, libc::SO_RCVTIMEO);
        };
        call.memory.write_address(
            call.arguments[1],
            call.arguments[2],
            self.tcp(accepted).remote.unwrap_or(ANY),
        );
        self.descriptors.all[accepted].is_nonblocking = flags as i32 & libc::SOCK_NONBLOCK != 0;
        Ok(self.add_descriptor(accepted))
    }

    pub fn connect_tcp(&mut self, id: Id, call: &mut Call, remote: SocketAddrV4) -> Result {
        let is_nonblocking = self.descriptors.all[id].is_nonblocking;
        match self.tcp(id).phase {
            Phase::Idle => {}
            Phase::Connecting if is_nonblocking => return errno(libc::EALREADY),
            Phase::Connecting => return self.wait_on(&[id], call),
            Phase::Connected if call.attempts > 0 => return Ok(0),
            Phase::Connected | Phase::Listening => return errno(libc::EISCONN),
            Phase::Over => return self.tcp(id).take_error().and(errno(libc::ECONNABORTED)),
        }
        let host = self.descriptors.all[id].host;
        let Some(remote_host) = self.route(host, *remote.ip()) else { return errno(libc::EHOSTUNREACH) };
        let port = match self.tcp(id).local {
            Some(local) => local.port(),
            None => self.bind_port(id, true, ANY)?.port(),
        };
        let local = SocketAddrV4::new(self.source(host, *remote.ip()), port);
        let tcp = self.tcp(id);
        (tcp.local, tcp.remote, tcp.remote_host, tcp.phase) =
            (Some(local), Some(remote), Some(remote_host), Phase::Connecting);
        self.send_segment(id, Segment::Syn);
        if is_nonblocking { errno(libc::EINPROGRESS) } else { self.wait_on(&[id], call) }
    }

    pub fn receive_tcp(&mut self, id: Id, call: &mut Call, buffers: &[Buffer], flags: i32) -> Result {
        let tcp = self.tcp(id);
        if tcp.received.is_empty() {
            if !tcp.has_fin {
                tcp.take_error()?;
            }
            return match tcp.phase {
                Phase::Idle | Phase::Listening => errno(libc::ENOTCONN),
                _ if tcp.phase == Phase::Over
                    || tcp.has_fin
                    || tcp.is_read_shut
                    || capacity(buffers) == 0 =>
                {
                    Ok(0)
                }
                _ => self.would_block(id, call, flags, libc::SO_RCVTIMEO),
            };
        }
        let count = call.memory.scatter(buffers, tcp.received.make_contiguous());
        if flags & libc::MSG_PEEK == 0 {
            tcp.received.drain(..count);
            if let Some(peer) = tcp.peer {
                let sender = self.tcp(peer);
                let was_full = sender.unread >= WINDOW;
                sender.unread = sender.unread.saturating_sub(count);
                if was_full {
                    self.notify(peer, EPOLLOUT);
                }
            }
        }
        Ok(count)
    }

    pub fn send_tcp(&mut self, id: Id, call: &mut Call, buffers: &[Buffer], flags: i32) -> Result {
        let tcp = self.tcp(id);
        let is_broken = tcp.has_sent_fin || !matches!(tcp.phase, Phase::Connected | Phase::Connecting);
        if is_broken {
            return if call.progress > 0 {
                Ok(call.progress)
            } else {
                tcp.take_error().and(errno(libc::EPIPE))
            };
        }
        let room = if tcp.phase == Phase::Connected { WINDOW - tcp.unread } else { 0 };
        let data = call.memory.gather(buffers, call.progress, room);
        if !data.is_empty() {
            tcp.unread += data.len();
            call.progress += data.len();
            if !tcp.is_pipe {
                self.trace(Event::Sent(self.descriptors.all[id].host, &data));
            }
            self.send_segment(id, Segment::Data(data));
        }
        if call.progress == capacity(buffers) {
            return Ok(call.progress);
        }
        match self.would_block(id, call, flags, libc::SO_SNDTIMEO) {
            Err(super::state::Stop::Errno(_)) if call.progress > 0 => Ok(call.progress),
            result => result,
        }
    }

    pub fn shutdown_tcp(&mut self, id: Id, how: i32) -> Result {
        let tcp = self.tcp(id);
        if tcp.phase != Phase::Connected {
            return errno(libc::ENOTCONN);
        }
        tcp.is_read_shut |= how != libc::SHUT_WR;
        if how != libc::SHUT_RD && !std::mem::replace(&mut tcp.has_sent_fin, true) {
            self.send_segment(id, Segment::Fin);
        }
        self.notify(id, self.readiness(id));
        Ok(0)
    }

    pub fn close_tcp(&mut self, id: Id, is_silent: bool) {
        // A linger time of zero asks for a reset.
        let is_abortive =
            self.socket_option(id, (libc::SOL_SOCKET, libc::SO_LINGER)) == Some(&[1, 0, 0, 0, 0, 0, 0, 0]);
        let tcp = self.tcp(id);
        let (phase, has_sent_fin) = (std::mem::replace(&mut tcp.phase, Phase::Over), tcp.has_sent_fin);
        let has_unread = !std::mem::take(&mut tcp.received).is_empty();
        if is_silent {
            return tcp.stalled.clear();
        }
        for pending in std::mem::take(&mut tcp.backlog) {
            self.tcp(pending).phase = Phase::Over;
            self.send_segment(pending, Segment::Reset);
        }
        match phase {
            Phase::Connected if (has_unread || is_abortive) && !self.tcp(id).is_pipe => {
                self.send_segment(id, Segment::Reset)
            }
            Phase::Connected if !has_sent_fin => self.send_segment(id, Segment::Fin),
            _ => {}
        }
    }

    /// Resets the sockets of `host` that are connected to `remote`.
    pub fn reset_connections(&mut self, host: Host, remote: Host) {
        for id in 0..self.descriptors.all.len() {
            let description = &self.descriptors.all[id];
            if description.host == host
                && matches!(&description.object, Object::Tcp(tcp) if tcp.remote_host == Some(remote))
            {
                self.deliver(id, id, Segment::Reset);
            }
        }
    }

    fn send_segment(&mut self, id: Id, mut segment: Segment) {
        let from = self.descriptors.all[id].host;
        let (Some(to), false) = (self.tcp(id).remote_host, self.tcp(id).is_pipe) else {
            return self
                .tcp(id)
                .peer
                .into_iter()
                .zip([segment])
                .for_each(|(peer, segment)| self.deliver(id, peer, segment));
        };
        let (mut at, link, mut random) = self.sample(from, to);
        if random.percent(link.loss_percent) {
            at += RETRANSMISSION_TIMEOUT;
        }
        at = at.max(self.tcp(id).last_arrival);
        if let Segment::Data(data) = &mut segment
            && from != to
            && data.len() > 1
            && random.percent(SPLIT_PERCENT)
        {
            let head = data.drain(..=random.below(data.len() as u64 - 1) as usize).collect();
            self.transmit(at, from, to, Payload::Segment(id, Segment::Data(head)));
            at += 1_000;
        }
        self.tcp(id).last_arrival = at;
        self.transmit(at, from, to, Payload::Segment(id, segment));
    }

    pub fn arrive_tcp(&mut self, sender: Id, packet: Box<Packet>) {
        if !self.is_blocked(packet.from, packet.to) && self.tcp(sender).stalled.is_empty() {
            return self.pass(sender, *packet);
        }
        if self.tcp(sender).stalled.is_empty() {
            self.stalled.push(sender);
        }
        self.trace_packet(&packet, false);
        self.tcp(sender).stalled.push_back(packet);
    }

    /// Delivers the waiting segments whose link is open again.
    pub fn release_stalled(&mut self) {
        for sender in std::mem::take(&mut self.stalled) {
            let Some((from, to)) = self.tcp(sender).stalled.front().map(|packet| (packet.from, packet.to))
            else {
                continue;
            };
            if self.is_blocked(from, to) {
                self.stalled.push(sender);
                continue;
            }
            for packet in std::mem::take(&mut self.tcp(sender).stalled) {
                self.pass(sender, Packet { sent: self.now, ..*packet });
            }
        }
    }

    fn pass(&mut self, sender: Id, packet: Packet) {
        self.trace_packet(&packet, true);
        let Payload::Segment(_, segment) = packet.payload else { return };
        match (segment, self.tcp(sender).peer) {
            (Segment::Syn, _) => self.answer_syn(sender, packet.from, packet.to),
            (segment, Some(receiver)) => self.deliver(sender, receiver, segment),
            (_, None) => {}
        }
    }

    fn answer_syn(&mut self, client: Id, from: Host, host: Host) {
        let (remote, Some(local)) = (self.tcp(client).local, self.tcp(client).remote) else { return };
        let listener = self.hosts[host].ports.get(&(true, local.port())).copied().filter(|listener| {
            let tcp = self.tcp(*listener);
            tcp.phase == Phase::Listening
                && tcp.local.is_some_and(|it| it.ip().is_unspecified() || it.ip() == local.ip())
        });
        let listener = listener.filter(|_| {
            !self.hosts[from].links[host].is_reset && self.route(from, *local.ip()) == Some(host)
        });
        let phase = if listener.is_some() { Phase::Connected } else { Phase::Over };
        let tcp = Tcp {
            local: Some(local),
            remote,
            remote_host: Some(from),
            peer: Some(client),
            phase,
            ..Tcp::default()
        };
        let server = self.describe(host, Object::Tcp(Box::new(tcp)));
        let Some(listener) = listener else { return self.send_segment(server, Segment::Reset) };
        self.send_segment(server, Segment::SynAck);
        self.tcp(listener).backlog.push_back(server);
        self.notify(listener, EPOLLIN);
    }

    fn deliver(&mut self, sender: Id, receiver: Id, segment: Segment) {
        let tcp = self.tcp(receiver);
        let events = match (segment, tcp.phase) {
            (Segment::Reset | Segment::Fin, Phase::Over) => return,
            (_, Phase::Over) => {
                tcp.peer = Some(sender);
                return self.send_segment(receiver, Segment::Reset);
            }
            (Segment::Reset, phase) => {
                tcp.error = match phase {
                    Phase::Connecting => libc::ECONNREFUSED,
                    _ if tcp.has_fin => libc::EPIPE,
                    _ => libc::ECONNRESET,
                };
                tcp.phase = Phase::Over;
                tcp.readiness()
            }
            (Segment::Syn | Segment::SynAck, _) => {
                (tcp.phase, tcp.peer) = (Phase::Connected, Some(sender));
                EPOLLOUT
            }
            (Segment::Data(data), _) => {
                if tcp.received.is_empty() {
                    tcp.received = data.into();
                } else {
                    tcp.received.extend(data);
                }
                EPOLLIN
            }
            (Segment::Fin, _) => {
                tcp.has_fin = true;
                EPOLLIN | EPOLLRDHUP
            }
        };
        self.notify(receiver, events);
    }
}
