//! Tests of a replica on a small disk, with peers that never answer.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::StreamExt as _;

use super::tests::replica_on;
use super::*;
use crate::observe::NoObserver;
use crate::replica::handle::Handle;
use crate::replica::snapshots::{Receiving, checksum, receive};
use crate::replica::space::{Remedy, Shortage};
use crate::replica::stores::state::Summary;
use crate::replica::{Options, Replica, Start};
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::frames::Splitter;
use eraft_machine::StateDigest;
use eraft_machine::kv::KvMachine;
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View};
use eraft_proto::raft as pb;
use eraft_proto::raft::snapshot_frame::Content as Frame;
use eraft_raft::{Base, Body, Config, Entry, Input, Membership, Message, Payload, Position, Role, Timer};
use eraft_storage::memory::MemoryVolume;
use eraft_storage::{Store, Volume};

/// An in-memory disk with a capacity. A store takes the bytes that were written to it, divided by `compression`.
struct SmallDisk {
    volume: MemoryVolume,
    capacity: AtomicU64,
    compression: u64,
    written: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
}

struct CountedStore(Arc<dyn Store>, Arc<AtomicU64>);

impl SmallDisk {
    fn new(capacity: u64, compression: u64) -> Arc<Self> {
        let capacity = capacity.into();
        Arc::new(Self { volume: MemoryVolume::default(), capacity, compression, written: Mutex::default() })
    }

    fn used(&self, is_meant: impl Fn(&str) -> bool) -> u64 {
        let written = self.written.lock().unwrap();
        let stores = written.iter().filter(|(name, _)| is_meant(name));
        stores.map(|(_, bytes)| bytes.load(Ordering::Relaxed)).sum::<u64>() / self.compression
    }
}

impl Volume for SmallDisk {
    fn open(&self, name: &str) -> BoxFuture<Result<Arc<dyn Store>, StorageError>> {
        let written = self.written.lock().unwrap().entry(name.to_owned()).or_default().clone();
        let opened = self.volume.open(name);
        Box::pin(async move { Ok(Arc::new(CountedStore(opened.await?, written)) as Arc<dyn Store>) })
    }

    fn remove(&self, name: &str) -> BoxFuture<Result<(), StorageError>> {
        self.written.lock().unwrap().remove(name);
        self.volume.remove(name)
    }

    fn list(&self) -> BoxFuture<Result<Vec<String>, StorageError>> {
        self.volume.list()
    }

    fn read_file(&self, name: &str) -> BoxFuture<Result<Option<Vec<u8>>, StorageError>> {
        self.volume.read_file(name)
    }

    fn replace_file(&self, name: &str, content: Vec<u8>) -> BoxFuture<Result<(), StorageError>> {
        self.volume.replace_file(name, content)
    }

    fn bytes_used(&self) -> BoxFuture<Result<u64, StorageError>> {
        self.volume.bytes_used()
    }

    fn store_bytes(&self, name: &str) -> BoxFuture<Result<u64, StorageError>> {
        Box::pin(std::future::ready(Ok(self.used(|store| store == name))))
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(
            self.capacity
                .load(Ordering::Relaxed)
                .checked_sub(self.used(|_| true))
                .expect("the disk is overfull"),
        )
    }
}

impl View for CountedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.0.get(key)
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.0.page(range, limit)
    }
}

impl Store for CountedStore {
    fn write(&self, batch: Batch) -> BoxFuture<Result<(), StorageError>> {
        self.1.fetch_add(batch.bytes() as u64, Ordering::Relaxed);
        self.0.write(batch)
    }

    fn snapshot(&self) -> Result<Arc<dyn View + Send + Sync>, StorageError> {
        self.0.snapshot()
    }
}

const KB: u64 = 1_000;

