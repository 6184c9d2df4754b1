//! Tests of a replica whose history differs from its leader's.

use super::space_tests::{append, deliver, deliver_from, driver_of};
use super::tests::{replica_on, soon};
use super::*;
use crate::observe::NoObserver;
use crate::replica::machine::AnyQuery;
use crate::replica::outcome::{Decision, Denial};
use crate::replica::space::{Remedy, Shortage};
use crate::replica::stores::findings;
use crate::replica::stores::pointer::{StatePointer, Trust};
use crate::replica::{Options, recover};
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_machine::StateDigest;
use eraft_machine::kv::KvQuery;
use eraft_proto::raft as pb;
use eraft_raft::{Body, Config, Input, Message, Payload, Position, Role, Timer};
use eraft_storage::Volume as _;
use eraft_storage::memory::MemoryVolume;

async fn open(volume: &Arc<MemoryVolume>, mutants: Mutants) -> Driver {
    let config = Config { mutants, ..Config::new(NodeId(1)) };
    driver_of(replica_on(3, Options::default(), config, Arc::new(NoObserver), volume.clone()).await)
}

/// Returns a follower of n2 that has committed three entries.
async fn follower(volume: &Arc<MemoryVolume>) -> Driver {
    let mut driver = open(volume, Mutants::default()).await;
    for index in 1..=3 {
        deliver(&mut driver, append(index, Payload::Noop, index)).await;
    }
    driver
}

/// Delivers a message of `from` in `term`, and does what the event loop does afterwards.
async fn hear(driver: &mut Driver, from: u64, condition: pb::Condition, term: u64, body: Body) {
    driver.applier.begin_iteration();
    deliver_from(driver, NodeId(from), condition, Message { term: Term(term), body }).await;
    driver.compare_with_leader().await.unwrap();
}

fn heartbeat(commit: u64) -> Body {
    Body::Heartbeat { commit: Index(commit), round: 0 }
}

/// An AppendEntries request without entries. Unlike a heartbeat, it commits entries of an earlier term.
fn probe(last: u64, commit: u64) -> Body {
    let previous = Position { index: Index(last), term: Term(3) };
    Body::Append { previous, entries: Vec::new(), commit: Index(commit) }
}

fn told(driver: &Driver) -> pb::Condition {
    driver.peers.own_condition().told().unwrap_or_default()
}

/// The condition of a leader whose state has `hash` at `index`.
fn announcing(index: u64, hash: u64) -> pb::Condition {
    pb::Condition { state: Some(pb::Sum { index, hash, ..pb::Sum::default() }), ..pb::Condition::default() }
}

/// Makes n2 say that it lacks the follower's entries.
async fn contradict(driver: &mut Driver) {
    hear(driver, 2, pb::Condition::default(), 3, heartbeat(1)).await;
    assert!(!driver.status().behind.contains("the leader lacks entry"), "a new leader starts low");
    let own = told(driver).committed.expect("it reports its commit index");
    let naming = pb::Condition {
        stores_ahead: vec![own.store],
        commits_ahead: vec![own.index],
        ..pb::Condition::default()
    };
    hear(driver, 2, naming, 3, heartbeat(1)).await;
}

/// The number of commit indexes that a leader of term 1, with one entry, finds beyond its log if n3 reports this one.
async fn lacked_by_leader(term: u64, index: u64, mutants: Mutants) -> usize {
    let mut driver = open(&Arc::default(), mutants).await;
    driver.step(Input::Timeout(Timer::Election));
    for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }] {
        hear(&mut driver, 2, pb::Condition::default(), 1, body).await;
    }
    let committed = Some(pb::Committed { store: 0, term, index });
    let reply = Body::HeartbeatReply { round: 0, lacks_state: false };
    hear(&mut driver, 3, pb::Condition { committed, ..pb::Condition::default() }, 1, reply).await;
    driver.contradictions.announce_lacked(&driver.raft, driver.peers.conditions());
    told(&driver).commits_ahead.len()
}

/// Regression: a restored member that was ahead of an idle leader looked ready.
#[tokio::test]
async fn leader_names_a_member_that_is_ahead_unless_a_later_term_explains_that() {
    for (term, index, lacked) in [(1, 2, 1), (1, 1, 0), (2, 2, 0)] {
        assert_eq!(lacked_by_leader(term, index, Mutants::default()).await, lacked, "{index} in term {term}");
    }
    #[cfg(feature = "mutants")]
    assert_eq!(
        lacked_by_leader(1, 2, Mutants::with(eraft_base::mutants::MutantId::CopiesMemberAheadUnnoticed))
            .await,
        0
    );
}

