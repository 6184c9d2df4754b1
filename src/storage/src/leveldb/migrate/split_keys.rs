//! Keeps deleted keys deleted in stores that release 0.1.6 or an earlier one has written.
//!
//! Those releases held LevelDB's snapshots, under which a compaction keeps several versions of a key and can *split* them between two
//! neighboring tables. If a later compaction takes only the first table, it drops the tombstone, and the value in the second table
//! is visible again. Without snapshots, a compaction writes at most one version of a key, so no new splits arise.
//!
//! The MANIFEST shows each split, and proves that the versions in the second table are superseded. Unless the key has a newer value,
//! it is deleted again before anything reads the store. The new tombstone comes from above, so the compaction that brings it to that
//! level takes both tables. This also repairs a key that has returned since the store was last opened.
//!
//! LevelDB replaces the MANIFEST and starts to compact as soon as it opens a store. A copy of the MANIFEST is therefore kept until the
//! tombstones are durable. Its facts never become false, so a copy that survives a crash can be applied again.

use std::fs;
use std::path::{Path, PathBuf};

use crate::StorageError;
use crate::leveldb::error::{from_io, from_leveldb};
use crate::leveldb::files::{length_if_there, replace_file, sync_directory};
use crate::leveldb::handle::{Caching, Database, WriteBatch};
use crate::leveldb::manifest::{self, Manifest, SplitKey};
use eraft_base::mutants::{Mutants, mutate};

/// The copy of the MANIFEST. LevelDB ignores this name.
pub(in crate::leveldb) const SAVED_MANIFEST: &str = "SPLIT-KEYS";

/// The split keys of a store, which are recorded durably.
pub(in crate::leveldb) struct SplitKeys {
    directory: PathBuf,
    keys: Vec<SplitKey>,
}

impl SplitKeys {
    /// Must be called before LevelDB opens the store in `directory`. Returns `None` if no key is split.
    pub(in crate::leveldb) fn record(
        directory: &Path,
        manifest: Manifest,
    ) -> Result<Option<Self>, StorageError> {
        mutate!(Mutants::of_process(), (), StorageSplitKeysIgnored => return Ok(None));
        let saved = directory.join(SAVED_MANIFEST);
        let mut keys = manifest.split_keys;
        if length_if_there(&saved)?.is_some() {
            // The process that wrote the copy may have been killed before this sync.
            sync_directory(directory)?;
            keys.extend(manifest::read_file(saved)?.split_keys);
        } else if keys.is_empty() {
            return Ok(None);
        } else {
            let content =
                fs::read(&manifest.path).map_err(|error| from_io("reading", &manifest.path, &error))?;
            replace_file(directory, SAVED_MANIFEST, &content)?;
        }
        Ok(Some(Self { directory: directory.to_owned(), keys }))
    }

