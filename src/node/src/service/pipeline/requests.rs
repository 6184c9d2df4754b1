//! The parts of a request's path that are the same for all state machines: its admission, its measurement and its reply.
//! `machines/stages.rs` has the whole path.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::Semaphore;

use super::answered::{Answered, Begun, Responder, Watched};
use super::erased::AnyServed;
use super::flow::{Call, Flow, Work};
use super::in_flight::InFlight;
use super::replies::{refusal, refusal_of};
use super::route::check_route;
use super::stamps::Stamps;
use super::{audit, load, measured};
use crate::observe::{Measured, NoObserver, Observer};
use crate::replica::{Handle, Identity};
use crate::service::admission::unsent::Unsent;
use crate::service::admission::{access, limited};
use crate::service::{RateLimiter, Refusal};
use eraft_base::errors::ErrorCode;
use eraft_base::types::{NodeId, ShardId};
use eraft_client::Epochs;
use eraft_env::Env;
use eraft_env::caller::{Caller, Role};
use eraft_env::spans::{self, ActiveSpan, SpanKind};
use eraft_env::trace::{CommandId, SlowRequest, Stages, TraceContext};
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, reply, request};

/// The longest deadline that a request may ask for.
pub const DEADLINE_MS_MAX: u64 = 60_000;

/// The state machines' services, which execute the requests.
pub(crate) trait Services: Clone + Send + Sync + 'static {
    /// Starts executing a request of `caller`. The reply is delivered to `answered`. If work is returned, it must be run for the
    /// reply to arrive.
    fn serve(
        pipeline: &Arc<Pipeline<Self>>,
        request: pb::Request,
        caller: &Caller,
        answered: &Arc<Answered>,
    ) -> Option<Work>;

    /// Sees or amends each reply before it is measured and sent.
    fn finish(pipeline: &Pipeline<Self>, begun: &Begun, reply: &mut pb::Reply);
}

/// Serves the clients of one replica.
#[derive(Clone)]
pub(crate) struct Pipeline<S> {
    pub(crate) services: S,
    pub(crate) machine: AnyServed,
    pub(crate) handle: Handle,
    pub(crate) identity: Arc<Identity>,
    pub(crate) surroundings: Env,
    pub(crate) in_flight: InFlight,
    pub(crate) stamps: Stamps,
    pub(crate) streams: Arc<Semaphore>,
    /// The total size of the replies queued for all streams, in bytes.
    pub(crate) reply_bytes: Arc<AtomicUsize>,
    /// The same for the replies to single calls, which include the requests of the node's own gateway.
    call_bytes: Arc<AtomicUsize>,
    /// The replies that have left those queues and wait in a connection.
    pub(crate) unsent: Arc<Unsent>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) epochs: Arc<Epochs>,
    pub(crate) rate_limiter: Option<Arc<RateLimiter>>,
}

impl<S: Services> Pipeline<S> {
    /// A pipeline for `handle`, whose replica runs `machine`.
    pub(crate) fn new(
        services: S,
        machine: AnyServed,
        handle: Handle,
        identity: Identity,
        surroundings: Env,
    ) -> Self {
        Self {
            services,
            machine,
            streams: Arc::new(Semaphore::new(handle.options().client_streams_max)),
            handle,
            identity: identity.into(),
            unsent: Unsent::new(surroundings.clock.clone()),
            surroundings,
            in_flight: InFlight::default(),
            stamps: Stamps::default(),
            reply_bytes: Arc::default(),
            call_bytes: Arc::default(),
            observer: Arc::new(NoObserver),
            epochs: Arc::default(),
            rate_limiter: None,
        }
    }

    /// Like [`Services::serve`], for an encoded request. `trace` is used if the request has no trace context of its own.
    pub(crate) fn begin_encoded(
        self: &Arc<Self>,
        bytes: Bytes,
        caller: &Caller,
        trace: Option<TraceContext>,
        answered: &Arc<Answered>,
    ) -> Option<Work> {
        match pb::Request::decode(bytes) {
            Ok(request) => S::serve(self, with_default_trace(request, trace), caller, answered),
            Err(error) => {
                let reply = refusal(0, RefusedReason::RefusedMalformed, error.to_string());
                answered.add(Begun::default(), reply);
                None
            }
        }
    }

