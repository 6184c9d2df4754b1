//! The metrics of a node, in the format of Prometheus.
//!
//! Counters and times come from the node's [`Observer`], the hook that also feeds the simulator's invariants. The other
//! values come from the node's status at each scrape. Labels are members of the node's own group, shards, and words
//! from fixed lists, so the number of series is bounded.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::vitals::{OF_USERS, Vitals};
use crate::env::observe::{Event, Measured, Observer};
use crate::proto::admin::Status;
use crate::raft::{Body, Effect, Payload, Raft};
use crate::types::{NodeId, ShardId};

/// The buckets of all durations: from a tenth of a millisecond, each twice as long as the one before, up to some 13
/// seconds.
const SHORTEST_SECONDS: f64 = 0.000_1;
const BUCKETS: u16 = 18;

type Level = Gauge<f64, AtomicU64>;
type Words<const N: usize> = [(&'static str, &'static str); N];
type Times<const N: usize> = Family<Words<N>, Histogram, fn() -> Histogram>;
type Levels = Family<Vec<(&'static str, String)>, Level>;

fn times() -> Histogram {
    Histogram::new(exponential_buckets(SHORTEST_SECONDS, 2.0, BUCKETS))
}

fn yes(truth: bool) -> f64 {
    f64::from(u8::from(truth))
}

/// A gauge that is read from the status: its name, its description, and its value.
type OfStatus = (&'static str, &'static str, fn(&Status) -> f64);

const OF_STATUS: &[OfStatus] = &[
    ("raft_has_leader", "Whether the node knows a leader of its group", |s| yes(s.leader != 0)),
    ("raft_is_leader", "Whether the node leads its group", |s| yes(s.role == "leader")),
    ("raft_term", "The node's term", |s| s.term as f64),
    ("raft_commit_index", "The last entry that is known to be committed", |s| s.commit as f64),
    ("raft_applied_index", "The last entry that the state reflects", |s| s.applied as f64),
    ("raft_durable_applied_index", "The last entry that the state on disk reflects", |s| {
        s.durable_applied as f64
    }),
    ("raft_log_first_index", "The first entry that the log still has", |s| s.log_first as f64),
    ("raft_log_last_index", "The last entry of the log", |s| s.log_last as f64),
    ("raft_log_bytes", "Size of the log in memory", |s| s.log_bytes as f64),
    ("store_keys", "Keys of users", |s| s.keys as f64),
    ("store_state_bytes", "Size of all keys and values", |s| s.bytes as f64),
    ("store_disk_bytes", "Size of the data directory, log and state together", |s| s.disk_bytes as f64),
    ("store_takes_writes", "Whether the group takes writes that need room; only a leader knows", |s| {
        yes(s.full.is_empty())
    }),
    ("store_has_room", "Whether the node's disk has more free than its reserve", |s| {
        yes(s.no_room.is_empty())
    }),
    ("store_quota_bytes", "The bound of eraft_store_state_bytes; 0 without one", |s| s.quota_bytes as f64),
    ("store_healthy", "Whether the node still acknowledges", |s| yes(s.unhealthy.is_empty())),
    ("store_differed", "Whether the last comparison of the replicas found the state here wrong", |s| {
        yes(s.compared.as_ref().is_some_and(|compared| compared.given_up || compared.damaged))
    }),
    ("session_active", "Open sessions of clients", |s| s.sessions as f64),
    ("shard_config_number", "The last config that the group has adopted", |s| s.config as f64),
];

/// The kinds of messages between members.
const MESSAGES: [&str; 10] = [
    "pre_vote",
    "pre_vote_reply",
    "vote",
    "vote_reply",
    "append",
    "append_accepted",
    "append_rejected",
    "heartbeat",
    "heartbeat_reply",
    "timeout_now",
];

fn kind(body: &Body) -> usize {
    match body {
        Body::PreVote { .. } => 0,
        Body::PreVoteReply { .. } => 1,
        Body::Vote { .. } => 2,
        Body::VoteReply { .. } => 3,
        Body::Append { .. } => 4,
        Body::AppendAccepted { .. } => 5,
        Body::AppendRejected { .. } => 6,
        Body::Heartbeat { .. } => 7,
        Body::HeartbeatReply { .. } => 8,
        Body::TimeoutNow => 9,
    }
}

/// One node's metrics.
pub struct Metrics {
    registry: Registry,
    /// Held during a scrape, which sets the gauges and then reads them.
    scraping: Mutex<()>,
    vitals: Vitals,
    standing: Mutex<Standing>,

    messages: [Counter; MESSAGES.len()],
    entry_bytes: Counter,
    elections: Counter,
    leader_changes: Counter,
    applied: Counter,
    applied_empty: Counter,
    snapshots_sent: Counter,
    snapshots_installed: Counter,
    flushes: Counter,
    requests: Family<Words<2>, Counter>,
    request_seconds: Times<1>,
    /// The series of `requests` and `request_seconds` for users' operations that succeed, in the order of [`OF_USERS`]. They
    /// are cached because finding them by their labels takes longer than counting.
    succeeded: [OnceLock<(Counter, Histogram)>; OF_USERS.len()],
    log_sync_seconds: Histogram,
    flush_seconds: Histogram,
    refused: Family<Words<1>, Counter>,

    of_status: Vec<Level>,
    lag: Levels,
    answers: Levels,
    shard_states: Levels,
    shard_keys: Levels,
    shard_bytes: Levels,
    shard_requests: Family<Vec<(&'static str, String)>, Counter>,
    disk_free: Level,
    disk_size: Level,
    inodes_free: Level,
    certificate_ends: Level,
    cpu_seconds: Counter<f64, AtomicU64>,
    memory: Level,
    open_files: Level,
}

/// The node's role as of the last event.
#[derive(Default)]
struct Standing {
    leader: Option<NodeId>,
    /// The term of the last election that the node stood for.
    stood_in: u64,
}

impl Metrics {
    /// Creates the metrics of a node with its data in `directory`.
    pub fn new(directory: &Path) -> Self {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("eraft");
        let build: Levels = Family::default();
        own.register("build_info", "The node's version, in a label", build.clone());
        build.get_or_create(&vec![("version", env!("CARGO_PKG_VERSION").to_owned())]).set(1.0);

        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            own.register(name, help, counter.clone());
            counter
        };
        let elections = counter("raft_elections", "Elections that the node stood for");
        let leader_changes = counter("raft_leader_changes", "Leaders that the node has seen come");
        let applied = counter("raft_entries_applied", "Entries that the node has applied");
        let applied_empty = counter("raft_empty_entries_applied", "Those of them that begin a leader's term");
        let entry_bytes =
            counter("raft_entry_bytes_sent", "Size of the entries that were sent to other members");
        let snapshots_sent = counter("raft_snapshots_sent", "Snapshots that the node began to send");
        let snapshots_installed =
            counter("raft_snapshots_installed", "Snapshots that became the node's state");
        let flushes = counter("store_flushes", "Times that the applied state was written to the disk");

        let messages: Family<Words<1>, Counter> = Family::default();
        own.register("raft_messages_sent", "Messages to other members, by kind", messages.clone());
        let messages = MESSAGES.map(|kind| messages.get_or_create_owned(&[("kind", kind)]));
        let requests: Family<Words<2>, Counter> = Family::default();
        own.register("requests", "Requests of clients and other groups, by how they ended", requests.clone());
        let request_seconds: Times<1> = Family::new_with_constructor(times);
        own.register("request_seconds", "From a request's arrival to its answer", request_seconds.clone());
        let refused: Family<Words<1>, Counter> = Family::default();
        own.register("refused", "Connections and calls that TLS and its roles have refused", refused.clone());
        let log_sync_seconds = times();
        own.register("log_sync_seconds", "Writes of the log, synced", log_sync_seconds.clone());
        let flush_seconds = times();
        own.register("store_flush_seconds", "Writes of the applied state, synced", flush_seconds.clone());

        let mut level = |name: &str, help: &str| {
            let level = Level::default();
            own.register(name, help, level.clone());
            level
        };
        let of_status = OF_STATUS.iter().map(|(name, help, _)| level(name, help)).collect();
        let disk_free = level("disk_free_bytes", "What is free on the file system of the data directory");
        let disk_size = level("disk_size_bytes", "Size of that file system");
        let inodes_free = level("disk_free_inodes", "Files that it can still have");
        let certificate_ends = level(
            "tls_certificate_ends_seconds",
            "When the first one of the node's certificates ends, since 1970; 0 without TLS",
        );
        let mut levels = |name: &str, help: &str| {
            let levels = Levels::default();
            own.register(name, help, levels.clone());
            levels
        };
        let lag = levels("raft_follower_lag_entries", "Entries that a member lacks; only a leader knows");
        let answers = levels("raft_follower_answers", "Whether a member answers; only a leader knows");
        let shard_states = levels("shards", "Shards of which something is here, by state");
        let shard_keys = levels("shard_keys", "Keys of each shard that is here");
        let shard_bytes = levels("shard_bytes", "Size of each shard that is here");

        let shard_requests = Family::default();
        own.register("shard_requests", "Requests of users, by shard", shard_requests.clone());

        // These have the names that all programs use.
        let (cpu_seconds, memory, open_files) = (Counter::default(), Level::default(), Level::default());
        registry.register("process_cpu_seconds", "Processor time of the process", cpu_seconds.clone());
        registry.register("process_resident_memory_bytes", "Memory of the process", memory.clone());
        registry.register("process_open_fds", "Open files of the process", open_files.clone());
        Self {
            registry,
            scraping: Mutex::default(),
            vitals: Vitals::new(directory),
            standing: Mutex::default(),
            messages,
            entry_bytes,
            elections,
            leader_changes,
            applied,
            applied_empty,
            snapshots_sent,
            snapshots_installed,
            flushes,
            requests,
            request_seconds,
            succeeded: Default::default(),
            log_sync_seconds,
            flush_seconds,
            refused,
            of_status,
            lag,
            answers,
            shard_states,
            shard_keys,
            shard_bytes,
            shard_requests,
            disk_free,
            disk_size,
            inodes_free,
            certificate_ends,
            cpu_seconds,
            memory,
            open_files,
        }
    }

    /// The shared flag that is set while the node is drained or about to stop. The node's status reports it.
    pub(super) fn is_draining(&self) -> Arc<AtomicBool> {
        self.vitals.is_draining.clone()
    }

    /// Counts a connection or call that was refused, by the reason.
    pub fn refused(&self, reason: &'static str) {
        self.refused.get_or_create(&[("reason", reason)]).inc();
    }

    /// Notes when the first one of the node's certificates ends.
    pub fn certificate_ends(&self, ends: SystemTime) {
        let since = ends.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let ends_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        self.vitals.certificate_ends_ms.store(ends_ms, Ordering::Relaxed);
    }

    /// Returns all metrics as OpenMetrics text. `status` is the node's status, if it has answered.
    pub fn scrape(&self, status: Option<&Status>) -> String {
        let _alone = self.scraping.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(status) = status {
            self.take_over(status);
        }
        for (shard, requests) in self.vitals.heat.in_all() {
            let counter = self.shard_requests.get_or_create_owned(&vec![("shard", shard.to_string())]);
            counter.inc_by(requests.saturating_sub(counter.get()));
        }
        self.look_at_system();
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("a string takes everything");
        text
    }

    fn take_over(&self, status: &Status) {
        for ((_, _, value), level) in OF_STATUS.iter().zip(&self.of_status) {
            level.set(value(status));
        }
        let all = [&self.lag, &self.answers, &self.shard_states, &self.shard_keys, &self.shard_bytes];
        all.into_iter().for_each(Family::clear);
        let others = status.members.iter().filter(|member| member.id != status.node_id);
        for member in others.filter(|_| status.role == "leader") {
            let peer = vec![("peer", NodeId(member.id).to_string())];
            let lag = status.log_last.saturating_sub(member.matched);
            self.lag.get_or_create(&peer).set(lag as f64);
            self.answers.get_or_create(&peer).set(yes(member.answers));
        }
        for shard in &status.shards {
            self.shard_states.get_or_create(&vec![("state", shard.state.clone())]).inc();
            let name = vec![("shard", shard.shard.to_string())];
            self.shard_keys.get_or_create(&name).inc_by(shard.keys as f64);
            self.shard_bytes.get_or_create(&name).inc_by(shard.bytes as f64);
        }
    }

    /// Reads the values of the operating system. Leaves out those that it does not provide.
    fn look_at_system(&self) {
        if let Ok(disk) = self.vitals.disk() {
            self.disk_free.set((disk.f_bavail * disk.f_frsize) as f64);
            self.disk_size.set((disk.f_blocks * disk.f_frsize) as f64);
            self.inodes_free.set(disk.f_favail as f64);
        }
        self.certificate_ends.set(self.vitals.certificate_ends_ms.load(Ordering::Relaxed) as f64 / 1e3);
        if let Some((ticks, pages)) = processor_and_memory() {
            let seconds = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
            self.cpu_seconds.inc_by((seconds - self.cpu_seconds.get()).max(0.0));
            self.memory.set((pages * rustix::param::page_size() as u64) as f64);
        }
        if let Ok(files) = fs::read_dir("/proc/self/fd") {
            self.open_files.set(files.count() as f64);
        }
    }

    fn count_roles(&self, raft: &Raft) {
        let (leader, term) = (raft.leader(), raft.hard().term.0);
        let mut last = self.standing.lock().unwrap_or_else(PoisonError::into_inner);
        if raft.role().name() == "candidate" && last.stood_in < term {
            last.stood_in = term;
            self.elections.inc();
        }
        if leader != last.leader {
            last.leader = leader;
            if leader.is_some() {
                self.leader_changes.inc();
                self.vitals.leader_came();
            }
        }
    }
}

/// Returns the clock ticks and the pages that the process has used, as Linux reports them (`man 5 proc_pid_stat`).
fn processor_and_memory() -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name comes second, in brackets, and may contain anything. So the other fields are counted from
    // field 3, after the last bracket.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some((field(14)? + field(15)?, field(24)?))
}

