//! Runs eraft's nodes and commands as child processes.

use std::path::Path;
use std::process::Command;

pub use eraft_launcher::{Process, signalled};
use rustix::process::Signal;

/// The exit code of a node whose disk has failed or is corrupt, and of `eraft compare` for replicas that differ.
pub(crate) const UNHEALTHY: i32 = 5;

/// Builds a command for `program` that is killed when this process exits for any reason. `ERAFT_…`
/// environment variables are removed, because they would change the behavior of nodes and commands.
pub fn eraft(program: &Path) -> Command {
    signalled(program, Signal::KILL)
}

/// The result of a command.
pub(crate) struct Said {
    pub code: Option<i32>,
    pub out: String,
    pub error: String,
}

/// Runs one of eraft's own commands. The command is killed if the future is dropped.
pub(crate) async fn run(program: &Path, arguments: &[String]) -> Result<Said, String> {
    let mut command = tokio::process::Command::from(eraft(program));
    let output =
        command.args(arguments).kill_on_drop(true).output().await.map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    Ok(Said { code: output.status.code(), out: text(&output.stdout), error: text(&output.stderr) })
}