    /// Executes a request of `caller` and returns the reply.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        request: pb::Request,
        caller: &Caller,
        trace: Option<TraceContext>,
    ) -> pb::Reply {
        let answered = Arc::new(Answered::of_call(self.call_bytes.clone()));
        if let Some(work) = S::serve(self, with_default_trace(request, trace), caller, &answered) {
            work.await;
        }
        let (begun, mut reply) = std::future::poll_fn(|context| answered.poll_next(context)).await;
        self.end(begun, &mut reply);
        reply
    }

    /// Starts to measure a request, and returns the handle for its reply. Only a request that `is_admitted` gets a span.
    pub(crate) fn responder_for(
        &self,
        request: &pb::Request,
        caller: &Caller,
        is_admitted: bool,
        answered: &Arc<Answered>,
    ) -> Responder {
        let operation = measured::operation(request.operation.as_ref());
        let trace = TraceContext::of(request);
        let span = is_admitted.then(|| self.start_span(request, operation, caller, trace)).flatten();
        let trace = span.as_ref().map(|active| active.span.context.into()).or(trace);
        let slow_after = self.observer.slow_after();
        let is_timed = self.observer.wants_times() || slow_after.is_some();
        let watched = |after| Watched {
            after,
            stages: Stages::default(),
            command: match &request.operation {
                Some(request::Operation::Execute(execute)) => Some(CommandId::of(execute)),
                _ => None,
            },
            trace: trace.map(TraceContext::trace),
        };
        let is_load =
            request.operation.as_ref().is_some_and(|asked| load::counts(asked, self.handle.mutants()));
        let begun = Begun {
            id: request.id,
            operation,
            shard: request.shard.map(ShardId),
            load: request.shard.filter(|_| is_load).map(ShardId),
            at: is_timed.then(|| self.surroundings.clock.now()),
            placement: audit::placement(request)
                .map(|what| audit::UnderWay::new(self.identity.id, caller, what).into()),
            deletion: audit::DeletionScan::of(request, caller),
            watched: slow_after.map(watched),
            span,
            parent: trace.and_then(TraceContext::parent).filter(|parent| parent.is_sampled),
            caller_version: None,
            receipt: self.surroundings.buggify.receipt(request),
        };
        Responder::new(begun, answered.clone())
    }

    /// Starts the span of a request, if this node exports spans and the request is sampled.
    fn start_span(
        &self,
        request: &pb::Request,
        operation: &'static str,
        caller: &Caller,
        trace: Option<TraceContext>,
    ) -> Option<Box<ActiveSpan>> {
        use request::Operation::{Execute, Get, Query, Read, Scan};
        let tracer = spans::tracer()?;
        // Background requests start no traces. A forwarded request without a parent was not sampled by its gateway.
        let may_start_trace =
            !caller.forwards() && matches!(request.operation, Some(Execute(_) | Get(_) | Scan(_) | Read(_)));
        if !may_start_trace && trace.and_then(TraceContext::parent).is_none() {
            return None;
        }
        let mut active =
            ActiveSpan::start(tracer, SpanKind::Replica, operation, trace, &self.surroundings.clock)?;
        active.span.shard = request.shard;
        active.is_read = matches!(request.operation, Some(Get(_) | Scan(_) | Read(_) | Query(_)));
        Some(active)
    }

    /// Reports the `reply` to the audit log and the observer, and adds the addresses that the client may need.
    pub(crate) fn end(&self, begun: Begun, reply: &mut pb::Reply) {
        S::finish(self, &begun, reply);
        let Begun { operation, load, placement, deletion, at, watched, span, .. } = begun;
        if let Some(mut active) = span {
            active.span.code = Some(measured::code(reply));
            active.span.is_error = measured::is_failure(reply);
        }
        if let Some(placement) = placement {
            placement.ended(audit::outcome(reply));
        }
        if let Some(deletion) = deletion {
            deletion.answered(self.identity.id, reply);
        }
        self.refer(reply);
        if let Some(shard) = load.filter(|_| load::is_served(reply)) {
            self.observer.served(self.identity.id, shard, operation);
        }
        if let Some(at) = at {
            let (code, total) = (measured::code(reply), self.surroundings.clock.now().since(at));
            self.observer.took(self.identity.id, Measured::Request { operation, code }, total);
            if let Some(Watched { after, stages, command, trace }) = watched
                && total >= after
            {
                let spent = stages.spent(at);
                let slow = SlowRequest { operation, code, total, spent, command, trace };
                self.observer.slow(self.identity.id, &slow);
            }
        }
    }

    /// Returns an error if `caller` lacks the role or the permissions for this request.
    pub(crate) fn authorize(&self, request: &pb::Request, caller: &Caller) -> Result<(), Refusal> {
        let Some(asked) = &request.operation else { return Ok(()) };
        caller
            .check_role_or_limited(measured::operation(Some(asked)), roles_for(asked, caller))
            .map_err(Refusal::forbidden)?;
        if caller.permissions().is_some() {
            caller.check_access(limited::of_request(asked)).map_err(Refusal::forbidden)?;
        }
        match access::privileged_step(asked, || self.surroundings.clock.wall_ms())
            .filter(|_| !caller.forwards())
        {
            Some(what) => caller.check(what, &[Role::Operator]).map_err(Refusal::forbidden),
            None => Ok(()),
        }
    }

    /// Counts the request, and returns an error if `caller` has exceeded its rate limit.
    pub(crate) fn limit_rate(&self, request: &pb::Request, caller: &Caller) -> Result<(), Refusal> {
        let (Some(rate_limiter), Some(asked)) = (&self.rate_limiter, &request.operation) else {
            return Ok(());
        };
        // Requests between nodes are exempt. A forwarded request was counted by the node that received it.
        let is_exempt = roles_for(asked, caller).contains(&Role::Peer);
        if is_exempt || rate_limiter.allows(caller.id(), self.surroundings.clock.now()) {
            return Ok(());
        }
        let reason = "this client exceeded the node's per-client rate limit (--client-requests-max)";
        Err(Refusal::new(RefusedReason::RefusedOverloaded, reason).with_code(ErrorCode::RateLimited))
    }

    /// Adds the leader's address to a reply that names the leader, because the client may know only this node's. A
    /// client that asked the wrong node also gets the present members.
    fn refer(&self, reply: &mut pb::Reply) {
        if let Some(reply::Outcome::Refused(refused)) = &mut reply.outcome
            && refused.reason() == RefusedReason::RefusedNotLeader
        {
            refused.members = self.handle.addresses();
            refused.cluster = self.permanent_cluster_id();
            refused.not_member = self.handle.has_left();
            if let Some(notice) = self.handle.fence_notice() {
                (refused.code, refused.detail) = (ErrorCode::Fenced.to_string(), notice);
            }
        }
        let (leader, address) = match &mut reply.outcome {
            Some(reply::Outcome::Refused(refused)) => (refused.leader, &mut refused.leader_address),
            Some(reply::Outcome::Unknown(unknown)) => (unknown.leader, &mut unknown.leader_address),
            Some(reply::Outcome::Done(_)) | None => return,
        };
        *address = self.address_of(leader);
    }

    /// The address of node `id`; empty if it is not known.
    pub(crate) fn address_of(&self, id: u64) -> String {
        self.handle.address_of(NodeId(id)).unwrap_or_default()
    }

    /// Refuses a request that has no time left or no operation, or whose route names another cluster, group or epoch.
    pub(crate) fn validate(&self, request: pb::Request, responder: Responder) -> Flow<Call> {
        let refuse =
            |responder, reason, detail: &str| Flow::reply(responder, refusal(request.id, reason, detail));
        if request.deadline_ms == 0 {
            return refuse(responder, RefusedReason::RefusedDeadline, "the request deadline was exceeded");
        }
        let left = Duration::from_millis(request.deadline_ms.min(DEADLINE_MS_MAX));
        let deadline = self.surroundings.clock.now().after(left);
        let Some(operation) = request.operation else {
            return refuse(responder, RefusedReason::RefusedMalformed, "the request contains no operation");
        };
        if let Some(route) = request.route
            && let Err(mismatch) =
                check_route(route, &operation, self.handle.identities(), &self.epochs, self.handle.mutants())
        {
            return Flow::reply(responder, refusal_of(request.id, mismatch.into()));
        }
        Flow::Next(Call { operation, shard: request.shard.map(ShardId), deadline, responder })
    }
}

/// Gives `request` the `trace` of its stream or call, unless it has a trace context of its own.
fn with_default_trace(mut request: pb::Request, trace: Option<TraceContext>) -> pb::Request {
    if let Some(trace) = trace.filter(|_| TraceContext::of(&request).is_none()) {
        trace.attach(&mut request);
    }
    request
}

/// Returns the roles of which `caller` needs one for `operation`.
fn roles_for(operation: &request::Operation, caller: &Caller) -> &'static [Role] {
    if caller.forwards() { access::forwarded(operation) } else { access::operation(operation) }
}

#[cfg(all(test, not(madsim)))]
#[path = "requests_tests.rs"]
pub(crate) mod tests;
