//! Tests of how the stores of a replica are opened after a crash, or after an operator has removed a part of them.

use prost::Message as _;

use super::testing::TestDisk;
use super::tests::replica;
use super::*;
use crate::replica::Options;
use crate::replica::salvage::{SalvageError, salvage};
use crate::replica::stores::pointer::StatePointer;
use crate::replica::stores::state::{APPLIED_KEY, Summary};
use eraft_base::types::{Index, NodeId, Term};
use eraft_machine::StateDigest;
use eraft_machine::view::Batch;
use eraft_raft::bootstrap::Place;
use eraft_raft::{Base, Config, HardState, Membership, Position};
use eraft_storage::leveldb::LevelDbVolume;
use eraft_storage::memory::MemoryVolume;
use eraft_storage::{StorageError, Volume};

/// The state is ahead of the log, as after a crash between the switch to a snapshot and the log's reset.
#[tokio::test]
async fn a_state_ahead_of_the_log_resets_the_log_at_open_and_one_behind_it_refuses() {
    let members = Membership::of([NodeId(1)]);
    let base = |index, term| Base {
        position: Position { index: Index(index), term: Term(term) },
        membership: members.clone(),
    };
    let volume = MemoryVolume::default();
    let mut opened = open(&volume, Config::new(NodeId(1)), &members).await.expect("it is new");
    let place = Place { membership: members.clone(), hard: HardState::default() };
    opened.join(place).await.expect("it writes");
    drop(opened);
    let state = volume.open("state.0").await.expect("it opens");
    let mut batch = Batch::new();
    batch.put(APPLIED_KEY, Summary { base: base(9, 4), ..Summary::empty(&members) }.record().encode_to_vec());
    state.write(batch).await.expect("it writes");
    drop(state);
    let opened = open(&volume, Config::new(NodeId(1)), &members).await.expect("it recovers");
    assert_eq!(opened.raft.log().base(), base(9, 4).position);
    assert_eq!(opened.raft.hard().term, Term(4), "the term of the state is not forgotten");
    drop(opened);

    // The state is lost while the log goes on from 10.
    volume.remove("state.0").await.expect("it is removed");
    let Err(error) = open(&volume, Config::new(NodeId(1)), &members).await else {
        panic!("entries are missing, so it must not start");
    };
    assert_eq!(
        error.to_string(),
        "the log starts at entry 10 but the state ends at entry 0: the entries between are missing, \
         so the node cannot start from this data directory; restore the missing files, or restore a backup"
    );
}

/// A member whose state was removed gets it from the others. If only the pointer file is gone, the store that it named stays:
/// that store was once deleted before the replica refused to start.
#[tokio::test]
async fn a_state_that_is_gone_is_fetched_and_one_that_is_not_named_is_kept() {
    let members = Membership::of([NodeId(1), NodeId(2)]);
    let volume = MemoryVolume::default();
    let mut opened = open(&volume, Config::new(NodeId(1)), &members).await.expect("it is new");
    let position = Position { index: Index(9), term: Term(4) };
    let base = Base { position, membership: members.clone() };
    opened.log_store.reset(HardState { term: Term(4), vote: None }, base).await.expect("it writes");
    drop(opened);
    volume.remove("state.0").await.expect("it is closed");
    for _ in 0..2 {
        let opened = open(&volume, Config::new(NodeId(1)), &members).await.expect("it waits for a snapshot");
        assert!(opened.raft.lacks_state() && opened.raft.log().base() == position);
    }
    drop(volume.open("state.2").await.expect("a store"));
    let Err(error) = open(&volume, Config::new(NodeId(1)), &members).await else {
        panic!("nothing names the store of the state");
    };
    assert!(error.to_string().contains("recreate it with the content state.2"), "{error}");
    assert!(volume.list().await.expect("the names").contains(&"state.2".to_owned()));
}

/// Writes a log into the empty `volume` that begins behind the returned base.
async fn compacted(volume: &dyn Volume, members: &Membership) -> Base {
    let mut opened = open(volume, Config::new(NodeId(1)), members).await.expect("it is new");
    let position = Position { index: Index(9), term: Term(4) };
    let base = Base { position, membership: members.clone() };
    opened.log_store.reset(HardState { term: Term(4), vote: None }, base.clone()).await.expect("it writes");
    base
}

