//! File descriptors, and the operations that all kinds of them share.
//!
//! The threads in this process share one table, whatever their host, because they share statics, and libraries such as tokio
//! keep descriptors in statics. Each program has a table of its own.

use libc::{EPOLLIN, EPOLLOUT};

use super::Host;
use super::calls::Call;
use super::counters::{Counter, Timer};
use super::disk::Device;
use super::epoll::Epoll;
use super::files::OpenFile;
use super::local::{Local, Shape};
use super::locks::Owner;
use super::memory::{Buffer, capacity};
use super::real::Real;
use super::scheduler::Waiter;
use super::sockets::{Envelope, Socket};
use super::state::{Result, State, Stop, errno};
use super::tcp::Tcp;
use super::udp::Udp;

/// Lower numbers of the shared table belong to the real process.
pub(super) const FIRST: usize = 100;
pub(super) const DESCRIPTORS_MAX: usize = 1 << 20;
/// The descriptors of the standard streams, which have the descriptions with the same numbers.
const STANDARD: usize = 3;

/// The number of an open file description. Numbers are not reused, so a packet can refer to a closed socket.
pub(super) type Id = usize;

pub(super) enum Object {
    Tcp(Box<Tcp>),
    Udp(Box<Udp>),
    Local(Box<Local>),
    Epoll(Epoll),
    Counter(Counter),
    Timer(Timer),
    File(OpenFile),
    Device(Device),
    Real(Real),
    Closed,
}

impl Object {
    /// The value of `st_mode`, except for a file.
    pub fn mode(&self) -> u32 {
        match self {
            Object::Local(local) if matches!(local.shape, Shape::Reader | Shape::Writer) => {
                libc::S_IFIFO | 0o600
            }
            Object::Real(_) => libc::S_IFIFO | 0o600,
            Object::Tcp(_) | Object::Udp(_) | Object::Local(_) => libc::S_IFSOCK | 0o777,
            Object::Device(_) => libc::S_IFCHR | 0o666,
            _ => 0o600,
        }
    }
}

pub(super) struct Description {
    pub host: Host,
    pub object: Object,
    pub socket: Socket,
    pub is_nonblocking: bool,
    /// The number of descriptors that refer to it.
    references: usize,
    waiters: Vec<Waiter>,
    /// The epoll instances that watch it, each with the descriptor that was registered.
    pub watchers: Vec<(Id, usize)>,
}

/// For each descriptor, its description and its flag `FD_CLOEXEC`.
pub(super) type Table = Vec<Option<(Id, bool)>>;

#[derive(Default)]
pub(super) struct Descriptors {
    pub all: Vec<Description>,
    shared: Table,
}

impl State {
    pub fn add_standard_streams(&mut self) {
        for object in
            [Object::Device(Device::Null), Object::Real(Real::Output(1)), Object::Real(Real::Output(2))]
        {
            let id = self.describe(0, object);
            self.descriptors.all[id].references = 1;
            self.descriptors.shared.push(Some((id, false)));
        }
    }

    /// The table of the calling thread.
    #[inline]
    pub fn table(&self) -> &Table {
        self.scheduler.program.map_or(&self.descriptors.shared, |program| &self.programs.all[program].table)
    }

    /// The table of the calling thread, and the lowest descriptor in it that may change.
    fn table_mut(&mut self) -> (&mut Table, usize) {
        match self.scheduler.program {
            None => (&mut self.descriptors.shared, FIRST),
            Some(program) => (&mut self.programs.all[program].table, 0),
        }
    }

    /// Counts the references of a new program's table.
    pub fn retain_table(&mut self, table: &Table) {
        table.iter().flatten().for_each(|(id, _)| self.descriptors.all[*id].references += 1);
    }

    /// Creates a description that has no descriptor yet.
    pub fn describe(&mut self, host: Host, object: Object) -> Id {
        let (socket, waiters, watchers) = Default::default();
        let description =
            Description { host, object, socket, is_nonblocking: false, references: 0, waiters, watchers };
        self.descriptors.all.push(description);
        self.descriptors.all.len() - 1
    }

    /// Returns the lowest free descriptor from `lowest` on, which now refers to `id`. `flags` may contain `O_CLOEXEC`.
    fn add_descriptor(&mut self, id: Id, lowest: usize, flags: i32) -> usize {
        let (table, first) = self.table_mut();
        let mut place = lowest.max(first);
        while table.get(place).is_some_and(Option::is_some) {
            place += 1;
        }
        table.resize(table.len().max(place + 1), None);
        table[place] = Some((id, flags & libc::O_CLOEXEC != 0));
        self.descriptors.all[id].references += 1;
        place
    }

