//! Unix sockets, which connect the threads of one host without a network in between.

use std::collections::VecDeque;
use std::ops::Range;

use libc::{EPOLLHUP, EPOLLIN, EPOLLOUT};

use super::Network;
use super::endpoint::{Endpoint, Socket, Transport, UNSPECIFIED};
use super::message::Envelope;
use super::options::{CREDENTIALS, SEND_BUFFER};
use super::udp::DATAGRAM_OVERHEAD;
use crate::kernel::abi::{Buffer, Call, Fd, Result, Stop, USER, capacity, errno, when};
use crate::kernel::descriptors::{Descriptors, Id};
use crate::kernel::files::{Found, Kind, WRITE};

/// A socket with more unread datagrams than this takes no more, except from its own peer.
const DATAGRAMS_MAX: usize = 10;
const FAMILY: [u8; 2] = (libc::AF_UNIX as u16).to_ne_bytes();

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Shape {
    #[default]
    Stream,
    Datagram,
    /// A connection that keeps the boundaries of messages.
    Packets,
}

/// A process ID, a user and a group, as in a `ucred`.
#[derive(Clone, Copy)]
pub(super) struct Identity(pub [u32; 3]);

impl Default for Identity {
    fn default() -> Self {
        Self([0, USER, USER])
    }
}

struct Datagram {
    sender: Id,
    /// The process that has sent it.
    process: Identity,
    data: Vec<u8>,
    rights: Vec<Id>,
}

/// What a socket is bound to. Each type of socket has its own abstract names.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Binding {
    File(Found),
    Abstract(i32, Vec<u8>),
}

#[derive(Default)]
pub(super) struct Local {
    pub shape: Shape,
    peer: Option<Id>,
    /// The process that has created it, or that has called `listen` or `connect`.
    process: Identity,
    /// The value of `sun_path`, including the final zero of a path.
    name: Vec<u8>,
    bytes: VecDeque<u8>,
    /// The number of bytes that have been read, and the process that has last added some.
    consumed: usize,
    writer: Identity,
    /// The descriptions that are passed with a range of the stream.
    attachments: VecDeque<(Range<usize>, Vec<Id>)>,
    datagrams: VecDeque<Datagram>,
    /// The space that this socket's unread datagrams occupy.
    sent_bytes: usize,
    /// The connections that have not been accepted yet, if it is listening.
    backlog: Option<VecDeque<Id>>,
    is_closed: bool,
}

fn local_of(all: &Descriptors, id: Id) -> Option<&Local> {
    if let Transport::Local(local) = &all.get::<Endpoint>(id)?.transport { Some(local) } else { None }
}

/// Whether `receiver` has too many datagrams to take one from `sender`.
fn refuses(all: &Descriptors, receiver: Id, sender: Id) -> bool {
    let is_full = |it: &Local| it.datagrams.len() > DATAGRAMS_MAX && it.peer != Some(sender);
    receiver != sender && local_of(all, receiver).is_some_and(is_full)
}

impl Local {
    pub fn new(kind: i32, process: Identity) -> Self {
        Self {
            shape: match kind {
                libc::SOCK_STREAM => Shape::Stream,
                libc::SOCK_DGRAM => Shape::Datagram,
                _ => Shape::Packets,
            },
            process,
            ..Self::default()
        }
    }

    /// The number of bytes that can be written without blocking.
    fn room(&self, socket: &Socket, all: &Descriptors) -> usize {
        let unread = self.peer.and_then(|peer| local_of(all, peer)).map_or(0, |peer| peer.bytes.len());
        (socket.option(SEND_BUFFER) as usize).saturating_sub(unread + self.sent_bytes)
    }

    pub fn readiness(&self, socket: &Socket, all: &Descriptors, id: Id) -> i32 {
        let has_input = !self.bytes.is_empty()
            || !self.datagrams.is_empty()
            || self.backlog.iter().any(|it| !it.is_empty());
        let has_room = self.room(socket, all) > 0 && !self.peer.is_some_and(|peer| refuses(all, peer, id));
        let is_idle = self.shape != Shape::Datagram && self.peer.is_none();
        when(has_input, EPOLLIN)
            | socket.readiness()
            | when(!self.is_listening(), when(has_room, EPOLLOUT) | when(is_idle, EPOLLHUP))
    }

