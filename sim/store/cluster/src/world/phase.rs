//! The phases of a run.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// After the faults, the pause before a client repeats an operation that was not acknowledged.
pub const AGAIN: Duration = Duration::from_millis(20);

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Workload and faults together.
    Safety,
    /// The faults have stopped.
    Liveness,
    /// Every key is read once more.
    Final,
}

/// Tells the clients the phase of the run.
pub struct Phases {
    now: Mutex<Phase>,
    changed: Notify,
}

impl Default for Phases {
    fn default() -> Self {
        Self { now: Mutex::new(Phase::Safety), changed: Notify::new() }
    }
}

impl Phases {
    /// The present phase.
    pub fn now(&self) -> Phase {
        *self.now.lock()
    }

    /// Begins `phase`.
    pub fn enter(&self, phase: Phase) {
        *self.now.lock() = phase;
        self.changed.notify_waiters();
    }

    /// Resolves once the run is in `phase` or later.
    pub async fn reached(&self, phase: Phase) {
        loop {
            let changed = self.changed.notified();
            if self.now() >= phase {
                return;
            }
            changed.await;
        }
    }
}
