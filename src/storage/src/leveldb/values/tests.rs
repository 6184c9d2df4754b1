//! Tests of value files on a real file system. Files are small and the collector is quick in test builds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::appender::file_bytes;
use super::compactor::{Backlog, Compactor, Sample};
use super::obsolete::links_directory;
use super::space::Usage;
use super::{Compression, Database, SUFFIX, Values};
use crate::leveldb::committer::SharedCommitter;
use crate::leveldb::copy::Copy;
use crate::leveldb::files::names_in;
use crate::leveldb::migrate::markers::ENCODED_FILE;
use crate::leveldb::{LevelDbStore, LevelDbVolume, SHORT_VIEW, Sizes};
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
    let (path, marker) = (directory.path(), directory.path().join("stores").join(ENCODED_FILE));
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
    let database = Database::for_test(directory.path(), Sizes::default());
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

/// Opens a store that is not part of a volume, so that a test can reach its parts.
fn start(directory: &TempDir) -> LevelDbStore {
    let path = directory.path().join("state");
    let sizes = Sizes { write_buffer_bytes: 1 << 20, ..Sizes::default() };
    let database = Database::for_test(&path, sizes);
    LevelDbStore::start(database, &path, Compression::None).unwrap()
}

fn used(store: &LevelDbStore) -> u64 {
    Usage::of(&store.values).unwrap().total
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(60), "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns a long view of `store`, and the obsolete tables that it pins.
async fn pin_tables(store: &LevelDbStore, model: &mut Model) -> (Arc<dyn View + Send + Sync>, Vec<String>) {
    let tables =
        || names_in(&store.values.directory).unwrap().into_iter().filter(|name| name.ends_with(".ldb"));
    let mut overwrite = async |version| {
        for key in 0..128 {
            put(store, model, [key], version).await;
        }
        store.values.database.compact(&[], &[u8::MAX]);
    };
    // An open view keeps the compactor out of this test's compactions.
    let _first = store.snapshot().unwrap();
    overwrite(0).await;
    let view = store.snapshot().unwrap();
    let pinned = tables().collect();
    overwrite(1).await;
    std::thread::sleep(SHORT_VIEW);
    (view, pinned)
}

/// LevelDB deletes under its mutex, which is cheap only if the file has another name.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn leveldb_never_deletes_the_last_name_of_a_table_that_a_view_pinned() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

    let directory = TempDir::new().unwrap();
    let mut model = Model::new();
    let store = start(&directory);
    let (view, pinned) = pin_tables(&store, &mut model).await;
    let links = links_directory(&store.values.directory);
    let events = inotify::init(CreateFlags::NONBLOCK).unwrap();
    let in_store = inotify::add_watch(&events, &store.values.directory, WatchFlags::DELETE).unwrap();
    // The view that `pin_tables` has ended is released first, and that deletes the directory of the links.
    wait_until("one view is left", || Arc::strong_count(&store.values.database) == 2 && !links.exists());
    fs::create_dir(&links).unwrap();
    let in_links = inotify::add_watch(&events, &links, WatchFlags::DELETE).unwrap();
    drop(view);
    wait_until("the links are deleted", || !links.exists());

    let mut deletions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let mut reader = inotify::Reader::new(&events, &mut buffer);
    while let Ok(event) = reader.next() {
        let name = event.file_name().unwrap_or_default().to_string_lossy().into_owned();
        deletions.entry(name).or_default().push(event.wd());
    }
    assert!(pinned.len() > 1);
    for table in pinned {
        assert_eq!(deletions.get(&table), Some(&vec![in_store, in_links]), "{table}");
    }
    assert_holds(&store, &model);
}

#[tokio::test]
async fn pinned_tables_are_deleted_although_they_cannot_be_linked() {
    let directory = TempDir::new().unwrap();
    let mut model = Model::new();
    let store = start(&directory);
    fs::write(links_directory(&store.values.directory), "not a directory").unwrap();
    let (view, pinned) = pin_tables(&store, &mut model).await;
    drop(view);
    wait_until("the tables are deleted", || {
        !pinned.iter().any(|name| store.values.directory.join(name).exists())
    });
    assert_holds(&store, &model);
}

#[tokio::test]
async fn links_to_obsolete_tables_count_once_and_are_swept_after_a_crash() {
    let directory = TempDir::new().unwrap();
    let mut model = Model::new();
    put(&*open(directory.path(), Compression::None).await, &mut model, 0..16, 0).await;
    let volume = LevelDbVolume::open(directory.path()).unwrap();
    let before = volume.bytes_used().await.unwrap();
    let links = links_directory(&directory.path().join("stores/state"));
    fs::create_dir(&links).unwrap();
    fs::hard_link(&files(directory.path())[0], links.join("000009.ldb")).unwrap();
    assert_eq!(volume.bytes_used().await, Ok(before));
    assert_eq!(volume.list().await, Ok(vec!["state".to_owned()]));
    drop(volume);
    assert_holds(&*open(directory.path(), Compression::None).await, &model);
    assert!(!links.exists());
}