    /// Opens the first descriptor of a description. `O_NONBLOCK` and `O_CLOEXEC` have the same values for all kinds.
    pub fn install(&mut self, id: Id, flags: usize) -> usize {
        self.descriptors.all[id].is_nonblocking = flags as i32 & libc::O_NONBLOCK != 0;
        self.add_descriptor(id, 0, flags as i32)
    }

    pub fn open(&mut self, object: Object, flags: usize) -> usize {
        let id = self.describe(self.host(), object);
        self.install(id, flags)
    }

    /// The number of descriptors that the calling process has.
    pub fn count_descriptors(&self) -> usize {
        let (host, open) = (self.host(), self.table().iter().flatten());
        let first = self.hosts[host].process.first_description;
        let is_own = |id: Id| id < STANDARD || (id >= first && self.descriptors.all[id].host == host);
        open.filter(|(id, _)| is_own(*id)).count()
    }

    #[inline]
    pub fn lookup(&self, descriptor: usize) -> Result<Id> {
        match self.table().get(descriptor as u32 as usize) {
            Some(Some((id, _))) => Ok(*id),
            _ => errno(libc::EBADF),
        }
    }

    /// Like [`Self::lookup`], but rejects a descriptor that was opened with `O_PATH`.
    #[inline]
    pub fn lookup_usable(&self, descriptor: usize) -> Result<Id> {
        let id = self.lookup(descriptor)?;
        match &self.descriptors.all[id].object {
            Object::File(open) if open.flags & libc::O_PATH != 0 => errno(libc::EBADF),
            _ => Ok(id),
        }
    }

    /// The entry of an open descriptor. The standard streams of the shared table cannot be changed, because all hosts use them.
    fn entry(&mut self, descriptor: usize) -> Result<&mut Option<(Id, bool)>> {
        self.lookup(descriptor)?;
        let ((table, first), descriptor) = (self.table_mut(), descriptor as u32 as usize);
        if descriptor < first { Err(Stop::Unsupported) } else { Ok(&mut table[descriptor]) }
    }

    #[inline]
    pub fn object(&mut self, id: Id) -> &mut Object {
        &mut self.descriptors.all[id].object
    }

    pub fn duplicate(&mut self, descriptor: usize, lowest: usize, flags: i32) -> Result {
        let id = self.lookup(descriptor)?;
        if lowest >= DESCRIPTORS_MAX {
            errno(libc::EINVAL)
        } else {
            Ok(self.add_descriptor(id, lowest, flags))
        }
    }

    /// `dup3`.
    pub fn duplicate_to(&mut self, descriptor: usize, target: usize, flags: i32) -> Result {
        let (id, target) = (self.lookup(descriptor)?, target as u32 as usize);
        match target {
            _ if target == descriptor as u32 as usize || flags & !libc::O_CLOEXEC != 0 => errno(libc::EINVAL),
            ..FIRST if self.scheduler.program.is_none() => Err(Stop::Unsupported),
            DESCRIPTORS_MAX.. => errno(libc::EBADF),
            _ => {
                let _ = self.close(target);
                Ok(self.add_descriptor(id, target, flags))
            }
        }
    }

    pub fn close(&mut self, descriptor: usize) -> Result {
        let (id, process) = (self.lookup(descriptor)?, self.own_id());
        *self.entry(descriptor)? = None;
        self.drop_reference(id, process);
        Ok(0)
    }

    /// `close_range`.
    pub fn close_range(&mut self, first: usize, last: usize, flags: u32) -> Result {
        for descriptor in first as u32 as usize..self.table().len().min(last as u32 as usize + 1) {
            let _ = match flags & libc::CLOSE_RANGE_CLOEXEC {
                0 => self.close(descriptor),
                _ => self.set_close_on_exec(descriptor, true),
            };
        }
        Ok(0)
    }

    /// Handles the end of a descriptor of the process with an ID.
    pub fn drop_reference(&mut self, id: Id, process: usize) {
        // Closing any descriptor of a file releases the byte-range locks that the process holds on it.
        if let Ok((host, inode, 0)) =
            self.file(id).map(|(open, _)| (open.disk, open.inode, open.flags & libc::O_PATH))
        {
            self.release_locks(host, |locked, owner| (locked, owner) == (inode, Owner::Process(process)));
        }
        self.descriptors.all[id].references -= 1;
        if self.descriptors.all[id].references == 0 {
            self.unwatch_all(id);
            self.release(id, false);
        }
    }

    /// Releases an object's ports and locks. A TCP socket notifies its peer, unless `is_silent`.
    fn release(&mut self, id: Id, is_silent: bool) {
        self.release_port(id);
        match self.object(id) {
            Object::Tcp(_) => return self.close_tcp(id, is_silent),
            Object::Local(_) => return self.close_local(id),
            Object::File(file) => {
                let disk = file.disk;
                self.release_locks(disk, |_, owner| {
                    owner == Owner::Flock(id) || owner == Owner::Description(id)
                });
            }
            _ => {}
        }
        *self.object(id) = Object::Closed;
    }

