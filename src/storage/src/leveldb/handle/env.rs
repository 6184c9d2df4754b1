//! LevelDB's environment, which makes new files private, and frees deleted files without stalling the store.
//!
//! LevelDB 1.22 deletes old write-ahead logs and tables while it holds the mutex that every read and write needs. Nearly all of that time
//! goes to freeing their cached pages and their blocks, which the kernel delays while a file is open. The environment in `env.cc` therefore
//! opens a file before deleting it, and LevelDB's background thread closes it later, without the mutex. The name disappears as early as
//! otherwise, so a crash leaves the same directory.

use leveldb_sys as sys;

unsafe extern "C" {
    /// Returns the environment, which lives as long as the process. The first call creates LevelDB's default environment.
    #[link_name = "eraft_leveldb_env"]
    pub safe fn get() -> *mut sys::leveldb_env_t;

    /// Returns once the space of all files that LevelDB has deleted is free.
    #[link_name = "eraft_leveldb_free_deleted_files"]
    pub safe fn free_deleted_files();
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::mem::MaybeUninit;
    use std::time::Duration;

    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

    use super::super::{Database, Sizes, WriteBatch};
    use crate::leveldb::recovery::logs_in;

    const WRITE_BUFFER_BYTES: usize = 64 << 10;

    /// The events of a file that is open while its name is deleted, and is closed afterwards.
    const DEFERRED: [ReadFlags; 3] = [ReadFlags::OPEN, ReadFlags::DELETE, ReadFlags::CLOSE_NOWRITE];

    fn write(database: &Database, bytes: usize) {
        let mut batch = WriteBatch::new();
        batch.add(b"key", Some(&vec![0; bytes]));
        database.write_synced(&mut batch).unwrap();
    }

    /// Returns the events of a new store's write-ahead log from `replace_log` on. Waits up to `pauses` times 10 ms for the last one.
    fn events_of_log(replace_log: fn(&Database), pauses: usize) -> Vec<ReadFlags> {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::for_test(
            directory.path(),
            Sizes { write_buffer_bytes: WRITE_BUFFER_BYTES, ..Sizes::default() },
        );
        let (_, log) = logs_in(directory.path()).unwrap().pop_last().unwrap();
        let name = log.file_name().unwrap().as_encoded_bytes();
        let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        inotify::add_watch(
            &watch,
            directory.path(),
            WatchFlags::OPEN | WatchFlags::DELETE | WatchFlags::CLOSE_NOWRITE,
        )
        .unwrap();
        write(&database, WRITE_BUFFER_BYTES);
        replace_log(&database);
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&watch, &mut buffer);
        let mut events = Vec::new();
        for _ in 0..=pauses {
            while let Ok(event) = reader.next() {
                if event.file_name().is_some_and(|file| file.to_bytes() == name) {
                    events.push(event.events());
                }
            }
            if events == DEFERRED || events == [ReadFlags::DELETE] {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        events
    }

    /// Like [`events_of_log`], but tries again if concurrent tests have reached the limit on open files.
    fn events_of_held_log(replace_log: fn(&Database), pauses: usize) -> Option<Vec<ReadFlags>> {
        (0..20).map(|_| events_of_log(replace_log, pauses)).find(|events| *events != [ReadFlags::DELETE])
    }

    #[test]
    fn deleted_log_is_closed_in_the_background() {
        assert_eq!(events_of_held_log(|database| write(database, 1), 6_000), Some(DEFERRED.into()));
    }

    #[test]
    fn deleted_log_is_closed_when_a_manual_compaction_returns() {
        assert_eq!(events_of_held_log(Database::flush, 0), Some(DEFERRED.into()));
    }
}