async fn follower(disk: &Arc<SmallDisk>) -> Replica<KvMachine> {
    // The heartbeat interval is so long that no disk is measured by the clock, and a short silence shortens the pause after a shortage.
    let options = Options {
        heartbeat_ms: 30_000,
        election_timeout_ms: (60_000, 120_000),
        snapshot_silence_ms: 200,
        apply_flush_ms: 60_000,
        ..Options::default()
    };
    replica_on(3, options, Config::new(NodeId(1)), Arc::new(NoObserver), disk.clone()).await
}

pub(super) fn driver_of(replica: Replica<KvMachine>) -> Driver {
    let Start::Member { setup, opened, inbox } = replica.start else { panic!("it is a member") };
    Driver::new(setup, replica.shared, inbox, opened)
}

/// Sends the replica a snapshot of `values` values of 10 kB, as of entry `index`.
async fn send_snapshot(handle: &Handle<KvMachine>, index: u64, values: u8) -> Result<(), String> {
    let pair = |key| pb::KeyValue { key: vec![b'k', b'/', key].into(), value: vec![7; 10_000].into() };
    let pairs: Vec<_> = (0..values).map(pair).collect();
    let content = pairs.iter().fold(StateDigest::default(), |sum, pair| sum.with(&pair.key, &pair.value));
    let position = Position { index: Index(index), term: Term(1) };
    let base = Base { position, membership: Membership::of([1, 2, 3].map(NodeId)) };
    let offer = Frame::Offer(pb::SnapshotOffer { term: 1, state: Some(Summary { base, content }.record()) });
    let chunks = (0..).zip(pairs).map(|(before, pair)| {
        let pairs = vec![pair];
        Frame::Chunk(pb::SnapshotChunk { checksum: checksum(&pairs), before, pairs })
    });
    let contents =
        [offer].into_iter().chain(chunks).chain([Frame::End(pb::SnapshotEnd { pairs: content.keys })]);
    let mut splitter = Splitter::default();
    let frames =
        contents.flat_map(move |content| splitter.split(&pb::SnapshotFrame { content: Some(content) }));
    let frames = Box::pin(futures_util::stream::iter(frames).map(Ok));
    let (answers, _unread) = mpsc::channel(2);
    receive(
        Receiving { from: NodeId(2), frames, answers: &answers, context: &handle.context },
        &handle.events,
    )
    .await
}

/// Returns a running follower whose state has 400 kB as of entry 10.
async fn half_full(disk: &Arc<SmallDisk>) -> Handle<KvMachine> {
    let replica = follower(disk).await;
    let handle = replica.handle();
    tokio::spawn(replica.run(std::future::pending()));
    assert_eq!(send_snapshot(&handle, 10, 40).await, Ok(()));
    handle
}

#[tokio::test]
async fn snapshot_that_fits_beside_the_state_is_installed_also_if_only_compression_makes_it_fit() {
    for disk in [SmallDisk::new(900 * KB, 1), SmallDisk::new(300 * KB, 4)] {
        let handle = half_full(&disk).await;
        assert_eq!(send_snapshot(&handle, 20, 41).await, Ok(()));
        let status = handle.status().await.unwrap();
        assert_eq!((status.applied, status.keys), (20, 41));
    }
}

/// Regression: the snapshot filled the disk, was discarded, and started again without end.
#[tokio::test]
async fn snapshot_that_does_not_fit_waits_with_a_notice_and_keeps_the_state_until_space_appears() {
    for (values, reason) in
        [(41, "until a majority of the voters confirms"), (80, "until the disk is enlarged")]
    {
        let disk = SmallDisk::new(700 * KB, 1);
        let handle = half_full(&disk).await;
        let mut received = Vec::new();
        for _ in 0..2 {
            assert!(send_snapshot(&handle, 20, values).await.is_err());
            let status = handle.status().await.unwrap();
            assert!(status.notice.contains(reason), "{}", status.notice);
            assert_eq!((status.applied, status.keys), (10, 40));
            assert_eq!(disk.list().await.unwrap(), ["log", "state.1"]);
            received.push(status.snapshot_received_bytes);
        }
        assert_eq!(received[0], received[1], "the second offer is rejected without a sample");
        disk.capacity.store(1_400 * KB, Ordering::Relaxed);
        assert_eq!(send_snapshot(&handle, 20, values).await, Ok(()));
        assert!(!handle.status().await.unwrap().notice.contains("disk space"));
    }
}

