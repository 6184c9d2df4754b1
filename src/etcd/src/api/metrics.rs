//! The metrics that etcd's standard alerts and dashboard use, followed by the node's own.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::{Api, ROUTES};
use crate::error::Result;
use crate::member::Member;
use eraft_node::replica::PeerTraffic;

/// The node's metrics that also appear under etcd's names.
const ALIASES: [(&str, &str); 5] = [
    ("eraft_log_sync_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    ("eraft_store_flush_seconds", "etcd_disk_backend_commit_duration_seconds"),
    ("eraft_peer_round_trip_time_seconds", "etcd_network_peer_round_trip_time_seconds"),
    ("eraft_client_received_bytes_total", "etcd_network_client_grpc_received_bytes_total"),
    ("eraft_client_sent_bytes_total", "etcd_network_client_grpc_sent_bytes_total"),
];

/// Prometheus's default buckets, in seconds.
const BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The calls of one method.
#[derive(Default)]
pub struct CallCounts(Mutex<Counts>);

#[derive(Clone, Default)]
struct Counts {
    started: u64,
    by_code: BTreeMap<i32, u64>,
    /// The calls that have ended within each of [`BUCKETS`].
    within: [u64; BUCKETS.len()],
    seconds: f64,
}

/// A call in progress. One that is dropped, because its client has left, counts as cancelled.
pub struct Counted {
    counts: Arc<CallCounts>,
    /// `None` unless the call is timed.
    started: Option<Instant>,
    code: Code,
}

impl CallCounts {
    pub fn start(self: &Arc<Self>, is_timed: bool) -> Counted {
        self.0.lock().started += 1;
        Counted { counts: self.clone(), started: is_timed.then(Instant::now), code: Code::Cancelled }
    }
}

impl Counted {
    pub fn end(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        *counts.by_code.entry(self.code.into()).or_default() += 1;
        let Some(started) = self.started else { return };
        let seconds = started.elapsed().as_secs_f64();
        counts.seconds += seconds;
        for (count, bound) in counts.within.iter_mut().zip(BUCKETS) {
            *count += u64::from(seconds <= bound);
        }
    }
}

/// Text in Prometheus's format. etcd has gauges whose names end with `_total`, and scrapers need its exact names and label order.
#[derive(Default)]
struct Page {
    text: String,
    family: &'static str,
}

impl Page {
    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Self {
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        self.family = name;
        self
    }

    /// `suffix` follows the family's name, and includes the labels.
    fn sample(&mut self, suffix: impl Display, value: impl Display) {
        let _ = writeln!(self.text, "{}{suffix} {value}", self.family);
    }

    fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "gauge", help).sample("", value);
    }

    fn counter(&mut self, name: &'static str, help: &str, value: u64) {
        self.family(name, "counter", help).sample("", value);
    }
}

pub async fn page(api: &Api) -> String {
    let mut page = Page::default();
    add_member(&mut page, &api.member).await;
    add_peers(&mut page, &api.member);
    add_calls(&mut page, api);
    let of_node = api.node_metrics.plain_metrics().await;
    for (own, alias) in ALIASES {
        let is_of_family =
            |line: &&str| line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").starts_with(own);
        for line in of_node.lines().filter(is_of_family) {
            let _ = writeln!(page.text, "{}", with_etcds_peer_label(line).replacen(own, alias, 1));
        }
    }
    page.text + &of_node
}

/// Replaces `peer="n10"` with `To="a"`, which is the ID as etcdctl prints it.
fn with_etcds_peer_label(line: &str) -> String {
    let replaced = line.split_once("peer=\"n").and_then(|(before, rest)| {
        let (id, after) = rest.split_once('"')?;
        Some(format!("{before}To=\"{:x}\"{after}", id.parse::<u64>().ok()?))
    });
    replaced.unwrap_or_else(|| line.to_owned())
}