/// The size of the data in the tests of the garbage limits.
const DATA_BYTES: usize = 8 << 20;

/// A long prefix, which a table stores only once for several keys.
fn long_key(number: usize) -> Vec<u8> {
    format!("{number:060}").into_bytes()
}

/// Waits for the maintenance that follows the opening of `store`, and then fills it in one write.
async fn fill(store: &LevelDbStore, value_bytes: usize) -> Model {
    wait_until("the collector is idle", || store.writer.collector.has_idled());
    let model: Model =
        (0..DATA_BYTES / value_bytes).map(|key| (long_key(key), vec![key as u8; value_bytes])).collect();
    let writes = model.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    store.write(Batch { writes }).await.unwrap();
    store.report_live_bytes(DATA_BYTES as u64);
    model
}

async fn delete_a_fifth(store: &LevelDbStore, model: &mut Model) {
    let keys: Vec<Vec<u8>> = model.keys().step_by(5).cloned().collect();
    keys.iter().for_each(|key| _ = model.remove(key));
    store.write(Batch { writes: keys.into_iter().map(|key| (key, None)).collect() }).await.unwrap();
    store.report_live_bytes(DATA_BYTES as u64 / 5 * 4);
}

#[tokio::test]
async fn deleting_a_fifth_returns_at_least_half_of_its_space_also_after_a_restart() {
    for (value_bytes, restarts) in [(200, false), (200, true), (VALUE_BYTES, false), (VALUE_BYTES, true)] {
        let directory = TempDir::new().unwrap();
        let mut store = start(&directory);
        let mut model = fill(&store, value_bytes).await;
        store.values.database.flush();
        let goal = used(&store) / 10 * 9;
        // The snapshot keeps the first process from doing anything.
        let snapshot = restarts.then(|| store.snapshot().unwrap());
        delete_a_fifth(&store, &mut model).await;
        if restarts {
            drop((store, snapshot));
            store = start(&directory);
        }
        wait_until("the space has returned", || used(&store) <= goal);
        assert_holds(&store, &model);
    }
}

/// Regression: the deletions were forgotten, without a warning, if the memtable that held them did not fit on the disk.
#[test]
fn compactor_keeps_its_backlog_while_the_memtable_does_not_fit() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("state");
    let database = Database::for_test(&path, Sizes::default());
    let values = Arc::new(Values::new(database, &path));
    values.capacity.get_or_init(|| 4 << 20);
    let mut sample = Sample::default();
    sample.add(b"key");
    let mut backlog = Backlog::whole_store();
    backlog.add(sample);
    let lacks_space = Cell::new(false);
    let compactor = Compactor {
        values: &values,
        committer: &SharedCommitter::open(&values).unwrap(),
        is_closed: &AtomicBool::new(false),
        lacks_space: &lacks_space,
        is_urgent: true,
    };
    compactor.run(&mut backlog, &Usage { logs: 8 << 20, total: 8 << 20, ..Usage::default() }).unwrap();
    assert!(lacks_space.get() && !backlog.is_empty());
}

#[tokio::test]
async fn value_file_larger_than_the_free_space_shrinks_but_not_under_a_snapshot_or_a_link() {
    let directory = TempDir::new().unwrap();
    let store = start(&directory);
    let mut model = fill(&store, VALUE_BYTES).await;
    let before = used(&store);
    let capacity = *store.values.capacity.get_or_init(|| before + (2 << 20));
    let file = store.values.path(1);
    let link = directory.path().join("link");
    fs::hard_link(&file, &link).unwrap();
    delete_a_fifth(&store, &mut model).await;
    std::thread::sleep(Duration::from_millis(500));
    assert!(used(&store) < before + (64 << 10), "a copy of the values would free nothing");

    let snapshot = store.snapshot().unwrap();
    fs::remove_file(&link).unwrap();
    store.values.truncate(1, 0).unwrap();
    assert_holds(&*snapshot, &model);
    drop(snapshot);
    wait_until("the space has returned", || {
        assert!(used(&store) <= capacity, "the disk is full");
        !file.exists()
    });
    assert!(used(&store) < before / 10 * 9);
    assert_holds(&store, &model);
}

#[tokio::test]
async fn overwriting_a_fifth_rewrites_no_value_file() {
    let directory = TempDir::new().unwrap();
    let store = start(&directory);
    let model = fill(&store, VALUE_BYTES).await;
    let overwrites = model.into_iter().step_by(5).map(|(key, value)| (key, Some(value)));
    // Any state deletes a key now and then, such as an expired session.
    store.write(Batch { writes: overwrites.chain([(b"session".to_vec(), None)]).collect() }).await.unwrap();
    store.report_live_bytes(DATA_BYTES as u64 - 100);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(fs::metadata(store.values.path(1)).unwrap().len(), DATA_BYTES as u64);
}
