//! Sends calls of `eraft.api.v1.KeyValue` through the simulated network.
//!
//! These calls do not pass the link hook in production code, so the simulator adds it. For each request and each reply, a frame
//! travels between the client and the node and is subject to all network faults. When the frame of a request arrives, the load
//! balancer's machine makes the actual call over madsim's fault-free network.
//!
//! The replies of watches and long polls use [`Channel::Snapshot`], which like TCP never skips or reorders a message, and have
//! keepalive pings. A missing notification is therefore always the node's fault.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::errors::ErrorCode;
use eraft_base::types::NodeId;
use eraft_client::history::{Operation, OperationResult};
use eraft_client::store::CallOptions;
use eraft_env::LinkExt as _;
use eraft_env::link::{Channel, Hook as _, Party, Route};
use eraft_node::service::gateway::grpc::CODE_KEY;
use eraft_node::service::gateway::{ETag, Tags, Waited};
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::api::{self as pb, condition};
use eraft_sim_cluster::net::SimNet;
use eraft_sim_cluster::world::World;
use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::label::{GATEWAY_REPLY, GATEWAY_REQUEST};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Status};

/// The interval between pings on an idle watch.
const PING_EVERY: Duration = Duration::from_secs(2);

/// A watch fails if not even a ping has arrived for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

type Api = KeyValueClient<tonic::transport::Channel>;

/// A request to a gateway.
#[derive(Clone)]
pub(super) enum Call {
    /// A read or a write. An empty `idempotency_key` means none. `timeout` limits the gateway's own retries.
    Execute { operation: Operation, idempotency_key: String, timeout: Duration },
    /// A watch stream.
    Watch { key: Bytes },
    /// A long poll, as in HTTP's `?wait`, for a state other than `known`.
    Wait { key: Bytes, known: Option<ETag>, wait: Duration },
}

/// A successful reply.
pub(super) enum Reply {
    /// The result of [`Call::Execute`].
    Done(OperationResult),
    /// The state of a watched key; `None` if the key is missing.
    State(Option<ETag>),
    /// The state of a key that a long poll reports as unchanged.
    Unchanged(Option<ETag>),
}

/// The reason why a call has no successful reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// No connection was established, so nothing was sent.
    #[error("{0}")]
    Unreachable(String),
    /// The connection broke or timed out.
    #[error("{0}")]
    Lost(String),
    /// The gateway returned an error with an eraft error code.
    #[error("{code}: {detail}")]
    Problem { status: tonic::Code, code: String, detail: String },
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let detail = status.message().to_owned();
        match status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok()) {
            Some(code) => Self::Problem { status: status.code(), code: code.to_owned(), detail },
            None => Self::Lost(detail),
        }
    }
}

impl Failure {
    /// Whether the gateway returned the error code `expected`.
    pub(super) fn has_code(&self, expected: ErrorCode) -> bool {
        matches!(self, Self::Problem { code, .. } if code == expected.as_str())
    }
}

pub(super) type Replies = BoxStream<'static, Result<Reply, Failure>>;

/// Makes a call with one reply, and gives up `patience` after the request was sent.
pub(super) async fn unary(
    world: &Arc<World>,
    client: u64,
    node: NodeId,
    call: Call,
    patience: Duration,
) -> Result<Reply, Failure> {
    let mut replies = open(world, client, node, call).await?;
    let reply = madsim::time::timeout(patience, replies.next()).await.ok().flatten();
    reply.unwrap_or_else(|| Err(Failure::Lost(format!("no reply from {}", places::name(node)))))
}

