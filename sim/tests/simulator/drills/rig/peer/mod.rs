//! A scripted peer, which stands in for a node: it responds as its drill says, and records what it receives.
//!
//! Its Raft messages travel over gRPC by default. For a drill that predicts delays exactly, they can bypass gRPC: see
//! [`Network::attach`](super::Network::attach) and [`Peer::set_stream`].

mod script;
mod server;
mod snapshot;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::types::Term;
use eraft_env::frames::Splitter;
use eraft_env::spawn;
use eraft_env::timers::Clock;
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_raft::{Body, Message};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::UnboundedSender;

use super::rpc::{self, Method};
pub use script::{Behavior, Conduct, Discovery, Received, Script, rejection_of};
pub use snapshot::Outgoing;

/// The way from a peer to the node.
#[derive(Default)]
struct Outlet {
    /// The address at which the peer opens a stream whenever it has none.
    node: Option<SocketAddr>,
    stream: Option<UnboundedSender<Bytes>>,
}

/// Clones refer to the same peer.
#[derive(Clone, Default)]
pub struct Peer {
    /// The clock of the times that the peer records.
    clock: Clock,
    script: Arc<Mutex<Script>>,
    outlet: Arc<Mutex<Outlet>>,
}

impl Peer {
    pub fn new(clock: Clock) -> Self {
        Self { clock, ..Self::default() }
    }

    /// Starts a silent peer on the current machine, which listens on `address` and sends to `node`.
    pub fn start(address: SocketAddr, hello: pb::Hello, node: SocketAddr) -> Self {
        let peer = Self::default();
        peer.script().hello = hello;
        peer.set_conduct(Conduct::Silent);
        peer.reconnect(node);
        spawn(peer.clone().serve(address));
        peer
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }

    pub fn hello(&self) -> pb::Hello {
        self.script().hello.clone()
    }

    pub fn set_conduct(&self, conduct: Conduct) {
        self.script().set_conduct(conduct);
    }

    pub fn set_rejection(&self, rejection: Option<&str>) {
        self.script().rejection = rejection.map(str::to_owned);
    }

    /// The Raft messages that the peer has received.
    pub fn bodies(&self) -> Vec<Body> {
        self.script().received.iter().flat_map(|batch| batch.bodies.clone()).collect()
    }

    /// Closes the peer's stream. Its next message opens a new one to `node`, with the current hello.
    pub fn reconnect(&self, node: SocketAddr) {
        *self.outlet.lock() = Outlet { node: Some(node), stream: None };
    }

    /// Makes the peer send on a stream that the drill has opened, and never open one itself.
    pub fn set_stream(&self, stream: UnboundedSender<Bytes>) {
        *self.outlet.lock() = Outlet { node: None, stream: Some(stream) };
    }

    /// Sends one batch of Raft messages to the node.
    pub fn send(&self, term: Term, bodies: Vec<Body>) {
        let messages: Vec<Message> = bodies.into_iter().map(|body| Message { term, body }).collect();
        self.send_batch(&messages, None);
    }

    /// Sends a batch without messages, which carries the peer's condition and `timing`.
    pub fn report(&self, timing: Option<pb::Timing>) {
        self.send_batch(&[], timing);
    }

    fn send_batch(&self, messages: &[Message], timing: Option<pb::Timing>) {
        let Some(stream) = self.stream() else { return };
        let messages = messages.iter().map(Into::into).collect();
        let condition = Some(self.script().condition.clone());
        let content = Content::Messages(pb::Messages { messages, condition, timing });
        for frame in Splitter::default().split(&pb::Batch { content: Some(content) }) {
            let _ = stream.send(frame);
        }
    }

    /// Returns the peer's stream to the node, and opens it if necessary.
    fn stream(&self) -> Option<UnboundedSender<Bytes>> {
        let mut outlet = self.outlet.lock();
        let is_closed = outlet.stream.as_ref().is_none_or(UnboundedSender::is_closed);
        if let Some(node) = outlet.node.filter(|_| is_closed) {
            let (stream, frames) = rpc::frame_channel();
            outlet.stream = Some(stream);
            let hello = vec![rpc::hello_frame(&self.hello())];
            let peer = self.clone();
            spawn(async move {
                let ended = rpc::stream(node, Method::Messages, hello, frames).await;
                peer.script().closed_with = ended.err();
            });
        }
        outlet.stream.clone()
    }

    /// Records that the node is opening a stream for Raft messages.
    pub(super) fn record_dial(&self) {
        self.script().dials.push(self.clock.now().0);
    }

    /// Records a batch from the node, and replies as the script says. A malformed batch counts as lost.
    pub(super) fn receive(&self, batch: pb::Messages) {
        let messages: Result<Vec<Message>, _> = batch.messages.into_iter().map(Message::try_from).collect();
        let Ok(messages) = messages else { return };
        let mut script = self.script();
        let replies: Vec<Message> = messages.iter().filter_map(|request| script.reply(request)).collect();
        script.node_condition = batch.condition.unwrap_or_default();
        let bodies = messages.into_iter().map(|message| message.body).collect();
        script.received.push(Received { at: self.clock.now().0, bodies, timing: batch.timing });
        drop(script);
        if !replies.is_empty() {
            self.send_batch(&replies, None);
        }
    }
}
