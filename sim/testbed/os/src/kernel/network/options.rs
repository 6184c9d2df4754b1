//! Socket options. An option that is not listed here is unknown.

use libc::*;

use super::Network;
use super::endpoint::Socket;
use super::interfaces::MTU;
use super::routing::INTERFACE;
use super::tcp::SEGMENT_BYTES;
use crate::kernel::abi::{Call, Fd, Plain, Result, SECOND, Stop, absent, errno, names, timeval, unknown};

/// The level and the name of an option.
pub(super) type Key = (i32, i32);

pub(super) const SEND_BUFFER: Key = (SOL_SOCKET, SO_SNDBUF);
pub(super) const RECEIVE_BUFFER: Key = (SOL_SOCKET, SO_RCVBUF);
const LOW_WATER_MARK: Key = (SOL_SOCKET, SO_RCVLOWAT);
pub(super) const CREDENTIALS: Key = (SOL_SOCKET, SO_PASSCRED);
/// The default of `net.core.rmem_max` and of its relatives.
const BUFFER_BYTES: i64 = 212_992;
const TCP_BUFFER_BYTES: i64 = 128 << 10;

/// The values that an option accepts.
#[derive(Clone, Copy)]
enum Values {
    Flag,
    Range(i64, i64),
    /// Linux doubles the size, and raises it to this minimum.
    Buffer(i64),
    /// A `timeval`, which is stored in nanoseconds.
    Timeout,
    /// A `linger`, which is stored as its seconds, or as -1 if it is off.
    Linger,
}

