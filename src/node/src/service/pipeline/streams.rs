//! Takes requests from clients over gRPC and sends the replies.
//!
//! - A client stream is pipelined: replies are sent in completion order and matched by ID. At most
//!   [`REQUESTS_PER_STREAM_MAX`] requests are in flight, and further ones wait in the stream.
//! - A node serves a bounded number of streams, and rejects further ones without reading from them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Response, Status, Streaming};

use super::answered::{Answered, REQUESTS_PER_STREAM_MAX};
use super::flow::Work;
use super::replies::refusal;
use super::requests::{Pipeline, Services};
use crate::replica::FORMAT_VERSION;
use crate::service::admission::unsent::NO_ROOM;
use eraft_base::types::NodeId;
use eraft_env::caller::Caller;
use eraft_env::frames::{FRAME_PAYLOAD_BYTES_MAX, Joiner, Splitter};
use eraft_env::hello::{HANDSHAKE_MAX, first_message};
use eraft_env::incoming;
use eraft_env::link::{Channel, Frames, Party, Route};
use eraft_env::trace::{TraceContext, TraceParent};
use eraft_proto::fencing::{check_cluster_name, cluster_mismatch};
use eraft_proto::kv as pb;
use eraft_proto::kv::kv_server::Kv;
use eraft_proto::kv::{RefusedReason, reply};

/// The frames that a node sends on a client stream.
pub(crate) type Replies = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

impl<S: Services> Pipeline<S> {
    /// Reads and checks the first message of a stream.
    async fn hello(&self, requests: &mut (impl Requests + Unpin)) -> Result<Greeted, String> {
        let hello = first_message(requests, HANDSHAKE_MAX).await?;
        self.check(&pb::ClientHello::decode(hello).map_err(|error| error.to_string())?)
    }

    /// Returns the sender of `hello`, or why this node does not talk to it.
    fn check(&self, hello: &pb::ClientHello) -> Result<Greeted, String> {
        if hello.format_version != FORMAT_VERSION {
            return Err(format!(
                "message format version mismatch: got {}, but this node uses {FORMAT_VERSION}",
                hello.format_version
            ));
        }
        self.check_cluster(&hello.cluster_id)?;
        let own = self.cluster_id();
        if hello.cluster != 0 && own != 0 && hello.cluster != own {
            return Err(cluster_mismatch(own, hello.cluster));
        }
        let party = match hello.node {
            0 => Party::Client(hello.party),
            node => Party::Node(NodeId(node)),
        };
        let unverified = (own == 0 || hello.cluster == 0).then(|| self.permanent_cluster_id());
        Ok(Greeted { party, forwards: hello.forwards, unverified })
    }

    /// The ID of this node's cluster, or 0 if it has none yet.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.handle.identities().of_cluster().id
    }

    /// The cluster ID that clients may pin, or 0 if it can still change.
    pub(crate) fn permanent_cluster_id(&self) -> u64 {
        if self.handle.has_had_leader() && !self.handle.has_bootstrapped_by_mistake() {
            self.cluster_id()
        } else {
            0
        }
    }

    /// Returns an error if a request is for another cluster. `cluster_id` is the cluster's name or its ID.
    pub(crate) fn check_cluster(&self, cluster_id: &str) -> Result<(), String> {
        check_cluster_name(cluster_id, &self.identity.cluster_id, self.handle.identities().of_cluster())
    }

    /// Prepares `reply` for a client on the network: names the cluster if the hello could not be verified, and rejects a read
    /// whose result does not fit into the memory for unsent responses.
    fn finish(&self, reply: &mut pb::Reply, unverified: &mut Option<u64>) {
        use pb::done::Result::{Events, Get, Read, Scan};
        if let Some(reply::Outcome::Done(pb::Done {
            result: Some(Get(_) | Scan(_) | Read(_) | Events(_)),
            ..
        })) = reply.outcome
            && !self.unsent.make_room(reply.encoded_len())
        {
            *reply = refusal(reply.id, RefusedReason::RefusedOverloaded, NO_ROOM);
        }
        if let Some(cluster) = unverified {
            if *cluster == 0 {
                *cluster = self.permanent_cluster_id();
            }
            reply.cluster = *cluster;
        }
    }
}

