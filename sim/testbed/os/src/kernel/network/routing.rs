//! Addresses, ports, and the transport of packets between hosts.
//!
//! All hosts are on one link, whatever their addresses. The host with the address `10.0.0.7` also has `fd00::a00:7`.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libc::{IPPROTO_TCP, SO_REUSEADDR, SO_REUSEPORT, SOL_SOCKET};

use super::Network;
use super::endpoint::{Endpoint, Socket};
use super::tcp::Segment;
use super::udp::Datagram;
use crate::kernel::abi::{Result, errno};
use crate::kernel::descriptors::Id;
use crate::kernel::interface::{Event, Frame, FrameKind, Host, Link};
use crate::kernel::waiting::{Due, Random};

const LOOPBACK_LATENCY: u64 = 10_000;
const EPHEMERAL_PORTS: std::ops::Range<u16> = 32_768..61_000;
/// The index of the interface that leads to the other hosts. That of the loopback interface is 1.
pub(super) const INTERFACE: i32 = 2;

pub(super) enum Payload {
    Segment(Segment),
    Datagram(Box<Datagram>),
}

pub(super) struct Packet {
    pub from: Host,
    pub to: Host,
    pub sent: u64,
    pub sender: Id,
    pub payload: Payload,
}

/// The mask of the network that an interface reports. Other fixed addresses than those of 10/8 get Docker's default.
pub(super) fn netmask(address: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::new(255, if matches!(address.octets()[0], 10 | 127) { 0 } else { 255 }, 0, 0)
}

pub(super) fn broadcast(address: Ipv4Addr) -> Ipv4Addr {
    address | !netmask(address)
}

pub(crate) fn loopback(is_v6: bool) -> IpAddr {
    if is_v6 { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() }
}

impl Network {
    pub fn address(&self, host: Host, is_v6: bool) -> IpAddr {
        let address = self.interfaces[host].address;
        if is_v6 {
            Ipv6Addr::from(0xfd00 << 112 | u128::from(address.to_bits())).into()
        } else {
            address.into()
        }
    }

    pub(super) fn is_broadcast(&self, ip: IpAddr) -> bool {
        ip == Ipv4Addr::BROADCAST || self.interfaces.iter().any(|it| ip == broadcast(it.address))
    }

    /// The host that `from` reaches at an address.
    pub(super) fn route(&self, from: Host, ip: IpAddr) -> Option<Host> {
        let is_local = ip.is_loopback() || ip.is_unspecified();
        if is_local { Some(from) } else { self.hosts().find(|host| self.address(*host, ip.is_ipv6()) == ip) }
    }

    /// The hosts and ports to which the sockets of a program are connected.
    pub fn peers_of(&self, program: usize) -> impl Iterator<Item = (Host, u16)> {
        self.descriptors_of(program).filter_map(|(_, id)| {
            let remote = self.get::<Endpoint>(id)?.socket.remote?;
            Some((self.route(self.host_of(id), remote.ip())?, remote.port()))
        })
    }

