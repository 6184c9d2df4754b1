//! Signal handlers, masks, pending signals, and the timers that send signals.
//!
//! Libraries install a handler once and remember that in a static, so all threads in this process share the handlers,
//! whatever their host. They get a signal only from themselves, and immediately.
//!
//! Each program has its own handlers. Its signals stay pending here until a thread that does not block them returns from a
//! system call, or would wait in one. Only then does the real thread get one, so the handler runs at the same point in
//! every run.

mod actions;
mod signal;
mod timers;

use std::collections::BTreeMap;

pub(super) use actions::{Actions, Reaction, SIGNALS};
pub(super) use signal::Signal;

use super::abi::{Call, Result, Stop, errno, unknown};
use super::layer::rests_on;
use super::native::tracee;
use super::waiting::{DRIVER, INIT, Process, Scheduler};

#[derive(Default)]
struct ProcessSignals {
    actions: Actions,
    /// The signals that all threads block.
    pending: Vec<Signal>,
    /// Whether a signal has become pending since [`Signals::take_arrivals`].
    has_arrivals: bool,
    timers: BTreeMap<i32, timers::Timer>,
    timers_created: i32,
}

#[derive(Default)]
struct ThreadSignals {
    /// The mask of a thread that is not traced.
    mask: u64,
    pending: Vec<Signal>,
}

pub(crate) struct Signals {
    scheduler: Scheduler,
    processes: Vec<ProcessSignals>,
    /// It grows when a thread is first used.
    threads: Vec<ThreadSignals>,
}

rests_on!(Signals, scheduler: Scheduler);

impl Signals {
    pub fn new(scheduler: Scheduler) -> Self {
        Self { scheduler, processes: vec![ProcessSignals::default()], threads: Vec::new() }
    }

    pub fn add_process(&mut self, process: Process, parent: Option<usize>) -> usize {
        let mut actions =
            parent.map_or_else(Actions::default, |parent| self.processes[parent].actions.clone());
        actions.is_init = process.id == INIT;
        self.processes.push(ProcessSignals { actions, ..ProcessSignals::default() });
        self.scheduler.add_process(process)
    }

    fn of_thread(&mut self, thread: usize) -> &mut ThreadSignals {
        self.threads.resize_with(self.threads.len().max(thread + 1), ThreadSignals::default);
        &mut self.threads[thread]
    }

    fn own(&mut self) -> &mut ProcessSignals {
        let number = self.program().unwrap_or(DRIVER);
        &mut self.processes[number]
    }

    pub fn actions_of(&self, program: usize) -> &Actions {
        &self.processes[program].actions
    }

    /// The handlers of the calling process.
    pub fn actions(&mut self) -> &mut Actions {
        &mut self.own().actions
    }

    /// The signals that a thread blocks.
    pub fn mask(&self, thread: usize) -> u64 {
        let stored = || self.threads.get(thread).map_or(0, |it| it.mask);
        self.thread(thread).real.map_or_else(stored, tracee::mask)
    }

    /// Gives a new thread in this process the mask of the calling one.
    pub fn inherit_mask(&mut self, thread: usize) {
        self.of_thread(thread).mask = self.mask(self.current());
    }

    /// The real `SIGSYS` of this process must keep its handler, so only the call of a program reaches the real kernel.
    pub fn sigaction(&mut self, call: &Call, signal: i32, new: usize, old: usize) -> Result {
        self.actions().set(call, signal, new, old)?;
        let Some(program) = self.program() else { return Ok(0) };
        if new != 0 && self.actions().ignores(signal) {
            self.discard(program, &[signal]);
        }
        Err(Stop::Real)
    }

    /// Removes pending signals of a program.
    pub fn discard(&mut self, program: usize, numbers: &[i32]) {
        self.processes[program].pending.retain(|signal| !numbers.contains(&signal.number));
        for thread in self.process(program).threads.clone() {
            self.of_thread(thread).pending.retain(|signal| !numbers.contains(&signal.number));
        }
    }

    /// Removes the handlers and the POSIX timers, as `execve` does.
    pub fn reset_signals(&mut self) {
        self.actions().reset();
        self.own().timers.retain(|key, _| *key < 0);
    }

    /// Whether a signal has become pending for the calling program since the last call.
    pub fn take_arrivals(&mut self) -> bool {
        std::mem::take(&mut self.own().has_arrivals)
    }

    /// Whether a call that would return immediately must first let a signal through its mask.
    #[inline]
    pub fn is_interrupted(&self, call: &Call) -> bool {
        call.mask != 0
            && call.attempts == 0
            && self.pending() != 0
            && call.memory.read(call.mask).is_ok_and(|mask| self.has_signal_outside(mask))
    }

    /// Whether the calling thread has a signal to handle when its call returns.
    pub fn has_signal(&self) -> bool {
        self.pending() != 0 && self.has_signal_outside(self.mask(self.current()))
    }

