//! Durable file system primitives. Once a function returns, its changes survive a power failure.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::error::from_io;
use super::private;

/// A data directory that a command must not change, because another user owns it.
#[derive(Debug, thiserror::Error)]
#[error(
    "the directory belongs to user {0}, and the node could not open files that another user creates; run the command as that user"
)]
pub struct OtherOwner(u32);

impl OtherOwner {
    /// Fails unless the directory with this `metadata` belongs to `user`.
    pub fn check(metadata: &fs::Metadata, user: u32) -> Result<(), Self> {
        if metadata.uid() == user { Ok(()) } else { Err(Self(metadata.uid())) }
    }
}

/// Fsyncs a directory, which makes its entries durable but not the contents of its files.
pub(super) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|error| from_io("syncing", path, &error))
}

/// Creates `path` and its missing parents, and fsyncs the parent of each directory before creating the next.
///
/// The entry of the deepest existing directory is also made durable, because the process that created it may have
/// exited before the fsync.
pub(super) fn create_directories(path: &Path) -> Result<(), StorageError> {
    if path.is_dir() {
        return sync_parent(path);
    }
    let parent = parent_of(path);
    create_directories(&parent)?;
    match private::create_directory(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(from_io("creating the directory", path, &error))
        }
        _ => sync_directory(&parent),
    }
}

/// Fsyncs the parent directory of `path`. A parent that this process may not open is skipped.
pub fn sync_parent(path: &Path) -> Result<(), StorageError> {
    let parent = parent_of(path);
    match File::open(&parent) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(
                target: "eraft::storage::leveldb::files",
                path = %parent.display(),
                "cannot fsync the parent of the data directory: {error}"
            );
            Ok(())
        }
        Err(error) => Err(from_io("opening", &parent, &error)),
        Ok(directory) => directory.sync_all().map_err(|error| from_io("syncing", &parent, &error)),
    }
}

/// The directory that holds the name of `path`.
fn parent_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    }
}

/// Replaces `directory/name` atomically: a reader sees the old or the new content, also after a crash.
pub(super) fn replace_file(directory: &Path, name: &str, content: &[u8]) -> Result<(), StorageError> {
    // Names of small files do not begin with a dot, so this name is free. A file that a crash has left is deleted and not
    // overwritten, because a copy of the directory may have a hard link to it.
    let beside = directory.join(format!(".{name}.new"));
    let create = || private::options().write(true).create_new(true).open(&beside);
    let created = create().or_else(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => fs::remove_file(&beside).and_then(|()| create()),
        _ => Err(error),
    });
    let written = created.and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    written.map_err(|error| from_io("writing", &beside, &error))?;
    rename(&beside, &directory.join(name))
}

/// Deletes an unused file if it has other hard links, so that it is not overwritten under a copy of the directory. Returns
/// whether it was deleted. The deletion need not be durable.
pub(super) fn remove_if_linked(path: &Path) -> Result<bool, StorageError> {
    let is_linked =
        fs::symlink_metadata(path).map_err(|error| from_io("measuring", path, &error))?.nlink() > 1;
    if is_linked {
        fs::remove_file(path).map_err(|error| from_io("deleting", path, &error))?;
    }
    Ok(is_linked)
}

/// The free space on the disk of `path`, in bytes; unlimited if the file system does not report it.
pub(super) fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Renames a file within one directory, and syncs the directory.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), StorageError> {
    fs::rename(from, to).map_err(|error| from_io("renaming to", to, &error))?;
    sync_directory(&parent_of(to))
}

/// Deletes a directory and its contents, if it exists. The deletion need not be durable.
pub(super) fn delete_directory(path: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(from_io("deleting", path, &error)),
        _ => Ok(()),
    }
}

/// The content of a file; `None` if it is not there.
pub(super) fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(from_io("reading", path, &error)),
    }
}

/// The length of a file in bytes; `None` if it is not there.
pub(super) fn length_if_there(path: &Path) -> Result<Option<u64>, StorageError> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(from_io("measuring", path, &error)),
    }
}

