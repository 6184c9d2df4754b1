//! Tests of connections against mock nodes.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;

use futures_util::future::join_all;
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::{Response, Streaming};

use super::*;
use crate::testing::{got, options, start_node, start_node_on, surroundings};
use eraft_env::direct::{Reader, Writer, expect_preface};
use eraft_proto::kv::kv_server::{Kv, KvServer};

/// More than the kernel buffers for a receiver that does not read.
const LARGE: usize = 32 << 20;

/// A generous timeout for calls.
const PATIENCE: Duration = Duration::from_secs(60);

fn connection(address: SocketAddr) -> Connection {
    let options = crate::ClientOptions { attempt_ms: 20_000, ..options(address) };
    Connection::new(NodeId(1), address, &super::Context::new(options, surroundings()))
}

impl Connection {
    /// Sends `request` and waits up to `left` for its reply.
    async fn call(&self, request: pb::Request, left: Duration) -> Result<pb::Reply, Lost> {
        let (reply, left) = self.enqueue(request, None, left).await?;
        self.surroundings.clock.within(left, reply).await.unwrap_or_else(|| Err(self.unanswered(left)))
    }
}

fn request(bytes: usize) -> pb::Request {
    let get = pb::Get { key: vec![0_u8; bytes].into(), stale: false };
    pb::Request { operation: Some(pb::request::Operation::Get(get)), ..pb::Request::default() }
}

/// Returns the reply frames for the `message`-th message of a stream. The first message is the hello and has no reply.
/// The first request gets a large reply.
fn replies(message: u64, splitter: &mut Splitter) -> Vec<Bytes> {
    let bytes = match message {
        1 => return Vec::new(),
        2 => LARGE,
        _ => 0,
    };
    let refused = pb::Refused { detail: "-".repeat(bytes), ..pb::Refused::default() };
    splitter.split(&pb::Reply {
        id: message - 1,
        outcome: Some(pb::reply::Outcome::Refused(refused)),
        cluster: 0,
    })
}

/// Serves two requests, and reads nothing while it sends the reply to the first.
async fn serve(listener: TcpListener) {
    let (mut stream, _) = listener.accept().await.expect("a caller");
    expect_preface(&mut stream).await.expect("a direct stream");
    let (read, write) = stream.into_split();
    let (mut reader, mut writer) = (Reader::new(read), Writer::new(write));
    writer.push_answer(None);
    let (mut joiner, mut splitter) = (Joiner::default(), Splitter::default());
    let mut messages = 0;
    while messages < 3 {
        poll_fn(|context| writer.poll_flush(context)).await.expect("the client reads");
        let frame = reader.next().await.expect("a frame").expect("no status");
        if joiner.join(frame).expect("a part").is_some() {
            messages += 1;
            for frame in replies(messages, &mut splitter) {
                writer.push(&frame);
            }
        }
    }
    poll_fn(|context| writer.poll_flush(context)).await.expect("the client reads");
}

#[tokio::test]
async fn replies_are_read_while_the_node_takes_no_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let connection = connection(listener.local_addr().expect("its address"));
    let (small, large) = (connection.call(request(1), PATIENCE), connection.call(request(LARGE), PATIENCE));
    let (small, large, ()) = tokio::join!(small, large, serve(listener));
    assert_eq!([small, large].map(|reply| reply.expect("a reply").id), [1, 2]);
}

/// A node that supports only gRPC. It also reads nothing while a reply is blocked.
struct OnGrpc;

#[tonic::async_trait]
impl Kv for OnGrpc {
    type SessionStream = Pin<Box<dyn futures_util::Stream<Item = Result<pb::Frame, Status>> + Send>>;

    async fn session(
        &self,
        request: tonic::Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut frames = request.into_inner();
        Ok(Response::new(Box::pin(async_stream::stream! {
            let (mut joiner, mut splitter) = (Joiner::default(), Splitter::default());
            let mut messages = 0;
            while let Some(Ok(frame)) = frames.next().await {
                if joiner.join(frame.payload).expect("a part").is_some() {
                    messages += 1;
                    for payload in replies(messages, &mut splitter) {
                        yield Ok::<_, Status>(pb::Frame { payload });
                    }
                }
            }
        })))
    }

    async fn call(&self, _: tonic::Request<pb::Frame>) -> Result<Response<pb::Frame>, Status> {
        Err(Status::unimplemented("nobody calls it"))
    }
}

/// The gRPC variant of the previous test. It needs many requests because the gRPC task buffers some.
#[tokio::test]
async fn replies_are_read_while_a_node_on_grpc_takes_no_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let connection = connection(listener.local_addr().expect("its address"));
    let router = tonic::transport::Server::builder().add_service(KvServer::new(OnGrpc));
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
    let calls = (0..5 * FRAMES_PER_STREAM_MAX).map(|_| connection.call(request(100 << 10), PATIENCE));
    let replies = join_all(calls).await;
    assert!(replies.iter().all(Result::is_ok), "{:?}", replies.iter().find(|reply| reply.is_err()));
}

