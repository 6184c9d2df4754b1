//! A safe wrapper around LevelDB's C API. No other module calls that API.
//!
//! Invariants: every pointer has one owner, whose `Drop` frees it; a snapshot keeps its database alive; and
//! the block cache and filter policy outlive the database that uses them. Errors are returned as LevelDB's
//! messages, which `super::error` converts to typed errors. An error is never reported as a missing key.
//! Paranoid checks and checksum verification are always enabled.

mod checksum;
mod cursor;
mod env;
mod snapshot;

use std::any::Any;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_char};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr::{NonNull, null_mut};
use std::sync::{Arc, Once};

use errno::{Errno, errno, set_errno};
use leveldb_sys as sys;

pub use cursor::{Caching, Cursor, InternalKey};
pub use snapshot::Snapshot;

/// The default block cache size per store. Override it with [`Sizes`].
pub const BLOCK_CACHE_BYTES: usize = 8 << 20;

/// The bloom filter's bits per key, for a false positive rate of about 1%.
pub const BLOOM_BITS_PER_KEY: i32 = 10;

/// The default memtable size. A full memtable is flushed to an SSTable and its write-ahead log is deleted, so
/// this bounds the data replayed on restart. Override it with [`Sizes`].
pub const WRITE_BUFFER_BYTES: usize = 16 << 20;

/// LevelDB's default size of a table's blocks, which suits point reads.
pub const BLOCK_BYTES: usize = 4 << 10;

/// The memory settings of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The size of the block cache.
    pub block_cache_bytes: usize,
    /// The size at which the memtable is flushed to an SSTable. LevelDB clamps it to between 64 KiB and 1
    /// GiB.
    pub write_buffer_bytes: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { block_cache_bytes: BLOCK_CACHE_BYTES, write_buffer_bytes: WRITE_BUFFER_BYTES }
    }
}

unsafe extern "C" {
    /// `leveldb::EnvPosixTestHelper::SetReadOnlyMMapLimit(int)`, for which the C interface has no name.
    #[link_name = "_ZN7leveldb18EnvPosixTestHelper20SetReadOnlyMMapLimitEi"]
    fn set_read_only_mmap_limit(limit: std::ffi::c_int);
}

/// Makes LevelDB read SSTables with system calls instead of mmap. Mapped pages touched by a scan would count
/// towards the process's memory, and an I/O error would kill the process with SIGBUS instead of failing the
/// read.
fn read_tables_by_calls() {
    static ONCE: Once = Once::new();
    // SAFETY: sets a number that LevelDB looks at when its environment is made, at the first open; we come before.
    ONCE.call_once(|| unsafe { set_read_only_mmap_limit(0) });
}

/// An error message of LevelDB.
pub type Message = String;

/// An open LevelDB database. Any thread may read, concurrently with one writer.
pub struct Database {
    db: NonNull<sys::leveldb_t>,
    /// A write flushes the memtable only if the memtable is larger than this.
    pub write_buffer_bytes: usize,
    /// Released after the database, for which LevelDB only borrows them.
    _borrowed: (Cache, Filter),
    /// The directory's lock, or anything else that must not be released before the database is closed.
    _keep: Arc<dyn Any + Send + Sync>,
}

// SAFETY: `leveldb_t` is documented as safe for use by several threads without external synchronisation; cache and
// filter are only touched by LevelDB, which locks them itself, and by Drop.
unsafe impl Send for Database {}
// SAFETY: as above.
unsafe impl Sync for Database {}

impl Database {
    /// Opens the database in the directory `path`, creating it if it is missing and `create` is set. `keep`
    /// is dropped after the database is closed.
    pub fn open(
        path: &Path,
        create: bool,
        sizes: Sizes,
        block_bytes: usize,
        keep: Arc<dyn Any + Send + Sync>,
    ) -> Result<Self, Message> {
        let name = CString::new(path.as_os_str().as_bytes())
            .map_err(|_| "the path contains a NUL byte".to_string())?;
        read_tables_by_calls();
        let (options, cache, filter) = (Options::new(), Cache::new(sizes.block_cache_bytes), Filter::new());
        // SAFETY: `options`, `cache` and `filter` are live; the database borrows the latter two and is closed before
        // they are released (see Drop and the order of fields).
        unsafe {
            sys::leveldb_options_set_env(options.0, env::get());
            sys::leveldb_options_set_create_if_missing(options.0, create.into());
            sys::leveldb_options_set_paranoid_checks(options.0, 1);
            sys::leveldb_options_set_write_buffer_size(options.0, sizes.write_buffer_bytes);
            sys::leveldb_options_set_block_size(options.0, block_bytes);
            sys::leveldb_options_set_compression(options.0, sys::Compression::No);
            sys::leveldb_options_set_cache(options.0, cache.0);
            sys::leveldb_options_set_filter_policy(options.0, filter.0);
        }
        // SAFETY: `options` and `name` live through the call; the error pointer is a null that LevelDB may set.
        let db = checked(|error| unsafe { sys::leveldb_open(options.0, name.as_ptr(), error) })?;
        let db = NonNull::new(db)
            .ok_or_else(|| "LevelDB failed to open the store without reporting an error".to_string())?;
        let write_buffer_bytes = sizes.write_buffer_bytes.clamp(64 << 10, 1 << 30);
        Ok(Self { db, write_buffer_bytes, _borrowed: (cache, filter), _keep: keep })
    }

