//! The settings and the state that all requests of a client share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::ClientOptions;
use crate::cluster::Cluster;
use crate::patience::EXTENSION_MAX;
use eraft_base::mutants::mutate;
use eraft_env::Env;
use eraft_env::permissions::Permissions;
use eraft_env::random::{Draw, Site};
use eraft_env::timers::{Clock, Moment, Pauses};
use eraft_env::trace::{TraceId, TraceParent};

/// The longest pause before a request to a locked key is repeated.
const LOCK_PAUSE_MAX: Duration = Duration::from_millis(32);

/// The options of one operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallOptions {
    /// A timeout that is shorter than the client's.
    pub timeout: Option<Duration>,
    /// The span that the operation belongs to.
    pub parent: Option<TraceParent>,
    /// The pauses of this process before the operation was requested. After a further one, its writes are no longer sent.
    pub pauses: Option<Pauses>,
}

/// The state that all parts of a client share.
pub(super) struct Context {
    pub options: ClientOptions,
    pub surroundings: Env,
    /// The trace that the client's operations belong to.
    pub trace: OnceLock<TraceId>,
    pub cluster: Arc<Cluster>,
    /// Whether the client forwards requests for other callers.
    pub forwards: bool,
    pub jitter: Mutex<Site>,
    ids: Mutex<Site>,
    /// See [`Self::progress_until`], in microseconds.
    progress_until: AtomicU64,
}

impl Context {
    #[cfg(all(test, not(madsim)))]
    pub(super) fn new(options: ClientOptions, surroundings: Env) -> Arc<Self> {
        Self::of_cluster(options, surroundings, Arc::default(), false)
    }

    pub(super) fn of_cluster(
        options: ClientOptions,
        surroundings: Env,
        cluster: Arc<Cluster>,
        forwards: bool,
    ) -> Arc<Self> {
        let jitter = Mutex::new(surroundings.draws.site("client-backoff", options.number));
        let ids = Mutex::new(surroundings.draws.own_site("client-id", options.number));
        Arc::new(Self {
            options,
            surroundings,
            trace: OnceLock::new(),
            cluster,
            forwards,
            jitter,
            ids,
            progress_until: AtomicU64::new(0),
        })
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

    /// The permissions of the client's certificate, if that is limited.
    pub(super) fn permissions(&self) -> Option<Permissions> {
        self.surroundings.link.permissions()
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

    pub(super) fn attempt_timeout(&self) -> Duration {
        Duration::from_millis(self.options.attempt_ms)
    }

    /// Records that a slow node is working on a request of this client, and is awaited `until` that time.
    pub(super) fn note_progress(&self, until: Moment) {
        self.progress_until
            .fetch_max(u64::try_from(until.0.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The time until which some request of this client counts as slow but making progress.
    pub(super) fn progress_until(&self) -> Moment {
        Moment(Duration::from_micros(self.progress_until.load(Ordering::Relaxed)))
    }

    /// The time to which slow progress may extend `deadline`. A caller's deadline is final. The deadlines of nodes and gateways are
    /// constants that only serve to detect an outage.
    pub(super) fn extension_of(&self, deadline: Moment) -> Moment {
        let is_of_server = self.forwards || self.options.node.is_some();
        mutate!(self.options.mutants, (), ClientAttemptTimeoutFixed => return deadline);
        if is_of_server { deadline.after(EXTENSION_MAX) } else { deadline }
    }

    /// Awaits `future`, which depends on other requests of this client, until `deadline` or its extension.
    pub(super) async fn until<T>(&self, deadline: Moment, future: impl Future<Output = T>) -> Option<T> {
        self.while_progressing(deadline, self.extension_of(deadline), future).await
    }

    /// Awaits `future` until `earliest`, and then while requests of this client make slow progress, but at most until `latest`.
    pub(super) async fn while_progressing<T>(
        &self,
        earliest: Moment,
        latest: Moment,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let left = || self.progress_until().max(earliest).min(latest).since(self.clock().now());
        let mut future = Box::pin(future);
        loop {
            let output = self.clock().within(left(), &mut future).await;
            if output.is_some() || left().is_zero() {
                return output;
            }
        }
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
