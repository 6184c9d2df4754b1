//! One occurrence of a signal.

use libc::*;

use crate::kernel::abi::USER;

#[derive(Clone, Copy)]
pub(crate) struct Signal {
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

    /// A signal that the process with an ID has sent.
    pub fn from_process(number: i32, code: i32, sender: usize) -> Self {
        Self { number, code, sender, status: 0 }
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

    pub fn is_in(self, set: u64) -> bool {
        set >> (self.number - 1) & 1 == 1
    }

    /// Only real-time signals are queued more than once.
    pub(super) fn add_to(self, pending: &mut Vec<Self>) {
        if self.number > SIGSYS || pending.iter().all(|other| other.number != self.number) {
            pending.push(self);
        }
    }
}
