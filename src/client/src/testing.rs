//! Mock nodes for client tests. They implement the client protocol and return the responses that a test specifies.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use prost::Message as _;
use tokio::net::{TcpListener, TcpStream};

use super::ClientOptions;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::buggify::Buggify;
use eraft_env::direct::{Reader, Writer, expect_preface};
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::Link;
use eraft_env::random::Draws;
use eraft_env::timers::Clock;
use eraft_proto::kv::{self as pb, RefusedReason, done, reply};

/// The environment of a test client.
pub fn surroundings() -> Env {
    Env { link: Link, clock: Clock::default(), draws: Draws::new(1, "client"), buggify: Buggify }
}

/// The options of a client that knows one node.
pub fn options(node: SocketAddr) -> ClientOptions {
    ClientOptions::new(BTreeMap::from([(NodeId(1), node)]))
}

/// Starts a node, which answers each request with what `answer` returns, and returns its address.
pub async fn start_node<A>(answer: A) -> SocketAddr
where
    A: Fn(&pb::Request) -> reply::Outcome + Send + Sync + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("its address");
    start_node_on(listener, answer);
    address
}

/// Like [`start_node`], at an address that clients may already have tried.
pub fn start_node_on<A>(listener: TcpListener, answer: A)
where
    A: Fn(&pb::Request) -> reply::Outcome + Send + Sync + 'static,
{
    start_node_with_hello(listener, move |_, request| answer(request));
}

/// Like [`start_node_on`]. `answer` also gets the first message of the request's stream.
pub fn start_node_with_hello<A>(listener: TcpListener, answer: A)
where
    A: Fn(&pb::ClientHello, &pb::Request) -> reply::Outcome + Send + Sync + 'static,
{
    let answer = Arc::new(answer);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, answer.clone()));
        }
    });
}

async fn serve<A>(mut stream: TcpStream, answer: Arc<A>)
where
    A: Fn(&pb::ClientHello, &pb::Request) -> reply::Outcome + Send + Sync + 'static,
{
    expect_preface(&mut stream).await.expect("a direct stream");
    let (read, write) = stream.into_split();
    let (mut reader, mut writer) = (Reader::new(read), Writer::new(write));
    writer.push_answer(None);
    let (mut joiner, mut splitter) = (Joiner::default(), Splitter::default());
    let mut hello = None;
    while poll_fn(|context| writer.poll_flush(context)).await.is_ok() {
        let Some(Ok(frame)) = reader.next().await else { return };
        let Some(message) = joiner.join(frame).expect("a part") else { continue };
        let Some(hello) = &hello else {
            hello = Some(pb::ClientHello::decode(message).expect("a hello"));
            continue;
        };
        let request = pb::Request::decode(message).expect("a request");
        for frame in
            splitter.split(&pb::Reply { id: request.id, outcome: Some(answer(hello, &request)), cluster: 0 })
        {
            writer.push(&frame);
        }
    }
}

/// The answer with this result.
pub fn answered(result: done::Result) -> reply::Outcome {
    reply::Outcome::Done(pb::Done { result: Some(result), index: 1 })
}

/// The answer to a get.
pub fn got(value: &str) -> reply::Outcome {
    answered(done::Result::Get(pb::GetResult { value: Some(value.to_owned().into()) }))
}

/// A refusal by a group that has adopted `config`.
pub fn refused(reason: RefusedReason, detail: &str, config: u64) -> reply::Outcome {
    let detail = detail.to_owned();
    reply::Outcome::Refused(pb::Refused { reason: reason.into(), detail, config, ..Default::default() })
}
