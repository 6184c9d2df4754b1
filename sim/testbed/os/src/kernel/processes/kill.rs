//! Sends signals to processes and threads, and stops and continues processes.

use libc::*;

use super::Processes;
use super::credentials::{CAP_KILL, Ids};
use crate::kernel::abi::{Call, Result, Stop, errno, unknown};
use crate::kernel::interface::Host;
use crate::kernel::signals::{SIGNALS, Signal};
use crate::kernel::waiting::INIT;

/// The signals that stop a process by default.
pub(super) const STOPS: [i32; 4] = [SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU];
/// The status of a child that has been continued.
const CONTINUED: i32 = 0xffff;

impl Processes {
    /// Sends a signal to a program, unless it has ended.
    pub(super) fn send_signal(&mut self, number: usize, signal: Signal) {
        if self.acts_later(number, signal) {
            self.signal_program(number, signal);
        }
    }

    /// Applies what a signal does when it is sent. Returns whether it must also become pending.
    fn acts_later(&mut self, number: usize, signal: Signal) -> bool {
        match signal.number {
            _ if self.tasks[number].status.is_some() => {}
            0 => {}
            SIGKILL => self.end_program(number, SIGKILL),
            SIGSTOP => self.set_stopped(number, Some(SIGSTOP)),
            SIGCONT => {
                self.discard(number, &STOPS);
                self.set_stopped(number, None);
                return true;
            }
            _ => return true,
        }
        false
    }

    /// Stops a program with a signal, or continues it.
    pub(super) fn set_stopped(&mut self, number: usize, signal: Option<i32>) {
        let (task, status) = (&mut self.tasks[number], signal.map_or(CONTINUED, |signal| W_STOPCODE(signal)));
        if std::mem::replace(&mut task.is_stopped, signal.is_some()) == signal.is_some() {
            return;
        }
        task.change = Some(status);
        self.wake_program(number);
        if let Some(parent) = self.parent(number) {
            if !self.actions_of(parent).has_flag(SIGCHLD, SA_NOCLDSTOP) {
                let signal = self.child_signal(number, status);
                self.signal_program(parent, signal);
            }
            self.wake_program(parent);
        }
    }

    /// Sends a signal only to a program that has a handler, or whose first thread blocks it for `sigwait`.
    pub fn signal_if_handled(&mut self, number: usize, signal: i32) -> bool {
        let signal = Signal::from_kernel(signal);
        let is_blocked = |thread: &usize| signal.is_in(self.mask(*thread));
        let is_handled = self.actions_of(number).has_handler(signal.number)
            || self.process(number).threads.first().is_some_and(is_blocked);
        if is_handled {
            self.send_signal(number, signal);
        }
        is_handled
    }

    /// Sends `SIGTERM` to the programs of a host that have no parent, or no longer. The main program of a container gets its
    /// stop signal instead.
    pub fn terminate_programs(&mut self, host: Host) {
        let stop = self.container(host).map_or(SIGTERM, |it| it.stop_signal);
        for number in self.programs_of(host, |it| self.parent(it).is_none()) {
            let signal = if self.tasks[number].main == Some(number) { stop } else { SIGTERM };
            self.send_signal(number, Signal::from_kernel(signal));
        }
    }

    pub fn running_programs(&self, host: Host) -> Vec<usize> {
        self.programs_of(host, |it| self.tasks[it].status.is_none())
    }

    /// The running programs of a host that descend from the [`Child`](crate::kernel::Child) with a label.
    pub fn labelled(&mut self, host: Host, label: u32) -> Vec<usize> {
        let mut programs = self.running_programs(host);
        programs.retain(|number| {
            self.process(*number).label == label && !self.process(*number).threads.is_empty()
        });
        programs
    }

    pub fn kill_labelled(&mut self, host: Host, label: u32) {
        self.labelled(host, label).into_iter().for_each(|number| self.end_program(number, SIGKILL));
    }

