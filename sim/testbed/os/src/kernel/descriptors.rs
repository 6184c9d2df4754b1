//! File descriptors, and the operations that all kinds of them share.
//!
//! All hosts share one table, because they share statics, and libraries such as tokio keep descriptors in statics.

use super::Host;
use super::calls::Call;
use super::epoll::Epoll;
use super::files::OpenFile;
use super::memory::{Buffer, capacity};
use super::scheduler::Waiter;
use super::state::{Result, State, Stop, errno};
use super::tcp::Tcp;
use super::udp::Udp;

/// Lower numbers belong to the real process.
pub(super) const FIRST: usize = 100;

/// The number of an open file description. Numbers are not reused, so a packet can refer to a closed socket.
pub(super) type Id = usize;

pub(super) enum Object {
    Tcp(Box<Tcp>),
    Udp(Box<Udp>),
    Epoll(Epoll),
    /// An `eventfd` with its counter.
    Event(u64),
    File(OpenFile),
    Random,
    Null,
    Closed,
}

pub(super) struct Description {
    pub host: Host,
    pub object: Object,
    pub is_nonblocking: bool,
    /// The number of descriptors that refer to it.
    pub references: usize,
    pub waiters: Vec<Waiter>,
    /// The epoll instances that watch it, each with the descriptor that was registered.
    pub watchers: Vec<(Id, usize)>,
    /// The socket options that were set, by level and name.
    pub options: Vec<((i32, i32), Vec<u8>)>,
}

#[derive(Default)]
pub(super) struct Descriptors {
    pub all: Vec<Description>,
    table: Vec<Option<Id>>,
}

impl State {
    /// Creates a description that has no descriptor yet.
    pub fn describe(&mut self, host: Host, object: Object) -> Id {
        let (waiters, watchers, options) = Default::default();
        self.descriptors.all.push(Description {
            host,
            object,
            is_nonblocking: false,
            references: 0,
            waiters,
            watchers,
            options,
        });
        self.descriptors.all.len() - 1
    }

    /// Returns the lowest free descriptor, which now refers to `id`.
    pub fn add_descriptor(&mut self, id: Id) -> usize {
        let Descriptors { all, table } = &mut self.descriptors;
        let place = table.iter().position(Option::is_none).unwrap_or(table.len());
        table.resize(table.len().max(place + 1), None);
        table[place] = Some(id);
        all[id].references += 1;
        FIRST + place
    }

    /// Opens a descriptor for a new object. `flags` may contain `O_NONBLOCK`, which has the same value for all kinds.
    pub fn open(&mut self, object: Object, flags: usize) -> usize {
        let id = self.describe(self.host(), object);
        self.descriptors.all[id].is_nonblocking = flags as i32 & libc::O_NONBLOCK != 0;
        self.add_descriptor(id)
    }

    pub fn lookup(&self, descriptor: usize) -> Result<Id> {
        let place = (descriptor as u32 as usize).checked_sub(FIRST);
        place.and_then(|place| *self.descriptors.table.get(place)?).ok_or(Stop::Errno(libc::EBADF))
    }

    pub fn object(&mut self, id: Id) -> &mut Object {
        &mut self.descriptors.all[id].object
    }

    pub fn close(&mut self, descriptor: usize) -> Result {
        let id = self.lookup(descriptor)?;
        self.descriptors.table[descriptor as u32 as usize - FIRST] = None;
        self.descriptors.all[id].references -= 1;
        if self.descriptors.all[id].references == 0 {
            self.unwatch_all(id);
            self.release(id, false);
        }
        Ok(0)
    }

    /// Releases an object's ports and locks. A TCP socket notifies its peer, unless `is_silent`.
    fn release(&mut self, id: Id, is_silent: bool) {
        let host = self.descriptors.all[id].host;
        self.hosts[host].ports.retain(|_, owner| *owner != id);
        match self.object(id) {
            Object::Tcp(_) => return self.close_tcp(id, is_silent),
            Object::File(file) => {
                let disk = file.disk;
                self.hosts[disk].disk.locks.retain(|_, holder| *holder != id);
            }
            _ => {}
        }
        *self.object(id) = Object::Closed;
    }

    /// Closes the sockets and files of a host that has stopped. Its pipes stay open, because statics may refer to them.
    pub fn close_all(&mut self, host: Host, is_silent: bool) {
        for id in 0..self.descriptors.all.len() {
            let description = &self.descriptors.all[id];
            let is_external = match &description.object {
                Object::Tcp(tcp) => !tcp.is_pipe,
                object => matches!(object, Object::Udp(_) | Object::File(_)),
            };
            if description.host == host && is_external {
                self.release(id, is_silent);
            }
        }
        self.hosts[host].disk.locks.clear();
    }

    /// The `EPOLL*` events that currently hold.
    pub fn readiness(&self, id: Id) -> i32 {
        match &self.descriptors.all[id].object {
            Object::Tcp(tcp) => tcp.readiness(),
            Object::Udp(udp) => udp.readiness(),
            Object::Epoll(epoll) => {
                if epoll.may_be_ready() {
                    libc::EPOLLIN
                } else {
                    0
                }
            }
            Object::Event(0) => libc::EPOLLOUT,
            _ => libc::EPOLLIN | libc::EPOLLOUT,
        }
    }

