//! The garbage collector of a store's value files, which runs on its own thread.
//!
//! It finds the live values by scanning LevelDB, so writes need no bookkeeping and a crash can lose none. Files without live
//! values are reused or deleted. If too much garbage remains, the live values of the emptiest files are written again.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Values;
use super::appender::FILE_BYTES;
use super::encoding::{Location, Payload, Stored};
use crate::StorageError;
use crate::leveldb::committer::SharedCommitter;
use crate::leveldb::error::from_io;
use crate::leveldb::files::{length_if_there, names_in};

/// The minimum pause between two scans.
const TICK: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 100 });
/// The pause doubles up to this limit while scans free nothing and no file is started.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause is at least this many times as long as the last scan.
const PAUSE_PER_SCAN: u32 = 19;

/// Sealed files may hold as much garbage as live data, and in any case this much.
const GARBAGE_BYTES: u64 = 8 * FILE_BYTES;
/// The number of files that one pass empties, and the size of one write that does so.
const RELOCATED_FILES_MAX: usize = 64;
const RELOCATED_BYTES_MAX: u64 = 1 << 20;

/// The number of unused files that are kept for reuse, until no file has been started for `SPARES_KEPT`.
const SPARES_MAX: usize = 8;
const SPARES_KEPT: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 2_000 });

/// The handle of the thread. Dropping it ends the thread.
pub(in crate::leveldb) struct Collector {
    signals: Arc<Signals>,
    thread: Option<JoinHandle<()>>,
}

struct Signals {
    /// Whether the store has been written to since the last scan began.
    is_dirty: AtomicBool,
    is_closed: AtomicBool,
}

impl Collector {
    pub(in crate::leveldb) fn start(
        values: &Arc<Values>,
        committer: SharedCommitter,
    ) -> Result<Self, StorageError> {
        let signals = Arc::new(Signals { is_dirty: true.into(), is_closed: false.into() });
        let worker =
            Worker { values: values.clone(), committer, signals: signals.clone(), retired: Vec::new() };
        let thread = thread::Builder::new().name("leveldb-collect".to_owned()).spawn(|| worker.run());
        let thread = thread
            .map_err(|error| from_io("starting the garbage collector of", &values.directory, &error))?;
        Ok(Self { signals, thread: Some(thread) })
    }

    /// Reports a completed write to a store that has value files.
    pub(in crate::leveldb) fn notify(&self) {
        if !self.signals.is_dirty.swap(true, Ordering::SeqCst)
            && let Some(thread) = &self.thread
        {
            thread.thread().unpark();
        }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.signals.is_closed.store(true, Ordering::SeqCst);
        let Some(thread) = self.thread.take() else { return };
        thread.thread().unpark();
        if thread.join().is_err() {
            tracing::error!(target: "eraft::storage::leveldb::values", "a store's garbage collector panicked");
        }
    }
}

struct Worker {
    values: Arc<Values>,
    committer: SharedCommitter,
    signals: Arc<Signals>,
    /// Files without live values that a snapshot may still read.
    retired: Vec<(u64, Arc<()>)>,
}

/// A key whose value is in a file.
struct Live {
    key: Vec<u8>,
    location: Location,
    is_compressed: bool,
}

impl Worker {
    fn run(mut self) {
        let (mut scanned_at, mut scan_time, mut backoff) = (Instant::now(), Duration::ZERO, TICK);
        let (mut started, mut used_at) = (0, Instant::now());
        while !self.is_closed() {
            let now_started = self.committer.lock().appender.started;
            if std::mem::replace(&mut started, now_started) != now_started {
                (backoff, used_at) = (TICK, Instant::now());
            }
            if scanned_at.elapsed() >= backoff.max(scan_time * PAUSE_PER_SCAN)
                && self.signals.is_dirty.swap(false, Ordering::SeqCst)
            {
                let retired = self.retired.len();
                if let Err(error) = self.collect(&mut scan_time) {
                    tracing::warn!(target: "eraft::storage::leveldb::values", %error, "cannot free unused value files");
                }
                backoff = if self.retired.len() > retired { TICK } else { PAUSE_MAX.min(2 * backoff) };
                scanned_at = Instant::now();
            }
            let has_unused_files = self.release(if used_at.elapsed() < SPARES_KEPT { SPARES_MAX } else { 0 });
            if has_unused_files || self.signals.is_dirty.load(Ordering::SeqCst) {
                thread::park_timeout(TICK);
            } else {
                thread::park();
            }
        }
    }

    fn is_closed(&self) -> bool {
        self.signals.is_closed.load(Ordering::SeqCst)
    }

    /// Turns retired files that nobody reads into spares, and deletes all but `spares_max` spares. Returns whether retired or
    /// spare files remain.
    fn release(&mut self, spares_max: usize) -> bool {
        let unread = self.retired.extract_if(.., |(_, pin)| Arc::strong_count(pin) == 1);
        let mut committer = self.committer.lock();
        let spares = &mut committer.appender.spares;
        spares.extend(unread.map(|(number, _)| number));
        let excess = spares.split_off(spares.len().min(spares_max));
        let has_spares = !spares.is_empty();
        drop(committer);
        for path in excess.into_iter().map(|number| self.values.path(number)) {
            if let Err(error) = fs::remove_file(&path) {
                let path = path.display();
                tracing::warn!(target: "eraft::storage::leveldb::values", %path, %error, "cannot delete an unused value file");
            }
        }
        has_spares || !self.retired.is_empty()
    }

