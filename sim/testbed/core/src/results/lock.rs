//! File locks that let other processes detect a running campaign. The operating system releases them when the campaign dies.

use std::fs::{File, TryLockError};
use std::path::Path;

/// Locks a file or directory for as long as it is open. Returns false if another process holds a lock on it.
pub fn claim(file: &File) -> bool {
    !conflicts(file.try_lock())
}

/// Whether a campaign is writing the log at `path`.
pub fn is_written(path: &Path) -> bool {
    // The lock is shared, so that several processes can probe concurrently.
    File::open(path).is_ok_and(|file| conflicts(file.try_lock_shared()))
}

/// Other errors are not conflicts, because some network file systems have no locks.
fn conflicts(attempt: Result<(), TryLockError>) -> bool {
    matches!(attempt, Err(TryLockError::WouldBlock))
}
