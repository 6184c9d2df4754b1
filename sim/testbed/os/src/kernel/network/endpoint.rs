//! A socket as a kind of descriptor, and the state that TCP, UDP and Unix sockets share.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libc::{AF_INET, AF_INET6, SOCK_DGRAM};

use super::local::Local;
use super::message::Envelope;
use super::netlink::Route;
use super::tcp::Tcp;
use super::udp::Udp;
use super::{Network, options};
use crate::kernel::abi::{Buffer, Call, Result, Stop, capacity, errno, unknown, when};
use crate::kernel::descriptors::{Descriptors, Id, Object, with_synonyms};

/// The start of a `sockaddr` with the family `AF_UNSPEC`.
pub(super) const UNSPECIFIED: [u8; 2] = [0; 2];

pub(super) enum Transport {
    Tcp(Tcp),
    Udp(Udp),
    Local(Local),
    Route(Route),
}

pub(super) struct Endpoint {
    pub socket: Socket,
    pub transport: Transport,
}

impl Object for Endpoint {
    type Subsystem = Network;

    fn mode(&self) -> u32 {
        libc::S_IFSOCK | 0o777
    }

    fn readiness(&self, all: &Descriptors, id: Id) -> i32 {
        with_synonyms(match &self.transport {
            Transport::Tcp(tcp) => tcp.readiness(&self.socket),
            Transport::Udp(udp) => udp.readiness(&self.socket),
            Transport::Local(local) => local.readiness(&self.socket, all, id),
            Transport::Route(route) => route.readiness(),
        })
    }

    fn ends_with_host(&self) -> bool {
        !matches!(self.transport, Transport::Local(_))
    }

    fn outlives_release(&self) -> bool {
        matches!(self.transport, Transport::Tcp(_) | Transport::Local(_))
    }

    fn read(kernel: &mut Network, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        if capacity(buffers) == 0 {
            Ok(0)
        } else {
            kernel.receive(id, call, buffers, 0, &mut Envelope::default())
        }
    }

    fn write(kernel: &mut Network, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        kernel.send(id, call, buffers, 0, &Envelope::default())
    }

    fn ioctl(
        kernel: &mut Network,
        id: Id,
        call: &Call,
        request: libc::Ioctl,
        address: usize,
    ) -> Option<Result> {
        const SIOCATMARK: libc::Ioctl = 0x8905;
        let count = match (request, kernel.transport(id)?) {
            (libc::FIONREAD, Transport::Tcp(tcp)) => tcp.readable(),
            (libc::FIONREAD, Transport::Udp(udp)) => Ok(udp.readable()),
            (libc::FIONREAD, Transport::Local(local)) => local.readable(),
            (libc::TIOCOUTQ, Transport::Tcp(tcp)) => Ok(kernel.unacknowledged_bytes(tcp)),
            (libc::TIOCOUTQ, Transport::Local(local)) => Ok(local.unread(kernel.socket_of(id), kernel)),
            (libc::TIOCOUTQ | SIOCATMARK, _) => Ok(0),
            _ => return kernel.interface_request(call, request, address),
        };
        Some(count.and_then(|count| call.reply(address, count as i32)))
    }

    fn release(kernel: &mut Network, id: Id, is_silent: bool) {
        kernel.release_port(id);
        match kernel.endpoint(id).transport {
            Transport::Tcp(_) => kernel.close_tcp(id, is_silent),
            Transport::Local(_) => kernel.close_local(id),
            Transport::Udp(_) | Transport::Route(_) => {}
        }
    }

    fn ring(kernel: &mut Network, id: Id) {
        kernel.check_tcp_timer(id);
    }
}

const IS_SOCKET: &str = "only the descriptions of sockets are used as such";

impl Network {
    #[inline]
    pub(super) fn endpoint(&mut self, id: Id) -> &mut Endpoint {
        self.get_mut(id).expect(IS_SOCKET)
    }

    #[inline]
    pub(super) fn socket(&mut self, id: Id) -> &mut Socket {
        &mut self.endpoint(id).socket
    }

    #[inline]
    pub(super) fn socket_of(&self, id: Id) -> &Socket {
        &self.get::<Endpoint>(id).expect(IS_SOCKET).socket
    }

    /// Returns `None` if the description is not a socket.
    #[inline]
    pub(super) fn transport(&self, id: Id) -> Option<&Transport> {
        self.get::<Endpoint>(id).map(|endpoint| &endpoint.transport)
    }

    pub(super) fn is_listening(&self, id: Id) -> bool {
        match self.transport(id) {
            Some(Transport::Tcp(tcp)) => tcp.is_listening(),
            Some(Transport::Local(local)) => local.is_listening(),
            _ => false,
        }
    }