/// Sends `call` from `client` to `node`, and returns its replies.
pub(super) async fn open(
    world: &Arc<World>,
    client: u64,
    node: NodeId,
    call: Call,
) -> Result<Replies, Failure> {
    let route = Route { from: Party::Client(client), to: Party::Node(node), channel: Channel::Client };
    world.net.connect(route).await.map_err(Failure::Unreachable)?;
    if !world.has_begun(node) || world.is_astray(node) || world.outsider(node).is_some() {
        return Err(Failure::Unreachable(format!(
            "{} is not in the load balancer's pool",
            places::name(node)
        )));
    }
    let is_watch = !matches!(call, Call::Execute { .. });
    let request = stream::iter([(format!("{GATEWAY_REQUEST}{}", call.label()), call)]).boxed();
    let (mut request, net) = (transmit(world, route, request), world.net.clone());
    // This task outlives the client's interest in the reply, so a delayed request is still executed.
    let delivery = world.balancer().spawn(async move {
        let call = request.next().await?.ok()?;
        let replies = async move {
            deliver(&net, node, call).await.unwrap_or_else(|failure| stream::iter([Err(failure)]).boxed())
        };
        Some(match is_watch {
            true => with_silences(stream::once(replies).flatten().boxed(), PING_EVERY),
            false => replies.await.map(Some).boxed(),
        })
    });
    // `None` is a ping.
    let frames = stream::once(delivery).filter_map(|frames| ready(frames.ok().flatten())).flatten();
    let label = |frame: &Option<_>| format!("{GATEWAY_REPLY}{}", frame.as_ref().map_or("ping", label_of));
    let channel = if is_watch { Channel::Snapshot } else { Channel::Client };
    let frames = transmit(
        world,
        Route { channel, ..route.back() },
        frames.map(move |frame| (label(&frame), frame)).boxed(),
    );
    let frames = if is_watch { with_silences(frames, SILENCE_MAX) } else { frames.map(Some).boxed() };
    let reply = |frame: Option<Result<Option<Result<Reply, Failure>>, String>>| {
        let frame = frame.unwrap_or_else(|| Err("the keepalive timed out".to_owned()));
        ready(frame.unwrap_or_else(|reason| Some(Err(Failure::Lost(reason)))))
    };
    Ok(frames.filter_map(reply).boxed())
}

/// Yields the `items`, and `None` whenever there has been no item for `silence`.
fn with_silences<T: Send + 'static>(
    items: BoxStream<'static, T>,
    silence: Duration,
) -> BoxStream<'static, Option<T>> {
    let next = move |mut items: BoxStream<'static, T>| async move {
        let item = match madsim::time::timeout(silence, items.next()).await {
            Ok(item) => Some(item?),
            Err(_) => None,
        };
        Some((item, items))
    };
    stream::unfold(items, next).boxed()
}

/// Sends a frame with each item's label along `route`, and yields the item when its frame arrives. Items are matched to frames by
/// their order, so a route that can lose frames must carry only one.
fn transmit<T: Send + 'static>(
    world: &World,
    route: Route,
    items: BoxStream<'static, (String, T)>,
) -> BoxStream<'static, Result<T, String>> {
    let (sent, mut in_flight) = mpsc::unbounded_channel();
    let frames = items.map(move |(label, item)| {
        let _ = sent.send(item);
        Ok(Bytes::from(label))
    });
    let mut sender = world.net.outbound(route, frames.boxed());
    // The sending end yields a token, with which the receiving end finds the stream.
    let (token_sender, token) = oneshot::channel();
    world.balancer().spawn(async move {
        if sender.next().await.is_some_and(|token| token_sender.send(token).is_ok()) {
            while sender.next().await.is_some() {}
        }
    });
    let token = stream::once(token).filter_map(|token| ready(token.ok())).boxed();
    let mut item = move |_: Bytes| in_flight.try_recv().expect("each frame has an item");
    world.net.inbound(route, token).map(move |frame| frame.map(&mut item)).boxed()
}