/// Regression: the snapshot took the space of the next flush, so the node exited, and again after every restart.
#[tokio::test]
async fn snapshot_leaves_the_space_of_committed_entries_that_are_not_flushed() {
    for (commit, fits) in [(0, true), (1, false)] {
        let disk = SmallDisk::new(700 * KB, 1);
        let replica = follower(&disk).await;
        let handle = replica.handle();
        tokio::spawn(replica.run(std::future::pending()));
        let payload = Payload::Command(vec![0; 200_000].into());
        let entries = vec![Entry { index: Index(1), term: Term(1), payload }];
        let body = Body::Append { previous: Position::default(), entries, commit: Index(commit) };
        let messages = vec![Message { term: Term(1), body }];
        let received =
            Event::Messages { from: NodeId(2), store: StoreId(0), condition: Default::default(), messages };
        assert!(handle.events.send(received).await.is_ok());
        assert_eq!(send_snapshot(&handle, 20, 40).await.is_ok(), fits, "with the commit index {commit}");
    }
}

#[tokio::test]
async fn obsolete_store_is_deleted_for_a_snapshot_that_does_not_fit_beside_it() {
    let disk = SmallDisk::new(1_000 * KB, 1);
    let handle = half_full(&disk).await;
    let batch = Batch { writes: vec![(b"k/old".to_vec(), Some(vec![0; 400_000]))] };
    disk.open("state.0").await.unwrap().write(batch).await.unwrap();
    assert!(send_snapshot(&handle, 20, 41).await.is_err());
    assert_eq!(handle.status().await.unwrap().applied, 10);
    assert_eq!(send_snapshot(&handle, 20, 41).await, Ok(()));
}

/// Regression: the only copy of writes that the group had lost was deleted to make space.
#[tokio::test]
async fn replaced_store_is_kept_until_the_operator_deletes_it_for_a_snapshot() {
    let disk = SmallDisk::new(1_000 * KB, 1);
    let handle = half_full(&disk).await;
    let batch = Batch { writes: vec![(b"k/old".to_vec(), Some(vec![0; 590_000]))] };
    disk.open("state.0").await.unwrap().write(batch).await.unwrap();
    disk.replace_file("replaced", b"state.0".to_vec()).await.unwrap();
    assert!(send_snapshot(&handle, 20, 50).await.is_err());
    let notice = handle.status().await.unwrap().notice;
    assert_eq!(disk.list().await.unwrap(), ["log", "state.0", "state.1"]);
    assert!(notice.contains("it keeps the states that repairs have replaced"), "{notice}");
    disk.remove("state.0").await.unwrap();
    assert_eq!(send_snapshot(&handle, 20, 50).await, Ok(()));
}

/// Hands the driver a message of n2 in term 3, and completes the writes that follow.
pub(super) async fn deliver(driver: &mut Driver, body: Body) {
    deliver_from(driver, NodeId(2), pb::Condition::default(), Message { term: Term(3), body }).await;
}

pub(super) async fn deliver_from(
    driver: &mut Driver,
    from: NodeId,
    condition: pb::Condition,
    message: Message,
) {
    driver.handle(Event::Messages { from, store: StoreId(0), condition, messages: vec![message] });
    driver.execute_effects().await.unwrap();
    driver.log_writer.submit(&driver.context);
    if let Some(write) = driver.log_writer.finish().await.unwrap() {
        driver.log_written(write);
    }
    driver.execute_effects().await.unwrap();
}

/// Returns an AppendEntries request with one entry at `index`.
pub(super) fn append(index: u64, payload: Payload, commit: u64) -> Body {
    let previous = Position { index: Index(index - 1), term: Term(if index == 1 { 0 } else { 3 }) };
    let entries = vec![Entry { index: Index(index), term: Term(3), payload }];
    Body::Append { previous, entries, commit: Index(commit) }
}

