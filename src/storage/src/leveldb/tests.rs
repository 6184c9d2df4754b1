//! Tests of the engine on a real file system.

use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::Volume;
use crate::suite::{self, End, Harness};

/// A volume in a temporary directory. A process death is simulated by closing everything: the files are the same after
/// both, because every completed write is already synced. Power losses need a device of their own.
struct Real {
    directory: TempDir,
}

impl Real {
    fn new() -> Self {
        Self { directory: TempDir::new().expect("a temporary directory") }
    }

    fn open(&self) -> Arc<dyn Volume> {
        Arc::new(LevelDbVolume::open(self.directory.path()).expect("the volume opens"))
    }
}

impl Harness for Real {
    async fn fresh(&mut self) -> Arc<dyn Volume> {
        *self = Self::new();
        self.open()
    }

    async fn reopen(&mut self, volume: Arc<dyn Volume>, end: End) -> Option<Arc<dyn Volume>> {
        drop(volume);
        (end == End::ProcessDeath).then(|| self.open())
    }
}

#[tokio::test]
async fn conforms() {
    suite::run_all(&mut Real::new()).await;
}

#[tokio::test]
async fn agrees_with_the_model() {
    for seed in 0..4 {
        suite::model::check(&mut Real::new(), seed, 150, &[End::ProcessDeath]).await;
    }
}

fn put(key: &str, value: &str) -> Batch {
    let mut batch = Batch::new();
    batch.put(key, value);
    batch
}

#[tokio::test]
async fn a_snapshot_keeps_its_store_open() {
    let real = Real::new();
    let volume = real.open();
    let store = volume.open("log").await.expect("the store opens");
    store.write(put("a", "1")).await.expect("the write completes");
    let snapshot = store.snapshot().expect("a snapshot");
    drop(store);
    assert_eq!(snapshot.get(b"a"), Ok(Some(b"1".to_vec())));
    let error = volume.open("log").await.err().expect("the database is open").to_string();
    assert!(error.contains("a snapshot keeps it open"), "{error}");
    drop(snapshot);
    volume.open("log").await.expect("the store opens again");
}

#[tokio::test]
async fn a_directory_is_used_by_one_volume() {
    let real = Real::new();
    let volume = real.open();
    let second = || LevelDbVolume::open(real.directory.path()).map(drop);
    let error = second().expect_err("the directory is locked").to_string();
    assert!(error.contains("in use by another process"), "{error}");
    let store = volume.open("log").await.expect("the store opens");
    drop(volume);
    second().expect_err("an open store keeps the directory locked");
    drop(store);
    second().expect("everything is closed");
}

#[tokio::test]
async fn what_a_crash_leaves_behind_is_swept() {
    let real = Real::new();
    let volume = real.open();
    volume.replace_file("current", b"old".to_vec()).await.expect("the file is replaced");
    drop(volume);
    let stores = real.directory.path().join("stores");
    for name in [".log.new", ".state.removed"] {
        std::fs::create_dir(stores.join(name)).expect("a directory");
        std::fs::write(stores.join(name).join("CURRENT"), b"half").expect("a file");
    }
    std::fs::write(real.directory.path().join(".current.new"), b"ne").expect("a file");
    let volume = real.open();
    assert_eq!(files::names_in(&stores), Ok(vec![]));
    assert_eq!(volume.read_file("current").await, Ok(Some(b"old".to_vec())));
    volume.replace_file("current", b"new".to_vec()).await.expect("the file is replaced");
    assert_eq!(volume.read_file("current").await, Ok(Some(b"new".to_vec())));
}

#[tokio::test]
async fn removed_store_is_deleted_before_the_volume_closes_and_frees_its_name_immediately() {
    let real = Real::new();
    let volume = real.open();
    for _ in 0..3 {
        let store = volume.open("state").await.unwrap();
        assert_eq!(store.get(b"a"), Ok(None));
        store.write(put("a", "1")).await.unwrap();
        drop(store);
        drop(volume.remove("state"));
    }
    drop(volume);
    assert_eq!(files::names_in(&real.directory.path().join("stores")), Ok(vec![]));
}

