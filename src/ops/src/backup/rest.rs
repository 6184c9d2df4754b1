//! Reuses the intact frames in the partial file of an interrupted save.
//!
//! The nodes compare this data with their current state range by range, and send only the ranges that differ.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::chain::try_lock;
use super::frames::{self, Kind};
use super::reader::{MAGIC, damaged};
use super::writer::{directory_of, hidden};
use crate::error::Error;
use eraft_proto::backup::{Chunk, Pair};

/// The file name suffix of partial files.
const UNFINISHED: &str = ".eraft.partial";
/// Marks the partial file of an incremental backup. Such a file is not reused, because starting over is just as cheap.
const INCREMENT: &str = "-increment.";

/// A partial file that is no longer being written.
pub(super) struct Rest {
    path: PathBuf,
    file: Arc<File>,
    /// The start and end offsets of each shard's frames.
    parts: BTreeMap<u64, (u64, u64)>,
}

impl Rest {
    /// Claims the largest partial file left by interrupted saves to `path`, and deletes the others. If `in_directory`
    /// is set, the partial files of all saves to that directory are considered.
    pub(super) fn take(path: &Path, in_directory: bool) -> Option<Self> {
        let own = hidden(path, ".rest.eraft");
        let left: Vec<PathBuf> = match in_directory {
            true => unfinished(directory_of(path)).collect(),
            false => vec![hidden(path, ""), own.clone()],
        };
        let sized = |path: PathBuf| {
            let file = open(&path)?;
            Some((file.metadata().ok()?.len(), path, file))
        };
        let mut left: Vec<(u64, PathBuf, File)> = left.into_iter().filter_map(sized).collect();
        left.sort_by(|(bytes, path, _), (others, other, _)| (bytes, path).cmp(&(others, other)));
        let largest = left.pop();
        for (_, path, _) in left {
            let _ = fs::remove_file(path);
        }
        let (bytes, largest, file) = largest?;
        // Rename the file, because the new save may need its current name.
        fs::rename(&largest, &own).ok()?;
        let parts = parts(&file, bytes);
        let rest = Self { path: own, file: Arc::new(file), parts };
        if rest.parts.is_empty() {
            rest.remove();
            return None;
        }
        Some(rest)
    }

    /// Returns the pairs of `shard` that the file contains.
    pub(super) fn pairs(&self, shard: u64) -> RestPairs {
        let (offset, end) = self.parts.get(&shard).copied().unwrap_or_default();
        let (path, file) = (self.path.clone(), self.file.clone());
        RestPairs { path, file, offset, end, pairs: Vec::new().into_iter() }
    }

    /// Deletes the file once it is no longer needed.
    pub(super) fn remove(self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Deletes the partial files of interrupted saves in `directory`.
pub(super) fn remove_all(directory: &Path) {
    unfinished(directory).for_each(remove);
}

/// Opens and locks a partial file. Returns `None` if a save is still writing it.
fn open(path: &Path) -> Option<File> {
    let file = File::options().read(true).write(true).open(path).ok()?;
    try_lock(&file).unwrap_or(false).then_some(file)
}

fn remove(path: PathBuf) {
    if open(&path).is_some() {
        let _ = fs::remove_file(path);
    }
}

/// Lists the partial files of full backups in `directory`, and deletes those of incremental backups.
fn unfinished(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    names.filter(|path| {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_unfinished = name.starts_with('.') && name.ends_with(UNFINISHED);
        if is_unfinished && name.contains(INCREMENT) {
            remove(path.clone());
            return false;
        }
        is_unfinished
    })
}

/// Locates the frames of each shard, stopping at the first incomplete or corrupt frame.
fn parts(file: &File, end: u64) -> BTreeMap<u64, (u64, u64)> {
    let (mut parts, mut offset) = (BTreeMap::new(), MAGIC.len() as u64);
    while let Ok(frame) = frames::read(file, offset, end)
        && frame.kind == Kind::Chunk
        && let Ok(chunk) = Chunk::decode(Bytes::from(frame.content))
    {
        if chunk.before == 0 {
            parts.insert(chunk.shard, (offset, offset));
        }
        if let Some((_, end)) = parts.get_mut(&chunk.shard) {
            *end = frame.end;
        }
        offset = frame.end;
    }
    parts
}

/// Iterates over the pairs of one shard in a partial file.
pub(super) struct RestPairs {
    path: PathBuf,
    file: Arc<File>,
    offset: u64,
    end: u64,
    pairs: std::vec::IntoIter<Pair>,
}

impl Iterator for RestPairs {
    type Item = Result<Pair, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(pair) = self.pairs.next() {
                return Some(Ok(pair));
            }
            if self.offset >= self.end {
                return None;
            }
            let read = frames::read(&self.file, self.offset, self.end).and_then(|frame| {
                let chunk = Chunk::decode(Bytes::from(frame.content)).map_err(|error| error.to_string())?;
                Ok((chunk, frame.end))
            });
            match read {
                Ok((chunk, end)) => (self.pairs, self.offset) = (chunk.pairs.into_iter(), end),
                Err(reason) => {
                    self.offset = self.end;
                    return Some(Err(damaged(&self.path, &reason)));
                }
            }
        }
    }
}
