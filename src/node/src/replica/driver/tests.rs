//! Tests of the driver's rules, on a store in memory and with peers that never answer.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::testing::{TestDisk, surroundings};
use super::*;
use crate::observe::Observer;
use crate::replica::event::Answer;
use crate::replica::handle::Handle;
use crate::replica::machine::AnyReply;
use crate::replica::outcome::{Decision, Denial, TransferError};
use crate::replica::setup::Setup;
use crate::replica::{Identity, Options, Replica, Service, Tuning};
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::caller::Caller;
use eraft_env::frames::Splitter;
use eraft_machine::kv::{KvLimits, KvMachine, KvQuery};
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_raft::bootstrap::Place;
use eraft_raft::{Body, Config, Entry, HardState, MemberRecord, Membership, Message, Position};
use eraft_storage::Volume;
use eraft_storage::memory::MemoryVolume;

/// Records the inputs and effects of the core as text.
#[derive(Default)]
pub(super) struct Journal(Mutex<Vec<String>>);

impl Observer for Journal {
    fn observe(&self, _: NodeId, event: &Observed<'_>) {
        if let Observed::Stepped { input, effects, .. } = event {
            let mut lines = self.0.lock().expect("the journal");
            lines.push(format!("{:?}", input.expect("asked for")));
            lines.extend(effects.iter().map(|effect| format!("  {effect:?}")));
        }
    }

    fn wants_inputs(&self) -> bool {
        true
    }
}

impl Journal {
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.0.lock().expect("the journal").iter().any(|line| line.contains(text))
    }
}

pub(super) async fn replica(
    members: u64,
    options: Options,
    journal: Arc<Journal>,
    volume: Arc<MemoryVolume>,
) -> Replica<KvMachine> {
    replica_on(members, options, Config::new(NodeId(1)), journal, volume).await
}

pub(super) async fn replica_on(
    members: u64,
    options: Options,
    config: Config,
    observer: Arc<dyn Observer>,
    volume: Arc<dyn Volume>,
) -> Replica<KvMachine> {
    let nobody = |node| (NodeId(node), "127.0.0.1:1".parse().expect("an address"));
    let nodes = (1..=members).map(nobody).collect();
    let identity = Identity { cluster_id: "test".into(), service: Service::Kv, id: NodeId(1), nodes };
    let surroundings = surroundings();
    let machine = KvMachine::new(KvLimits::default(), Mutants::default()).expect("valid limits");
    let setup = Setup { machine, config, identity, options, surroundings, observer, volume };
    Replica::open(setup).await.expect("it opens")
}

