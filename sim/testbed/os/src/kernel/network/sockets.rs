//! The socket calls that TCP, UDP and Unix sockets share.

use std::mem::offset_of;

use libc::{
    AF_INET, AF_INET6, AF_NETLINK, AF_UNIX, IPPROTO_TCP, IPPROTO_UDP, SOCK_DGRAM, SOCK_STREAM, msghdr,
};

use super::Network;
use super::endpoint::{Endpoint, Socket, Transport};
use super::local::Local;
use super::message::Envelope;
use super::netlink::Route;
use crate::kernel::abi::{Buffer, Call, Fd, Result, Stop, absent, check_flags, errno, names, unknown, when};
use crate::kernel::descriptors::Id;

/// The bits of a socket's type, without its flags.
const TYPE_MASK: i32 = 0xf;
/// The default of `net.core.optmem_max`.
const CONTROL_BYTES_MAX: usize = 20_480;

/// The result of `socket` for a kind that is not simulated.
fn refuse<T>(family: i32, kind: i32, protocol: i32) -> Result<T> {
    use libc::{EPROTONOSUPPORT, IPPROTO_ICMP, IPPROTO_ICMPV6, IPPROTO_MPTCP, IPPROTO_SCTP, IPPROTO_UDPLITE};
    match (family, kind, protocol) {
        (_, 11.., _) => errno(libc::EINVAL),
        (AF_INET | AF_INET6, libc::SOCK_RAW, IPPROTO_ICMP | IPPROTO_ICMPV6) => {
            absent(libc::EPERM, "ICMP, so `ping` fails")
        }
        // Only root may use raw packets.
        (AF_INET | AF_INET6, libc::SOCK_RAW, 1..) | (libc::AF_PACKET, ..) => errno(libc::EPERM),
        (AF_INET | AF_INET6, SOCK_DGRAM, IPPROTO_ICMP | IPPROTO_ICMPV6) => errno(libc::EACCES),
        (AF_INET | AF_INET6, _, IPPROTO_MPTCP | IPPROTO_SCTP | IPPROTO_UDPLITE) => {
            absent(EPROTONOSUPPORT, format!("the protocol {}", names::of(names::PROTOCOLS, protocol)))
        }
        (AF_NETLINK, libc::SOCK_RAW | SOCK_DGRAM, _) => {
            absent(EPROTONOSUPPORT, format!("the netlink protocol {protocol}"))
        }
        (AF_INET | AF_INET6, SOCK_STREAM | SOCK_DGRAM | libc::SOCK_RAW, _) | (AF_UNIX, _, 2..) => {
            errno(EPROTONOSUPPORT)
        }
        (AF_INET | AF_INET6 | AF_UNIX | AF_NETLINK, ..) => errno(libc::ESOCKTNOSUPPORT),
        _ => absent(libc::EAFNOSUPPORT, format!("the family {}", names::of(names::FAMILIES, family))),
    }
}

/// Linux ignores the flags that have no meaning for a call.
#[inline]
fn check_message_flags(flags: i32, missing: i32) -> Result<()> {
    match flags & missing {
        0 => Ok(()),
        libc::MSG_FASTOPEN => absent(libc::EOPNOTSUPP, "the flag MSG_FASTOPEN"),
        other => unknown(libc::EOPNOTSUPP, format!("the flag {}", names::flags(names::MESSAGE_FLAGS, other))),
    }
}

impl Network {
    pub fn open_socket(&mut self, family: i32, flags: i32, protocol: i32) -> Result {
        let id = self.describe_socket(family, flags, protocol)?;
        self.install(id, flags)
    }

    /// Creates the description of a socket from the arguments of `socket` or `socketpair`.
    pub(super) fn describe_socket(&mut self, family: i32, flags: i32, protocol: i32) -> Result<Id> {
        check_flags(flags, TYPE_MASK)?;
        let (host, kind) = (self.host(), flags & TYPE_MASK);
        let (transport, protocol) = match (family, kind, protocol) {
            (AF_INET | AF_INET6, SOCK_STREAM, 0 | IPPROTO_TCP) => {
                (Transport::Tcp(Default::default()), IPPROTO_TCP)
            }
            (AF_INET | AF_INET6, SOCK_DGRAM, 0 | IPPROTO_UDP) => {
                (Transport::Udp(Default::default()), IPPROTO_UDP)
            }
            (AF_UNIX, SOCK_STREAM | SOCK_DGRAM | libc::SOCK_SEQPACKET, 0 | AF_UNIX) => {
                (Transport::Local(Local::new(kind, self.identity(true))), 0)
            }
            (AF_NETLINK, libc::SOCK_RAW | SOCK_DGRAM, libc::NETLINK_ROUTE) => {
                (Transport::Route(Route::new(self.own_id())), 0)
            }
            _ => return refuse(family, kind, protocol),
        };
        Ok(self.describe(
            host,
            Endpoint { socket: Socket { family, kind, protocol, ..Socket::default() }, transport },
        ))
    }

