//! Delivers pending signals to the real threads of programs.

use super::kill::STOPS;
use super::{Ending, Processes};
use crate::kernel::abi::{Call, SECOND};
use crate::kernel::descriptors;
use crate::kernel::signals::{Reaction, Signal};

/// What a signal with a handler does to a call that waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The call never waits, or only briefly, and the signal is delivered when it returns.
    Never,
    /// It fails with `EINTR`, unless the handler has `SA_RESTART` and the call has no timeout.
    Restarts,
    /// It always fails with `EINTR`.
    Fails,
    /// Like `Fails`. A result of 0 also means that the thread has found nothing to do.
    Polls,
}

impl Processes {
    /// Makes the calling thread run the handler next, or ends its program.
    pub(super) fn deliver_signal(&mut self, signal: Signal) {
        if let Reaction::Calls(_) = self.actions().deliver(signal.number) {
            self.traced().sent.push_back(signal);
            self.traced().tracee.send(signal.number);
        } else if STOPS.contains(&signal.number) {
            self.set_stopped(self.caller(), Some(signal.number));
        } else {
            self.end_program(self.caller(), signal.number);
        }
    }

    /// Ends a call that has just blocked, if a signal can be delivered.
    pub fn interrupt(&mut self, call: &Call, rule: Interruption) -> Option<Ending> {
        if call.attempts == 0 || call.kept.is_some() || rule == Interruption::Never || self.pending() == 0 {
            return None;
        }
        let mask = call.memory.read::<u64>(call.mask).ok();
        let signal = self.take_signal(mask)?;
        let restarts = rule == Interruption::Restarts
            && call.deadline.is_none()
            && self.actions().has_flag(signal.number, libc::SA_RESTART);
        let has_handler = self.actions().has_handler(signal.number);
        if !has_handler {
            // The process exits, or it stops and then continues to wait.
            self.deliver_signal(signal);
            return None;
        }
        self.cancel_wait();
        call.opened.inspect(|fd| _ = descriptors::close(self, *fd));
        self.deliver_signal(signal);
        if mask.is_some() {
            // This returns immediately. The handler runs under the call's mask, and Linux then restores the old one.
            self.traced().tracee.execute(libc::SYS_rt_sigsuspend, [call.mask, size_of::<u64>(), 0, 0, 0, 0]);
        }
        let ((address, unit), left) = (call.remainder, self.until(call.deadline.unwrap_or(0), false));
        call.memory.write(address, [left / SECOND, left % SECOND / unit]);
        Some(match call.progress.max(call.messages) {
            0 if restarts || call.always_restarts => Ending::Restarts,
            0 => Ending::Returns(-libc::EINTR as isize),
            _ => Ending::Returns(if call.messages > 0 { call.messages } else { call.progress } as isize),
        })
    }
}
