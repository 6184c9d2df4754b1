//! Disk and clock fault injection for real processes, using a small `LD_PRELOAD` library (the *shim*).
//!
//! The shim is compiled on demand, so a machine without a C compiler lacks only these faults.

mod control;
mod power;

use std::path::{Path, PathBuf};
use std::process::Command;

pub use control::{Control, Count, Order, stores_bits};
pub use power::lose_power;

/// The library's source.
const SOURCE: &str = include_str!("shim.c");

/// Compiles the shim in `folder` and returns its path, or the reason it could not be built.
pub fn build(folder: &Path) -> Result<PathBuf, String> {
    let (source, library) = (folder.join("shim.c"), folder.join("shim.so"));
    std::fs::write(&source, SOURCE).map_err(|error| format!("{}: {error}", source.display()))?;
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
    let mut command = Command::new(&compiler);
    command.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
    let output =
        command.args(["-ldl", "-lpthread"]).output().map_err(|error| format!("{compiler}: {error}"))?;
    match output.status.success() {
        true => Ok(library),
        false => Err(format!("{compiler}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
