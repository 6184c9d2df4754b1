//! Advisory file locks: `flock`, and the byte-range locks of `fcntl`.

use std::ops::Range;

use super::Files;
use super::contents::EVERYTHING;
use super::disk::Inode;
use crate::kernel::abi::{Call, Fd, Result, Stop, errno};
use crate::kernel::descriptors::Id;
use crate::kernel::interface::Host;
use crate::kernel::waiting::Waiter;

/// The end of a lock that covers all future bytes of its file.
const END: usize = EVERYTHING.end + 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// These locks do not interact with the other two kinds.
    Flock(Id),
    Description(Id),
    /// The process with an ID, and its host if that is a container, which may share the file with another.
    Process(Option<Host>, usize),
}

#[derive(Clone)]
struct Lock {
    inode: Inode,
    owner: Owner,
    range: Range<usize>,
    is_exclusive: bool,
}

#[derive(Default)]
pub(super) struct Locks {
    /// The locks of one owner on one file are adjacent and sorted.
    held: Vec<Lock>,
    waiters: Vec<(Waiter, Lock)>,
}

impl Locks {
    fn conflict(&self, wanted: &Lock) -> Option<&Lock> {
        let is_flock = |lock: &Lock| matches!(lock.owner, Owner::Flock(_));
        self.held.iter().find(|lock| {
            (lock.inode, is_flock(lock)) == (wanted.inode, is_flock(wanted))
                && lock.owner != wanted.owner
                && (lock.is_exclusive || wanted.is_exclusive)
                && lock.range.start < wanted.range.end
                && wanted.range.start < lock.range.end
        })
    }

    /// Removes the owner's locks within the range of `lock`, and then adds `lock` if `takes`.
    fn replace(&mut self, lock: Lock, takes: bool) {
        let is_own = |other: &Lock| (other.inode, other.owner) == (lock.inode, lock.owner);
        let place = self.held.iter().position(is_own).unwrap_or(self.held.len());
        let mut own = Vec::new();
        for old in self.held.extract_if(.., |other| is_own(other)) {
            own.push(Lock { range: old.range.start..old.range.end.min(lock.range.start), ..old });
            own.push(Lock { range: old.range.start.max(lock.range.end)..old.range.end, ..old });
        }
        own.extend(takes.then_some(lock));
        own.retain(|lock| !lock.range.is_empty());
        own.sort_by_key(|lock| lock.range.start);
        own.dedup_by(|next, lock| {
            let merges = (lock.range.end, lock.is_exclusive) == (next.range.start, next.is_exclusive);
            lock.range.end = if merges { next.range.end } else { lock.range.end };
            merges
        });
        self.held.splice(place..place, own);
    }
}

impl Files {
    /// The owner of the byte-range locks that a process takes through a description.
    pub(super) fn lock_owner(&self, id: Id, process: usize) -> Owner {
        Owner::Process(Some(self.host_of(id)).filter(|host| self.disks[*host].is_container()), process)
    }

    /// Releases the locks on the disk of `host` that `is_released` selects.
    pub(super) fn release_locks(&mut self, host: Host, is_released: impl Fn(Inode, Owner) -> bool) {
        self.disks[host].locks.held.retain(|lock| !is_released(lock.inode, lock.owner));
        self.wake_lock_waiters(host);
    }

    fn wake_lock_waiters(&mut self, host: Host) {
        for (waiter, _) in std::mem::take(&mut self.disks[host].locks.waiters) {
            self.wake(waiter);
        }
    }

    fn set_lock(&mut self, host: Host, lock: Lock, takes: bool, waits: bool) -> Result {
        if takes && self.disks[host].locks.conflict(&lock).is_some() {
            if !waits {
                return errno(libc::EAGAIN);
            } else if self.would_deadlock(host, &lock) {
                return errno(libc::EDEADLK);
            }
            let waiter = self.block(None);
            self.disks[host].locks.waiters.push((waiter, lock));
            return Err(Stop::Retry);
        }
        self.disks[host].locks.replace(lock, takes);
        self.wake_lock_waiters(host);
        Ok(0)
    }

    /// Whether the wait of a process for a lock would close a cycle of waiting processes.
    fn would_deadlock(&self, host: Host, wanted: &Lock) -> bool {
        let locks = &self.disks[host].locks;
        let holder = |lock: &Lock| {
            locks.conflict(lock).map(|held| held.owner).filter(|it| matches!(it, Owner::Process(..)))
        };
        let next = |owner: &Owner| {
            holder(
                &locks.waiters.iter().find(|(waiter, it)| it.owner == *owner && self.is_waiting(*waiter))?.1,
            )
        };
        std::iter::successors(holder(wanted), next)
            .take(locks.waiters.len() + 1)
            .any(|owner| owner == wanted.owner)
    }