    #[inline]
    pub(super) fn lookup_socket(&self, descriptor: Fd) -> Result<Id> {
        let id = self.lookup(descriptor)?;
        match self.transport(id) {
            Some(_) => Ok(id),
            None => errno(if self.is_closed(self.lookup_usable(descriptor)?) {
                libc::EIO
            } else {
                libc::ENOTSOCK
            }),
        }
    }

    pub fn bind(&mut self, call: &Call, descriptor: Fd, address: usize, length: usize) -> Result {
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        let socket = self.socket(id);
        if socket.family == AF_UNIX {
            return self.bind_local(id, &name);
        } else if socket.family == AF_NETLINK {
            return self.bind_route(id, &name);
        }
        let address = socket.decode(&name, false)?;
        if socket.local.is_some() || (address.is_ipv4() && socket.is_v6_only()) {
            return errno(libc::EINVAL);
        }
        self.bind_port(id, address)?;
        self.socket(id).requested = Some(address);
        Ok(0)
    }

    pub fn connect(&mut self, call: &mut Call, descriptor: Fd, address: usize, length: usize) -> Result {
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        let Socket { family, protocol, .. } = *self.socket(id);
        match protocol {
            IPPROTO_TCP => self.connect_tcp(id, call, &name),
            IPPROTO_UDP => self.connect_udp(id, &name),
            _ if family == AF_NETLINK => Ok(0),
            _ => self.connect_local(id, &name),
        }
    }

    pub fn listen(&mut self, descriptor: Fd) -> Result {
        let id = self.lookup_socket(descriptor)?;
        match self.socket(id) {
            Socket { kind: SOCK_DGRAM | libc::SOCK_RAW, .. } => errno(libc::EOPNOTSUPP),
            Socket { family: AF_UNIX, .. } => self.listen_local(id),
            Socket { local, .. } => {
                let is_reachable = local.is_none_or(|it| !it.ip().is_loopback());
                let host = self.host();
                self.interfaces[host].listen_count += u64::from(is_reachable);
                self.listen_tcp(id)
            }
        }
    }

    pub fn listen_count(&self, host: crate::kernel::Host) -> u64 {
        self.interfaces[host].listen_count
    }

    pub fn accept(
        &mut self,
        call: &mut Call,
        descriptor: Fd,
        address: usize,
        length: usize,
        flags: i32,
    ) -> Result {
        self.check_room(1)?;
        let id = self.lookup_socket(descriptor)?;
        check_flags(flags, 0)?;
        let accepted = match &mut self.endpoint(id).transport {
            Transport::Tcp(tcp) => tcp.accept()?,
            Transport::Local(local) => local.accept()?,
            _ => return errno(libc::EOPNOTSUPP),
        };
        let Some(accepted) = accepted else { return self.socket_would_block(id, call, 0, libc::SO_RCVTIMEO) };
        call.memory.write_sized(address, length, &self.peer_name(accepted).unwrap_or_default());
        self.install(accepted, flags)
    }