/// The sender of a hello that this node has accepted.
struct Greeted {
    party: Party,
    forwards: bool,
    /// The ID of this node's cluster so far, unless both sides knew theirs. The client then has to check the replies.
    unverified: Option<u64>,
}

/// The trace that the caller has begun, as the metadata of its call says.
fn trace_of<T>(request: &Request<T>) -> Option<TraceContext> {
    TraceParent::parse(request.metadata().get("traceparent")?.to_str().ok()?).map(TraceContext::Parent)
}

/// The frames of a caller on a client stream.
pub(crate) trait Requests: Stream<Item = Result<Bytes, Status>> + Send + 'static {}

impl<T: Stream<Item = Result<Bytes, Status>> + Send + 'static> Requests for T {}

impl<S: Services> Pipeline<S> {
    /// Serves a client stream. Refuses it if there are too many.
    #[allow(clippy::result_large_err, reason = "tonic's type")]
    pub(crate) fn converse(
        &self,
        mut requests: impl Requests + Unpin,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Result<Replies, Status> {
        let Ok(one) = self.streams.clone().try_acquire_owned() else {
            let most = self.handle.options().client_streams_max;
            let reason = format!("{} has reached its limit of {most} client streams", self.identity.id);
            return Err(Status::resource_exhausted(reason));
        };
        let service = Arc::new(self.clone());
        let replies = async move {
            let Greeted { party, forwards, unverified } = match service.hello(&mut requests).await {
                Ok(hello) => hello,
                // Only this case has this status. It tells the client that nothing on the stream was taken.
                Err(reason) => {
                    let refused = Err::<Bytes, _>(Status::failed_precondition(reason));
                    return futures_util::stream::iter([refused]).boxed();
                }
            };
            let route = Route { from: party, to: Party::Node(service.identity.id), channel: Channel::Client };
            let link = service.surroundings.link.clone();
            let answered = Arc::new(Answered::new(service.reply_bytes.clone()));
            let conversation = Conversation {
                frames: link.inbound(route, incoming(requests, |frame| frame)),
                is_open: true,
                joiner: Joiner::default(),
                caller: caller.forwarding(forwards),
                trace,
                unverified,
                service,
                under_way: 0,
                work: FuturesUnordered::new(),
                answered,
                splitter: Splitter::default(),
                reply: Vec::new().into_iter(),
                _one: one,
            };
            let replies = link.outbound(route.back(), conversation.boxed());
            replies.map(|frame| frame.map_err(Status::unavailable)).boxed()
        };
        Ok(futures_util::stream::once(replies).flatten().boxed())
    }
}

/// A client stream behind its first message: takes the frames of requests, and gives those of replies.
struct Conversation<S> {
    frames: Frames,
    /// Whether further frames may come.
    is_open: bool,
    joiner: Joiner,
    caller: Caller,
    trace: Option<TraceContext>,
    /// See [`Greeted`].
    unverified: Option<u64>,
    service: Arc<Pipeline<S>>,
    /// The number of requests that have no reply yet.
    under_way: usize,
    /// What is to be done for some of them.
    work: FuturesUnordered<Work>,
    answered: Arc<Answered>,
    splitter: Splitter,
    /// The frames of a reply that have not left yet.
    reply: std::vec::IntoIter<Bytes>,
    _one: OwnedSemaphorePermit,
}

/// The size of a reply's frames. Small ones show a shard's new owner that its chunk is crossing a slow link.
fn frame_bytes(reply: &pb::Reply) -> usize {
    match &reply.outcome {
        Some(reply::Outcome::Done(pb::Done { result: Some(pb::done::Result::Pulled(_)), .. })) => 16 << 10,
        _ => FRAME_PAYLOAD_BYTES_MAX,
    }
}

impl<S: Services> Conversation<S> {
    /// Takes a frame, and begins to execute the request that it completes.
    fn take(&mut self, frame: Bytes) -> Result<(), String> {
        if let Some(message) = self.joiner.join(frame)? {
            self.under_way += 1;
            let Self { service, caller, trace, answered, work, .. } = self;
            work.extend(service.begin_encoded(message, caller, *trace, answered));
        }
        Ok(())
    }
}

impl<S> Drop for Conversation<S> {
    fn drop(&mut self) {
        self.answered.close();
    }
}

impl<S: Services> Stream for Conversation<S> {
    type Item = Result<Bytes, String>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(frame) = this.reply.next() {
                return Poll::Ready(Some(Ok(frame)));
            }
            // Each piece of work ends with a reply.
            while !this.work.is_empty() && this.work.poll_next_unpin(context).is_ready() {}
            if let Poll::Ready((begun, mut reply)) = this.answered.poll_next(context) {
                this.under_way -= 1;
                // An application's process can outlive its node. The client must reconnect to reach a restarted one.
                #[cfg(not(madsim))]
                if this.service.handle.has_stopped() {
                    this.is_open = false;
                }
                this.service.finish(&mut reply, &mut this.unverified);
                this.service.end(begun, &mut reply);
                this.reply = this.splitter.split_at(&reply, frame_bytes(&reply)).into_iter();
                continue;
            }
            if !this.is_open {
                return if this.under_way == 0 { Poll::Ready(None) } else { Poll::Pending };
            }
            if this.under_way == REQUESTS_PER_STREAM_MAX {
                return Poll::Pending;
            }
            match this.frames.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(frame))) => this.is_open = this.take(frame).is_ok(),
                Poll::Ready(_) => this.is_open = false,
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

