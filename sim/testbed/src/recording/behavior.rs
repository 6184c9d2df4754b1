//! What a run shows about its programs. A campaign fits its later plans to that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::plan::NodeId;

/// Something that a node must do for some kinds of fault to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Activity {
    Write,
    Sync,
    Datagram,
    Lookup,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Behavior {
    pub activities: BTreeSet<(NodeId, Activity)>,
    pub timeout_seconds: BTreeSet<u64>,
    /// The durations of the workload commands that have succeeded.
    pub commands_us: Vec<u64>,
    /// The number of system calls since the start-up.
    pub calls: u64,
    /// If the plan has an outage, the calls that each of its seconds has cost, including the wait for retries after it.
    pub calls_per_outage_second: Option<u64>,
}
