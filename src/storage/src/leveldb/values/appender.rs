//! Encodes the values of a write, and appends the large ones to the current value file.

use std::fs::File;
use std::io::{self, IoSlice, Write as _};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::encoding::{Location, Payload, Stored, is_encoded};
use super::{SUFFIX, Values};
use crate::StorageError;
use crate::leveldb::error::from_io;
use crate::leveldb::files::{names_in, remove_if_linked, sync_directory};
use crate::leveldb::handle::WriteBatch;
use crate::leveldb::migrate::markers::mark_encoded;
use crate::leveldb::private;

/// Only values of at least this size go to a value file.
const VALUE_BYTES_MIN: usize = 4 << 10;

/// They do so only if a write has this many bytes of them, because the file costs a second fsync.
const WRITE_BYTES_MIN: u64 = 128 << 10;

/// Whether [`use_small_value_files`] was called.
#[cfg(feature = "mutants")]
static IS_SMALL: std::sync::OnceLock<()> = std::sync::OnceLock::new();

/// Lowers the thresholds of value files for the whole process, so that a simulation with little data fills and collects them.
#[cfg(feature = "mutants")]
pub fn use_small_value_files() {
    let _ = IS_SMALL.set(());
}

/// Returns `size`, or a much smaller one after `use_small_value_files`.
fn scaled(size: u64) -> u64 {
    #[cfg(feature = "mutants")]
    if IS_SMALL.get().is_some() {
        return size >> 10;
    }
    size
}

/// A file that has reached this size is sealed before the next write.
pub(super) fn file_bytes() -> u64 {
    scaled(if cfg!(test) { 512 << 10 } else { 16 << 20 })
}

/// A key with its new payload, or with `None` for a delete.
pub(in crate::leveldb) type Write<'a> = (&'a [u8], Option<Payload<'a>>);

/// The writing side of a store's value files.
pub(in crate::leveldb) struct Appender {
    values: Arc<Values>,
    current: Option<Current>,
    next_number: u64,
    /// The number of files that were started or reused since the store was opened.
    pub(super) started: u64,
    /// Files without live values. Overwriting one is cheaper than creating one, because an fsync then has no metadata to write.
    pub(super) spares: Vec<u64>,
    has_marker: bool,
}

struct Current {
    number: u64,
    file: File,
    length: u64,
}

impl Appender {
    /// Finds the existing files, which all count as sealed.
    pub(in crate::leveldb) fn open(values: Arc<Values>) -> Result<Self, StorageError> {
        let names = names_in(&values.directory)?;
        let numbers: Vec<u64> =
            names.iter().filter_map(|name| name.strip_suffix(SUFFIX)?.parse().ok()).collect();
        // A scratch copy of a directory has links to the original's files, which it must never reuse.
        let own = numbers.iter().filter(|number| !values.path(**number).is_symlink());
        values.change_files(|files| files.extend(own.map(|number| (*number, Arc::new(())))));
        let next_number = numbers.iter().max().map_or(1, |last| last.saturating_add(1));
        Ok(Self { values, current: None, next_number, started: 0, spares: Vec::new(), has_marker: false })
    }

    /// The files that no later write can point to.
    pub(super) fn sealed(&self) -> Vec<u64> {
        let current = self.current.as_ref().map(|current| current.number);
        self.values.pin().keys().copied().filter(|number| Some(*number) != current).collect()
    }

    /// Seals the current file if it has at least `bytes`, so that its garbage can be collected.
    pub(super) fn seal_from(&mut self, bytes: u64) {
        self.current.take_if(|current| current.length >= bytes);
    }

    /// Returns the LevelDB batch for `writes`, after making everything durable that the batch points to.
    pub(in crate::leveldb) fn prepare(&mut self, writes: &[Write<'_>]) -> Result<WriteBatch, StorageError> {
        let is_large = |payload: &Payload<'_>| payload.bytes.len() >= VALUE_BYTES_MIN;
        let payloads = writes.iter().filter_map(|(_, payload)| payload.as_ref());
        let large: Vec<&[u8]> = payloads.filter(|it| is_large(it)).map(|it| &it.bytes[..]).collect();
        let is_worthwhile =
            large.iter().map(|bytes| bytes.len() as u64).sum::<u64>() >= scaled(WRITE_BYTES_MIN);
        let mut locations = if is_worthwhile { self.append(&large)? } else { Vec::new() }.into_iter();
        let (mut batch, mut needs_marker) = (WriteBatch::new(), false);
        for (key, payload) in writes {
            let stored = payload.as_ref().map(|payload| {
                let is_compressed = payload.is_compressed;
                match is_large(payload).then(|| locations.next()).flatten() {
                    Some(location) => Stored::InFile { location, is_compressed }.encode(),
                    None => {
                        Stored::Inline(Payload { bytes: payload.bytes[..].into(), is_compressed }).encode()
                    }
                }
            });
            needs_marker |= stored.as_deref().is_some_and(is_encoded);
            batch.add(key, stored.as_deref());
        }
        if needs_marker && !self.has_marker {
            mark_encoded(&self.values.directory)?;
            self.has_marker = true;
        }
        Ok(batch)
    }

    fn append(&mut self, payloads: &[&[u8]]) -> Result<Vec<Location>, StorageError> {
        let current = match self.current.take().filter(|current| current.length < file_bytes()) {
            Some(current) => current,
            None => self.start_file()?,
        };
        let Current { number, file, length: end } = self.current.insert(current);
        let written = write_all(file, payloads).and_then(|()| file.sync_data());
        written.map_err(|error| from_io("writing to", &self.values.path(*number), &error))?;
        let locate = |payload: &&[u8]| {
            let (offset, length) = (*end, payload.len() as u64);
            *end += length;
            Location { file: *number, offset, length, checksum: xxh3_64(payload) }
        };
        Ok(payloads.iter().map(locate).collect())
    }

    fn start_file(&mut self) -> Result<Current, StorageError> {
        let mut spare = self.spares.pop();
        if let Some(number) = spare
            && remove_if_linked(&self.values.path(number))?
        {
            spare = None;
        }
        let number = spare.unwrap_or(self.next_number);
        self.next_number = self.next_number.max(number.saturating_add(1));
        let path = self.values.path(number);
        let file = private::options().write(true).create_new(spare.is_none()).open(&path);
        let file = file.map_err(|error| from_io("opening", &path, &error))?;
        // A spare's name may not be durable either, if an earlier process was killed just after creating it.
        sync_directory(&self.values.directory)?;
        self.values.change_files(|files| files.insert(number, Arc::new(())));
        self.started += 1;
        Ok(Current { number, file, length: 0 })
    }
}

fn write_all(file: &mut File, payloads: &[&[u8]]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = payloads.iter().map(|payload| IoSlice::new(payload)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut rest, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
