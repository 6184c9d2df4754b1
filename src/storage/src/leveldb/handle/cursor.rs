//! Reads a database as of one moment, through an iterator.
//!
//! LevelDB's public iterator stops only at a live key, so it walks over all tombstones behind the end of a range. A cursor uses
//! the internal iterator below it, which yields every entry. It relies on `db/c.cc` of the bundled LevelDB 1.22, where each handle of
//! the C API is a struct with the C++ object, or a pointer to it, as its only field.

use std::ffi::{c_char, c_void};
use std::marker::PhantomData;
use std::ops::ControlFlow;

use leveldb_sys as sys;

use super::{Database, Message, ReadOptions, checked};

unsafe extern "C" {
    /// `leveldb::DBImpl::NewInternalIterator(const ReadOptions&, uint64_t*, uint32_t*)`.
    #[cfg_attr(
        all(target_pointer_width = "64", not(target_vendor = "apple")),
        link_name = "_ZN7leveldb6DBImpl19NewInternalIteratorERKNS_11ReadOptionsEPmPj"
    )]
    #[cfg_attr(
        any(target_pointer_width = "32", target_vendor = "apple"),
        link_name = "_ZN7leveldb6DBImpl19NewInternalIteratorERKNS_11ReadOptionsEPyPj"
    )]
    fn new_internal_iterator(
        database: *mut c_void,
        options: *const c_void,
        sequence: *mut u64,
        seed: *mut u32,
    ) -> *mut c_void;

    /// `operator new(size_t)`.
    #[cfg_attr(target_pointer_width = "64", link_name = "_Znwm")]
    #[cfg_attr(target_pointer_width = "32", link_name = "_Znwj")]
    fn operator_new(bytes: usize) -> *mut c_void;
}

/// The kinds of entries.
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

/// Identifies one version of a key. It is encoded as the key and eight bytes, with the kind below the sequence number.
pub struct InternalKey<'a> {
    pub key: &'a [u8],
    pub sequence: u64,
    pub is_tombstone: bool,
}

impl<'a> InternalKey<'a> {
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (key, tag @ [TOMBSTONE | VALUE, ..]) = bytes.split_last_chunk::<8>()? else { return None };
        Some(Self { key, sequence: u64::from_le_bytes(*tag) >> 8, is_tombstone: tag[0] == TOMBSTONE })
    }
}

/// A version and its value, which is empty for a tombstone.
type Entry<'a> = (InternalKey<'a>, &'a [u8]);

/// Whether a read adds its blocks to the block cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caching {
    Fill,
    /// For long scans, whose blocks would evict those that clients read.
    Bypass,
}

/// Sees the writes that were complete when it was created, and pins the memtables and tables of that moment. After one read has
/// failed, all later ones fail.
pub struct Cursor<'a> {
    iterator: *mut sys::leveldb_iterator_t,
    /// The sequence number of the last visible write.
    visible: u64,
    _database: PhantomData<&'a Database>,
}

// SAFETY: an iterator needs external synchronization, but is not tied to a thread.
unsafe impl Send for Cursor<'_> {}

impl Database {
    pub fn cursor(&self, caching: Caching) -> Cursor<'_> {
        let options = ReadOptions::verified(caching);
        let mut visible = 0;
        let mut seed = 0;
        // SAFETY: the database outlives the iterator, and `DB` is the only base class of `DBImpl`. The handle is built as in
        // `leveldb_create_iterator`, so the C API can use and delete it.
        let iterator = unsafe {
            let database = self.db.cast::<*mut c_void>().read();
            let handle = operator_new(size_of::<*mut c_void>());
            let inner = new_internal_iterator(database, options.0.cast(), &raw mut visible, &raw mut seed);
            handle.cast::<*mut c_void>().write(inner);
            handle.cast()
        };
        Cursor { iterator, visible, _database: PhantomData }
    }
}