/// Regression: a contradicted member was elected after the leader's crash, and hid acknowledged writes.
#[tokio::test]
async fn contradicted_member_is_not_ready_and_counts_as_different_also_after_a_restart() {
    let volume = Arc::default();
    let mut driver = follower(&volume).await;
    contradict(&mut driver).await;
    assert!(driver.status().behind.contains("the leader lacks entry 3"));
    assert_eq!(told(&driver).differs_at, 3);
    drop(driver);

    #[cfg(feature = "mutants")]
    {
        let mutants = Mutants::with(eraft_base::mutants::MutantId::CopiesContradictedMemberCampaigns);
        assert_eq!(told(&open(&volume, mutants).await).differs_at, 0);
    }
    let mut driver = open(&volume, Mutants::default()).await;
    assert_eq!(told(&driver).differs_at, 3);

    // The operator has given n2 its latest data.
    let same = announcing(3, driver.applier.replica_hash());
    hear(&mut driver, 2, pb::Condition::default(), 4, probe(3, 3)).await;
    hear(&mut driver, 2, same, 4, heartbeat(3)).await;
    assert_eq!(told(&driver).differs_at, 0);
    drop(driver);
    assert_eq!(told(&open(&volume, Mutants::default()).await).differs_at, 0);
}

#[tokio::test]
async fn contradicted_candidate_gets_votes_only_if_the_voter_contradicts_the_leader_too() {
    for is_contradicted in [false, true] {
        let mut driver = follower(&Arc::default()).await;
        if is_contradicted {
            contradict(&mut driver).await;
        }
        driver.step(Input::Timeout(Timer::Election));
        let request = Body::Vote { last: Position { index: Index(3), term: Term(3) }, transfer: false };
        hear(&mut driver, 3, pb::Condition { differs_at: 3, ..pb::Condition::default() }, 4, request).await;
        assert_eq!(driver.raft.hard().vote == Some(NodeId(3)), is_contradicted);
    }
}

#[tokio::test]
async fn contradicted_majority_elects_a_leader_that_is_ready_after_its_first_commit() {
    let mut driver = follower(&Arc::default()).await;
    contradict(&mut driver).await;
    driver.step(Input::Timeout(Timer::Election));
    let accepted = Body::AppendAccepted { matched: Index(4) };
    for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }, accepted] {
        hear(&mut driver, 3, pb::Condition { differs_at: 3, ..pb::Condition::default() }, 4, body).await;
    }
    assert!(matches!(driver.raft.role(), Role::Leader(_)));
    assert_eq!((driver.raft.commit(), told(&driver).differs_at), (Index(4), 0));
}

/// Returns a follower that has been repaired after a consistency check, in which its state was intact or corrupt.
async fn repaired(volume: &Arc<MemoryVolume>, is_intact: bool, mutants: Mutants) -> Driver {
    let mut driver = follower(volume).await;
    driver.context.mutants = mutants;
    let recorded = StateDigest::default();
    let read = if is_intact { recorded } else { recorded.with(b"key", b"value") };
    driver
        .consistency
        .marker_applied(Index(3), driver.applier.state(), &driver.inbox, &driver.context)
        .unwrap();
    driver.consistency.checksum_computed(Index(3), recorded, Ok(read), &driver.context);
    // The check's background task holds the store.
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    driver.rebuild().await.unwrap();
    tokio::task::yield_now().await;
    driver
}

/// Regression: a repair erased the only replica that had the acknowledged writes.
#[tokio::test]
async fn repair_keeps_an_intact_state_across_restarts_until_the_operator_deletes_it() {
    let volume = Arc::default();
    drop(repaired(&volume, true, Mutants::default()).await);
    let mut driver = open(&volume, Mutants::default()).await;
    driver.prune_corrupt_store();
    assert_eq!(volume.list().await.unwrap(), ["log", "state.0", "state.1"]);
    let notice = driver.status().notice;
    assert!(notice.contains("kept in stores/state.0") && !notice.contains("corrupt"), "{notice}");

    volume.remove("state.0").await.unwrap();
    driver.state_stores.forget_deleted(&driver.context).await;
    assert!(!driver.status().notice.contains("state.0"));
}

#[tokio::test]
async fn repair_deletes_a_corrupt_state() {
    let volume: Arc<MemoryVolume> = Arc::default();
    let _driver = repaired(&volume, false, Mutants::default()).await;
    assert_eq!(volume.list().await.unwrap(), ["log", "state.1"]);
}

#[cfg(feature = "mutants")]
#[tokio::test]
async fn mutant_deletes_an_intact_state() {
    let volume: Arc<MemoryVolume> = Arc::default();
    let mutants = Mutants::with(eraft_base::mutants::MutantId::CompareIntactStateDeleted);
    let _driver = repaired(&volume, true, mutants).await;
    assert_eq!(volume.list().await.unwrap(), ["log", "state.1"]);
}

