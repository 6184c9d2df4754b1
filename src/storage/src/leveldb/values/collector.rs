//! The garbage collector of a store's value files, which runs on its own thread.
//!
//! It finds the live values by scanning LevelDB, so writes need no bookkeeping and a crash can lose none. Files without live
//! values are reused or deleted. If too much garbage remains, the live values of the emptiest files are written again. That
//! limit is generous, so that overwrites stay cheap. Once keys have been deleted and the store is quiet, a strict one applies, and an
//! even stricter one after the store has opened or shrunk.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::appender::file_bytes;
use super::compactor::{Backlog, Compactor, GarbageLimit, Sample};
use super::encoding::{Location, Payload, Stored};
use super::space::{Usage, WORTHWHILE_BYTES};
use super::{Values, Write, obsolete};
use crate::StorageError;
use crate::leveldb::committer::SharedCommitter;
use crate::leveldb::error::from_io;
use crate::leveldb::files::length_if_there;
use crate::leveldb::handle::Snapshot;

/// The minimum pause between two scans.
const TICK: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 100 });
/// The pause doubles up to this limit while scans free nothing and no file is started.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause is at least this many times as long as the last scan.
const PAUSE_PER_SCAN: u32 = 19;

/// Sealed files may hold as much garbage as live data, and in any case as much as fits into this many files.
const GARBAGE_FILES: u64 = 8;
/// The number of files that one pass empties, and the size of one write that does so.
const RELOCATED_FILES_MAX: usize = 64;
const RELOCATED_BYTES_MAX: u64 = 1 << 20;

/// The number of unused files that are kept for reuse, until no file has been started for `SPARES_KEPT`.
const SPARES_MAX: usize = 8;
const SPARES_KEPT: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 2_000 });

/// The pause between two passes of the compactor. It grows with their duration, up to the second value.
const PASS_PAUSE: (Duration, Duration) =
    (Duration::from_millis(if cfg!(test) { 100 } else { 5_000 }), Duration::from_secs(30));

/// A store is quiet if less than this was written to it during such a pause.
const QUIET_BYTES: u64 = 4 << 20;

/// The compactor waits while the writes of one pause exceed the store's size divided by this. LevelDB then compacts all the time.
const BUSY_PARTS: u64 = 8;

/// A store has shrunk once its live data has fallen below its peak by the peak divided by this.
const SHRUNK_PARTS: u64 = 12;

/// Whether [`use_frequent_compactions`] was called.
#[cfg(feature = "mutants")]
static IS_FREQUENT: AtomicBool = AtomicBool::new(false);

/// Shortens the pause between the compactor's passes for the whole process, so that a short simulation has many of them.
#[cfg(feature = "mutants")]
pub fn use_frequent_compactions() {
    IS_FREQUENT.store(true, Ordering::Relaxed);
}

/// The pause of the compactor after a pass of this duration.
fn pause_after(pass: Duration) -> Duration {
    #[cfg(feature = "mutants")]
    if IS_FREQUENT.load(Ordering::Relaxed) {
        return Duration::from_millis(20);
    }
    (pass * PAUSE_PER_SCAN).clamp(PASS_PAUSE.0, PASS_PAUSE.1)
}

/// The handle of the thread. Dropping it ends the thread.
pub(in crate::leveldb) struct Collector {
    signals: Arc<Signals>,
    releaser: Releaser,
    thread: Option<JoinHandle<()>>,
}

/// Hands ended snapshots to the thread, which [releases](obsolete::release) them.
#[derive(Clone)]
pub(in crate::leveldb) struct Releaser {
    ended: Sender<Snapshot>,
    thread: Thread,
}

impl Releaser {
    /// If the store is closed, `snapshot` is dropped immediately.
    pub(in crate::leveldb) fn release(&self, snapshot: Snapshot) {
        drop(self.ended.send(snapshot));
        self.thread.unpark();
    }
}

#[derive(Default)]
struct Signals {
    /// Whether the store has been written to since the last scan began.
    is_dirty: AtomicBool,
    is_closed: AtomicBool,
    /// Whether a snapshot may have kept obsolete tables from being deleted.
    has_pinned_tables: AtomicBool,
    /// The bytes that were written, and the keys that were deleted, since the compactor last looked.
    written: AtomicU64,
    deleted: Mutex<Sample>,
    /// The size of the live data, and its peak since the store last shrank. Both are 0 unless the store's owner reports them.
    live: AtomicU64,
    peak: AtomicU64,
    /// Whether the thread has ever run out of work.
    #[cfg(test)]
    has_idled: AtomicBool,
}

