//! Derives the time bounds of the availability oracles from a run's settings.
//!
//! Every bound assumes the maximum latency for each message and each disk write, so a correct node cannot exceed it by
//! chance. If the settings alone could cause an outage, the oracles do not apply.

use std::time::Duration;

use eraft_node::replica::Options;
use eraft_sim_plan::schedule::{Configuration, DEATH_NOTICE_MS_MAX};

/// The maximum latency of the network and of a disk is the minimum plus this multiple of the jitter.
const JITTER_FACTOR: u64 = 10;
/// Covers the resolution of timers, and the transfer time of a write.
const SLACK_MS: u64 = 2;
/// A log write may queue behind the previous log write, a flush and the removal of a store.
const QUEUED_WRITES: u32 = 4;
/// The size of an entry or a reply without its value, at most.
const OVERHEAD_BYTES: u64 = 256;
/// The longest attempt of a workload client, and its longest backoff.
const ATTEMPT_MS_MAX: u64 = 1_000;
const BACKOFF_MS_MAX: u64 = 250;
/// The time that a gateway loses on a node that does not respond.
pub(super) const GATEWAY_DETOUR: Duration = Duration::from_millis(ATTEMPT_MS_MAX + BACKOFF_MS_MAX);
/// A session table of this size never fills up in a run.
const AMPLE_SESSIONS: u64 = 1_000;
/// A failover may take this many heartbeat intervals for the candidates' turns, and this many rounds for a restart, new
/// connections, a split vote, the election and the first commit.
const FAILOVER_HEARTBEATS: u32 = 4;
const FAILOVER_ROUNDS: u32 = 10;

/// The time bounds of one run.
#[derive(Clone, Debug)]
pub(super) struct Bounds {
    /// Whether heartbeats always arrive in time between nodes that no fault affects.
    pub is_timely: bool,
    /// The longest interval between two heartbeat replies of a connected follower.
    pub reply_gap: Duration,
    /// A node may reopen a stream because of an earlier fault until replies have arrived regularly for this long.
    pub settling: Duration,
    /// The time in which two healthy nodes reconnect and their streams settle.
    pub reconnect: Duration,
    /// The time in which a follower receives, persists and acknowledges one AppendEntries request.
    pub round: Duration,
    /// The time for which installing a snapshot may block a node's event loop.
    pub install: Duration,
    /// The time after which a leader has abandoned a leadership transfer.
    pub transfer: Duration,
    /// The time for which no election timer of a connected follower or its leader can expire, even if all messages are
    /// lost from now on.
    pub patience: Duration,
    /// The time in which a healthy group replaces a killed leader. `None` if an election timeout could be as fast.
    pub failover: Option<Duration>,
    /// The longest pause between two attempts to connect to a peer.
    pub backoff: Duration,
    /// The time in which a leader serves an operation. `None` if it may shed load or reject sessions.
    pub operation: Option<Duration>,
    /// The time that a client loses on a node that does not respond.
    pub detour: Duration,
    /// The deadline of an operation.
    pub deadline: Duration,
}

impl Bounds {
    pub(super) fn new(configuration: &Configuration) -> Self {
        let Configuration { cluster, workload, network, disk, .. } = configuration;
        let ms = Duration::from_millis;
        let latency = ms(network.latency_ms + JITTER_FACTOR * network.jitter_ms + SLACK_MS);
        let write = ms(disk.latency_ms + JITTER_FACTOR * disk.jitter_ms + SLACK_MS);
        let (election, silence) = (ms(cluster.election_timeout_ms), ms(cluster.peer_silence_ms));
        let reply_gap = ms(cluster.heartbeat_ms) + 2 * latency;
        let round = 2 * latency + QUEUED_WRITES * write;

        // Each operation in flight may have an abandoned attempt in the log as well, and each shard a migration step.
        let (shards, migrating_keys) =
            if cluster.groups > 0 { (cluster.shards, workload.keys) } else { (0, 0) };
        let entries = 2 * workload.clients * workload.pipeline + shards;
        let entry_bytes = workload.value_bytes + OVERHEAD_BYTES;
        let backlog_bytes = (entries + migrating_keys) * entry_bytes;
        let is_timely = [network.loss, network.duplicate, network.reorder] == [0.0; 3]
            && reply_gap + write < election.min(silence / 2)
            && backlog_bytes <= network.buffer_bytes;

        // A write may find its session expired, open another one, and be sent again.
        let per_round = cluster.append_entries_max.min(cluster.append_bytes_max / entry_bytes).max(1);
        let rounds = u32::try_from(entries.div_ceil(per_round) + 1).unwrap_or(u32::MAX);
        let request = 2 * latency + round * rounds;
        let attempt = ms((workload.deadline_ms / 3).min(ATTEMPT_MS_MAX));
        let has_headroom = entries < cluster.uncommitted_entries_max
            && backlog_bytes < cluster.uncommitted_bytes_max.min(cluster.apply_overlay_bytes_max)
            && cluster.sessions_max >= AMPLE_SESSIONS
            && cluster.quota_bytes == 0
            && cluster.spares == 0
            && request < attempt;

        // Each side may wait for its silence timer, a connection attempt and its backoff, one side after the other.
        let options = Options::default();
        let redial = ms(options.connect_timeout_ms + 2 * options.reconnect_backoff_ms.1);
        let patience = election.saturating_sub(reply_gap + write);
        let failover = ms(DEATH_NOTICE_MS_MAX)
            + FAILOVER_HEARTBEATS * ms(cluster.heartbeat_ms)
            + FAILOVER_ROUNDS * round;
        Self {
            is_timely,
            reply_gap,
            settling: 2 * silence,
            reconnect: 2 * (2 * silence + redial) + 2 * silence,
            round,
            install: 2 * QUEUED_WRITES * write,
            transfer: 4 * election,
            patience,
            failover: (failover < patience).then_some(failover),
            backoff: ms(options.reconnect_backoff_ms.1),
            operation: has_headroom.then(|| 3 * request),
            detour: attempt + ms(BACKOFF_MS_MAX),
            deadline: ms(workload.deadline_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::plan;
    use super::*;

    #[test]
    fn bounds_do_not_apply_if_the_settings_can_cause_an_outage() {
        let bounds = |text: &str| Bounds::new(&plan(text).configuration);
        assert!(bounds("").is_timely && bounds("").operation.is_some());
        assert!(!bounds("[network]\nloss = 0.01").is_timely);
        assert!(!bounds("[network]\njitter_ms = 20").is_timely);
        assert_eq!(bounds("[cluster]\nuncommitted_entries_max = 2").operation, None);
        assert_eq!(bounds("[workload]\ndeadline_ms = 300").operation, None);
    }
}
