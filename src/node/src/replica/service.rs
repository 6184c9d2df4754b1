//! The gRPC service for the peers' streams. It puts their messages into the driver's inbox.

use std::collections::BTreeSet;
use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use super::context::Context;
use super::event::Event;
use super::handle::Handle;
use super::membership::core::Admission;
use super::membership::core::inputs::{
    Claim, Contact, DiscoveryHello, DiscoveryRequest, LeaveOut, PeerHello,
};
use super::options::ms;
use super::snapshots::{Receiving, answer_frame, receive};
use crate::replica::machine::AnyMachine;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::caller::Caller;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::hello::{HANDSHAKE_MAX, first_message};
use eraft_env::link::{Channel, Frames, Party, Route};
use eraft_env::{channel_frames, incoming, spawn};
use eraft_proto::raft as pb;
use eraft_proto::raft::founding_server::Founding;
use eraft_proto::raft::raft_server::Raft;
use eraft_raft::{Body, Message};

/// The most answers that wait on a snapshot stream; there are only two.
const ANSWERS_MAX: usize = 2;

/// Receives the peers' streams for one replica.
pub struct RaftService<M = AnyMachine> {
    handle: Handle,
    machine: PhantomData<fn() -> M>,
}

impl<M> Clone for RaftService<M> {
    fn clone(&self) -> Self {
        Self { handle: self.handle.clone(), machine: PhantomData }
    }
}

type Answers = std::pin::Pin<Box<dyn Stream<Item = Result<pb::Frame, Status>> + Send>>;

/// The frames of a peer's stream, whatever brings them.
type Payloads = BoxStream<'static, Result<Bytes, Status>>;

fn payloads(frames: Streaming<pb::Frame>) -> Payloads {
    frames.map(|frame| frame.map(|frame| frame.payload)).boxed()
}

/// Copies each frame of a member's messages. gRPC cuts frames out of a shared buffer, and the log keeps entries for long:
/// without the copy, one entry would keep hundreds of heartbeats in memory.
fn own_payloads(frames: impl Stream<Item = Result<pb::Frame, Status>> + Send + 'static) -> Payloads {
    frames.map(|frame| frame.map(|frame| Bytes::copy_from_slice(&frame.payload))).boxed()
}