    /// Opens or creates a database with the blocks of a state store.
    #[cfg(test)]
    pub fn for_test(path: &Path, sizes: Sizes) -> Self {
        Self::open(path, true, sizes, BLOCK_BYTES, Arc::new(())).expect("the database opens")
    }

    /// Writes `batch` atomically and fsyncs it.
    pub fn write_synced(&self, batch: &mut WriteBatch) -> Result<(), Message> {
        self.write(batch, &WriteOptions::new(true))
    }

    /// Writes `batch` atomically. The caller must fsync the write-ahead log before the next write.
    pub fn write_unsynced(&self, batch: &mut WriteBatch) -> Result<(), Message> {
        self.write(batch, &WriteOptions::new(false))
    }

    fn write(&self, batch: &mut WriteBatch, options: &WriteOptions) -> Result<(), Message> {
        // SAFETY: database, options and batch are live; LevelDB sets the batch's sequence number, and we have it alone.
        checked(|error| unsafe { sys::leveldb_write(self.db.as_ptr(), options.0, batch.batch, error) })
    }

    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Message> {
        let options = ReadOptions::verified(Caching::Fill);
        let mut length = 0;
        set_errno(Errno(0));
        // SAFETY: database and options are live, `key` is readable for its length, `length` is writable.
        let value = checked(|error| unsafe {
            sys::leveldb_get(
                self.db.as_ptr(),
                options.0,
                key.as_ptr().cast(),
                key.len(),
                &raw mut length,
                error,
            )
        })?;
        // An empty value is `malloc(0)`, for which the supported C libraries (glibc, musl, macOS) return a unique
        // pointer.
        let Some(value) = NonNull::new(value) else {
            // Null means a missing key or a missing file: LevelDB calls both "not found", and its C interface drops the
            // message. A failure to open a file sets errno, and nothing sets errno back to 0, so look closer if it is
            // set.
            return if errno() == Errno(0) { Ok(None) } else { self.cursor(Caching::Fill).get(key) };
        };
        // SAFETY: LevelDB returned `length` bytes at `value`, which are ours until freed.
        let copy = unsafe { std::slice::from_raw_parts(value.as_ptr().cast::<u8>(), length) }.to_vec();
        // SAFETY: the value was allocated by LevelDB for us and is not used after this.
        unsafe { sys::leveldb_free(value.as_ptr().cast()) };
        Ok(Some(copy))
    }

    /// The approximate size of the SSTable data for the keys from `start` up to `end`, including overwritten and deleted pairs.
    pub fn table_bytes_between(&self, start: &[u8], end: &[u8]) -> u64 {
        let [start, end] = [start, end].map(|key| (key.as_ptr().cast::<c_char>(), key.len()));
        let mut bytes = 0;
        // SAFETY: the database is live, each array has the one element that is announced, and the keys are readable.
        unsafe {
            let db = self.db.as_ptr();
            sys::leveldb_approximate_sizes(
                db,
                1,
                &raw const start.0,
                &raw const start.1,
                &raw const end.0,
                &raw const end.1,
                &raw mut bytes,
            );
        }
        bytes
    }

    /// The number of SSTables at level 0.
    pub fn level_0_tables(&self) -> u64 {
        self.property(c"leveldb.num-files-at-level0").parse().unwrap_or(0)
    }

    /// The numbers of the SSTables that hold the current data.
    pub fn live_tables(&self) -> BTreeSet<u64> {
        // A table's line starts as in " 17:2048[". Line breaks in keys are escaped.
        let number = |line: &str| line.strip_prefix(' ')?.split_once(':')?.0.parse().ok();
        self.property(c"leveldb.sstables").lines().filter_map(number).collect()
    }

    fn property(&self, name: &CStr) -> String {
        // SAFETY: the database is live, and the name ends with a zero byte.
        let text = unsafe { sys::leveldb_property_value(self.db.as_ptr(), name.as_ptr()) };
        NonNull::new(text).map(take_text).unwrap_or_default()
    }

    /// Flushes the memtable, starts a new write-ahead log, and merges the SSTables with keys from `start` to `end` down to the
    /// lowest level that has such keys. Blocks until that is done. After a failure, the next write fails.
    ///
    /// Concurrent writes need the precautions of `SharedCommitter::compact`.
    pub fn compact(&self, start: &[u8], end: &[u8]) {
        // SAFETY: the database is live, and the keys are readable for their lengths.
        unsafe {
            sys::leveldb_compact_range(
                self.db.as_ptr(),
                start.as_ptr().cast(),
                start.len(),
                end.as_ptr().cast(),
                end.len(),
            )
        };
        // The caller may decide its next step by the free space.
        env::free_deleted_files();
    }