    pub fn is_listening(&self) -> bool {
        self.backlog.is_some()
    }

    pub fn accept(&mut self) -> Result<Option<Id>> {
        let code = if self.shape == Shape::Datagram { libc::EOPNOTSUPP } else { libc::EINVAL };
        self.backlog.as_mut().map(VecDeque::pop_front).ok_or(Stop::Errno(code))
    }

    /// The number of bytes that it has sent and its peers have not read.
    pub fn unread(&self, socket: &Socket, all: &Descriptors) -> usize {
        socket.option(SEND_BUFFER) as usize - self.room(socket, all)
    }

    pub fn readable(&self) -> Result {
        let counted = self.datagrams.iter().take(if self.shape == Shape::Datagram { 1 } else { usize::MAX });
        let count = self.bytes.len() + counted.map(|it| it.data.len()).sum::<usize>();
        if self.is_listening() { errno(libc::EINVAL) } else { Ok(count) }
    }
}

/// Extracts `sun_path` from a `sockaddr_un`.
fn decode(name: &[u8]) -> Result<Vec<u8>> {
    match name.strip_prefix(&FAMILY) {
        Some([]) => errno(libc::EINVAL),
        Some(path @ [0, ..]) if name.len() <= size_of::<libc::sockaddr_un>() => Ok(path.to_vec()),
        Some(path) if name.len() <= size_of::<libc::sockaddr_un>() => {
            Ok(path.iter().copied().take_while(|byte| *byte != 0).chain([0]).collect())
        }
        _ => errno(libc::EINVAL),
    }
}

impl Network {
    fn local(&mut self, id: Id) -> &mut Local {
        match &mut self.endpoint(id).transport {
            Transport::Local(local) => local,
            _ => unreachable!("a Unix socket keeps its description after it is closed"),
        }
    }

    fn room_of(&self, id: Id) -> usize {
        local_of(self, id).map_or(0, |local| local.room(self.socket_of(id), self))
    }

    pub fn socketpair(
        &mut self,
        call: &Call,
        family: i32,
        flags: i32,
        protocol: i32,
        address: usize,
    ) -> Result {
        if family != libc::AF_UNIX {
            return errno(libc::EOPNOTSUPP);
        }
        let [first, second] =
            [self.describe_socket(family, flags, protocol)?, self.describe_socket(family, flags, protocol)?];
        (self.local(first).peer, self.local(second).peer) = (Some(second), Some(first));
        self.install_pair(call, [first, second], address, flags)
    }

    /// A connection shows the effective IDs of the calling process, and a message shows the real ones.
    pub(super) fn identity(&self, is_effective: bool) -> Identity {
        let (credentials, place) = (self.credentials(self.caller()), usize::from(is_effective));
        Identity([self.own_id() as u32, credentials.users[place], credentials.groups[place]])
    }

    /// The process at the other end of a Unix socket.
    pub(super) fn peer_process(&self, id: Id) -> Identity {
        local_of(self, id)
            .and_then(|local| local_of(self, local.peer?))
            .map(|peer| peer.process)
            .unwrap_or_default()
    }

    /// The `sockaddr_un` of a socket, or of its peer.
    pub(super) fn local_name(&mut self, id: Id, is_peer: bool) -> Option<Vec<u8>> {
        let id = if is_peer { self.local(id).peer? } else { id };
        Some([&FAMILY[..], &self.local(id).name].concat())
    }

    pub(super) fn bind_local(&mut self, id: Id, name: &[u8]) -> Result {
        // An empty name asks for an abstract one that is free.
        let name = if name == FAMILY { format!("\0{id:05x}").into_bytes() } else { decode(name)? };
        let is_bound = !self.local(id).name.is_empty();
        let binding = if name[0] == 0 {
            let binding = Binding::Abstract(self.socket(id).kind, name.clone());
            if is_bound || self.interface().bindings.contains_key(&binding) {
                return errno(if is_bound { libc::EINVAL } else { libc::EADDRINUSE });
            }
            binding
        } else {
            let place = self.resolve(Fd::CWD, &name[..name.len() - 1])?;
            if is_bound || place.inode.is_some() {
                return errno(if place.inode.is_some() { libc::EADDRINUSE } else { libc::EINVAL });
            }
            Binding::File((place.disk, self.create(place, Kind::Socket, 0o777)?))
        };
        self.interface().bindings.insert(binding, id);
        self.local(id).name = name;
        Ok(0)
    }

