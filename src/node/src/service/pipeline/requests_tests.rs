//! Tests of requests whose clients stand still or go away, and of what a request costs.

use std::sync::atomic::Ordering;

use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::*;
use crate::replica::{AnyQuery, FORMAT_VERSION, Options, Replica, Service, Setup};
use crate::service::machines::services::NodePipeline;
use crate::service::pipeline::answered::REPLY_BYTES_PER_STREAM_MAX;
use crate::service::pipeline::erased::erase;
use crate::service::pipeline::in_flight::First;
use eraft_base::mutants::Mutants;
use eraft_env::buggify::Buggify;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::Link;
use eraft_env::random::Draws;
use eraft_env::timers::Clock;
use eraft_machine::kv::{KvLimits, KvMachine, KvQuery};
use eraft_raft::Config;
use eraft_storage::memory::MemoryVolume;

pub(crate) const CLIENT: Option<pb::ClientId> = Some(pb::ClientId { high: 1, low: 2 });

/// Serves a group of one, which keeps its data in memory.
async fn serve() -> NodePipeline {
    serve_with(Options::default()).await
}

/// As [`serve`], with the limits in `options`.
pub(crate) async fn serve_with(options: Options) -> NodePipeline {
    let id = NodeId(1);
    let nodes = [(id, "127.0.0.1:1".parse().expect("an address"))].into();
    let identity = Identity { cluster_id: "test".into(), service: Service::Kv, id, nodes };
    let (clock, draws) = (Clock::default(), Draws::new(1, "requests"));
    let surroundings = Env { link: Link, clock, draws, buggify: Buggify };
    let machine = KvMachine::new(KvLimits::default(), Mutants::default()).expect("valid limits");
    let options = Options { heartbeat_ms: 5, election_timeout_ms: (10, 20), ..options };
    let setup = Setup {
        machine: machine.clone(),
        config: Config::new(id),
        identity: identity.clone(),
        options,
        surroundings: surroundings.clone(),
        observer: Arc::new(NoObserver),
        volume: Arc::new(MemoryVolume::default()),
    };
    let replica = Replica::open(setup).await.expect("it opens");
    let handle = replica.handle();
    tokio::spawn(replica.run(std::future::pending()));
    handle.leadership().begin().await;
    Pipeline::new(Default::default(), erase(machine), handle.erased(), identity, surroundings)
}

pub(crate) fn request(operation: request::Operation) -> pb::Request {
    pb::Request { id: 7, deadline_ms: 10_000, operation: Some(operation), ..pb::Request::default() }
}

pub(crate) fn put(sequence: u64) -> pb::Request {
    put_value(sequence, "v".into())
}

fn put_value(sequence: u64, value: Bytes) -> pb::Request {
    let put = pb::mutation::Operation::Put(pb::Put { key: "k".into(), value });
    request(request::Operation::Execute(pb::Execute {
        client: CLIENT,
        sequence,
        acknowledged_below: sequence,
        mutation: Some(pb::Mutation { operation: Some(put) }),
    }))
}

/// The stream of the first attempt is full, or closed. A retry that joined must not wait for it.
#[tokio::test]
async fn a_retry_has_its_answer_though_nobody_waits_for_the_first_attempt() {
    let (service, caller) = (Arc::new(serve().await), Caller::trusted(([127, 0, 0, 1], 1).into()));
    let answer = async |request| {
        let answer = service.answer(request, &caller, None);
        let reply = tokio::time::timeout(Duration::from_secs(10), answer).await.expect("an answer");
        assert!(matches!(reply.outcome, Some(reply::Outcome::Done(_))), "{reply:?}");
    };
    answer(request(request::Operation::OpenSession(pb::OpenSession { client: CLIENT }))).await;
    for (sequence, is_closed) in [(1, false), (2, true)] {
        let mut first = Some(Box::pin(service.answer(put(sequence), &caller, None)));
        assert!(first.as_mut().and_then(|first| first.now_or_never()).is_none());
        if is_closed {
            first = None;
        }
        answer(put(sequence)).await;
        drop(first);
    }
}

