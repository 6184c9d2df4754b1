//! Tests of how the log is cut.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;

use super::super::Observed;
use super::super::testing::context;
use super::super::tests::{open_session, replica_on, soon};
use super::*;
use crate::observe::Observer;
use crate::replica::outcome::Decision;
use crate::replica::{Options, Tuning};
use eraft_base::types::{NodeId, Term};
use eraft_raft::{Base, Config, Entry, Membership, Payload, Position};
use eraft_storage::memory::MemoryVolume;

/// Records where the log begins, whenever that changes.
struct Bases(Mutex<Vec<u64>>);

impl Observer for Bases {
    fn observe(&self, _: NodeId, event: &Observed<'_>) {
        if let Observed::Stepped { raft, .. } = event {
            let mut bases = self.0.lock().expect("the bases");
            bases.push(raft.log().base().index.0);
            bases.dedup();
        }
    }
}

#[tokio::test]
async fn a_long_log_goes_in_bounded_parts_to_their_end_without_further_writes() {
    let bases = Arc::new(Bases(Mutex::default()));
    let options = Options { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..Options::default() };
    let (tuning, volume) = (options.tuning(), Arc::new(MemoryVolume::default()));
    let replica = replica_on(1, options, Config::new(NodeId(1)), bases.clone(), volume).await;
    let handle = replica.handle();
    tokio::spawn(replica.run(std::future::pending()));
    handle.leadership().begin().await;
    for _ in 0..3 * BATCH_ENTRIES_MAX / 256 {
        let decisions = join_all((0..256).map(|_| handle.propose(open_session(1), soon()))).await;
        assert!(decisions.iter().all(|decision| matches!(decision, Decision::Done(..))));
    }
    handle.tune(Tuning { log_bytes_max: 1024, ..tuning }).await.expect("it may change");
    handle.propose(open_session(1), soon()).await; // its flush begins the compaction
    let is_short = async {
        while handle.status().await.expect("it runs").log_bytes > 1024 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_short).await.expect("all parts go");
    let bases = bases.0.lock().expect("the bases");
    // The last proposal may have come between two parts.
    assert!(bases.windows(2).all(|pair| pair[1] - pair[0] <= BATCH_ENTRIES_MAX + 1), "{bases:?}");
}

#[tokio::test]
async fn compactor_never_deletes_entries_beyond_the_flushed_state() {
    let mut context = context();
    context.options.log_bytes_max = 0;
    let mut log = Log::new(Base { position: Position::default(), membership: Membership::of([context.id]) });
    for index in 1..=3 * BATCH_ENTRIES_MAX {
        log.push(Entry { index: Index(index), term: Term(1), payload: Payload::Noop });
    }
    let (mut compactor, mut snapshots) = (Compactor::default(), SnapshotSender::new(Arc::default()));
    let through = |index| Some(Input::Compact { through: Index(index) });
    assert_eq!(compactor.start(&log, Index(5), &mut snapshots, &context), through(5));
    assert_eq!(compactor.start(&log, log.last().index, &mut snapshots, &context), through(BATCH_ENTRIES_MAX));
    log.compact(Index(BATCH_ENTRIES_MAX));
    assert_eq!(compactor.resume(&log, Index(0), &context), None, "the state was discarded in the meantime");
}

/// Regression: if the last flush ended during a compaction, the log of an idle node stayed above its limit.
#[tokio::test]
async fn compactor_starts_again_for_a_flush_that_ended_during_a_compaction() {
    let mut context = context();
    context.options.log_bytes_max = 0;
    let mut log = Log::new(Base { position: Position::default(), membership: Membership::of([context.id]) });
    for index in 1..=BATCH_ENTRIES_MAX + 2 {
        log.push(Entry { index: Index(index), term: Term(1), payload: Payload::Noop });
    }
    let mut compactor = Compactor::default();
    let mut snapshots = SnapshotSender::new(Arc::default());
    let last = log.last().index;
    compactor.start(&log, last.previous(), &mut snapshots, &context);
    log.compact(Index(BATCH_ENTRIES_MAX));
    assert_eq!(compactor.start(&log, last, &mut snapshots, &context), None);
    assert!(!compactor.is_start_due());
    assert_eq!(compactor.resume(&log, last, &context), Some(Input::Compact { through: last.previous() }));
    assert!(compactor.is_start_due());
    assert_eq!(compactor.start(&log, last, &mut snapshots, &context), Some(Input::Compact { through: last }));
    assert!(!compactor.is_start_due());
}