    /// Closes the network sockets and files of a host that has stopped. The other kinds stay open, because statics may refer to
    /// them.
    pub fn close_all(&mut self, host: Host, is_silent: bool) {
        for id in 0..self.descriptors.all.len() {
            let description = &self.descriptors.all[id];
            if description.host == host
                && matches!(description.object, Object::Tcp(_) | Object::Udp(_) | Object::File(_))
            {
                self.release(id, is_silent);
            }
        }
        self.release_locks(host, |_, _| true);
    }

    /// The `EPOLL*` events that currently hold.
    pub fn readiness(&self, id: Id) -> i32 {
        let Description { object, socket, host, .. } = &self.descriptors.all[id];
        let events = match object {
            Object::Tcp(tcp) => tcp.readiness(socket),
            Object::Udp(udp) => udp.readiness(socket),
            Object::Local(local) => self.local_readiness(id, local, socket),
            Object::Counter(counter) => return counter.readiness(),
            Object::Timer(timer) => {
                return when(timer.has_expired(&self.hosts[*host].clock, self.now), EPOLLIN);
            }
            Object::Epoll(epoll) => when(self.has_events(epoll), EPOLLIN),
            _ => EPOLLIN | EPOLLOUT,
        };
        with_synonyms(events)
    }

    /// Wakes the threads and epoll instances that wait for one of `events` on a description.
    pub fn notify(&mut self, id: Id, events: i32) {
        while let Some(waiter) = self.descriptors.all[id].waiters.pop() {
            self.wake(waiter);
        }
        let events = with_synonyms(events);
        for place in 0..self.descriptors.all[id].watchers.len() {
            let (epoll, descriptor) = self.descriptors.all[id].watchers[place];
            self.mark_ready(epoll, (descriptor, id), events);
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

    /// Whether a call with these message flags may wait on a description.
    pub fn may_block(&self, id: Id, flags: i32) -> bool {
        !self.descriptors.all[id].is_nonblocking && flags & libc::MSG_DONTWAIT == 0
    }

    /// Handles an operation that cannot proceed. It blocks until `timeout_option` expires. After that, or if it may not block,
    /// it returns the bytes that it has transferred, or fails with `EAGAIN`.
    pub fn would_block(&mut self, id: Id, call: &mut Call, flags: i32, timeout_option: i32) -> Result {
        let description = &self.descriptors.all[id];
        if !self.may_block(id, flags) || self.has_expired(call, description.socket.timeout(timeout_option)) {
            return if call.progress > 0 { Ok(call.progress) } else { errno(libc::EAGAIN) };
        }
        self.wait_on(&[id], call)
    }

    pub fn read(&mut self, call: &mut Call, buffers: &[Buffer]) -> Result {
        let id = self.lookup(call.arguments[0])?;
        match self.object(id) {
            Object::Local(local) if local.shape == Shape::Writer => errno(libc::EBADF),
            Object::Tcp(_) | Object::Udp(_) | Object::Local(_) if capacity(buffers) == 0 => Ok(0),
            Object::Tcp(_) | Object::Udp(_) | Object::Local(_) => {
                self.receive(id, call, buffers, 0, &mut Envelope::default())
            }
            Object::File(_) => self.read_file(id, call, buffers, None),
            Object::Counter(_) | Object::Timer(_) => self.read_counter(id, call, buffers),
            Object::Device(Device::Null) => Ok(0),
            Object::Device(device) => {
                let mut bytes = vec![0; capacity(buffers)];
                if *device == Device::Random {
                    crate::ambient::fill(&mut bytes);
                }
                Ok(call.memory.scatter(buffers, &bytes))
            }
            Object::Real(real) => real.forward(call, 0),
            Object::Epoll(_) => errno(libc::EINVAL),
            Object::Closed => errno(libc::EIO),
        }
    }

    pub fn write(&mut self, call: &mut Call, buffers: &[Buffer]) -> Result {
        let id = self.lookup(call.arguments[0])?;
        match self.object(id) {
            Object::Local(local) if local.shape == Shape::Reader => errno(libc::EBADF),
            Object::Tcp(_) | Object::Udp(_) | Object::Local(_) => {
                self.send(id, call, buffers, 0, &Envelope::default())
            }
            Object::File(_) => self.write_file(id, call, buffers, None, 0),
            Object::Counter(_) => self.write_counter(id, call, buffers),
            Object::Device(_) => Ok(capacity(buffers)),
            &mut Object::Real(Real::Output(stream)) => {
                let bytes = call.memory.gather(buffers, 0, capacity(buffers));
                self.trace(super::Event::Output(self.host(), stream, &bytes));
                Ok(bytes.len())
            }
            Object::Real(real) => real.forward(call, 0),
            Object::Epoll(_) | Object::Timer(_) => errno(libc::EINVAL),
            Object::Closed => errno(libc::EIO),
        }
    }

    pub fn fcntl(&mut self, call: &mut Call) -> Result {
        let [descriptor, command, argument, ..] = call.arguments;
        let (id, value) = (self.lookup(descriptor)?, argument as i32);
        match command as i32 {
            libc::F_DUPFD => self.duplicate(descriptor, value as usize, 0),
            libc::F_DUPFD_CLOEXEC => self.duplicate(descriptor, value as usize, libc::O_CLOEXEC),
            libc::F_GETFD => Ok(usize::from(matches!(self.entry(descriptor), Ok(Some((_, true)))))),
            libc::F_SETFD => self.set_close_on_exec(descriptor, value & libc::FD_CLOEXEC != 0),
            libc::F_GETFL => {
                let access = match self.object(id) {
                    Object::File(file) => file.flags,
                    Object::Local(local) if local.shape == Shape::Reader => libc::O_RDONLY,
                    Object::Local(local) if local.shape == Shape::Writer => libc::O_WRONLY,
                    _ => libc::O_RDWR,
                };
                Ok((access | when(self.descriptors.all[id].is_nonblocking, libc::O_NONBLOCK)) as usize)
            }
            libc::F_SETFL => {
                const CHANGEABLE: i32 = libc::O_APPEND | libc::O_DIRECT | libc::O_NOATIME;
                match self.object(self.lookup_usable(descriptor)?) {
                    Object::File(file) => file.flags = (file.flags & !CHANGEABLE) | (value & CHANGEABLE),
                    _ if value & (libc::O_ASYNC | libc::O_DIRECT) != 0 => return Err(Stop::Unsupported),
                    _ => {}
                }
                self.descriptors.all[id].is_nonblocking = value & libc::O_NONBLOCK != 0;
                Ok(0)
            }
            libc::F_GETLK
            | libc::F_SETLK
            | libc::F_SETLKW
            | libc::F_OFD_GETLK
            | libc::F_OFD_SETLK
            | libc::F_OFD_SETLKW => self.lock_range(call),
            _ => Err(Stop::Unsupported),
        }
    }

    fn set_close_on_exec(&mut self, descriptor: usize, closes: bool) -> Result {
        self.entry(descriptor)?.iter_mut().for_each(|entry| entry.1 = closes);
        Ok(0)
    }

    pub fn ioctl(&mut self, call: &Call) -> Result {
        let [descriptor, request, argument, ..] = call.arguments;
        let id = self.lookup_usable(descriptor)?;
        match request as u32 as libc::Ioctl {
            libc::TCGETS | libc::TCGETS2 | libc::TIOCGWINSZ | libc::TIOCGPGRP => return errno(libc::ENOTTY),
            // ext4 cannot share blocks between files.
            libc::FICLONE => return errno(libc::EOPNOTSUPP),
            request @ (libc::FIOCLEX | libc::FIONCLEX) => {
                return self.set_close_on_exec(descriptor, request == libc::FIOCLEX);
            }
            libc::FIONBIO => {
                self.descriptors.all[id].is_nonblocking = call.memory.read::<i32>(argument)? != 0
            }
            libc::FIONREAD => {
                let readable = match self.object(id) {
                    Object::Tcp(tcp) => tcp.readable()?,
                    Object::Udp(udp) => udp.readable(),
                    Object::Local(local) if local.shape != Shape::Writer => local.readable()?,
                    _ => return Err(Stop::Unsupported),
                };
                call.memory.write(argument, readable as i32);
            }
            _ => return Err(Stop::Unsupported),
        }
        Ok(0)
    }
}

/// Adds `EPOLLRDNORM` to `EPOLLIN`, and `EPOLLWRNORM` to `EPOLLOUT`.
fn with_synonyms(events: i32) -> i32 {
    events | when(events & EPOLLIN != 0, libc::EPOLLRDNORM) | when(events & EPOLLOUT != 0, libc::EPOLLWRNORM)
}

/// Returns `flags` if the condition holds, and no flags otherwise.
pub(super) fn when(condition: bool, flags: i32) -> i32 {
    if condition { flags } else { 0 }
}

/// Rejects flags other than `O_NONBLOCK`, `O_CLOEXEC` and `own`, for a call that creates a descriptor.
pub(super) fn check_flags(flags: usize, own: i32) -> Result<()> {
    if flags as i32 & !(libc::O_NONBLOCK | libc::O_CLOEXEC | own) == 0 { Ok(()) } else { errno(libc::EINVAL) }
}
