//! Converts the errors of LevelDB and of the operating system to [`StorageError`].

use std::io;
use std::path::Path;

use rustix::fs::{StatVfs, statvfs};

use super::super::StorageError;

/// The operating system's messages for a lock that another process holds. Any other error of a lock file has another
/// cause.
const LOCKED: [&str; 2] = ["Resource temporarily unavailable", "Permission denied"];

/// The reason in the error for a missing file that a store needs.
pub(super) const MISSING: &str = "the file is missing";

/// A file system that fails with `ENOSPC` although it reports this much free space is limited by something else.
const SURELY_FREE_BYTES: u64 = 32 << 20;

/// Converts `ENOSPC` at `path`, with which some file systems also report a quota. A file that could not be created has only its directory.
fn no_space(action: String, path: &Path) -> StorageError {
    let disk = path.ancestors().take(2).find_map(|path| statvfs(path).ok());
    no_space_on(action, disk.as_ref())
}

pub(super) fn no_space_on(action: String, disk: Option<&StatVfs>) -> StorageError {
    let with_inodes = disk.filter(|disk| disk.f_files == 0 || disk.f_favail > 0);
    let free = with_inodes.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    if free < SURELY_FREE_BYTES {
        return StorageError::Full { action };
    }
    let reason = format!(
        "no space left on the device, although the file system reports {} MiB free, so a quota is probably used up",
        free >> 20
    );
    StorageError::Quota { action, reason }
}

fn quota_exceeded(action: String) -> StorageError {
    StorageError::Quota { action, reason: "disk quota exceeded".to_owned() }
}

/// Converts an operating system error from performing `action` on `path`.
pub(super) fn from_io(action: &str, path: &Path, error: &io::Error) -> StorageError {
    let action = format!("{action} {}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull => no_space(action, path),
        io::ErrorKind::QuotaExceeded => quota_exceeded(action),
        _ => StorageError::Io { action, reason: error.to_string() },
    }
}

/// Creates the error for a corrupt file.
pub(super) fn corrupt(path: &Path, offset: usize, reason: impl Into<String>) -> StorageError {
    StorageError::Corrupt { path: path.display().to_string(), offset: offset as u64, reason: reason.into() }
}

/// Converts LevelDB's error `message` from performing `action` on the store in `directory`. The message starts with
/// LevelDB's status. The rest is free text that may name the affected file.
pub(super) fn from_leveldb(action: &str, directory: &Path, message: &str) -> StorageError {
    // LevelDB does not say this of a missing key, so one of the store's files is missing.
    if let Some(file) = message.strip_prefix("NotFound: ") {
        let path = file.rsplit_once(": ").map_or(file, |(path, _)| path);
        return corrupt(Path::new(path), 0, MISSING);
    }
    if message.starts_with("Corruption:") {
        return corrupt(directory, 0, format!("{action}: {message} (the offset is unknown)"));
    }
    if let Some((path, reason)) =
        message.strip_prefix("IO error: lock ").and_then(|lock| lock.rsplit_once(": "))
        && LOCKED.contains(&reason)
    {
        return StorageError::InUse { path: path.to_string() };
    }
    let action = format!("{action} {}", directory.display());
    if message.contains("No space left on device") {
        return no_space(action, directory);
    }
    // The second text is that of musl.
    if ["Disk quota exceeded", "Quota exceeded"].iter().any(|words| message.contains(words)) {
        return quota_exceeded(action);
    }
    StorageError::Io { action, reason: message.to_string() }
}