    pub fn flock(&mut self, descriptor: Fd, operation: i32) -> Result {
        let kind = operation & !libc::LOCK_NB;
        if !matches!(kind, libc::LOCK_SH | libc::LOCK_EX | libc::LOCK_UN) {
            return errno(libc::EINVAL);
        }
        let id = self.lookup_usable(descriptor)?;
        if !self.is_file(id) {
            return Ok(0);
        }
        let (host, inode) = self.file(id).map(|(open, _)| (open.disk, open.inode))?;
        let lock =
            Lock { inode, owner: Owner::Flock(id), range: 0..END, is_exclusive: kind == libc::LOCK_EX };
        // A conversion gives up the old lock first, even if it then fails.
        if self.disks[host].locks.held.iter().any(|held| held.owner == lock.owner) {
            self.release_locks(host, |_, owner| owner == lock.owner);
        }
        self.set_lock(host, lock, kind != libc::LOCK_UN, operation & libc::LOCK_NB == 0)
    }

    pub fn fcntl(&mut self, call: &Call, fd: Fd, command: i32, argument: usize) -> Result {
        match command {
            libc::F_GETLK..=libc::F_SETLKW | libc::F_OFD_GETLK..=libc::F_OFD_SETLKW => {
                self.lock_range(call, fd, command, argument)
            }
            libc::F_GET_SEALS => self.seals(fd, None),
            libc::F_ADD_SEALS => self.seals(fd, Some(argument as i32)),
            _ => self.descriptors.fcntl(call, fd, command, argument),
        }
    }

    /// The commands of `fcntl` that set or test a lock.
    fn lock_range(&mut self, call: &Call, descriptor: Fd, command: i32, address: usize) -> Result {
        let is_test = matches!(command, libc::F_GETLK | libc::F_OFD_GETLK);
        // Locks on devices and pipes never conflict. etcd tests one on its standard input, to learn whether Linux has them.
        if !self.is_file(self.lookup_usable(descriptor)?) {
            let unlocked = libc::flock { l_type: libc::F_UNLCK as i16, ..call.memory.read(address)? };
            return call.reply(if is_test { address } else { 0 }, unlocked);
        }
        let (id, process) = (self.lookup_usable(descriptor)?, self.own_id());
        let mut request: libc::flock = call.memory.read(address)?;
        let ((open, file), kind) = (self.file(id)?, i32::from(request.l_type));
        let base = match i32::from(request.l_whence) {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => open.position,
            libc::SEEK_END => file.contents.len(),
            _ => return errno(libc::EINVAL),
        };
        let (at, length) = (base as i128 + i128::from(request.l_start), i128::from(request.l_len));
        let (start, end) = (at + length.min(0), if length == 0 { END as i128 } else { at + length.max(0) });
        let is_description = matches!(command, libc::F_OFD_GETLK | libc::F_OFD_SETLK | libc::F_OFD_SETLKW);
        match kind {
            _ if at >= END as i128 || end > END as i128 => return errno(libc::EOVERFLOW),
            _ if start < 0 || (is_description && request.l_pid != 0) => return errno(libc::EINVAL),
            libc::F_RDLCK if !is_test && !open.is_readable() => return errno(libc::EBADF),
            libc::F_WRLCK if !is_test && !open.is_writable() => return errno(libc::EBADF),
            libc::F_RDLCK | libc::F_WRLCK => {}
            libc::F_UNLCK if !is_test => {}
            _ => return errno(libc::EINVAL),
        }
        let (host, inode, range) = (open.disk, open.inode, start as usize..end as usize);
        let owner = if is_description { Owner::Description(id) } else { self.lock_owner(id, process) };
        let lock = Lock { inode, owner, range, is_exclusive: kind == libc::F_WRLCK };
        if !is_test {
            let waits = matches!(command, libc::F_SETLKW | libc::F_OFD_SETLKW);
            return self.set_lock(host, lock, kind != libc::F_UNLCK, waits);
        }
        request.l_type = libc::F_UNLCK as i16;
        if let Some(Lock { owner, range, is_exclusive, .. }) = self.disks[host].locks.conflict(&lock) {
            request.l_type = if *is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK } as i16;
            (request.l_whence, request.l_start) = (libc::SEEK_SET as i16, range.start as i64);
            request.l_len = if range.end == END { 0 } else { range.len() as i64 };
            request.l_pid = if let Owner::Process(_, id) = owner { *id as i32 } else { -1 };
        }
        call.memory.write(address, request);
        Ok(0)
    }
}
