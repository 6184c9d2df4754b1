//! The settings that a composed run adds for its entries.

use crate::scenario::fault::{Need, Requirement};

impl Requirement {
    /// The settings of the smallest cluster that meets it.
    pub(super) fn settings(self) -> &'static str {
        match self {
            Self::ShardGroups => {
                "cluster = { ctrlers = { choices = [1, 1, 1, 1, 1, 3] }, groups = { choices = [2, 2, 3] }, joined = 2, shards = [1, 3] }"
            }
            // All nodes recover, so one address is enough.
            Self::SpareNodes => "cluster.spares = 2\nworkload.addresses = { choices = [1, 9] }",
            Self::FixedMembership | Self::StandaloneGroup => "",
        }
    }
}

impl Need {
    /// The settings that meet it.
    pub(super) fn settings(self, has_shards: bool) -> &'static str {
        match self {
            Self::With(_) => "",
            // Groups of one node are cheap, and have each other as peers.
            Self::Peers if has_shards => "cluster.nodes = { choices = [1, 1, 2] }",
            Self::Peers => "cluster.nodes = { choices = [2, 3, 3, 3] }",
            Self::Followers if has_shards => "cluster = { nodes = 3, groups = 2 }",
            Self::Followers => "cluster.nodes = { choices = [3, 3, 3, 3, 5] }",
            Self::LargeState => {
                "cluster = { log_bytes_max = 4000, snapshot_chunk_bytes = { choices = [2000, 65536] }, apply_flush_ms = 5 }
                 workload = { operations = 70, keys = [12, 20], value_bytes = 2000, think_ms = [10, 30], pipeline = 1 }"
            }
            // The bounds of `availability.progress` allow for delays, but not for lowered limits or expired sessions.
            Self::LongTimeouts => {
                "[cluster]
                 election_timeout_ms = [300, 500]
                 heartbeat_ms = 150
                 peer_silence_ms = 2000
                 apply_flush_ms = [200, 2000]
                 apply_overlay_bytes_max = 8388608
                 append_entries_max = 1024
                 append_bytes_max = 1048576
                 appends_in_flight_max = 64
                 uncommitted_bytes_max = 67108864
                 uncommitted_entries_max = 1000
                 session_idle_ms = 3600000
                 [workload]
                 operations = 10
                 think_ms = [100, 400]
                 [network]
                 buffer_bytes = 1048576
                 [buggify]
                 points = []"
            }
            Self::SlowElections => "phases.leader_timeouts = 40",
            Self::Standby => {
                "cluster = { joined = 1, shards = 4 }
                 workload = { keys = 8, think_ms = [200, 400], pipeline = 1 }
                 phases.safety_ms = [5000, 7000]
                 random_faults.mean_interval_ms = [800, 3000]"
            }
        }
    }
}