#[tokio::test]
async fn discarded_state_leaves_the_term_the_vote_and_the_end_of_the_log_also_after_a_crash() {
    let disk = SmallDisk::new(700 * KB, 1);
    let mut driver = driver_of(follower(&disk).await);
    deliver(&mut driver, Body::Vote { last: Position::default(), transfer: false }).await;
    deliver(&mut driver, append(1, Payload::Noop, 1)).await;
    deliver(&mut driver, append(2, Payload::Noop, 1)).await;
    let promises = |raft: &Raft| (raft.hard(), raft.log().last());
    let before = promises(&driver.raft);
    assert_eq!((before.0.vote, before.1.index), (Some(NodeId(2)), Index(2)));

    let shortage =
        Shortage { snapshot_bytes: 5, state_bytes: 5, majority_applied: Index(9), ..Shortage::default() };
    assert_eq!(driver.relieve_shortage(shortage, Vec::new()).await.unwrap(), Remedy::DiscardState);
    assert!(driver.raft.lacks_state() && promises(&driver.raft) == before);
    assert_eq!(disk.list().await.unwrap(), ["log", "state.1"]);
    drop(driver);
    let driver = driver_of(follower(&disk).await);
    assert!(driver.raft.lacks_state() && promises(&driver.raft) == before);
}

/// A crash may come before the reset of the log is durable, also after a flush that had no entries to write.
#[tokio::test]
async fn installed_snapshot_may_be_ahead_of_the_log_at_the_next_start() {
    let disk = SmallDisk::new(1_000 * KB, 1);
    let replica = follower(&disk).await;
    let handle = replica.handle();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = tokio::spawn(replica.run(async { drop(stopped.await) }));
    assert_eq!(send_snapshot(&handle, 10, 1).await, Ok(()));
    drop(stop);
    running.await.unwrap().unwrap();

    let members = Membership::of([1, 2, 3].map(NodeId));
    let mut opened = open(&*disk, Config::new(NodeId(1)), &members).await.unwrap();
    let old = Base { position: Position::default(), membership: members };
    opened.log_store.reset(Default::default(), old).await.unwrap();
    drop(opened);
    assert_eq!(driver_of(follower(&disk).await).raft.log().last().index, Index(10));
}

/// Regression: the disk was measured twice per second, so a fast import used up the reserve unnoticed.
#[tokio::test]
async fn disk_is_low_as_soon_as_unapplied_entries_would_reach_the_reserve() {
    let disk = SmallDisk::new(1_000 * KB, 1);
    let replica = follower(&disk).await;
    replica.handle().set_disk_reserve(500 * KB);
    let mut driver = driver_of(replica);
    driver.watch_disk_space();
    for (index, is_low) in [(1, false), (2, false), (3, true)] {
        deliver(&mut driver, append(index, Payload::Command(vec![0; 100_000].into()), 0)).await;
        driver.watch_disk_space();
        assert_eq!(driver.capacity.low_space().is_some(), is_low, "after entry {index}");
    }
}

#[tokio::test]
async fn disk_is_exhausted_once_half_of_the_reserve_is_used() {
    for (free, is_exhausted) in [(510, false), (490, true)] {
        let replica = follower(&SmallDisk::new(free * KB, 1)).await;
        replica.handle().set_disk_reserve(1_000 * KB);
        let mut driver = driver_of(replica);
        driver.watch_disk_space();
        let told = driver.peers.own_condition().told().expect("the disk was measured");
        assert_eq!(told.disk_exhausted, is_exhausted, "{free} kB");
    }
}

fn reply(body: Body) -> Message {
    Message { term: Term(1), body }
}

/// Lets n2 elect `replica` in term 1.
async fn leader(replica: Replica<KvMachine>) -> Driver {
    let mut driver = driver_of(replica);
    driver.step(Input::Timeout(Timer::Election));
    for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }] {
        deliver_from(&mut driver, NodeId(2), pb::Condition::default(), reply(body)).await;
    }
    assert!(driver.raft.is_leader());
    driver
}

