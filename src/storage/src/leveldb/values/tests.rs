//! Tests of value files on a real file system. Files are small and the collector is quick in test builds.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::appender::file_bytes;
use super::compactor::Usage;
use super::{Compression, Database, MARKER_FILE, SUFFIX};
use crate::leveldb::copy::Copy;
use crate::leveldb::{LevelDbStore, LevelDbVolume, Sizes};
use crate::{Store, Volume as _};
use eraft_env::random::Draws;
use eraft_machine::view::{Batch, KeyRange, PageLimit, View};

const VALUE_BYTES: usize = 32 << 10;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

async fn open(path: &Path, compression: Compression) -> Arc<dyn Store> {
    let volume = LevelDbVolume::open_compressed(path, Sizes::default(), move |_| compression).unwrap();
    volume.open("state").await.unwrap()
}

/// Writes values that depend on `version` to `keys`, in one batch.
async fn put(store: &dyn Store, model: &mut Model, keys: impl IntoIterator<Item = u64>, version: u64) {
    let mut batch = Batch::new();
    for key in keys {
        let value = [key.to_be_bytes(), version.to_be_bytes()].concat().repeat(VALUE_BYTES / 16);
        batch.put(key.to_be_bytes(), value.clone());
        model.insert(key.to_be_bytes().to_vec(), value);
    }
    store.write(batch).await.unwrap();
}

fn assert_holds(view: &dyn View, model: &Model) {
    let page =
        view.page(&KeyRange::all(), PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX }).unwrap();
    assert!(page.iter().map(|(key, value)| (key, value)).eq(model), "the store differs from the model");
}

fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.join("stores/state")).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.to_string_lossy().ends_with(SUFFIX)).collect()
}

fn await_files_at_most(path: &Path, count: usize) {
    let begun = Instant::now();
    while files(path).len() > count {
        assert!(begun.elapsed() < Duration::from_secs(60), "{} value files remain", files(path).len());
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test]
async fn value_files_are_used_only_for_large_writes_and_lock_out_earlier_versions() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    let (path, marker) = (directory.path(), directory.path().join("stores").join(MARKER_FILE));
    let store = open(path, Compression::None).await;
    put(&*store, &mut model, 0..3, 0).await;
    assert_eq!((files(path).len(), marker.exists()), (0, false));
    put(&*store, &mut model, 2..6, 1).await;
    assert_eq!((files(path).len(), marker.exists()), (1, true));
    let page = store.page(&KeyRange::all(), PageLimit { pairs_max: 9, bytes_max: 4 * VALUE_BYTES }).unwrap();
    assert_eq!(page.len(), 4, "the limit applies to the values, not to their locations");
    drop(store);
    assert_holds(&*open(path, Compression::None).await, &model);
    assert!(fs::remove_dir_all(&marker).is_err(), "this is how earlier versions treat hidden names");
}

#[tokio::test]
async fn collector_keeps_the_files_of_a_snapshot_until_it_is_dropped() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    let store = open(directory.path(), Compression::None).await;
    put(&*store, &mut model, 0..16, 0).await;
    let (snapshot, then) = (store.snapshot().unwrap(), model.clone());
    for version in 1..20 {
        put(&*store, &mut model, 0..16, version).await;
    }
    await_files_at_most(directory.path(), 2);
    assert_holds(&*snapshot, &then);
    drop(snapshot);
    await_files_at_most(directory.path(), 1);
    assert_holds(&*store, &model);
}

#[tokio::test]
async fn collector_bounds_the_garbage_and_loses_no_concurrent_write() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    let mut draw = Draws::new(7, "values").site("keys", 0).next();
    let mut store = open(directory.path(), Compression::None).await;
    for version in 0..200 {
        // One value in each file stays live, so that no file becomes empty without relocation.
        let cold = (version % 4 == 0).then_some(1_000 + version);
        let keys: Vec<u64> = (0..4).map(|_| draw.below(48)).chain(cold).collect();
        put(&*store, &mut model, keys, version).await;
        if version % 10 == 0 {
            assert_holds(&*store, &model);
        }
        if version == 150 {
            drop(store);
            store = open(directory.path(), Compression::None).await;
        }
    }
    let live_files = (model.len() * VALUE_BYTES) as u64 / file_bytes();
    await_files_at_most(directory.path(), live_files as usize + 11);
    assert_holds(&*store, &model);
}