#[tokio::test]
async fn a_dropped_store_has_written_what_was_queued() {
    let real = Real::new();
    let volume = real.open();
    let store = volume.open("log").await.expect("the store opens");
    let writes: Vec<_> = (0..100).map(|i| store.write(put(&format!("{i:03}"), "1"))).collect();
    drop(store);
    for write in writes {
        write.await.expect("a queued write completes");
    }
    let store = volume.open("log").await.expect("the store opens again");
    let everything = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
    assert_eq!(store.page(&KeyRange::all(), everything).map(|page| page.len()), Ok(100));
}

#[test]
fn leveldbs_words_become_types() {
    let of = |message| error::from_leveldb("writing to", Path::new("/d"), message);
    assert!(
        of("IO error: /d/5.log: No space left on device").to_string().contains("no space left on the device")
    );
    assert!(matches!(of("IO error: /d/5.log: Disk quota exceeded"), StorageError::Quota { .. }));
    assert!(matches!(of("Corruption: bad block"), StorageError::Corrupt { .. }));
    let other = of("IO error: /d/5.log: Input/output error");
    assert_eq!(other.to_string(), "writing to /d: IO error: /d/5.log: Input/output error");
    let gone = of("NotFound: /d/000005.ldb: No such file or directory");
    assert_eq!(gone.to_string(), "/d/000005.ldb: corrupt at byte 0: the file is missing");
}

#[test]
fn no_space_names_a_quota_only_if_the_file_system_reports_free_bytes_and_inodes() {
    let mut disk = rustix::fs::statvfs(".").expect("there is a disk");
    disk.f_frsize = 1 << 20;
    for (free_mib, files, free_files, is_quota) in
        [(1_800, 0, 0, true), (1_800, 9, 1, true), (1_800, 9, 0, false), (1, 9, 1, false)]
    {
        (disk.f_bavail, disk.f_files, disk.f_favail) = (free_mib, files, free_files);
        let error = error::no_space_on("writing".to_owned(), Some(&disk));
        assert_eq!(error.to_string().contains("quota"), is_quota, "{error}");
    }
}

/// Only a lock that is taken means that another process uses the directory.
#[test]
fn an_error_on_a_lock_file_is_named_as_what_it_is() {
    let of = |message: &str| error::from_leveldb("opening", Path::new("/d"), message);
    let locked = of("IO error: lock /d/LOCK: Resource temporarily unavailable");
    assert_eq!(locked, StorageError::InUse { path: "/d/LOCK".to_string() });
    assert!(
        of("IO error: /d/LOCK: No space left on device").to_string().contains("no space left on the device")
    );
    for reason in ["Permission denied", "Read-only file system", "Too many open files"] {
        let message = format!("IO error: /d/LOCK: {reason}");
        assert_eq!(of(&message).to_string(), format!("opening /d: {message}"));
    }
    let message = "IO error: lock /d/LOCK: No locks available";
    assert_eq!(of(message).to_string(), format!("opening /d: {message}"));
}

#[tokio::test]
async fn a_lock_file_that_cannot_be_opened_is_not_in_use() {
    let real = Real::new();
    drop(real.open().open("log").await.expect("the store opens"));
    let lock = real.directory.path().join("stores/log/LOCK");
    std::fs::remove_file(&lock).expect("it is closed");
    std::fs::create_dir(&lock).expect("a directory");
    let error = real.open().open("log").await.err().expect("there is no lock to be had").to_string();
    assert!(error.contains("LOCK: Is a directory") && !error.contains("in use"), "{error}");
}

const ROWS: u32 = 100;

/// Returns a closed store whose pairs are in one table, and the file of that table.
async fn with_a_table() -> (Real, PathBuf) {
    let real = Real::new();
    let volume = real.open();
    let store = volume.open("state").await.expect("the store opens");
    let rows = (0..ROWS).map(|row| (format!("{row:03}"), "value"));
    let mut batch = Batch::new();
    rows.for_each(|(key, value)| batch.put(key, value));
    store.write(batch).await.expect("the write completes");
    drop(store);
    // The next open writes the log's content to a table.
    drop(volume.open("state").await.expect("the store opens again"));
    let directory = real.directory.path().join("stores/state");
    let names = files::names_in(&directory).expect("it is listed");
    let tables: Vec<_> = names.iter().filter(|name| name.ends_with(".ldb")).collect();
    assert_eq!(tables.len(), 1, "{names:?}");
    (real, directory.join(tables[0]))
}