/// Returns the values and the default of an option.
fn describe(key: Key, is_tcp: bool) -> Option<(Values, i64)> {
    let (buffer, any) =
        (if is_tcp { TCP_BUFFER_BYTES } else { BUFFER_BYTES }, Values::Range(0, i32::MAX.into()));
    Some(match key {
        (SOL_SOCKET, SO_REUSEADDR | SO_REUSEPORT | SO_KEEPALIVE | SO_BROADCAST) => (Values::Flag, 0),
        (SOL_SOCKET, SO_TIMESTAMP | SO_TIMESTAMPNS | SO_PASSCRED) => (Values::Flag, 0),
        (SOL_SOCKET, SO_RCVTIMEO | SO_SNDTIMEO) => (Values::Timeout, 0),
        (SOL_SOCKET, SO_LINGER) => (Values::Linger, -1),
        SEND_BUFFER => (Values::Buffer(4_608), buffer),
        RECEIVE_BUFFER => (Values::Buffer(2_304), buffer),
        (IPPROTO_TCP, TCP_KEEPIDLE) => (Values::Range(1, 32_767), 7_200),
        (IPPROTO_TCP, TCP_KEEPINTVL) => (Values::Range(1, 32_767), 75),
        (IPPROTO_TCP, TCP_KEEPCNT) => (Values::Range(1, 127), 9),
        (IPPROTO_TCP, TCP_SYNCNT) => (Values::Range(1, 127), 6),
        (IPPROTO_TCP, TCP_USER_TIMEOUT) => (any, 0),
        (IPPROTO_IP, IP_TOS) | (IPPROTO_IPV6, IPV6_TCLASS) => (Values::Range(0, 255), 0),
        (IPPROTO_IP, IP_PKTINFO | IP_RECVTOS | IP_RECVTTL | IP_FREEBIND) => (Values::Flag, 0),
        (
            IPPROTO_IPV6,
            IPV6_V6ONLY | IPV6_RECVPKTINFO | IPV6_RECVTCLASS | IPV6_RECVHOPLIMIT | IPV6_FREEBIND,
        ) => (Values::Flag, 0),
        (IPPROTO_IP, IP_MULTICAST_LOOP) | (IPPROTO_IPV6, IPV6_MULTICAST_LOOP) => (Values::Flag, 1),
        (IPPROTO_IP, IP_MULTICAST_TTL) | (IPPROTO_IPV6, IPV6_MULTICAST_HOPS) => (Values::Range(0, 255), 1),
        (IPPROTO_UDP, UDP_SEGMENT) => (Values::Range(0, 65_535), 0),
        // These only affect timing and batching, or routers and packet sizes, which the network does not have.
        (SOL_SOCKET, SO_PRIORITY) => (Values::Range(0, 6), 0),
        (SOL_SOCKET, SO_INCOMING_NAPI_ID) => (Values::Range(0, 0), 0),
        (IPPROTO_TCP, TCP_NODELAY | TCP_CORK) | (IPPROTO_UDP, UDP_GRO) | (IPPROTO_IPV6, IPV6_DONTFRAG) => {
            (Values::Flag, 0)
        }
        (IPPROTO_TCP, TCP_QUICKACK) => (Values::Flag, 1),
        (IPPROTO_TCP, TCP_NOTSENT_LOWAT) => (any, 0),
        (IPPROTO_IP, IP_TTL) => (Values::Range(1, 255), 64),
        (IPPROTO_IPV6, IPV6_UNICAST_HOPS) => (Values::Range(0, 255), 64),
        (IPPROTO_IP, IP_MTU_DISCOVER) | (IPPROTO_IPV6, IPV6_MTU_DISCOVER) => (Values::Range(0, 5), 1),
        (SOL_SOCKET, SO_DONTROUTE | SO_NO_CHECK | SO_OOBINLINE | SO_RXQ_OVFL | SO_PASSSEC) => {
            (Values::Flag, 0)
        }
        (SOL_SOCKET, SO_RCVLOWAT | SO_SNDLOWAT) => (any, 1),
        (SOL_SOCKET, SO_INCOMING_CPU | SO_MAX_PACING_RATE) => {
            (Values::Range(i32::MIN.into(), i32::MAX.into()), -1)
        }
        (SOL_SOCKET, SO_BSDCOMPAT | SO_DEBUG | SO_MARK)
        | (IPPROTO_IP, IP_TRANSPARENT)
        | (IPPROTO_IPV6, IPV6_TRANSPARENT) => (Values::Range(0, 0), 0),
        (IPPROTO_TCP, TCP_DEFER_ACCEPT | TCP_FASTOPEN | TCP_WINDOW_CLAMP) => (any, 0),
        (IPPROTO_TCP, TCP_MAXSEG) => (Values::Range(0, 32_767), SEGMENT_BYTES.into()),
        (IPPROTO_TCP, TCP_LINGER2) => (Values::Range(-1, i32::MAX.into()), 60),
        (IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS | TCP_THIN_DUPACK | TCP_SAVE_SYN) => (Values::Flag, 0),
        (IPPROTO_IP, IP_RECVERR | IP_BIND_ADDRESS_NO_PORT | IP_RECVOPTS)
        | (IPPROTO_IPV6, IPV6_RECVERR | IPV6_RECVPATHMTU) => (Values::Flag, 0),
        (IPPROTO_IP, IP_MULTICAST_ALL) | (IPPROTO_IPV6, IPV6_MULTICAST_ALL) => (Values::Flag, 1),
        (IPPROTO_IP, IP_MINTTL) | (IPPROTO_IPV6, IPV6_MINHOPCOUNT) => (Values::Range(0, 255), 0),
        (IPPROTO_IP, IP_MTU) | (IPPROTO_IPV6, IPV6_MTU) => (any, MTU.into()),
        (IPPROTO_IPV6, IPV6_ADDR_PREFERENCES) | (SOL_NETLINK, _) => (any, 0),
        _ => return None,
    })
}

fn missing<T>(key: Key) -> Result<T> {
    let what = format!("the option {}", names::option(key));
    match key {
        (IPPROTO_TCP, TCP_FASTOPEN_CONNECT) => absent(EOPNOTSUPP, what),
        (IPPROTO_TCP, TCP_ULP) => absent(ENOENT, what),
        // Filters, security modules, netfilter, and the options of recent versions.
        (
            SOL_SOCKET,
            SO_ATTACH_FILTER | SO_DETACH_FILTER | SO_PEERSEC | SO_TIMESTAMPING | SO_LOCK_FILTER..,
        ) => absent(ENOPROTOOPT, what),
        (IPPROTO_TCP, TCP_MD5SIG | TCP_CC_INFO..) | (IPPROTO_IP, 50..) | (IPPROTO_IPV6, 80..) => {
            absent(ENOPROTOOPT, what)
        }
        _ => unknown(ENOPROTOOPT, what),
    }
}