#[tonic::async_trait]
impl<S: Services> Kv for Pipeline<S> {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<pb::Frame, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (caller, trace) = (Caller::of(request.extensions()), trace_of(&request));
        let requests = request.into_inner().map(|frame| frame.map(|frame| frame.payload));
        let replies = self.converse(requests, caller, trace)?;
        Ok(Response::new(Box::pin(replies.map(|frame| frame.map(|payload| pb::Frame { payload })))))
    }

    async fn call(&self, request: Request<pb::Frame>) -> Result<Response<pb::Frame>, Status> {
        let (caller, trace) = (Caller::of(request.extensions()), trace_of(&request));
        let payload = request.into_inner().payload;
        let call = pb::Call::decode(payload.clone())
            .map_err(|error| Status::invalid_argument(format!("cannot decode the request: {error}")))?;
        let Greeted { party, forwards, mut unverified } =
            self.check(&call.hello.unwrap_or_default()).map_err(Status::failed_precondition)?;
        let caller = caller.forwarding(forwards);
        let Some(request) = call.request else {
            return Err(Status::invalid_argument("the call contains no request"));
        };
        // For the link hook, a call is a stream of one message each way.
        let route = Route { from: party, to: Party::Node(self.identity.id), channel: Channel::Client };
        let link = &self.surroundings.link;
        let one = |payload| futures_util::stream::iter([Ok(payload)]).boxed();
        let lost = || Err("the request was dropped".to_owned());
        link.inbound(route, one(payload)).next().await.unwrap_or_else(lost).map_err(Status::unavailable)?;
        let mut reply = Arc::new(self.clone()).answer(request, &caller, trace).await;
        self.finish(&mut reply, &mut unverified);
        let reply = reply.encode_to_vec().into();
        let reply = link.outbound(route.back(), one(reply)).next().await.unwrap_or_else(lost);
        Ok(Response::new(pb::Frame { payload: reply.map_err(Status::unavailable)? }))
    }
}