    fn has_signal_outside(&self, mask: u64) -> bool {
        let (set, actions) = (self.pending() & !mask, self.actions_of(self.caller()));
        (1..=SIGNALS as i32).any(|number| set >> (number - 1) & 1 == 1 && !actions.ignores(number))
    }

    pub fn sigprocmask(&mut self, call: &Call, how: i32, new: usize, old: usize) -> Result {
        if self.program().is_some() {
            return Err(Stop::Real);
        }
        let current = self.current();
        let mask = self.mask(current);
        self.of_thread(current).mask = match (call.memory.read::<u64>(new), how) {
            (Err(_), _) => mask,
            (Ok(set), libc::SIG_BLOCK) => mask | set,
            (Ok(set), libc::SIG_UNBLOCK) => mask & !set,
            (Ok(set), libc::SIG_SETMASK) => set,
            _ => return errno(libc::EINVAL),
        };
        call.reply(old, mask)
    }

    /// Sends a signal to the calling thread, whose system call then returns `result`.
    pub fn raise(&mut self, number: i32, result: isize) -> Result {
        let plain = if result < 0 { errno(-result as i32) } else { Ok(result as usize) };
        let (signal, current) = (Signal::from_kernel(number), self.current());
        if self.program().is_some() {
            self.signal_thread(current, signal);
            return plain;
        }
        match self.actions().deliver(number) {
            Reaction::Ignores => plain,
            _ if signal.is_in(self.mask(current)) => unknown(libc::EINVAL, "a signal that the thread blocks"),
            Reaction::Ends => self.exit_host(None),
            Reaction::Calls(handler) => Err(Stop::Signal(Box::new((handler, number, result)))),
        }
    }

    pub fn signal_thread(&mut self, thread: usize, signal: Signal) {
        self.processes[self.scheduler.thread(thread).process].has_arrivals = true;
        signal.add_to(&mut self.of_thread(thread).pending);
        self.wake_thread(thread);
    }

    /// Makes a signal pending for a program, unless it has ended. Like Linux, this prefers the first thread.
    pub fn signal_program(&mut self, number: usize, signal: Signal) {
        let threads = &self.process(number).threads;
        match threads.iter().find(|thread| !signal.is_in(self.mask(**thread))) {
            _ if threads.is_empty() => {}
            Some(_) if self.processes[number].actions.ignores(signal.number) => {}
            Some(thread) => self.signal_thread(*thread, signal),
            None => {
                signal.add_to(&mut self.processes[number].pending);
                self.processes[number].has_arrivals = true;
                self.wake_program(number);
            }
        }
    }

    /// The signals that are pending for the calling thread, as a set.
    pub fn pending(&self) -> u64 {
        let own = self.threads.get(self.current()).into_iter().flat_map(|thread| &thread.pending);
        let shared = &self.processes[self.program().unwrap_or(DRIVER)].pending;
        own.chain(shared).fold(0, |set, signal| set | 1 << (signal.number - 1))
    }

    /// Removes the lowest pending signal of the calling thread that is in a set.
    pub fn take_pending(&mut self, set: u64) -> Option<Signal> {
        let take = |pending: &mut Vec<Signal>| {
            let places = (0..pending.len()).filter(|place| pending[*place].is_in(set));
            places.min_by_key(|place| pending[*place].number).map(|place| pending.remove(place))
        };
        let current = self.current();
        let signal = take(&mut self.of_thread(current).pending).or_else(|| take(&mut self.own().pending))?;
        if signal.code == libc::SI_TIMER {
            self.own().timers.entry(signal.origin[0]).and_modify(|timer| timer.overruns = signal.origin[1]);
        }
        Some(signal)
    }

    /// Removes the lowest pending signal that has an effect. `mask` replaces the thread's own.
    pub fn take_signal(&mut self, mask: Option<u64>) -> Option<Signal> {
        let mask = (self.pending() != 0).then(|| mask.unwrap_or_else(|| self.mask(self.current())))?;
        loop {
            let signal = self.take_pending(!mask)?;
            if !self.actions().ignores(signal.number) {
                return Some(signal);
            }
        }
    }

    pub fn sigsuspend(&mut self, call: &mut Call, mask: usize) -> Result {
        call.mask = mask;
        self.wait(call)
    }

    pub fn sigtimedwait(
        &mut self,
        call: &mut Call,
        set: usize,
        information: usize,
        timeout: usize,
    ) -> Result {
        match self.take_pending(call.memory.read(set)?) {
            Some(signal) => call.reply(information, signal.information()).and(Ok(signal.number as usize)),
            None if self.has_expired(call, call.memory.duration(timeout)?) => errno(libc::EAGAIN),
            None => self.wait(call),
        }
    }
}
