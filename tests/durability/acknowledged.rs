//! Checks that no acknowledgement comes before the sync of the data that it acknowledges, by the nodes' recorded calls.

use std::collections::BTreeMap;

use super::alone;
use super::cluster::{Cluster, newest_log};
use super::cover::{Acknowledged, synced_after_failure, too_early};
use super::disk::{Disk, Tree, read_tree};
use super::ledger::{Fate, Ledger, token};
use super::records::{Call, Record};
use super::workload::Workload;

/// Enough clients that followers are sometimes behind the leader and that writes share syncs.
const WORKERS: u64 = 6;
const ACKNOWLEDGED_MIN: usize = 600;

/// The acknowledgements of a ledger.
pub fn acknowledgements(ledger: &Ledger) -> Vec<Acknowledged> {
    let told = ledger.asked.iter().filter_map(|((worker, number), asked)| match asked.fate {
        Fate::Acknowledged { at_ns } => Some(Acknowledged { token: token(*worker, *number), at_ns }),
        _ => None,
    });
    told.collect()
}

#[test]
#[ignore = "slow"]
fn every_acknowledgement_waits_for_a_sync_on_a_majority() {
    alone(async {
        let mut cluster = Cluster::new(3, true, &[]);
        cluster.start_all();
        let workload = Workload::start(&cluster, 1, WORKERS, 0, None);
        workload.progress(ACKNOWLEDGED_MIN).await;
        let ledger = workload.finish().await;
        let recorded = || -> BTreeMap<u64, Vec<Record>> {
            cluster.ids().into_iter().map(|id| (id, cluster.records(id))).collect()
        };
        let acknowledged = acknowledgements(&ledger);
        let early = too_early(&recorded(), &acknowledged);
        assert!(early.is_empty(), "{} of {}: {:#?}", early.len(), acknowledged.len(), early.first());

        // With the syncs removed from the same records, the check has to fail.
        let mut without = recorded();
        for records in without.values_mut() {
            records.retain(|record| !matches!(record.call, Call::Sync { .. }));
            assert_eq!(synced_after_failure(records), Vec::<std::path::PathBuf>::new());
        }
        assert_eq!(too_early(&without, &acknowledged).len(), acknowledged.len());
    });
}

/// Calls that the shim misses would be missing from all checks here.
#[test]
#[ignore = "slow"]
fn the_shim_sees_everything_that_a_node_writes() {
    alone(async {
        let mut cluster = Cluster::new(1, true, &["--log-bytes-max", "64KiB", "--apply-flush", "20ms"]);
        // The second process replays and removes the files of the first one, and writes enough that LevelDB writes
        // tables and replaces its files.
        for (filler_bytes, enough) in [(0, 20), (64 << 10, 150)] {
            let before = read_tree(&cluster.disk(1));
            cluster.start_all();
            let workload = Workload::start(&cluster, 1, 4, filler_bytes, None);
            workload.progress(enough).await;
            workload.finish().await;
            cluster.stop(1);
            let mut disk = Disk::new(&cluster.disk(1), &before);
            cluster.records(1).iter().for_each(|record| disk.replay(record));
            let (seen, real) = (without_stdio(disk.now()), without_stdio(read_tree(&cluster.disk(1))));
            let paths = |tree: &Tree| tree.keys().cloned().collect::<Vec<_>>();
            assert_eq!(paths(&seen), paths(&real));
            for (path, content) in &real {
                assert!(seen[path] == *content, "{} has another content", path.display());
            }
        }
        let log = newest_log(&cluster.directory(1));
        assert!(!log.ends_with("000003.log"), "LevelDB began another log: {}", log.display());
    });
}

/// Removes LevelDB's own logs, which are written through stdio and never read.
fn without_stdio(mut tree: Tree) -> Tree {
    tree.retain(|path, _| !path.ends_with("LOG") && !path.ends_with("LOG.old"));
    tree
}
