//! What a run of a crash test reports beyond its verdict.

use std::collections::{BTreeMap, BTreeSet};

use eraft_testbed_os::stored::{Attention, Loss};
use serde::{Deserialize, Serialize};

#[cfg(feature = "programs")]
use crate::plan::crash::Crash;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CrashReport {
    /// Completes "the crash came after", as in "the command has exited".
    pub moment: String,
    /// The files and directories of which a sync would each have prevented some of the losses.
    pub unsynced: Vec<String>,
    /// The losses that the same files could still have after those syncs.
    pub remaining: Vec<Loss>,
    /// Whether a survey lacks states between the stores to a mapped file, which no crash point shows.
    pub is_partial: bool,
    /// Whether the check has looked at what the command had printed, or at its status.
    pub has_read_progress: bool,
    /// The number of crash points at which a survey's fault can strike, and the time of the last one in milliseconds.
    pub points: u64,
    pub last_ms: u64,
    /// The number of file operations. The stores through mappings before one crash point count as one.
    pub operations: u64,
    /// The point from which another survey must continue, if this one has listed as much as it may.
    pub next_point: Option<u64>,
    /// The time that the check has taken.
    pub check_ms: u64,
    /// The copies of real files that the command has changed, relative to `/data`.
    pub changed_copies: Vec<String>,
    /// The real files and directories that programs have missed in `/data`.
    pub missed_copies: BTreeSet<String>,
    /// The file that the command had truncated, and was still writing when the fault struck.
    pub rewritten: Option<String>,
    /// The files that the command had synced before the fault.
    pub synced: BTreeSet<String>,
    /// Whether the command has exited with status 0 after a disk error.
    pub has_ignored_error: bool,
    /// Whether a process was still running when the check began. The check may ask it instead of reading files.
    pub has_server: bool,
    pub attention: Attention,
    /// Whether the check has listed a directory, and some of the real files that listings have lacked.
    pub has_listed: bool,
    pub unlisted: String,
    /// The lengths of the files that the check has looked at.
    pub lengths: BTreeMap<String, usize>,
    /// The last lines that the command has printed, if the check has looked at its output.
    pub read_output: Option<Vec<String>>,
    /// In a survey, the start of that output.
    pub output: Vec<u8>,
    /// The last lines that the check has printed.
    pub check_output: Vec<String>,
}

/// One crash point in the attachment of a survey.
#[derive(Serialize, Deserialize)]
#[cfg(feature = "programs")]
pub(crate) struct Listed {
    pub crashes: Vec<Candidate>,
    /// The crashes that leave the disk of an earlier point, which the previous point could not leave. Another bug may cause them.
    pub recurring: Vec<Candidate>,
    /// Whether these and the crashes of earlier points leave every state that is possible here.
    pub is_complete: bool,
}

/// A crash that a test should try.
#[derive(Clone, Serialize, Deserialize)]
#[cfg(feature = "programs")]
pub(crate) struct Candidate {
    /// Equal for the crashes that leave the same disk.
    pub disk: u64,
    /// Equal for the crashes before which the command has printed the same, and has ended or not.
    pub progress: u64,
    pub crash: Crash,
}

/// The disk and the progress of each crash so far.
#[cfg(feature = "programs")]
#[derive(Default)]
pub(crate) struct SeenStates(BTreeSet<(u64, u64)>);

#[cfg(feature = "programs")]
impl SeenStates {
    /// Drops the crashes whose check would see the same as an earlier one.
    pub fn keep_new(&mut self, crashes: &mut Vec<Candidate>) {
        crashes.retain(|crash| self.0.insert((crash.disk, crash.progress)));
    }
}
