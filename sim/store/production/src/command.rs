//! Runs `eraft` commands on the calling host. Each one has its own thread and runtime.

use std::fmt;
use std::time::Duration;

use eraft_testbed::{Error, Node, always};

/// The exit codes that the oracles tell apart.
pub const REFUSED: u8 = 1;
const UNAVAILABLE: u8 = 3;
const UNKNOWN: u8 = 4;
pub const UNHEALTHY: u8 = 5;
const INTERNAL: u8 = 70;

/// A command that has not exited with code 0.
#[derive(Debug)]
pub struct Failed {
    /// `None` if the command was interrupted.
    pub code: Option<u8>,
    stderr: String,
}

impl Failed {
    /// Whether the command might succeed if it ran again.
    pub fn is_transient(&self) -> bool {
        matches!(self.code, None | Some(UNAVAILABLE | UNKNOWN))
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(f, "exit code {code}: {}", self.stderr),
            None => write!(f, "interrupted {}", self.stderr),
        }
    }
}

impl std::error::Error for Failed {}

/// Runs `eraft` with the arguments in `line` until it exits or `stop` completes. Returns its standard output.
pub async fn until(line: &str, stop: impl Future + Send + 'static) -> Result<String, Failed> {
    let arguments = std::iter::once("eraft").chain(line.split_whitespace()).map(str::to_owned).collect();
    let ended = tokio::task::spawn_blocking(move || eraft::cli::run_embedded(arguments, stop)).await;
    let ended = ended.expect("a panic ends the run").unwrap_or_else(|error| panic!("eraft {line}: {error}"));
    always!(ended.code != Some(INTERNAL), "no command exits with an internal error");
    match ended.code {
        Some(0) => Ok(String::from_utf8_lossy(&ended.stdout).into_owned()),
        code => Err(Failed { code, stderr: String::from_utf8_lossy(&ended.stderr).into_owned() }),
    }
}

/// Runs a command, and interrupts it after `limit`.
pub async fn within(line: &str, limit: Duration) -> Result<String, Failed> {
    until(line, async move { tokio::time::sleep(limit).await }).await
}

/// Runs a command until it exits.
pub async fn run(line: &str) -> Result<String, Failed> {
    until(line, std::future::pending::<()>()).await
}

/// Runs a server, which is not expected to exit.
pub async fn serve(line: String) -> Result<(), Error> {
    run(&line).await?;
    Err(format!("`eraft {line}` has exited").into())
}

/// The flags of `eraft serve` for the storage of `node`. Small buffers and a short log cause flushes and snapshots.
pub fn storage_flags(node: &Node) -> String {
    storage_flags_with_log(node, node.setting("log_bytes_max", ["1MiB", "1KiB"]))
}

/// Like [`storage_flags`], with a log of the given size.
pub fn storage_flags_with_log(node: &Node, log: &str) -> String {
    format!(
        "--db {} --log-bytes-max {log} --block-cache 64KiB --write-buffer 64KiB",
        node.data_dir().display()
    )
}
