//! How the user has started the simulator, so that the commands that it suggests work as they are printed.

use std::path::Path;
use std::sync::OnceLock;

use eraft_testbed_core::files::shell_word;

static PROGRAM: OnceLock<String> = OnceLock::new();

/// Notes how this process was started. Only the command line calls this.
pub fn detect() {
    let is_under_cargo = std::env::var_os("CARGO_PKG_NAME").is_some_and(|package| package == "eraft-sim");
    if !is_under_cargo && let Some(path) = std::env::args_os().next() {
        PROGRAM.get_or_init(|| shell_word(&path.to_string_lossy()).into_owned());
    }
}

/// The shell words that start the simulator: `cargo sim`, or the name under which its binary was run.
pub fn program() -> &'static str {
    PROGRAM.get().map_or("cargo sim", String::as_str)
}

/// The shell command that replays an artifact.
pub fn replay_command(artifact: &Path) -> String {
    format!("{} replay {}", program(), shell_word(&artifact.to_string_lossy()))
}

/// The shell command that shrinks an artifact.
pub fn shrink_command(artifact: &Path) -> String {
    format!("{} shrink {}", program(), shell_word(&artifact.to_string_lossy()))
}

/// Returns the shell command that renders an artifact's timeline.
pub fn draw_command(artifact: &Path) -> String {
    let word = |path: &Path| shell_word(&path.to_string_lossy()).into_owned();
    format!("{} explain {} --html {}", program(), word(artifact), word(&artifact.with_extension("html")))
}
