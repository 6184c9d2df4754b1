//! The socket calls that TCP, UDP and Unix sockets share.

use std::mem::offset_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libc::{AF_INET, AF_INET6, AF_UNIX, IPPROTO_TCP, IPPROTO_UDP, SOCK_DGRAM, SOCK_STREAM, msghdr};

use super::calls::Call;
use super::descriptors::{Id, Object, check_flags, when};
use super::local::Local;
use super::memory::Buffer;
use super::options;
use super::state::{Result, State, Stop, errno};

/// The bits of a socket's type, without its flags.
const TYPE_MASK: i32 = 0xf;
const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL | libc::MSG_CONFIRM | libc::MSG_EOR;
const RECEIVE_FLAGS: i32 =
    libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL | libc::MSG_PEEK | libc::MSG_WAITALL | libc::MSG_CMSG_CLOEXEC;

/// The state that all kinds of sockets have. An IPv4 address is always kept as such, even in an IPv6 socket.
#[derive(Clone, Default)]
pub(super) struct Socket {
    /// 0 if the description is not a socket.
    pub family: i32,
    pub kind: i32,
    pub protocol: i32,
    pub local: Option<SocketAddr>,
    pub remote: Option<SocketAddr>,
    /// The error that the next operation reports, or 0.
    pub error: i32,
    pub is_read_shut: bool,
    pub is_write_shut: bool,
    /// The options that were set.
    pub options: Vec<(options::Key, i64)>,
}

/// What accompanies the data of a message: a `sockaddr`, control messages, and the flags of a received one.
#[derive(Default)]
pub(super) struct Envelope {
    pub name: Vec<u8>,
    pub control: Vec<u8>,
    pub flags: i32,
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
            (libc::AF_UNSPEC, _) => Err(Stop::Unsupported),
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
pub(super) fn encode(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => [&(AF_INET as u16).to_ne_bytes()[..], &port, &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => {
            [&(AF_INET6 as u16).to_ne_bytes()[..], &port, &[0; 4], &ip.octets(), &[0; 4]].concat()
        }
    }
}

impl State {
    pub fn socket(&mut self, id: Id) -> &mut Socket {
        &mut self.descriptors.all[id].socket
    }

    /// Creates the description of a socket from the arguments of `socket` or `socketpair`.
    pub fn describe_socket(&mut self, [family, flags, protocol, ..]: [usize; 6]) -> Result<Id> {
        check_flags(flags, TYPE_MASK)?;
        let (family, kind) = (family as i32, flags as i32 & TYPE_MASK);
        let (object, protocol) = match (family, kind, protocol as i32) {
            (AF_INET | AF_INET6, SOCK_STREAM, 0 | IPPROTO_TCP) => (Object::Tcp(Box::default()), IPPROTO_TCP),
            (AF_INET | AF_INET6, SOCK_DGRAM, 0 | IPPROTO_UDP) => (Object::Udp(Box::default()), IPPROTO_UDP),
            (AF_UNIX, SOCK_STREAM | SOCK_DGRAM, 0) => (Object::Local(Local::socket(kind)), 0),
            _ => return Err(Stop::Unsupported),
        };
        let id = self.describe(self.host(), object);
        *self.socket(id) = Socket { family, kind, protocol, ..Socket::default() };
        Ok(id)
    }

    pub fn lookup_socket(&mut self, descriptor: usize) -> Result<Id> {
        let id = self.lookup_usable(descriptor)?;
        match &self.descriptors.all[id] {
            description if matches!(description.object, Object::Closed) => errno(libc::EIO),
            description if description.socket.family == 0 => errno(libc::ENOTSOCK),
            _ => Ok(id),
        }
    }

    pub fn bind(&mut self, call: &Call) -> Result {
        let [descriptor, address, length, ..] = call.arguments;
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        let socket = self.socket(id);
        if socket.family == AF_UNIX {
            return self.bind_local(id, &name);
        }
        let address = socket.decode(&name, false)?;
        if socket.local.is_some() || (address.is_ipv4() && socket.is_v6_only()) {
            return errno(libc::EINVAL);
        }
        self.bind_port(id, address).map(|_| 0)
    }

    pub fn connect(&mut self, call: &mut Call) -> Result {
        let [descriptor, address, length, ..] = call.arguments;
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        match self.socket(id).protocol {
            IPPROTO_TCP => self.connect_tcp(id, call, &name),
            IPPROTO_UDP => self.connect_udp(id, &name),
            _ => self.connect_local(id, &name),
        }
    }

