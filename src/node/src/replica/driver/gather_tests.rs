//! Tests of what waits for the write of the log, on a disk that a test can stop.

use std::time::Duration;

use super::testing::TestDisk;
use super::tests::{Journal, open_session, replica_on, soon};
use super::*;
use crate::replica::Options;
use crate::replica::handle::Handle;
use crate::replica::outcome::{Decision, Denial};
use eraft_base::types::NodeId;
use eraft_machine::kv::KvMachine;
use eraft_raft::Config;

/// Starts a group of one on `disk`, and waits until it leads.
async fn lead(config: Config, journal: Arc<Journal>, disk: &TestDisk) -> Handle<KvMachine> {
    let options = Options { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..Options::default() };
    let replica = replica_on(1, options, config, journal, Arc::new(disk.clone())).await;
    let handle = replica.handle();
    tokio::spawn(replica.run(std::future::pending()));
    while handle.status().await.expect("it runs").applied == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    handle
}

/// Each would otherwise be a message to every follower, with an answer.
#[tokio::test]
async fn what_comes_while_the_log_is_written_is_proposed_together() {
    let (journal, disk) = (Arc::new(Journal::default()), TestDisk::default());
    let handle = lead(Config::new(NodeId(1)), journal.clone(), &disk).await;
    let stopped = disk.held.lock().await;
    let mut answers = Vec::new();
    for client in 1..=3 {
        let proposing = handle.clone();
        answers.push(tokio::spawn(async move { proposing.propose(open_session(client), soon()).await }));
        tokio::task::yield_now().await;
        handle.status().await.expect("it runs"); // it was asked for behind the proposal
    }
    assert!(journal.mentions("Propose([(RequestId(1)") && !journal.mentions("RequestId(2)"));
    drop(stopped);
    for answer in answers {
        assert!(matches!(answer.await.expect("it ends"), Decision::Done(..)));
    }
    assert!(!journal.mentions("Propose([(RequestId(3)"), "it had a step of its own");
}

/// A leader that takes no more says so at once, also while its disk stands still.
#[tokio::test]
async fn what_a_full_leader_refuses_does_not_wait_for_its_log() {
    let disk = TestDisk::default();
    let config = Config { uncommitted_entries_max: 1, ..Config::new(NodeId(1)) };
    let handle = lead(config, Arc::default(), &disk).await;
    let _stopped = disk.held.lock().await;
    let waits = handle.clone();
    tokio::spawn(async move { waits.propose(open_session(1), soon()).await });
    tokio::task::yield_now().await;
    handle.status().await.expect("it runs"); // it was asked for behind the proposal
    let refused =
        tokio::time::timeout(Duration::from_secs(10), handle.propose(open_session(2), soon())).await;
    assert_eq!(refused, Ok(Decision::Refused(Denial::Overloaded)));
}