async fn write(volume: &dyn Volume, store: &str, key: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(key, value);
    volume.open(store).await.expect("it is closed").write(batch).await.expect("it writes");
}

#[tokio::test]
async fn log_opens_although_a_compacted_entry_has_returned() {
    let volume = MemoryVolume::default();
    let members = Membership::of([NodeId(1), NodeId(2)]);
    let base = compacted(&volume, &members).await;
    let entry = eraft_raft::Entry { index: Index(9), term: Term(4), payload: eraft_raft::Payload::Noop };
    write(&volume, "log", b"e\0\0\0\0\0\0\0\x09", &eraft_proto::raft::Entry::from(&entry).encode_to_vec())
        .await;
    let opened = open(&volume, Config::new(NodeId(1)), &members).await.expect("the entry is ignored");
    assert_eq!(opened.raft.log().last(), base.position);
}

/// Returns a data directory of release 0.1.6 whose checksum lacks the key `k/returned`.
async fn with_returned_key(members: &Membership) -> (tempfile::TempDir, LevelDbVolume) {
    let directory = tempfile::tempdir().unwrap();
    let volume = LevelDbVolume::open(directory.path()).unwrap();
    let summary = Summary {
        base: compacted(&volume, members).await,
        content: StateDigest::default().with(b"k/a", b"1"),
    };
    write(&volume, "state.0", APPLIED_KEY, &summary.record().encode_to_vec()).await;
    write(&volume, "state.0", b"k/a", b"1").await;
    write(&volume, "state.0", b"k/returned", b"old").await;
    std::fs::remove_file(directory.path().join("stores/state.0/VERIFIED")).unwrap();
    (directory, volume)
}

#[tokio::test]
async fn upgraded_member_with_a_returned_key_waits_for_a_snapshot_unless_salvaged_by_force() {
    let members = Membership::of([NodeId(1), NodeId(2)]);
    let (_directory, volume) = with_returned_key(&members).await;
    let lacks_state =
        async || open(&volume, Config::new(NodeId(1)), &members).await.unwrap().raft.lacks_state();
    assert!(lacks_state().await);
    assert!(matches!(salvage(&volume, false, |_| Ok(Vec::new())).await, Err(SalvageError::HasPeers(_))));
    assert!(lacks_state().await);
    salvage(&volume, true, |_| Ok(Vec::new())).await.unwrap();
    assert!(!lacks_state().await);
}

#[tokio::test]
async fn upgraded_single_node_with_returned_keys_starts_only_after_a_salvage() {
    let members = Membership::of([NodeId(1)]);
    let (directory, volume) = with_returned_key(&members).await;
    write(&volume, "state.0", b"k/collected", &[0; 200_000]).await;
    std::fs::remove_file(directory.path().join("stores/state.0/000001.values")).unwrap();
    let start = async || open(&volume, Config::new(NodeId(1)), &members).await;
    assert!(matches!(start().await, Err(ReplicaError::Storage(StorageError::Corrupt { .. }))));
    let salvaged = salvage(&volume, false, |_| Ok(Vec::new())).await.unwrap();
    assert_eq!((salvaged.records, salvaged.is_intact), (2, false));
    assert_eq!(salvaged.deleted, [b"k/collected"]);
    assert!(
        !salvage(&volume, false, |_| Ok(Vec::new())).await.unwrap().is_intact,
        "the returned key remains"
    );
    for is_first_start in [true, false] {
        assert_eq!(start().await.unwrap().is_upgraded, is_first_start);
    }
}