const GETS: usize = 64;
const VALUE_BYTES: usize = 1 << 20;

/// As [`serve`], with a large value.
async fn serve_value() -> (NodePipeline, Caller) {
    let (service, caller) = (Arc::new(serve().await), Caller::trusted(([127, 0, 0, 1], 1).into()));
    let open = request(request::Operation::OpenSession(pb::OpenSession { client: CLIENT }));
    for request in [open, put_value(1, vec![0; VALUE_BYTES].into())] {
        let reply = service.answer(request, &caller, None).await;
        assert!(matches!(reply.outcome, Some(reply::Outcome::Done(_))), "{reply:?}");
    }
    (Arc::unwrap_or_clone(service), caller)
}

/// Has the replica serve as many reads as it will, and expects that it stops at the bound of one stream.
async fn expect_bound(service: &NodePipeline) {
    for _ in 0..2 * GETS {
        service.handle.status().await.expect("it runs"); // each time, a read that may be served is
    }
    let waiting = service.reply_bytes.load(Ordering::Relaxed);
    let bound = REPLY_BYTES_PER_STREAM_MAX;
    assert!((bound - VALUE_BYTES..bound + 2 * VALUE_BYTES).contains(&waiting), "{waiting}");
}

/// Its node would keep 256 of the largest values for a client that takes none.
#[tokio::test]
async fn large_values_are_only_read_as_their_client_takes_them() {
    let (service, caller) = serve_value().await;
    let mut splitter = Splitter::default();
    let hello = pb::ClientHello { format_version: FORMAT_VERSION, ..pb::ClientHello::default() };
    let mut frames = splitter.split(&hello);
    for id in 1..=GETS as u64 {
        let get = request(request::Operation::Get(pb::Get { key: "k".into(), stale: false }));
        frames.extend(splitter.split(&pb::Request { id, ..get }));
    }
    let requests = stream::iter(frames.into_iter().map(Ok::<_, tonic::Status>)).chain(stream::pending());
    let mut replies = service.converse(requests, caller, None).expect("there is room for a stream");
    assert!(replies.next().now_or_never().is_none(), "all are asked for, and none is there yet");
    expect_bound(&service).await;

    let (mut joiner, mut taken) = (Joiner::default(), 0);
    while taken < GETS {
        let next = tokio::time::timeout(Duration::from_secs(60), replies.next());
        let frame = next.await.expect("a reply").expect("the stream goes on").expect("a frame");
        taken += usize::from(joiner.join(frame).expect("a part").is_some());
    }
    assert_eq!(service.reply_bytes.load(Ordering::Relaxed), 0);
}

/// Configs and chunks of shards are read like this. While the client takes nothing, their futures are not polled.
#[tokio::test]
async fn large_answers_to_queries_wait_for_their_client_too() {
    let (service, _) = serve_value().await;
    let answered = Arc::new(Answered::new(service.reply_bytes.clone()));
    let deadline = service.surroundings.clock.now().after(Duration::from_secs(60));
    let mut asked = Vec::new();
    for id in 1..=GETS as u64 {
        let responder = Responder::new(Begun { id, ..Begun::default() }, answered.clone());
        let get = AnyQuery::new(KvQuery::Get { key: "k".into() });
        let mut query =
            Box::pin(Arc::new(service.clone()).query(get, false, Duration::ZERO, deadline, responder));
        assert!(query.as_mut().now_or_never().is_none());
        asked.push(query);
    }
    expect_bound(&service).await;

    for _ in 0..GETS {
        let next = std::future::poll_fn(|context| answered.poll_next(context));
        let (_, reply) = tokio::time::timeout(Duration::from_secs(60), next).await.expect("a reply");
        assert!(matches!(reply.outcome, Some(reply::Outcome::Done(_))), "{reply:?}");
    }
    assert_eq!(service.reply_bytes.load(Ordering::Relaxed), 0);
}

/// A stream keeps as much for each request that is under way.
#[test]
fn a_request_under_way_takes_little_memory() {
    let bytes = size_of::<(First, Responder)>();
    assert!(bytes <= 512, "{bytes}");
}
