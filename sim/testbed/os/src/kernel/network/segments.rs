//! The transport of TCP segments. Whatever the faults are, a socket receives a prefix of its peer's stream.

use libc::{EPOLLIN, EPOLLOUT, IPPROTO_TCP};

use super::Network;
use super::endpoint::{Endpoint, Socket, Transport};
use super::options::RECEIVE_BUFFER;
use super::routing::{Packet, Payload};
use super::tcp::{Phase, Segment, Tcp};
use super::tcp_timers::RETRANSMISSION_TIMEOUT;
use crate::kernel::descriptors::Id;
use crate::kernel::interface::Host;

/// The share of writes that arrive in two parts.
const SPLIT_PERCENT: u64 = 2;
/// A write that exceeds the MTU of the loopback interface always arrives in parts, on any link.
const WHOLE_BYTES_MAX: usize = 64 << 10;
/// The time between two parts, in nanoseconds.
const PART_INTERVAL: u64 = 1_000;

/// Whether a segment is lost with the state of its sender. The others answer segments that the peer would retransmit.
fn needs_sender(packet: &Packet) -> bool {
    !matches!(packet.payload, Payload::Segment(Segment::SynAck | Segment::Reset))
}

impl Network {
    /// Resets the sockets of `host` that are connected to `remote`.
    pub(super) fn reset_connections(&mut self, host: Host, remote: Host) {
        for id in self.descriptions() {
            if self.host_of(id) == host
                && matches!(self.transport(id), Some(Transport::Tcp(tcp)) if tcp.remote_host == Some(remote))
            {
                self.deliver(id, id, Segment::Reset);
            }
        }
    }

    /// Stops the retransmissions of a socket.
    pub(super) fn forget(&mut self, id: Id) {
        let tcp = self.tcp(id);
        tcp.is_forgotten = true;
        tcp.has_gap |= tcp.stalled.iter().any(|packet| needs_sender(packet));
        tcp.stalled.retain(|packet| !needs_sender(packet));
    }

    pub(super) fn send_segment(&mut self, id: Id, mut segment: Segment) {
        let (from, Some(to)) = (self.host_of(id), self.tcp(id).remote_host) else { return };
        let (mut at, link, mut random) = self.sample(from, to);
        if random.percent(link.loss_percent) {
            at += RETRANSMISSION_TIMEOUT;
        }
        at = at.max(self.tcp(id).last_arrival);
        while let Segment::Data(data) = &mut segment
            && data.len() > WHOLE_BYTES_MAX
        {
            let parts = 1 + random.below(((data.len() - 1) / WHOLE_BYTES_MAX) as u64) as usize;
            let rest = data.split_off(parts * WHOLE_BYTES_MAX);
            self.transmit(at, id, to, Payload::Segment(Segment::Data(std::mem::replace(data, rest))));
            at += PART_INTERVAL;
        }
        if let Segment::Data(data) = &mut segment
            && from != to
            && data.len() > 1
            && random.percent(SPLIT_PERCENT)
        {
            let head = data.drain(..=random.below(data.len() as u64 - 1) as usize).collect();
            self.transmit(at, id, to, Payload::Segment(Segment::Data(head)));
            at += PART_INTERVAL;
        }
        self.tcp(id).last_arrival = at;
        self.transmit(at, id, to, Payload::Segment(segment));
    }

    pub(super) fn arrive_tcp(&mut self, packet: Box<Packet>) {
        let (sender, is_blocked) = (packet.sender, self.is_blocked(packet.from, packet.to));
        let (is_unanswered, tcp) = (self.is_blocked(packet.to, packet.from), self.tcp(sender));
        let stalls = is_blocked || !tcp.stalled.is_empty();
        if tcp.is_forgotten && (stalls || tcp.has_gap) && needs_sender(&packet) {
            tcp.has_gap = true;
            return self.trace_packet(&packet, false);
        }
        if (stalls || is_unanswered) && tcp.timers.unacknowledged_since.is_none() {
            tcp.timers.unacknowledged_since = Some(packet.sent);
            self.unacknowledged.push(sender);
            self.set_tcp_timer(sender);
        }
        if !stalls {
            return self.pass(*packet);
        }
        self.trace_packet(&packet, false);
        self.tcp(sender).stalled.push_back(packet);
    }

    pub fn set_backoff(&mut self, backs_off: bool) {
        if std::mem::replace(&mut self.backs_off, backs_off) && !backs_off {
            self.release_stalled();
        }
    }

    pub fn backoff_left(&self) -> u64 {
        let times = self.unacknowledged.iter().filter_map(|id| match self.transport(*id)? {
            Transport::Tcp(tcp) if !tcp.stalled.is_empty() => tcp.timers.retransmits_at,
            _ => None,
        });
        times.max().unwrap_or(0).saturating_sub(self.now())
    }

    /// Delivers the waiting segments whose link is open again, unless they must wait for a retransmission.
    pub(super) fn release_stalled(&mut self) {
        for sender in std::mem::take(&mut self.unacknowledged) {
            let (from, Some(to)) = (self.host_of(sender), self.tcp(sender).remote_host) else {
                continue;
            };
            let waits = !self.is_blocked(from, to) && self.awaits_retransmission(sender);
            if !waits {
                self.tcp(sender).timers.retransmits_at = None;
            }
            if !waits && !self.is_blocked(from, to) {
                for packet in std::mem::take(&mut self.tcp(sender).stalled) {
                    self.pass(Packet { sent: self.now(), ..*packet });
                }
            }
            if waits || self.is_blocked(from, to) || self.is_blocked(to, from) {
                self.unacknowledged.push(sender);
            } else {
                self.tcp(sender).timers.unacknowledged_since = None;
                self.hear_peer(sender);
                self.set_tcp_timer(sender);
                self.wake_lingering(sender);
            }
        }
    }