async fn add_member(page: &mut Page, member: &Member) {
    let patience = member.config.election_timeout;
    let meta = timeout(patience, member.meta()).await.ok().and_then(Result::ok).unwrap_or_default();
    let status = timeout(patience, member.status()).await.ok().and_then(Result::ok).unwrap_or_default();
    let local = &member.local;
    let leader = local.leadership().leader;
    page.gauge("etcd_server_has_leader", "Whether this member knows a leader.", u8::from(leader.is_some()));
    let leads = leader == Some(member.id);
    page.gauge("etcd_server_is_leader", "Whether this member is the leader.", u8::from(leads));
    let leaders = local.leader_changes.load(Relaxed);
    page.counter("etcd_server_leader_changes_seen_total", "Leaders that this member has seen.", leaders);
    page.gauge("etcd_server_proposals_committed_total", "The commit index.", status.commit);
    page.gauge("etcd_server_proposals_applied_total", "The applied index.", status.applied);
    let pending = local.waiting.lock().len();
    page.gauge("etcd_server_proposals_pending", "Writes that wait for their result.", pending);
    let failed = member.failed_writes.load(Relaxed);
    page.counter("etcd_server_proposals_failed_total", "Writes that got no result.", failed);
    let quota = member.config.quota_bytes;
    page.gauge("etcd_server_quota_backend_bytes", "The quota; 0 if there is none.", quota);
    for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
        page.gauge(name, "The size that counts towards the quota.", status.bytes);
    }
    page.gauge("etcd_debugging_mvcc_current_revision", "The current revision.", meta.revision);
    page.gauge("etcd_debugging_mvcc_compact_revision", "The last compaction's revision.", meta.floor.max(0));
    page.gauge("process_max_fds", "The open file limit.", rlimit::Resource::NOFILE.get_soft().unwrap_or(0));
    let (streams, watches) = local.watches.lock().counts();
    page.gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", streams);
    page.gauge("etcd_debugging_mvcc_watcher_total", "Watches on those streams.", watches);
}

fn add_peers(page: &mut Page, member: &Member) {
    let peers = member.handle.peer_traffic();
    let mut add = |name, help, label, value: fn(&PeerTraffic) -> u64| {
        page.family(name, "counter", help);
        for (peer, traffic) in &peers {
            page.sample(format_args!("{{{label}=\"{:x}\"}}", peer.0), value(traffic));
        }
    };
    add("etcd_network_peer_sent_bytes_total", "Bytes of Raft messages.", "To", |it| it.sent_bytes);
    add("etcd_network_peer_received_bytes_total", "Bytes of Raft messages.", "From", |it| it.received_bytes);
    add("etcd_network_peer_sent_failures_total", "Failed and broken streams.", "To", |it| it.failures);
}

fn labels_of(route: &str) -> String {
    let (service, method) = route.split_once('/').unwrap_or_default();
    let kind = match (service, method) {
        ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
        (_, "Snapshot" | "Observe" | "Watch") => "server_stream",
        _ => "unary",
    };
    format!(r#"grpc_method="{method}",grpc_service="{service}",grpc_type="{kind}""#)
}

fn add_calls(page: &mut Page, api: &Api) {
    let counts = api.calls.iter().map(|counts| counts.0.lock().clone());
    let mut methods: Vec<_> = ROUTES.iter().map(|route| labels_of(route.name)).zip(counts).collect();
    page.family("grpc_server_started_total", "counter", "Calls by gRPC and through the JSON gateway.");
    for (labels, counts) in &methods {
        page.sample(format_args!("{{{labels}}}"), counts.started);
    }
    page.family("grpc_server_handled_total", "counter", "Calls that have ended.");
    for (labels, counts) in &mut methods {
        // The dashboard's queries for open streams and for failures have no data without these series.
        for code in [Code::Ok, Code::Unavailable] {
            counts.by_code.entry(code.into()).or_default();
        }
        for (code, count) in &counts.by_code {
            let code = match Code::from_i32(*code) {
                Code::Ok => "OK".to_owned(),
                Code::Cancelled => "Canceled".to_owned(),
                other => format!("{other:?}"),
            };
            page.sample(format_args!("{{grpc_code=\"{code}\",{labels}}}"), count);
        }
    }
    if !api.has_latency_metrics {
        return;
    }
    page.family("grpc_server_handling_seconds", "histogram", "The duration of calls.");
    for (labels, counts) in &methods {
        let ended: u64 = counts.by_code.values().sum();
        for (bound, count) in BUCKETS.iter().zip(counts.within) {
            page.sample(format_args!("_bucket{{{labels},le=\"{bound}\"}}"), count);
        }
        page.sample(format_args!("_bucket{{{labels},le=\"+Inf\"}}"), ended);
        page.sample(format_args!("_sum{{{labels}}}"), counts.seconds);
        page.sample(format_args!("_count{{{labels}}}"), ended);
    }
}
