//! A point-in-time view that several threads can read.
//!
//! It holds a [`Cursor`], and never one of LevelDB's own snapshots. Those make compactions keep old versions, and LevelDB 1.22 can
//! then undo a deletion, as `migrate::split_keys` explains.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Caching, Cursor, Database};
#[cfg(feature = "mutants")]
use eraft_base::mutants::{Mutants, mutate};

/// A point-in-time snapshot, which keeps its database open.
pub struct Snapshot {
    /// Borrows `_database`, so it is declared and dropped first.
    cursor: Mutex<Cursor<'static>>,
    #[cfg(feature = "mutants")]
    _native: Option<mutated::NativeSnapshot>,
    _database: Arc<Database>,
}

impl Database {
    pub fn snapshot(self: &Arc<Self>) -> Snapshot {
        // SAFETY: the snapshot keeps the database alive for longer than the cursor, which `read` only lends out.
        let database: &'static Self = unsafe { &*Arc::as_ptr(self) };
        Snapshot {
            cursor: Mutex::new(database.cursor(Caching::Bypass)),
            #[cfg(feature = "mutants")]
            _native: mutate!(Mutants::of_process(), None, StorageViewHoldsSnapshot => Some(self.native_snapshot())),
            _database: self.clone(),
        }
    }
}

impl Snapshot {
    /// Readers take turns, so `read` should be short, and must not read this snapshot again.
    pub fn read<T>(&self, read: impl FnOnce(&mut Cursor<'_>) -> T) -> T {
        // Every read starts with a seek, so a panic leaves nothing behind.
        read(&mut self.cursor.lock())
    }
}

#[cfg(any(test, feature = "mutants"))]
mod mutated {
    use leveldb_sys as sys;

    use super::{Arc, Database};

    /// One of LevelDB's own snapshots, as the views of release 0.1.6 held.
    pub struct NativeSnapshot(*mut sys::leveldb_snapshot_t, Arc<Database>);

    // SAFETY: a snapshot is immutable, and is released under LevelDB's own lock.
    unsafe impl Send for NativeSnapshot {}
    // SAFETY: as above.
    unsafe impl Sync for NativeSnapshot {}

    impl Database {
        pub fn native_snapshot(self: &Arc<Self>) -> NativeSnapshot {
            // SAFETY: the database is live, and the snapshot keeps it so.
            NativeSnapshot(unsafe { sys::leveldb_create_snapshot(self.db.as_ptr()) }, self.clone())
        }
    }

    impl Drop for NativeSnapshot {
        fn drop(&mut self) {
            // SAFETY: the snapshot is of this database, which is still open, and is released once.
            unsafe { sys::leveldb_release_snapshot(self.1.db.as_ptr(), self.0) };
        }
    }
}
