//! Lets time pass between two readings of a clock, so that a program can time its own computation.
//!
//! The real duration of code differs from run to run, so the readings themselves take the time, as the
//! [table of the vDSO](vdso::offset) says. A host's clock thus runs ahead for a moment. Its next system calls wait until the
//! simulation has caught up, so no other host and no timer can notice.

use super::Processes;
use crate::kernel::abi::{Call, SECOND};
use crate::kernel::native::vdso::{self, RAMP};

/// In the long run, a host spends at most one part in this many on the long readings of the ramp.
const RAMP_SHARE: u64 = 20;

/// A host's part of this module. The times are those of its monotonic clock.
#[derive(Default)]
pub(super) struct Readings {
    /// The last reading, and the earliest value of the next one.
    last: u64,
    next: u64,
    /// The time by which it has made up for its ramps.
    rested_at: u64,
}

/// What the vDSO shows to a thread.
pub(super) struct Shown {
    thread: usize,
    /// The position of its first reading in the table, and that reading.
    position: usize,
    time: u64,
}

impl Processes {
    fn next_reading(&mut self) -> Shown {
        let (now, readings) = (self.time(self.host(), false), &self.populations[self.host()].readings);
        let (time, may_ramp) = (now.max(readings.next), readings.rested_at < now + SECOND);
        let position = if may_ramp { self.traced().readings.min(RAMP.end) } else { RAMP.end };
        Shown { thread: self.current(), position, time }
    }

    /// Accounts for the readings up to a position in the table.
    fn charge(&mut self, Shown { thread, position, time }: Shown, end: usize) {
        if end <= position {
            return;
        }
        let since = |end: usize| vdso::offset(end).saturating_sub(vdso::offset(position));
        let program = self.thread(thread).process;
        let host = self.process(program).host;
        let readings = &mut self.populations[host].readings;
        (readings.last, readings.next) = (time + since(end - 1), time + since(end));
        if end > RAMP.start {
            readings.rested_at = readings.rested_at.max(time) + RAMP_SHARE * since(end.min(RAMP.end));
        }
        self.add_cpu_time(program, since(end));
        self.traced_thread(thread).readings += end - position;
    }

    /// Accounts for the readings of the thread that has run last.
    fn collect_readings(&mut self) {
        if let Some(shown) = self.shown.take() {
            let end = self.template().vdso.position();
            self.charge(shown, end);
        }
    }

    /// Prepares the vDSO for the calling thread.
    pub(super) fn show_clock(&mut self) {
        self.collect_readings();
        let [monotonic, wall] = [false, true].map(|is_wall| self.time(self.host(), is_wall));
        self.shown = self.options.times_threads.then(|| self.next_reading());
        let (position, lead) =
            self.shown.as_ref().map_or((None, 0), |it| (Some(it.position), it.time - monotonic));
        self.template().vdso.show([monotonic + lead, wall + lead], position);
    }

    /// Notes that the calling thread has reached a system call.
    pub(super) fn count_reading(&mut self, number: i64) {
        self.collect_readings();
        let reads = [
            libc::SYS_clock_gettime,
            libc::SYS_gettimeofday,
            libc::SYS_time,
            libc::SYS_getrusage,
            libc::SYS_times,
        ];
        if self.options.times_threads && reads.contains(&number) {
            let shown = self.next_reading();
            let end = shown.position + 1;
            self.charge(shown, end);
        } else {
            self.traced().readings = 0;
        }
        self.traced().last_known_reading = self.populations[self.host()].readings.last;
    }

    /// Blocks the calling thread before a new call, if its host has read a time that has not come yet. The call cannot
    /// pass on what other threads read while it waits.
    pub fn await_clock(&mut self, call: &Call) -> bool {
        let last = self.traced().last_known_reading;
        let is_ahead = call.attempts == 0 && last > self.time(self.host(), false);
        if is_ahead {
            self.block_exactly(last);
        }
        is_ahead
    }
}
