//! Creates the store with which a run starts, through LevelDB's own API.
//!
//! LevelDB uses level 3 only beyond 100 MB, so the tables are pushed down there by hand. The store's later compactions then cross
//! three levels with little data.

use std::ffi::{CString, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr::{null, null_mut};

use eraft_testbed::Error;
use leveldb_sys as sys;

use super::model::{Keys, Model, Step, Value};

/// The writes that the store starts with.
pub const STEPS: [Step; 2] = [
    Step::Put(Keys::ALL, Value { tag: 0, bytes: 1_000, is_compressible: false }),
    Step::Delete(Keys::FIRST_HALF),
];

unsafe extern "C" {
    /// `leveldb::DBImpl::TEST_CompactRange(int, const Slice*, const Slice*)`, which merges one level into the next.
    #[link_name = "_ZN7leveldb6DBImpl17TEST_CompactRangeEiPKNS_5SliceES3_"]
    fn compact_level(database: *mut c_void, level: c_int, start: *const c_void, end: *const c_void);
}

/// With `has_snapshot`, a tombstone and its value can end up in neighboring tables, as release 0.1.6 left them.
pub fn create(directory: &Path, model: &Model, has_snapshot: bool) -> Result<(), Error> {
    std::fs::create_dir_all(directory)?;
    let name = CString::new(directory.as_os_str().as_bytes())?;
    let mut error = null_mut();
    // SAFETY: The database is used only while it is open, and its handle has the pointer to the C++ object as its only field. Keys and
    // values are readable for their lengths, and null bounds select all keys.
    unsafe {
        let options = sys::leveldb_options_create();
        let unsynced = sys::leveldb_writeoptions_create();
        sys::leveldb_options_set_create_if_missing(options, 1);
        sys::leveldb_options_set_write_buffer_size(options, 64 << 20);
        let database = sys::leveldb_open(options, name.as_ptr(), &raw mut error);
        assert!(error.is_null(), "the faults have not begun");
        let snapshot = has_snapshot.then(|| sys::leveldb_create_snapshot(database));
        for (key, value) in STEPS.into_iter().flat_map(|step| model.batch(step).writes) {
            let length = key.len();
            let key = key.as_ptr().cast();
            match value {
                Some(value) => sys::leveldb_put(
                    database,
                    unsynced,
                    key,
                    length,
                    value.as_ptr().cast(),
                    value.len(),
                    &raw mut error,
                ),
                None => sys::leveldb_delete(database, unsynced, key, length, &raw mut error),
            }
        }
        // The flush puts the only table into level 2.
        sys::leveldb_compact_range(database, null(), 0, null(), 0);
        compact_level(database.cast::<*mut c_void>().read(), 2, null(), null());
        snapshot.inspect(|snapshot| sys::leveldb_release_snapshot(database, *snapshot));
        sys::leveldb_close(database);
    }
    Ok(())
}
