//! The optional output files of a run: its event trace and its client history.

use std::path::{Path, PathBuf};

use clap::Args;
use eraft_sim_pure::outcome::Outcome;

use super::Failure;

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

/// Like [`check_writable`], and refuses to overwrite the command's `input`.
pub(super) fn check_output(path: &Path, input: &Path) -> Result<(), Failure> {
    if path
        .canonicalize()
        .is_ok_and(|path| path.is_file() && input.canonicalize().is_ok_and(|input| input == path))
    {
        return Err(Failure::usage(format!(
            "{}: the output would overwrite the input; choose another file",
            path.display()
        )));
    }
    check_writable(path)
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

    /// Checks the output files before the run of `input` starts.
    pub(super) fn check(&self, input: &Path) -> Result<(), Failure> {
        [&self.trace, &self.history].into_iter().flatten().try_for_each(|path| check_output(path, input))
    }

    /// Writes the history of a run that is over.
    pub(super) fn write_history(&self, outcome: &Outcome) -> Result<(), Failure> {
        let Some(path) = &self.history else { return Ok(()) };
        std::fs::write(path, &outcome.history)
            .map_err(|error| Failure::usage(format!("{}: cannot be written: {error}", path.display())))
    }
}