    fn collect(&mut self, scan_time: &mut Duration) -> Result<(), StorageError> {
        let begun = Instant::now();
        let sealed = self.committer.lock().appender.sealed();
        // The size and the live bytes of each file.
        let mut usage = BTreeMap::new();
        for number in sealed {
            usage.insert(number, (length_if_there(&self.values.path(number))?.unwrap_or(0), 0));
        }
        let bytes: u64 = usage.values().map(|(size, _)| size).sum();
        // A scan is not worth its cost if it can free only a small part of the store.
        let is_scanned = !usage.is_empty()
            && bytes >= self.table_bytes()? / 4
            && self.scan(|_, location, _| {
                if let Some((_, live)) = usage.get_mut(&location.file) {
                    *live += location.length;
                }
            })?;
        *scan_time = begun.elapsed();
        if !is_scanned {
            return Ok(());
        }
        usage.iter().filter(|(_, (_, live))| *live == 0).for_each(|(number, _)| self.retire(*number));
        usage.retain(|_, (_, live)| *live > 0);
        self.relocate(&emptiest(&usage))
    }

    fn table_bytes(&self) -> Result<u64, StorageError> {
        let directory = &self.values.directory;
        let tables = names_in(directory)?.into_iter().filter(|name| name.ends_with(".ldb"));
        tables.map(|name| Ok(length_if_there(&directory.join(name))?.unwrap_or(0))).sum()
    }

    /// Visits every key whose value is in a file. Returns false if the store was closed first.
    fn scan(&self, mut visit: impl FnMut(&[u8], Location, bool)) -> Result<bool, StorageError> {
        let (snapshot, mut result) = (self.values.database.snapshot(), Ok(true));
        self.values.scan(&[], Some(&snapshot), |key, stored| {
            match Stored::decode(stored) {
                _ if self.is_closed() => result = Ok(false),
                None => result = Err(self.values.undecodable()),
                Some(Stored::InFile { location, is_compressed }) => visit(key, location, is_compressed),
                Some(Stored::Inline(_)) => {}
            }
            if result == Ok(true) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    fn retire(&mut self, number: u64) {
        // A write is visible before it is durable. It is durable once its writer has released the lock without a failure.
        let committer = self.committer.lock();
        if !committer.has_failed() {
            self.retired.extend(self.values.change_files(|files| files.remove_entry(&number)));
        }
    }

    /// Writes the live values of `files` again, and retires the files.
    fn relocate(&mut self, files: &[u64]) -> Result<(), StorageError> {
        let mut by_file: BTreeMap<u64, Vec<Live>> =
            files.iter().map(|number| (*number, Vec::new())).collect();
        let list = |key: &[u8], location: Location, is_compressed| {
            if let Some(values) = by_file.get_mut(&location.file) {
                values.push(Live { key: key.to_vec(), location, is_compressed });
            }
        };
        if files.is_empty() || !self.scan(list)? {
            return Ok(());
        }
        for (number, values) in by_file {
            let (mut chunk, mut bytes, mut open) = (Vec::new(), 0, None);
            for live in &values {
                if self.is_closed() {
                    return Ok(());
                }
                chunk.push((live, self.values.read(live.location, &mut open)?));
                bytes += live.location.length;
                if bytes >= RELOCATED_BYTES_MAX {
                    self.rewrite(std::mem::take(&mut chunk))?;
                    bytes = 0;
                }
            }
            self.rewrite(chunk)?;
            self.retire(number);
        }
        // More files may need to be emptied, even if nothing else is written.
        self.signals.is_dirty.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Writes those of the payloads whose keys have not changed since the scan.
    fn rewrite(&self, chunk: Vec<(&Live, Vec<u8>)>) -> Result<(), StorageError> {
        let (mut committer, mut writes) = (self.committer.lock(), Vec::new());
        for (&Live { ref key, location, is_compressed }, bytes) in chunk {
            let scanned = Stored::InFile { location, is_compressed }.encode();
            if self.values.stored(key, None)?.as_deref() == Some(&scanned[..]) {
                writes.push((&key[..], Some(Payload { bytes: bytes.into(), is_compressed })));
            }
        }
        committer.commit(&writes)
    }
}

/// Chooses the files to empty, given the size and the live bytes of each.
fn emptiest(usage: &BTreeMap<u64, (u64, u64)>) -> Vec<u64> {
    let garbage = |(size, live): &(u64, u64)| size.saturating_sub(*live);
    let allowed = GARBAGE_BYTES.max(usage.values().map(|(_, live)| live).sum());
    let mut excess = usage.values().map(garbage).sum::<u64>().saturating_sub(allowed);
    let mut files: Vec<_> = usage.iter().collect();
    files.sort_by_key(|(_, (size, live))| live.saturating_mul(1024) / size.max(&1));
    let needed = files.into_iter().take(RELOCATED_FILES_MAX).take_while(|(_, usage)| {
        let is_needed = excess > 0;
        excess = excess.saturating_sub(garbage(usage));
        is_needed
    });
    needed.map(|(number, _)| *number).collect()
}
