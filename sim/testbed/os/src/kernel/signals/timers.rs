//! The timers that send signals to a program.

use super::{Signal, Signals};
use crate::kernel::abi::{Call, Result, SECOND, unknown};
use crate::kernel::waiting::{Due, HORIZON};

impl Signals {
    /// The interval and the remaining time of the calling program's timer.
    fn interval_timer(&mut self) -> [u64; 2] {
        let now = self.now();
        self.own().timer.map_or([0; 2], |(at, interval)| [interval, (at - now).max(1_000)])
    }

    pub fn alarm(&mut self, seconds: u32) -> Result {
        let [_, left] = self.interval_timer();
        self.arm(self.caller(), (u64::from(seconds) * SECOND).min(HORIZON), 0);
        Ok(left.div_ceil(SECOND) as usize)
    }

    /// `setitimer`, or `getitimer` if `new` is `None`.
    pub fn setitimer(&mut self, call: &Call, which: i32, new: Option<usize>, old: usize) -> Result {
        if which != libc::ITIMER_REAL {
            return unknown(libc::EINVAL, "a timer of CPU time");
        }
        let new: Option<[[u64; 2]; 2]> = new.map(|address| call.memory.read(address)).transpose()?;
        call.memory.write(old, self.interval_timer().map(|time| [time / SECOND, time % SECOND / 1_000]));
        let nanoseconds = |[seconds, micros]: [u64; 2]| {
            seconds.saturating_mul(SECOND).saturating_add(micros.saturating_mul(1_000)).min(HORIZON)
        };
        if let Some([interval, first]) = new.map(|times| times.map(nanoseconds)) {
            self.arm(self.caller(), first, interval);
        }
        Ok(0)
    }

    /// A duration of 0 stops the timer.
    fn arm(&mut self, number: usize, duration: u64, interval: u64) {
        let at = self.now() + self.machine(self.process(number).host).clock.true_duration(duration);
        self.processes[number].timer = (duration > 0).then_some((at, interval));
        if duration > 0 {
            self.schedule(at, Due::Alarm(number));
        }
    }

    pub fn ring_timers(&mut self, number: usize) {
        let is_running = !self.process(number).threads.is_empty();
        if let Some((_, interval)) =
            self.processes[number].timer.filter(|(at, _)| *at == self.now() && is_running)
        {
            self.arm(number, interval, interval);
            self.signal_program(number, Signal::from_kernel(libc::SIGALRM));
        }
    }
}