    pub fn listen(&mut self, descriptor: usize) -> Result {
        let id = self.lookup_socket(descriptor)?;
        match self.socket(id) {
            Socket { kind: SOCK_DGRAM, .. } => errno(libc::EOPNOTSUPP),
            Socket { family: AF_UNIX, .. } => self.listen_local(id),
            _ => self.listen_tcp(id),
        }
    }

    pub fn accept(&mut self, call: &mut Call, flags: usize) -> Result {
        let [descriptor, address, length, ..] = call.arguments;
        let id = self.lookup_socket(descriptor)?;
        check_flags(flags, 0)?;
        let accepted = match self.object(id) {
            Object::Tcp(tcp) => tcp.accept()?,
            Object::Local(local) => local.accept()?,
            _ => return errno(libc::EOPNOTSUPP),
        };
        let Some(accepted) = accepted else { return self.would_block(id, call, 0, libc::SO_RCVTIMEO) };
        call.memory.write_sized(address, length, &self.peer_name(accepted).unwrap_or_default());
        Ok(self.install(accepted, flags))
    }

    pub fn shutdown(&mut self, descriptor: usize, how: i32) -> Result {
        let id = self.lookup_socket(descriptor)?;
        match self.socket(id) {
            _ if !(libc::SHUT_RD..=libc::SHUT_RDWR).contains(&how) => errno(libc::EINVAL),
            Socket { protocol: IPPROTO_TCP, .. } => self.shutdown_tcp(id, how),
            Socket { family: AF_UNIX, .. } => self.shutdown_local(id, how),
            socket => {
                socket.shut(how);
                let result = socket.remote.map_or(errno(libc::ENOTCONN), |_| Ok(0));
                self.notify(id, !0);
                result
            }
        }
    }

    fn peer_name(&mut self, id: Id) -> Option<Vec<u8>> {
        match self.socket(id) {
            Socket { family: AF_UNIX, .. } => self.local_name(id, true),
            socket => socket.remote.map(|remote| socket.encode(remote)),
        }
    }

    /// `getpeername` or `getsockname`.
    pub fn socket_name(&mut self, call: &Call, is_peer: bool) -> Result {
        let [descriptor, address, length, ..] = call.arguments;
        let id = self.lookup_socket(descriptor)?;
        let name = match &self.descriptors.all[id] {
            it if is_peer && matches!(&it.object, Object::Tcp(tcp) if !tcp.is_open(&it.socket)) => None,
            _ if is_peer => self.peer_name(id),
            it if it.socket.family == AF_UNIX => self.local_name(id, false),
            it => Some(it.socket.encode(it.socket.local.unwrap_or(it.socket.wildcard()))),
        };
        call.memory.write_sized(address, length, &name.ok_or(Stop::Errno(libc::ENOTCONN))?);
        Ok(0)
    }

    pub fn send(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &Envelope,
    ) -> Result {
        let Socket { kind, protocol, .. } = *self.socket(id);
        let is_plain = envelope.control.is_empty() || protocol == IPPROTO_UDP;
        let result = match protocol {
            _ if !is_plain || flags & !(SEND_FLAGS | when(kind == SOCK_STREAM, libc::MSG_MORE)) != 0 => {
                Err(Stop::Unsupported)
            }
            IPPROTO_TCP => self.send_tcp(id, call, buffers, flags),
            IPPROTO_UDP => self.send_udp(id, call, buffers, envelope),
            _ => self.send_local(id, call, buffers, flags, &envelope.name),
        };
        if matches!(result, Err(Stop::Errno(libc::EPIPE)))
            && flags & libc::MSG_NOSIGNAL == 0
            && kind != SOCK_DGRAM
        {
            return self.raise(libc::SIGPIPE, -libc::EPIPE as isize);
        }
        result
    }

    pub fn receive(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &mut Envelope,
    ) -> Result {
        let Socket { kind, protocol, .. } = *self.socket(id);
        match protocol {
            _ if flags & !(RECEIVE_FLAGS | when(kind == SOCK_DGRAM, libc::MSG_TRUNC)) != 0 => {
                Err(Stop::Unsupported)
            }
            IPPROTO_TCP => self.receive_tcp(id, call, buffers, flags),
            IPPROTO_UDP => self.receive_udp(id, call, buffers, flags, envelope),
            _ => self.receive_local(id, call, buffers, flags, envelope),
        }
    }

    /// `sendto`.
    pub fn send_to(&mut self, call: &mut Call) -> Result {
        let [descriptor, buffer, size, flags, address, length] = call.arguments;
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        self.send(id, call, &[(buffer, size)], flags as i32, &Envelope { name, ..Envelope::default() })
    }

