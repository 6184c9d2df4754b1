//! The timeouts and limits of a replica. Each name includes its unit.

use std::time::Duration;

/// The default of [`Options::log_bytes_max`].
const LOG_BYTES_MAX: usize = 64 << 20;

/// The timeouts and limits of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The leader's heartbeat interval.
    pub heartbeat_ms: u64,
    /// The inclusive range from which the election timeout is sampled each time it is reset.
    pub election_timeout_ms: (u64, u64),
    /// The maximum delay between a change to the applied state and its flush.
    pub apply_flush_ms: u64,
    /// The applied state is flushed once this many bytes are unflushed. At twice this size, the replica stops applying
    /// entries until the flush completes.
    pub apply_overlay_bytes_max: usize,
    /// Above this many bytes the log in memory is compacted.
    pub log_bytes_max: usize,
    /// The limit that [`Self::tuned`] sets in place of the default `log_bytes_max`, which is too large for a small disk.
    pub default_log_bytes_max: usize,
    /// The capacity of the driver's event queue.
    pub inbox_capacity: usize,
    /// The maximum number of events that the driver processes before it checks its disk and timers again.
    pub inbox_batch_max: usize,
    /// The maximum number of confirmed reads that wait for the state to reach their index, and separately of reads that
    /// wait for their clients to consume earlier replies. Further reads are rejected.
    pub reads_max: usize,
    /// The maximum number of concurrent client streams. Further streams are rejected.
    pub client_streams_max: usize,
    /// The capacity of the message queue to each peer. Further messages are dropped.
    pub peer_queue_capacity: usize,
    /// The stream to a peer is reopened if the peer has not responded to any request for this long.
    pub peer_silence_ms: u64,
    /// The timeout of one connection attempt.
    pub connect_timeout_ms: u64,
    /// The backoff between connection attempts grows from the first value to the second, with jitter.
    pub reconnect_backoff_ms: (u64, u64),
    /// The maximum size of the pairs in one snapshot chunk, in bytes.
    pub snapshot_chunk_bytes_max: usize,
    /// A snapshot stream is aborted after making no progress for this long.
    pub snapshot_silence_ms: u64,
    /// After a snapshot stream has failed, the sender keeps the snapshot, and the receiver its part, for this long.
    pub snapshot_hold_ms: u64,
    /// Once its state holds this many bytes of keys and values, the leader rejects put, append and compare-and-set. 0
    /// means no limit. Commands of a custom application state machine are not limited.
    pub quota_bytes: u64,
    /// The interval between consistency checks of the replicas. 0 means on demand only.
    pub compare_every_ms: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat_ms: 50,
            election_timeout_ms: (300, 600),
            apply_flush_ms: 200,
            apply_overlay_bytes_max: 4 << 20,
            log_bytes_max: LOG_BYTES_MAX,
            default_log_bytes_max: LOG_BYTES_MAX,
            inbox_capacity: 4096,
            inbox_batch_max: 512,
            reads_max: 16 << 10,
            client_streams_max: 4096,
            peer_queue_capacity: 1024,
            peer_silence_ms: 2_000,
            connect_timeout_ms: 1_000,
            reconnect_backoff_ms: (50, 1_000),
            snapshot_chunk_bytes_max: 512 << 10,
            snapshot_silence_ms: 10_000,
            snapshot_hold_ms: 60_000,
            quota_bytes: 0,
            compare_every_ms: 0,
        }
    }
}

/// The options that can change at runtime. Each field corresponds to the field of the same name in [`Options`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each is described at the option of its name")]
pub struct Tuning {
    pub heartbeat_ms: u64,
    pub election_timeout_ms: (u64, u64),
    pub apply_flush_ms: u64,
    pub log_bytes_max: usize,
}

impl Options {
    /// The options that may change while the replica runs.
    pub fn tuning(&self) -> Tuning {
        let Self { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max, .. } = *self;
        Tuning { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max }
    }

    /// The same options with another tuning.
    pub fn tuned(&self, tuning: Tuning) -> Self {
        let Tuning { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max } = tuning;
        let log_bytes_max =
            if log_bytes_max == LOG_BYTES_MAX { self.default_log_bytes_max } else { log_bytes_max };
        Self { heartbeat_ms, election_timeout_ms, apply_flush_ms, log_bytes_max, ..self.clone() }
    }

    /// Returns an error message if an option is out of range or conflicts with another.
    pub fn check(&self) -> Result<(), String> {
        let (low, high) = self.election_timeout_ms;
        if low > high {
            return Err(format!("election_timeout_ms: the minimum {low} exceeds the maximum {high}"));
        }
        if self.heartbeat_ms == 0 || 2 * self.heartbeat_ms > low {
            return Err(format!(
                "heartbeat_ms: {} must be at least 1 and at most half the shortest election timeout, {low}",
                self.heartbeat_ms
            ));
        }
        let bounds = [
            ("inbox_capacity", self.inbox_capacity),
            ("inbox_batch_max", self.inbox_batch_max),
            ("reads_max", self.reads_max),
            ("client_streams_max", self.client_streams_max),
            ("peer_queue_capacity", self.peer_queue_capacity),
            ("snapshot_chunk_bytes_max", self.snapshot_chunk_bytes_max),
        ];
        match bounds.iter().find(|(_, bound)| *bound == 0) {
            Some((name, _)) => Err(format!("{name}: must be at least 1")),
            None => Ok(()),
        }
    }
}

/// Milliseconds as a duration.
pub(crate) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}
