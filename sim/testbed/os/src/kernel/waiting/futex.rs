//! Futexes.

use std::collections::{BTreeMap, VecDeque};

use libc::{
    EAGAIN, EINVAL, ENOSYS, ETIMEDOUT, FUTEX_CLOCK_REALTIME, FUTEX_CMD_MASK, FUTEX_OWNER_DIED,
    FUTEX_PRIVATE_FLAG, FUTEX_TID_MASK, FUTEX_WAITERS,
};

use super::{Scheduler, Waiter};
use crate::kernel::abi::{Call, Memory, PAGE, Result, Stop, errno, names, unknown};
use crate::kernel::native::mirror;

/// Linux follows a robust list for this many entries.
const ROBUST_ENTRIES_MAX: usize = 2_048;

/// The default of Linux, in nanoseconds.
const TIMER_SLACK: u64 = 50_000;

/// The program, unless it is this process, and the address.
type Key = (Option<usize>, usize);

#[derive(Clone, Copy)]
pub(super) struct Sleeper {
    waiter: Waiter,
    bits: u32,
    /// Whether other processes may wake it.
    is_shared: bool,
}

pub(super) type Futexes = BTreeMap<Key, VecDeque<Sleeper>>;

/// The arguments of `futex`.
#[derive(Clone, Copy)]
pub(crate) struct Futex {
    pub address: usize,
    pub operation: i32,
    pub value: u32,
    /// The address of a timeout, or a second number of threads.
    pub timeout: usize,
    pub other: usize,
    pub bits: u32,
}

impl Futex {
    fn is_shared(self) -> bool {
        self.operation & FUTEX_PRIVATE_FLAG == 0
    }
}