    /// Finds the socket that `id` reaches at a `sockaddr_un`.
    fn find_local(&mut self, id: Id, name: &[u8]) -> Result<Id> {
        let (name, kind) = (decode(name)?, self.socket(id).kind);
        let binding = if name[0] == 0 {
            Binding::Abstract(kind, name)
        } else {
            let found = self.find(Fd::CWD, &name[..name.len() - 1], 0)?;
            self.permit(found, WRITE)?;
            Binding::File(found)
        };
        // Containers reach each other's sockets in a shared volume.
        let is_shared = matches!(binding, Binding::File(_)) && self.container(self.host()).is_some();
        let mut hosts = self.hosts().filter(|host| is_shared || *host == self.host());
        let other = hosts.find_map(|host| self.interfaces[host].bindings.get(&binding).copied());
        let other = other.ok_or(Stop::Errno(libc::ECONNREFUSED))?;
        if self.socket(other).kind == kind { Ok(other) } else { errno(libc::EPROTOTYPE) }
    }

    pub(super) fn listen_local(&mut self, id: Id) -> Result {
        let (process, local) = (self.identity(true), self.local(id));
        if local.name.is_empty() || local.peer.is_some() {
            return errno(libc::EINVAL);
        }
        local.backlog.get_or_insert_default();
        local.process = process;
        Ok(0)
    }

    pub(super) fn connect_local(&mut self, id: Id, name: &[u8]) -> Result {
        if name.starts_with(&UNSPECIFIED) && self.local(id).shape == Shape::Datagram {
            self.set_datagram_peer(id, None);
            return Ok(0);
        }
        let other = self.find_local(id, name)?;
        if self.local(id).shape == Shape::Datagram {
            if self.local(other).peer.is_some_and(|peer| peer != id) {
                return errno(libc::EPERM);
            }
            self.set_datagram_peer(id, Some(other));
            return Ok(0);
        }
        if !self.local(other).is_listening() || self.socket(other).is_read_shut {
            return errno(libc::ECONNREFUSED);
        } else if self.local(id).is_listening() || self.local(id).peer.is_some() {
            return errno(if self.local(id).is_listening() { libc::EINVAL } else { libc::EISCONN });
        }
        let kind = self.socket(id).kind;
        let server = self.describe_socket(libc::AF_UNIX, kind, 0)?;
        self.socket(server).options =
            self.socket(other).options.iter().copied().filter(|(key, _)| *key == CREDENTIALS).collect();
        (self.local(server).name, self.local(server).peer) = (self.local(other).name.clone(), Some(id));
        self.local(server).process = self.local(other).process;
        (self.local(id).peer, self.local(id).process) = (Some(server), self.identity(true));
        self.local(other).backlog.get_or_insert_default().push_back(server);
        self.notify(other, EPOLLIN);
        Ok(0)
    }

    /// A datagram socket that leaves its peer drops what it has not read, and resets that peer if it is connected to it.
    fn set_datagram_peer(&mut self, id: Id, peer: Option<Id>) {
        if let Some(old) = std::mem::replace(&mut self.local(id).peer, peer).filter(|old| Some(*old) != peer)
        {
            if !self.local(id).datagrams.is_empty() && self.local(old).peer == Some(id) {
                self.socket(old).error = libc::ECONNRESET;
                self.notify(old, libc::EPOLLERR);
            }
            while self.pop_datagram(id) {}
        }
    }

    fn pop_datagram(&mut self, id: Id) -> bool {
        let Some(Datagram { sender, data, rights, .. }) = self.local(id).datagrams.pop_front() else {
            return false;
        };
        self.drop_rights(rights);
        self.local(sender).sent_bytes -= data.len() + DATAGRAM_OVERHEAD;
        self.notify(sender, EPOLLOUT);
        if self.local(id).datagrams.len() == DATAGRAMS_MAX {
            // Any datagram socket may be waiting to send.
            for other in self.descriptions() {
                if local_of(self, other).is_some_and(|it| it.shape == Shape::Datagram) {
                    self.notify(other, EPOLLOUT);
                }
            }
        }
        true
    }