    /// Notes that `receiver` has read data, which makes room for more.
    pub(super) fn open_window(&mut self, sender: Id, receiver: Id) {
        if self.tcp(sender).timers.window_closed_since.take().is_none() {
            return;
        } else if self.tcp(sender).is_forgotten && self.machine(self.host_of(sender)).has_power {
            // The window update finds no connection.
            return self.send_segment(sender, Segment::Reset);
        }
        self.check_window(sender, receiver);
        self.set_tcp_timer(sender);
        self.wake_lingering(sender);
    }

    /// Data that exceeds the receive buffer stands for data that waits in the send buffer, behind a zero window.
    fn check_window(&mut self, sender: Id, receiver: Id) {
        let (now, (tcp, socket)) = (self.now(), self.connection(receiver));
        if tcp.received.len() > socket.option(RECEIVE_BUFFER) as usize {
            self.tcp(sender).timers.window_closed_since.get_or_insert(now);
            self.set_tcp_timer(sender);
        }
    }

    fn pass(&mut self, packet: Packet) {
        self.trace_packet(&packet, true);
        let Payload::Segment(segment) = packet.payload else { return };
        match (segment, self.tcp(packet.sender).peer) {
            (Segment::Syn, _) => self.answer_syn(packet.sender, packet.from, packet.to),
            (segment, Some(receiver)) => {
                // The acknowledgment takes no time.
                self.hear_peer(packet.sender);
                self.tcp(packet.sender).is_finished |= matches!(segment, Segment::Fin);
                self.wake_lingering(packet.sender);
                self.deliver(packet.sender, receiver, segment);
            }
            (_, None) => {}
        }
    }

    fn answer_syn(&mut self, client: Id, from: Host, host: Host) {
        let (Some(remote), Some(local)) = (self.socket(client).local, self.socket(client).remote) else {
            return;
        };

        let bound = self.bound_to(host, IPPROTO_TCP, local.port());
        let listeners = bound
            .filter(|(id, socket)| self.is_listening(*id) && socket.covers(local.ip()))
            .map(|(id, _)| id);
        let is_reachable =
            !self.interfaces[from].links[host].is_reset && self.route(from, local.ip()) == Some(host);
        let listener = self.choose_receiver(listeners.collect(), remote).filter(|_| is_reachable);
        let phase = if listener.is_some() { Phase::Connected } else { Phase::Over };
        let server = self.describe(
            host,
            Endpoint { socket: Socket::default(), transport: Transport::Tcp(Tcp::default()) },
        );
        let tcp = self.tcp(server);
        (tcp.remote_host, tcp.peer, tcp.phase) = (Some(from), Some(client), phase);
        let Some(listener) = listener else { return self.send_segment(server, Segment::Reset) };
        // The connection inherits the listener's options, and keeps its port in use.
        *self.socket(server) =
            Socket { local: Some(local), remote: Some(remote), ..self.socket(listener).clone() };
        self.interfaces[host].ports.entry((IPPROTO_TCP, local.port())).or_default().push(server);
        self.hear_peer(server);
        self.set_tcp_timer(server);
        self.send_segment(server, Segment::SynAck);
        self.tcp(listener).backlog.push_back(server);
        self.notify(listener, EPOLLIN);
    }

    fn deliver(&mut self, sender: Id, receiver: Id, segment: Segment) {
        self.hear_peer(receiver);
        let (tcp, socket): (&mut Tcp, _) = self.connection(receiver);
        let events = match (segment, tcp.phase) {
            (Segment::Reset, Phase::Over) if tcp.is_lingering => {
                self.forget(receiver);
                0
            }
            (Segment::Reset | Segment::Fin, Phase::Over) | (_, Phase::Idle | Phase::Listening) => return,
            (_, Phase::Over) => {
                tcp.peer = Some(sender);
                return self.send_segment(receiver, Segment::Reset);
            }
            (Segment::Reset, Phase::Connecting) => return self.abort(receiver, libc::ECONNREFUSED),
            (Segment::Reset, _) if !tcp.is_open(socket) => return,
            (Segment::Reset, _) => {
                // What exceeds the receive buffer was still in the send buffer of the peer, which has discarded it.
                let limit = socket.option(RECEIVE_BUFFER) as usize;
                tcp.has_fin &= tcp.received.len() <= limit;
                tcp.received.truncate(limit);
                let error = if tcp.has_fin { libc::EPIPE } else { libc::ECONNRESET };
                return self.abort(receiver, error);
            }
            (Segment::Syn | Segment::SynAck, _) => {
                (tcp.phase, tcp.peer) = (Phase::Connected, Some(sender));
                self.set_tcp_timer(receiver);
                EPOLLOUT
            }
            (Segment::Data(_), _) if socket.is_read_shut && socket.is_write_shut => {
                self.abort(receiver, libc::ECONNRESET);
                return self.send_segment(receiver, Segment::Reset);
            }
            (Segment::Data(data), _) => {
                if tcp.received.is_empty() {
                    tcp.received = data.into();
                } else {
                    tcp.received.extend(data);
                }
                self.check_window(sender, receiver);
                EPOLLIN
            }
            (Segment::Fin, _) => {
                (tcp.has_fin, socket.is_read_shut) = (true, true);
                !0
            }
        };
        self.notify(receiver, events);
    }
}
