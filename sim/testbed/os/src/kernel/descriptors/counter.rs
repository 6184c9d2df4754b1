//! `eventfd`.

use libc::{EFD_SEMAPHORE, EINVAL, EPOLLIN, EPOLLOUT};

use super::{Descriptors, Id, Object};
use crate::kernel::abi::{Buffer, Call, Result, capacity, check_flags, errno, when};

const COUNT_MAX: u64 = u64::MAX - 1;

struct Counter {
    count: u64,
    is_semaphore: bool,
}

impl Descriptors {
    pub fn eventfd(&mut self, count: u32, flags: i32) -> Result {
        check_flags(flags, EFD_SEMAPHORE)?;
        self.open(Counter { count: count.into(), is_semaphore: flags & EFD_SEMAPHORE != 0 }, flags)
    }
}

impl Object for Counter {
    type Subsystem = Descriptors;

    fn readiness(&self, _: &Descriptors, _: Id) -> i32 {
        when(self.count > 0, EPOLLIN) | when(self.count < COUNT_MAX, EPOLLOUT)
    }

    fn read(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let counter = kernel.expect::<Self>(id)?;
        let count = if counter.is_semaphore { counter.count.min(1) } else { counter.count };
        if capacity(buffers) < size_of_val(&count) {
            return errno(EINVAL);
        } else if count == 0 {
            return kernel.would_block(id, call, 0, None);
        }
        counter.count -= count;
        kernel.notify(id, EPOLLOUT);
        Ok(call.memory.scatter(buffers, &count.to_ne_bytes()))
    }

    fn write(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let (counter, [(address, 8)]) = (kernel.expect::<Self>(id)?, buffers) else { return errno(EINVAL) };
        match call.memory.read::<u64>(*address)? {
            u64::MAX => return errno(EINVAL),
            added if added > COUNT_MAX - counter.count => return kernel.would_block(id, call, 0, None),
            added => counter.count += added,
        }
        kernel.notify(id, EPOLLIN);
        kernel.yield_with(8)
    }
}
