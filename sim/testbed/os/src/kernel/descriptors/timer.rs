//! `timerfd`.

use libc::{EINVAL, EPOLLIN, EPOLLOUT};

use super::{Descriptors, Id, Object};
use crate::kernel::abi::{
    Buffer, Call, Fd, Result, capacity, check_flags, errno, nanoseconds, timespec, unknown, when,
};
use crate::kernel::interface::Host;
use crate::kernel::waiting::{Due, HORIZON};

#[derive(Default)]
struct Timer {
    has_wall_clock: bool,
    /// Whether `next` is a time of the wall clock. A relative timer ignores changes of that clock.
    is_wall: bool,
    /// The first expiration that has not been read.
    next: Option<u64>,
    interval: u64,
    /// The simulation's time at which waiters are notified.
    alarm: Option<u64>,
}

impl Timer {
    /// The number of unread expirations, and the time of the following one.
    fn expirations(&self, time: u64) -> (u64, Option<u64>) {
        let Some(next) = self.next.filter(|next| *next <= time) else { return (0, self.next) };
        let count = 1 + (time - next).checked_div(self.interval).unwrap_or(0);
        (count, (self.interval > 0).then(|| next.saturating_add(count.saturating_mul(self.interval))))
    }
}

impl Object for Timer {
    type Subsystem = Descriptors;

    fn readiness(&self, all: &Descriptors, id: Id) -> i32 {
        when(self.next.is_some_and(|next| next <= all.time(all.host_of(id), self.is_wall)), EPOLLIN)
    }

    fn read(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let (clock, now) = (kernel.machine(kernel.host_of(id)).clock, kernel.now());
        let timer = kernel.expect::<Self>(id)?;
        let (count, next) = timer.expirations(clock.read(timer.is_wall, now));
        if capacity(buffers) < size_of_val(&count) {
            return errno(EINVAL);
        } else if count == 0 {
            return kernel.would_block(id, call, 0, None);
        }
        timer.next = next;
        kernel.set_alarm(id);
        kernel.notify(id, EPOLLOUT);
        Ok(call.memory.scatter(buffers, &count.to_ne_bytes()))
    }

    fn ring(kernel: &mut Descriptors, id: Id) {
        if kernel.get::<Self>(id).is_some_and(|timer| timer.alarm == Some(kernel.now())) {
            kernel.set_alarm(id);
        }
    }
}

impl Descriptors {
    pub fn timerfd_create(&mut self, clock: i32, flags: i32) -> Result {
        check_flags(flags, 0)?;
        if !matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_MONOTONIC | libc::CLOCK_BOOTTIME) {
            return errno(EINVAL);
        }
        self.open(Timer { has_wall_clock: clock == libc::CLOCK_REALTIME, ..Timer::default() }, flags)
    }

    /// `timerfd_settime` with its flags, or `timerfd_gettime` if `new` is `None`.
    pub fn timerfd_settime(&mut self, call: &Call, fd: Fd, new: Option<(i32, usize)>, old: usize) -> Result {
        let id = self.lookup(fd)?;
        let (clock, now) = (self.machine(self.host_of(id)).clock, self.now());
        let timer = self.expect::<Timer>(id)?;
        let time = clock.read(timer.is_wall, now);
        let previous =
            [timer.interval, timer.expirations(time).1.map_or(0, |next| next - time)].map(timespec);
        if let Some((flags, address)) = new {
            if flags & !libc::TFD_TIMER_ABSTIME != 0 {
                return unknown(EINVAL, "the flag TFD_TIMER_CANCEL_ON_SET");
            }
            let [interval, first]: [libc::timespec; 2] = call.memory.read(address)?;
            let (interval, first) = (nanoseconds(interval)?, nanoseconds(first)?);
            let base = if flags == 0 { clock.monotonic(now) } else { 0 };
            (timer.is_wall, timer.interval) = (timer.has_wall_clock && flags != 0, interval);
            timer.next = (first > 0).then(|| base.saturating_add(first));
            self.set_alarm(id);
        }
        call.reply(old, previous)
    }

    /// Arranges for a check at the next expiration of a timer.
    fn set_alarm(&mut self, id: Id) {
        let (clock, now) = (self.machine(self.host_of(id)).clock, self.now());
        let Some(timer) = self.get_mut::<Timer>(id) else { return };
        let remaining = timer.next.map(|next| next.saturating_sub(clock.read(timer.is_wall, now)));
        timer.alarm = remaining.filter(|it| *it < HORIZON).map(|it| now + clock.true_duration(it));
        match timer.alarm {
            Some(at) if at == now => self.notify(id, EPOLLIN),
            Some(at) => self.schedule(at, Due::Check(id)),
            None => {}
        }
    }

    /// Recomputes the alarms of a host, after its clock has changed.
    pub fn reset_alarms(&mut self, host: Host) {
        for id in self.descriptions() {
            if self.host_of(id) == host {
                self.set_alarm(id);
            }
        }
    }
}
