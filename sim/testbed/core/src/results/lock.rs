//! File locks that let other processes detect a running campaign. The operating system releases them when the campaign dies.

use std::fs::File;
use std::path::Path;

/// Locks a file or directory for as long as it is open. Returns false if another process holds a lock on it.
pub fn claim(file: &File) -> bool {
    try_lock(file, true)
}

/// Whether a campaign is writing the log at `path`.
pub fn is_written(path: &Path) -> bool {
    // The lock is shared, so that several processes can probe concurrently.
    File::open(path).is_ok_and(|file| !try_lock(&file, false))
}

/// Returns false if a conflicting lock is held. Other errors are ignored, because some network file systems have no locks.
#[cfg(unix)]
fn try_lock(file: &File, is_exclusive: bool) -> bool {
    use std::ffi::c_int;
    use std::io::{Error, ErrorKind};
    use std::os::fd::AsRawFd;

    // `File::try_lock` needs Rust 1.89. The constants are the same on Linux, macOS and the BSDs.
    const LOCK_SH: c_int = 1;
    const LOCK_EX: c_int = 2;
    const LOCK_NB: c_int = 4;
    unsafe extern "C" {
        safe fn flock(descriptor: c_int, operation: c_int) -> c_int;
    }
    flock(file.as_raw_fd(), LOCK_NB | if is_exclusive { LOCK_EX } else { LOCK_SH }) == 0
        || Error::last_os_error().kind() != ErrorKind::WouldBlock
}

#[cfg(not(unix))]
fn try_lock(_: &File, _: bool) -> bool {
    true
}
