//! Tests of logs with changed bytes. (Directories of another cluster or node are in `tests/cli`.)

use std::fs;
use std::path::Path;

use eraft_storage::leveldb::wal::{HEADER_BYTES, Verdict, scan};

use super::alone;
use super::cluster::{Cluster, newest_log};
use super::shim::Orders;
use super::workload::{Workload, verify};

/// The exit code of a node whose data is damaged.
const DAMAGED: i32 = 5;

/// Kills a cluster under load. Returns it with the ledger and the id of a node to damage.
async fn killed() -> (Cluster, super::ledger::Ledger, u64) {
    let mut cluster = Cluster::new(3, false, &[]);
    cluster.start_all();
    let workload = Workload::start(&cluster, 1, 4, 0, None);
    workload.progress(100).await;
    let ledger = workload.finish().await;
    cluster.kill_all();
    (cluster, ledger, 2)
}

/// Returns the beginning and the length of each record of a log.
fn records_of(log: &Path) -> Vec<(usize, usize)> {
    let mut records = Vec::new();
    let verdict =
        scan(&fs::read(log).expect("a log"), |offset, payload| records.push((offset, payload.len())));
    assert_eq!(verdict, Verdict::Whole);
    records
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_the_middle_of_the_log_is_refused() {
    alone(async {
        let (mut cluster, ledger, victim) = killed().await;
        let log = newest_log(&cluster.directory(victim));
        let records = records_of(&log);
        let middle = records.len() / 2;
        // Choose a record that does not cross the end of a block.
        let whole = |at: &usize| records[at + 1].0 == records[*at].0 + HEADER_BYTES + records[*at].1;
        let (offset, length) = records[(middle..records.len() - 2).find(whole).expect("a whole record")];
        let mut content = fs::read(&log).expect("a log");
        let good = content.clone();
        content[offset + HEADER_BYTES + length / 2] ^= 0x10;
        fs::write(&log, &content).expect("a log");

        cluster.start(victim, &Orders::default());
        let status = cluster.listens(victim).expect_err("it must not start");
        let said = cluster.stderr(victim);
        assert_eq!(status.code(), Some(DAMAGED), "{said}");
        let error = said.lines().filter(|line| line.starts_with("eraft: ")).collect::<Vec<_>>();
        let [error] = error[..] else { panic!("one line says why: {said}") };
        for words in [log.to_str().expect("text"), &format!("at byte {offset}:"), "checksum does not match"] {
            assert!(error.contains(words), "{words:?} in {error}");
        }
        assert_eq!(fs::read(&log).expect("a log"), content, "nothing was changed");

        // The other nodes have all data and go on. So does the damaged one after its bytes are restored.
        for id in cluster.ids().into_iter().filter(|id| *id != victim) {
            cluster.start(id, &Orders::default());
        }
        verify(&cluster.client(None), &ledger).await;
        fs::write(&log, &good).expect("a log");
        cluster.start(victim, &Orders::default());
        assert!(cluster.listens(victim).is_ok(), "{}", cluster.stderr(victim));
    });
}

#[test]
#[ignore = "slow"]
fn a_torn_record_at_the_end_of_the_log_is_cut_off() {
    alone(async {
        let (mut cluster, ledger, _) = killed().await;
        // All nodes have a record that was being written when the power went. No acknowledgement depends on it.
        for id in cluster.ids() {
            let log = newest_log(&cluster.directory(id));
            let (offset, length) = records_of(&log)[0];
            let mut content = fs::read(&log).expect("a log");
            content.extend_from_within(offset..offset + HEADER_BYTES + length - 1);
            fs::write(&log, &content).expect("a log");
        }
        cluster.start_all();
        cluster.all_listen();
        verify(&cluster.client(None), &ledger).await;
        for id in cluster.ids() {
            let said = cluster.stderr(id);
            assert!(said.contains("truncating a torn write"), "{said}");
        }
    });
}

/// Regression: a node whose log had been deleted was treated as a follower that had just installed a
/// snapshot, and forgot its votes and acknowledged entries.
#[test]
#[ignore = "slow"]
fn a_log_that_was_removed_beside_its_state_is_missed() {
    alone(async {
        let (mut cluster, ledger, victim) = killed().await;
        cluster.start_all();
        verify(&cluster.client(None), &ledger).await;
        cluster.assert_agreement();
        cluster.stop(victim);
        fs::remove_dir_all(cluster.directory(victim).join("stores/log")).expect("the log goes");

        cluster.start(victim, &Orders::default());
        let status = cluster.listens(victim).expect_err("it must not start");
        let said = cluster.stderr(victim);
        assert_eq!(status.code(), Some(DAMAGED), "{said}");
        assert!(said.contains("the Raft log is missing") && said.contains("disk replacement"), "{said}");
    });
}
