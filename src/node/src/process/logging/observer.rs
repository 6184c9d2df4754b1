//! Logs a node's events: role and leader changes, snapshots, shutdown and slow requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::Level;

#[cfg(not(madsim))]
use super::lines::name_term;
use crate::observe::{Event, Observer};
use crate::replica::Service;
use crate::service::command_of;
use eraft_base::types::NodeId;
use eraft_env::trace::{SlowRequest, Spent};
use eraft_raft::{Body, Effect, Entry, Payload, Raft};

/// The log target of node lifecycle events, for filters such as `warn,eraft::node=info`.
const TARGET: &str = "eraft::node";

/// The maximum number of slow requests logged per second. When all requests are slow, further lines add no
/// information.
const SLOW_LINES_MAX: u32 = 10;

/// The latency threshold for logging a request as slow. Clones share the value, which can be changed at any time.
#[derive(Clone, Debug)]
pub struct SlowAfter(Arc<AtomicU64>);

impl Default for SlowAfter {
    /// Disables the slow request log.
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(u64::MAX)))
    }
}

impl SlowAfter {
    /// Sets the threshold. `None` disables the slow request log.
    pub fn set(&self, time: Option<Duration>) {
        let micros = time.map_or(u64::MAX, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        self.0.store(micros, Ordering::Relaxed);
    }

    fn get(&self) -> Option<Duration> {
        let micros = self.0.load(Ordering::Relaxed);
        (micros != u64::MAX).then(|| Duration::from_micros(micros))
    }
}

/// Logs the node events that matter to an operator. The components `raft` and `apply` add detail at the `debug` level.
#[derive(Default)]
pub struct LogObserver {
    last: Mutex<Option<RoleState>>,
    service: Option<Service>,
    slow_after: SlowAfter,
    slow: Mutex<Slow>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct RoleState {
    role: &'static str,
    term: u64,
    leader: Option<NodeId>,
}

/// The rate limiter for slow request lines. The current one-second window started at `since`.
#[derive(Default)]
struct Slow {
    since: Option<Instant>,
    lines: u32,
    /// The number of lines omitted since the last one that was written.
    omitted: u64,
}

impl Slow {
    /// Returns the number of previously omitted lines if another line may be written, and `None` otherwise.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1)) {
            (self.since, self.lines) = (Some(now), 0);
        }
        if self.lines == SLOW_LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

impl LogObserver {
    /// Creates an observer for a node of `service`. Requests that take at least `slow_after` are logged as slow.
    pub fn new(service: Service, slow_after: SlowAfter) -> Self {
        Self { service: Some(service), slow_after, ..Self::default() }
    }

    fn log_role(&self, node: NodeId, raft: &Raft) {
        let leader = raft.leader();
        let now = RoleState { role: raft.role().name(), term: raft.hard().term.0, leader };
        let mut last = self.last.lock();
        if *last != Some(now) {
            *last = Some(now);
            #[cfg(not(madsim))]
            name_term(now.term);
            let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
            let RoleState { role, term, .. } = now;
            tracing::info!(target: TARGET, %node, role, term, leader, "role or leader changed");
        }
    }

    fn log_applied(&self, node: NodeId, entry: &Entry) {
        if !tracing::enabled!(target: "eraft::apply", Level::DEBUG) {
            return;
        }
        let (index, term) = (entry.index.0, entry.term.0);
        match &entry.payload {
            Payload::Command(bytes) => {
                let command = self.service.and_then(|service| command_of(service, bytes));
                let command = command.map_or_else(|| "none".to_owned(), |command| command.to_string());
                tracing::debug!(target: "eraft::apply", %node, term, index, command, "applied");
            }
            Payload::Noop => {
                tracing::debug!(target: "eraft::apply", %node, term, index, "applied a no-op entry")
            }
            Payload::Membership(_) => {
                tracing::debug!(target: "eraft::apply", %node, term, index, "applied a membership change");
            }
        }
    }
}

/// Logs the Raft core's effects other than ordinary replication.
fn log_effects(node: NodeId, effects: &[Effect], raft: &Raft) {
    let term = raft.hard().term.0;
    for effect in effects {
        match effect {
            Effect::Send { to, message, .. } => {
                let what = match &message.body {
                    Body::PreVote { .. } => "sending PreVote",
                    Body::Vote { .. } => "sending RequestVote",
                    Body::PreVoteReply { .. } | Body::VoteReply { .. } => "replying to a vote request",
                    Body::AppendRejected { .. } => {
                        "rejecting AppendEntries that does not match the local log"
                    }
                    Body::TimeoutNow => "transferring leadership",
                    _ => continue,
                };
                tracing::debug!(target: "eraft::raft", %node, %to, term, "{what}");
            }
            Effect::SendSnapshot { to, .. } => {
                tracing::debug!(target: "eraft::raft", %node, %to, term, "sending a snapshot");
            }
            _ => {}
        }
    }
}

/// Converts a duration to milliseconds, rounded to one decimal place.
fn in_ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 10_000.0).round() / 10.0
}

impl Observer for LogObserver {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        match event {
            Event::Opened { raft, applied, .. } => {
                let last = raft.log().last();
                let term = raft.hard().term.0;
                #[cfg(not(madsim))]
                name_term(term);
                tracing::info!(target: TARGET, %node, term, last = last.index.0, applied = applied.index.0, "opened");
            }
            Event::Stepped { raft, effects, .. } => {
                self.log_role(node, raft);
                if tracing::enabled!(target: "eraft::raft", Level::DEBUG) {
                    log_effects(node, effects, raft);
                }
            }
            Event::Applied { entry, .. } => self.log_applied(node, entry),
            Event::SnapshotInstalled { applied, .. } => {
                tracing::info!(target: TARGET, %node, applied = applied.index.0, "a snapshot was installed");
            }
            Event::Stopped { unhealthy: Some(error) } => {
                tracing::error!(target: TARGET, %node, error, "stopped")
            }
            Event::Stopped { unhealthy: None } => tracing::info!(target: TARGET, %node, "stopped"),
            Event::Flushed { .. } | Event::ReadServed { .. } => {}
        }
    }

    fn slow_after(&self) -> Option<Duration> {
        self.slow_after.get()
    }

    fn slow(&self, node: NodeId, request: &SlowRequest) {
        let admitted = self.slow.lock().admit(Instant::now());
        let Some(omitted) = admitted else { return };
        let SlowRequest { operation, code, total, spent, command, trace } = request;
        let Spent { queue, replicate, sync, apply } = *spent;
        tracing::warn!(
            target: "eraft::request",
            %node,
            operation,
            code,
            total_ms = in_ms(*total),
            queue_ms = queue.map(in_ms),
            replicate_ms = replicate.map(in_ms),
            sync_ms = sync.map(in_ms),
            apply_ms = apply.map(in_ms),
            command = command.map(tracing::field::display),
            trace = trace.map(tracing::field::display),
            omitted = (omitted > 0).then_some(omitted),
            "slow request"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_everything_is_slow_the_log_is_not_flooded() {
        let (mut slow, now) = (Slow::default(), Instant::now());
        for _ in 0..SLOW_LINES_MAX {
            assert_eq!(slow.admit(now), Some(0));
        }
        assert_eq!((slow.admit(now), slow.admit(now)), (None, None));
        assert_eq!(
            slow.admit(now + Duration::from_secs(1)),
            Some(2),
            "the next line reports the omitted count"
        );
    }
}