/// LevelDB reports both a missing table file and a missing key as "not found".
#[tokio::test]
async fn a_table_that_vanishes_while_the_store_is_open_is_damage_and_no_missing_key() {
    let (real, table) = with_a_table().await;
    let volume = real.open();
    let store = volume.open("state").await.expect("the store opens");
    store.write(put("new", "1")).await.expect("the write completes");
    std::fs::remove_file(&table).expect("the table is there");
    // An earlier snapshot would have the table open.
    let snapshot = store.snapshot().expect("a snapshot");
    let everything = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
    let errors = [
        store.get(b"007").err(),
        snapshot.get(b"007").err(),
        store.page(&KeyRange::all(), everything).err(),
        snapshot.page(&KeyRange::all(), everything).err(),
    ];
    let expected = format!("{}: corrupt at byte 0: the file is missing", table.display());
    for error in errors {
        assert_eq!(error.map(|error| error.to_string()).as_ref(), Some(&expected));
    }
    assert_eq!(store.get(b"new"), Ok(Some(b"1".to_vec())), "what is in memory needs no table");
    assert_eq!(store.get(b"other"), Ok(None), "no table has it");
}

#[tokio::test]
async fn a_store_with_a_table_that_is_missing_or_cut_short_is_refused_with_its_name() {
    type Harm = fn(&Path) -> std::io::Result<()>;
    let harms: [(Harm, _); 3] = [
        (|table| std::fs::remove_file(table), "corrupt at byte 0: the file is missing, and "),
        (|table| std::fs::write(table, b""), "corrupt at byte 0: the file is truncated here; "),
        (|table| std::fs::write(table, [0; 9]), "corrupt at byte 9: the file is truncated here; "),
    ];
    for (harm, expected) in harms {
        let (real, table) = with_a_table().await;
        harm(&table).expect("the table is there");
        let error = real.open().open("state").await.err().expect("the store is damaged");
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        let text = error.to_string();
        assert!(text.starts_with(&format!("{}: {expected}", table.display())), "{text}");
    }
}

/// Regression: the first read of such a table aborted the process, at every start.
#[tokio::test]
async fn table_whose_footer_names_a_huge_block_is_corrupt() {
    let (real, table) = with_a_table().await;
    let mut bytes = std::fs::read(&table).unwrap();
    let footer = bytes.len() - 48;
    bytes[footer..][..12].copy_from_slice(&[0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x3f]);
    std::fs::write(&table, bytes).unwrap();
    let error = real.open().open("state").await.err().unwrap();
    assert!(matches!(error, StorageError::Corrupt { offset, .. } if offset == footer as u64), "{error}");
}

#[tokio::test]
async fn a_table_that_is_emptied_while_the_store_is_open_is_damage() {
    let (real, table) = with_a_table().await;
    let volume = real.open();
    let store = volume.open("state").await.expect("the store opens");
    std::fs::write(&table, b"").expect("the table is there");
    let error = store.get(b"007").expect_err("nothing is left of it").to_string();
    assert!(error.contains("corrupt at byte"), "{error}");
}

/// Regression: the compactor began a new log after a failed write, and the store was then refused as corrupt.
#[tokio::test]
async fn torn_write_is_truncated_if_only_an_empty_log_follows() {
    let real = Real::new();
    let store = real.open().open("log").await.unwrap();
    store.write(put("whole", "1")).await.unwrap();
    store.write(put("torn", "2")).await.unwrap();
    drop(store);
    let (number, log) =
        recovery::logs_in(&real.directory.path().join("stores/log")).unwrap().pop_last().unwrap();
    let records = std::fs::read(&log).unwrap();
    let newer = log.with_file_name(format!("{:06}.log", number + 1));
    files::cut(&log, records.len() as u64 - 1).unwrap();
    std::fs::write(&newer, records).unwrap();
    assert!(matches!(real.open().open("log").await, Err(StorageError::Corrupt { .. })));
    files::cut(&newer, 0).unwrap();
    let store = real.open().open("log").await.unwrap();
    assert_eq!((store.get(b"whole"), store.get(b"torn")), (Ok(Some(b"1".to_vec())), Ok(None)));
}

