//! Runs many cases of a test, and turns their outcomes into one verdict, a results log, a corpus and a report.

mod corpus;
pub(crate) mod crash;
pub(crate) mod excused;
pub(crate) mod fuzz;
mod groups;
pub(crate) mod log;
mod notices;
pub(crate) mod options;
pub(crate) mod parallel;
pub(crate) mod paths;
pub(crate) mod progress;
mod proposals;
pub(crate) mod report;
pub(crate) mod tally;
mod trial;

use std::io::Write;

/// Prints a line on standard error about one of the command's own files. It is not about the test, so it has no ID.
pub(crate) fn warn(what: impl std::fmt::Display) {
    progress::Progress::clear();
    let _ =
        writeln!(std::io::stderr(), "warning: {}", eraft_checker::internal::text::message(&what.to_string()));
}

/// Returns the requested number of jobs, or the number of CPUs.
pub(crate) fn jobs(requested: Option<u16>) -> usize {
    requested.map_or_else(eraft_testbed_core::parallel::processors, usize::from)
}
