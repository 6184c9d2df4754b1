//! Addresses, ports, and the transport of packets between hosts. The network has IPv4 only.

use std::net::{Ipv4Addr, SocketAddrV4};

use super::descriptors::Id;
use super::scheduler::Due;
use super::state::{Random, Result, State, errno};
use super::tcp::Segment;
use super::{Event, Host, Link};

const LOOPBACK_LATENCY: u64 = 10_000;
const EPHEMERAL_PORTS: std::ops::Range<u16> = 32_768..61_000;

pub(super) enum Payload {
    /// A segment from a TCP socket.
    Segment(Id, Segment),
    /// A datagram from a UDP socket, with its source and destination.
    Datagram(Id, SocketAddrV4, SocketAddrV4, Vec<u8>),
}

pub(super) struct Packet {
    pub from: Host,
    pub to: Host,
    pub sent: u64,
    pub payload: Payload,
}

impl State {
    /// The host that `from` reaches at an address.
    pub fn route(&self, from: Host, address: Ipv4Addr) -> Option<Host> {
        let is_local = address.is_loopback() || address.is_unspecified();
        if is_local { Some(from) } else { self.hosts.iter().position(|machine| machine.address == address) }
    }

    /// The source address of packets from `host` to `destination`.
    pub fn source(&self, host: Host, destination: Ipv4Addr) -> Ipv4Addr {
        if destination.is_loopback() { Ipv4Addr::LOCALHOST } else { self.hosts[host].address }
    }

    /// Binds a socket to a port, or to a free port if it is 0. Returns the resulting address.
    pub fn bind_port(&mut self, id: Id, is_tcp: bool, mut address: SocketAddrV4) -> Result<SocketAddrV4> {
        let host = self.descriptors.all[id].host;
        if self.route(host, *address.ip()) != Some(host) {
            return errno(libc::EADDRNOTAVAIL);
        }
        let machine = &mut self.hosts[host];
        if address.port() == 0 {
            let next = (machine.last_ephemeral_port + 1).max(EPHEMERAL_PORTS.start);
            let mut candidates = (next..EPHEMERAL_PORTS.end).chain(EPHEMERAL_PORTS);
            let Some(port) = candidates.find(|port| !machine.ports.contains_key(&(is_tcp, *port))) else {
                return errno(libc::EADDRINUSE);
            };
            machine.last_ephemeral_port = port;
            address.set_port(port);
        }
        if machine.ports.contains_key(&(is_tcp, address.port())) {
            return errno(libc::EADDRINUSE);
        }
        machine.ports.insert((is_tcp, address.port()), id);
        Ok(address)
    }

    pub fn set_link(&mut self, from: Host, to: Host, link: Link) {
        let before = std::mem::replace(&mut self.hosts[from].links[to], link);
        if link.is_reset && !before.is_reset {
            self.reset_connections(from, to);
        }
        if before.is_blocked && !link.is_blocked {
            self.release_stalled();
        }
    }

    pub fn is_blocked(&self, from: Host, to: Host) -> bool {
        self.hosts[from].links[to].is_blocked || !self.hosts[to].has_power
    }

    /// Samples the arrival time of a packet that is sent now. Also returns its link, and a generator for further choices.
    pub fn sample(&mut self, from: Host, to: Host) -> (u64, Link, Random) {
        let machine = &mut self.hosts[from];
        machine.burst = (self.now, if machine.burst.0 == self.now { machine.burst.1 + 1 } else { 0 });
        // The choices depend on the time, not on earlier packets, so removing a fault changes few of them.
        let mut random = self.random.at(self.now).at((from as u64) << 32 | machine.burst.1);
        let link = if from == to { Link::default() } else { machine.links[to] };
        (self.now + (link.latency.0 + random.below(link.latency.1)).max(LOOPBACK_LATENCY), link, random)
    }

    pub fn transmit(&mut self, at: u64, from: Host, to: Host, payload: Payload) {
        self.schedule(at, Due::Arrival(Box::new(Packet { from, to, sent: self.now, payload })));
    }

    pub fn arrive(&mut self, packet: Box<Packet>) {
        match packet.payload {
            Payload::Segment(sender, _) => self.arrive_tcp(sender, packet),
            Payload::Datagram(..) => self.arrive_udp(*packet),
        }
    }

    pub fn trace_packet(&mut self, packet: &Packet, is_delivered: bool) {
        let data = match &packet.payload {
            Payload::Segment(_, Segment::Data(data)) | Payload::Datagram(.., data) => Some(data.as_slice()),
            Payload::Segment(_, Segment::Reset) => None,
            Payload::Segment(..) => return,
        };
        self.trace(Event::Packet {
            from: packet.from,
            to: packet.to,
            age: self.now - packet.sent,
            is_delivered,
            data,
        });
    }
}