#[tokio::test]
async fn reads_report_a_corrupt_truncated_or_missing_value_file() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    let store = open(directory.path(), Compression::None).await;
    put(&*store, &mut model, 0..4, 0).await;
    let file = files(directory.path()).remove(0);
    let error = || store.get(&1u64.to_be_bytes()).unwrap_err().to_string();
    let expected = |reason| format!("{}: corrupt at byte {VALUE_BYTES}: {reason}", file.display());
    let mut bytes = fs::read(&file).unwrap();
    bytes[VALUE_BYTES + 100] ^= 1;
    fs::write(&file, &bytes).unwrap();
    assert_eq!(error(), expected("the value does not match its checksum"));
    assert!(store.page(&KeyRange::all(), PageLimit { pairs_max: 9, bytes_max: usize::MAX }).is_err());
    assert_eq!(store.keys_without_values().unwrap(), [1u64.to_be_bytes()]);
    fs::write(&file, &bytes[..VALUE_BYTES + 100]).unwrap();
    assert_eq!(error(), expected("the file ends inside a value"));
    fs::remove_file(&file).unwrap();
    assert_eq!(error(), expected("the file is missing"));
}

#[tokio::test]
async fn scratch_copy_reads_value_files_and_never_modifies_them() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    put(&*open(directory.path(), Compression::None).await, &mut model, 0..16, 0).await;
    let copy = Copy::of(directory.path()).unwrap();
    let (store, mut changed) = (open(copy.path(), Compression::None).await, model.clone());
    assert_holds(&*store, &model);
    for version in 1..10 {
        put(&*store, &mut changed, 0..16, version).await;
        std::thread::sleep(Duration::from_millis(20));
    }
    drop((store, copy));
    assert_holds(&*open(directory.path(), Compression::None).await, &model);
}

#[tokio::test]
async fn compression_shrinks_a_store_and_can_be_switched_off_again() {
    let (directory, mut model) = (TempDir::new().unwrap(), Model::new());
    put(&*open(directory.path(), Compression::Lz4).await, &mut model, 0..32, 0).await;
    let volume = LevelDbVolume::open(directory.path()).unwrap();
    assert!(volume.bytes_used().await.unwrap() < 4 * VALUE_BYTES as u64);
    assert_holds(&*volume.open("state").await.unwrap(), &model);
}

/// Writes 8 MiB in values of `value_bytes`, and deletes the keys that `is_deleted` selects. Returns the remaining pairs.
async fn fill_and_delete(
    store: &dyn Store,
    value_bytes: usize,
    is_deleted: fn(usize, usize) -> bool,
) -> Model {
    let count = (8 << 20) / value_bytes;
    let pair = |key: usize| (key.to_be_bytes().to_vec(), vec![key as u8; value_bytes]);
    for first in (0..count).step_by(count / 16) {
        let writes = (first..first + count / 16).map(pair).map(|(key, value)| (key, Some(value))).collect();
        store.write(Batch { writes }).await.unwrap();
    }
    let (deleted, kept): (Vec<_>, Vec<_>) = (0..count).partition(|key| is_deleted(*key, count));
    store
        .write(Batch { writes: deleted.into_iter().map(|key| (pair(key).0, None)).collect() })
        .await
        .unwrap();
    kept.into_iter().map(pair).collect()
}