impl Signals {
    fn has_shrunk(&self) -> bool {
        let peak = self.peak.load(Ordering::SeqCst);
        peak.saturating_sub(self.live.load(Ordering::SeqCst)) >= WORTHWHILE_BYTES.max(peak / SHRUNK_PARTS)
    }

    fn deleted(&self) -> MutexGuard<'_, Sample> {
        self.deleted.lock()
    }
}

impl Collector {
    pub(in crate::leveldb) fn start(
        values: &Arc<Values>,
        committer: SharedCommitter,
    ) -> Result<Self, StorageError> {
        let signals = Arc::new(Signals { is_dirty: true.into(), ..Signals::default() });
        let (sender, ended) = channel();
        let worker = Worker {
            values: values.clone(),
            committer,
            signals: signals.clone(),
            retired: Vec::new(),
            backlog: Backlog::whole_store(),
            is_shrinking: false,
            limit_when_quiet: Some(GarbageLimit::Tenth),
            limit_now: None,
            ended,
            lacks_space: Cell::default(),
        };
        let thread = thread::Builder::new().name("leveldb-collect".to_owned()).spawn(|| worker.run());
        let thread = thread
            .map_err(|error| from_io("starting the garbage collector of", &values.directory, &error))?;
        let releaser = Releaser { ended: sender, thread: thread.thread().clone() };
        Ok(Self { signals, releaser, thread: Some(thread) })
    }

    /// Reports that a snapshot has been taken, and returns the means to release it.
    pub(in crate::leveldb) fn notify_of_snapshot(&self) -> Releaser {
        if !self.signals.has_pinned_tables.swap(true, Ordering::SeqCst) {
            self.wake();
        }
        self.releaser.clone()
    }

    pub(in crate::leveldb) fn notify_of_live_bytes(&self, bytes: u64) {
        let had_shrunk = self.signals.has_shrunk();
        self.signals.live.store(bytes, Ordering::SeqCst);
        self.signals.peak.fetch_max(bytes, Ordering::SeqCst);
        if self.signals.has_shrunk() && !had_shrunk {
            self.wake();
        }
    }

