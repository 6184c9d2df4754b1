//! The timers that send signals to a program: interval timers, and POSIX timers.

use libc::*;

use super::{SIGNALS, Signal, Signals};
use crate::kernel::abi::{
    Call, Result, SECOND, Stop, WALL_CLOCKS, errno, is_cpu_clock, is_ordinary_clock, nanoseconds, timespec,
    timeval,
};
use crate::kernel::waiting::{Due, HORIZON};

pub(super) struct Timer {
    clock: i32,
    /// Its number is 0 if nothing is sent.
    signal: Signal,
    /// The thread that gets the signal, unless any may.
    thread: Option<usize>,
    /// The next expiration, in the simulation's time or in the CPU time of the process.
    next: Option<u64>,
    interval: u64,
    /// The overruns of the signal that was last delivered.
    pub overruns: i32,
}

/// The clock and the signal of each interval timer. The key of the first one is -1, of the second -2, and so on.
const INTERVAL_TIMERS: [(i32, i32); 3] =
    [(CLOCK_MONOTONIC, SIGALRM), (CLOCK_PROCESS_CPUTIME_ID, SIGVTALRM), (CLOCK_PROCESS_CPUTIME_ID, SIGPROF)];

impl Timer {
    fn new(clock: i32, signal: Signal, thread: Option<usize>) -> Self {
        Self { clock, signal, thread, next: None, interval: 0, overruns: 0 }
    }
}

impl Signals {
    /// The time that the expirations of a program's timer refer to.
    fn timer_time(&self, program: usize, clock: i32) -> u64 {
        if is_cpu_clock(clock) { self.process(program).busy } else { self.now() }
    }

    /// Sets the interval and the time until the next expiration, or stops the timer.
    fn arm(&mut self, program: usize, key: i32, interval: u64, duration: Option<u64>) {
        let clock = self.processes[program].timers[&key].clock;
        let scaled = |duration: u64| match is_cpu_clock(clock) {
            true => duration,
            false => self.machine(self.process(program).host).clock.true_duration(duration),
        };
        let next = duration.map(|duration| self.timer_time(program, clock) + scaled(duration.min(HORIZON)));
        self.processes[program]
            .timers
            .entry(key)
            .and_modify(|timer| (timer.interval, timer.next) = (interval, next));
        if let Some(at) = next.filter(|_| !is_cpu_clock(clock)) {
            self.schedule(at, Due::Alarm(program));
        }
    }

    /// Sends the signals of a program's timers that have expired.
    pub fn ring_timers(&mut self, program: usize) {
        let has_expired = |(_, timer): &(&i32, &Timer)| {
            timer.next.is_some_and(|at| at <= self.timer_time(program, timer.clock))
        };
        let expired = self.processes[program].timers.iter().filter(has_expired);
        let expired: Vec<_> =
            expired.map(|(key, timer)| (*key, timer.interval, timer.signal, timer.thread)).collect();
        for (key, interval, signal, thread) in expired {
            let repeats = interval > 0 && !self.process(program).threads.is_empty();
            self.arm(program, key, interval, repeats.then_some(interval));
            match thread {
                _ if signal.number == 0 => {}
                Some(thread) => self.signal_thread(thread, signal),
                None => self.signal_program(program, signal),
            }
        }
    }

    /// CPU time passes without an event, so this is called before each step of a program.
    pub fn ring_cpu_timers(&mut self, program: usize) {
        if self.processes[program]
            .timers
            .values()
            .any(|timer| timer.next.is_some() && is_cpu_clock(timer.clock))
        {
            self.ring_timers(program);
        }
    }

    /// The interval and the remaining time of one of the calling program's timers.
    fn setting(&self, key: i32) -> Result<[u64; 2]> {
        let timer = self.processes[self.caller()].timers.get(&key).ok_or(Stop::Errno(EINVAL))?;
        let now = self.timer_time(self.caller(), timer.clock);
        Ok(timer.next.map_or([0; 2], |at| [timer.interval, at.saturating_sub(now).max(1_000)]))
    }

