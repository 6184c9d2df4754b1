//! Loads the shim of [`eraft_shim`] into the nodes under test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use eraft_shim::SyncCall;
pub use eraft_shim::fail_file;
use tempfile::TempDir;

/// Returns the path of the library, which is compiled once per test process.
fn library() -> &'static Path {
    static BUILT: OnceLock<(TempDir, PathBuf)> = OnceLock::new();
    let (_, path) = BUILT.get_or_init(|| {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = eraft_shim::build(directory.path())
            .unwrap_or_else(|error| panic!("these tests need a working C compiler (`cc` or $CC): {error}"));
        (directory, path)
    });
    path
}

/// The faults to inject into one process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Orders {
    /// The call to fail, and its number among the calls of its kind.
    pub fail: Option<(SyncCall, u64)>,
}

/// Makes `command` record its operations on the files under `directory` to `log`.
pub fn load(command: &mut Command, directory: &Path, log: &Path, orders: &Orders) {
    eraft_shim::record(command, library(), directory, log);
    if let Some((call, number)) = orders.fail {
        eraft_shim::fail_sync(command, call, number);
    }
}
