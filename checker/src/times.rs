//! Describes a history that was ordered by time: its allowance for clock error, and the file of each process.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_checker::Verdict;
use eraft_checker::internal::merge::{Merged, Origin};

/// How a history was ordered by time.
#[derive(Debug)]
pub struct Ordered {
    pub files: Vec<String>,
    pub clock_error: Duration,
    /// The origin of each process that the report cites.
    pub origins: BTreeMap<u64, Origin>,
}

impl Ordered {
    pub fn new(merged: &Merged, files: Vec<String>, clock_error: Duration, cited: Vec<u64>) -> Ordered {
        let origin = |process| Some((process, merged.origin(process)?.clone()));
        Ordered { files, clock_error, origins: cited.into_iter().filter_map(origin).collect() }
    }

    /// The assumption about clocks on which `verdict` rests.
    pub fn assumption(&self, verdict: Verdict) -> String {
        let error = self.clock_error;
        match (verdict, error.is_zero()) {
            (_, true) => "ordered by time, with no allowance for clock error".to_owned(),
            (Verdict::Linearizable, false) => format!(
                "ordered by time, with an allowance of {error:?} for clock error, which can hide reads that are stale by that much"
            ),
            (_, false) => format!("ordered by time, with an allowance of {error:?} for clock error"),
        }
    }

    /// The file of an operation that `process` invoked at `line`, as a suffix for its description.
    pub fn place(&self, process: u64, line: usize) -> String {
        match self.origins.get(&process) {
            None => String::new(),
            Some(origin) if origin.process == process => format!(" at {}:{line}", origin.file),
            Some(origin) => format!(" at {}:{line}, where it is process {}", origin.file, origin.process),
        }
    }

    /// A sentence for each cited process that names its file.
    pub fn legend(&self) -> impl Iterator<Item = String> {
        self.origins.iter().map(|(process, origin)| match origin.process {
            own if own == *process => format!("process {process} is in {}", origin.file),
            own => format!("process {process} is process {own} in {}", origin.file),
        })
    }
}