    /// Wakes the threads and epoll instances that wait for one of `events` on a description.
    pub fn notify(&mut self, id: Id, events: i32) {
        while let Some(waiter) = self.descriptors.all[id].waiters.pop() {
            self.wake(waiter);
        }
        for place in 0..self.descriptors.all[id].watchers.len() {
            let (epoll, descriptor) = self.descriptors.all[id].watchers[place];
            self.mark_ready(epoll, descriptor, events);
        }
    }

    /// Blocks the calling thread until one of the descriptions changes, or until the deadline of the call.
    pub fn wait_on<T>(&mut self, ids: &[Id], call: &Call) -> Result<T> {
        let waiter = self.block(call.deadline);
        for id in ids {
            let waiters = &mut self.descriptors.all[*id].waiters;
            waiters.retain(|other| !other.is_same_thread(waiter));
            waiters.push(waiter);
        }
        Err(Stop::Retry)
    }

    /// Handles an operation that cannot proceed: fails with `EAGAIN`, or blocks until `timeout_option` expires.
    pub fn would_block<T>(&mut self, id: Id, call: &mut Call, flags: i32, timeout_option: i32) -> Result<T> {
        let is_nonblocking = self.descriptors.all[id].is_nonblocking || flags & libc::MSG_DONTWAIT != 0;
        if is_nonblocking || self.has_expired(call, self.socket_timeout(id, timeout_option)) {
            return errno(libc::EAGAIN);
        }
        self.wait_on(&[id], call)
    }

    pub fn read(&mut self, call: &mut Call, buffers: &[Buffer]) -> Result {
        let id = self.lookup(call.arguments[0])?;
        match self.object(id) {
            Object::Tcp(_) | Object::Udp(_) => self.receive(call, buffers, 0, (0, 0)),
            Object::File(_) => self.read_file(id, call, buffers, None),
            Object::Event(0) => self.would_block(id, call, 0, 0),
            Object::Event(counter) => {
                Ok(call.memory.scatter(buffers, &std::mem::take(counter).to_ne_bytes()))
            }
            Object::Random => {
                let mut bytes = vec![0; capacity(buffers)];
                crate::ambient::fill(&mut bytes);
                Ok(call.memory.scatter(buffers, &bytes))
            }
            Object::Null => Ok(0),
            Object::Epoll(_) => errno(libc::EINVAL),
            Object::Closed => errno(libc::EIO),
        }
    }

    pub fn write(&mut self, call: &mut Call, buffers: &[Buffer]) -> Result {
        let id = self.lookup(call.arguments[0])?;
        match self.object(id) {
            Object::Tcp(_) | Object::Udp(_) => self.send(call, buffers, 0, 0),
            Object::File(_) => self.write_file(id, call, buffers, None),
            Object::Event(counter) if capacity(buffers) >= 8 => {
                *counter = counter.saturating_add(call.memory.read::<u64>(buffers[0].0)?);
                self.notify(id, libc::EPOLLIN);
                self.yield_with(8)
            }
            Object::Random | Object::Null => Ok(capacity(buffers)),
            Object::Event(_) | Object::Epoll(_) => errno(libc::EINVAL),
            Object::Closed => errno(libc::EIO),
        }
    }

    pub fn fcntl(&mut self, call: &mut Call) -> Result {
        let [descriptor, command, argument, ..] = call.arguments;
        let id = self.lookup(descriptor)?;
        let description = &mut self.descriptors.all[id];
        match command as i32 {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => Ok(self.add_descriptor(id)),
            libc::F_GETFD => Ok(libc::FD_CLOEXEC as usize),
            libc::F_SETFD => Ok(0),
            libc::F_GETFL => {
                let access =
                    if let Object::File(file) = &description.object { file.flags } else { libc::O_RDWR };
                Ok((access | if description.is_nonblocking { libc::O_NONBLOCK } else { 0 }) as usize)
            }
            libc::F_SETFL => {
                description.is_nonblocking = argument as i32 & libc::O_NONBLOCK != 0;
                Ok(0)
            }
            libc::F_SETLK | libc::F_OFD_SETLK => {
                let lock: libc::flock = call.memory.read(argument)?;
                self.lock_file(id, i32::from(lock.l_type) != libc::F_UNLCK)
            }
            _ => Err(Stop::Unsupported),
        }
    }

    pub fn ioctl(&mut self, call: &Call) -> Result {
        let [descriptor, request, argument, ..] = call.arguments;
        match request as u32 as libc::Ioctl {
            libc::TCGETS | libc::TIOCGWINSZ => errno(libc::ENOTTY),
            libc::FIOCLEX => Ok(0),
            libc::FIONBIO => {
                let id = self.lookup(descriptor)?;
                self.descriptors.all[id].is_nonblocking = call.memory.read::<i32>(argument)? != 0;
                Ok(0)
            }
            _ => Err(Stop::Unsupported),
        }
    }
}
