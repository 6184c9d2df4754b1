//! Tests of transfers of the leadership.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::tests::{Journal, elect, propose, replica, say, soon};
use super::*;
use crate::replica::machine::AnyQuery;
use crate::replica::outcome::{Decision, Denial, TransferError};
use crate::replica::{Options, Tuning};
use eraft_base::types::{Index, NodeId, Term};
use eraft_machine::kv::KvQuery;
use eraft_raft::{Body, Position};

/// A successful transfer returns the next leader once it is known, and a transfer that fails says that it was given up.
#[tokio::test]
async fn a_transfer_ends_with_who_leads_or_is_given_up() {
    let journal = Arc::new(Journal::default());
    let options = Options { heartbeat_ms: 20, election_timeout_ms: (60, 60), ..Options::default() };
    let replica = replica(3, options, journal.clone(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    let says = |from, term, body| say(&handle, from, term, body);
    assert_eq!(handle.transfer(NodeId(2)).await, Err(TransferError::NotLeader(None)));
    elect(&handle, &journal).await;
    assert_eq!(handle.transfer(NodeId(9)).await, Err(TransferError::NotVoter));
    assert_eq!(handle.transfer(NodeId(1)).await, Ok(NodeId(1)), "it leads already");

    let to_nobody = handle.clone();
    let asked = tokio::spawn(async move { to_nobody.transfer(NodeId(3)).await });
    while !journal.mentions("Transfer { id: RequestId(4)") {
        tokio::task::yield_now().await;
    }
    assert_eq!(handle.transfer(NodeId(2)).await, Err(TransferError::UnderWay(NodeId(3))));
    // When the election timeout comes, a quorum has answered, but the target has not taken over.
    says(2, 1, Body::AppendAccepted { matched: Index(1) });
    assert_eq!(asked.await.expect("it ends"), Err(TransferError::GivenUp));

    says(2, 1, Body::AppendAccepted { matched: Index(1) });
    let to_two = handle.clone();
    let asked = tokio::spawn(async move { to_two.transfer(NodeId(2)).await });
    while !journal.mentions("body: TimeoutNow") {
        tokio::task::yield_now().await;
    }
    says(2, 2, Body::Vote { last: Position { index: Index(1), term: Term(1) }, transfer: true });
    while handle.status().await.expect("it runs").role != "follower" {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(!asked.is_finished(), "nobody is known to lead");
    says(2, 2, Body::Heartbeat { commit: Index(1), round: 0 });
    assert_eq!(asked.await.expect("it ends"), Ok(NodeId(2)));
    running.abort();
}

/// A request that comes during a transfer is answered once the next leader is known: an earlier answer would make the client
/// search, with pauses. If no member takes over, the request is answered after an election timeout.
#[tokio::test]
async fn requests_wait_for_the_end_of_a_transfer_and_learn_who_leads() {
    for next in [Some(NodeId(2)), None] {
        let journal = Arc::new(Journal::default());
        let options = Options { election_timeout_ms: (200, 200), ..Options::default() };
        let short = options.tuning();
        let replica = replica(3, options, journal.clone(), Arc::default()).await;
        let handle = replica.handle();
        let running = tokio::spawn(replica.run(std::future::pending()));
        elect(&handle, &journal).await;
        // Long enough for what follows.
        handle.tune(Tuning { election_timeout_ms: (60_000, 60_000), ..short }).await.expect("it fits");

        let mut taken = propose(&handle, 1);
        let (reply, transferred) = oneshot::channel();
        assert!(handle.events.try_send(Event::Transfer { to: NodeId(2), reply }).is_ok());
        let mut refused = propose(&handle, 2);
        let (reply, mut read) = oneshot::channel();
        let query = AnyQuery::new(KvQuery::Status);
        let query = Event::Query { query, stale: false, deadline: soon(), reply: reply.into() };
        assert!(handle.events.try_send(query).is_ok());
        say(&handle, 2, 2, Body::Vote { last: Position { index: Index(2), term: Term(1) }, transfer: true });
        let mut late = propose(&handle, 3);
        assert_eq!(handle.status().await.expect("it runs").role, "follower");
        for early in [taken.try_recv(), refused.try_recv(), late.try_recv()] {
            assert_eq!(early, Err(TryRecvError::Empty), "nobody is known to lead");
        }
        assert!(read.try_recv().is_err_and(|error| error == TryRecvError::Empty));

        match next {
            Some(_) => say(&handle, 2, 2, Body::Heartbeat { commit: Index(0), round: 0 }),
            None => handle.tune(short).await.expect("it fits"),
        }
        assert_eq!(taken.await.expect("told"), Decision::Unknown(next));
        let denial = if next.is_some() { Denial::NotLeader(next) } else { Denial::Transferring(NodeId(2)) };
        assert_eq!(refused.await.expect("told"), Decision::Refused(denial));
        assert_eq!(late.await.expect("told"), Decision::Refused(Denial::NotLeader(next)));
        let read = read.await.expect("told");
        assert!(matches!(read, Decision::Refused(Denial::NotLeader(leader)) if leader == next));
        assert_eq!(transferred.await.expect("told"), next.ok_or(TransferError::NotLeader(None)));
        running.abort();
    }
}