#[tokio::test]
async fn snapshot_serves_concurrent_and_nested_reads() {
    let real = Real::new();
    let store = real.open().open("state").await.unwrap();
    let pairs: Vec<Pair> = (0..=u8::MAX).map(|key| (vec![key], vec![key; 2_000])).collect();
    let writes = pairs.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    store.write(Batch { writes }).await.unwrap();
    let snapshot = store.snapshot().unwrap();
    store.write(Batch { writes: pairs.iter().map(|(key, _)| (key.clone(), None)).collect() }).await.unwrap();
    let read = || {
        let mut found = Vec::new();
        let mut visit =
            |key: &[u8], _: &[u8]| found.push((key.to_vec(), snapshot.get(key).unwrap().unwrap()));
        snapshot.visit_unordered(&KeyRange::all(), &mut visit).unwrap();
        assert!(found == pairs);
    };
    std::thread::scope(|scope| (0..3).for_each(|_| _ = scope.spawn(read)));
}

/// Checks that each mutant of the pre-open check changes the result for a corrupt or torn log.
#[cfg(feature = "mutants")]
mod exam {
    use super::*;
    use eraft_base::mutants::{MutantId, Mutants};

    /// Writes three records, closes the store and changes its log with `harm`. Returns the number of keys after the
    /// next open, or why the store does not open.
    async fn opened_after(harm: fn(&mut Vec<u8>), mutants: Mutants) -> Result<usize, String> {
        let real = Real::new();
        let volume = real.open();
        let store = volume.open("log").await.expect("the store opens");
        for key in ["a", "b", "c"] {
            store.write(put(key, "value")).await.expect("the write completes");
        }
        drop((store, volume));
        let logs = recovery::logs_in(&real.directory.path().join("stores/log")).expect("it has a log");
        let (_, path) = logs.last_key_value().expect("it has a log");
        let mut content = std::fs::read(path).expect("it is read");
        harm(&mut content);
        std::fs::write(path, content).expect("it is written");
        let volume = LevelDbVolume::open_with(real.directory.path(), mutants).expect("the volume opens");
        let store = volume.open("log").await.map_err(|error| error.to_string())?;
        let everything = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
        store.page(&KeyRange::all(), everything).map(|page| page.len()).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn damage_that_is_ignored_loses_what_was_acknowledged() {
        // Damages the length of the second of three records. LevelDB takes that for a torn write and ignores what
        // follows.
        let flip: fn(&mut Vec<u8>) = |log| {
            let second = log.len() / 3;
            log[second + 5] ^= 0x10;
        };
        let refused = opened_after(flip, Mutants::default()).await.expect_err("the second record is damaged");
        assert!(refused.contains(".log: corrupt at byte") && refused.contains("follows"), "{refused}");
        let ignored = opened_after(flip, Mutants::with(MutantId::DiskChecksumIgnored)).await;
        assert_ne!(ignored, Ok(3));
        assert!(ignored.as_ref().err().is_none_or(|error| !error.contains(".log: corrupt")), "{ignored:?}");
    }

    #[tokio::test]
    async fn a_torn_record_that_is_left_there_keeps_the_store_from_opening() {
        // The last bytes of the last write did not reach the device, which still holds older content there.
        let tear: fn(&mut Vec<u8>) = |log| {
            let end = log.len();
            log[end - 3..].fill(0);
        };
        assert_eq!(opened_after(tear, Mutants::default()).await, Ok(2));
        let accepted = opened_after(tear, Mutants::with(MutantId::DiskTornTailAccepted)).await;
        assert_ne!(accepted, Ok(2));
    }
}