/// Like HAProxy, the proxy closes connections that do not start with the HTTP/2 preface. It does so with a FIN if it has
/// read the input, and with a reset if not.
#[tokio::test]
async fn connection_falls_back_to_grpc_when_a_proxy_closes_the_direct_stream() {
    for reads_input in [true, false] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let connection = connection(listener.local_addr().expect("its address"));
        let http2_only = TcpIncoming::from(listener).filter_map(move |stream| async move {
            let (mut stream, mut first) = (stream.ok()?, [0]);
            stream.peek(&mut first).await.ok()?;
            if first != *b"P" && reads_input {
                expect_preface(&mut stream).await.ok()?;
            }
            (first == *b"P").then_some(Ok::<_, std::io::Error>(stream))
        });
        let router = tonic::transport::Server::builder().add_service(KvServer::new(OnGrpc));
        tokio::spawn(router.serve_with_incoming(http2_only));
        assert_eq!(connection.call(request(1), PATIENCE).await.expect("a reply").id, 1);
    }
}

#[tokio::test]
async fn a_crowd_of_requests_waits_for_its_turn() {
    let connection = connection(start_node(|_| got("here")).await);
    let calls = (0..4 * QUEUE_CAPACITY).map(|_| connection.call(request(1), PATIENCE));
    let replies = join_all(calls).await;
    assert!(replies.iter().all(Result::is_ok), "{:?}", replies.iter().find(|reply| reply.is_err()));
}

#[tokio::test]
async fn a_request_leaves_at_once_if_no_other_is_under_way() {
    let (line, now) = (Line::default(), Moment::default());
    let asked = || {
        let (waiter, reply) = oneshot::channel();
        (Asked { request: request(1), pauses: None, waiter, until: now }, reply)
    };
    assert!(matches!(line.send_alone(asked().0, now), Some(Some(_))), "no stream is open");
    let (frames, mut sent) = mpsc::channel(FRAMES_PER_STREAM_MAX);
    let open = line.open(
        Outlet::Queue { frames, waiting: VecDeque::new() },
        now,
        Duration::ZERO,
        Mutants::default(),
    );
    let (first, mut reply) = asked();
    assert!(line.send_alone(first, now).is_none() && sent.try_recv().is_ok());
    assert!(matches!(line.send_alone(asked().0, now), Some(Some(_))), "the first one is under way");
    open.answer(pb::Reply { id: 1, outcome: None, cluster: 0 });
    assert!(matches!(reply.try_recv(), Ok(Ok(pb::Reply { id: 1, .. }))));
    assert!(line.send_alone(asked().0, now).is_none());
    drop(open);
    assert!(matches!(line.send_alone(asked().0, now), Some(Some(_))), "the stream is closed");
}

/// The first request opens the stream. The second is the only one in flight, and is too large for a single write.
#[tokio::test]
async fn a_large_request_arrives_though_its_caller_cannot_send_all_of_it() {
    let connection = connection(start_node(|_| got("here")).await);
    for bytes in [1, LARGE, 1] {
        let reply = connection.call(request(bytes), PATIENCE).await;
        assert!(reply.is_ok(), "{bytes}: {reply:?}");
    }
}

/// Otherwise a node that was unreachable for a long time would receive all abandoned requests when it returns.
#[tokio::test]
async fn a_request_is_not_sent_after_its_caller_gave_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let connection = connection(listener.local_addr().expect("its address"));
    let early = connection.call(request(1), Duration::from_millis(10)).await;
    assert!(matches!(early, Err(Lost::Sent(_))), "{early:?}");
    let taken = Arc::new(AtomicUsize::new(0));
    let count = taken.clone();
    start_node_on(listener, move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        got("here")
    });
    connection.call(request(1), PATIENCE).await.expect("a reply");
    assert_eq!(taken.load(Ordering::Relaxed), 1);
}

/// tokio's multi-threaded runtime polls the connection's task after each caller that wakes it.
#[tokio::test]
async fn flush_waits_for_a_bounded_number_of_concurrent_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let stream =
        tokio::net::TcpStream::connect(listener.local_addr().expect("an address")).await.expect("it listens");
    stream.writable().await.expect("the stream is open");
    let (_read, write) = stream.into_split();
    let clock = surroundings().clock;
    let now = clock.now();
    let line =
        Line::default().open(Outlet::Direct(Writer::new(write)), now, Duration::ZERO, Mutants::default());
    let send_and_poll_flush = || {
        let asked = Asked { request: request(1), pauses: None, waiter: oneshot::channel().0, until: now };
        line.send(asked, now).expect("the stream is open");
        let is_flushed = line.flush(&clock, PATIENCE).now_or_never().is_some();
        assert_eq!(line.has_room_and_unsent(), (true, !is_flushed));
        is_flushed
    };
    assert!(send_and_poll_flush(), "a lone request is written immediately");
    for _ in 0..2 {
        assert!((0..line::YIELDS_MAX).all(|_| !send_and_poll_flush()));
        assert!(send_and_poll_flush(), "further requests do not delay the flush");
    }
}
