//! Tests of how the log is cut.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;

use super::super::tests::{open_session, replica_on, soon};
use super::super::{Decision, Observed, Observer};
use super::*;
use crate::replica::{Options, Tuning};
use eraft_base::types::NodeId;
use eraft_raft::Config;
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
    for _ in 0..3 * PART_ENTRIES_MAX / 256 {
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
    assert!(bases.windows(2).all(|pair| pair[1] - pair[0] <= PART_ENTRIES_MAX + 1), "{bases:?}");
}