#[tonic::async_trait]
impl<M: 'static> Raft for RaftService<M> {
    type MessagesStream = Answers;

    async fn messages(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Answers>, Status> {
        let (handle, caller) = (self.handle.clone(), Caller::of(request.extensions()));
        let frames = own_payloads(request.into_inner());
        let answers = async_stream::stream! {
            // The stream of answers stays empty. Its end tells the peer why the connection was closed.
            match handle.receive_messages(frames, &caller).await {
                Ok(()) => {}
                Err(reason) => yield Err(Status::failed_precondition(reason)),
            }
        };
        Ok(Response::new(Box::pin(answers)))
    }

    type SnapshotStream = Answers;

    async fn snapshot(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Answers>, Status> {
        let (handle, caller) = (self.handle.clone(), Caller::of(request.extensions()));
        let mut frames = payloads(request.into_inner());
        let answers = async_stream::stream! {
            let from = match handle.snapshot_hello(&mut frames, &caller).await {
                Ok(from) => from,
                Err(reason) => {
                    yield Err(Status::failed_precondition(reason));
                    return;
                }
            };
            let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
            let route = handle.context.route(from, Channel::Snapshot);
            let mut outbound = handle.context.surroundings.link.outbound(route.back(), channel_frames(receiver));
            // The snapshot is received in a task of its own: gRPC drops this call when the sender goes away, but the
            // driver waits to hear how the snapshot ended.
            spawn(handle.receive_snapshot(from, frames, answers));
            while let Some(payload) = outbound.next().await {
                yield payload.map(|payload| pb::Frame { payload }).map_err(Status::unavailable);
            }
        };
        Ok(Response::new(Box::pin(answers)))
    }
}

#[tonic::async_trait]
impl<M: 'static> Founding for RaftService<M> {
    async fn begin_without(&self, request: Request<pb::LeaveOut>) -> Result<Response<pb::LeftOut>, Status> {
        let caller = Caller::of(request.extensions());
        let pb::LeaveOut { cluster_id, nodes } = request.into_inner();
        let nodes: BTreeSet<NodeId> = nodes.into_iter().map(NodeId).collect();
        let context = &self.handle.context;
        let left = match &context.identity.cluster_id {
            own if !cluster_id.is_empty() && *own != cluster_id => {
                Err(format!("cluster mismatch: this node belongs to cluster {own:?}"))
            }
            _ => context.membership_state.step(LeaveOut(&nodes)).map_err(|error| error.to_string()),
        };
        let refused = left.err().unwrap_or_default();
        let what = || {
            format!(
                "bootstrap without {}",
                nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
            )
        };
        caller.audit(context.identity.id, what, if refused.is_empty() { "done" } else { &refused });
        Ok(Response::new(pb::LeftOut { refused }))
    }

    type MeetStream = Answers;

    async fn meet(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Answers>, Status> {
        let (context, caller) = (self.handle.context.clone(), Caller::of(request.extensions()));
        let frames = payloads(request.into_inner());
        let answers = async_stream::stream! {
            match context.meet(frames, &caller).await {
                Ok(mut answers) => while let Some(payload) = answers.next().await {
                    yield payload.map(|payload| pb::Frame { payload }).map_err(Status::unavailable);
                },
                Err(reason) => yield Err(Status::failed_precondition(reason)),
            }
        };
        Ok(Response::new(Box::pin(answers)))
    }
}

impl<M> Handle<M> {
    /// The gRPC service for the peers.
    pub fn raft_service(&self) -> RaftService<M> {
        RaftService { handle: self.erased(), machine: PhantomData }
    }
}

impl Handle {
    /// Receives a peer's messages until its stream ends. An error is the reason for rejecting the peer.
    pub(crate) async fn receive_messages(&self, mut frames: Payloads, caller: &Caller) -> Result<(), String> {
        let mut hello = hello(&mut frames).await?;
        let membership_state = &self.context.membership_state;
        membership_state.step(Contact(&hello));
        let sender = self.context.identity.service.node_name(NodeId(hello.from));
        if caller.check_node(&sender).is_ok() {
            self.wake_if_fenced(self.context.decide(Claim(&hello)).await);
        }
        self.context.check_caller(caller, &hello)?;
        let mut is_heard = self.admit(&hello).await?;
        let store = StoreId(hello.store);
        let from = NodeId(hello.from);
        self.events.send(Event::PeerOpened { from }).await.map_err(|_| "the node is stopping")?;
        let mut frames = self.context.inbound(from, Channel::Peer, frames);
        let mut joiner = Joiner::default();
        let mut close_notice = CloseNotice { events: &self.events, from, has_led: false };
        let clock = &self.context.surroundings.clock;
        let mut last_event = clock.now();
        while let Some(frame) = frames.next().await {
            let now = clock.now();
            let Some(batch) = joiner.join(frame?)? else {
                if is_heard && now.since(last_event) >= ms(self.context.options.heartbeat_ms) {
                    last_event = now;
                    self.events
                        .send(Event::BatchArriving { from })
                        .await
                        .map_err(|_| "the node is stopping")?;
                }
                continue;
            };
            last_event = now;
            // Check the sender again if this node had no group when the stream began, or if the sender has been removed
            // or this node fenced since. The error tells the sender.
            if !is_heard || membership_state.has_lost(from) || membership_state.fenced_by().is_some() {
                is_heard = self.admit(&hello).await?;
            }
            if !is_heard {
                continue;
            }
            self.context.condition.traffic().entry(from).or_default().received_bytes += batch.len() as u64;
            let batch = pb::Batch::decode(batch).map_err(|error| error.to_string())?;
            let Some(pb::batch::Content::Messages(batch)) = batch.content else {
                return Err("protocol error: expected Raft messages".to_owned());
            };
            if let Some(timing) = batch.timing {
                self.context.condition.round_trips.received(from, timing, clock);
            }
            let messages = batch.messages.into_iter().map(Message::try_from).collect::<Result<Vec<_>, _>>();
            let messages = messages.map_err(|error| error.to_string())?;
            close_notice.note(&messages);
            let condition = batch.condition.unwrap_or_default();
            if condition.held_version > hello.held_version {
                hello.held_version = condition.held_version;
                self.admit(&hello).await?;
            }
            // Waiting here is the back-pressure, because the stream is not read meanwhile.
            let event = Event::Messages { from, store, condition, messages };
            self.events.send(event).await.map_err(|_| "the node is stopping")?;
        }
        Ok(())
    }
}

impl Handle {
    /// Returns whether the sender of `hello` is admitted, which it cannot be while this node has no group. An error is the reason for
    /// rejecting it. Identities that only the peer knows reach the driver before the peer's messages or snapshot do.
    async fn admit(&self, hello: &pb::Hello) -> Result<bool, String> {
        let news = match self.context.decide(PeerHello(hello)).await {
            Admission::Admit { news } => news,
            Admission::Wait => return Ok(false),
            Admission::Reject(rejection) => return Err(rejection.to_string()),
        };
        if let Some(news) = news {
            self.events.send(Event::Identities(news)).await.map_err(|_| "the node is stopping")?;
        }
        Ok(true)
    }

    async fn snapshot_hello(&self, frames: &mut Payloads, caller: &Caller) -> Result<NodeId, String> {
        let hello = first_message(frames, HANDSHAKE_MAX).await?;
        let content = pb::SnapshotFrame::decode(hello).map_err(|error| error.to_string())?.content;
        let Some(pb::snapshot_frame::Content::Hello(hello)) = content else {
            return Err("protocol error: the stream did not start with a Hello message".to_owned());
        };
        self.context.check_caller(caller, &hello)?;
        let is_admitted = self.admit(&hello).await?;
        is_admitted
            .then_some(NodeId(hello.from))
            .ok_or_else(|| "this node does not belong to a group yet".to_owned())
    }

    async fn receive_snapshot(self, from: NodeId, frames: Payloads, answers: mpsc::Sender<Bytes>) {
        let context = &*self.context;
        let frames = context.inbound(from, Channel::Snapshot, frames);
        let receiving = Receiving { from, frames, answers: &answers, context };
        let result = receive(receiving, &self.events).await;
        if let Err(reason) = &result {
            tracing::debug!(target: "eraft::replica::service", %from, reason, "snapshot not installed");
        }
        let installed = result.is_ok();
        let result = pb::SnapshotResult { installed, reason: result.err().unwrap_or_default() };
        // If the sender is gone, it will learn the result from this node's answers to its appends.
        let _ = answers.send(answer_frame(pb::snapshot_answer::Content::Result(result))).await;
    }
}

impl Context {
    fn route(&self, from: NodeId, channel: Channel) -> Route {
        Route { from: Party::Node(from), to: Party::Node(self.identity.id), channel }
    }

    /// Answers a node that looks for its group.
    async fn meet(&self, mut frames: Payloads, caller: &Caller) -> Result<Frames, String> {
        let hello = hello(&mut frames).await?;
        self.check_caller(caller, &hello)?;
        let from =
            self.membership_state.step(DiscoveryHello(&hello)).map_err(|rejection| rejection.to_string())?;
        let mut frames = self.inbound(from, Channel::Peer, frames);
        let mut joiner = Joiner::default();
        let question = loop {
            let frame = frames
                .next()
                .await
                .ok_or("protocol error: the stream ended before the discovery request")??;
            if let Some(question) = joiner.join(frame)? {
                break pb::Batch::decode(question).map_err(|error| error.to_string())?;
            }
        };
        let Some(pb::batch::Content::Newcomer(question)) = question.content else {
            return Err("protocol error: expected a discovery request".to_owned());
        };
        let address = question.address.clone();
        let request = DiscoveryRequest {
            from,
            question: &question.into(),
            address: &address,
            now: self.surroundings.clock.now(),
        };
        let answer = self.membership_state.step(request).ok_or("this node is about to join a group")?;
        let mut answer = pb::Batch::from(&answer);
        if let Some(pb::batch::Content::Belongs(belongs)) = &mut answer.content {
            belongs.identities = Some(self.membership_state.stored_identities());
        }
        let answer = Splitter::default().split(&answer).into_iter().map(Ok);
        let route = self.route(from, Channel::Peer);
        Ok(self.surroundings.link.outbound(route.back(), futures_util::stream::iter(answer).boxed()))
    }

    /// Returns an error if the certificate of `caller` is not that of the node that says `hello`.
    fn check_caller(&self, caller: &Caller, hello: &pb::Hello) -> Result<(), String> {
        let from = self.identity.check_group(hello)?;
        caller.check_node(&self.identity.service.node_name(from))
    }

    fn inbound(&self, from: NodeId, channel: Channel, frames: Payloads) -> Frames {
        let route = self.route(from, channel);
        self.surroundings.link.inbound(route, incoming(frames, |frame| frame))
    }
}

/// Tells the driver when a leader's stream ends. This happens on drop, because gRPC cancels the call when its
/// connection breaks.
struct CloseNotice<'a> {
    events: &'a mpsc::Sender<Event>,
    from: NodeId,
    /// Whether the stream has carried a message that only leaders send.
    has_led: bool,
}