/// A heartbeat has arrived when the election timer is due. The heartbeat is handled first and re-arms the timer, so the
/// timeout never reaches the core (eRaft turned a node into a candidate there: B13).
#[tokio::test]
async fn eraft_b13_a_heartbeat_in_the_same_batch_disarms_a_timeout_that_is_due() {
    let journal = Arc::new(Journal::default());
    let options = Options { heartbeat_ms: 50, election_timeout_ms: (200, 200), ..Options::default() };
    let replica = replica(3, options, journal.clone(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    tokio::task::yield_now().await;
    // One thread runs the whole test, so the driver cannot look at its timers while it sleeps.
    std::thread::sleep(Duration::from_millis(250));
    let body = Body::Heartbeat { commit: Index(0), round: 1 };
    let messages = vec![Message { term: Term(1), body }];
    let (from, store, condition) = (NodeId(2), StoreId(0), Default::default());
    assert!(handle.events.try_send(Event::Messages { from, store, condition, messages }).is_ok());
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(journal.mentions("Heartbeat { commit: Index(0), round: 1 }"), "the heartbeat was taken");
    assert!(!journal.mentions("Timeout(Election)"), "the timeout was taken although it was re-armed");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(journal.mentions("Timeout(Election)"), "the re-armed timer fires in its time");
    running.abort();
}

/// Makes the replica of `handle` the leader of term 1, with answers sent in the name of its peers.
pub(super) async fn elect(handle: &Handle<KvMachine>, journal: &Journal) {
    while !journal.mentions("PreVote { last") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    say(handle, 2, 1, Body::PreVoteReply { granted: true });
    while !journal.mentions("body: Vote {") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    say(handle, 2, 1, Body::VoteReply { granted: true });
    while handle.status().await.expect("it runs").role != "leader" {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Hands `body` to the replica of `handle` as a message of node `from`.
pub(super) fn say(handle: &Handle<KvMachine>, from: u64, term: u64, body: Body) {
    let messages = vec![Message { term: Term(term), body }];
    let (from, store, condition) = (NodeId(from), StoreId(0), Default::default());
    assert!(handle.events.try_send(Event::Messages { from, store, condition, messages }).is_ok());
}

async fn leader_of_one(volume: Arc<MemoryVolume>) -> (Handle<KvMachine>, oneshot::Sender<()>) {
    let options = Options { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..Options::default() };
    let replica = replica(1, options, Arc::default(), volume).await;
    let handle = replica.handle();
    let (stop, stopped) = oneshot::channel::<()>();
    tokio::spawn(replica.run(async {
        let _ = stopped.await;
    }));
    while handle.status().await.is_some_and(|status| status.role != "leader") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (handle, stop)
}

pub(super) fn soon() -> Moment {
    Moment(Duration::from_secs(3600))
}

pub(super) fn open_session(client: u64) -> Bytes {
    use eraft_proto::kv as pb;
    use prost::Message as _;
    let open = pb::OpenSession { client: Some(pb::ClientId { high: 1, low: client }) };
    let operation = Some(pb::command::Operation::OpenSession(open));
    pb::Command { time_ms: 1, limits: None, operation }.encode_to_vec().into()
}

#[tokio::test]
async fn eraft_b04_a_failed_write_ends_the_replica_and_nothing_is_acknowledged_after_it() {
    let volume = Arc::new(MemoryVolume::default());
    let (handle, _stop) = leader_of_one(volume.clone()).await;
    let first = handle.propose(open_session(1), soon()).await;
    assert!(matches!(first, Decision::Done(..)), "{first:?}");
    let error = StorageError::Io { action: "writing".into(), reason: "input/output error".into() };
    assert!(volume.fail_next_write("log", error));
    let second = handle.propose(open_session(2), soon()).await;
    assert!(matches!(second, Decision::Unknown(_)), "{second:?}");
    let third = handle.propose(open_session(3), soon()).await;
    assert!(matches!(third, Decision::Refused(Denial::Unhealthy)), "{third:?}");
    assert!(handle.status().await.is_none(), "the replica has stopped");
}

#[tokio::test]
async fn a_request_whose_time_is_up_is_refused_before_it_is_proposed() {
    let (handle, _stop) = leader_of_one(Arc::default()).await;
    let before = handle.status().await.expect("it runs").log_last;
    let late = handle.propose(open_session(1), Moment(Duration::ZERO)).await;
    assert_eq!(late, Decision::Refused(Denial::Deadline));
    assert_eq!(handle.status().await.expect("it runs").log_last, before);
}

/// A change happens as a whole or not at all, and giving up a disk is an entry of its own kind.
#[tokio::test]
async fn a_disk_is_not_given_up_together_with_other_changes() {
    use crate::replica::members::{Change, ChangeError};

    let (handle, _stop) = leader_of_one(Arc::default()).await;
    let alone = Change { disk_gone: Some(NodeId(2)), force: true, ..Change::default() };
    let is_refused_as_mixed = async |change| {
        let answer = handle.change_members(change).await;
        matches!(answer, Err(ChangeError::Refused(why)) if why.contains("together"))
    };
    assert!(is_refused_as_mixed(Change { add: Some("db4:5001".to_owned()), ..alone.clone() }).await);
    assert!(is_refused_as_mixed(Change { promote: [NodeId(3)].into(), ..alone.clone() }).await);
    assert!(is_refused_as_mixed(Change { remove: [NodeId(3)].into(), ..alone.clone() }).await);
    assert!(!is_refused_as_mixed(alone).await);
}

/// eRaft closed its database while tasks still used it (B20).
#[tokio::test]
async fn eraft_b20_when_a_replica_has_stopped_nobody_holds_its_stores() {
    let volume = Arc::new(MemoryVolume::default());
    let (handle, stop) = leader_of_one(volume.clone()).await;
    assert!(matches!(handle.propose(open_session(1), soon()).await, Decision::Done(..)));
    stop.send(()).expect("it runs");
    while handle.status().await.is_some() {
        tokio::task::yield_now().await;
    }
    for name in ["log", "state.0"] {
        assert!(volume.open_store(name).is_ok(), "{name} is still open");
    }
}

/// Puts a proposal into the inbox of a replica that runs.
pub(super) fn propose(
    handle: &Handle<KvMachine>,
    client: u64,
) -> oneshot::Receiver<Decision<eraft_machine::session::Reply>> {
    let (reply, decided) = oneshot::channel();
    let reply = Answer::then(|decision: Decision<AnyReply>, _| drop(reply.send(decision.downcast())));
    let propose = Event::Propose { command: open_session(client), deadline: soon(), reply };
    assert!(handle.events.try_send(propose).is_ok());
    decided
}

/// A message that deposes the leader comes right behind a proposal. The proposal has to be answered at once: otherwise
/// its client waits until the index is applied, or for ever if a snapshot passes the index.
#[tokio::test]
async fn a_proposal_that_its_leader_outlives_by_nothing_is_answered() {
    let journal = Arc::new(Journal::default());
    let options = Options { heartbeat_ms: 20, election_timeout_ms: (40, 40), ..Options::default() };
    let replica = replica(3, options, journal.clone(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    elect(&handle, &journal).await;
    let decided = propose(&handle, 1);
    say(&handle, 3, 2, Body::Heartbeat { commit: Index(0), round: 0 });
    let decision =
        tokio::time::timeout(Duration::from_secs(10), decided).await.expect("it is told").expect("told");
    assert_eq!(decision, Decision::Unknown(Some(NodeId(3))));
    running.abort();
}

/// A leader's entry is replaced by another leader's at the same index. The client that waits for the first entry must
/// not get the reply of the second. eRaft gave a waiting client the reply of whatever was applied at its index (B21).
#[tokio::test]
async fn eraft_b21_a_waiter_never_gets_the_reply_of_another_entry_at_its_index() {
    let journal = Arc::new(Journal::default());
    let options = Options { heartbeat_ms: 20, election_timeout_ms: (40, 40), ..Options::default() };
    let replica = replica(3, options, journal.clone(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    let says = |from, term, body| say(&handle, from, term, body);
    elect(&handle, &journal).await;
    let mut decided = propose(&handle, 1);
    while !journal.mentions("Proposed {") {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let entry = |index, payload| eraft_raft::Entry { index: Index(index), term: Term(2), payload };
    let entries =
        vec![entry(1, eraft_raft::Payload::Noop), entry(2, eraft_raft::Payload::Command(open_session(2)))];
    says(3, 2, Body::Append { previous: Position::default(), entries, commit: Index(2) });
    while handle.status().await.expect("it runs").applied < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let decision = decided.try_recv().expect("it is told something");
    assert!(matches!(decision, Decision::Unknown(_)), "{decision:?}");
    running.abort();
}

/// Requests are refused at once when the inbox is full, or when too many reads wait for the state.
#[tokio::test]
async fn a_full_node_says_so_and_keeps_no_more() {
    let options = Options { inbox_capacity: 3, ..Options::default() };
    let replica = replica(1, options, Arc::default(), Arc::default()).await;
    let handle = replica.handle();
    // The replica does not run, so nothing is taken out of the inbox.
    let asked: Vec<_> = (0..3).map(|client| begin_to_propose(&handle, client)).collect();
    assert!(asked.iter().all(Option::is_none), "three wait");
    for full in [
        handle.propose(open_session(9), soon()).await,
        handle.propose(open_session(10), Moment(Duration::ZERO)).await,
    ] {
        assert_eq!(full, Decision::Refused(Denial::Overloaded));
    }
    let query = KvQuery::Status;
    assert_eq!(handle.query(query, false, soon()).await, Decision::Refused(Denial::Overloaded));
    assert_eq!(handle.transfer(NodeId(1)).await, Err(TransferError::Overloaded));
}

/// Puts a proposal into the inbox. Returns its outcome if it is refused at once, and `None` if it waits for the driver.
fn begin_to_propose(
    handle: &Handle<KvMachine>,
    client: u64,
) -> Option<Decision<eraft_machine::session::Reply>> {
    use std::future::Future as _;
    let mut proposing = Box::pin(handle.propose(open_session(client), soon()));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match proposing.as_mut().poll(&mut context) {
        std::task::Poll::Ready(decision) => Some(decision),
        std::task::Poll::Pending => None,
    }
}

/// Ready reads that wait for the state are bounded too. Here the overlay is full, so nothing is applied.
#[tokio::test]
async fn reads_that_wait_for_the_state_are_bounded() {
    let options = Options {
        heartbeat_ms: 5,
        election_timeout_ms: (10, 20),
        apply_overlay_bytes_max: 0,
        reads_max: 2,
        ..Options::default()
    };
    let replica = replica(1, options, Arc::default(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    while handle.status().await.is_some_and(|status| status.role != "leader") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let (told, mut answers) = mpsc::unbounded_channel();
    for _ in 0..3 {
        let (handle, told) = (handle.clone(), told.clone());
        tokio::spawn(async move { told.send(handle.query(KvQuery::Status, false, soon()).await) });
    }
    assert_eq!(answers.recv().await, Some(Decision::Refused(Denial::Overloaded)), "one too many");
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(answers.try_recv().is_err(), "the others wait");
    running.abort();
}

/// A leader loses its power in the middle of sending a snapshot. The next leader's snapshot must not wait for the full
/// silence of 10 s that any sender is allowed.
#[tokio::test]
async fn a_snapshot_of_an_earlier_leader_gives_way_to_that_of_a_later_one() {
    let options = Options { election_timeout_ms: (60_000, 120_000), ..Options::default() };
    let replica = replica(3, options, Arc::default(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    let offer = async |from: u64, term: u64| {
        let (decision, decided) = oneshot::channel();
        let position = Position { index: Index(9), term: Term(1) };
        let offered = Event::SnapshotOffered { from: NodeId(from), term: Term(term), position, decision };
        assert!(handle.events.try_send(offered).is_ok());
        decided.await.expect("the driver decides")
    };
    let mut first = offer(2, 1).await.expect("it is wanted");
    assert!(offer(2, 1).await.is_err(), "one at a time");
    assert!(first.superseded.try_recv().is_err_and(|error| error == TryRecvError::Empty), "it goes on");
    assert!(offer(3, 2).await.is_err(), "the first is still there");
    assert!(first.superseded.try_recv().is_err_and(|error| error == TryRecvError::Closed), "it is to end");
    let (installed, _) = oneshot::channel();
    let staged = Err("superseded".to_owned());
    assert!(handle.events.try_send(Event::SnapshotReceived { from: NodeId(2), staged, installed }).is_ok());
    assert!(offer(3, 2).await.is_ok(), "now there is room");
    running.abort();
}

/// A timer that runs must not put off a shorter one that takes its place.
#[tokio::test]
async fn another_pace_counts_at_once_unless_it_contradicts_itself() {
    let journal = Arc::new(Journal::default());
    let options = Options { election_timeout_ms: (600_000, 600_000), ..Options::default() };
    let replica = replica(3, options, journal.clone(), Arc::default()).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    let tuning = Options::default().tuning();
    let refused = handle.tune(Tuning { heartbeat_ms: 500, ..tuning }).await;
    assert!(refused.is_err_and(|reason| reason.starts_with("heartbeat_ms: 500")));
    assert!(!journal.mentions("Timeout(Election)"));
    handle.tune(Tuning { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..tuning }).await.expect("it fits");
    while !journal.mentions("Timeout(Election)") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    running.abort();
}

/// The disk of n3 was replaced, and an operator has put the old one back. The group ignores it, and has to say so.
#[tokio::test]
async fn a_member_on_a_directory_that_was_given_up_is_named() {
    let record =
        |(node, store)| (NodeId(node), MemberRecord { store: StoreId(store), address: String::new() });
    let membership = Membership::founded([(1, 0), (2, 0), (3, 7)].into_iter().map(record).collect());
    let volume = Arc::new(MemoryVolume::default());
    let mut opened = open(&*volume, Config::new(NodeId(1)), &membership).await.expect("it is new");
    opened.join(Place { membership, hard: HardState::default() }).await.expect("it writes");
    drop(opened);
    let journal = Arc::new(Journal::default());
    let options = Options { heartbeat_ms: 20, election_timeout_ms: (500, 500), ..Options::default() };
    let replica = replica(3, options, journal.clone(), volume).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    elect(&handle, &journal).await;
    say(&handle, 3, 1, Body::HeartbeatReply { round: 1, lacks_state: false });
    let notice = handle.status().await.expect("it runs").notice;
    assert!(notice.contains("n3 is running on a data directory that the group has retired"), "{notice}");
    running.abort();
}

/// The state of a follower was written more slowly than the log came, and its process grew until it was killed.
#[tokio::test]
async fn a_follower_whose_state_is_not_written_keeps_a_bounded_log() {
    let disk = TestDisk { stops: "state", ..TestDisk::default() };
    let election_timeout_ms = (60_000, 60_000);
    let options =
        Options { log_bytes_max: 1000, apply_flush_ms: 1, election_timeout_ms, ..Options::default() };
    let config = Config { uncommitted_bytes_max: 1000, ..Config::new(NodeId(1)) };
    let replica = replica_on(3, options, config, Arc::new(Journal::default()), Arc::new(disk.clone())).await;
    let handle = replica.handle();
    let running = tokio::spawn(replica.run(std::future::pending()));
    let append = async |index: u64| {
        let payload = eraft_raft::Payload::Command(vec![0; 100].into());
        let entries = vec![Entry { index: Index(index), term: Term(1), payload }];
        let previous = Position { index: Index(index - 1), term: Term(u64::from(index > 1)) };
        say(&handle, 2, 1, Body::Append { previous, entries, commit: Index(index - 1) });
        handle.status().await.expect("it runs")
    };
    let stopped = disk.held.lock().await;
    let mut status = append(1).await;
    for index in 2..=100 {
        status = append(index).await;
    }
    assert!(status.log_bytes < 4000, "{status:?}");
    let says_so = || handle.context.condition.told().is_some_and(|told| told.log_full);
    assert!(says_so());
    drop(stopped);
    while status.log_last < 100 {
        status = append(status.log_last + 1).await; // as its leader does
    }
    assert!(!says_so());
    running.abort();
}

/// Regression: the leader sent such a member the same megabyte after each answer to a heartbeat. In another bug it never sent
/// entries again if the last word that the log is full came on an earlier stream.
#[tokio::test]
async fn a_member_whose_log_is_full_is_sent_no_entries() {
    let replica = replica(3, Options::default(), Arc::default(), Arc::default()).await;
    let handle = replica.handle();
    let crate::replica::Start::Member { setup, opened, inbox } = replica.start else {
        panic!("it is a member");
    };
    let hello = Identity { id: NodeId(2), ..setup.identity.clone() }.hello(NodeId(1));
    let mut driver = Driver::new(setup, replica.shared, inbox, opened);
    let frame = |content| Splitter::default().split(&pb::Batch { content: Some(content) }).swap_remove(0);
    let open = || {
        let (stream, mut frames) = mpsc::unbounded_channel::<Result<Bytes, tonic::Status>>();
        stream.send(Ok(frame(Content::Hello(hello.clone())))).expect("it is open");
        let (handle, caller) = (handle.clone(), Caller::trusted("127.0.0.1:1".parse().expect("an address")));
        let frames = futures_util::stream::poll_fn(move |context| frames.poll_recv(context)).boxed();
        tokio::spawn(async move { handle.erased().receive_messages(frames, &caller).await });
        stream
    };
    let append = |entries| {
        let body = Body::Append { previous: Position::default(), entries, commit: Index(0) };
        Message { term: Term(1), body }
    };
    let entry = Entry { index: Index(1), term: Term(1), payload: eraft_raft::Payload::Noop };
    let (earlier, newer) = (open(), open());
    for (stream, log_full) in [(&newer, false), (&earlier, true), (&newer, false)] {
        let condition = log_full.then(|| pb::Condition { log_full, ..Default::default() });
        let messages = pb::Messages { messages: Vec::new(), condition, timing: None };
        stream.send(Ok(frame(Content::Messages(messages)))).expect("it is open");
        let mut has_come = false;
        while !has_come {
            let event = driver.inbox.recv().await.expect("the message");
            has_come = matches!(event, Event::Messages { .. });
            driver.handle(event);
        }
        let is_dropped_by =
            |node, entries| driver.peers.would_drop(NodeId(node), &append(entries), &driver.raft);
        assert_eq!(is_dropped_by(2, vec![entry.clone()]), log_full);
        assert!(!is_dropped_by(2, Vec::new()), "the answer tells where its log ends");
        assert!(!is_dropped_by(3, vec![entry.clone()]));
    }
}