    /// Writes the new tombstones. This must be the first write to `database`, and the name of its log must be durable.
    pub(in crate::leveldb) fn delete_again(self, database: &Database) -> Result<(), StorageError> {
        let failed = |message: String| from_leveldb("upgrading the store in", &self.directory, &message);
        let mut cursor = database.cursor(Caching::Bypass);
        let mut batch = WriteBatch::new();
        for SplitKey { key, superseded } in &self.keys {
            let Some((newest, _)) = cursor.newest(key).map_err(failed)? else { continue };
            let has_returned = !newest.is_tombstone && newest.sequence <= *superseded;
            if has_returned {
                tracing::warn!(
                    target: "eraft::storage::leveldb::recovery",
                    path = %self.directory.display(),
                    "a deleted key had returned under release 0.1.6 or earlier; deleting it again"
                );
            }
            if has_returned || newest.is_tombstone {
                batch.add(key, None);
            }
        }
        database.write_synced(&mut batch).map_err(failed)?;
        let saved = self.directory.join(SAVED_MANIFEST);
        fs::remove_file(&saved).map_err(|error| from_io("deleting", &saved, &error))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::*;
    use crate::Volume as _;
    use crate::leveldb::copy::Copy;
    use crate::leveldb::{LevelDbVolume, Sizes};

    /// Fills a table on its own, so that a compaction ends the table right after this key's tombstone.
    fn long_key() -> Vec<u8> {
        vec![b'k'; 2 << 20]
    }

    fn store_in(home: &TempDir) -> PathBuf {
        home.path().join("stores/state")
    }

    /// Opens the store as release 0.1.6 did.
    fn open_unguarded(home: &TempDir) -> Arc<Database> {
        fs::create_dir_all(store_in(home)).unwrap();
        Arc::new(Database::for_test(&store_in(home), Sizes::default()))
    }

    fn write(database: &Database, key: &[u8], value: Option<&[u8]>) {
        let mut batch = WriteBatch::new();
        batch.add(key, value);
        database.write_synced(&mut batch).unwrap();
    }

    /// Returns a store in which the old value of the long key starts a table, and `newer` ends the table before it.
    fn with_split_key(newer: Option<&[u8]>) -> (TempDir, Arc<Database>) {
        let home = TempDir::new().unwrap();
        let database = open_unguarded(&home);
        write(&database, b"a", Some(b"first"));
        write(&database, &long_key(), Some(b"old"));
        database.flush();
        let _snapshot = database.native_snapshot();
        write(&database, &long_key(), newer);
        database.compact(b"a", b"z");
        (home, database)
    }

    /// Compacts only the first of the two tables, and then reads the long key.
    fn separate(database: &Database) -> Option<Vec<u8>> {
        write(database, b"a", Some(b"second"));
        database.compact(b"a", b"b");
        database.get(&long_key()).unwrap()
    }

    async fn upgrade_and_read(home: &Path) -> Option<Vec<u8>> {
        LevelDbVolume::open(home).unwrap().open("state").await.unwrap().get(&long_key()).unwrap()
    }

    #[tokio::test]
    async fn split_key_keeps_its_newest_version_through_a_partial_compaction() {
        for newer in [None, Some(&b"new"[..])] {
            let (home, database) = with_split_key(newer);
            drop(database);
            assert_eq!(upgrade_and_read(home.path()).await.as_deref(), newer);
            assert!(!store_in(&home).join(SAVED_MANIFEST).exists());
            assert_eq!(separate(&open_unguarded(&home)).as_deref(), newer);
        }
    }

    /// Unpacks the directory that release 0.1.6 has left with split keys.
    fn sample() -> TempDir {
        let home = TempDir::new().unwrap();
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/6e7aadca.tar.gz");
        let mut tar = std::process::Command::new("tar");
        tar.args(["-xzf", archive, "--strip-components=2", "split-keys/n1"]).current_dir(home.path());
        assert!(tar.status().unwrap().success());
        fs::rename(home.path().join("stores/state.0"), store_in(&home)).unwrap();
        home
    }

    #[tokio::test]
    async fn split_keys_of_6e7aadca_return_in_a_compaction_only_without_the_upgrade() {
        for is_upgraded in [false, true] {
            let home = sample();
            let split_keys = manifest::read(&store_in(&home)).unwrap().split_keys;
            if is_upgraded {
                LevelDbVolume::open(home.path()).unwrap().open("state").await.unwrap();
            }
            let database = open_unguarded(&home);
            let returned =
                || split_keys.iter().filter(|split| database.get(&split.key).unwrap().is_some()).count();
            assert_eq!(returned(), 0);
            for SplitKey { key, .. } in &split_keys {
                // This value ends a table right before the split key, so the compaction takes only the table with the tombstone.
                let before = &key[..key.len() - 1];
                write(&database, before, Some(&vec![0; 2 << 20]));
                database.compact(before, before);
            }
            database.compact(&[], &[u8::MAX]);
            assert_eq!(
                returned() == 0,
                is_upgraded,
                "{} of {} keys have returned",
                returned(),
                split_keys.len()
            );
        }
    }

    #[tokio::test]
    async fn returned_key_is_deleted_again_unless_it_was_written_since() {
        for rewritten in [None, Some(&b"again"[..])] {
            let (home, database) = with_split_key(None);
            assert_eq!(separate(&database), Some(b"old".to_vec()), "the bundled LevelDB has the bug");
            rewritten.inspect(|value| write(&database, &long_key(), Some(value)));
            drop(database);
            assert_eq!(upgrade_and_read(home.path()).await.as_deref(), rewritten);
        }
    }

    #[tokio::test]
    async fn split_key_stays_deleted_after_crashes_between_a_compaction_and_its_new_tombstone() {
        let (home, database) = with_split_key(None);
        drop(database);
        for _ in 0..2 {
            SplitKeys::record(&store_in(&home), manifest::read(&store_in(&home)).unwrap()).unwrap();
            assert!(separate(&open_unguarded(&home)).is_some());
        }
        assert_eq!(upgrade_and_read(Copy::of(home.path()).unwrap().path()).await, None);
        assert_eq!(upgrade_and_read(home.path()).await, None);
    }
}
