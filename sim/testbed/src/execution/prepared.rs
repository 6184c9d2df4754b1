//! The files that the `prepare` commands of a test leave on its hosts. One run of its own makes them, and all others begin with them.
#![cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only test files have commands"))]

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::OnceLock;

use eraft_testbed_os::stored::Saved;

/// The variable that names the file from which a worker reads them.
const VARIABLE: &str = "ERAFT_TESTBED_PREPARED";

/// The path, the content and the permissions of each file of a host.
pub(crate) type Tree = Vec<(Vec<u8>, Saved, u32)>;

#[cfg(feature = "tokio")]
pub(crate) fn tree(files: Vec<(std::path::PathBuf, Saved, u32)>) -> Tree {
    files
        .into_iter()
        .map(|(path, saved, mode)| (path.into_os_string().into_encoded_bytes(), saved, mode))
        .collect()
}

/// For each host, its files if it has such a command. A process runs only one test file.
static TREES: OnceLock<Vec<Option<Tree>>> = OnceLock::new();

pub(crate) fn of(host: usize) -> Option<&'static Tree> {
    TREES.get()?.get(host)?.as_ref()
}

fn set(bytes: &[u8]) -> io::Result<()> {
    let _ = TREES.set(postcard::from_bytes(bytes).map_err(io::Error::other)?);
    Ok(())
}

/// Takes the result of the preparation, and returns a file without a name that has it for the workers.
pub(crate) fn keep(bytes: &[u8]) -> io::Result<File> {
    let path = std::env::temp_dir().join(format!(
        "eraft-testbed-{}-{:x}",
        std::process::id(),
        xxhash_rust::xxh3::xxh3_64(bytes)
    ));
    let mut file = File::create_new(&path)?;
    std::fs::remove_file(path)?;
    file.write_all(bytes).and_then(|()| set(bytes)).map(|()| file)
}

pub(crate) fn pass(file: &File, worker: &mut Command) {
    worker.env(VARIABLE, format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
}

/// In a worker, reads what [`pass`] has named.
pub(crate) fn receive() -> io::Result<()> {
    std::env::var_os(VARIABLE).map_or(Ok(()), |path| set(&std::fs::read(path)?))
}
