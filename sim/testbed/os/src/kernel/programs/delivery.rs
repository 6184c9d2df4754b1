//! The signals of programs. A signal stays pending here until a thread that does not block it returns from a system call, or
//! would wait in one. Only then does the real thread get it, so its handler runs at the same point in every run.
#![allow(non_upper_case_globals, reason = "libc's names for system calls")]

use libc::*;

use super::calls::POLLS;
use super::supervisor::Ending;
use crate::kernel::Host;
use crate::kernel::calls::Call;
use crate::kernel::memory::timespec;
use crate::kernel::process::USER;
use crate::kernel::scheduler::{Due, HORIZON};
use crate::kernel::signals::{Reaction, SIGNALS};
use crate::kernel::state::{Result, SECOND, State, Stop, errno};

/// The calls that wait only briefly, and that no signal interrupts.
const UNINTERRUPTIBLE: [i64; 5] = [SYS_clone, SYS_vfork, SYS_open, SYS_openat, SYS_sched_yield];

#[derive(Clone, Copy)]
pub(super) struct Signal {
    pub number: i32,
    code: i32,
    /// The ID of the process that has caused it, and its status if it is a child.
    sender: usize,
    status: i32,
}

impl Signal {
    pub fn from_kernel(number: i32) -> Self {
        Self { number, code: SI_KERNEL, sender: 0, status: 0 }
    }

    /// The signal for a child that has ended with a status for `wait4`.
    pub fn of_child(sender: usize, status: i32) -> Self {
        let (code, status) = if WIFEXITED(status) {
            (CLD_EXITED, WEXITSTATUS(status))
        } else {
            (CLD_KILLED, WTERMSIG(status))
        };
        Self { number: SIGCHLD, code, sender, status }
    }

    /// Its `siginfo_t`.
    pub fn information(self) -> [i32; 32] {
        let mut words = [0; 32];
        words[..7].copy_from_slice(&[
            self.number,
            0,
            self.code,
            0,
            self.sender as i32,
            USER as i32,
            self.status,
        ]);
        words
    }

    fn is_in(self, set: u64) -> bool {
        set >> (self.number - 1) & 1 == 1
    }

    /// Only real-time signals are queued more than once.
    fn add_to(self, pending: &mut Vec<Self>) {
        if self.number > SIGSYS || pending.iter().all(|other| other.number != self.number) {
            pending.push(self);
        }
    }
}

fn check_signal(number: i32) -> Result<()> {
    match number {
        SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU => Err(Stop::Unsupported),
        _ if number as usize > SIGNALS => errno(EINVAL),
        _ => Ok(()),
    }
}

impl State {
    fn signal_thread(&mut self, thread: usize, signal: Signal) {
        signal.add_to(&mut self.traced_thread(thread).pending);
        self.wake_thread(thread);
    }

    pub fn signal_own_thread(&mut self, number: i32) {
        self.signal_thread(self.scheduler.current, Signal::from_kernel(number));
    }

    /// Sends a signal to a program, unless it has ended. Like Linux, this prefers the first thread.
    pub(super) fn signal_program(&mut self, number: usize, signal: Signal) {
        let threads = self.programs.all[number].threads.clone();
        match threads.iter().find(|thread| !signal.is_in(self.traced_thread(**thread).tracee.mask())) {
            _ if threads.is_empty() || signal.number == 0 => {}
            _ if signal.number == SIGKILL => self.end_program(number, SIGKILL),
            Some(_) if self.programs.all[number].actions.ignores(signal.number) => {}
            Some(thread) => self.signal_thread(*thread, signal),
            None => {
                signal.add_to(&mut self.programs.all[number].pending);
                self.wake_program(number);
            }
        }
    }

    /// Sends a signal only to a program that has a handler, or whose first thread blocks it for `sigwait`.
    pub(super) fn signal_if_handled(&mut self, number: usize, signal: Signal) {
        let program = &self.programs.all[number];
        let (has_handler, first) =
            (program.actions.has_handler(signal.number), program.threads.first().copied());
        if has_handler || first.is_some_and(|thread| signal.is_in(self.traced_thread(thread).tracee.mask())) {
            self.signal_program(number, signal);
        }
    }

