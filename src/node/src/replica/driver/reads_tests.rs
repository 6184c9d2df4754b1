//! Tests of reads and entries that take long.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::tests::{propose, replica_on, soon};
use super::*;
use crate::observe::Observer;
use crate::replica::Options;
use crate::replica::outcome::Decision;
use eraft_base::types::NodeId;
use eraft_machine::kv::{KvMachine, KvQuery};
use eraft_raft::Config;
use eraft_storage::memory::MemoryVolume;

/// Makes each read and each entry take a while, and counts them.
#[derive(Default)]
struct Slow {
    reads: AtomicUsize,
    entries: AtomicUsize,
}

impl Observer for Slow {
    fn observe(&self, _: NodeId, event: &Observed<'_>) {
        let count = match event {
            Observed::ReadServed { .. } => &self.reads,
            Observed::Applied { .. } => &self.entries,
            _ => return,
        };
        std::thread::sleep(Duration::from_millis(2));
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Starts a group of one that is as slow, and waits until it leads.
async fn lead(slow: Arc<Slow>) -> crate::replica::handle::Handle<KvMachine> {
    let options = Options { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..Options::default() };
    let (config, volume) = (Config::new(NodeId(1)), Arc::new(MemoryVolume::default()));
    let replica = replica_on(1, options, config, slow, volume).await;
    let handle = replica.handle();
    tokio::spawn(replica.run(std::future::pending()));
    handle.leadership().begin().await;
    handle
}

/// Eight clients that each read 64 values of a megabyte at the same time let their group lose its leader again and again.
#[tokio::test]
async fn others_have_their_turn_among_many_reads() {
    const READS: usize = 100;
    let slow = Arc::new(Slow::default());
    let handle = lead(slow.clone()).await;
    let read = |_| {
        let handle = handle.clone();
        let query = KvQuery::Get { key: "k".into() };
        tokio::spawn(async move { handle.query(query, false, soon()).await })
    };
    let reads: Vec<_> = (0..READS).map(read).collect();
    tokio::task::yield_now().await;
    handle.status().await.expect("it runs"); // it was asked for behind the reads
    assert!(slow.reads.load(Ordering::Relaxed) < READS);
    for read in reads {
        assert!(matches!(read.await.expect("it ends"), Decision::Done(..)));
    }
    assert_eq!(slow.reads.load(Ordering::Relaxed), READS);
}

/// A state that is larger than the memory is read from the disk key by key, and a node that had to apply much was silent for as
/// long. What comes meanwhile is taken as before.
#[tokio::test]
async fn others_have_their_turn_among_many_entries() {
    const ENTRIES: u64 = 100;
    let slow = Arc::new(Slow::default());
    let handle = lead(slow.clone()).await;
    let mut proposed: Vec<_> = (1..=ENTRIES).map(|client| propose(&handle, client)).collect();
    let applied = async || handle.status().await.expect("it runs").applied;
    while applied().await < 3 {
        tokio::task::yield_now().await;
    }
    assert!(applied().await < ENTRIES);
    proposed.push(propose(&handle, ENTRIES + 1));
    for decided in proposed {
        assert!(matches!(decided.await.expect("it ends"), Decision::Done(..)));
    }
    assert_eq!(slow.entries.load(Ordering::Relaxed) as u64, ENTRIES + 2, "and the first one of its term");
}