impl Cursor<'_> {
    /// The value of `key`.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Message> {
        Ok(self.newest(key)?.filter(|(version, _)| !version.is_tombstone).map(|(_, value)| value.to_vec()))
    }

    /// The newest version of `key`.
    pub fn newest(&mut self, key: &[u8]) -> Result<Option<Entry<'_>>, Message> {
        self.seek(key);
        self.error()?;
        Ok(self.current()?.filter(|(version, _)| version.key == key))
    }

    /// Visits the keys from `start` on, until `visit` breaks. A key that was deleted and is not compacted yet has no value.
    ///
    /// LevelDB skips an unreadable block, which uncovers the older versions of its keys. After an error, the caller must therefore
    /// discard all that it has visited.
    pub fn scan(
        &mut self,
        start: &[u8],
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<(), Message> {
        self.seek(start);
        let mut visited: Option<Vec<u8>> = None;
        while let Some((InternalKey { key, sequence, is_tombstone }, value)) = self.current()? {
            // The entries of one key are ordered from the newest to the oldest.
            if sequence <= self.visible && visited.as_deref() != Some(key) {
                if visit(key, (!is_tombstone).then_some(value)).is_break() {
                    break;
                }
                key.clone_into(visited.get_or_insert_default());
            }
            // SAFETY: the iterator is live and valid.
            unsafe { sys::leveldb_iter_next(self.iterator) };
        }
        self.error()
    }

    /// Moves to the newest visible version of `key`, or else to a later key.
    fn seek(&mut self, key: &[u8]) {
        let target = [key, &(self.visible << 8 | u64::from(VALUE)).to_le_bytes()].concat();
        // SAFETY: the iterator is live; `target` is readable for its length.
        unsafe { sys::leveldb_iter_seek(self.iterator, target.as_ptr().cast(), target.len()) };
    }

    /// The entry at the cursor; `None` at the end.
    fn current(&self) -> Result<Option<Entry<'_>>, Message> {
        let mut key_length = 0_usize;
        let mut value_length = 0_usize;
        // SAFETY: the iterator is live and key and value are asked for only if it is valid; they stay readable until
        // it moves, which needs `&mut self`. The lengths are out parameters, though the binding says `*const`: it
        // gets pointers that were made from mutable places.
        let (key, value) = unsafe {
            if sys::leveldb_iter_valid(self.iterator) == 0 {
                return Ok(None);
            }
            let key = sys::leveldb_iter_key(self.iterator, (&raw mut key_length).cast_const());
            let value = sys::leveldb_iter_value(self.iterator, (&raw mut value_length).cast_const());
            (bytes(key, key_length), bytes(value, value_length))
        };
        Ok(Some((InternalKey::decode(key).ok_or("Corruption: invalid internal key")?, value)))
    }

    fn error(&self) -> Result<(), Message> {
        // SAFETY: the iterator is live; the error pointer is an out parameter, though the binding says `*const`.
        checked(|error| unsafe { sys::leveldb_iter_get_error(self.iterator, error.cast_const().cast()) })
    }
}

impl Drop for Cursor<'_> {
    fn drop(&mut self) {
        // SAFETY: we own the iterator, and its database is still open.
        unsafe { sys::leveldb_iter_destroy(self.iterator) };
    }
}

/// # Safety
/// `data` must be readable for `length` bytes as long as the result is used, or `length` be 0.
unsafe fn bytes<'a>(data: *const c_char, length: usize) -> &'a [u8] {
    if length == 0 {
        return &[];
    }
    // SAFETY: the caller's promise.
    unsafe { std::slice::from_raw_parts(data.cast(), length) }
}

#[cfg(test)]
mod tests {
    use super::super::{Sizes, WriteBatch};
    use super::*;

    #[test]
    fn scan_can_stop_at_a_tombstone_and_ignores_later_writes() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::for_test(directory.path(), Sizes::default());
        let write = |keys: &[u8], value: Option<&[u8]>| {
            let mut batch = WriteBatch::new();
            keys.chunks(1).for_each(|key| batch.add(key, value));
            database.write_synced(&mut batch).unwrap();
        };
        write(b"abcde", Some(b"1"));
        database.compact(b"a", b"z");
        write(b"b", Some(b"2"));
        write(b"de", None);
        let mut seen = Vec::new();
        let scanned = database.cursor(Caching::Fill).scan(b"b", |key, value| {
            write(b"cd", Some(b"3"));
            seen.extend([key, value.unwrap_or(b"-")].concat());
            if key[0] < b'd' { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert_eq!((scanned, &seen[..]), (Ok(()), &b"b2c1d-"[..]));
    }
}
