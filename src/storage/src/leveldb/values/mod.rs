//! Value files, which keep large values out of LevelDB, and the compression of values.
//!
//! LevelDB copies and checksums a value for its write-ahead log, again for a table, and again in every compaction. A large
//! value is instead written once, to a numbered file in the store's directory, and LevelDB holds only its location.
//!
//! Invariants:
//! - A value and the name of its file are durable before LevelDB gets the location.
//! - A file, or its end, is deleted or overwritten only after every key that pointed to it has durably changed, and after every read and
//!   snapshot that could still see such a key has ended.
//! - Every read verifies the checksum in the location.

mod appender;
mod collector;
mod compactor;
mod encoding;
mod obsolete;
mod space;
mod table_size;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use xxhash_rust::xxh3::xxh3_64;

#[cfg(feature = "mutants")]
pub use self::appender::use_small_value_files;
pub(super) use self::appender::{Appender, Write};
#[cfg(feature = "mutants")]
pub use self::collector::use_frequent_compactions;
pub(super) use self::collector::{Collector, Releaser};
pub use self::encoding::Compression;
pub(super) use self::encoding::Payload;
use self::encoding::{Location, Stored, is_encoded};
use super::error::{MISSING, corrupt, from_io, from_leveldb};
use super::handle::{Caching, Cursor, Database, Snapshot};
use crate::StorageError;
use eraft_machine::view::{KeyRange, PageLimit, Pair, Visitor};

/// The end of the name of a value file. LevelDB ignores such files.
pub(super) const SUFFIX: &str = ".values";

/// A visit of a snapshot reads about this much at a time.
const VISIT_BYTES: usize = 128 << 10;

/// The store's own scans take a new cursor after this many entries. One cursor would pin all tables that become obsolete meanwhile.
const CURSOR_ENTRIES: usize = if cfg!(test) { 100 } else { 10_000 };

/// The value files in use, by number. A clone of a file's `Arc` keeps the file from being deleted or reused.
pub(super) type Pins = Arc<BTreeMap<u64, Arc<()>>>;

/// A LevelDB database together with its value files.
pub(super) struct Values {
    pub database: Arc<Database>,
    pub directory: PathBuf,
    files: RwLock<Pins>,
    /// The size of a disk that holds only this store.
    #[cfg(test)]
    capacity: std::sync::OnceLock<u64>,
}

impl Values {
    pub(super) fn new(database: Database, directory: &Path) -> Self {
        Self {
            database: Arc::new(database),
            directory: directory.to_path_buf(),
            files: RwLock::default(),
            #[cfg(test)]
            capacity: std::sync::OnceLock::new(),
        }
    }