/// Regression: a follower with less space than the others received entries until its disk was full, and exited.
#[tokio::test]
async fn leader_withholds_entries_from_an_exhausted_disk_unless_a_quorum_needs_it() {
    let mut driver = leader(follower(&SmallDisk::new(1_000 * KB, 1)).await).await;
    let low = pb::Condition { no_room: "1 kB free".into(), ..pb::Condition::default() };
    let exhausted = pb::Condition { disk_exhausted: true, ..low.clone() };
    deliver_from(&mut driver, NodeId(3), exhausted, reply(Body::VoteReply { granted: true })).await;
    let withheld = |driver: &Driver| {
        driver.update_capacity();
        [2, 3].map(|to| driver.spares_disk_of(NodeId(to), &reply(append(1, Payload::Noop, 0))))
    };
    assert_eq!(withheld(&driver), [false, true]);
    assert!(!driver.spares_disk_of(NodeId(3), &reply(Body::Heartbeat { commit: Index(0), round: 1 })));

    #[cfg(feature = "mutants")]
    {
        use eraft_base::mutants::{MutantId, Mutants};
        driver.context.mutants = Mutants::with(MutantId::RoomExhaustedMemberFed);
        assert_eq!(withheld(&driver), [false, false]);
        driver.context.mutants = Mutants::default();
    }
    deliver_from(&mut driver, NodeId(2), low, reply(Body::VoteReply { granted: true })).await;
    assert_eq!(withheld(&driver), [false, false], "deletes must reach the member that is exhausted");
}

/// Regression: the entries in flight, or the backlog of a member that a quorum needed, filled the disk.
#[tokio::test]
async fn follower_drops_entries_that_would_use_its_margin_unless_they_are_small() {
    let replica = follower(&SmallDisk::new(1_000 * KB, 1)).await;
    replica.handle().set_disk_reserve(1_000 * KB);
    let mut driver = driver_of(replica);
    driver.watch_disk_space();
    for (index, bytes, last) in
        [(1, 240_000, 1), (2, 100_000, 1), (2, 12_000, 2), (3, 12_000, 3), (4, 100_000, 3)]
    {
        deliver(&mut driver, append(index, Payload::Command(vec![0; bytes].into()), 0)).await;
        assert_eq!(driver.raft.log().last().index, Index(last), "{bytes} bytes at {index}");
    }
}

/// Regression: a batch of deletes was too large for all followers, so every later delete waited behind it, and no status said why.
#[tokio::test]
async fn follower_takes_the_uncommitted_entries_that_fit_but_no_part_of_a_backlog() {
    for (reserve, leader_commit, last, has_notice) in
        [(1_000, 0, 2, false), (1_000, 1, 0, true), (20_000, 0, 0, true)]
    {
        let replica = follower(&SmallDisk::new(400 * KB, 1)).await;
        replica.handle().set_disk_reserve(reserve * KB);
        let mut driver = driver_of(replica);
        driver.watch_disk_space();
        let payload = Payload::Command(vec![0; 5_000].into());
        let entry = |index| Entry { index: Index(index), term: Term(3), payload: payload.clone() };
        let entries = (1..=10).map(entry).collect();
        let request = Body::Append { previous: Position::default(), entries, commit: Index(leader_commit) };
        deliver(&mut driver, request).await;
        assert_eq!(driver.raft.log().last().index, Index(last));
        assert_eq!(driver.status().notice.contains("entries do not fit"), has_notice);
    }
}

#[tokio::test]
async fn low_disk_names_the_free_space_at_which_it_recovers() {
    let replica = follower(&SmallDisk::new(400 * KB, 1)).await;
    replica.handle().set_disk_reserve(4 << 20);
    let mut driver = driver_of(replica);
    driver.watch_disk_space();
    assert_eq!(driver.capacity.low_space().as_deref(), Some("less than 5.0 MiB free on its disk"));
}

