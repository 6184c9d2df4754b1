//! The settings and the environment that all components of a driver use.

use std::sync::Arc;
use std::time::Duration;

use crate::observe::{Event as Observed, Measured, Observer};
use crate::replica::options::{Options, ms};
use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::buggify::Point;
use eraft_env::claims::Claim;
use eraft_env::timers::Moment;
use eraft_storage::Volume;

/// The number of time slices in one heartbeat interval; see [`Context::time_slice`].
const TIME_SLICES_PER_HEARTBEAT: u32 = 4;

/// A replica's settings and environment. Components borrow it immutably; only the driver changes the options.
pub(super) struct Context {
    pub id: NodeId,
    pub options: Options,
    pub surroundings: Env,
    pub observer: Arc<dyn Observer>,
    pub volume: Arc<dyn Volume>,
    pub mutants: Mutants,
}

impl Context {
    pub fn now(&self) -> Moment {
        self.surroundings.clock.now()
    }

    /// Whether the simulator forces the rare behavior of `point` this time. Always false in production.
    pub fn forces(&self, point: Point) -> bool {
        self.surroundings.buggify.forces(point)
    }

    /// Has the simulator check `claim`. Does nothing in production.
    pub fn claim(&self, claim: Claim<'_>) {
        self.surroundings.buggify.claim(claim);
    }

    pub fn observe(&self, event: &Observed<'_>) {
        self.observer.observe(self.id, event);
    }

    /// Returns the start time of an operation, if the observer measures durations.
    pub fn start_timing(&self) -> Option<Moment> {
        self.observer.wants_times().then(|| self.now())
    }

    /// Reports the duration of an operation whose start time came from [`Self::start_timing`].
    pub fn finish_timing(&self, operation: Measured, started: Option<Moment>) {
        if let Some(started) = started {
            self.observer.took(self.id, operation, self.now().since(started));
        }
    }

    /// The time for which one loop iteration may apply entries, and then again for serving reads. Large values and
    /// uncached keys are slow to read, and a leader that processed hundreds of them without a break would miss
    /// heartbeats and be deposed.
    pub fn time_slice(&self) -> Duration {
        ms(self.options.heartbeat_ms) / TIME_SLICES_PER_HEARTBEAT
    }

    /// Returns `count` times the maximum election timeout.
    pub fn election_timeouts(&self, count: u64) -> Duration {
        ms(count * self.options.election_timeout_ms.1)
    }
}
