//! Tests of a process that is killed while it writes, and of a second process on the same directory. Real builds only.
//!
//! The killed process is this test binary itself, which runs [`child`] alone when [`DIRECTORY`] is set.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair};
use eraft_storage::Volume as _;
use eraft_storage::leveldb::LevelDbVolume;
use tempfile::TempDir;

/// The variable with the directory that the child writes to.
const DIRECTORY: &str = "STORAGE_PROCESS_DIRECTORY";

/// The variable with the number of the child's first batch, which follows those of the processes before it.
const FIRST: &str = "STORAGE_PROCESS_FIRST";

/// The word that the child prints before the number of each completed batch.
const DONE: &str = "done ";

/// The number of batches that the child has under way, so that it is killed in the middle of some.
const IN_FLIGHT: usize = 8;

fn batch_of(i: u64) -> Batch {
    let mut batch = Batch::new();
    for part in 0..3 {
        batch.put(format!("{i:08}/{part}"), vec![i as u8; 100 + (i as usize * 37) % 3_000]);
    }
    batch
}

/// Writes without end and prints the number of each completed batch. Does nothing in an ordinary run of the tests.
#[tokio::test]
async fn child() {
    let (Some(directory), Ok(first)) = (std::env::var_os(DIRECTORY), std::env::var(FIRST)) else { return };
    let volume = LevelDbVolume::open(Path::new(&directory)).expect("the volume opens");
    let store = volume.open("log").await.expect("the store opens");
    let mut writes = VecDeque::new();
    for i in first.parse().expect("a number")..u64::MAX {
        writes.push_back((i, store.write(batch_of(i))));
        if writes.len() == IN_FLIGHT {
            let (done, write) = writes.pop_front().expect("there are some");
            write.await.expect("the write completes");
            // `println` would not do, because the test harness captures its output.
            writeln!(std::io::stdout().lock(), "{DONE}{done}").expect("the parent reads");
        }
    }
}

fn start_child(directory: &Path, first: u64) -> Child {
    Command::new(std::env::current_exe().expect("this binary"))
        .args(["--exact", "storage_process::child", "--nocapture", "--test-threads", "1"])
        .env(DIRECTORY, directory)
        .env(FIRST, first.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the child starts")
}

#[tokio::test]
async fn a_killed_process_keeps_what_it_completed() {
    let directory = TempDir::new().expect("a temporary directory");
    let mut first = 0;
    for completed_min in [1, 20, 300, 700] {
        let mut child = start_child(directory.path(), first);
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        // The harness prints lines of its own, and one of the child's lines may be appended to such a line.
        let number = |line: String| Some(line.split_once(DONE)?.1.parse::<u64>().expect("a number"));
        let mut done = lines.by_ref().filter_map(number).nth(completed_min - 1);
        let refused =
            LevelDbVolume::open(directory.path()).err().expect("another process uses it").to_string();
        assert!(refused.contains("in use by another process"), "{refused}");
        child.kill().expect("the child is killed");
        done = lines.filter_map(number).last().or(done);
        child.wait().expect("the child is gone");

        let completed = done.expect("the child completed some writes") + 1;
        let volume = LevelDbVolume::open(directory.path()).expect("the volume opens");
        let store = volume.open("log").await.expect("a killed process leaves no damage");
        let everything = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
        let found = store.page(&KeyRange::all(), everything).expect("the store is read");
        first = found.len() as u64 / 3;
        assert!(first >= completed, "{first} batches are there of {completed} completed ones");
        let pairs_of =
            |i| batch_of(i).writes.into_iter().map(|(key, value)| (key, value.unwrap_or_default()));
        let expected: Vec<Pair> = (0..first).flat_map(pairs_of).collect();
        assert!(
            found == expected,
            "after {completed} completed batches something else is there, or a part of one"
        );
    }
}