/// Makes the content of a file durable, even if another process wrote it.
pub(super) fn sync_file(path: &Path) -> Result<(), StorageError> {
    let synced = OpenOptions::new().write(true).open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| from_io("syncing", path, &error))
}

/// Makes the data of a file durable, unless the file has been deleted.
pub(super) fn sync_data_if_there(path: &Path) -> Result<(), StorageError> {
    match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        opened => opened.and_then(|file| file.sync_data()).map_err(|error| from_io("syncing", path, &error)),
    }
}

/// Truncates a file to `length` and fsyncs it.
pub(super) fn cut(path: &Path, length: u64) -> Result<(), StorageError> {
    let cut = OpenOptions::new().write(true).open(path).and_then(|file| {
        file.set_len(length)?;
        file.sync_all()
    });
    cut.map_err(|error| from_io("cutting", path, &error))
}

/// Lists a directory in sorted order. Names that are not UTF-8 are omitted, because store names are always UTF-8.
pub(super) fn names_in(path: &Path) -> Result<Vec<String>, StorageError> {
    let read = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort();
        Ok(names)
    };
    read().map_err(|error| from_io("listing", path, &error))
}

/// The size of all files below `path` in bytes. Files that disappear meanwhile count as empty, because LevelDB may
/// delete files at any time. A file with several names counts once.
pub(super) fn bytes_below(path: &Path) -> Result<u64, StorageError> {
    uncounted_bytes_below(path, &mut BTreeSet::new())
}

fn uncounted_bytes_below(path: &Path, counted: &mut BTreeSet<(u64, u64)>) -> Result<u64, StorageError> {
    let gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let entries = match fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if gone(&error) => return Ok(0),
        Err(error) => return Err(from_io("listing", path, &error)),
    };
    let mut bytes = 0;
    for entry in entries {
        let entry = entry.map_err(|error| from_io("listing", path, &error))?;
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => uncounted_bytes_below(&entry.path(), counted)?,
            Ok(metadata) if metadata.nlink() > 1 && !counted.insert((metadata.dev(), metadata.ino())) => 0,
            Ok(metadata) => metadata.len(),
            Err(error) if gone(&error) => 0,
            Err(error) => return Err(from_io("measuring", &entry.path(), &error)),
        };
    }
    Ok(bytes)
}

/// An exclusive lock on a file, even within this process. It ends when it is dropped, or when the process exits or is killed.
#[derive(Debug)]
pub(super) struct FileLock(File);

impl Drop for FileLock {
    /// Closing the file is not enough. A child that another thread is starting has a copy of the descriptor until it calls
    /// `exec`, and that copy would keep the lock.
    fn drop(&mut self) {
        _ = self.0.unlock();
    }
}

/// Locks the file at `path`, and creates it if it is missing.
pub(super) fn lock(path: &Path) -> Result<FileLock, StorageError> {
    let opened = private::options().create(true).truncate(false).write(true).open(path);
    let file = opened.map_err(|error| from_io("opening", path, &error))?;
    lock_opened(file, path)
}

/// Locks the open `file`, whose path is `path`. Returns an error if another process has locked it.
pub(super) fn lock_opened(file: File, path: &Path) -> Result<FileLock, StorageError> {
    match file.try_lock() {
        Ok(()) => Ok(FileLock(file)),
        Err(TryLockError::WouldBlock) => Err(StorageError::InUse { path: path.display().to_string() }),
        Err(TryLockError::Error(error)) => Err(from_io("locking", path, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_lock_ends_although_a_child_has_inherited_its_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("LOCK");
        let held = lock(&path).unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert!(matches!(lock(&path), Err(StorageError::InUse { .. })));
        drop(held);
        lock(&path).unwrap();
    }

    /// Earlier releases call `flock`. The standard library does so too, but does not promise it.
    #[test]
    fn file_lock_excludes_flock() {
        use rustix::fs::{FlockOperation, flock};
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("LOCK");
        let _held = lock(&path).unwrap();
        let attempt = flock(File::open(&path).unwrap(), FlockOperation::NonBlockingLockExclusive);
        assert_eq!(attempt, Err(rustix::io::Errno::WOULDBLOCK));
    }
}