/// An ordinary start deleted the damaged state at once. If the others were gone for good, nothing was left.
#[tokio::test]
async fn a_damaged_state_is_kept_and_the_last_survivor_comes_back_to_it_if_it_can_be_read() {
    let (config, members) = (Config::new(NodeId(1)), Membership::of([NodeId(1), NodeId(2)]));
    let volume = MemoryVolume::default();
    let base = compacted(&volume, &members).await;
    let position = base.position;
    let content = StateDigest::default().with(b"k/a", b"1").with(b"k/b", b"2");
    write(&volume, "state.0", APPLIED_KEY, &Summary { base, content }.record().encode_to_vec()).await;
    write(&volume, "state.0", b"k/a", b"1").await;
    volume.replace_file("state", b"state.0 suspect".to_vec()).await.expect("it writes");
    for _ in 0..3 {
        let opened = open(&volume, config.clone(), &members).await.expect("it waits for a snapshot");
        assert!(opened.raft.lacks_state());
        assert_eq!(opened.corrupt_store.as_deref(), Some("state.0"));
        assert_eq!(volume.list().await, Ok(["log", "state.0", "state.1"].map(str::to_owned).to_vec()));
        drop(opened);
        write(&volume, "state.1", APPLIED_KEY, b"damaged, too").await;
    }

    let Err(error) = open_survivor(&volume, config.clone(), Purpose::Recover).await else {
        panic!("one key is missing")
    };
    assert!(error.to_string().contains("checksum mismatch"), "{error}");
    write(&volume, "state.0", b"k/b", b"2").await; // the disk can be read again
    write(&volume, "state.2", b"k/a", b"a part of a snapshot").await;
    for _ in 0..2 {
        let opened = open_survivor(&volume, config.clone(), Purpose::Recover).await.expect("it is whole");
        assert_eq!((opened.state.now().base.position, opened.corrupt_store), (position, None));
    }
    let opened = open(&volume, config, &members).await.expect("it is whole");
    assert!(opened.state_number == 0 && !opened.raft.lacks_state());
}

#[tokio::test]
async fn a_damaged_state_makes_way_for_a_snapshot_that_has_no_room_beside_it() {
    let volume = Arc::new(MemoryVolume::default());
    compacted(&*volume, &Membership::of([NodeId(1), NodeId(2)])).await;
    let replica = replica(2, Options::default(), Arc::default(), volume).await;
    let handle = replica.handle();
    let crate::replica::Start::Member { setup, opened, inbox } = replica.start else {
        panic!("it is a member");
    };
    let mut driver = Driver::new(setup, replica.shared, inbox, opened);
    driver.state_stores = StateStores::new(0, Some("state.9".to_owned()), Vec::new());
    handle.set_no_room(Some("less than it needs".to_owned()));
    driver.prune_corrupt_store();
    let notice = driver.state_stores.notice();
    assert!(notice.is_some_and(|notice| notice.contains("stores/state.9")), "no snapshot is being received");
    let (reply, _order) = tokio::sync::oneshot::channel();
    assert!(driver.snapshot_receiver.offer(Term(4), reply));
    driver.snapshot_receiver.accept_offer(Default::default(), &mut driver.timers);
    driver.prune_corrupt_store();
    assert_eq!(driver.state_stores.notice(), None);
}

/// A state that was given up came back if its store was still there when `eraft data recover` opened the last survivor.
#[tokio::test]
async fn a_state_that_is_built_anew_from_the_whole_log_takes_the_place_of_the_old_one_for_good() {
    let volume = Arc::new(MemoryVolume::default());
    let replica = replica(2, Options::default(), Arc::default(), volume.clone()).await;
    let crate::replica::Start::Member { setup, opened, inbox } = replica.start else {
        panic!("it is a member");
    };
    let mut driver = Driver::new(setup, replica.shared, inbox, opened);
    driver.rebuild().await.expect("it writes");
    assert_eq!(StatePointer::read(&*volume).await.expect("it is there"), StatePointer::whole(1));
}

/// A node that was out of files for a moment threw its whole state away.
#[tokio::test]
async fn a_damaged_state_is_wiped_and_one_that_cannot_be_read_for_want_of_files_is_not() {
    let (id, members) = (NodeId(1), Membership::of([NodeId(1), NodeId(2)]));
    let disk = TestDisk::default();
    let mut opened = open(&disk, Config::new(id), &members).await.expect("it is new");
    let place = Place { membership: members.clone(), hard: HardState::default() };
    opened.join(place).await.expect("it writes");
    drop(opened);
    let open_with = async |reason| {
        let disk = TestDisk { unreadable: Some(reason), ..disk.clone() };
        open(&disk, Config::new(id), &members).await.map(|opened| opened.state_number)
    };
    let error = open_with("IO error: 000005.ldb: Too many open files").await.expect_err("it cannot be read");
    assert!(error.to_string().contains("Too many open files"), "{error}");
    assert_eq!(disk.list().await, Ok(vec!["log".to_owned(), "state.0".to_owned()]));
    assert!(matches!(open_with("Corruption: block checksum mismatch").await, Ok(1)));
}
