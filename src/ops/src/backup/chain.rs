//! Backup chains: finds a full backup and its incremental backups, and merges them into one state.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::iter::Peekable;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::manifest::{Manifest, Sum};
use super::reader::{Backup, Changes, damaged};
use super::time;
use crate::error::{Error, ErrorKind};
use eraft_machine::StateDigest;
use eraft_proto::backup::Pair;

/// The file extension of backups.
pub(super) const EXTENSION: &str = "eraft";
/// The suffixes of the file names that `save` generates.
const FULL: &str = "-full.eraft";
const INCREMENT: &str = "-increment.eraft";

/// A full backup followed by its incremental backups, oldest first.
#[derive(Debug)]
pub(super) struct Chain {
    pub backups: Vec<Backup>,
}

impl Chain {
    /// Opens the backup at `path` and every backup that it depends on.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let mut newest = Backup::open(path)?;
        let mut backups = Vec::new();
        while let Some(base) = newest.manifest.base.clone() {
            // Use only the file name, so that a manifest cannot refer to another directory.
            let name = Path::new(&base.file).file_name().unwrap_or_default();
            let at = newest.path.with_file_name(name);
            if !at.exists() {
                let reason = format!("its base backup {} is missing", at.display());
                return Err(damaged(&newest.path, &reason));
            }
            let before = Backup::open(&at)?;
            if before.manifest.id != base.id || before.manifest.saved_ms >= newest.manifest.saved_ms {
                let reason =
                    format!("its base backup {} has been replaced by a different backup", at.display());
                return Err(damaged(&newest.path, &reason));
            }
            if before.manifest.shards != newest.manifest.shards {
                return Err(damaged(&newest.path, "its base backup has a different shard count"));
            }
            backups.push(std::mem::replace(&mut newest, before));
        }
        backups.push(newest);
        backups.reverse();
        Ok(Self { backups })
    }

    pub(super) fn newest(&self) -> &Backup {
        self.backups.last().expect("a chain has a full backup")
    }

    pub(super) fn shards(&self) -> Range<u64> {
        0..self.newest().manifest.parts_expected()
    }

    /// Returns the keys and values of `shard`, in order.
    pub(super) fn state(&self, shard: u64) -> State {
        let cursors = self.backups.iter().map(|backup| backup.changes(shard).peekable()).collect();
        let part = self.newest().manifest.part(shard);
        let expected = part.map(|part| part.state.clone()).unwrap_or_default();
        State { path: self.newest().path.clone(), shard, cursors, expected, content: StateDigest::default() }
    }
}

/// Iterates over the merged state of one shard, and finally checks it against the digest in the manifest.
pub(super) struct State {
    path: PathBuf,
    shard: u64,
    /// One cursor per backup, starting with the full backup.
    cursors: Vec<Peekable<Changes>>,
    expected: Sum,
    content: StateDigest,
}

impl State {
    /// Consumes all changes to the smallest remaining key, and returns that key with its latest change.
    fn first(&mut self) -> Result<Option<Pair>, Error> {
        let mut first: Option<Bytes> = None;
        for cursor in &mut self.cursors {
            if let Some(Err(failure)) = cursor.next_if(Result::is_err) {
                return Err(failure);
            }
            if let Some(Ok(pair)) = cursor.peek()
                && first.as_ref().is_none_or(|first| pair.key < *first)
            {
                first = Some(pair.key.clone());
            }
        }
        let is_first = |change: &Result<Pair, Error>| matches!((change, &first), (Ok(pair), Some(first)) if pair.key == *first);
        let mut newest = None;
        for cursor in &mut self.cursors {
            if let Some(change) = cursor.next_if(is_first) {
                newest = Some(change?);
            }
        }
        Ok(newest)
    }
}

impl Iterator for State {
    type Item = Result<Pair, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.first() {
                Ok(Some(Pair { value: None, .. })) => {}
                Ok(Some(pair)) => {
                    self.content = self.content.with_saved(&pair);
                    return Some(Ok(pair));
                }
                Ok(None) if self.cursors.is_empty() || Sum::from(self.content) == self.expected => {
                    return None;
                }
                Ok(None) => {
                    self.cursors.clear();
                    let reason = format!(
                        "the merged contents of shard {} do not match the hash in the manifest",
                        self.shard
                    );
                    return Some(Err(damaged(&self.path, &reason)));
                }
                Err(failure) => {
                    self.cursors.clear();
                    return Some(Err(failure));
                }
            }
        }
    }
}

