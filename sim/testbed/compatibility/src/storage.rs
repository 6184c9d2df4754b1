//! Commits transactions to a storage engine, and checks after each restart that they are durable and atomic.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use eraft_testbed::{Error, Node, Sim, Test, always, oracles};

use crate::engine::Open;

const TRANSACTIONS: u64 = 30;
const KEYS: u64 = 8;
/// The key that holds the number of the last transaction.
const LAST: u64 = KEYS;

/// The last transaction that was acknowledged. Like a client, the static remembers it through a crash.
static ACKNOWLEDGED: AtomicU64 = AtomicU64::new(0);

/// The values range from a few bytes to more than a page.
fn writes(number: u64) -> [(u64, Vec<u8>); 3] {
    let value = |length: u64| (0..length).map(|place| (number + place) as u8).collect();
    [
        (number % KEYS, value(number * 997 % 6_000 + 1)),
        ((3 * number + 1) % KEYS, value(20)),
        (LAST, number.to_le_bytes().to_vec()),
    ]
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

/// LMDB, redb and fjall cannot open a database whose creation was interrupted, so it is created under another name.
fn create_atomically(directory: &Path, open: Open) -> Result<(), Error> {
    let new = directory.with_extension("new");
    if !directory.exists() {
        if new.exists() {
            fs::remove_dir_all(&new)?;
        }
        fs::create_dir(&new)?;
        open(&new, true)?;
        sync_tree(&new)?;
        fs::rename(new, directory)?;
    }
    Ok(File::open("/data")?.sync_all()?)
}

fn serve(node: &Node, open: Open, syncs: bool) -> Result<(), Error> {
    let directory = node.data_dir().join("store");
    create_atomically(&directory, open)?;
    let mut engine = open(&directory, syncs)?;
    let last = engine.get(LAST)?.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    always!(last >= ACKNOWLEDGED.load(SeqCst), "acknowledged transactions survive");
    let expected: BTreeMap<u64, Vec<u8>> = (1..=last).flat_map(writes).collect();
    for key in 0..KEYS {
        always!(engine.get(key)?.as_ref() == expected.get(&key), "transactions are atomic");
    }
    for number in last + 1..=TRANSACTIONS {
        std::thread::sleep(Duration::from_millis(30));
        engine.commit(&writes(number))?;
        ACKNOWLEDGED.store(number, SeqCst);
    }
    node.state("finished");
    // A server keeps its database open.
    std::mem::forget(engine);
    Ok(())
}

pub fn test(name: &str, open: Open, syncs: bool, faults: &[&str]) -> Test {
    let sim = Sim::tokio(name).nodes(1, move |node| async move { serve(&node, open, syncs) });
    let sim = sim.faults(faults.iter().copied()).fault_phase(Duration::from_millis(1_500));
    sim.check(oracles::converges_within(Duration::from_secs(3))).into()
}

/// The test `NAME` has the engine's durable settings, and `NAME-unsynced` does not.
pub fn crash_tests((name, open): (&str, Open)) -> [Test; 2] {
    [
        test(name, open, true, &["node.crash", "node.crash_at_sync", "node.kill"]),
        test(&format!("{name}-unsynced"), open, false, &["node.crash"]),
    ]
}
