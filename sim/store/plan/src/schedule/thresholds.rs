//! The timeouts and size limits of a run. Some harm begins only beyond one of them, so durations and sizes are drawn around them.

use std::ops::RangeInclusive;

use eraft_base::limits::Limit;

use super::Configuration;

/// The time for which a leader waits for a coordinator, unless the run lowers it.
const LOCK_PATIENCE_MS: u64 = 2_000;
/// Every fault exceeds a shorter timeout, and a dense run cannot outlast a longer one.
const TIMEOUTS_MS: RangeInclusive<u64> = 40..=2_000;
/// A dense run cannot afford many values above a larger limit.
const SIZE_LIMIT_MAX: u64 = 1_024;

impl Configuration {
    /// Returns a value below `threshold`, the threshold itself, and a value above it.
    pub fn around(threshold: u64) -> [u64; 3] {
        [threshold.div_ceil(2), threshold, 2 * threshold]
    }

    /// The timeouts of the nodes and clients that the run can exceed.
    pub fn timeouts_ms(&self) -> Vec<u64> {
        let Self { cluster, workload, buggify, .. } = self;
        let lowered = |limit: Limit| buggify.get(limit.id()).map(|value| *value as u64);
        let always = [
            cluster.election_timeout_ms,
            cluster.peer_silence_ms,
            cluster.apply_flush_ms,
            cluster.session_idle_ms,
            workload.deadline_ms,
            lowered(Limit::LockPatience).unwrap_or(LOCK_PATIENCE_MS),
        ];
        let if_lowered = [Limit::SnapshotHold, Limit::BackupHold].into_iter().filter_map(lowered);
        always.into_iter().chain(if_lowered).filter(|ms| TIMEOUTS_MS.contains(ms)).collect()
    }

    /// The size limits of the nodes that a single value of the run can exceed.
    pub fn reachable_size_limits(&self) -> Vec<u64> {
        let cluster = &self.cluster;
        let limits = [cluster.log_bytes_max, cluster.snapshot_chunk_bytes, cluster.apply_overlay_bytes_max];
        let writes_values = self.workload.clients > 0;
        limits.into_iter().filter(|bytes| writes_values && *bytes <= SIZE_LIMIT_MAX).collect()
    }
}