    /// Writes the memtable to a table, and deletes the files that are no longer needed.
    pub fn flush(&self) {
        // The range ends before it starts, so it selects no table to merge.
        self.compact(&[u8::MAX; 64], &[]);
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // SAFETY: we own the database and every snapshot and iterator is gone: they hold an Arc of it or borrow it.
        unsafe { sys::leveldb_close(self.db.as_ptr()) };
        env::free_deleted_files();
    }
}

/// A batch of writes that LevelDB applies atomically.
pub struct WriteBatch {
    batch: *mut sys::leveldb_writebatch_t,
    /// An upper bound of the memory that the batch takes in the memtable.
    pub memtable_bytes: usize,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        // SAFETY: no preconditions.
        Self { batch: unsafe { sys::leveldb_writebatch_create() }, memtable_bytes: 0 }
    }

    /// Adds a put, or a delete if there is no value.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        // An entry has at most this much for its lengths and its node of the skip list. The arena wastes less than it uses.
        const OVERHEAD_BYTES: usize = 128;
        self.memtable_bytes += 2 * (key.len() + value.map_or(0, <[u8]>::len) + OVERHEAD_BYTES);
        let (key, key_length) = (key.as_ptr().cast(), key.len());
        match value {
            // SAFETY: the batch is live; LevelDB copies key and value, readable for their lengths.
            Some(value) => unsafe {
                sys::leveldb_writebatch_put(self.batch, key, key_length, value.as_ptr().cast(), value.len());
            },
            // SAFETY: as above.
            None => unsafe { sys::leveldb_writebatch_delete(self.batch, key, key_length) },
        }
    }
}

impl Drop for WriteBatch {
    fn drop(&mut self) {
        // SAFETY: we own the batch.
        unsafe { sys::leveldb_writebatch_destroy(self.batch) };
    }
}

/// Runs a call that reports failure through an error pointer, and takes over the message.
fn checked<T>(call: impl FnOnce(*mut *mut c_char) -> T) -> Result<T, Message> {
    let mut error = null_mut();
    let value = call(&raw mut error);
    NonNull::new(error).map_or(Ok(value), |error| Err(take_text(error)))
}

/// Copies and frees a string that LevelDB has returned.
fn take_text(text: NonNull<c_char>) -> String {
    // SAFETY: LevelDB allocated the string for us, ended by a zero byte.
    let copy = unsafe { CStr::from_ptr(text.as_ptr()) }.to_string_lossy().into_owned();
    // SAFETY: the string is not used after this.
    unsafe { sys::leveldb_free(text.as_ptr().cast()) };
    copy
}

/// How a database is opened.
struct Options(*mut sys::leveldb_options_t);

impl Options {
    fn new() -> Self {
        // SAFETY: no preconditions.
        Self(unsafe { sys::leveldb_options_create() })
    }
}

impl Drop for Options {
    fn drop(&mut self) {
        // SAFETY: we own the options; LevelDB copied what it needs when it opened.
        unsafe { sys::leveldb_options_destroy(self.0) };
    }
}

/// How a write is made.
struct WriteOptions(*mut sys::leveldb_writeoptions_t);

impl WriteOptions {
    fn new(is_synced: bool) -> Self {
        // SAFETY: no preconditions; the options just made are live.
        unsafe {
            let options = sys::leveldb_writeoptions_create();
            sys::leveldb_writeoptions_set_sync(options, is_synced.into());
            Self(options)
        }
    }
}

impl Drop for WriteOptions {
    fn drop(&mut self) {
        // SAFETY: we own the options.
        unsafe { sys::leveldb_writeoptions_destroy(self.0) };
    }
}

/// How a read is made.
struct ReadOptions(*mut sys::leveldb_readoptions_t);

impl ReadOptions {
    fn verified(caching: Caching) -> Self {
        // SAFETY: no preconditions; the options just made are live.
        unsafe {
            let options = sys::leveldb_readoptions_create();
            sys::leveldb_readoptions_set_verify_checksums(options, 1);
            sys::leveldb_readoptions_set_fill_cache(options, (caching == Caching::Fill).into());
            Self(options)
        }
    }
}

impl Drop for ReadOptions {
    fn drop(&mut self) {
        // SAFETY: we own the options; an iterator made with them has its own copy.
        unsafe { sys::leveldb_readoptions_destroy(self.0) };
    }
}

/// A block cache.
struct Cache(*mut sys::leveldb_cache_t);

impl Cache {
    fn new(bytes: usize) -> Self {
        // SAFETY: no preconditions.
        Self(unsafe { sys::leveldb_cache_create_lru(bytes) })
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        // SAFETY: we own the cache, and the database that used it is closed or was never opened.
        unsafe { sys::leveldb_cache_destroy(self.0) };
    }
}

/// A bloom filter policy.
struct Filter(*mut sys::leveldb_filterpolicy_t);

impl Filter {
    fn new() -> Self {
        // SAFETY: no preconditions.
        Self(unsafe { sys::leveldb_filterpolicy_create_bloom(BLOOM_BITS_PER_KEY) })
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        // SAFETY: we own the policy, and the database that used it is closed or was never opened.
        unsafe { sys::leveldb_filterpolicy_destroy(self.0) };
    }
}