    /// Whether a call that reads from a stream socket has enough bytes to return.
    #[inline]
    pub(super) fn has_received(&self, id: Id, call: &Call, buffers: &[Buffer], flags: i32) -> bool {
        let wanted = match flags & libc::MSG_WAITALL {
            0 => self.socket_of(id).low_water_mark(),
            _ => usize::MAX,
        };
        call.progress >= wanted.min(capacity(buffers))
    }

    /// Handles an operation that cannot proceed. It waits for as long as `timeout_option` allows.
    pub(super) fn socket_would_block(
        &mut self,
        id: Id,
        call: &mut Call,
        flags: i32,
        timeout_option: i32,
    ) -> Result {
        let timeout = self.may_block(id, flags).then(|| self.socket_of(id).timeout(timeout_option));
        self.would_block(id, call, flags, timeout.flatten())
    }
}

/// An IPv4 address is always kept as such, even in an IPv6 socket.
#[derive(Clone, Default)]
pub(super) struct Socket {
    pub family: i32,
    pub kind: i32,
    pub protocol: i32,
    /// The address that `bind` was given.
    pub requested: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub remote: Option<SocketAddr>,
    /// The error that the next operation reports, or 0.
    pub error: i32,
    pub is_read_shut: bool,
    pub is_write_shut: bool,
    /// The options that were set.
    pub options: Vec<(options::Key, i64)>,
}

impl Socket {
    pub fn take_error(&mut self) -> Result<()> {
        if self.error == 0 { Ok(()) } else { errno(std::mem::take(&mut self.error)) }
    }

    /// The events that follow from the error and from shutdowns.
    pub fn readiness(&self) -> i32 {
        when(self.error != 0, libc::EPOLLERR)
            | when(self.is_read_shut, libc::EPOLLIN | libc::EPOLLRDHUP)
            | when(self.is_read_shut && self.is_write_shut, libc::EPOLLHUP)
    }

    pub fn shut(&mut self, how: i32) {
        self.is_read_shut |= how != libc::SHUT_WR;
        self.is_write_shut |= how != libc::SHUT_RD;
    }

    pub fn is_v6_only(&self) -> bool {
        self.has(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY)
    }

    /// The address of the socket while it is not bound.
    pub fn wildcard(&self) -> SocketAddr {
        let ip: IpAddr =
            if self.family == AF_INET { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        (ip, 0).into()
    }

    /// Whether the socket is bound to `ip`, or to a wildcard that includes it.
    pub fn covers(&self, ip: IpAddr) -> bool {
        self.local.map(|local| local.ip()).is_some_and(|own| {
            own == ip
                || (own.is_unspecified()
                    && (own.is_ipv4() == ip.is_ipv4() || (own.is_ipv6() && !self.is_v6_only())))
        })
    }

    /// Reads a `sockaddr`. An IPv6 datagram socket also accepts an IPv4 one as a destination.
    pub fn decode(&self, name: &[u8], is_destination: bool) -> Result<SocketAddr> {
        let head: &[u8; 16] = name.first_chunk().ok_or(Stop::Errno(libc::EINVAL))?;
        let (family, port) =
            (i32::from(u16::from_ne_bytes([head[0], head[1]])), u16::from_be_bytes([head[2], head[3]]));
        match (family, name.get(8..).and_then(<[u8]>::first_chunk::<16>)) {
            (libc::AF_UNSPEC, _) if is_destination => {
                unknown(libc::EAFNOSUPPORT, "the address family AF_UNSPEC")
            }
            (libc::AF_UNSPEC, _) if self.family == AF_INET && head[4..8] == [0; 4] => {
                Ok(([0; 4], port).into())
            }
            (AF_INET, _) if self.family == AF_INET || (is_destination && self.kind == SOCK_DGRAM) => {
                Ok(([head[4], head[5], head[6], head[7]], port).into())
            }
            (AF_INET6, Some(ip)) if self.family == AF_INET6 => {
                Ok((Ipv6Addr::from(*ip).to_canonical(), port).into())
            }
            (_, None) if self.family == AF_INET6 => errno(libc::EINVAL),
            _ => errno(libc::EAFNOSUPPORT),
        }
    }

    pub fn encode(&self, address: SocketAddr) -> Vec<u8> {
        match address.ip() {
            IpAddr::V4(ip) if self.family == AF_INET6 => encode((ip.to_ipv6_mapped(), address.port()).into()),
            _ => encode(address),
        }
    }
}

/// Returns a `sockaddr_in` or a `sockaddr_in6`.
pub(crate) fn encode(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => [&(AF_INET as u16).to_ne_bytes()[..], &port, &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => {
            [&(AF_INET6 as u16).to_ne_bytes()[..], &port, &[0; 4], &ip.octets(), &[0; 4]].concat()
        }
    }
}