    pub(super) fn send_local(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        Envelope { name, control, .. }: &Envelope,
    ) -> Result {
        let rights = if call.progress == 0 { self.rights_in(control)? } else { Vec::new() };
        let (Local { shape, peer, .. }, length) = (&*self.local(id), capacity(buffers));
        let (shape, peer) = (*shape, *peer);
        let peer = match peer {
            _ if shape == Shape::Datagram => {
                return self.send_local_datagram(id, call, buffers, flags, name, rights);
            }
            Some(_) if shape == Shape::Packets => {
                return self.send_local_datagram(id, call, buffers, flags, &[], rights);
            }
            _ if !name.is_empty() => {
                return errno(if peer.is_some() { libc::EISCONN } else { libc::EOPNOTSUPP });
            }
            None => return errno(libc::ENOTCONN),
            Some(peer) => peer,
        };
        if self.socket(id).is_write_shut {
            return if call.progress > 0 { Ok(call.progress) } else { errno(libc::EPIPE) };
        }
        let data = call.memory.gather(buffers, call.progress, self.room_of(id));
        if !data.is_empty() {
            call.progress += data.len();
            rights.iter().for_each(|id| self.add_reference(*id));
            let (process, receiver) = (self.identity(false), self.local(peer));
            let start = receiver.consumed + receiver.bytes.len();
            receiver.attachments.extend((!rights.is_empty()).then_some((start..start + data.len(), rights)));
            receiver.bytes.extend(data);
            receiver.writer = process;
            self.notify(peer, EPOLLIN);
        }
        if call.progress == length {
            Ok(length)
        } else {
            self.socket_would_block(id, call, flags, libc::SO_SNDTIMEO)
        }
    }

    fn send_local_datagram(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        name: &[u8],
        rights: Vec<Id>,
    ) -> Result {
        let length = capacity(buffers);
        if length > self.socket(id).option(SEND_BUFFER) as usize - 32 {
            return errno(libc::EMSGSIZE);
        }
        self.socket(id).take_error()?;
        if self.socket(id).is_write_shut {
            return errno(libc::EPIPE);
        } else if self.room_of(id) == 0 {
            return self.socket_would_block(id, call, flags, libc::SO_SNDTIMEO);
        }
        let other = if name.is_empty() {
            self.local(id).peer.ok_or(Stop::Errno(libc::ENOTCONN))?
        } else {
            self.find_local(id, name)?
        };
        if self.local(other).is_closed {
            self.set_datagram_peer(id, None);
            return errno(libc::ECONNREFUSED);
        } else if self.local(other).peer.is_some_and(|peer| peer != id) {
            return errno(libc::EPERM);
        } else if self.socket(other).is_read_shut {
            return errno(libc::EPIPE);
        } else if refuses(self, other, id) {
            return self.socket_would_block(id, call, flags, libc::SO_SNDTIMEO);
        }
        self.local(id).sent_bytes += length + DATAGRAM_OVERHEAD;
        rights.iter().for_each(|id| self.add_reference(*id));
        let datagram = Datagram {
            sender: id,
            process: self.identity(false),
            data: call.memory.gather(buffers, 0, length),
            rights,
        };
        self.local(other).datagrams.push_back(datagram);
        self.notify(other, EPOLLIN);
        Ok(length)
    }

    pub(super) fn receive_local(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &mut Envelope,
    ) -> Result {
        if self.local(id).shape != Shape::Stream {
            return self.receive_local_datagram(id, call, buffers, flags, envelope);
        }
        let peer = self.local(id).peer.ok_or(Stop::Errno(libc::EINVAL))?;
        let was_full = self.room_of(peer) < libc::PIPE_BUF;
        let local = self.local(id);
        // A read ends with the first message that passes descriptors.
        let (start, attached) = (local.consumed, local.attachments.front().map(|(range, _)| range.clone()));
        let mut later =
            attached.as_ref().map(|range| local.bytes.split_off(range.end - start)).unwrap_or_default();
        local.consumed += call.receive_stream(&mut local.bytes, buffers, flags);
        local.bytes.append(&mut later);
        let (has_consumed, writer) = (local.consumed > start, local.writer);
        // As on Linux, a peek also finds the descriptors of a later message.
        let has_rights = attached.is_some_and(|range| {
            local.consumed > range.start || flags & libc::MSG_PEEK != 0 && call.progress > 0
        });
        if has_rights {
            let rights = local.attachments[0].1.clone();
            if has_consumed {
                local.attachments.pop_front();
            } else {
                rights.iter().for_each(|id| self.add_reference(*id));
            }
            envelope.rights = rights;
        }
        if has_consumed && was_full {
            self.notify(peer, EPOLLOUT);
        }
        if call.progress > 0 {
            self.add_local_control(id, writer, envelope, flags);
            envelope.name = self.local_name(peer, false).filter(|name| *name != FAMILY).unwrap_or_default();
        }
        if has_rights || self.has_received(id, call, buffers, flags) {
            return Ok(call.progress);
        }
        match self.socket(id).take_error() {
            Err(stop) if call.progress == 0 => Err(stop),
            _ if self.socket(id).is_read_shut => Ok(call.progress),
            _ => self.socket_would_block(id, call, flags, libc::SO_RCVTIMEO),
        }
    }