/// Returns the file name for a backup saved to a directory. Only files with such names serve as the base of later
/// backups, because users may move files that they named themselves.
pub(super) fn name_in_series(saved_ms: u64, is_increment: bool) -> String {
    format!("{}{}", stamp(saved_ms), if is_increment { INCREMENT } else { FULL })
}

/// Whether `path` has a name generated by [`name_in_series`].
pub(super) fn is_in_series(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(|first: char| first.is_ascii_digit())
        && (name.ends_with(FULL) || name.ends_with(INCREMENT))
}

/// Whether `path` has the name that `save` gives to an incremental backup.
pub(super) fn is_named_incremental(path: &Path) -> bool {
    is_in_series(path) && path.as_os_str().as_encoded_bytes().ends_with(INCREMENT.as_bytes())
}

/// Formats a time for use in a file name, so that names sort chronologically.
fn stamp(ms: u64) -> String {
    time(ms).replace(['-', ':'], "")
}

/// Returns the time of a backup as a string that sorts like a [`stamp`]. Falls back to the file name if the file is
/// unreadable.
fn saved_at(path: &Path) -> String {
    match Backup::open(path) {
        Ok(backup) => stamp(backup.manifest.saved_ms),
        Err(_) if is_in_series(path) => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        Err(_) => String::new(),
    }
}

/// Returns the backups in `directory`, oldest first.
pub(super) fn backups(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let failed =
        |error: &std::io::Error| Error::from_io(format_args!("backup: {}", directory.display()), error);
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| failed(&error))? {
        let path = entry.map_err(|error| failed(&error))?.path();
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !is_hidden && path.extension().is_some_and(|extension| extension == EXTENSION) {
            paths.push(path);
        }
    }
    paths.sort_by_cached_key(|path| (saved_at(path), path.clone()));
    Ok(paths)
}

/// Returns the latest backup in `path` if it is a directory, and `path` itself otherwise.
pub(super) fn newest(path: &Path) -> Result<PathBuf, Error> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    backups(path)?.pop().ok_or_else(|| none(path))
}

/// Returns the latest backup of each chain in the directory `path`, or `path` itself if it is a file. Unreadable
/// backups are included, so that the caller reports the error when it opens them.
pub(super) fn ends(path: &Path) -> Result<Vec<PathBuf>, Error> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut ends = BTreeMap::new();
    for path in backups(path)? {
        if let Ok(Backup { manifest: Manifest { base: Some(base), .. }, .. }) = Backup::open(&path) {
            ends.remove(OsStr::new(&base.file));
        }
        ends.insert(path.file_name().unwrap_or_default().to_owned(), path);
    }
    if ends.is_empty() { Err(none(path)) } else { Ok(ends.into_values().collect()) }
}

fn none(directory: &Path) -> Error {
    let message =
        format!("backup: {} contains no backups; create one with `eraft backup save`", directory.display());
    Error::new(ErrorKind::Refused, message)
}

/// Locks `directory` against other saves and prunes until the returned file is closed.
pub(super) fn lock(directory: &Path) -> Result<File, Error> {
    let failed =
        |error: &std::io::Error| Error::from_io(format_args!("backup: {}", directory.display()), error);
    let opened = File::open(directory).map_err(|error| failed(&error))?;
    if try_lock(&opened).map_err(|error| failed(&error))? {
        return Ok(opened);
    }
    let message =
        format!("backup: {} is locked by another save or prune; try again later", directory.display());
    Err(Error::new(ErrorKind::Unavailable, message))
}

/// Locks `file` for as long as it is open. Returns false if another process has locked it.
pub fn try_lock(file: &File) -> std::io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Ok(false),
        // Some network file systems do not support locks.
        Ok(()) | Err(Errno::NOTSUP | Errno::NOSYS | Errno::NOLCK | Errno::BADF) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
