//! Changes the timeouts and limits of a running replica.

use super::{Alarm, Driver};
use crate::replica::options::Tuning;
use eraft_machine::StateMachine;
use eraft_raft::{Effect, Timer};

impl<M: StateMachine> Driver<M> {
    /// Switches to a new tuning, or returns why it is invalid. Running timers are restarted, so that a shortened
    /// timeout takes effect without waiting for the old one.
    pub(super) fn tune(&mut self, tuning: Tuning) -> Result<(), String> {
        let options = self.options.tuned(tuning);
        options.check()?;
        self.options = options;
        for timer in [Timer::Heartbeat, Timer::Election] {
            if self.wheel.is_armed(&Alarm::Raft(timer)) {
                self.effects.push(Effect::Arm(timer));
            }
        }
        Ok(())
    }
}