    /// Reports completed `writes`.
    pub(in crate::leveldb) fn notify(&self, writes: &[Write<'_>], has_value_files: bool) {
        let mut is_news = has_value_files && !self.signals.is_dirty.swap(true, Ordering::SeqCst);
        let (mut deleted, mut bytes) = (None, 0);
        for (key, payload) in writes {
            bytes += key.len() + payload.as_ref().map_or(0, |payload| payload.bytes.len());
            if payload.is_none() {
                let sample = deleted.get_or_insert_with(|| self.signals.deleted());
                is_news |= sample.is_empty();
                sample.add(key);
            }
        }
        self.signals.written.fetch_add(bytes as u64, Ordering::Relaxed);
        if is_news {
            self.wake();
        }
    }

    #[cfg(test)]
    pub(super) fn has_idled(&self) -> bool {
        self.signals.has_idled.load(Ordering::SeqCst)
    }

    fn wake(&self) {
        if let Some(thread) = &self.thread {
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
    backlog: Backlog,
    /// Whether the store has shrunk, and the backlog has not been empty since.
    is_shrinking: bool,
    /// The strict limit on the garbage in value files that applies once the store is quiet, and the one for the next scan.
    limit_when_quiet: Option<GarbageLimit>,
    limit_now: Option<GarbageLimit>,
    ended: Receiver<Snapshot>,
    lacks_space: Cell<bool>,
}

/// The result of emptying value files.
#[derive(Default)]
struct Relocated {
    has_retired: bool,
    /// Whether a file was left for lack of disk space.
    has_postponed: bool,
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
        let mut next_pass = None;
        let mut pause = pause_after(Duration::ZERO);
        while !self.is_closed() {
            self.release_snapshots();
            if next_pass.take_if(|at| *at <= Instant::now()).is_some() {
                let begun = Instant::now();
                let exempt = self.compact().unwrap_or_else(|error| {
                    tracing::warn!(target: "eraft::storage::leveldb::values", %error, "cannot free the space of deleted keys");
                    Duration::ZERO
                });
                pause = pause_after(begun.elapsed().saturating_sub(exempt));
            }
            if next_pass.is_none() && self.has_pass_pending() {
                self.signals.written.store(0, Ordering::Relaxed);
                next_pass = Some(Instant::now() + pause);
            }
            let now_started = self.committer.lock().appender.started;
            if std::mem::replace(&mut started, now_started) != now_started {
                (backoff, used_at) = (TICK, Instant::now());
            }
            if self.limit_now.is_some() {
                backoff = TICK;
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
            } else if let Some(at) = next_pass {
                thread::park_timeout(at.saturating_duration_since(Instant::now()));
            } else if !self.has_pass_pending() {
                #[cfg(test)]
                self.signals.has_idled.store(true, Ordering::SeqCst);
                thread::park();
            }
        }
    }

    fn is_closed(&self) -> bool {
        self.signals.is_closed.load(Ordering::SeqCst)
    }

    fn has_pass_pending(&self) -> bool {
        !self.backlog.is_empty()
            || self.limit_when_quiet.is_some()
            || self.signals.has_shrunk()
            || !self.signals.deleted().is_empty()
            || self.signals.has_pinned_tables.load(Ordering::SeqCst)
    }

    fn release_snapshots(&self) {
        let ended: Vec<Snapshot> = self.ended.try_iter().collect();
        if !ended.is_empty()
            && let Err(error) = obsolete::release(&self.values, ended)
        {
            tracing::warn!(target: "eraft::storage::leveldb::values", %error, "cannot delete obsolete tables");
        }
    }

    /// Runs a pass of the compactor, unless it would be in vain, and asks for a strict collection if one is due. Returns the time that
    /// does not count towards the next pause.
    fn compact(&mut self) -> Result<Duration, StorageError> {
        let (usage, written) = (Usage::of(&self.values)?, self.signals.written.load(Ordering::Relaxed));
        // A snapshot pins the tables, so a compaction would only need more space.
        if self.values.has_snapshot() || written > QUIET_BYTES.max(usage.total / BUSY_PARTS) {
            return Ok(Duration::ZERO);
        }
        let is_quiet = written <= QUIET_BYTES;
        let deleted = std::mem::take(&mut *self.signals.deleted());
        if !deleted.is_empty() {
            self.limit_when_quiet = self.limit_when_quiet.max(Some(GarbageLimit::Quarter));
        }
        self.is_shrinking &= !self.backlog.is_empty();
        self.backlog.add(deleted);
        if self.signals.has_shrunk() {
            self.signals.peak.store(self.signals.live.load(Ordering::SeqCst), Ordering::SeqCst);
            self.is_shrinking = true;
            self.backlog.restart_sweep();
            self.collect_strictly(GarbageLimit::Tenth);
        }
        if is_quiet && let Some(limit) = self.limit_when_quiet.take() {
            self.collect_strictly(limit);
        }
        let compactor = Compactor {
            values: &self.values,
            committer: &self.committer,
            is_closed: &self.signals.is_closed,
            lacks_space: &self.lacks_space,
            is_urgent: is_quiet || self.is_shrinking,
        };
        if self.signals.has_pinned_tables.swap(false, Ordering::SeqCst) {
            compactor.delete_obsolete_tables(&usage);
        }
        compactor.run(&mut self.backlog, &usage)
    }

    fn collect_strictly(&mut self, limit: GarbageLimit) {
        self.committer.lock().appender.seal_from(WORTHWHILE_BYTES);
        self.limit_now = self.limit_now.max(Some(limit));
        self.signals.is_dirty.store(true, Ordering::SeqCst);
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
        // Closing the store waits for this thread. The next open finds the files that remain.
        for path in
            excess.into_iter().take_while(|_| !self.is_closed()).map(|number| self.values.path(number))
        {
            if let Err(error) = fs::remove_file(&path) {
                let path = path.display();
                tracing::warn!(target: "eraft::storage::leveldb::values", %path, %error, "cannot delete an unused value file");
            }
        }
        has_spares || !self.retired.is_empty()
    }

    fn collect(&mut self, scan_time: &mut Duration) -> Result<(), StorageError> {
        let begun = Instant::now();
        let limit = self.limit_now.take();
        let sealed = self.committer.lock().appender.sealed();
        // The size and the live bytes of each file.
        let mut usage = BTreeMap::new();
        for number in sealed {
            usage.insert(number, (length_if_there(&self.values.path(number))?.unwrap_or(0), 0));
        }
        let bytes: u64 = usage.values().map(|(size, _)| size).sum();
        // A scan is not worth its cost if it can free only a small part of the store.
        let is_scanned = !usage.is_empty()
            && bytes >= limit.unwrap_or(GarbageLimit::Quarter).of(Usage::of(&self.values)?.tables)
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
        let relocated =
            self.relocate(&emptiest(&usage, limit), if limit.is_some() { 0 } else { SPARES_MAX })?;
        if relocated.has_retired {
            // More files may need to be emptied, even if nothing else is written.
            self.signals.is_dirty.store(true, Ordering::SeqCst);
            self.limit_now = limit;
        } else if relocated.has_postponed {
            self.limit_when_quiet = self.limit_when_quiet.max(limit);
        }
        Ok(())
    }

    /// Visits every key whose value is in a file. Returns false if the store was closed first.
    fn scan(&self, mut visit: impl FnMut(&[u8], Location, bool)) -> Result<bool, StorageError> {
        let mut result = Ok(true);
        self.values.scan(&[], |key, stored| {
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

    /// Writes the live values of `files` again, as far as the disk has space, and retires the files.
    fn relocate(&mut self, files: &[u64], spares_max: usize) -> Result<Relocated, StorageError> {
        let mut by_file: BTreeMap<u64, Vec<Live>> =
            files.iter().map(|number| (*number, Vec::new())).collect();
        let list = |key: &[u8], location: Location, is_compressed| {
            if let Some(values) = by_file.get_mut(&location.file) {
                values.push(Live { key: key.to_vec(), location, is_compressed });
            }
        };
        let mut relocated = Relocated::default();
        if files.is_empty() || !self.scan(list)? {
            return Ok(relocated);
        }
        for (number, values) in by_file {
            if self.move_values(number, values)? {
                self.retire(number);
                self.release(spares_max);
                relocated.has_retired = true;
            } else {
                relocated.has_postponed = true;
            }
        }
        Ok(relocated)
    }

    /// Moves the live `values` out of the file `number`, in chunks from its end. If disk space is scarce, the file is truncated after each
    /// chunk, so that one chunk is all the space that is needed. Returns whether all were moved.
    fn move_values(&self, number: u64, mut values: Vec<Live>) -> Result<bool, StorageError> {
        values.sort_by_key(|live| live.location.offset);
        let mut open = None;
        while !values.is_empty() {
            let mut bytes = 0;
            let fills_chunk = |live: &Live| {
                bytes += live.location.length;
                bytes >= RELOCATED_BYTES_MAX
            };
            let chunk = values.split_off(values.iter().rposition(fills_chunk).unwrap_or(0));
            let is_scarce = !self.values.has_ample_space();
            let fits = self.values.has_space_for(bytes) && (!is_scarce || self.values.is_exclusive(number));
            if self.is_closed() || !fits {
                return Ok(false);
            }
            let payloads = chunk.iter().map(|live| Ok((live, self.values.read(live.location, &mut open)?)));
            self.rewrite(payloads.collect::<Result<_, StorageError>>()?)?;
            if is_scarce {
                // The scan has found all keys that point to this file, and every write before the rewrite is durable.
                self.values.truncate(number, chunk[0].location.offset)?;
            }
        }
        Ok(true)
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
fn emptiest(usage: &BTreeMap<u64, (u64, u64)>, limit: Option<GarbageLimit>) -> Vec<u64> {
    let garbage = |(size, live): &(u64, u64)| size.saturating_sub(*live);
    let allowed = (GARBAGE_FILES * file_bytes()).max(usage.values().map(|(_, live)| live).sum());
    let mut excess = usage.values().map(garbage).sum::<u64>().saturating_sub(allowed);
    let mut files: Vec<_> = usage.iter().collect();
    files.sort_by_key(|(_, (size, live))| live.saturating_mul(1024) / size.max(&1));
    let needed = files.into_iter().take(RELOCATED_FILES_MAX).take_while(|(_, usage)| {
        let is_needed = excess > 0 || limit.is_some_and(|limit| garbage(usage) > limit.of(usage.0));
        excess = excess.saturating_sub(garbage(usage));
        is_needed
    });
    needed.map(|(number, _)| *number).collect()
}