#[tokio::test]
async fn contradicted_state_is_not_discarded_for_a_snapshot() {
    let mut driver = follower(&Arc::default()).await;
    contradict(&mut driver).await;
    let shortage = Shortage {
        snapshot_bytes: 5,
        state_bytes: 5,
        index: Index(9),
        majority_applied: Index(9),
        ..Shortage::default()
    };
    assert_eq!(driver.relieve_shortage(shortage, Vec::new()).await.unwrap(), Remedy::AwaitOperator);
    let status = driver.status();
    assert!(status.applied == 3 && status.notice.contains("it keeps its state, which differs"), "{status:?}");
}

/// Whether the replica votes in `term` for n3, whose log ends at `last`.
async fn votes_for_log(driver: &mut Driver, term: u64, last: u64) -> bool {
    let request = Body::Vote { last: Position { index: Index(last), term: Term(3) }, transfer: false };
    hear(driver, 3, pb::Condition::default(), term, request).await;
    driver.raft.hard().vote == Some(NodeId(3))
}

/// Returns a disk whose replica has three entries, and has learned that it had acknowledged five.
async fn regressed() -> Arc<MemoryVolume> {
    let volume = Arc::default();
    let mut driver = follower(&volume).await;
    hear(&mut driver, 2, pb::Condition::default(), 3, heartbeat(5)).await;
    volume
}

/// Regression: after a restart, the member helped to elect a leader without the committed entries.
#[tokio::test]
async fn member_that_lost_entries_votes_only_for_logs_with_them_also_after_a_restart() {
    let mut driver = open(&regressed().await, Mutants::default()).await;
    driver.step(Input::Timeout(Timer::Election));
    assert!(!votes_for_log(&mut driver, 4, 4).await);
    assert!(driver.status().notice.contains("has lost entries up to 5"));
    assert!(votes_for_log(&mut driver, 5, 5).await);
}

#[tokio::test]
async fn record_of_lost_entries_ends_once_the_member_has_them_again() {
    let volume = regressed().await;
    let mut driver = open(&volume, Mutants::default()).await;
    for (index, lost) in [(4, Some(Index(5))), (5, None)] {
        hear(&mut driver, 2, pb::Condition::default(), 3, append(index, Payload::Noop, index)).await;
        assert_eq!(findings::read_lost(&*volume).await.unwrap(), lost);
    }
    assert!(!driver.status().notice.contains("has lost entries"));
}

#[tokio::test]
async fn record_of_lost_entries_ends_with_a_forced_recovery() {
    let volume = regressed().await;
    let survivor = recover::survivor(&*volume, NodeId(1)).await.unwrap();
    survivor.go_on_alone(StoreId(0), None).await.unwrap();
    let mut driver = open(&volume, Mutants::default()).await;
    driver.hasten_first_election();
    // The node leads once its own vote is durable.
    hear(&mut driver, 2, pb::Condition::default(), 0, Body::VoteReply { granted: false }).await;
    assert!(driver.raft.is_leader());
    assert_eq!(findings::read_lost(&*volume).await.unwrap(), None);
}

/// Completes a consistency check at `index`, which finds the state intact or corrupt.
async fn check_state(driver: &mut Driver, index: u64, is_intact: bool) {
    let (index, recorded) = (Index(index), StateDigest::default());
    let read = Ok(if is_intact { recorded } else { recorded.with(b"key", b"value") });
    driver.consistency.marker_applied(index, driver.applier.state(), &driver.inbox, &driver.context).unwrap();
    driver.handle_batch(Event::SummedUp { index, recorded, read }).await.unwrap();
}

fn refuses_read(driver: &mut Driver, stale: bool) -> bool {
    let (reply, mut outcome) = tokio::sync::oneshot::channel();
    let query = AnyQuery::new(KvQuery::Status);
    driver.handle(Event::Query { query, stale, deadline: soon(), reply: reply.into() });
    matches!(outcome.try_recv(), Ok(Decision::Refused(Denial::Unhealthy)))
}

fn refuses_write(driver: &mut Driver) -> bool {
    let (reply, mut outcome) = tokio::sync::oneshot::channel();
    driver.handle(Event::Propose { command: "write".into(), deadline: soon(), reply: reply.into() });
    matches!(outcome.try_recv(), Ok(Decision::Refused(Denial::Unhealthy)))
}

/// Returns the leader of term 1, whose first entry n2 has acknowledged.
async fn leader(volume: &Arc<MemoryVolume>) -> Driver {
    let mut driver = open(volume, Mutants::default()).await;
    driver.step(Input::Timeout(Timer::Election));
    let accepted = Body::AppendAccepted { matched: Index(1) };
    for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }, accepted] {
        hear(&mut driver, 2, pb::Condition::default(), 1, body).await;
    }
    driver
}