    /// Adds the credentials of the process that has sent a message, if the socket asks for them, and its descriptors.
    fn add_local_control(&mut self, id: Id, process: Identity, envelope: &mut Envelope, flags: i32) {
        if self.socket(id).option(CREDENTIALS) != 0 {
            let credentials = process.0.map(u32::to_ne_bytes).concat();
            envelope.add_control(libc::SOL_SOCKET, libc::SCM_CREDENTIALS, &credentials);
        }
        self.unpack_rights(envelope, flags);
    }

    fn receive_local_datagram(
        &mut self,
        id: Id,
        call: &mut Call,
        buffers: &[Buffer],
        flags: i32,
        envelope: &mut Envelope,
    ) -> Result {
        let is_connection = self.local(id).shape == Shape::Packets;
        if is_connection && self.local(id).peer.is_none() {
            return errno(libc::ENOTCONN);
        }
        self.socket(id).take_error()?;
        let Some(Datagram { sender, process, data, rights }) = self.local(id).datagrams.front() else {
            let has_ended = self.socket(id).is_read_shut && (is_connection || self.may_block(id, flags));
            return if has_ended {
                Ok(0)
            } else {
                self.socket_would_block(id, call, flags, libc::SO_RCVTIMEO)
            };
        };
        let (sender, process, count) = (*sender, *process, envelope.unpack(call, buffers, flags, data));
        envelope.rights = rights.clone();
        envelope.rights.iter().for_each(|id| self.add_reference(*id));
        self.add_local_control(id, process, envelope, flags);
        envelope.name = self.local_name(sender, false).filter(|name| *name != FAMILY).unwrap_or_default();
        if flags & libc::MSG_PEEK == 0 {
            self.pop_datagram(id);
        }
        Ok(count)
    }

    pub(super) fn shutdown_local(&mut self, id: Id, how: i32) -> Result {
        self.socket(id).shut(how);
        self.notify(id, !0);
        if let Local { shape: Shape::Stream | Shape::Packets, peer: Some(peer), .. } = *self.local(id) {
            self.socket(peer).shut([libc::SHUT_WR, libc::SHUT_RD, libc::SHUT_RDWR][how as usize]);
            self.notify(peer, !0);
        }
        Ok(0)
    }

    pub(super) fn close_local(&mut self, id: Id) {
        self.interfaces[self.files.host_of(id)].bindings.retain(|_, bound| *bound != id);
        let local = self.local(id);
        let is_reset = !std::mem::take(&mut local.bytes).is_empty() || !local.datagrams.is_empty();
        std::mem::take(&mut local.attachments).into_iter().for_each(|(_, rights)| self.drop_rights(rights));
        while self.pop_datagram(id) {}
        let local = self.local(id);
        local.is_closed = true;
        let peer = local.peer.filter(|_| local.shape != Shape::Datagram);
        let pending = local.backlog.take().unwrap_or_default();
        let clients: Vec<Id> = pending.into_iter().filter_map(|server| self.local(server).peer).collect();
        for (other, is_reset) in
            peer.map(|peer| (peer, is_reset)).into_iter().chain(clients.into_iter().map(|it| (it, true)))
        {
            let socket = self.socket(other);
            socket.shut(libc::SHUT_RDWR);
            socket.error = when(is_reset, libc::ECONNRESET);
            self.notify(other, !0);
        }
    }
}
