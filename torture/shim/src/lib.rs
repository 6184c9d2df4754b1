//! Compiles a small `LD_PRELOAD` library, the *shim*, and loads it into child processes. Linux only.
//!
//! With [`record`], the shim logs the file operations of a process for the durability tests. With [`inject_faults`], it
//! injects disk and clock faults for `eraft-torture`. `shim.c` defines the file formats of both, and a third mode that
//! throttles writes for `scripts/bench/shards`.
//!
//! The shim is compiled at run time, so building this crate does not require a C compiler.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = include_str!("shim.c");

/// The reason why [`build`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The source could not be written to this path.
    #[error("{}: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
    /// The named compiler could not be started.
    #[error("{0}: {1}")]
    Spawn(String, io::Error),
    /// The named compiler failed with this output.
    #[error("{0}: {1}")]
    Compile(String, String),
}

/// A system call that flushes a file to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncCall {
    /// `fdatasync`, which LevelDB uses.
    Fdatasync,
    /// `fsync`, which all other code uses.
    Fsync,
}

/// Compiles the shim in `directory` with `$CC` or `cc`, and returns the path of the library.
pub fn build(directory: &Path) -> Result<PathBuf, BuildError> {
    let (source, library) = (directory.join("shim.c"), directory.join("shim.so"));
    std::fs::write(&source, SOURCE).map_err(|error| BuildError::Write(source.clone(), error))?;
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
    let mut command = Command::new(&compiler);
    command.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
    command.arg(&library).arg(&source).args(["-ldl", "-lpthread"]);
    let output = command.output().map_err(|error| BuildError::Spawn(compiler.clone(), error))?;
    match output.status.success() {
        true => Ok(library),
        false => {
            Err(BuildError::Compile(compiler, String::from_utf8_lossy(&output.stderr).trim().to_owned()))
        }
    }
}

/// Makes `command` load `library` and apply the faults that the `control` file specifies. Disk faults affect the files
/// under `directory`.
pub fn inject_faults(command: &mut Command, library: &Path, directory: &Path, control: &Path) {
    command
        .env("LD_PRELOAD", library)
        .env("ERAFT_TORTURE_DIR", directory)
        .env("ERAFT_TORTURE_CONTROL", control);
}

/// Makes `command` load `library` and append a record to `log` for each operation on a file under `directory`.
pub fn record(command: &mut Command, library: &Path, directory: &Path, log: &Path) {
    command.env("LD_PRELOAD", library).env("ERAFT_SHIM_DIR", directory);
    command.env("ERAFT_SHIM_LOG", log).env("ERAFT_SHIM_FAIL_FILE", fail_file(log));
}

/// Makes the `number`th recorded `call` of `command` fail with `EIO`. Calls are counted from 1. Requires [`record`].
pub fn fail_sync(command: &mut Command, call: SyncCall, number: u64) {
    let variable = match call {
        SyncCall::Fdatasync => "ERAFT_SHIM_FAIL_FDATASYNC_AFTER",
        SyncCall::Fsync => "ERAFT_SHIM_FAIL_FSYNC_AFTER",
    };
    command.env(variable, number.to_string());
}

/// Returns the path of the trigger file for the process that records to `log`. Once the file exists, the next
/// `fdatasync` of a path that contains the file's text fails with `EIO`.
pub fn fail_file(log: &Path) -> PathBuf {
    log.with_extension("fail")
}