impl CloseNotice<'_> {
    fn note(&mut self, messages: &[Message]) {
        let leads = |message: &Message| matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. });
        self.has_led = self.has_led || messages.iter().any(leads);
    }
}

impl Drop for CloseNotice<'_> {
    fn drop(&mut self) {
        if self.has_led {
            // If the inbox is full, the election timeout detects the failure.
            let _ = self.events.try_send(Event::LeaderStreamClosed { from: self.from });
        }
    }
}

/// The hello that a stream of batches begins with.
async fn hello(frames: &mut Payloads) -> Result<pb::Hello, String> {
    match pb::Batch::decode(first_message(frames, HANDSHAKE_MAX).await?)
        .map_err(|error| error.to_string())?
        .content
    {
        Some(pb::batch::Content::Hello(hello)) => Ok(hello),
        _ => Err("protocol error: the stream did not start with a Hello message".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// With TLS the log of a quiet follower held all heartbeats that had come between its entries.
    #[test]
    fn what_the_log_keeps_of_a_message_holds_no_others() {
        let buffer = Bytes::from(vec![7; 8 << 10]);
        let frame = pb::Frame { payload: buffer.slice(..100) };
        let kept = own_payloads(futures_util::stream::iter([Ok(frame)])).next().now_or_never();
        let kept = kept.flatten().expect("it is there").expect("it is a frame");
        assert!(kept == buffer[..100] && buffer.is_unique());
    }
}