impl Observer for Metrics {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        match event {
            Event::Stepped { effects, raft, .. } => {
                for effect in *effects {
                    match effect {
                        Effect::Send { message, .. } => {
                            self.messages[kind(&message.body)].inc();
                            if let Body::Append { entries, .. } = &message.body {
                                self.entry_bytes
                                    .inc_by(entries.iter().map(|entry| entry.bytes() as u64).sum());
                            }
                        }
                        Effect::SendSnapshot { .. } => drop(self.snapshots_sent.inc()),
                        _ => {}
                    }
                }
                self.count_roles(raft);
            }
            Event::Applied { entry, .. } => {
                self.applied.inc();
                if entry.payload == Payload::Noop {
                    self.applied_empty.inc();
                }
            }
            Event::Flushed { .. } => drop(self.flushes.inc()),
            Event::SnapshotInstalled { .. } => drop(self.snapshots_installed.inc()),
            Event::Opened { .. } | Event::ReadServed { .. } | Event::Stopped { .. } => {}
        }
    }

    fn wants_times(&self) -> bool {
        true
    }

    fn took(&self, _: NodeId, what: Measured, time: Duration) {
        match what {
            Measured::Request { operation, code } => {
                let find = || {
                    let requests =
                        self.requests.get_or_create_owned(&[("operation", operation), ("code", code)]);
                    (requests, self.request_seconds.get_or_create_owned(&[("operation", operation)]))
                };
                let count = |(requests, seconds): &(Counter, Histogram)| {
                    requests.inc();
                    seconds.observe(time.as_secs_f64());
                };
                match OF_USERS.iter().position(|of_users| *of_users == operation) {
                    Some(place) if code == "ok" => {
                        count(self.succeeded[place].get_or_init(find));
                        self.vitals.served(time);
                    }
                    _ => count(&find()),
                }
            }
            Measured::LogSync => self.log_sync_seconds.observe(time.as_secs_f64()),
            Measured::Flush => self.flush_seconds.observe(time.as_secs_f64()),
        }
    }

    fn served(&self, _: NodeId, shard: ShardId, operation: &'static str) {
        self.vitals.served_for(shard, operation);
    }

    fn describe(&self, status: &mut Status) {
        status.process = Some(self.vitals.now());
        let of_late = self.vitals.of_late();
        let is_served = |state: &str| ["Serving", "GCing", "Leaving"].contains(&state);
        for shard in status.shards.iter_mut().filter(|shard| is_served(&shard.state)) {
            shard.requests = of_late.get(&ShardId(shard.shard)).copied().unwrap_or_default();
        }
    }
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