/// Regression: without a majority that could repair it, a corrupt state was served.
#[tokio::test]
async fn leader_serves_nothing_while_its_state_fails_its_checksum() {
    let volume = Arc::default();
    let mut driver = leader(&volume).await;
    for (index, is_corrupt) in [(1, false), (2, true), (3, false)] {
        check_state(&mut driver, index, !is_corrupt).await;
        let is_unready = driver.status().behind.contains("failed its checksum");
        let reads = [true, false].map(|stale| refuses_read(&mut driver, stale));
        assert_eq!(
            (reads, refuses_write(&mut driver), is_unready),
            ([is_corrupt; 2], is_corrupt, is_corrupt)
        );
        let trust = StatePointer::read(&*volume).await.unwrap().trust;
        assert_eq!(trust == Trust::Suspect, index >= 2, "a restart verifies the state");
    }
}

#[tokio::test]
async fn corrupt_follower_refuses_only_stale_reads_and_only_until_its_repair() {
    let mut driver = follower(&Arc::default()).await;
    check_state(&mut driver, 3, false).await;
    assert!(
        refuses_read(&mut driver, true) && !refuses_read(&mut driver, false) && !refuses_write(&mut driver)
    );
    driver.rebuild().await.unwrap();
    assert!(!refuses_read(&mut driver, true));
}

#[tokio::test]
async fn corrupt_leader_hands_over_but_not_to_a_corrupt_member() {
    for (is_intact, damaged, successor) in
        [(false, false, Some(NodeId(2))), (false, true, None), (true, false, None)]
    {
        let mut driver = leader(&Arc::default()).await;
        check_state(&mut driver, 1, is_intact).await;
        let sum = Some(pb::Sum { index: 1, damaged, ..pb::Sum::default() });
        let reply = Body::HeartbeatReply { round: 0, lacks_state: false };
        hear(&mut driver, 2, pb::Condition { sum, ..pb::Condition::default() }, 1, reply).await;
        driver.tick(Timer::Heartbeat);
        let Role::Leader(leading) = driver.raft.role() else { panic!("it still leads") };
        assert_eq!(leading.transfer.as_ref().map(|transfer| transfer.to), successor);
    }
}

/// Regression: the log was reset as after an interrupted snapshot, and the member voted without its later entries.
#[tokio::test]
async fn log_that_lacks_an_applied_entry_is_refused_until_a_forced_recovery() {
    let volume: Arc<MemoryVolume> = Arc::default();
    follower(&volume).await.stop().await.unwrap();
    let start = async || super::open(&*volume, Config::new(NodeId(1)), &Default::default()).await.map(drop);
    start().await.expect("the log reaches the state");

    let mut cut = eraft_machine::view::Batch::new();
    cut.delete(&b"e\0\0\0\0\0\0\0\x03"[..]);
    volume.open("log").await.unwrap().write(cut).await.unwrap();
    assert_eq!(recover::look(&*volume, NodeId(1)).await.unwrap().1.index, Index(3));
    let error = start().await.expect_err("a dry run accepts nothing").to_string();
    assert!(error.contains("has applied entry 3, but the Raft log has lost that entry"), "{error}");
    assert_eq!(crate::replica::inspect::inspect(&*volume).await.unwrap().verify().0, [error]);

    let survivor = recover::survivor(&*volume, NodeId(1)).await.unwrap();
    survivor.go_on_alone(StoreId(0), None).await.unwrap();
    start().await.expect("the operator has accepted the loss");
}

/// Regression: a term that was used twice let the member apply a new leader's entries on top of its own, and then lead.
#[tokio::test]
async fn contradicted_member_stays_different_after_new_entries_until_its_hash_matches() {
    let volume = Arc::default();
    let mut driver = follower(&volume).await;
    contradict(&mut driver).await;
    hear(&mut driver, 3, pb::Condition::default(), 4, append(4, Payload::Noop, 4)).await;
    assert_eq!(driver.applier.applied().index, Index(4));
    assert!(told(&driver).differs_at == 3 && refuses_read(&mut driver, true));
    drop(driver);

    let mut driver = open(&volume, Mutants::default()).await;
    let hash = driver.applier.replica_hash();
    for (index, announced, is_different) in [(2, hash, true), (4, !hash, true), (4, hash, false)] {
        hear(&mut driver, 3, announcing(index, announced), 4, probe(4, index)).await;
        let is_unready = driver.status().behind.contains("which this node ha");
        let found = [told(&driver).differs_at != 0, is_unready, refuses_read(&mut driver, true)];
        assert_eq!(found, [is_different; 3], "at {index}");
        assert_eq!(driver.applier.applied().index, Index(index));
    }
}
