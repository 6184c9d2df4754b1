//! How the user has started the simulator, so that the commands that it suggests work as they are printed.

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
