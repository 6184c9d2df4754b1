//! One occurrence of a signal.

use libc::*;

use crate::kernel::abi::{Plain, USER};

#[derive(Clone, Copy)]
pub(crate) struct Signal {
    pub number: i32,
    pub(super) code: i32,
    /// The IDs of the process that has caused it and of its user, or the ID of a timer and its overruns.
    pub(super) origin: [i32; 2],
    /// The status of a child, or the value of a timer or of `sigqueue`.
    pub(super) value: u64,
}

impl Signal {
    pub fn from_kernel(number: i32) -> Self {
        Self::from_process(number, SI_KERNEL, (0, USER))
    }

    /// A signal that the process with an ID and a real user has sent.
    pub fn from_process(number: i32, code: i32, (sender, user): (usize, u32)) -> Self {
        Self { number, code, origin: [sender as i32, user as i32], value: 0 }
    }

    /// A signal with the start of the `siginfo_t` that its sender has given.
    pub fn queued(number: i32, [_, _, code, _, sender, user, low, high]: [i32; 8]) -> Self {
        Self { number, code, origin: [sender, user], value: u64::from(low as u32) | (high as u64) << 32 }
    }

    /// The signal for a child that has a new status for `wait4`.
    pub fn of_child(sender: (usize, u32), status: i32) -> Self {
        let (code, status) = match status {
            _ if WIFEXITED(status) => (CLD_EXITED, WEXITSTATUS(status)),
            _ if WIFCONTINUED(status) => (CLD_CONTINUED, SIGCONT),
            _ if WIFSTOPPED(status) => (CLD_STOPPED, WSTOPSIG(status)),
            _ => (CLD_KILLED, WTERMSIG(status)),
        };
        Self { value: status as u64, ..Self::from_process(SIGCHLD, code, sender) }
    }

    /// Its `siginfo_t`.
    pub fn information(self) -> [i32; 32] {
        let (mut words, Self { number, code, origin: [first, second], value }) = ([0; 32], self);
        words[..8].copy_from_slice(&[number, 0, code, 0, first, second, value as i32, (value >> 32) as i32]);
        words
    }

    /// Its record in a `signalfd`.
    pub fn record(self) -> signalfd_siginfo {
        let (mut it, origin) = (signalfd_siginfo::zero(), self.origin.map(|word| word as u32));
        (it.ssi_signo, it.ssi_code) = (self.number as u32, self.code);
        match self.code {
            SI_TIMER => [it.ssi_tid, it.ssi_overrun] = origin,
            _ => [it.ssi_pid, it.ssi_uid] = origin,
        }
        match self.code {
            ..0 => (it.ssi_int, it.ssi_ptr) = (self.value as i32, self.value),
            _ => it.ssi_status = self.value as i32,
        }
        it
    }

    pub fn is_in(self, set: u64) -> bool {
        set >> (self.number - 1) & 1 == 1
    }

    /// Only real-time signals are queued more than once, and a timer whose signal is pending counts an overrun.
    pub(super) fn add_to(self, pending: &mut Vec<Self>) {
        let is_same_timer = |other: &&mut Self| (other.code, other.origin[0]) == (SI_TIMER, self.origin[0]);
        if let Some(earlier) = pending.iter_mut().find(is_same_timer).filter(|_| self.code == SI_TIMER) {
            earlier.origin[1] = earlier.origin[1].saturating_add(1);
        } else if self.number > SIGSYS || pending.iter().all(|other| other.number != self.number) {
            pending.push(self);
        }
    }
}