impl Scheduler {
    #[inline]
    pub fn futex(&mut self, call: &mut Call, mut futex: Futex) -> Result {
        let (operation, is_wall) =
            (futex.operation & FUTEX_CMD_MASK, futex.operation & FUTEX_CLOCK_REALTIME != 0);
        let (key, is_shared) = ((self.program, futex.address), futex.is_shared());
        if matches!(operation, libc::FUTEX_WAIT | libc::FUTEX_WAKE) {
            futex.bits = u32::MAX;
        }
        match operation {
            libc::FUTEX_WAKE_BITSET | libc::FUTEX_WAIT_BITSET if futex.bits == 0 => errno(EINVAL),
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                let woken = self.wake_futex(key, futex.value as usize, futex.bits, is_shared);
                self.yield_with(woken)
            }
            libc::FUTEX_CMP_REQUEUE if call.memory.read::<u32>(futex.address)? != futex.bits => errno(EAGAIN),
            // Waiters must expect to be woken early, so none needs to be moved to the other futex.
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => {
                Ok(self.wake_futex(key, usize::MAX, u32::MAX, is_shared))
            }
            libc::FUTEX_WAKE_OP => self.wake_with_operation(call, futex),
            _ if !self.is_guest() => Err(Stop::Real),
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => {
                let timeout = match operation {
                    libc::FUTEX_WAIT => call.memory.duration(futex.timeout)?,
                    _ => self.absolute_timeout(call, futex.timeout, is_wall)?,
                };
                if self.was_woken(call, key) {
                    Ok(0)
                } else if call.memory.read::<u32>(futex.address)? != futex.value {
                    errno(EAGAIN)
                } else {
                    self.sleep_on_futex(call, futex, timeout)
                }
            }
            libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 | libc::FUTEX_TRYLOCK_PI => {
                self.lock_with_inheritance(call, futex, is_wall || operation == libc::FUTEX_LOCK_PI)
            }
            libc::FUTEX_UNLOCK_PI => {
                if call.memory.read::<u32>(futex.address)? & FUTEX_TID_MASK != self.own_thread().id as u32 {
                    return errno(libc::EPERM);
                }
                call.memory.write(futex.address, 0u32);
                self.wake_futex(key, 1, u32::MAX, is_shared);
                self.yield_with(0)
            }
            _ => unknown(ENOSYS, format!("the operation {}", names::of(names::FUTEX_OPERATIONS, operation))),
        }
    }

    fn absolute_timeout(&self, call: &mut Call, address: usize, is_wall: bool) -> Result<Option<u64>> {
        // The wall clock may have jumped since the last attempt.
        call.deadline = None;
        Ok(call.memory.duration(address)?.map(|time| self.until(time, is_wall)))
    }

    /// Whether a wake has ended the wait of the call's last attempt. Otherwise, this removes that wait.
    fn was_woken(&mut self, call: &Call, key: Key) -> bool {
        let (current, was_woken) = (self.current, call.attempts > 0 && self.own_thread().was_signalled);
        if call.attempts > 0
            && !was_woken
            && let Some(sleepers) = self.futexes.get_mut(&key)
        {
            sleepers.retain(|sleeper| sleeper.waiter.thread != current);
            if sleepers.is_empty() {
                self.futexes.remove(&key);
            }
        }
        was_woken
    }

    fn sleep_on_futex(&mut self, call: &mut Call, futex: Futex, timeout: Option<u64>) -> Result {
        // Linux wakes a thread after its deadline, not at it. Ruby repeats a wait until the clock has passed the deadline.
        let now = self.now;
        if call.attempts == 0
            && timeout == Some(0)
            && self.own_thread().timed_out_at == Some(now)
            && self.program.is_some()
        {
            self.block(Some(self.time(self.host, false) + TIMER_SLACK));
            return Err(Stop::Retry);
        } else if self.has_expired(call, timeout) {
            self.own_thread().timed_out_at = Some(now);
            return errno(ETIMEDOUT);
        }
        let sleeper =
            Sleeper { waiter: self.block(call.deadline), bits: futex.bits, is_shared: futex.is_shared() };
        self.futexes.entry((self.program, futex.address)).or_default().push_back(sleeper);
        Err(Stop::Retry)
    }

    /// Threads have no priorities, so this is an ordinary lock whose word names its owner.
    fn lock_with_inheritance(&mut self, call: &mut Call, futex: Futex, is_wall: bool) -> Result {
        let (word, id) = (call.memory.read::<u32>(futex.address)?, self.own_thread().id as u32);
        self.was_woken(call, (self.program, futex.address));
        match word & FUTEX_TID_MASK {
            // Others may wait behind a thread that has waited, so its unlock must reach the kernel.
            0 => call.reply(futex.address, id | (word & FUTEX_OWNER_DIED) | FUTEX_WAITERS),
            owner if owner == id => errno(libc::EDEADLK),
            _ if futex.operation & FUTEX_CMD_MASK == libc::FUTEX_TRYLOCK_PI => errno(EAGAIN),
            _ => {
                call.memory.write(futex.address, word | FUTEX_WAITERS);
                call.always_restarts = true;
                let timeout = self.absolute_timeout(call, futex.timeout, is_wall)?;
                self.sleep_on_futex(call, Futex { bits: u32::MAX, ..futex }, timeout)
            }
        }
    }

    /// `FUTEX_WAKE_OP`, whose last argument encodes an operation on the other word, and a comparison with its old value.
    fn wake_with_operation(&mut self, call: &Call, futex: Futex) -> Result {
        let (old, code) = (call.memory.read::<i32>(futex.other)?, futex.bits as i32);
        let (operand, compared) = (code << 8 >> 20, code << 20 >> 20);
        let operand = if code < 0 { 1 << (operand & 31) } else { operand };
        let results = [operand, old.wrapping_add(operand), old | operand, old & !operand, old ^ operand];
        let tests = [
            old == compared,
            old != compared,
            old < compared,
            old <= compared,
            old > compared,
            old >= compared,
        ];
        let (Some(new), Some(holds)) =
            (results.get((code >> 28 & 7) as usize), tests.get((code >> 24 & 15) as usize))
        else {
            return errno(ENOSYS);
        };
        call.memory.write(futex.other, *new);
        let counts =
            [(futex.address, futex.value), (futex.other, if *holds { futex.timeout as u32 } else { 0 })];
        let woken = counts.map(|(address, count)| {
            self.wake_futex((self.program, address), count as usize, u32::MAX, futex.is_shared())
        });
        self.yield_with(woken[0] + woken[1])
    }

    /// Returns the number of threads that it has woken.
    fn wake_futex(&mut self, key: Key, limit: usize, bits: u32, is_shared: bool) -> usize {
        let woken = self.wake_sleepers(key, limit, bits);
        let aliases = if is_shared && woken < limit { self.aliases(key) } else { Vec::new() };
        aliases.into_iter().fold(woken, |woken, alias| woken + self.wake_sleepers(alias, limit - woken, bits))
    }

    fn wake_sleepers(&mut self, key: Key, limit: usize, bits: u32) -> usize {
        let (mut sleepers, mut woken) = (self.futexes.remove(&key).unwrap_or_default(), 0);
        sleepers.retain(|sleeper| {
            let stays = woken == limit || sleeper.bits & bits == 0;
            if !stays && self.wake(sleeper.waiter) {
                self.threads[sleeper.waiter.thread].was_signalled = true;
                woken += 1;
            }
            stays
        });
        if !sleepers.is_empty() {
            self.futexes.insert(key, sleepers);
        }
        woken
    }

    /// The other futexes of programs that have sleepers and lie at the same place in shared memory.
    fn aliases(&self, (program, address): Key) -> Vec<Key> {
        let Some(host) = program.map(|program| self.processes[program].host) else { return Vec::new() };
        let may_share = |sleeper: &Sleeper| {
            let thread = &self.threads[sleeper.waiter.thread];
            sleeper.is_shared && thread.host == host && !thread.has_ended
        };
        // Reading the mappings of a process is slow, and seldom needed.
        let candidates = self.futexes.iter().filter(|(key, sleepers)| {
            **key != (program, address) && key.1 % PAGE == address % PAGE && sleepers.iter().any(may_share)
        });
        let place = |(program, address): Key| mirror::shared_place(self.processes[program?].real?, address);
        let mut candidates = candidates.map(|(key, _)| *key).peekable();
        let Some(own) = candidates.peek().and_then(|_| place((program, address))) else { return Vec::new() };
        candidates.filter(|key| place(*key) == Some(own)).collect()
    }

    /// Tells the threads that wait for the end of the calling one.
    pub fn clear_thread_id(&mut self, memory: &Memory) {
        let address = self.own_thread().clears;
        memory.write(address, 0u32);
        self.wake_futex((self.program, address), usize::MAX, u32::MAX, false);
    }

    /// Marks the robust mutexes that a thread holds when it ends, and wakes a waiter of each.
    pub fn release_robust_list(&mut self, number: usize, memory: &Memory) {
        let thread = &mut self.threads[number];
        let (head, id, program) =
            (std::mem::take(&mut thread.robust_list), thread.id as u32, thread.real.map(|_| thread.process));
        // The head has the first entry, the distance from an entry to its word, and the entry that is being changed.
        let Ok([first, offset, pending]) = memory.read::<[u64; 3]>(head) else { return };
        let next = |entry: &u64| memory.read::<u64>(*entry as usize & !1).ok();
        let entries =
            std::iter::successors(Some(first), next).take_while(|entry| *entry as usize & !1 != head);
        for entry in entries.take(ROBUST_ENTRIES_MAX).chain([pending]).filter(|entry| *entry > 1) {
            let address = (entry & !1).wrapping_add(offset) as usize;
            match memory.read::<u32>(address) {
                Ok(word) if word & FUTEX_TID_MASK == id => {
                    memory.write(address, (word & FUTEX_WAITERS) | FUTEX_OWNER_DIED)
                }
                // The thread may have ended between an unlock and its wake.
                Ok(0) if entry == pending => {}
                _ => continue,
            }
            self.wake_futex((program, address), 1, u32::MAX, true);
        }
    }
}