/// Waits until the store takes little more space than `model`.
async fn await_shrunk(volume: &LevelDbVolume, model: &Model) {
    let (begun, live) = (Instant::now(), model.values().map(Vec::len).sum::<usize>() as u64);
    while let bytes = volume.bytes_used().await.unwrap()
        && bytes > live + (1 << 20)
    {
        assert!(begun.elapsed() < Duration::from_secs(60), "{bytes} bytes are used for {live}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test]
async fn deleted_keys_give_their_space_back_without_further_writes() {
    let patterns: [fn(usize, usize) -> bool; 3] =
        [|_, _| true, |key, _| key % 2 == 0, |key, count| key * 2 / count == 1];
    // The values end up in the memtable, in tables, and in value files.
    for (value_bytes, write_buffer_bytes) in [(1 << 10, 16 << 20), (1 << 10, 1 << 20), (VALUE_BYTES, 1 << 20)]
    {
        for is_deleted in patterns {
            let directory = TempDir::new().unwrap();
            let volume =
                LevelDbVolume::open_sized(directory.path(), Sizes { write_buffer_bytes, ..Sizes::default() })
                    .unwrap();
            let store = volume.open("state").await.unwrap();
            let model = fill_and_delete(&*store, value_bytes, is_deleted).await;
            await_shrunk(&volume, &model).await;
            assert_holds(&*store, &model);
        }
    }
}

#[tokio::test]
async fn deleted_keys_give_their_space_back_after_a_snapshot_and_a_restart() {
    let directory = TempDir::new().unwrap();
    let volume = LevelDbVolume::open(directory.path()).unwrap();
    let store = volume.open("state").await.unwrap();
    // The snapshot keeps the first process from doing anything.
    let snapshot = store.snapshot().unwrap();
    let model = fill_and_delete(&*store, 1 << 10, |key, _| key % 8 != 0).await;
    drop((store, snapshot));
    let store = volume.open("state").await.unwrap();
    await_shrunk(&volume, &model).await;
    assert_holds(&*store, &model);
}

#[tokio::test]
async fn tables_that_a_snapshot_pinned_are_deleted_without_further_writes() {
    let directory = TempDir::new().unwrap();
    let mut model = Model::new();
    let database = Database::open(directory.path(), true, Sizes::default(), Arc::new(())).unwrap();
    let store = LevelDbStore::start(database, directory.path(), Compression::None).unwrap();
    let mut snapshots = Vec::new();
    for version in 0..3 {
        snapshots.push(store.snapshot().unwrap());
        for key in 0..32 {
            put(&store, &mut model, [key], version).await;
        }
        store.values.database.compact(&[], &[u8::MAX]);
    }
    let table_mib = || Usage::of(&store.values).unwrap().tables >> 20;
    assert_eq!(table_mib(), 3);
    drop(snapshots);
    let begun = Instant::now();
    while table_mib() > 1 {
        assert!(begun.elapsed() < Duration::from_secs(60), "the obsolete tables remain");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_holds(&store, &model);
}

#[tokio::test]
async fn hard_linked_copy_never_modifies_the_files_of_the_original() {
    let (original, copy, mut model) = (TempDir::new().unwrap(), TempDir::new().unwrap(), Model::new());
    put(&*open(original.path(), Compression::None).await, &mut model, 0..16, 0).await;
    let [from, to] = [&original, &copy].map(|directory| directory.path().join("stores/state"));
    // A crash can leave tables whose numbers LevelDB has not recorded.
    (1..20).for_each(|number| fs::write(from.join(format!("{number:06}.ldb")), "unfinished").unwrap());
    fs::create_dir_all(&to).unwrap();
    let mut contents = Vec::new();
    for entry in fs::read_dir(&from).unwrap().map(Result::unwrap) {
        fs::hard_link(entry.path(), to.join(entry.file_name())).unwrap();
        contents.push((entry.path(), fs::read(entry.path()).unwrap()));
    }
    let store = open(copy.path(), Compression::None).await;
    for version in 1..10 {
        put(&*store, &mut model, 0..16, version).await;
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_holds(&*store, &model);
    for (path, content) in contents {
        assert!(fs::read(&path).unwrap() == content, "{} has changed", path.display());
    }
}
