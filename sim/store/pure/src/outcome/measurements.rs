//! The measurements of a run, from which a sweep computes its metrics.

use std::ops::Range;
use std::time::Duration;

/// Counts of the network and the disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The messages that nodes and clients have sent.
    pub messages: u64,
    /// The total size of those messages.
    pub bytes: u64,
    /// The synced writes of all nodes.
    pub fsyncs: u64,
}

/// What has happened in the measured period.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Measurements {
    /// The length of the period.
    pub duration: Duration,
    /// The latencies of the operations that were acknowledged in the period, in ascending order.
    pub latencies: Vec<Duration>,
    /// The operations that ended without an acknowledgement.
    pub failed: u64,
    /// The longest time for which clients waited and none got an acknowledgement.
    pub longest_outage: Duration,
    /// The total time in which some group had no running leader.
    pub leaderless: Duration,
    /// The terms in which a node stood for election.
    pub elections: u64,
    /// The terms in which a node won.
    pub leader_changes: u64,
    /// The use of the network and the disks.
    pub traffic: Traffic,
    /// The time since the start of the run at which every group had had a leader, and any client an acknowledgement.
    pub ready_at: Duration,
    /// The most operations that one client has started, also before the period.
    pub most_started: u64,
    /// Whether the longest outage, the longest operation, a failover or a time without a leader still lasted at the end of the period.
    pub is_censored: bool,
    /// The time since the start of the run at which the period began.
    pub start: Duration,
    /// The operations that ended in the period, and those that were in flight at its end.
    pub operations: Vec<MeasuredOperation>,
    /// The failovers up to the end of the period, also those before its start. One that still lasted ends with the period.
    pub failovers: Vec<Range<Duration>>,
}

/// An operation of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeasuredOperation {
    /// Its start. For an open-loop client, this is the intended start.
    pub started: Duration,
    /// Its end, or that of the period.
    pub ended: Duration,
    /// Whether it is a get.
    pub is_read: bool,
    /// How it has ended, or `None` if it was still in flight.
    pub ending: Option<Ending>,
}

impl MeasuredOperation {
    /// An operation that has lasted for `time`.
    pub fn new(time: Range<Duration>, is_read: bool, ending: Option<Ending>) -> Self {
        Self { started: time.start, ended: time.end, is_read, ending }
    }
}

/// How an operation has ended. A client that crashes abandons it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Acknowledged,
    Failed,
    Abandoned,
}
