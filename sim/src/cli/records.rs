//! The optional output files of a run: its event trace and its client history.

use std::path::{Path, PathBuf};

use clap::Args;

use super::Failure;
use crate::outcome::Outcome;

/// Checks that a file is writable before long work starts. It neither changes an existing file nor leaves a new one
/// behind.
pub(super) fn check_writable(path: &Path) -> Result<(), Failure> {
    let is_new = !path.exists();
    let opened = std::fs::OpenOptions::new().create(true).append(true).open(path);
    opened.map_err(|error| Failure::usage(format!("{}: cannot be written: {error}", path.display())))?;
    if is_new {
        let _ = std::fs::remove_file(path);
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(super) struct Records {
    /// Write a binary trace of every event to this file, for `diff` and `trace`.
    #[arg(long, value_name = "FILE", env = "ERAFT_TRACE")]
    pub(super) trace: Option<PathBuf>,
    /// Write the client history to this file, for eraft-check.
    #[arg(long, value_name = "FILE", env = "ERAFT_HISTORY")]
    history: Option<PathBuf>,
}

impl Records {
    /// Whether any output file was requested.
    pub(super) fn is_requested(&self) -> bool {
        self.trace.is_some() || self.history.is_some()
    }

    /// Checks that the output files are writable before the run starts.
    pub(super) fn check(&self) -> Result<(), Failure> {
        [&self.trace, &self.history].into_iter().flatten().try_for_each(|path| check_writable(path))
    }

    /// Writes the history of a run that is over.
    pub(super) fn write_history(&self, outcome: &Outcome) -> Result<(), Failure> {
        let Some(path) = &self.history else { return Ok(()) };
        std::fs::write(path, &outcome.history)
            .map_err(|error| Failure::usage(format!("{}: cannot be written: {error}", path.display())))
    }
}
