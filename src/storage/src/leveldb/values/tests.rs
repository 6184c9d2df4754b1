//! Tests of value files on a real file system. Files are small and the collector is quick in test builds.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::appender::FILE_BYTES;
use super::{Compression, MARKER_FILE, SUFFIX};
use crate::leveldb::copy::Copy;
use crate::leveldb::{LevelDbVolume, Sizes};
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
    let live_files = (model.len() * VALUE_BYTES) as u64 / FILE_BYTES;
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
