//! The settings and the state that all requests of a client share.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::ClientOptions;
use crate::cluster::Cluster;
use eraft_env::Surroundings;
use eraft_env::random::{Draw, Site};
use eraft_env::timers::{Clock, Moment};
use eraft_env::trace::TraceId;

/// The longest pause before a request to a locked key is repeated.
const LOCK_PAUSE_MAX: Duration = Duration::from_millis(32);

/// The state that all parts of a client share.
pub(super) struct Context {
    pub options: ClientOptions,
    pub surroundings: Surroundings,
    /// The trace that the client's operations belong to.
    pub trace: OnceLock<TraceId>,
    pub cluster: Arc<Cluster>,
    /// Whether the client forwards requests for other callers.
    pub forwards: bool,
    pub jitter: Mutex<Site>,
    ids: Mutex<Site>,
}

impl Context {
    #[cfg(all(test, not(madsim)))]
    pub(super) fn new(options: ClientOptions, surroundings: Surroundings) -> Arc<Self> {
        Self::of_cluster(options, surroundings, Arc::default(), false)
    }

    pub(super) fn of_cluster(
        options: ClientOptions,
        surroundings: Surroundings,
        cluster: Arc<Cluster>,
        forwards: bool,
    ) -> Arc<Self> {
        let jitter = Mutex::new(surroundings.draws.site("client-backoff", options.number));
        let ids = Mutex::new(surroundings.draws.own_site("client-id", options.number));
        Arc::new(Self { options, surroundings, trace: OnceLock::new(), cluster, forwards, jitter, ids })
    }

    /// Returns a context of the same cluster with other `options`.
    pub(super) fn with_options(&self, options: ClientOptions) -> Arc<Self> {
        Self::of_cluster(options, self.surroundings.clone(), self.cluster.clone(), self.forwards)
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.surroundings.clock
    }

    /// Generates a random ID for the next session.
    pub(super) fn draw_id(&self) -> Draw {
        self.ids.lock().expect("nothing panics while it draws").next()
    }

    /// Returns the backoff that follows a backoff of `pause_ms`.
    pub(super) fn longer(&self, pause_ms: u64) -> u64 {
        self.options.backoff_ms.1.min(pause_ms.saturating_mul(2).max(1))
    }

    /// Pauses before a request to a locked key is repeated. `pause` starts at zero and grows. Returns whether time is left.
    pub(super) async fn wait_for_lock(&self, pause: &mut Duration, deadline: Moment) -> bool {
        *pause = (*pause * 2).clamp(Duration::from_millis(1), LOCK_PAUSE_MAX);
        let micros =
            self.jitter.lock().expect("nothing panics while it draws").next().below(pause.as_micros() as u64);
        self.clock().sleep(Duration::from_micros(micros).min(deadline.since(self.clock().now()))).await;
        self.clock().now() < deadline
    }

    /// The deadline of an operation that begins now.
    pub(super) fn deadline(&self) -> Moment {
        self.deadline_within(u64::MAX)
    }

    /// As [`Self::deadline`], for an operation that takes at most `most_ms`.
    pub(super) fn deadline_within(&self, most_ms: u64) -> Moment {
        self.clock().now().after(Duration::from_millis(self.options.deadline_ms.min(most_ms)))
    }
}