    /// Sends a signal to the programs of a host that have no parent, or no longer. Returns whether programs are enabled.
    pub fn signal_started_programs(&mut self, host: Host, signal: i32) -> bool {
        let all = &self.programs.all;
        for number in self.programs_of(host, |it| it.parent.is_none_or(|parent| all[parent].status.is_some()))
        {
            self.signal_program(number, Signal::from_kernel(signal));
        }
        self.programs.is_enabled()
    }

    /// `kill`.
    pub(super) fn kill_programs(&mut self, wanted: i32, number: i32) -> Result {
        check_signal(number)?;
        let (sender, group) = (self.own_id(), self.program().group);
        let targets = self
            .programs_of(self.host(), |it| it.matches(wanted, group) && (wanted != -1 || it.id != sender));
        for target in &targets {
            self.signal_program(*target, Signal { number, code: SI_USER, sender, status: 0 });
        }
        if targets.is_empty() { errno(ESRCH) } else { Ok(0) }
    }

    /// `tkill` and `tgkill`.
    pub(super) fn kill_thread(&mut self, id: usize, number: i32) -> Result {
        check_signal(number)?;
        let programs = self.programs_of(self.host(), |_| true);
        let threads: Vec<usize> =
            programs.iter().flat_map(|it| self.programs.all[*it].threads.clone()).collect();
        let thread =
            threads.into_iter().find(|it| self.traced_thread(*it).id == id).ok_or(Stop::Errno(ESRCH))?;
        if number != 0 {
            self.signal_thread(thread, Signal { number, code: SI_TKILL, sender: self.own_id(), status: 0 });
        }
        Ok(0)
    }

    pub(super) fn has_pending_signal(&mut self) -> bool {
        !self.traced().pending.is_empty() || !self.program().pending.is_empty()
    }

    /// Removes the first pending signal of the calling thread that is in a set.
    fn take_pending(&mut self, set: u64) -> Option<Signal> {
        let take =
            |pending: &mut Vec<Signal>| Some(pending.remove(pending.iter().position(|it| it.is_in(set))?));
        take(&mut self.traced().pending).or_else(|| take(&mut self.program().pending))
    }

    /// Removes the first pending signal that has an effect. `mask` replaces the thread's own.
    pub(super) fn take_signal(&mut self, mask: Option<u64>) -> Option<Signal> {
        let mask = self.has_pending_signal().then(|| mask.unwrap_or_else(|| self.traced().tracee.mask()))?;
        loop {
            let signal = self.take_pending(!mask)?;
            if !self.program().actions.ignores(signal.number) {
                return Some(signal);
            }
        }
    }

    /// Makes the calling thread run the handler next, or ends its program.
    pub(super) fn deliver_signal(&mut self, signal: Signal) {
        if let Reaction::Calls(_) = self.program().actions.deliver(signal.number) {
            self.traced().sent.push_back(signal);
            self.traced().tracee.send(signal.number);
        } else {
            self.end_program(self.program_number(), signal.number);
        }
    }