    /// Binds a socket if necessary. Returns the source and the destination of its packets to the `sockaddr` in `name`.
    pub(super) fn endpoints(&mut self, id: Id, name: &[u8]) -> Result<(SocketAddr, SocketAddr)> {
        let (host, socket) = (self.host_of(id), self.socket_of(id));
        let mut remote = socket.decode(name, true)?;
        let bound =
            socket.local.map(|local| local.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
        if remote.ip().is_unspecified() {
            remote.set_ip(bound.filter(IpAddr::is_ipv4).unwrap_or(loopback(remote.is_ipv6())));
        }
        let source = match bound {
            _ if remote.is_ipv4() && socket.is_v6_only() => return errno(libc::ENETUNREACH),
            Some(ip) if ip.is_ipv4() != remote.is_ipv4() => return errno(libc::ENETUNREACH),
            Some(ip) if ip.is_loopback() && self.route(host, remote.ip()) != Some(host) => {
                return errno(libc::EINVAL);
            }
            Some(ip) => ip,
            None if remote.ip().is_loopback() => loopback(remote.is_ipv6()),
            None => self.address(host, remote.is_ipv6()),
        };
        Ok(((source, self.ensure_port(id)?).into(), remote))
    }

    /// Returns the port of a socket, after binding it to a free one if necessary.
    pub(super) fn ensure_port(&mut self, id: Id) -> Result<u16> {
        let (local, wildcard) = (self.socket(id).local, self.socket(id).wildcard());
        local.map_or_else(|| self.bind_port(id, wildcard), |local| Ok(local.port()))
    }

    /// Binds a socket to a port, or to a free port if it is 0. Returns that port.
    pub(super) fn bind_port(&mut self, id: Id, mut address: SocketAddr) -> Result<u16> {
        let (host, protocol) = (self.host_of(id), self.socket(id).protocol);
        let is_free = self.socket(id).has(libc::IPPROTO_IP, libc::IP_FREEBIND)
            || self.socket(id).has(libc::IPPROTO_IPV6, libc::IPV6_FREEBIND);
        if self.route(host, address.ip()) != Some(host)
            && !is_free
            && !address.ip().is_multicast()
            && !self.is_broadcast(address.ip())
        {
            return errno(libc::EADDRNOTAVAIL);
        }
        let interface = &mut self.interfaces[host];
        if address.port() == 0 {
            let next = (interface.last_ephemeral_port + 1).max(EPHEMERAL_PORTS.start);
            let mut candidates = (next..EPHEMERAL_PORTS.end).chain(EPHEMERAL_PORTS);
            let Some(port) = candidates.find(|port| !interface.ports.contains_key(&(protocol, *port))) else {
                return errno(libc::EADDRINUSE);
            };
            interface.last_ephemeral_port = port;
            address.set_port(port);
        }
        self.socket(id).local = Some(address);
        if self.has_port_conflict(id) {
            self.socket(id).local = None;
            return errno(libc::EADDRINUSE);
        }
        self.interfaces[host].ports.entry((protocol, address.port())).or_default().push(id);
        Ok(address.port())
    }

    /// The sockets that are bound to a port, in the order in which they were bound.
    pub(super) fn bound_to(
        &self,
        host: Host,
        protocol: i32,
        port: u16,
    ) -> impl Iterator<Item = (Id, &Socket)> {
        let ids = self.interfaces[host].ports.get(&(protocol, port)).into_iter().flatten();
        ids.map(|id| (*id, self.socket_of(*id)))
    }

    /// Whether another socket prevents this one from using its local address.
    pub(super) fn has_port_conflict(&self, id: Id) -> bool {
        let (host, own) = (self.host_of(id), self.socket_of(id));
        let Some(local) = own.local else { return false };
        self.bound_to(host, own.protocol, local.port()).filter(|(other, _)| *other != id).any(
            |(other, socket)| {
                let both = |name| own.has(SOL_SOCKET, name) && socket.has(SOL_SOCKET, name);
                let is_listening = self.is_listening(other);
                let overlaps =
                    socket.covers(local.ip()) || socket.local.is_some_and(|it| own.covers(it.ip()));
                overlaps && !both(SO_REUSEPORT) && (is_listening || !both(SO_REUSEADDR))
            },
        )
    }

    pub(super) fn release_port(&mut self, id: Id) {
        let (host, socket) = (self.host_of(id), self.socket_of(id));
        let Some(key) = socket.local.map(|local| (socket.protocol, local.port())) else { return };
        let ports = &mut self.interfaces[host].ports;
        ports.entry(key).or_default().retain(|other| *other != id);
        if ports[&key].is_empty() {
            ports.remove(&key);
        }
    }

    /// Chooses the socket that gets a packet from `source`: the most specific one, and then the one that was bound last.
    /// Sockets with `SO_REUSEPORT` share the packets by their source.
    pub(super) fn choose_receiver(&self, mut candidates: Vec<Id>, source: SocketAddr) -> Option<Id> {
        let socket = |id: &Id| self.socket_of(*id);
        let rank = |id: &Id| {
            let socket = socket(id);
            let is_specific = socket.local.is_some_and(|local| !local.ip().is_unspecified());
            (
                is_specific,
                socket.protocol != IPPROTO_TCP && socket.remote.is_some(),
                socket.family == libc::AF_INET,
            )
        };
        let best = candidates.iter().map(rank).max()?;
        candidates.retain(|id| rank(id) == best);
        if candidates.len() > 1 && candidates.iter().all(|id| socket(id).has(SOL_SOCKET, SO_REUSEPORT)) {
            return Some(
                candidates[self.random().at(source.port().into()).below(candidates.len() as u64) as usize],
            );
        }
        candidates.pop()
    }

    pub fn set_link(&mut self, from: Host, to: Host, link: Link) {
        let before = std::mem::replace(&mut self.interfaces[from].links[to], link);
        if link.is_reset && !before.is_reset {
            self.reset_connections(from, to);
        }
        if before.is_blocked && !link.is_blocked {
            self.release_stalled();
        }
    }

    pub(super) fn is_blocked(&self, from: Host, to: Host) -> bool {
        self.interfaces[from].links[to].is_blocked || !self.machine(to).has_power
    }

    /// Samples the arrival time of a packet that is sent now. Also returns its link, and a generator for further choices.
    pub(super) fn sample(&mut self, from: Host, to: Host) -> (u64, Link, Random) {
        let (now, interface) = (self.now(), &mut self.interfaces[from]);
        interface.burst = (now, if interface.burst.0 == now { interface.burst.1 + 1 } else { 0 });
        // The choices depend on the time, not on earlier packets, so removing a fault changes few of them.
        let mut random = self.files.random().at(now).at((from as u64) << 32 | interface.burst.1);
        let link = if from == to { Link::default() } else { interface.links[to] };
        (now + (link.latency.0 + random.below(link.latency.1)).max(LOOPBACK_LATENCY), link, random)
    }

    pub(super) fn transmit(&mut self, at: u64, sender: Id, to: Host, payload: Payload) {
        let from = self.host_of(sender);
        let packet = Packet { from, to, sent: self.now(), sender, payload };
        self.schedule(at, Due::Arrival(Box::new(packet)));
    }

    /// Takes the packet of a [`Due::Arrival`].
    pub fn arrive(&mut self, packet: Box<dyn Any>) {
        let Some(packet) = packet.downcast().ok().and_then(|packet| self.pass_holds(packet)) else { return };
        match packet.payload {
            Payload::Segment(_) => self.arrive_tcp(packet),
            Payload::Datagram(_) => self.arrive_udp(&packet),
        }
    }

    #[cold]
    /// A packet with its addresses, unless its sockets have none.
    fn frame<'a>(&mut self, packet: &'a Packet) -> Option<Frame<'a>> {
        let (kind, data, ends) = match &packet.payload {
            Payload::Datagram(it) => {
                (FrameKind::Datagram, it.data.as_slice(), Some((it.source, it.destination)))
            }
            Payload::Segment(segment) => {
                let (kind, data) = match segment {
                    Segment::Syn => (FrameKind::Syn, &[][..]),
                    Segment::SynAck => (FrameKind::SynAck, &[][..]),
                    Segment::Data(data) => (FrameKind::Data, data.as_slice()),
                    Segment::Fin => (FrameKind::Fin, &[][..]),
                    Segment::Reset => (FrameKind::Reset, &[][..]),
                };
                // The sender of a refusal has no addresses.
                let peer = self.tcp(packet.sender).peer;
                let ends = |id| self.socket_of(id).local.zip(self.socket_of(id).remote);
                (
                    kind,
                    data,
                    ends(packet.sender).or_else(|| ends(peer?).map(|(local, remote)| (remote, local))),
                )
            }
        };
        let (source, destination) = ends?;
        let is_v6 = destination.ip().to_canonical().is_ipv6();
        let [source, destination] =
            [(source, packet.from), (destination, packet.to)].map(|(address, host)| {
                let ip =
                    Some(address.ip().to_canonical()).filter(|it| !it.is_loopback() && !it.is_unspecified());
                SocketAddr::new(ip.unwrap_or(self.address(host, is_v6)), address.port())
            });
        Some(Frame { source, destination, kind, data })
    }

    pub(super) fn trace_packet(&mut self, packet: &Packet, is_delivered: bool) {
        let frame =
            (self.options.captures || self.options.traces_files).then(|| self.frame(packet)).flatten();
        if let Some(frame) = frame.filter(|_| is_delivered && self.options.captures) {
            self.trace(Event::Captured(frame));
        }
        let connection = frame.filter(|_| matches!(packet.payload, Payload::Segment(_)));
        let ports = connection.map(|frame| (frame.source.port(), frame.destination.port()));
        let data = match &packet.payload {
            Payload::Segment(Segment::Data(data)) => Some(data.as_slice()),
            Payload::Datagram(datagram) => Some(datagram.data.as_slice()),
            Payload::Segment(Segment::Reset) => None,
            Payload::Segment(_) => return,
        };
        let age = self.now() - packet.sent;
        self.trace(Event::Packet { from: packet.from, to: packet.to, age, is_delivered, data, ports });
    }
}