    /// No file is taken out of use while the returned guard exists.
    pub(super) fn pin(&self) -> RwLockReadGuard<'_, Pins> {
        self.files.read()
    }

    fn change_files<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, Arc<()>>) -> T) -> T {
        change(Arc::make_mut(&mut self.files.write()))
    }

    fn path(&self, file: u64) -> PathBuf {
        self.directory.join(format!("{file:06}{SUFFIX}"))
    }

    /// Reads `key`, as of `snapshot` if there is one. The caller must have pinned the files.
    pub(super) fn get(
        &self,
        key: &[u8],
        snapshot: Option<&Snapshot>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        match self.stored(key, snapshot)? {
            Some(stored) if is_encoded(&stored) => self.decode(&stored, &mut None).map(Some),
            plain => Ok(plain),
        }
    }

    /// Like [`Self::get`], for the first pairs of `range` within `limit`.
    pub(super) fn page(
        &self,
        range: &KeyRange,
        limit: PageLimit,
        snapshot: Option<&Snapshot>,
    ) -> Result<Vec<Pair>, StorageError> {
        let (mut page, mut bytes, mut open, mut result) = (Vec::new(), 0, None, Ok(()));
        let visit = |key: &[u8], stored: Option<&[u8]>| {
            if range.end.as_ref().is_some_and(|end| key >= &end[..]) || !limit.has_room(page.len(), bytes) {
                return ControlFlow::Break(());
            }
            let Some(stored) = stored else { return ControlFlow::Continue(()) };
            result = self.decode(stored, &mut open).map(|value| {
                bytes += key.len() + value.len();
                page.push((key.to_vec(), value));
            });
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let scan = |cursor: &mut Cursor<'_>| cursor.scan(&range.start, visit);
        let scanned = match snapshot {
            Some(snapshot) => snapshot.read(scan),
            None => scan(&mut self.database.cursor(Caching::Fill)),
        };
        scanned.map_err(|message| self.read_error(&message))?;
        result.map(|()| page)
    }

    /// Passes all pairs of `range` to `visit`. They are read in chunks, so that other readers get their turn, `visit` may itself
    /// read the snapshot, and it sees no pair of a failed scan.
    pub(super) fn visit(
        &self,
        range: &KeyRange,
        snapshot: &Snapshot,
        visit: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        let mut chunk = Vec::new();
        let mut lengths = Vec::new();
        let mut open = None;
        let mut next = Some(range.start.clone());
        while let Some(start) = next.take() {
            let copy = |key: &[u8], stored: Option<&[u8]>| {
                if range.end.as_ref().is_some_and(|end| key >= &end[..]) {
                    return ControlFlow::Break(());
                }
                if chunk.len() >= VISIT_BYTES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                if let Some(stored) = stored {
                    chunk.extend_from_slice(key);
                    chunk.extend_from_slice(stored);
                    lengths.push((key.len(), stored.len()));
                }
                ControlFlow::Continue(())
            };
            snapshot.read(|cursor| cursor.scan(&start, copy)).map_err(|message| self.read_error(&message))?;
            let mut rest = &chunk[..];
            for (key_length, stored_length) in lengths.drain(..) {
                let (key, stored) = rest[..key_length + stored_length].split_at(key_length);
                rest = &rest[key_length + stored_length..];
                if is_encoded(stored) {
                    visit(key, &self.decode(stored, &mut open)?);
                } else {
                    visit(key, stored);
                }
            }
            chunk.clear();
        }
        Ok(())
    }

    /// The keys whose values are corrupt or missing. The caller must have pinned the files.
    pub(super) fn keys_without_values(&self) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut keys = Vec::new();
        let mut open = None;
        let mut result = Ok(());
        self.scan(&[], |key, stored| {
            match self.decode(stored, &mut open) {
                Ok(_) => {}
                Err(StorageError::Corrupt { .. }) => keys.push(key.to_vec()),
                Err(error) => result = Err(error),
            }
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result.map(|()| keys)
    }

    fn stored(&self, key: &[u8], snapshot: Option<&Snapshot>) -> Result<Option<Vec<u8>>, StorageError> {
        let stored = snapshot
            .map_or_else(|| self.database.get(key), |snapshot| snapshot.read(|cursor| cursor.get(key)));
        stored.map_err(|message| self.read_error(&message))
    }

    /// Visits the keys and their undecoded values from `start` on, for the store's own maintenance. It may see concurrent writes.
    fn scan(
        &self,
        start: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let mut next = Some(start.to_vec());
        while let Some(start) = next.take() {
            let mut entries = 0;
            let scanned = self.database.cursor(Caching::Bypass).scan(&start, |key, stored| {
                entries += 1;
                if entries > CURSOR_ENTRIES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                stored.map_or(ControlFlow::Continue(()), |stored| visit(key, stored))
            });
            scanned.map_err(|message| self.read_error(&message))?;
        }
        Ok(())
    }

    fn read_error(&self, message: &str) -> StorageError {
        from_leveldb("reading the store in", &self.directory, message)
    }

    fn undecodable(&self) -> StorageError {
        corrupt(&self.directory, 0, "a stored value has an invalid encoding (the offset is unknown)")
    }

    /// Returns the value that `stored` represents. `open` caches the last file between calls.
    fn decode(&self, stored: &[u8], open: &mut Option<(u64, File)>) -> Result<Vec<u8>, StorageError> {
        let payload = match Stored::decode(stored).ok_or_else(|| self.undecodable())? {
            Stored::Inline(payload) => payload,
            Stored::InFile { location, is_compressed } => {
                Payload { bytes: self.read(location, open)?.into(), is_compressed }
            }
        };
        payload.into_value().ok_or_else(|| self.undecodable())
    }

    fn read(&self, location: Location, open: &mut Option<(u64, File)>) -> Result<Vec<u8>, StorageError> {
        let Location { file: number, offset, length, checksum } = location;
        let read = || {
            let (_, file) = match open {
                Some(cached) if cached.0 == number => cached,
                other => other.insert((number, File::open(self.path(number))?)),
            };
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes)
        };
        let reason = match read() {
            Ok(bytes) if xxh3_64(&bytes) != checksum => "the value does not match its checksum",
            Ok(bytes) => return Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "the file ends inside a value",
            Err(error) if error.kind() == io::ErrorKind::NotFound => MISSING,
            Err(error) => return Err(from_io("reading", &self.path(number), &error)),
        };
        Err(corrupt(&self.path(number), offset as usize, reason))
    }
}