/// The bytes before the first zero.
fn name(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Stores as much of an option's value as fits.
fn store(call: &Call, buffer: usize, length: usize, value: &[u8]) -> Result {
    let size = value.len().min(call.memory.read::<u32>(length)? as usize);
    call.memory.write_bytes(buffer, &value[..size]);
    call.reply(length, size as u32)
}

impl Socket {
    /// The value of an option that [`describe`] lists.
    pub fn option(&self, key: Key) -> i64 {
        let set = self.options.iter().find(|(other, _)| *other == key).map(|(_, value)| *value);
        set.or_else(|| Some(describe(key, self.protocol == IPPROTO_TCP)?.1)).unwrap_or_default()
    }

    pub fn has(&self, level: i32, name: i32) -> bool {
        self.option((level, name)) != 0
    }

    /// The value of `SO_RCVLOWAT`, or as much of it as the peer can send.
    #[inline]
    pub fn low_water_mark(&self) -> usize {
        match self.options.iter().find(|(key, _)| *key == LOW_WATER_MARK) {
            Some((_, bytes)) => (*bytes).clamp(1, self.option(RECEIVE_BUFFER)) as usize,
            None => 1,
        }
    }

    /// The value of `SO_RCVTIMEO` or `SO_SNDTIMEO`, in nanoseconds.
    pub fn timeout(&self, name: i32) -> Option<u64> {
        Some(self.option((SOL_SOCKET, name)) as u64).filter(|timeout| *timeout > 0)
    }

    fn has_level(&self, level: i32) -> bool {
        match level {
            SOL_SOCKET => true,
            SOL_NETLINK => self.family == AF_NETLINK,
            IPPROTO_IP => matches!(self.family, AF_INET | AF_INET6),
            IPPROTO_IPV6 => self.family == AF_INET6,
            level => level == self.protocol,
        }
    }
}

impl Network {
    pub fn setsockopt(
        &mut self,
        call: &Call,
        descriptor: Fd,
        key: Key,
        address: usize,
        length: i32,
    ) -> Result {
        let (id, memory) = (self.lookup_socket(descriptor)?, &call.memory);
        let (socket, bytes) = (self.socket(id), &*memory.bytes(address, length.max(0) as usize));
        match key {
            _ if !socket.has_level(key.0) => {
                return errno(if socket.family == AF_UNIX { EOPNOTSUPP } else { ENOPROTOOPT });
            }
            (IPPROTO_IPV6, IPV6_V6ONLY) if socket.local.is_some() => return errno(EINVAL),
            (IPPROTO_IP, IP_ADD_MEMBERSHIP | IP_DROP_MEMBERSHIP) => {
                let group: [u8; 4] = *bytes.first_chunk().ok_or(Stop::Errno(EINVAL))?;
                return self.set_membership(id, group.into(), key.1 == IP_ADD_MEMBERSHIP);
            }
            (IPPROTO_IPV6, IPV6_ADD_MEMBERSHIP | IPV6_DROP_MEMBERSHIP) => {
                let group: [u8; 16] = *bytes.first_chunk().ok_or(Stop::Errno(EINVAL))?;
                return self.set_membership(id, group.into(), key.1 == IPV6_ADD_MEMBERSHIP);
            }
            (SOL_SOCKET, SO_MARK | SO_SNDBUFFORCE | SO_RCVBUFFORCE) | (IPPROTO_TCP, TCP_REPAIR) => {
                return errno(EPERM);
            }
            (IPPROTO_IP, IP_TRANSPARENT) | (IPPROTO_IPV6, IPV6_TRANSPARENT)
                if bytes.iter().any(|byte| *byte != 0) =>
            {
                return errno(EPERM);
            }
            (IPPROTO_IP, IP_OPTIONS) if bytes.is_empty() => return Ok(0),
            (IPPROTO_TCP, TCP_CONGESTION) => {
                return if matches!(name(bytes), b"cubic" | b"reno") { Ok(0) } else { errno(ENOENT) };
            }
            (SOL_SOCKET, SO_BINDTODEVICE) => {
                return if matches!(name(bytes), b"" | b"lo" | b"eth0") { Ok(0) } else { errno(ENODEV) };
            }
            // Only one interface leads to other hosts.
            (IPPROTO_IP, IP_MULTICAST_IF) if bytes.first().is_some_and(|first| *first != 127) => {
                return Ok(0);
            }
            (IPPROTO_IPV6, IPV6_MULTICAST_IF) if matches!(memory.read(address)?, 0 | INTERFACE) => {
                return Ok(0);
            }
            _ => {}
        }
        let (values, default) =
            describe(key, socket.protocol == IPPROTO_TCP).map_or_else(|| missing(key), Ok)?;
        let number = match (bytes.first_chunk(), bytes) {
            (Some(bytes), _) => i64::from(i32::from_ne_bytes(*bytes)),
            (None, [byte, ..]) if key.0 == IPPROTO_IP => i64::from(*byte),
            _ => return errno(EINVAL),
        };
        let value = match values {
            Values::Flag => i64::from(number != 0),
            Values::Range(low, high) if (low..=high).contains(&number) => number,
            Values::Range(..) if number == -1 && matches!(key.0, IPPROTO_IP | IPPROTO_IPV6) => default,
            Values::Buffer(least) => (2 * i64::from(number as u32).min(BUFFER_BYTES)).max(least),
            Values::Timeout if bytes.len() >= size_of::<timeval>() => {
                match memory.read::<[i64; 2]>(address)? {
                    [_, ..0 | 1_000_000..] => return errno(EDOM),
                    [..0, _] => 1,
                    [seconds, micros] => seconds.saturating_mul(SECOND as i64).saturating_add(micros * 1_000),
                }
            }
            Values::Linger if bytes.len() >= size_of::<linger>() => match memory.read::<[i32; 2]>(address)? {
                [0, _] => -1,
                [_, seconds] => i64::from(seconds as u32),
            },
            _ => return errno(EINVAL),
        };
        socket.options.retain(|(other, _)| *other != key);
        socket.options.push((key, value));
        if socket.protocol == IPPROTO_TCP {
            self.set_tcp_timer(id);
        }
        if key == LOW_WATER_MARK {
            self.notify(id, EPOLLIN);
        }
        Ok(0)
    }

    pub fn getsockopt(
        &mut self,
        call: &Call,
        descriptor: Fd,
        key: Key,
        buffer: usize,
        length: usize,
    ) -> Result {
        let id = self.lookup_socket(descriptor)?;
        let is_listening = self.is_listening(id);
        let (process, socket) = (self.peer_process(id), self.socket(id));
        let numbers = match key {
            _ if !socket.has_level(key.0) => {
                return errno(if socket.family == AF_INET6 { ENOPROTOOPT } else { EOPNOTSUPP });
            }
            (IPPROTO_TCP, TCP_INFO) => return store(call, buffer, length, &self.tcp_information(id)),
            (IPPROTO_TCP, TCP_CONGESTION) => {
                return store(call, buffer, length, b"cubic\0\0\0\0\0\0\0\0\0\0\0");
            }
            (SOL_SOCKET, SO_BINDTODEVICE | SO_PEERGROUPS) | (IPPROTO_IP, IP_OPTIONS) => Vec::new(),
            (SOL_SOCKET, SO_COOKIE) => vec![id as i32, 0],
            (IPPROTO_IP, IP_MULTICAST_IF) | (IPPROTO_IPV6, IPV6_MULTICAST_IF) => vec![0],
            (SOL_SOCKET, SO_ERROR) => vec![std::mem::take(&mut socket.error)],
            (SOL_SOCKET, SO_TYPE) => vec![socket.kind],
            (SOL_SOCKET, SO_DOMAIN) => vec![socket.family],
            (SOL_SOCKET, SO_PROTOCOL) => vec![socket.protocol],
            (SOL_SOCKET, SO_ACCEPTCONN) => vec![i32::from(is_listening)],
            (SOL_SOCKET, SO_PEERCRED) if socket.family == AF_UNIX => process.0.map(|it| it as i32).into(),
            (SOL_SOCKET, SO_PEERCRED) => vec![0, -1, -1],
            key => match (describe(key, false).map_or_else(|| missing(key), Ok)?.0, socket.option(key)) {
                (Values::Linger, seconds) => vec![i32::from(seconds >= 0), seconds.max(0) as i32],
                (Values::Timeout, time) => return store(call, buffer, length, &timeval(time as u64).bytes()),
                (_, value) => vec![value as i32],
            },
        };
        store(call, buffer, length, &numbers.into_iter().flat_map(i32::to_ne_bytes).collect::<Vec<u8>>())
    }
}
