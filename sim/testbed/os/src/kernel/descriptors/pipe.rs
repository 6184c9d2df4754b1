//! Pipes and FIFOs.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use libc::{EBADF, EPIPE, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, O_RDONLY, O_WRONLY, PIPE_BUF};

use super::{Descriptors, Id, Object, with_synonyms};
use crate::kernel::abi::{Buffer, Call, Fd, Result, capacity, check_flags, errno, unknown, when};

const PIPE_BYTES: usize = 64 << 10;
/// The default of `fs.pipe-max-size`.
const PIPE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    /// Its size, unless that is the default.
    size: Option<usize>,
    /// The open ends.
    readers: Vec<Id>,
    writers: Vec<Id>,
    /// The ends of a FIFO that have never had an opposite one.
    lonely: Vec<Id>,
    first_end: Option<Id>,
}

impl Pipe {
    fn room(&self) -> usize {
        self.size.unwrap_or(PIPE_BYTES).saturating_sub(self.bytes.len())
    }
}

/// A pipe, apart from its ends.
#[derive(Clone, Default)]
pub(crate) struct Fifo(Rc<RefCell<Pipe>>);

impl Fifo {
    /// The number of bytes that a write takes without blocking, or 1 if it fails.
    pub fn room(&self) -> usize {
        let pipe = self.0.borrow();
        pipe.room().max(usize::from(pipe.readers.is_empty()))
    }

    /// The first unread bytes, or `None` if a read would block.
    pub fn peek(&self, count: usize) -> Option<Vec<u8>> {
        let pipe = self.0.borrow();
        (!pipe.bytes.is_empty() || pipe.writers.is_empty())
            .then(|| pipe.bytes.iter().take(count).copied().collect())
    }
}

struct End {
    pipe: Rc<RefCell<Pipe>>,
    /// `O_RDONLY` or `O_WRONLY`.
    access: i32,
}

impl Descriptors {
    fn describe_end(&mut self, pipe: &Rc<RefCell<Pipe>>, access: i32) -> Id {
        let id = self.describe(self.host(), End { pipe: pipe.clone(), access });
        let mut pipe = pipe.borrow_mut();
        pipe.first_end.get_or_insert(id);
        pipe.readers.extend((access != O_WRONLY).then_some(id));
        pipe.writers.extend((access != O_RDONLY).then_some(id));
        if pipe.readers.is_empty() || pipe.writers.is_empty() {
            pipe.lonely.push(id);
        } else {
            self.notify_all(std::mem::take(&mut pipe.lonely), 0);
        }
        id
    }

    /// The pipe that a description is an end of.
    pub fn fifo(&self, id: Id) -> Option<Fifo> {
        self.get::<End>(id).map(|end| Fifo(end.pipe.clone()))
    }

    /// Opens another end of a pipe. For one that `is_named`, this waits until the opposite end is open too.
    pub fn open_fifo(&mut self, call: &mut Call, Fifo(pipe): &Fifo, flags: i32, is_named: bool) -> Result {
        let (access, blocks) = (flags & libc::O_ACCMODE, flags & libc::O_NONBLOCK == 0);
        let fd = match call.opened {
            Some(fd) => fd,
            None if is_named && !blocks && access == O_WRONLY && pipe.borrow().readers.is_empty() => {
                return errno(libc::ENXIO);
            }
            None => {
                if pipe.borrow().readers.is_empty() && pipe.borrow().writers.is_empty() {
                    *pipe.borrow_mut() = Pipe::default();
                }
                let id = self.describe_end(pipe, access);
                pipe.borrow_mut().lonely.retain(|other| is_named || *other != id);
                *call.opened.insert(Fd(self.install(id, flags)? as i32))
            }
        };
        let id = self.lookup(fd)?;
        if blocks && pipe.borrow().lonely.contains(&id) { self.wait_on(&[id], call) } else { Ok(fd.index()) }
    }

    pub fn pipe2(&mut self, call: &Call, address: usize, flags: i32) -> Result {
        if flags & libc::O_DIRECT != 0 {
            return unknown(libc::EINVAL, "the flag O_DIRECT");
        }
        check_flags(flags, 0)?;
        let pipe = Rc::default();
        let ends = [O_RDONLY, O_WRONLY].map(|access| self.describe_end(&pipe, access));
        self.install_pair(call, ends, address, flags)
    }

    /// Opens two descriptions, and stores their descriptors at `address`.
    pub fn install_pair(
        &mut self,
        call: &Call,
        [first, second]: [Id; 2],
        address: usize,
        flags: i32,
    ) -> Result {
        self.check_room(2)?;
        call.reply(address, [self.install(first, flags)? as i32, self.install(second, flags)? as i32])
    }

