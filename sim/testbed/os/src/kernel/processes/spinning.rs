//! Lets other threads run, and time pass, while a thread spins without a system call.
//!
//! Real time decides only when a thread is tested for a [cycle](crate::kernel::native::cycle). A loop that reads its count has
//! none, so it yields only if it executes a trapped instruction: `rdtsc`, or a `pause` that has been made invalid.

use std::collections::BTreeMap;

use super::{Ending, Next, Processes};
use crate::kernel::native::PAUSE;
use crate::kernel::native::cycle::{self, Cycle};
use crate::kernel::native::tracee::Stopped;
use crate::kernel::native::watchdog;
use crate::kernel::waiting::SPIN_SLEEP;

/// The real CPU time until the first test of a thread, and of one that has spun recently. Each further test waits four times
/// as long.
const FIRST_TEST: u64 = 8_000_000;
const EARLY_TEST: u64 = 100_000;
/// The number of stops for which a spin counts as recent. Each failed test halves the rest.
const RECENT_STOPS: u64 = 256;
/// A test takes this many steps, and one more for each `NANOSECONDS_PER_STEP` that it has waited. A step takes a tenth of that.
const STEPS_MIN: u64 = 48;
const NANOSECONDS_PER_STEP: u64 = 200_000;

/// The prefix `lock`, with which `pause` is invalid.
pub(super) const INVALID_PREFIX: u8 = 0xf0;
/// A loop that executes this many trapped instructions without a system call is waiting for another thread.
const TRAPS_MAX: u64 = 2_048;
/// Such a loop then yields after each of this many.
const TRAPS_PER_YIELD: u64 = 16;

/// The shortest yield. Consecutive ones grow, so that a short wait does not overshoot and a long one is cheap.
const YIELD_MIN: u64 = 1_000;
/// The interval at which a thread looks whether a compiler has finished.
const COMPILER_POLL: u64 = 50_000;
/// The offset of the ID of the owning thread in a mutex of glibc.
const MUTEX_OWNER: usize = 8;

/// A thread's part of this module.
#[derive(Default)]
pub(super) struct Spinner {
    /// The loop in which it is suspended.
    cycle: Option<Cycle>,
    /// The number of its proven cycles, and the length of the last one.
    turns: u64,
    length: u64,
    /// The number of further stops before which it is tested early.
    recent: u64,
    /// The number of its yields since the memory of its cycle last changed.
    idle_yields: u64,
    /// The number of its yields since it last did something else for a while, and the end of the last one.
    yields: u64,
    yielded_until: u64,
    /// The number of its trapped instructions since its last system call or yield.
    traps: u64,
    /// Whether the last of them belongs to a loop that waits.
    is_waiting: bool,
}

/// What is known about a trapped instruction.
#[derive(Clone, Default)]
pub(super) struct Trap {
    count: u64,
    waits: bool,
}

/// The trapped instructions that an address space has executed.
pub(super) type Traps = BTreeMap<u64, Trap>;

impl Spinner {
    pub fn note_call(&mut self) {
        (self.traps, self.idle_yields) = (0, 0);
    }
}

impl Processes {
    /// Runs the calling thread to its next stop, and delivers `signal` unless it is 0. Returns `None` if the thread has yielded.
    pub(super) fn run_to_stop(&mut self, signal: i32) -> Option<Stopped> {
        let cycle = self.traced().spinner.cycle.take();
        if !self.options.times_threads || !self.traced().sent.is_empty() {
            return Some(self.traced().tracee.resume(signal));
        }
        let duration = match cycle {
            _ if signal != 0 => None,
            Some(cycle) => self.stay_in(cycle),
            None => self.yield_after_traps().or_else(|| self.await_compiler()),
        };
        let duration = match duration.map_or_else(|| self.run_to_cycle(signal), Ok) {
            Ok(duration) => duration,
            Err(stopped) => return Some(stopped),
        };
        let until = self.suspend_poller(duration);
        let traced = self.traced();
        (traced.spinner.yielded_until, traced.spinner.traps) = (until, 0);
        traced.next = Some(Next::End(Ending::Continues));
        traced.tracee.forget_cpu_time();
        None
    }

    /// Counts a yield, and returns the number of those that it directly follows.
    fn count_yield(&mut self) -> u64 {
        let (now, spinner) = (self.now(), &mut self.traced().spinner);
        spinner.yields = if now > spinner.yielded_until + SPIN_SLEEP { 0 } else { spinner.yields + 1 };
        spinner.yields
    }

    fn yield_in(&mut self, cycle: Cycle) -> u64 {
        self.traced().spinner.cycle = Some(cycle);
        SPIN_SLEEP.min(YIELD_MIN << self.count_yield().min(16))
    }

    /// Returns the duration of another yield, unless the thread must run.
    fn stay_in(&mut self, cycle: Cycle) -> Option<u64> {
        let traced = self.traced();
        let spinner = &mut traced.spinner;
        if !cycle.continues(&traced.tracee.memory()) {
            // Two loops that write could keep changing each other's memory without any progress.
            (spinner.idle_yields, spinner.yields) = (0, if cycle.writes { spinner.yields } else { 0 });
            return None;
        }
        // Ever more rarely, the thread moves to another instruction, in case it holds a lock at this one.
        spinner.idle_yields += 1;
        let root = spinner.idle_yields.isqrt();
        let moves =
            root > 1 && root * root == spinner.idle_yields && (cycle.has_atomics || root.is_power_of_two());
        (!moves).then(|| self.yield_in(cycle))
    }