/// Regression: only the leader's disk was short of space, and it led until it exited.
#[tokio::test]
async fn leader_hands_over_once_its_disk_is_exhausted_but_only_to_a_member_with_space() {
    for (free, no_room, successor) in [(400, "", Some(NodeId(2))), (600, "", None), (400, "1 kB free", None)]
    {
        let replica = follower(&SmallDisk::new(free * KB, 1)).await;
        replica.handle().set_disk_reserve(1_000 * KB);
        let mut driver = leader(replica).await;
        let condition = pb::Condition { no_room: no_room.into(), ..pb::Condition::default() };
        deliver_from(&mut driver, NodeId(2), condition, reply(Body::VoteReply { granted: true })).await;
        driver.watch_disk_space();
        let Role::Leader(leading) = driver.raft.role() else { panic!("it still leads") };
        assert_eq!(
            leading.transfer.as_ref().map(|transfer| transfer.to),
            successor,
            "{free} kB, {no_room:?}"
        );
    }
}

/// Returns a leader with `free` kB on its disk and a reserve of 1,000 kB, whose followers both have space.
async fn leader_with_successors(free: u64) -> Driver {
    let replica = follower(&SmallDisk::new(free * KB, 1)).await;
    replica.handle().set_disk_reserve(1_000 * KB);
    let mut driver = leader(replica).await;
    for node in [2, 3].map(NodeId) {
        deliver_from(&mut driver, node, pb::Condition::default(), reply(Body::VoteReply { granted: true }))
            .await;
    }
    driver
}

/// Measures the disk, and returns the target of the transfer that is then in progress.
fn successor(driver: &mut Driver) -> Option<u64> {
    driver.disk_space.measure(&driver.raft, driver.applier.state(), &driver.context);
    driver.hand_over_if_exhausted();
    let Role::Leader(leading) = driver.raft.role() else { panic!("it still leads") };
    leading.transfer.map(|transfer| transfer.to.0)
}

/// Regression: after a handover for a slow link, the leader kept leading for ten minutes, and exited.
#[tokio::test]
async fn exhausted_leader_hands_over_during_the_pause_of_a_slow_one() {
    let mut driver = leader_with_successors(400).await;
    driver.handover_pause.start(driver.context.now(), true);
    assert_eq!(successor(&mut driver), Some(2));
}

#[tokio::test]
async fn exhausted_leader_tries_each_successor_and_then_pauses_for_one_election_timeout() {
    let mut driver = leader_with_successors(400).await;
    for expected in [2, 3] {
        assert_eq!(successor(&mut driver), Some(expected));
        for node in [2, 3].map(NodeId) {
            let heard = reply(Body::HeartbeatReply { round: 0, lacks_state: false });
            deliver_from(&mut driver, node, pb::Condition::default(), heard).await;
        }
        driver.step(Input::Timeout(Timer::Election));
    }
    driver.context.options.election_timeout_ms = (500, 1_000);
    assert_eq!(successor(&mut driver), None, "it accepts writes for a while");
    tokio::time::sleep(driver.context.election_timeouts(1)).await;
    deliver_from(&mut driver, NodeId(2), pb::Condition::default(), reply(Body::VoteReply { granted: true }))
        .await;
    assert_eq!(successor(&mut driver), Some(2));
}

#[tokio::test]
async fn leader_hands_over_for_lack_of_inodes_and_of_the_space_for_a_large_compaction() {
    for (compaction, lacks_inodes, expected) in
        [(1_000, false, None), (1_000, true, Some(2)), (1_400, false, Some(2))]
    {
        let mut driver = leader_with_successors(600).await;
        let condition = driver.peers.own_condition();
        condition.compaction_bytes.store(compaction * KB, Ordering::Relaxed);
        condition.lacks_inodes.store(lacks_inodes, Ordering::Relaxed);
        assert_eq!(successor(&mut driver), expected, "{compaction} kB, {lacks_inodes}");
    }
}