/// Makes the gRPC call.
async fn deliver(net: &SimNet, node: NodeId, call: Call) -> Result<Replies, Failure> {
    let channel = net.link().dial(places::address(node)).await;
    let mut api = Api::new(channel.map_err(|unopened| Failure::Unreachable(unopened.reason))?);
    let state = |value: Option<Bytes>| Reply::State(value.as_deref().map(ETag::of));
    let reply = match call {
        Call::Execute { operation, idempotency_key, timeout } => {
            Reply::Done(execute(&mut api, operation, idempotency_key, timeout).await?)
        }
        Call::Watch { key } => {
            let states = api.watch(pb::WatchRequest { key }).await?.into_inner();
            let reply = move |next: Result<pb::WatchResponse, Status>| -> Result<Reply, Failure> {
                let next = next?;
                Ok(state(next.found.then_some(next.value)))
            };
            return Ok(states.map(reply).boxed());
        }
        Call::Wait { key, known, wait } => {
            let mut request = Request::new(pb::GetRequest { key, stale: false });
            request.extensions_mut().insert((known.map(|tag| Tags::OneOf(vec![tag])), wait));
            match api.get(request).await?.extensions().get().cloned().expect("the node ran the long poll") {
                Waited::Changed(value) => state(value),
                Waited::Unchanged(tag) => Reply::Unchanged(tag),
            }
        }
    };
    Ok(stream::iter([Ok(reply)]).boxed())
}

async fn execute(
    api: &mut Api,
    operation: Operation,
    idempotency_key: String,
    timeout: Duration,
) -> Result<OperationResult, Failure> {
    fn request<T>(message: T, timeout: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(CallOptions { timeout: Some(timeout), ..CallOptions::default() });
        request
    }
    Ok(match operation {
        Operation::Get { key } => {
            let got = api.get(request(pb::GetRequest { key, stale: false }, timeout)).await?.into_inner();
            OperationResult::Value(got.found.then_some(got.value))
        }
        Operation::Put { key, value } => {
            api.put(request(pb::PutRequest { key, value, condition: None, idempotency_key }, timeout))
                .await?;
            OperationResult::Done
        }
        Operation::Append { key, value } => {
            let append = pb::AppendRequest { key, value, condition: None, idempotency_key };
            api.append(request(append, timeout)).await?;
            OperationResult::Done
        }
        Operation::Delete { key } => {
            let delete = pb::DeleteRequest { key, condition: None, idempotency_key };
            OperationResult::Deleted(api.delete(request(delete, timeout)).await?.into_inner().deleted)
        }
        Operation::Cas { key, expected, value } => {
            let etag = |expected: Bytes| condition::Kind::Etag(ETag::of(&expected).to_string());
            let condition =
                Some(pb::Condition { kind: Some(expected.map_or(condition::Kind::Exists(false), etag)) });
            let put = pb::PutRequest { key, value, condition, idempotency_key };
            match api.put(request(put, timeout)).await.map_err(Failure::from) {
                Ok(_) => OperationResult::Swapped(true),
                Err(failure) if failure.has_code(ErrorCode::ConditionFailed) => {
                    OperationResult::Swapped(false)
                }
                Err(failure) => return Err(failure),
            }
        }
    })
}

impl Call {
    /// Describes the call for timelines.
    fn label(&self) -> String {
        match self {
            Self::Execute { operation, idempotency_key, .. } => {
                let call = format!("{} {}", operation.name(), operation.key().escape_ascii());
                if idempotency_key.is_empty() {
                    call
                } else {
                    format!("{call} (idempotency key {idempotency_key})")
                }
            }
            Self::Watch { key } => format!("watch {}", key.escape_ascii()),
            Self::Wait { key, .. } => format!("wait for a change of {}", key.escape_ascii()),
        }
    }
}

/// Describes a reply for timelines.
fn label_of(reply: &Result<Reply, Failure>) -> &str {
    match reply {
        Ok(Reply::Done(_)) => "done",
        Ok(Reply::State(_)) => "the state of the watched key",
        Ok(Reply::Unchanged(_)) => "the watched key is unchanged",
        Err(Failure::Problem { code, .. }) => code,
        Err(Failure::Unreachable(_) | Failure::Lost(_)) => "connection error",
    }
}