    /// Runs the thread until it stops, or until it is proved to spin. Then it returns the duration of a yield.
    fn run_to_cycle(&mut self, signal: i32) -> Result<u64, Stopped> {
        // A step would make Linux forget that the program ignores its signal.
        let can_step = !self.actions().is_set_to_ignore(libc::SIGTRAP);
        let traced = self.traced();
        let (tracee, spinner) = (&mut traced.tracee, &mut traced.spinner);
        let (mut signal, mut is_hurried) = (signal, spinner.recent > 0 && watchdog::set_interval(EARLY_TEST));
        let mut delay = if is_hurried { 0 } else { FIRST_TEST };
        spinner.recent = spinner.recent.saturating_sub(1);
        let result = loop {
            let mut start = None;
            let is_due = |cpu_time: u64| {
                let left = (*start.get_or_insert(cpu_time) + delay).saturating_sub(cpu_time);
                is_hurried |=
                    watchdog::set_interval(if left > 0 { left.max(EARLY_TEST) } else { watchdog::INTERVAL });
                left == 0 && can_step
            };
            if let Some(stopped) = tracee.resume_until(std::mem::take(&mut signal), is_due) {
                break Err(stopped);
            }
            let known = if spinner.recent > 0 { spinner.length } else { 0 };
            match cycle::find(tracee, known + STEPS_MIN + delay / NANOSECONDS_PER_STEP, spinner.turns)
                .transpose()
            {
                Some(result) => break result,
                None => (spinner.recent, delay) = (spinner.recent / 2, 4 * delay.max(EARLY_TEST)),
            }
            watchdog::set_interval(delay / 4);
        };
        if is_hurried {
            watchdog::set_interval(watchdog::INTERVAL);
        }
        let cycle = result?;
        (spinner.turns, spinner.length, spinner.recent) = (spinner.turns + 1, cycle.length, RECENT_STOPS);
        Ok(self.yield_in(cycle))
    }

    /// Counts a trapped instruction of the calling thread. Returns true if it has often been part of a loop that has ended by
    /// itself, and never of one that has waited.
    pub(super) fn count_trap(&mut self) -> bool {
        let traced = self.traced();
        traced.spinner.traps += 1;
        let (address, own) = (traced.tracee.registers.rip, traced.spinner.traps);
        let trap = self.task().traps.entry(address).or_default();
        (trap.count, trap.waits) = (trap.count + 1, trap.waits || own >= TRAPS_MAX);
        let Trap { count, waits } = *trap;
        self.traced().spinner.is_waiting = waits;
        !waits && count >= own + TRAPS_MAX
    }

    fn yield_after_traps(&mut self) -> Option<u64> {
        let spinner = &self.traced().spinner;
        (spinner.is_waiting && spinner.traps >= TRAPS_PER_YIELD)
            .then(|| (4 * SPIN_SLEEP).min(YIELD_MIN + 4 * self.count_yield().saturating_pow(2)))
    }

    /// Executes the instruction that has faulted, if it is a changed `pause`.
    pub(super) fn execute_pause(&mut self) -> bool {
        let tracee = &self.traced().tracee;
        let address = tracee.registers.rip as usize;
        if tracee.memory().read(address).ok() != Some([INVALID_PREFIX, PAUSE[1]])
            || !self.options.times_threads
        {
            return false;
        }
        // Many locks spin briefly before they sleep. Their traps would only cost time.
        let is_needless = self.count_trap();
        let tracee = &mut self.traced().tracee;
        if is_needless {
            tracee.change_code(address, |_| PAUSE[0]);
        }
        tracee.registers.rip += PAUSE.len() as u64;
        tracee.store_registers();
        true
    }

    /// The JVM counts the rounds of each loop until it has fully compiled it, so its threads let the compilers finish first.
    fn await_compiler(&mut self) -> Option<u64> {
        let is_compiler =
            |it: &Self, thread: usize| it.thread(thread).name[2..].starts_with(b" CompilerThre");
        if is_compiler(self, self.current()) || !self.task().may_compile {
            return None;
        }
        let (threads, memory) = (self.process(self.caller()).threads.clone(), self.traced().tracee.memory());
        let next_call = |thread: usize| match &self.traced[thread].as_ref()?.next {
            Some(Next::Execute(call)) => Some(call),
            _ => None,
        };
        let is_blocked =
            |it: usize| self.thread(it).is_blocked && next_call(it).is_some_and(|it| it.attempts > 0);
        let futex = |thread: usize, operation: i32| {
            let call = next_call(thread).filter(|it| it.number == libc::SYS_futex)?;
            (call.arguments[1] as i32 & libc::FUTEX_CMD_MASK == operation).then_some(call.arguments[0])
        };
        // The thread that must run for a compiler to proceed: itself, the owner of a mutex, or one that is about to wake it.
        let needed = |compiler: usize| {
            let owner =
                futex(compiler, libc::FUTEX_WAIT).and_then(|it| memory.read::<u32>(it + MUTEX_OWNER).ok());
            threads.iter().copied().find(|it| match owner {
                _ if is_blocked(*it) => false,
                _ if !is_blocked(compiler) => *it == compiler,
                Some(owner) => self.thread(*it).id == owner as usize,
                None => *it != self.current() && futex(*it, libc::FUTEX_WAKE).is_some(),
            })
        };
        let needed: Vec<usize> =
            threads.iter().copied().filter(|it| is_compiler(self, *it)).filter_map(needed).collect();
        let held_until = needed.iter().filter_map(|it| Some(self.traced[*it].as_ref()?.held_until)).max();
        self.task().may_compile = !needed.is_empty();
        let until = held_until.filter(|_| !needed.contains(&self.current()))?;
        Some(COMPILER_POLL.max(until.saturating_sub(self.now())))
    }
}
