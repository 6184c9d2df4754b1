//! File locks that let other processes detect a running campaign, which holds them while it writes its
//! results.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

#[cfg_attr(not(madsim), allow(dead_code, reason = "only the commands use it"))]
/// Locks a folder for one campaign. The lock lasts while the returned file is open.
pub(crate) fn claim(folder: &Path) -> Result<File, String> {
    let named = |error: io::Error| format!("{}: {error}", folder.display());
    let file = File::open(folder).map_err(named)?;
    if try_lock(&file, FlockOperation::NonBlockingLockExclusive).map_err(named)? {
        Ok(file)
    } else {
        let why = "another campaign is writing here; wait for it to finish, or choose another --out";
        Err(format!("{}: {why}", folder.display()))
    }
}

/// Locks results that a campaign begins to write.
pub(super) fn lock(results: &File) -> io::Result<()> {
    try_lock(results, FlockOperation::NonBlockingLockExclusive).map(|_| ())
}

#[cfg_attr(not(madsim), allow(dead_code, reason = "only the commands use it"))]
/// Whether a campaign is writing these results.
pub(crate) fn is_written(results: &Path) -> bool {
    // Use a shared lock, so that several processes can probe concurrently.
    let is_free = |file: File| try_lock(&file, FlockOperation::NonBlockingLockShared).unwrap_or(true);
    File::open(results).is_ok_and(|file| !is_free(file))
}

/// Tries to lock `file` without waiting. Returns false if a conflicting lock is held.
fn try_lock(file: &File, operation: FlockOperation) -> io::Result<bool> {
    match flock(file, operation) {
        Err(Errno::WOULDBLOCK) => Ok(false),
        // Some network file systems have no locks.
        Ok(()) | Err(Errno::NOTSUP | Errno::NOSYS | Errno::NOLCK | Errno::BADF) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
