//! Futexes.

use std::collections::{BTreeMap, VecDeque};

use libc::{EAGAIN, ENOSYS, ETIMEDOUT, FUTEX_CLOCK_REALTIME, FUTEX_CMD_MASK};

use super::{Scheduler, Waiter};
use crate::kernel::abi::{Call, Result, Stop, errno, names, unknown};

/// The waiters by their program and address.
pub(super) type Futexes = BTreeMap<(Option<usize>, usize), VecDeque<Waiter>>;

impl Scheduler {
    pub fn futex(
        &mut self,
        call: &mut Call,
        address: usize,
        operation: i32,
        value: u32,
        timeout: usize,
        bits: u32,
    ) -> Result {
        let is_wall = operation & FUTEX_CLOCK_REALTIME != 0;
        let timeout = match operation & FUTEX_CMD_MASK {
            libc::FUTEX_WAKE_BITSET | libc::FUTEX_WAIT_BITSET if bits != u32::MAX => {
                return unknown(ENOSYS, "a set of bits");
            }
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                let woken = self.wake_futex(address, value as usize);
                return self.yield_with(woken);
            }
            // Waiters must expect to be woken early, so none needs to be moved to the other futex.
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => return Ok(self.wake_futex(address, usize::MAX)),
            _ if !self.is_guest() => return Err(Stop::Real),
            libc::FUTEX_WAIT => call.memory.duration(timeout)?,
            libc::FUTEX_WAIT_BITSET => {
                // The wall clock may have jumped since the last attempt.
                call.deadline = None;
                call.memory.duration(timeout)?.map(|time| self.until(time, is_wall))
            }
            other => {
                return unknown(
                    ENOSYS,
                    format!("the operation {}", names::of(names::FUTEX_OPERATIONS, other)),
                );
            }
        };
        let (key, current) = ((self.program, address), self.current);
        if call.attempts > 0 {
            if self.own_thread().was_signalled {
                return Ok(0);
            }
            self.futexes.entry(key).or_default().retain(|waiter| waiter.thread != current);
        }
        if call.memory.read::<u32>(address)? != value {
            return errno(EAGAIN);
        } else if self.has_expired(call, timeout) {
            return errno(ETIMEDOUT);
        }
        let waiter = self.block(call.deadline);
        self.futexes.entry(key).or_default().push_back(waiter);
        Err(Stop::Retry)
    }

    pub fn wake_futex(&mut self, address: usize, limit: usize) -> usize {
        let key = (self.program, address);
        let mut waiters = self.futexes.remove(&key).unwrap_or_default();
        let mut woken = 0;
        while woken < limit
            && let Some(waiter) = waiters.pop_front()
        {
            if self.wake(waiter) {
                self.threads[waiter.thread].was_signalled = true;
                woken += 1;
            }
        }
        if !waiters.is_empty() {
            self.futexes.insert(key, waiters);
        }
        woken
    }
}
