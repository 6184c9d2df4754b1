//! The outcome of a run.

mod measurements;

use std::collections::BTreeMap;

use eraft_testbed_core::RunResult;
pub use eraft_testbed_core::verdict::{Hit, Verdict};
pub use measurements::{Ending, MeasuredOperation, Measurements, Traffic};

use crate::coverage::Coverage;
pub use crate::oracles::Violation;
use eraft_testbed_core::digest::{Checkpoint, Trail};
use eraft_testbed_core::trace::Record;

/// The results of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// The verdict.
    pub verdict: Verdict,
    /// Why it is not a pass.
    pub violation: Option<Violation>,
    /// The digest of all events.
    pub digest: u64,
    /// How many events.
    pub records: u64,
    /// Intermediate digests.
    pub checkpoints: Vec<Checkpoint>,
    /// Two bytes of the digest after each event.
    pub trail: Trail,
    /// The last events.
    pub trace_tail: Vec<Record>,
    /// The clients' history, as JSON Lines.
    pub history: Vec<u8>,
    /// Simulated time, in seconds.
    pub sim_seconds: f64,
    /// Real time, in seconds.
    pub wall_seconds: f64,
    /// CPU time in seconds, which excludes other load on the machine.
    pub core_seconds: f64,
    /// Client operations that were begun.
    pub operations: u64,
    /// Faults delivered, by id of their kind.
    pub faults: BTreeMap<String, u64>,
    /// How often each buggify point fired.
    pub buggify: BTreeMap<String, u64>,
    /// The number of checks that each oracle made.
    pub judged: BTreeMap<String, u64>,
    /// From the end of the faults to a leader that the healthy majority follows, in milliseconds.
    pub leader_after_ms: Option<u64>,
    /// States of the protocol that it reached.
    pub coverage: Coverage,
    /// Whether the run went through all its phases. A violation of such a run was found by the end-of-run checks.
    pub is_complete: bool,
    /// Shards that arrived at another group.
    pub migrations: u64,
    /// The faults that fired, in order.
    pub hits: Vec<Hit>,
    /// The measurements, if they were requested and the run has reached the end of its measured period.
    pub measurements: Option<Measurements>,
}

impl Outcome {
    /// Whether the planned fault with this ID has fired.
    pub fn has_fired(&self, fault: &str) -> bool {
        self.hits.iter().any(|hit| hit.fault == fault)
    }
}

impl RunResult for Outcome {
    fn verdict(&self) -> Verdict {
        self.verdict
    }

    fn violation(&self) -> Option<&eraft_testbed_core::verdict::Violation> {
        self.violation.as_deref()
    }

    fn digest(&self) -> u64 {
        self.digest
    }
}
