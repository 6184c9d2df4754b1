//! A scan with an upper bound.
//!
//! LevelDB's public iterator stops only at a live key, so it walks over all tombstones behind the end of a range. This scan uses
//! the internal iterator below it, which yields every entry. It relies on `db/c.cc` of the bundled LevelDB 1.22, where each handle of
//! the C API is a struct with the C++ object, or a pointer to it, as its only field.

use std::ffi::c_void;
use std::ops::ControlFlow;

use super::{Database, Iterator, Message, ReadOptions};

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

/// The kinds of entries. An internal key is the user's key and eight bytes, with the kind below the sequence number.
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

impl Database {
    /// Visits the keys from `start` on, until `visit` breaks. A key that was deleted and is not compacted yet has no value.
    pub(in crate::leveldb) fn scan_with_tombstones(
        &self,
        start: &[u8],
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<(), Message> {
        let (options, mut visible, mut seed) = (ReadOptions::verified(None), 0, 0);
        // SAFETY: the database and the options outlive the iterator, and `DB` is the only base class of `DBImpl`. The handle is
        // built as in `leveldb_create_iterator`, so the C API can use and delete it.
        let handle = unsafe {
            let (database, handle) =
                (self.db.cast::<*mut c_void>().read(), operator_new(size_of::<*mut c_void>()));
            let inner =
                new_internal_iterator(database, options.options.cast(), &raw mut visible, &raw mut seed);
            handle.cast::<*mut c_void>().write(inner);
            handle.cast()
        };
        let mut iterator = Iterator { iterator: handle, _options: options, _database: self };
        iterator.seek(&[start, &(visible << 8 | u64::from(VALUE)).to_le_bytes()].concat());
        let mut visited: Option<Vec<u8>> = None;
        while let Some((key, value)) = iterator.current() {
            let Some((key, tag @ [TOMBSTONE | VALUE, ..])) = key.split_last_chunk::<8>() else {
                return Err("Corruption: invalid internal key".to_owned());
            };
            // The entries of one key are ordered from the newest to the oldest.
            if u64::from_le_bytes(*tag) >> 8 <= visible && visited.as_deref() != Some(key) {
                if visit(key, (tag[0] == VALUE).then_some(value)).is_break() {
                    break;
                }
                key.clone_into(visited.get_or_insert_default());
            }
            iterator.next();
        }
        iterator.error()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Sizes, WriteBatch};
    use super::*;

    #[test]
    fn scan_can_stop_at_a_tombstone_and_ignores_later_writes() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(directory.path(), true, Sizes::default(), Arc::new(())).unwrap();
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
        let scanned = database.scan_with_tombstones(b"b", |key, value| {
            write(b"cd", Some(b"3"));
            seen.extend([key, value.unwrap_or(b"-")].concat());
            if key[0] < b'd' { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert_eq!((scanned, &seen[..]), (Ok(()), &b"b2c1d-"[..]));
    }
}