    /// Kills a random program that has a living parent. The child of `vfork` counts only once it has its own memory.
    pub fn kill_child(&mut self, host: Host, label_max: u32) -> Option<String> {
        let children = self.programs_of(host, |it| {
            self.parent(it).is_some()
                && !self.tasks[it].shares_memory
                && !self.process(it).threads.is_empty()
                && self.process(it).label <= label_max
        });
        let child = *children.get(self.random().at(self.now()).below(children.len() as u64) as usize)?;
        let [name, parent] = [child, self.parent(child)?]
            .map(|it| format!("{}[{}]", self.program_name(it), self.process(it).id));
        self.end_program(child, SIGKILL);
        Some(format!("{name}, a child of {parent}"))
    }

    /// A thread in this process can only signal itself.
    fn kill_own_host(&mut self, is_own: bool, number: i32) -> Result {
        match number {
            SIGABRT => {
                crate::shortage::check_abort(false);
                self.exit_host(None)
            }
            _ if !is_own => unknown(ESRCH, "another process or thread"),
            _ if STOPS.contains(&number) => unknown(EINVAL, "a signal that stops the process"),
            0 => Ok(0),
            _ => self.raise(number, 0),
        }
    }

    /// The signal that the caller sends with a code, or with the `siginfo_t` at an address.
    pub fn sent_signal(
        &self,
        call: &Call,
        number: i32,
        code: i32,
        information: Option<usize>,
    ) -> Result<Signal> {
        match information {
            _ if number as usize > SIGNALS => errno(EINVAL),
            Some(address) => Ok(Signal::queued(number, call.memory.read(address)?)),
            None => Ok(Signal::from_process(number, code, self.sender(self.caller()))),
        }
    }

    /// The process ID and the real user of a process, as its signals show them.
    pub(super) fn sender(&self, number: usize) -> (usize, u32) {
        (self.process(number).id, self.credentials(number).users[0])
    }

    fn may_signal(&self, number: usize, signal: i32) -> bool {
        let ([real, effective, _], [theirs, _, saved]) =
            (self.ids(Ids::Users), self.credentials(number).users);
        [real, effective].iter().any(|it| [theirs, saved].contains(it))
            || self.is_capable(CAP_KILL)
            || (signal == SIGCONT && self.tasks[number].session == self.tasks[self.caller()].session)
    }

    /// The programs of a host can neither kill nor stop its process 1.
    fn is_shielded(&self, number: usize, signal: Signal) -> bool {
        self.process(number).id == INIT && matches!(signal.number, SIGKILL | SIGSTOP)
    }

    pub fn kill(&mut self, wanted: i32, signal: Signal) -> Result {
        if self.program().is_none() {
            return self.kill_own_host(wanted as usize == self.own_id(), signal.number);
        }
        let targets = self.programs_of(self.host(), |it| {
            self.is_selected(it, wanted)
                && (wanted != -1 || (it != self.caller() && self.process(it).id != INIT))
        });
        let permitted: Vec<usize> =
            targets.iter().copied().filter(|it| self.may_signal(*it, signal.number)).collect();
        for target in &permitted {
            if !self.is_shielded(*target, signal) {
                self.send_signal(*target, signal);
            }
        }
        match wanted {
            _ if !permitted.is_empty() || (wanted == -1 && !targets.is_empty()) => Ok(0),
            _ if !targets.is_empty() => errno(EPERM),
            // Where process 1 is not a program, it belongs to root and ignores all signals.
            1 if self.is_capable(CAP_KILL) => Ok(0),
            1 => errno(EPERM),
            _ => errno(ESRCH),
        }
    }

    /// The traced thread of the calling host that has an ID.
    pub(super) fn thread_with_id(&self, id: i32) -> Result<usize> {
        let mut threads =
            self.populations[self.host()].programs.iter().flat_map(|it| &self.process(*it).threads);
        threads.find(|it| self.thread(**it).id == id as usize).copied().ok_or(Stop::Errno(ESRCH))
    }

    /// `tkill` and `tgkill`.
    pub fn kill_thread(&mut self, id: i32, signal: Signal) -> Result {
        if self.program().is_none() {
            let is_own = id as usize == self.own_thread().id;
            return self.kill_own_host(is_own, signal.number);
        }
        let thread = self.thread_with_id(id)?;
        let number = self.thread(thread).process;
        if !self.may_signal(number, signal.number) {
            return errno(EPERM);
        } else if !self.is_shielded(number, signal) && self.acts_later(number, signal) {
            self.signal_thread(thread, signal);
        }
        Ok(0)
    }
}
