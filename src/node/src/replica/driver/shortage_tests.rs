//! A shortage of file descriptors or memory must not be treated as corruption, and corruption must still be.

use super::tests::replica;
use super::*;
use crate::replica::event::SendError;
use crate::replica::stores::pointer::{StatePointer, Trust};
use crate::replica::{Options, Start};
use eraft_base::types::{Index, NodeId, Term};
use eraft_storage::memory::MemoryVolume;

/// Read errors, and whether each is corruption.
const ERRORS: [(&str, bool); 2] =
    [("IO error: 000005.ldb: Too many open files", false), ("Corruption: block checksum mismatch", true)];

#[tokio::test]
async fn failed_read_of_a_copy_stops_the_replica_only_for_corruption() {
    for (error, is_corrupt) in ERRORS {
        let replica = replica(1, Options::default(), Arc::default(), Arc::default()).await;
        let handle = replica.handle();
        let running = tokio::spawn(replica.run(std::future::pending()));
        handle.report_unreadable(ViewError(error.to_owned())).await;
        // The first request may be answered in the same iteration as the report.
        handle.status().await;
        assert_eq!(handle.status().await.is_none(), is_corrupt, "{error}");
        running.abort();
    }
}

#[tokio::test]
async fn failed_read_of_the_state_marks_it_suspect_only_for_corruption() {
    for (error, is_corrupt) in ERRORS {
        let volume = Arc::new(MemoryVolume::default());
        let replica = replica(1, Options::default(), Arc::default(), volume.clone()).await;
        let sent = replica.handle().events.try_send(Event::Unreadable(ViewError(error.to_owned())));
        assert!(sent.is_ok());
        let _handle = replica.handle();
        assert!(replica.run(std::future::pending()).await.is_err());
        let pointer = StatePointer::read(&*volume).await.unwrap();
        assert_eq!(pointer.trust == Trust::Suspect, is_corrupt, "{error}");
    }
}

#[tokio::test]
async fn failed_read_of_a_snapshot_releases_it_and_stops_the_leader_only_for_corruption() {
    for (error, is_corrupt) in ERRORS {
        let replica = replica(2, Options::default(), Arc::default(), Arc::default()).await;
        let _handle = replica.handle();
        let Start::Member { setup, opened, inbox } = replica.start else { panic!("it is a member") };
        let mut driver = Driver::new(setup, replica.shared, inbox, opened);
        driver.effects.clear();
        driver.send_snapshot(NodeId(2), Term(1)).unwrap();
        driver.snapshot_sent(NodeId(2), Index(0), Err(SendError::Unreadable(ViewError(error.to_owned()))));
        assert_eq!(driver.snapshot_sender.oldest_index(), None, "the failed view must not be used again");
        assert_eq!(driver.applier.check_readable().is_err(), is_corrupt, "{error}");
    }
}
