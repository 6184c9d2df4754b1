//! The socket calls that TCP and UDP share.

use std::mem::offset_of;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::calls::Call;
use super::descriptors::{Id, Object};
use super::memory::Buffer;
use super::state::{Result, State, Stop, errno};

/// The bits of a socket's type, without its flags.
const TYPE_MASK: i32 = 0xf;

impl State {
    pub fn socket(&mut self, [family, kind, ..]: [usize; 6]) -> Result {
        match (family as i32, kind as i32 & TYPE_MASK) {
            (libc::AF_INET, libc::SOCK_STREAM) => Ok(self.open(Object::Tcp(Box::default()), kind)),
            (libc::AF_INET, libc::SOCK_DGRAM) => Ok(self.open(Object::Udp(Box::default()), kind)),
            (libc::AF_INET6, _) => errno(libc::EAFNOSUPPORT),
            _ => Err(Stop::Unsupported),
        }
    }

    /// Looks up the socket in the first argument, and tells whether it is a TCP socket.
    fn lookup_socket(&mut self, call: &Call) -> Result<(Id, bool)> {
        let id = self.lookup(call.arguments[0])?;
        match self.object(id) {
            Object::Tcp(_) => Ok((id, true)),
            Object::Udp(_) => Ok((id, false)),
            _ => errno(libc::ENOTSOCK),
        }
    }

    pub fn lookup_tcp(&mut self, call: &Call) -> Result<Id> {
        self.lookup_socket(call)
            .and_then(|(id, is_tcp)| if is_tcp { Ok(id) } else { errno(libc::EOPNOTSUPP) })
    }

    /// The local address and the pending error of a socket.
    fn common(&mut self, id: Id) -> Result<(&mut Option<SocketAddrV4>, &mut i32)> {
        match self.object(id) {
            Object::Tcp(tcp) => Ok((&mut tcp.local, &mut tcp.error)),
            Object::Udp(udp) => Ok((&mut udp.local, &mut udp.error)),
            _ => errno(libc::ENOTSOCK),
        }
    }

    pub fn bind(&mut self, call: &Call) -> Result {
        let (id, is_tcp) = self.lookup_socket(call)?;
        if self.common(id)?.0.is_some() {
            return errno(libc::EINVAL);
        }
        *self.common(id)?.0 = Some(self.bind_port(id, is_tcp, call.memory.address(call.arguments[1])?)?);
        Ok(0)
    }

    pub fn connect(&mut self, call: &mut Call) -> Result {
        let ((id, is_tcp), remote) = (self.lookup_socket(call)?, call.memory.address(call.arguments[1])?);
        if is_tcp { self.connect_tcp(id, call, remote) } else { self.connect_udp(id, remote) }
    }

    pub fn socket_name(&mut self, call: &Call, is_peer: bool) -> Result {
        let (id, _) = self.lookup_socket(call)?;
        let address = match self.object(id) {
            Object::Tcp(tcp) if is_peer => tcp.peer_address(),
            Object::Udp(udp) if is_peer => udp.remote,
            _ => self.common(id)?.0.or(Some(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0))),
        };
        call.memory.write_address(
            call.arguments[1],
            call.arguments[2],
            address.ok_or(Stop::Errno(libc::ENOTCONN))?,
        );
        Ok(0)
    }

    /// `to` is the address of a `sockaddr`, or 0.
    pub fn send(&mut self, call: &mut Call, buffers: &[Buffer], flags: usize, to: usize) -> Result {
        match self.lookup_socket(call)? {
            (id, true) => self.send_tcp(id, call, buffers, flags as i32),
            (id, false) => {
                self.send_udp(id, call, buffers, (to != 0).then(|| call.memory.address(to)).transpose()?)
            }
        }
    }

    pub fn receive(
        &mut self,
        call: &mut Call,
        buffers: &[Buffer],
        flags: usize,
        sender: (usize, usize),
    ) -> Result {
        match self.lookup_socket(call)? {
            (id, true) => self
                .receive_tcp(id, call, buffers, flags as i32)
                .inspect(|_| call.memory.write(sender.1, 0u32)),
            (id, false) => self.receive_udp(id, call, buffers, flags as i32, sender),
        }
    }

    /// `sendmsg` and `recvmsg`. Control messages are not transferred.
    pub fn transfer_message(&mut self, call: &mut Call, is_send: bool) -> Result {
        let [_, address, flags, ..] = call.arguments;
        let header: libc::msghdr = call.memory.read(address)?;
        let (buffers, name) =
            (call.memory.buffers(header.msg_iov as usize, header.msg_iovlen)?, header.msg_name as usize);
        if is_send {
            return self.send(call, &buffers, flags, name);
        }
        let length =
            self.receive(call, &buffers, flags, (name, address + offset_of!(libc::msghdr, msg_namelen)))?;
        call.memory.write(address + offset_of!(libc::msghdr, msg_controllen), 0u64);
        call.memory.write(address + offset_of!(libc::msghdr, msg_flags), 0i32);
        Ok(length)
    }

    pub fn socket_option(&self, id: Id, key: (i32, i32)) -> Option<&[u8]> {
        let options = &self.descriptors.all[id].options;
        options.iter().find(|(other, _)| *other == key).map(|(_, value)| value.as_slice())
    }

    /// The value of `SO_RCVTIMEO` or `SO_SNDTIMEO`, in nanoseconds.
    pub fn socket_timeout(&self, id: Id, option: i32) -> Option<u64> {
        let (seconds, micros) =
            self.socket_option(id, (libc::SOL_SOCKET, option))?.split_first_chunk::<8>()?;
        let micros = u64::from_ne_bytes(*seconds)
            .saturating_mul(1_000_000)
            .saturating_add(u64::from_ne_bytes(*micros.first_chunk()?));
        (micros > 0).then(|| micros.saturating_mul(1_000))
    }

    /// Stores an option. Only the timeouts and a linger time of zero have an effect.
    pub fn set_socket_option(&mut self, call: &Call) -> Result {
        let ([_, level, name, value, length, _], (id, _)) = (call.arguments, self.lookup_socket(call)?);
        let (key, options) = ((level as i32, name as i32), &mut self.descriptors.all[id].options);
        options.retain(|(other, _)| *other != key);
        options.push((key, call.memory.bytes(value, length as u32 as usize).to_vec()));
        Ok(0)
    }

    pub fn get_socket_option(&mut self, call: &Call) -> Result {
        let ([_, level, name, buffer, length, _], (id, is_tcp)) = (call.arguments, self.lookup_socket(call)?);
        let value = match (level as i32, name as i32) {
            (libc::SOL_SOCKET, libc::SO_ERROR) => std::mem::take(self.common(id)?.1).to_ne_bytes().to_vec(),
            (libc::SOL_SOCKET, libc::SO_TYPE) => {
                if is_tcp { libc::SOCK_STREAM } else { libc::SOCK_DGRAM }.to_ne_bytes().to_vec()
            }
            key => {
                let unset = vec![0; call.memory.read::<u32>(length)?.min(1_024) as usize];
                self.socket_option(id, key).map_or(unset, <[u8]>::to_vec)
            }
        };
        call.memory.write_sized(buffer, length, &value);
        Ok(0)
    }
}
