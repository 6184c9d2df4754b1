//! A scripted client, which sends single requests on a stream and never retries them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use eraft_env::caller::Caller;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::trace::TraceContext;
use eraft_node::replica::FORMAT_VERSION;
use eraft_proto::kv::kv_server::Kv as _;
use eraft_proto::kv::{self, RefusedReason, reply, request};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::UnboundedSender;

use super::Node;
use super::node::streaming;
use crate::drills::rig::{Pending, settle};

/// The outcome of a request, without its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Refused(RefusedReason),
    Unknown,
}

pub fn outcome_of(reply: &kv::Reply) -> Option<Outcome> {
    Some(match reply.outcome.as_ref()? {
        reply::Outcome::Done(_) => Outcome::Done,
        reply::Outcome::Refused(refused) => Outcome::Refused(refused.reason()),
        reply::Outcome::Unknown(_) => Outcome::Unknown,
    })
}

/// A valid first message of a client.
pub fn hello() -> kv::ClientHello {
    kv::ClientHello { format_version: FORMAT_VERSION, ..Default::default() }
}

/// A linearizable or stale get.
pub fn get(stale: bool) -> request::Operation {
    request::Operation::Get(kv::Get { key: "1".into(), stale })
}

/// One client stream. Dropping the client closes it.
pub struct Client {
    frames: UnboundedSender<Bytes>,
    replies: Arc<Mutex<BTreeMap<u64, kv::Reply>>>,
    requests: AtomicU64,
    /// The status with which the node has closed the stream.
    pub end: Pending<tonic::Code>,
}

impl Node {
    pub fn client(&self) -> Client {
        self.client_as(None, &hello())
    }

    /// Opens a stream of `caller`, who is trusted if `None`.
    pub fn client_as(&self, caller: Option<Caller>, hello: &kv::ClientHello) -> Client {
        let (request, frames) = streaming(|payload| kv::Frame { payload }, caller);
        let (service, replies) = (self.service.clone(), Arc::<Mutex<BTreeMap<u64, kv::Reply>>>::default());
        let received = replies.clone();
        let receiving = async move {
            let (mut frames, mut joiner) = (service.session(request).await?.into_inner(), Joiner::default());
            while let Some(frame) = frames.next().await {
                let reply = joiner.join(frame?.payload).ok().flatten();
                let reply = reply.and_then(|reply| kv::Reply::decode(reply).ok());
                received.lock().extend(reply.map(|reply| (reply.id, reply)));
            }
            Ok::<(), tonic::Status>(())
        };
        let end = Pending::start(async move {
            receiving.await.map_or_else(|status| status.code(), |()| tonic::Code::Ok)
        });
        let client = Client { frames, replies, requests: AtomicU64::new(0), end };
        client.send_frames(Splitter::default().split(hello));
        client
    }
}

impl Client {
    pub fn send_frames(&self, frames: impl IntoIterator<Item = Bytes>) {
        frames.into_iter().for_each(|frame| drop(self.frames.send(frame)));
    }

    /// Returns a request with a new ID.
    pub fn request(&self, operation: request::Operation) -> kv::Request {
        let id = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        kv::Request { id, deadline_ms: 60_000, operation: Some(operation), ..Default::default() }
    }

    /// Sends `request`, and returns its ID.
    pub fn send_request(&self, mut request: kv::Request, trace: Option<TraceContext>) -> u64 {
        let id = request.id;
        trace.into_iter().for_each(|trace| trace.attach(&mut request));
        self.send_frames(Splitter::default().split(&request));
        id
    }

    pub fn send(&self, operation: request::Operation) -> u64 {
        self.send_request(self.request(operation), None)
    }

    /// The outcome of the request `id`, if the node has replied.
    pub fn outcome(&self, id: u64) -> Option<Outcome> {
        self.replies.lock().get(&id).and_then(outcome_of)
    }

    /// The reply to the request `id`, if it is a refusal.
    pub fn refusal(&self, id: u64) -> Option<kv::Refused> {
        match self.replies.lock().get(&id)?.outcome.clone()? {
            reply::Outcome::Refused(refused) => Some(refused),
            _ => None,
        }
    }

    /// Sends a request, and returns its outcome if the node replies without waiting for a timer.
    pub async fn call(&self, operation: request::Operation) -> Option<Outcome> {
        let id = self.send(operation);
        settle().await;
        self.outcome(id)
    }
}