    /// Returns the key of an interval timer.
    fn interval_timer(&mut self, which: i32) -> Result<i32> {
        let (clock, signal) = *INTERVAL_TIMERS.get(which as usize).ok_or(Stop::Errno(EINVAL))?;
        self.own()
            .timers
            .entry(!which)
            .or_insert_with(|| Timer::new(clock, Signal::from_kernel(signal), None));
        Ok(!which)
    }

    pub fn alarm(&mut self, seconds: u32) -> Result {
        let key = self.interval_timer(ITIMER_REAL)?;
        let [_, left] = self.setting(key)?;
        self.arm(self.caller(), key, 0, (seconds > 0).then_some(u64::from(seconds) * SECOND));
        Ok(left.div_ceil(SECOND) as usize)
    }

    /// `setitimer`, or `getitimer` if `new` is `None`.
    pub fn setitimer(&mut self, call: &Call, which: i32, new: Option<usize>, old: usize) -> Result {
        let key = self.interval_timer(which)?;
        let previous = self.setting(key)?.map(timeval);
        if let Some(address) = new {
            let times: [[i64; 2]; 2] = if address == 0 { [[0; 2]; 2] } else { call.memory.read(address)? };
            let [interval, first] = times.map(|[tv_sec, micros]| {
                nanoseconds(libc::timespec { tv_sec, tv_nsec: micros.saturating_mul(1_000) })
            });
            self.arm(self.caller(), key, interval?, Some(first?).filter(|first| *first > 0));
        }
        call.reply(old, previous)
    }

    pub fn timer_create(&mut self, call: &Call, clock: i32, event: usize, address: usize) -> Result {
        let key = self.own().timers_created;
        // The start of a `sigevent`.
        let [low, high, number, how, target]: [i32; 5] =
            if event == 0 { [key, 0, SIGALRM, SIGEV_SIGNAL, 0] } else { call.memory.read(event)? };
        let mut threads = self.process(self.caller()).threads.iter().copied();
        let thread =
            threads.find(|thread| how == SIGEV_THREAD_ID && self.thread(*thread).id == target as usize);
        let number = match how {
            _ if !is_ordinary_clock(clock) && !is_cpu_clock(clock) => return errno(EINVAL),
            SIGEV_NONE => 0,
            _ if !(1..=SIGNALS as i32).contains(&number) => return errno(EINVAL),
            SIGEV_SIGNAL | SIGEV_THREAD => number,
            _ if thread.is_some() => number,
            _ => return errno(EINVAL),
        };
        let signal = Signal::queued(number, [0, 0, SI_TIMER, 0, key, 0, low, high]);
        self.own().timers.insert(key, Timer::new(clock, signal, thread));
        self.own().timers_created += 1;
        call.reply(address, key)
    }

    fn posix_timer(&mut self, key: i32) -> Result<&mut Timer> {
        self.own().timers.get_mut(&key).filter(|_| key >= 0).ok_or(Stop::Errno(EINVAL))
    }

    /// `timer_settime` with its flags, or `timer_gettime` if `new` is `None`.
    pub fn timer_settime(&mut self, call: &Call, key: i32, new: Option<(i32, usize)>, old: usize) -> Result {
        let (clock, previous) = (self.posix_timer(key)?.clock, self.setting(key)?.map(timespec));
        if let Some((flags, address)) = new {
            let [interval, first] = call.memory.read::<[libc::timespec; 2]>(address)?.map(nanoseconds);
            let duration = Some(first?).filter(|first| *first > 0).map(|first| match flags & TIMER_ABSTIME {
                0 => first,
                _ if is_cpu_clock(clock) => first.saturating_sub(self.timer_time(self.caller(), clock)),
                _ => self.until(first, WALL_CLOCKS.contains(&clock)),
            });
            self.arm(self.caller(), key, interval?, duration);
        }
        call.reply(old, previous)
    }

    pub fn timer_getoverrun(&mut self, key: i32) -> Result {
        Ok(self.posix_timer(key)?.overruns as usize)
    }

    pub fn timer_delete(&mut self, key: i32) -> Result {
        self.posix_timer(key)?;
        self.own().timers.remove(&key);
        Ok(0)
    }
}
