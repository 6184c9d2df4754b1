//! The calls that drills and scripted peers make to real nodes.

use std::net::SocketAddr;

use bytes::Bytes;
use eraft_env::LinkExt as _;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::Frames;
use eraft_env::outgoing;
use eraft_node::replica::FORMAT_VERSION;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::upgrade_client::UpgradeClient;
use eraft_proto::admin::{FinishRequest, Status, StatusRequest};
use eraft_proto::kv::kv_client::KvClient;
use eraft_proto::kv::{self, reply, request};
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_proto::raft::founding_client::FoundingClient;
use eraft_proto::raft::raft_client::RaftClient;
use futures_util::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::transport::Channel;

use super::Network;
use crate::drills::Checked;

/// The streaming methods of the peer protocol.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    Messages,
    Snapshot,
    Meet,
}

/// Encodes a small message as one frame.
pub fn frame(message: &impl prost::Message) -> Bytes {
    Splitter::default().split(message).remove(0)
}

pub fn batch(content: Content) -> Bytes {
    frame(&pb::Batch { content: Some(content) })
}

pub fn hello_frame(hello: &pb::Hello) -> Bytes {
    batch(Content::Hello(hello.clone()))
}

pub fn snapshot_hello_frame(hello: &pb::Hello) -> Bytes {
    frame(&pb::SnapshotFrame { content: Some(pb::snapshot_frame::Content::Hello(hello.clone())) })
}

pub fn messages_frame(messages: Vec<pb::Message>) -> Bytes {
    batch(Content::Messages(pb::Messages { messages, ..Default::default() }))
}

/// Decodes a frame that holds a whole message.
pub fn decode<T: prost::Message + Default>(frame: Bytes) -> Option<T> {
    T::decode(Joiner::default().join(frame).ok()??).ok()
}

/// Returns a stream of frames, and the sender that feeds it.
pub fn frame_channel() -> (UnboundedSender<Bytes>, Frames) {
    let (sender, mut receiver) = unbounded_channel();
    let frames = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
    (sender, frames.map(Ok).boxed())
}

async fn dial(node: SocketAddr) -> Checked<Channel> {
    let link = Network::default().link();
    link.dial(node).await.map_err(|error| format!("cannot connect to {node}: {}", error.reason))
}

fn text(status: tonic::Status) -> String {
    status.message().to_owned()
}

/// Sends `first` and then `rest` on a new stream. Returns the node's first answer, or its reason for closing the stream.
pub async fn stream(
    node: SocketAddr,
    method: Method,
    first: Vec<Bytes>,
    rest: Frames,
) -> Checked<Option<Bytes>> {
    let (channel, frames) = (dial(node).await?, outgoing(first, rest, |payload| pb::Frame { payload }));
    let answers = match method {
        Method::Messages => RaftClient::new(channel).messages(frames).await,
        Method::Snapshot => RaftClient::new(channel).snapshot(frames).await,
        Method::Meet => FoundingClient::new(channel).meet(frames).await,
    };
    let mut answers = answers.map_err(text)?.into_inner();
    Ok(answers.message().await.map_err(text)?.map(|frame| frame.payload))
}

/// Like [`stream`], for a stream that ends after `frames`.
pub async fn exchange(node: SocketAddr, method: Method, frames: Vec<Bytes>) -> Checked<Option<Bytes>> {
    stream(node, method, frames, futures_util::stream::empty().boxed()).await
}

/// Opens and closes a stream for Raft messages. Fails if the node rejects `hello`.
pub async fn greet(node: SocketAddr, hello: pb::Hello) -> Checked {
    exchange(node, Method::Messages, vec![hello_frame(&hello)]).await.map(drop)
}

/// Sends a discovery request from the store and the address in `hello`. Returns the node's group, if it has one.
pub async fn discover(node: SocketAddr, hello: pb::Hello) -> Checked<Option<pb::Belongs>> {
    let request = pb::Newcomer { store: hello.store, address: hello.address.clone(), ..Default::default() };
    let frames = vec![hello_frame(&hello), batch(Content::Newcomer(request))];
    let answer = exchange(node, Method::Meet, frames).await?;
    match answer.and_then(decode::<pb::Batch>).and_then(|batch| batch.content) {
        Some(Content::Belongs(belongs)) => Ok(Some(belongs)),
        Some(Content::Newcomer(_)) => Ok(None),
        other => Err(format!("the response to a discovery request is {other:?}")),
    }
}

/// Asks the node to bootstrap without `nodes`. Returns its reason for refusing, or an empty string.
pub async fn exclude(node: SocketAddr, cluster: &str, nodes: Vec<u64>) -> Checked<String> {
    let request = pb::LeaveOut { cluster_id: cluster.to_owned(), nodes };
    let mut client = FoundingClient::new(dial(node).await?);
    Ok(client.begin_without(request).await.map_err(text)?.into_inner().refused)
}

/// Asks the node to finish the upgrade. Returns its reason for refusing, or an empty string.
pub async fn finish_upgrade(node: SocketAddr) -> Checked<String> {
    let mut client = UpgradeClient::new(dial(node).await?);
    Ok(client.finish(FinishRequest::default()).await.map_err(text)?.into_inner().refused)
}

pub async fn status(node: SocketAddr) -> Checked<Status> {
    let mut client = AdminClient::new(dial(node).await?);
    Ok(client.get_status(StatusRequest {}).await.map_err(text)?.into_inner())
}

/// Sends a client request that the node must refuse, and returns the refusal.
pub async fn refusal(node: SocketAddr, operation: request::Operation) -> Checked<kv::Refused> {
    refusal_in("", node, operation).await
}

/// Like [`refusal`], for a client of the cluster with the name `cluster`. Fails if the node rejects that name.
pub async fn refusal_in(
    cluster: &str,
    node: SocketAddr,
    operation: request::Operation,
) -> Checked<kv::Refused> {
    let cluster_id = cluster.to_owned();
    let call = kv::Call {
        hello: Some(kv::ClientHello { format_version: FORMAT_VERSION, cluster_id, ..Default::default() }),
        request: Some(kv::Request {
            id: 1,
            deadline_ms: 1_000,
            operation: Some(operation),
            shard: Some(0),
            ..Default::default()
        }),
    };
    let mut client = KvClient::new(dial(node).await?);
    let reply = client.call(kv::Frame { payload: call.encode_to_vec().into() }).await.map_err(text)?;
    match kv::Reply::decode(reply.into_inner().payload).map(|reply| reply.outcome) {
        Ok(Some(reply::Outcome::Refused(refused))) => Ok(refused),
        other => Err(format!("expected a refusal, found {other:?}")),
    }
}

/// Returns the refusal of a read by a node that is not the leader.
pub async fn referral(node: SocketAddr) -> Checked<kv::Refused> {
    refusal(node, request::Operation::Get(kv::Get { key: "k".into(), stale: false })).await
}
