//! What a command asks of a run.

use std::path::PathBuf;

use eraft_testbed_core::Case;
use serde::{Deserialize, Serialize};

use crate::description::config::Config;
use crate::plan::Plan;

/// What a worker gets for a run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub case: Case<Plan>,
    pub attachment: Attachment,
    /// Whether the worker should keep a snapshot from the end of the start-up.
    pub wants_snapshot: bool,
}

/// What an engine gets for a run.
#[derive(Clone, Copy)]
pub(crate) struct Job<'a> {
    pub config: &'a Config,
    #[cfg_attr(
        not(feature = "tokio"),
        expect(dead_code, reason = "only the simulated kernel serves such requests")
    )]
    pub request: &'a Request,
    /// The case with which the run begins: that of its [start-up](crate::generation::start_up), or else the requested one.
    pub first: &'a Case<Plan>,
}

/// The additional result that a run returns in its outcome.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Attachment {
    None,
    Coverage,
    /// The trace and the coverage.
    Trace,
    /// The trace. The output of the tested code is printed with its hosts, and perhaps its system calls.
    Replay {
        strace: bool,
        /// The file that gets the packets.
        pcap: Option<PathBuf>,
    },
    /// The files of a host, or the output of a command.
    Inspection(Inspection),
    /// The HTML page of the run.
    Timeline {
        /// The commands that reproduce the run.
        again: Vec<String>,
        /// What other runs have shown about the cause of its failure.
        advice: Option<String>,
    },
    /// The [prepared](super::prepared) files. The output of their commands may be printed.
    Preparation {
        is_shown: bool,
    },
}

/// Where and when a run is inspected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inspection {
    /// The position of the node in the plan.
    pub host: usize,
    /// The time in nanoseconds, unless it is the end of the run.
    pub at: Option<u64>,
    /// The command to run. Without one, the files below `path` are saved.
    pub command: Option<String>,
    /// The default is `/data`, or else the working directory of a container.
    pub path: Option<PathBuf>,
}
