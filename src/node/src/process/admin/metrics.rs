//! A node's Prometheus metrics.
//!
//! Counters and histograms are fed by the node's [`Observer`], the hook that also feeds the simulator's invariants.
//! Gauges are read from the node's status and from the operating system on each scrape. A gauge whose value is unknown
//! is omitted, because alerts would take a zero or a stale value for a fact.
//!
//! Label values are members of the node's own group, shard numbers or fixed words, so cardinality is bounded.

mod gateway;
mod peers;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::vitals::{TIMED, Vitals};
use crate::observe::{Event, Measured, Observer};
use crate::service::traffic;
use eraft_base::types::{NodeId, ShardId};
use eraft_machine::shardkv::ShardState;
use eraft_proto::admin::Status;
use eraft_proto::status::NodeRole;
use eraft_raft::{Body, Effect, Payload, Raft};
use gateway::GatewayMetrics;
use peers::RoundTripTimes;

/// Histogram buckets start at 0.1 ms and double up to about 13 seconds.
const SHORTEST_SECONDS: f64 = 0.000_1;
const BUCKETS: u16 = 18;

type Level = Gauge<f64, AtomicU64>;
type Words<const N: usize> = [(&'static str, &'static str); N];
type Times<const N: usize> = Family<Words<N>, Histogram, fn() -> Histogram>;
type Levels = Family<Vec<(&'static str, String)>, Level>;

/// A gauge without labels that is omitted from a scrape while it has no value.
#[derive(Default)]
struct OptionalGauge(Levels);

impl OptionalGauge {
    fn register(registry: &mut Registry, name: &str, help: &str) -> Self {
        let gauge = Self::default();
        registry.register(name, help, gauge.0.clone());
        gauge
    }

    fn set(&self, value: Option<f64>) {
        match value {
            Some(value) => {
                self.0.get_or_create(&Vec::new()).set(value);
            }
            None => self.0.clear(),
        }
    }
}

fn times() -> Histogram {
    Histogram::new(exponential_buckets(SHORTEST_SECONDS, 2.0, BUCKETS))
}

fn yes(truth: bool) -> f64 {
    f64::from(u8::from(truth))
}

/// The name, help text and value of a gauge that is derived from the node's status.
type OfStatus = (&'static str, &'static str, fn(&Status) -> f64);

const OF_STATUS: &[OfStatus] = &[
    ("raft_caught_up", "1 if the node has a leader and has caught up with its group", |s| {
        yes(s.leader != 0 && s.behind.is_empty())
    }),
    ("raft_term", "Current Raft term", |s| s.term as f64),
    ("raft_commit_index", "Index of the last entry known to be committed", |s| s.commit as f64),
    ("raft_applied_index", "Index of the last entry applied to the state", |s| s.applied as f64),
    ("raft_durable_applied_index", "Index of the last entry in the state on disk", |s| {
        s.durable_applied as f64
    }),
    ("raft_log_first_index", "Index of the oldest entry in the log", |s| s.log_first as f64),
    ("raft_log_last_index", "Index of the newest entry in the log", |s| s.log_last as f64),
    ("raft_log_bytes", "Size of the log in memory", |s| s.log_bytes as f64),
    ("store_keys", "Number of user keys", |s| s.keys as f64),
    ("store_state_bytes", "Total size of all keys and values", |s| s.bytes as f64),
    ("store_disk_bytes", "Size of the data directory, including log and state", |s| s.disk_bytes as f64),
    ("store_takes_writes", "0 on the leader of a group that accepts only deletes, otherwise 1", |s| {
        yes(s.full.is_empty())
    }),
    ("store_has_room", "1 if the free disk space exceeds the reserve", |s| yes(s.no_room.is_empty())),
    (
        "store_user_bytes",
        "Size of the clients' keys and values, without sessions and idempotency records",
        |s| s.user_bytes as f64,
    ),
    ("upgrade_held", "1 if the node holds an upgrade that is not finished yet", |s| yes(s.holds_upgrade)),
    ("store_quota_bytes", "Limit on eraft_store_user_bytes; 0 without a quota", |s| s.quota_bytes as f64),
    ("store_healthy", "0 if a failure has stopped the node from acknowledging writes", |s| {
        yes(s.unhealthy.is_empty())
    }),
    ("store_differed", "1 if the last replica comparison found this state diverged or corrupt", |s| {
        yes(s.compared.as_ref().is_some_and(|compared| compared.given_up || compared.damaged))
    }),
    ("session_active", "Open client sessions", |s| s.sessions as f64),
    ("shard_config_number", "Number of the latest config that the group has adopted", |s| s.config as f64),
    ("txn_prepared", "Transactions across shards that hold locks", |s| txn(s).prepared as f64),
    ("txn_oldest_lock_seconds", "Age of the oldest transaction lock; 0 on a follower", |s| {
        txn(s).oldest_prepared_ms as f64 / 1e3
    }),
    ("lease_active", "Leases in the group's shards", |s| txn(s).leases as f64),
    ("store_expiring_keys", "Keys with a time to live or a lease", |s| txn(s).expiring_keys as f64),
    ("watch_events", "Events that are kept for prefix watches", |s| txn(s).events as f64),
    ("watch_lag_events", "Largest lag of a prefix watch in one shard during the last minute", |s| {
        txn(s).watch_lag as f64
    }),
];

/// A group that keeps no versions has no transactions, leases or events.
fn txn(status: &Status) -> eraft_proto::txn::Status {
    status.txn.unwrap_or_default()
}

/// Values of the `kind` label of Raft messages.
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
    /// Serializes scrapes, because each one sets the gauges before it encodes them.
    scraping: Mutex<()>,
    vitals: Vitals,
    standing: Mutex<Standing>,

    messages: [Counter; MESSAGES.len()],
    entry_bytes: Counter,
    elections: Counter,
    leader_changes: Counter,
    fast_failovers: Counter,
    applied: Counter,
    applied_empty: Counter,
    snapshots_sent: Counter,
    snapshots_installed: Counter,
    flushes: Counter,
    watch_gaps: Counter,
    requests: Family<Words<2>, Counter>,
    request_seconds: Times<1>,
    /// The series of `requests` and `request_seconds` for successful client operations, in the order of [`TIMED`].
    /// They are cached because the label lookup costs more than the update.
    succeeded: [OnceLock<(Counter, Histogram)>; TIMED.len()],
    log_sync_seconds: Histogram,
    flush_seconds: Histogram,
    round_trips: RoundTripTimes,
    gateway: GatewayMetrics,
    refused: Family<Words<1>, Counter>,

    responsive: OptionalGauge,
    has_leader: OptionalGauge,
    is_leader: OptionalGauge,
    of_status: Vec<OptionalGauge>,
    shards_held: OptionalGauge,
    lag: Levels,
    answers: Levels,
    shard_states: Levels,
    shard_keys: Levels,
    shard_bytes: Levels,
    shard_requests: Family<Vec<(&'static str, String)>, Counter>,
    snapshot_bytes: Levels,
    disk_usable: Levels,
    disk_free: OptionalGauge,
    disk_size: OptionalGauge,
    inodes_free: OptionalGauge,
    certificate_ends: OptionalGauge,
    cpu_seconds: Counter<f64, AtomicU64>,
    memory: OptionalGauge,
    open_files: OptionalGauge,
}

/// The node's role as of the last event.
#[derive(Default)]
struct Standing {
    leader: Option<NodeId>,
    /// The term in which the node was last a candidate.
    stood_in: u64,
}

impl Metrics {
    /// Creates the metrics of a node with its data in `directory`.
    pub fn new(directory: &Path) -> Self {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("eraft");
        let build: Levels = Family::default();
        own.register("build_info", "Always 1; the label holds the version", build.clone());
        build.get_or_create(&vec![("version", env!("CARGO_PKG_VERSION").to_owned())]).set(1.0);
        own.register("client_received_bytes", "Bytes received from clients", traffic::RECEIVED_BYTES.clone());
        own.register("client_sent_bytes", "Bytes sent to clients", traffic::SENT_BYTES.clone());

        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            own.register(name, help, counter.clone());
            counter
        };
        let elections = counter("raft_elections", "Elections in which this node was a candidate");
        let leader_changes = counter("raft_leader_changes", "Leader changes seen by this node");
        let fast_failovers = counter(
            "raft_fast_failovers",
            "Times that this node found its leader down before the election timeout",
        );
        let applied = counter("raft_entries_applied", "Log entries applied");
        let applied_empty = counter(
            "raft_empty_entries_applied",
            "No-op entries applied; each leader appends one at the start of its term",
        );
        let entry_bytes = counter("raft_entry_bytes_sent", "Bytes of log entries sent to other members");
        let snapshots_sent = counter("raft_snapshots_sent", "Outgoing snapshot transfers started");
        let snapshots_installed = counter("raft_snapshots_installed", "Snapshots received and installed");
        let flushes = counter("store_flushes", "Flushes of the applied state to disk");
        let watch_gaps =
            counter("watch_gaps", "Polls of prefix watches that failed because their events were gone");

        let messages: Family<Words<1>, Counter> = Family::default();
        own.register("raft_messages_sent", "Raft messages sent to other members", messages.clone());
        let messages = MESSAGES.map(|kind| messages.get_or_create_owned(&[("kind", kind)]));
        let requests: Family<Words<2>, Counter> = Family::default();
        own.register("requests", "Completed requests from clients and other groups", requests.clone());
        let request_seconds: Times<1> = Family::new_with_constructor(times);
        own.register("request_seconds", "Request latency, from arrival to response", request_seconds.clone());
        let refused: Family<Words<1>, Counter> = Family::default();
        own.register(
            "refused",
            "Connections and calls rejected by TLS authentication or authorization",
            refused.clone(),
        );
        let log_sync_seconds = times();
        own.register("log_sync_seconds", "Latency of log writes, including fsync", log_sync_seconds.clone());
        let flush_seconds = times();
        own.register(
            "store_flush_seconds",
            "Latency of state flushes, including fsync",
            flush_seconds.clone(),
        );
        let round_trips = RoundTripTimes::register(own);
        let gateway = GatewayMetrics::register(own);

        let mut level = |name: &str, help: &str| OptionalGauge::register(own, name, help);
        let responsive = level(
            "node_responsive",
            "1 if the node reported its status, 0 while it opens its stores or hangs",
        );
        let has_leader = level("raft_has_leader", "1 if the node knows the leader of its group");
        let is_leader = level("raft_is_leader", "1 if the node is the leader of its group");
        let of_status = OF_STATUS.iter().map(|(name, help, _)| level(name, help)).collect();
        let shards_held = level("shards_held", "Shards on this node in any state; shard groups only");
        let disk_free = level("disk_free_bytes", "Free space on the file system of the data directory");
        let disk_size = level("disk_size_bytes", "Size of the file system of the data directory");
        let inodes_free = level("disk_free_inodes", "Free inodes on the file system of the data directory");
        let certificate_ends = level(
            "tls_certificate_ends_seconds",
            "Earliest expiry of the node's certificates, as Unix time; 0 without TLS",
        );
        let mut levels = |name: &str, help: &str| {
            let levels = Levels::default();
            own.register(name, help, levels.clone());
            levels
        };
        let lag = levels("raft_follower_lag_entries", "Log entries that a follower is missing; leader only");
        let answers = levels("raft_follower_answers", "1 if a follower responds to the leader; leader only");
        let shard_states = levels("shards", "Shards on this node in each state");
        let shard_keys = levels("shard_keys", "Keys in each shard on this node");
        let shard_bytes = levels("shard_bytes", "Size of each shard on this node");
        let snapshot_bytes = levels(
            "store_snapshot_bytes",
            "Disk space needed to receive a snapshot; 0 in a group of one member",
        );
        let disk_usable = levels(
            "disk_usable_bytes",
            "Free space above the reserve; nodes on one file system have the same label",
        );

        let shard_requests = Family::default();
        own.register("shard_requests", "Client requests served for each shard", shard_requests.clone());

        // The standard process metrics of Prometheus have no prefix.
        let cpu_seconds = Counter::default();
        registry.register("process_cpu_seconds", "User and system CPU time", cpu_seconds.clone());
        let memory =
            OptionalGauge::register(&mut registry, "process_resident_memory_bytes", "Resident memory");
        let open_files = OptionalGauge::register(&mut registry, "process_open_fds", "Open file descriptors");
        Self {
            registry,
            scraping: Mutex::default(),
            vitals: Vitals::new(directory),
            standing: Mutex::default(),
            messages,
            entry_bytes,
            elections,
            leader_changes,
            fast_failovers,
            applied,
            applied_empty,
            snapshots_sent,
            snapshots_installed,
            flushes,
            watch_gaps,
            requests,
            request_seconds,
            succeeded: Default::default(),
            log_sync_seconds,
            flush_seconds,
            round_trips,
            gateway,
            refused,
            responsive,
            has_leader,
            is_leader,
            of_status,
            shards_held,
            lag,
            answers,
            shard_states,
            shard_keys,
            shard_bytes,
            shard_requests,
            snapshot_bytes,
            disk_usable,
            disk_free,
            disk_size,
            inodes_free,
            certificate_ends,
            cpu_seconds,
            memory,
            open_files,
        }
    }

    /// The shared flag that is set while the node is drained or shutting down. The node's status reports it.
    pub(super) fn is_draining(&self) -> Arc<AtomicBool> {
        self.vitals.is_draining.clone()
    }

    /// Counts a connection or call that was rejected for `reason`.
    pub fn refused(&self, reason: &'static str) {
        self.refused.get_or_create(&[("reason", reason)]).inc();
    }

    /// Records the earliest expiry of the node's certificates.
    pub fn certificate_ends(&self, ends: SystemTime) {
        let since = ends.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let ends_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        self.vitals.certificate_ends_ms.store(ends_ms, Ordering::Relaxed);
    }

    /// Returns all metrics as OpenMetrics text. `status` is `None` if the node is opening its stores or did not
    /// respond; the gauges that depend on it are then omitted.
    pub fn scrape(&self, status: Option<&Status>) -> String {
        let _alone = self.scraping.lock();
        self.read_status(status);
        for (shard, requests) in self.vitals.heat.in_all() {
            let counter = self.shard_requests.get_or_create_owned(&vec![("shard", shard.to_string())]);
            counter.inc_by(requests.saturating_sub(counter.get()));
        }
        self.read_system();
        self.read_snapshot_space(status);
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("writing to a string cannot fail");
        text
    }

    fn read_status(&self, status: Option<&Status>) {
        // A node without a status serves nothing. It reports no leader, so that a group of such nodes raises an alert.
        self.responsive.set(Some(yes(status.is_some())));
        self.has_leader.set(Some(yes(status.is_some_and(|status| status.leader != 0))));
        self.is_leader.set(Some(yes(status.is_some_and(|status| status.is(NodeRole::Leader)))));
        for ((_, _, value), level) in OF_STATUS.iter().zip(&self.of_status) {
            level.set(status.map(value));
        }
        // The config number is 0 unless the status includes the shards.
        let of_shard_group = status.filter(|status| status.config != 0);
        self.shards_held.set(of_shard_group.map(|status| status.shards.len() as f64));
        let all = [&self.lag, &self.answers, &self.shard_states, &self.shard_keys, &self.shard_bytes];
        all.into_iter().for_each(Family::clear);
        let Some(status) = status else { return };
        self.watch_gaps.inc_by(txn(status).watch_gaps.saturating_sub(self.watch_gaps.get()));
        self.round_trips.retain(&status.members);
        let others = status.members.iter().filter(|member| member.id != status.node_id);
        for member in others.filter(|_| status.is(NodeRole::Leader)) {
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

    /// Sets the two gauges that tell whether a snapshot would fit.
    fn read_snapshot_space(&self, status: Option<&Status>) {
        self.snapshot_bytes.clear();
        self.disk_usable.clear();
        let (Some(status), Ok(disk)) = (status, self.vitals.disk()) else { return };
        // A node that cannot identify its file system uses the ID of its data directory, which no other node has.
        let label = vec![("disk", format!("{:016x}", self.vitals.disk_id().unwrap_or(status.store)))];
        let usable =
            (disk.f_bavail * disk.f_frsize).saturating_sub(status.disk_reserve_bytes.unwrap_or_default());
        self.snapshot_bytes.get_or_create(&label).set(status.snapshot_bytes() as f64);
        self.disk_usable.get_or_create(&label).set(usable as f64);
    }

    /// Reads the gauges that come from the operating system, and omits those that are unavailable.
    fn read_system(&self) {
        let disk = self.vitals.disk().ok();
        self.disk_free.set(disk.as_ref().map(|disk| (disk.f_bavail * disk.f_frsize) as f64));
        self.disk_size.set(disk.as_ref().map(|disk| (disk.f_blocks * disk.f_frsize) as f64));
        self.inodes_free.set(disk.as_ref().map(|disk| disk.f_favail as f64));
        self.certificate_ends.set(Some(self.vitals.certificate_ends_ms.load(Ordering::Relaxed) as f64 / 1e3));
        let usage = cpu_and_memory();
        if let Some((ticks, _)) = usage {
            let seconds = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
            self.cpu_seconds.inc_by((seconds - self.cpu_seconds.get()).max(0.0));
        }
        self.memory.set(usage.map(|(_, pages)| (pages * rustix::param::page_size() as u64) as f64));
        self.open_files.set(fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64));
    }

    fn count_roles(&self, raft: &Raft) {
        let (leader, term) = (raft.leader(), raft.hard().term.0);
        let mut last = self.standing.lock();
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

/// Returns the CPU time in clock ticks and the resident memory in pages, as reported by Linux (`man 5 proc_pid_stat`).
fn cpu_and_memory() -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // Field 2 is the program name in parentheses and may contain any character, so parsing starts at field 3, after the
    // last closing parenthesis.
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

    fn leader_suspected(&self, _: NodeId, _: NodeId) {
        self.fast_failovers.inc();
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
                match TIMED.iter().position(|timed| *timed == operation) {
                    Some(place) if code == "ok" => {
                        count(self.succeeded[place].get_or_init(find));
                        self.vitals.served(time);
                    }
                    _ => count(&find()),
                }
            }
            Measured::LogSync => self.log_sync_seconds.observe(time.as_secs_f64()),
            Measured::Flush => self.flush_seconds.observe(time.as_secs_f64()),
            Measured::PeerRoundTrip { peer } => self.round_trips.observe(peer, time),
        }
    }

    fn served(&self, _: NodeId, shard: ShardId, _: &'static str) {
        self.vitals.served_for(shard);
    }

    fn gateway_request(
        &self,
        _: NodeId,
        operation: &'static str,
        code: &'static str,
        latency: Option<Duration>,
    ) {
        self.gateway.count(operation, code, latency);
    }

    fn gateway_watches(&self, _: NodeId, change: i64) {
        self.gateway.watches.inc_by(change);
    }

    fn describe(&self, status: &mut Status) {
        status.process = Some(self.vitals.now());
        let (of_late, totals) = (self.vitals.of_late(), self.vitals.heat.in_all());
        for shard in status.shards.iter_mut().filter(|shard| ShardState::is_served(&shard.state)) {
            shard.requests = of_late.get(&ShardId(shard.shard)).copied().unwrap_or_default();
            shard.requests_total = totals.get(&ShardId(shard.shard)).copied().unwrap_or_default();
        }
    }
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
