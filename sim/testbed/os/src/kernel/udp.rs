//! UDP sockets.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::Event;
use super::calls::Call;
use super::descriptors::{Id, Object};
use super::memory::{Buffer, capacity};
use super::network::{Packet, Payload};
use super::state::{Result, State, errno};

const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Further datagrams are dropped until the socket is read.
const QUEUED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Udp {
    pub local: Option<SocketAddrV4>,
    pub remote: Option<SocketAddrV4>,
    /// The error that the next operation reports, or 0.
    pub error: i32,
    received: VecDeque<(SocketAddrV4, Vec<u8>)>,
}

impl Udp {
    pub fn readiness(&self) -> i32 {
        let readable = if self.received.is_empty() { 0 } else { libc::EPOLLIN };
        libc::EPOLLOUT | readable | if self.error == 0 { 0 } else { libc::EPOLLERR }
    }
}

impl State {
    /// Returns the socket, after reporting its pending error.
    fn udp(&mut self, id: Id) -> Result<&mut Udp> {
        match self.object(id) {
            Object::Udp(udp) if udp.error != 0 => errno(std::mem::take(&mut udp.error)),
            Object::Udp(udp) => Ok(udp),
            _ => errno(libc::ENOTSOCK),
        }
    }

    /// Binds the socket if necessary, and returns the source address of its datagrams to `remote`.
    fn source_address(&mut self, id: Id, remote: SocketAddrV4) -> Result<SocketAddrV4> {
        let local = match self.udp(id)?.local {
            Some(local) => local,
            None => self.bind_port(id, false, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0))?,
        };
        self.udp(id)?.local = Some(local);
        Ok(SocketAddrV4::new(self.source(self.descriptors.all[id].host, *remote.ip()), local.port()))
    }

    pub fn connect_udp(&mut self, id: Id, remote: SocketAddrV4) -> Result {
        let source = self.source_address(id, remote)?;
        let udp = self.udp(id)?;
        (udp.local, udp.remote) = (Some(source), Some(remote));
        Ok(0)
    }

    pub fn send_udp(&mut self, id: Id, call: &Call, buffers: &[Buffer], to: Option<SocketAddrV4>) -> Result {
        let Some(remote) = to.or(self.udp(id)?.remote) else { return errno(libc::EDESTADDRREQ) };
        let (length, from) = (capacity(buffers), self.descriptors.all[id].host);
        if length > DATAGRAM_BYTES_MAX {
            return errno(libc::EMSGSIZE);
        }
        let (source, data) = (self.source_address(id, remote)?, call.memory.gather(buffers, 0, length));
        self.trace(Event::Sent(from, &data));
        let Some(to) = self.route(from, *remote.ip()) else { return Ok(length) };
        let (at, link, mut random) = self.sample(from, to);
        if random.percent(link.duplicate_percent) {
            self.transmit(
                at + random.below(20 * link.latency.1),
                from,
                to,
                Payload::Datagram(id, source, remote, data.clone()),
            );
        }
        let payload = Payload::Datagram(id, source, remote, data);
        if link.is_blocked || random.percent(link.loss_percent) {
            self.trace_packet(&Packet { from, to, sent: self.now, payload }, false);
        } else {
            self.transmit(at, from, to, payload);
        }
        Ok(length)
    }

    pub fn arrive_udp(&mut self, packet: Packet) {
        let Payload::Datagram(sender, source, destination, _) = packet.payload else { return };
        let accepts = |udp: &Udp| {
            let is_bound =
                udp.local.is_some_and(|it| it.ip().is_unspecified() || it.ip() == destination.ip());
            is_bound && udp.remote.is_none_or(|remote| remote == source)
        };
        let receiver = self.hosts[packet.to].ports.get(&(false, destination.port())).copied();
        let receiver = receiver
            .filter(|id| matches!(&self.descriptors.all[*id].object, Object::Udp(udp) if accepts(udp)));
        self.trace_packet(&packet, receiver.is_some());
        let (has_power, Payload::Datagram(.., data)) = (self.hosts[packet.to].has_power, packet.payload)
        else {
            return;
        };
        let id = receiver.unwrap_or(sender);
        match self.object(id) {
            Object::Udp(udp) if receiver.is_some() && udp.received.len() < QUEUED_MAX => {
                udp.received.push_back((source, data))
            }
            // A connected sender learns of a closed port, as through ICMP.
            Object::Udp(udp) if receiver.is_none() && has_power && udp.remote == Some(destination) => {
                udp.error = libc::ECONNREFUSED;
            }
            _ => return,
        }
        self.notify(id, libc::EPOLLIN | libc::EPOLLERR);
    }

    /// Receives a datagram. `sender` is the buffer for its source address, and the address of that buffer's length.
    pub fn receive_udp(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        sender: (usize, usize),
    ) -> Result {
        let udp = self.udp(id)?;
        let Some((source, data)) = udp.received.front() else {
            return self.would_block(id, call, flags, libc::SO_RCVTIMEO);
        };
        call.memory.write_address(sender.0, sender.1, *source);
        let copied = call.memory.scatter(buffers, data);
        let length = if flags & libc::MSG_TRUNC != 0 { data.len() } else { copied };
        if flags & libc::MSG_PEEK == 0 {
            udp.received.pop_front();
        }
        Ok(length)
    }
}