    pub fn shutdown(&mut self, descriptor: Fd, how: i32) -> Result {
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
    pub fn socket_name(
        &mut self,
        call: &Call,
        descriptor: Fd,
        address: usize,
        length: usize,
        is_peer: bool,
    ) -> Result {
        let id = self.lookup_socket(descriptor)?;
        let name = match &*self.endpoint(id) {
            it if is_peer && matches!(&it.transport, Transport::Tcp(tcp) if !tcp.is_open(&it.socket)) => None,
            Endpoint { transport: Transport::Route(route), .. } => Some(route.name(is_peer)),
            _ if is_peer => self.peer_name(id),
            it if it.socket.family == AF_UNIX => self.local_name(id, false),
            it => Some(it.socket.encode(it.socket.local.unwrap_or(it.socket.wildcard()))),
        };
        call.memory.write_sized(address, length, &name.ok_or(Stop::Errno(libc::ENOTCONN))?);
        Ok(0)
    }

    pub(super) fn send(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &Envelope,
    ) -> Result {
        let Socket { family, kind, protocol, .. } = *self.socket(id);
        check_message_flags(
            flags,
            libc::MSG_OOB | libc::MSG_FASTOPEN | when(protocol == IPPROTO_UDP, libc::MSG_MORE),
        )?;
        let result = match protocol {
            IPPROTO_TCP => self.send_tcp(id, call, buffers, flags),
            IPPROTO_UDP => self.send_udp(id, call, buffers, envelope),
            _ if family == AF_NETLINK => self.send_route(id, call, buffers),
            _ => self.send_local(id, call, buffers, flags, envelope),
        };
        match result {
            Ok(count) => Ok(count),
            Err(Stop::Errno(libc::EPIPE)) if flags & libc::MSG_NOSIGNAL == 0 && kind == SOCK_STREAM => {
                self.raise(libc::SIGPIPE, -libc::EPIPE as isize)
            }
            Err(stop) => Err(stop),
        }
    }

    #[inline(always)]
    pub(super) fn receive(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &mut Envelope,
    ) -> Result {
        let Socket { family, protocol, .. } = *self.socket(id);
        match protocol {
            // No urgent data is ever sent, and no error is ever queued.
            _ if flags & (libc::MSG_OOB | libc::MSG_ERRQUEUE) != 0 => {
                errno(if flags & libc::MSG_OOB != 0 { libc::EINVAL } else { libc::EAGAIN })
            }
            0 if family == AF_NETLINK => self.receive_route(id, call, buffers, flags, envelope),
            IPPROTO_TCP => self.receive_tcp(id, call, buffers, flags).inspect(|it| self.trace_receipt(*it)),
            IPPROTO_UDP => {
                self.receive_udp(id, call, buffers, flags, envelope).inspect(|it| self.trace_receipt(*it))
            }
            _ => self.receive_local(id, call, buffers, flags, envelope),
        }
    }

    fn trace_receipt(&mut self, bytes: usize) {
        if let label @ 1.. = self.program().map_or(0, |program| self.process(program).label)
            && bytes > 0
        {
            self.trace(crate::kernel::Event::Received(label));
        }
    }

    pub fn sendto(
        &mut self,
        call: &mut Call,
        descriptor: Fd,
        buffer: Buffer,
        flags: i32,
        (address, length): Buffer,
    ) -> Result {
        let (id, name) = (self.lookup_socket(descriptor)?, call.memory.socket_address(address, length)?);
        self.send(id, call, &[buffer], flags, &Envelope { name, ..Envelope::default() })
    }

    pub fn recvfrom(
        &mut self,
        call: &mut Call,
        descriptor: Fd,
        buffer: Buffer,
        flags: i32,
        (address, length): Buffer,
    ) -> Result {
        let (id, mut envelope) = (self.lookup_socket(descriptor)?, Envelope::default());
        let count = self.receive(id, call, &[buffer], flags, &mut envelope)?;
        call.memory.write_sized(address, length, &envelope.name);
        Ok(count)
    }

    /// `sendmsg` and `recvmsg`, for the `msghdr` at `address`.
    pub fn transfer_message(
        &mut self,
        call: &mut Call,
        descriptor: Fd,
        address: usize,
        flags: i32,
        is_send: bool,
    ) -> Result {
        let (id, header): (Id, msghdr) = (self.lookup_socket(descriptor)?, call.memory.read(address)?);
        let (buffers, mut envelope) =
            (call.memory.buffers(header.msg_iov as usize, header.msg_iovlen)?, Envelope::default());
        let (name, control) = (header.msg_name as usize, header.msg_control as usize);
        let room = if control == 0 { 0 } else { header.msg_controllen };
        if is_send {
            envelope.name = call.memory.socket_address(name, header.msg_namelen as usize)?;
            if room > CONTROL_BYTES_MAX {
                return errno(libc::ENOBUFS);
            }
            envelope.control = call.memory.bytes(control, room).into_owned();
            return self.send(id, call, &buffers, flags, &envelope);
        }
        envelope.room = room;
        let count = self.receive(id, call, &buffers, flags, &mut envelope)?;
        call.memory.write_sized(name, address + offset_of!(msghdr, msg_namelen), &envelope.name);
        call.memory.write_bytes(control, &envelope.control);
        call.memory.write(address + offset_of!(msghdr, msg_controllen), envelope.control.len() as u64);
        call.memory.write(
            address + offset_of!(msghdr, msg_flags),
            envelope.flags | (flags & libc::MSG_CMSG_CLOEXEC),
        );
        Ok(count)
    }

    /// `sendmmsg` and `recvmmsg`.
    pub fn transfer_messages(
        &mut self,
        call: &mut Call,
        descriptor: Fd,
        (array, count): (usize, u32),
        flags: i32,
        timeout: usize,
        is_send: bool,
    ) -> Result {
        let id = self.lookup_socket(descriptor)?;
        // Linux checks the timeout only after each message, so it never ends a wait.
        let count = if call.memory.duration(timeout)? == Some(0) { count.min(1) } else { count };
        while call.messages < count as usize {
            let address = array + call.messages * size_of::<libc::mmsghdr>();
            let has_enough = call.messages > 0 && flags & libc::MSG_WAITFORONE != 0;
            let flags = (flags & !libc::MSG_WAITFORONE) | when(has_enough, libc::MSG_DONTWAIT);
            match self.transfer_message(call, descriptor, address, flags, is_send) {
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
