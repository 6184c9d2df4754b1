//! Says what a history's times mean for its verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_checker::Verdict;
use eraft_checker::internal::merge::{Merged, Origin};

/// Finds the events whose time is earlier than that of a previous event.
#[derive(Default)]
pub struct Backwards {
    /// The line and the time of the latest event so far.
    latest: (usize, u64),
    /// The description of the first step backwards.
    first: Option<String>,
}

impl Backwards {
    /// Adds the next event. Returns true if it is the first whose time runs backwards.
    pub fn add(&mut self, line: usize, time_ns: u64) -> bool {
        let (latest_line, latest_ns) = self.latest;
        if time_ns >= latest_ns {
            self.latest = (line, time_ns);
            return false;
        }
        if self.first.is_some() {
            return false;
        }
        let step = Duration::from_nanos(latest_ns - time_ns);
        self.first =
            Some(format!("the times run backwards: line {line} is {step:?} earlier than line {latest_line}"));
        true
    }

    /// The warning, if any time ran backwards. `verdict` is `None` while the check is still running.
    pub fn warning(&self, verdict: Option<Verdict>, depends_on_real_time: bool) -> Option<String> {
        let first = self.first.as_ref()?;
        if !depends_on_real_time {
            return Some(format!(
                "{first}. The verdict does not depend on the order of different processes' lines"
            ));
        }
        let consequence = match verdict {
            Some(Verdict::Linearizable) => "this pass can hide a stale read",
            Some(Verdict::Violation) => "this violation can be a false alarm",
            Some(Verdict::Undecided) | None => {
                "a pass can hide a stale read, and a violation can be a false alarm"
            }
        };
        Some(format!(
            "{first}. The check uses the order of the lines, so if that is not the order in which the events happened, \
             {consequence}. If the file joins logs that share a clock, check it with --order-by-time"
        ))
    }
}

/// The warning for an allowance that covers the whole history, as it does if the times are in another unit than nanoseconds.
pub fn excessive_allowance(length: Duration, clock_error: Duration) -> Option<String> {
    (!clock_error.is_zero() && clock_error >= length).then(|| {
        format!(
            "the whole history lasts {length:?}, which is within --clock-error, so the times order nothing and any stale \
             read can pass. Times must be in nanoseconds; convert them if they are in another unit"
        )
    })
}

/// How a history was ordered by time.
#[derive(Debug)]
pub struct Ordered {
    pub files: Vec<String>,
    pub clock_error: Duration,
    /// The origin of each process that the report cites.
    pub origins: BTreeMap<u64, Origin>,
}

impl Ordered {
    pub fn new(merged: &Merged, files: &[String], clock_error: Duration, cited: Vec<u64>) -> Ordered {
        let origin = |process| Some((process, merged.origin(process)?.clone()));
        Ordered {
            files: files.to_vec(),
            clock_error,
            origins: cited.into_iter().filter_map(origin).collect(),
        }
    }

    /// The assumption about clocks on which `verdict` rests.
    pub fn assumption(&self, verdict: Verdict) -> String {
        let error = self.clock_error;
        match (verdict, error.is_zero()) {
            (Verdict::Violation, true) => {
                "ordered by time, with no allowance for clock error; if the clocks differ, pass --clock-error"
                    .to_owned()
            }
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
