//! Sends signals to processes and threads.

use libc::*;

use super::Processes;
use crate::kernel::abi::{Result, Stop, errno, names, unknown};
use crate::kernel::interface::Host;
use crate::kernel::signals::{SIGNALS, Signal};

fn check_signal(number: i32) -> Result<()> {
    match number {
        SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU => {
            unknown(EINVAL, format!("the signal {}", names::of(names::SIGNALS, number)))
        }
        _ if number as usize > SIGNALS => errno(EINVAL),
        _ => Ok(()),
    }
}

impl Processes {
    /// Sends a signal to a program, unless it has ended.
    fn send_signal(&mut self, number: usize, signal: Signal) {
        match signal.number {
            _ if self.tasks[number].status.is_some() => {}
            0 => {}
            SIGKILL => self.end_program(number, SIGKILL),
            _ => self.signal_program(number, signal),
        }
    }

    /// Sends a signal only to a program that has a handler, or whose first thread blocks it for `sigwait`.
    pub fn signal_if_handled(&mut self, number: usize, signal: i32) {
        let signal = Signal::from_kernel(signal);
        let is_blocked = |thread: &usize| signal.is_in(self.mask(*thread));
        if self.actions_of(number).has_handler(signal.number)
            || self.process(number).threads.first().is_some_and(is_blocked)
        {
            self.send_signal(number, signal);
        }
    }

    /// Sends a signal to the programs of a host that have no parent, or no longer.
    pub fn signal_started_programs(&mut self, host: Host, signal: i32) {
        for number in self.programs_of(host, |it| self.parent(it).is_none()) {
            self.send_signal(number, Signal::from_kernel(signal));
        }
    }

    /// A thread in this process can only signal itself.
    fn kill_own_host(&mut self, is_own: bool, number: i32) -> Result {
        match number {
            SIGABRT => self.exit_host(None),
            _ if !is_own => unknown(ESRCH, "another process or thread"),
            0 => Ok(0),
            _ => self.raise(number, 0),
        }
    }

    pub fn kill(&mut self, wanted: i32, number: i32) -> Result {
        check_signal(number)?;
        let (sender, caller) = (self.own_id(), self.caller());
        if self.program().is_none() {
            return self.kill_own_host(wanted as usize == sender, number);
        }
        let targets = self
            .programs_of(self.host(), |it| self.is_selected(it, wanted) && (wanted != -1 || it != caller));
        for target in &targets {
            self.send_signal(*target, Signal::from_process(number, SI_USER, sender));
        }
        if targets.is_empty() { errno(ESRCH) } else { Ok(0) }
    }

    /// `tkill` and `tgkill`.
    pub fn kill_thread(&mut self, id: i32, number: i32) -> Result {
        check_signal(number)?;
        if self.program().is_none() {
            let is_own = id as usize == self.own_thread().id;
            return self.kill_own_host(is_own, number);
        }
        let mut threads =
            self.populations[self.host()].programs.iter().flat_map(|it| &self.process(*it).threads);
        let thread = *threads.find(|it| self.thread(**it).id == id as usize).ok_or(Stop::Errno(ESRCH))?;
        if number != 0 {
            let signal = Signal::from_process(number, SI_TKILL, self.own_id());
            self.signal_thread(thread, signal);
        }
        Ok(0)
    }
}