    /// The pipe of an end, unless that has the access mode `refused`.
    fn pipe(&mut self, id: Id, refused: i32) -> Result<Rc<RefCell<Pipe>>> {
        let end = self.expect::<End>(id)?;
        if end.access == refused { errno(EBADF) } else { Ok(end.pipe.clone()) }
    }

    /// `F_GETPIPE_SZ`, or `F_SETPIPE_SZ` with its argument.
    pub(super) fn pipe_size(&mut self, id: Id, wanted: Option<u32>) -> Result {
        let pipe = self.pipe(id, -1).or(errno(EBADF))?;
        let mut pipe = pipe.borrow_mut();
        match wanted.map(|size| (size as usize).max(PIPE_BUF).next_power_of_two()) {
            Some(size) if size > PIPE_BYTES_MAX => return errno(libc::EPERM),
            Some(size) if size < pipe.bytes.len() => return errno(libc::EBUSY),
            Some(size) => {
                pipe.size = Some(size);
                self.notify_all(pipe.writers.clone(), EPOLLOUT);
            }
            None => {}
        }
        Ok(pipe.size.unwrap_or(PIPE_BYTES))
    }

    fn notify_all(&mut self, ids: Vec<Id>, events: i32) {
        ids.into_iter().for_each(|id| self.notify(id, events));
    }
}

impl Object for End {
    type Subsystem = Descriptors;

    fn mode(&self) -> u32 {
        libc::S_IFIFO | 0o600
    }

    fn inode(&self) -> Option<usize> {
        self.pipe.borrow().first_end
    }

    fn flags(&self) -> i32 {
        self.access
    }

    fn readiness(&self, _: &Descriptors, id: Id) -> i32 {
        let pipe = self.pipe.borrow();
        let input = when(!pipe.bytes.is_empty(), EPOLLIN)
            | when(pipe.writers.is_empty() && !pipe.lonely.contains(&id), EPOLLHUP);
        let output = when(pipe.room() >= PIPE_BUF, EPOLLOUT) | when(pipe.readers.is_empty(), EPOLLERR);
        with_synonyms(when(self.access != O_WRONLY, input) | when(self.access != O_RDONLY, output))
    }

    fn read(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let pipe = kernel.pipe(id, O_WRONLY)?;
        let was_full = pipe.borrow().room() < PIPE_BUF;
        if call.receive_stream(&mut pipe.borrow_mut().bytes, buffers, 0) > 0 && was_full {
            kernel.notify_all(pipe.borrow().writers.clone(), EPOLLOUT);
        }
        if call.progress > 0 || capacity(buffers) == 0 || pipe.borrow().writers.is_empty() {
            return Ok(call.progress);
        }
        kernel.would_block(id, call, 0, None)
    }

    fn write(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let (pipe, length) = (kernel.pipe(id, O_RDONLY)?, capacity(buffers));
        if length > 0 && pipe.borrow().readers.is_empty() {
            return if call.progress > 0 {
                Ok(call.progress)
            } else {
                kernel.raise(libc::SIGPIPE, -EPIPE as isize)
            };
        }
        // A short write is atomic.
        let room = Some(pipe.borrow().room()).filter(|room| length > PIPE_BUF || *room >= length);
        let data = call.memory.gather(buffers, call.progress, room.unwrap_or(0));
        if !data.is_empty() {
            call.progress += data.len();
            pipe.borrow_mut().bytes.extend(data);
            kernel.notify_all(pipe.borrow().readers.clone(), EPOLLIN);
        }
        if call.progress == length { Ok(length) } else { kernel.would_block(id, call, 0, None) }
    }

    fn ioctl(
        kernel: &mut Descriptors,
        id: Id,
        call: &Call,
        request: libc::Ioctl,
        address: usize,
    ) -> Option<Result> {
        let unread = kernel.get::<Self>(id)?.pipe.borrow().bytes.len();
        (request == libc::FIONREAD).then(|| call.reply(address, unread as i32))
    }

    fn release(kernel: &mut Descriptors, id: Id, _: bool) {
        let Some(pipe) = kernel.get::<Self>(id).map(|end| end.pipe.clone()) else { return };
        let Pipe { readers, writers, lonely, .. } = &mut *pipe.borrow_mut();
        [&mut *readers, writers, lonely].into_iter().for_each(|ends| ends.retain(|other| *other != id));
        if readers.is_empty() || writers.is_empty() {
            kernel.notify_all([&readers[..], writers].concat(), !0);
        }
    }
}