    /// Ends a call that has just blocked, if a signal can be delivered.
    pub(super) fn interrupt(&mut self, call: &Call) -> Option<Ending> {
        let is_interruptible =
            call.attempts > 0 && call.covered.is_none() && !UNINTERRUPTIBLE.contains(&call.number);
        if !is_interruptible || !self.has_pending_signal() {
            return None;
        }
        let [a, b, _, d, e, f] = call.arguments;
        let mask_address = match call.number {
            SYS_rt_sigsuspend => a,
            SYS_ppoll => d,
            SYS_epoll_pwait | SYS_epoll_pwait2 => e,
            SYS_pselect6 => call.memory.read::<u64>(f).unwrap_or(0) as usize,
            _ => 0,
        };
        let mask = call.memory.read::<u64>(mask_address).ok();
        let signal = self.take_signal(mask)?;
        let restarts = self.program().actions.has_flag(signal.number, SA_RESTART)
            && call.deadline.is_none()
            && !POLLS.contains(&call.number)
            && !matches!(call.number, SYS_pause | SYS_rt_sigsuspend | SYS_rt_sigtimedwait);
        self.cancel_wait();
        self.deliver_signal(signal);
        if mask.is_some() && !self.thread().has_ended {
            // This returns immediately. The handler runs under the call's mask, and Linux then restores the old one.
            self.traced().tracee.execute(SYS_rt_sigsuspend, [mask_address, size_of::<u64>(), 0, 0, 0, 0]);
        }
        let remainder = match call.number {
            SYS_nanosleep => b,
            SYS_clock_nanosleep if b as i32 & TIMER_ABSTIME == 0 => d,
            _ => 0,
        };
        call.memory.write(remainder, timespec(self.until(call.deadline.unwrap_or(0), false)));
        Some(match call.progress.max(call.messages) {
            0 if restarts => Ending::Restarts,
            0 => Ending::Returns(-EINTR as isize),
            _ => Ending::Returns(if call.messages > 0 { call.messages } else { call.progress } as isize),
        })
    }

    /// `rt_sigtimedwait`.
    pub(super) fn wait_for_signal(&mut self, call: &mut Call) -> Result {
        let [set, information, timeout, ..] = call.arguments;
        match self.take_pending(call.memory.read(set)?) {
            Some(signal) => {
                call.memory.write(information, signal.information());
                Ok(signal.number as usize)
            }
            None if self.has_expired(call, call.memory.duration(timeout)?) => errno(EAGAIN),
            None => self.wait_on(&[], call),
        }
    }

    /// `rt_sigpending`.
    pub(super) fn list_pending_signals(&mut self, call: &Call) -> Result {
        let pending = [self.traced().pending.clone(), self.program().pending.clone()].concat();
        call.memory.write(call.arguments[0], pending.iter().fold(0u64, |set, it| set | 1 << (it.number - 1)));
        Ok(0)
    }

    /// `alarm`, and `setitimer` and `getitimer` for `ITIMER_REAL`.
    pub(super) fn interval_timer(&mut self, call: &Call) -> Result {
        let ([a, b, c, ..], now, number) = (call.arguments, self.now, self.program_number());
        let (left, interval) =
            self.program().timer.map_or((0, 0), |(at, interval)| ((at - now).max(1_000), interval));
        let nanoseconds = |[seconds, micros]: [u64; 2]| {
            seconds.saturating_mul(SECOND).saturating_add(micros.saturating_mul(1_000)).min(HORIZON)
        };
        let (new, old) = match call.number {
            SYS_alarm => (Some([[0, 0], [u64::from(a as u32), 0]]), 0),
            _ if a as i32 != ITIMER_REAL => return Err(Stop::Unsupported),
            SYS_setitimer => (Some(call.memory.read(b)?), c),
            _ => (None, b),
        };
        call.memory.write(old, [interval, left].map(|time| [time / SECOND, time % SECOND / 1_000]));
        if let Some([interval, first]) = new.map(|times| times.map(nanoseconds)) {
            self.set_interval_timer(number, first, interval);
        }
        Ok(if call.number == SYS_alarm { left.div_ceil(SECOND) as usize } else { 0 })
    }

    /// A duration of 0 stops the timer.
    fn set_interval_timer(&mut self, number: usize, duration: u64, interval: u64) {
        let at = self.now + self.hosts[self.programs.all[number].host].clock.true_duration(duration);
        self.programs.all[number].timer = (duration > 0).then_some((at, interval));
        if duration > 0 {
            self.schedule(at, Due::Alarm(number));
        }
    }

    pub fn ring_interval_timer(&mut self, number: usize) {
        let program = &self.programs.all[number];
        if let Some((_, interval)) =
            program.timer.filter(|(at, _)| *at == self.now && program.status.is_none())
        {
            self.set_interval_timer(number, interval, interval);
            self.signal_program(number, Signal::from_kernel(SIGALRM));
        }
    }
}