    /// `recvfrom`.
    pub fn receive_from(&mut self, call: &mut Call) -> Result {
        let [descriptor, buffer, size, flags, address, length] = call.arguments;
        let (id, mut envelope) = (self.lookup_socket(descriptor)?, Envelope::default());
        let count = self.receive(id, call, &[(buffer, size)], flags as i32, &mut envelope)?;
        call.memory.write_sized(address, length, &envelope.name);
        Ok(count)
    }

    /// `sendmsg` and `recvmsg`, for the `msghdr` at `address`.
    pub fn transfer_message(&mut self, call: &mut Call, address: usize, flags: i32, is_send: bool) -> Result {
        let (id, header): (Id, msghdr) = (self.lookup_socket(call.arguments[0])?, call.memory.read(address)?);
        let (buffers, mut envelope) =
            (call.memory.buffers(header.msg_iov as usize, header.msg_iovlen)?, Envelope::default());
        let (name, control) = (header.msg_name as usize, header.msg_control as usize);
        let room = if control == 0 { 0 } else { header.msg_controllen };
        if is_send {
            envelope.name = call.memory.socket_address(name, header.msg_namelen as usize)?;
            envelope.control = call.memory.bytes(control, room).into_owned();
            return self.send(id, call, &buffers, flags, &envelope);
        }
        let count = self.receive(id, call, &buffers, flags, &mut envelope)?;
        call.memory.write_sized(name, address + offset_of!(msghdr, msg_namelen), &envelope.name);
        let mut fitting = 0;
        for (.., end) in control_messages(&envelope.control).filter(|(.., end)| *end <= room) {
            fitting = end;
        }
        call.memory.write_bytes(control, &envelope.control[..fitting]);
        call.memory.write(address + offset_of!(msghdr, msg_controllen), fitting as u64);
        let flags = envelope.flags
            | (flags & libc::MSG_CMSG_CLOEXEC)
            | when(fitting < envelope.control.len(), libc::MSG_CTRUNC);
        call.memory.write(address + offset_of!(msghdr, msg_flags), flags);
        Ok(count)
    }

    /// `sendmmsg` and `recvmmsg`.
    pub fn transfer_messages(&mut self, call: &mut Call, is_send: bool) -> Result {
        let [descriptor, array, count, flags, timeout, _] = call.arguments;
        let id = self.lookup_socket(descriptor)?;
        if !is_send && timeout != 0 {
            return Err(Stop::Unsupported);
        }
        while call.messages < count as u32 as usize {
            let address = array + call.messages * size_of::<libc::mmsghdr>();
            let has_enough = call.messages > 0 && flags as i32 & libc::MSG_WAITFORONE != 0;
            let flags = (flags as i32 & !libc::MSG_WAITFORONE) | when(has_enough, libc::MSG_DONTWAIT);
            match self.transfer_message(call, address, flags, is_send) {
                Ok(length) => call.memory.write(address + offset_of!(libc::mmsghdr, msg_len), length as u32),
                Err(Stop::Errno(code)) if call.messages > 0 => {
                    if !is_send && code != libc::EAGAIN {
                        self.socket(id).error = code;
                    }
                    break;
                }
                Err(stop) => return Err(stop),
            }
            (call.messages, call.progress, call.deadline) = (call.messages + 1, 0, None);
        }
        Ok(call.messages)
    }
}

const CONTROL_HEADER: usize = size_of::<libc::cmsghdr>();

/// Returns the level and type, the data and the end of each control message.
pub(super) fn control_messages(control: &[u8]) -> impl Iterator<Item = (options::Key, &[u8], usize)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (length, rest) = control.get(start..)?.split_first_chunk()?;
        let (length, (level, rest)) = (usize::from_ne_bytes(*length), rest.split_first_chunk()?);
        let (kind, rest) = rest.split_first_chunk()?;
        let data = rest.get(..length.checked_sub(CONTROL_HEADER)?)?;
        start += length.next_multiple_of(8);
        Some(((i32::from_ne_bytes(*level), i32::from_ne_bytes(*kind)), data, start))
    })
}

impl Envelope {
    pub fn add_control(&mut self, level: i32, kind: i32, data: &[u8]) {
        let length = CONTROL_HEADER + data.len();
        self.control
            .extend([&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), data].concat());
        self.control.resize(self.control.len().next_multiple_of(8), 0);
    }

    /// Copies a datagram into the buffers, and returns the result of the call.
    pub fn unpack(&mut self, call: &Call, buffers: &[Buffer], flags: i32, data: &[u8]) -> usize {
        let copied = call.memory.scatter(buffers, data);
        self.flags = when(copied < data.len(), libc::MSG_TRUNC);
        if flags & libc::MSG_TRUNC != 0 { data.len() } else { copied }
    }
}
