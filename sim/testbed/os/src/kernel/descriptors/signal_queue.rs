//! `signalfd`, from which a program reads its own pending signals.

use libc::{EINVAL, EPOLLIN, signalfd_siginfo};

use super::{Descriptors, Id, Object};
use crate::kernel::abi::{Buffer, Call, Fd, Plain, Result, capacity, check_flags, errno, when};

/// The set of signals that it takes.
struct SignalQueue(u64);

impl Descriptors {
    pub fn signalfd(&mut self, call: &Call, fd: Fd, set: usize, flags: i32) -> Result {
        check_flags(flags, 0)?;
        let set = call.memory.read::<u64>(set)? & !(1 << (libc::SIGKILL - 1) | 1 << (libc::SIGSTOP - 1));
        if fd == Fd(-1) {
            return self.open(SignalQueue(set), flags);
        }
        let id = self.lookup(fd)?;
        self.expect::<SignalQueue>(id)?.0 = set;
        self.notify(id, EPOLLIN);
        Ok(fd.index())
    }

    /// Tells the epoll instances that watch a `signalfd` of the calling program about its new signals. Such a signal wakes
    /// the threads that it concerns, so this is early enough at the start of each call.
    pub fn announce_signals(&mut self) {
        if self.take_arrivals() {
            let ids = self.descriptors_of(self.caller()).map(|(_, id)| id);
            let queues: Vec<Id> = ids.filter(|id| self.get::<SignalQueue>(*id).is_some()).collect();
            queues.into_iter().for_each(|id| self.notify(id, EPOLLIN));
        }
    }
}

impl Object for SignalQueue {
    type Subsystem = Descriptors;

    fn readiness(&self, all: &Descriptors, _: Id) -> i32 {
        when(all.pending() & self.0 != 0, EPOLLIN)
    }

    fn read(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let (set, room) = (kernel.expect::<Self>(id)?.0, capacity(buffers) / size_of::<signalfd_siginfo>());
        let records: Vec<u8> =
            (0..room).map_while(|_| kernel.take_pending(set)).flat_map(|it| it.record().bytes()).collect();
        match records.len() {
            _ if room == 0 => errno(EINVAL),
            0 => kernel.would_block(id, call, 0, None),
            _ => Ok(call.memory.scatter(buffers, &records)),
        }
    }
}
