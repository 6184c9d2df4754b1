//! Executes client requests on the replica, for any state machine.
//!
//! - A request whose deadline has passed is refused before it is proposed.
//! - A request is answered with `Refused` only if it was definitely not executed.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot};

use super::answered::{Answered, Begun, Reading, Responder, Watched};
use super::erased::AnyServed;
use super::in_flight::{Entry, First, InFlight};
use super::replies::{decided, denied, read, refusal, refusal_of, unknown};
use super::route::check_route;
use super::stamps::Stamps;
use super::{audit, load, measured};
use crate::replica::{AnyAnswer, AnyQuery, Decision, Denial, Handle, Identity, entry_trace};
use crate::service::admission::access;
use crate::service::admission::unsent::Unsent;
use crate::service::{Action, RateLimiter, Refusal};
use eraft_base::types::{NodeId, ShardId};
use eraft_client::{Epochs, Routed};
use eraft_env::buggify::Point;
use eraft_env::caller::{Caller, Role};
use eraft_env::observe::{Measured, NoObserver, Observer};
use eraft_env::spans::{self, ActiveSpan, SpanKind};
use eraft_env::timers::Moment;
use eraft_env::trace::{CommandId, SlowRequest, Stages, TraceContext, TraceParent, Traced};
use eraft_env::{Surroundings, spawn};
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, command, reply, request};

/// The longest deadline that a request may ask for.
pub const DEADLINE_MS_MAX: u64 = 60_000;

/// The remaining work for a request that the replica's loop does not answer directly.
pub(crate) type Work = BoxFuture<'static, ()>;

/// What the state machines' services add to the pipeline, in the order of a request's stages.
pub(crate) trait Services: Clone + Send + Sync + 'static {
    /// Checks a request whose caller has the role for it.
    fn admit(pipeline: &Pipeline<Self>, request: &mut pb::Request, caller: &Caller) -> Result<(), Refusal>;

    /// Answers an admitted operation, or passes it to [`Pipeline::dispatch`], now or after a wait.
    fn route(
        pipeline: &Arc<Pipeline<Self>>,
        operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        responder: Responder,
    ) -> Option<Work>;

    /// Returns the delay of a command that is throttled.
    fn throttle(
        pipeline: &Pipeline<Self>,
        command: &command::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Option<Work>;

    /// Whether there is certainly room for `command`, so that it can skip [`Self::entry_if_room`].
    fn has_room(pipeline: &Pipeline<Self>, command: &command::Operation) -> bool;

    /// Returns the result of [`Pipeline::entry`] if there is room for `command`, and otherwise the reply to request `id`.
    fn entry_if_room(
        pipeline: &Pipeline<Self>,
        id: u64,
        command: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
        deadline: Moment,
    ) -> impl Future<Output = Result<Bytes, pb::Reply>> + Send;

    /// Sets the fields of `command` that the leader decides, or refuses it.
    fn complete(pipeline: &Pipeline<Self>, command: &mut command::Operation) -> Result<(), Refusal>;

    /// Checks that this group may propose the entry that the query `id` needs.
    fn admit_needed_entry(
        pipeline: &Pipeline<Self>,
        id: u64,
        deadline: Moment,
    ) -> impl Future<Output = Result<(), pb::Reply>> + Send;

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
    pub(crate) surroundings: Surroundings,
    in_flight: InFlight,
    stamps: Stamps,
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
        surroundings: Surroundings,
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

    /// Starts executing an encoded request of `caller`. The reply is delivered to `answered`. If work is returned, it
    /// must be run for the reply to arrive. `trace` is used if the request has no trace context of its own.
    pub(crate) fn begin_encoded(
        self: &Arc<Self>,
        bytes: Bytes,
        caller: &Caller,
        trace: Option<TraceContext>,
        answered: &Arc<Answered>,
    ) -> Option<Work> {
        match Routed::decode(bytes) {
            Ok(mut routed) => {
                routed.traced.trace = routed.traced.trace.or(trace);
                self.begin(routed, caller, answered)
            }
            Err(error) => {
                let reply = refusal(0, RefusedReason::RefusedMalformed, error.to_string(), 0);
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
        self.answer_routed(Traced { request, trace }.into(), caller).await
    }

    /// Like [`Self::answer`], for a request that may have a route.
    pub(crate) async fn answer_routed(self: &Arc<Self>, request: Routed, caller: &Caller) -> pb::Reply {
        let answered = Arc::new(Answered::of_call(self.call_bytes.clone()));
        if let Some(work) = self.begin(request, caller, &answered) {
            work.await;
        }
        let (begun, mut reply) = std::future::poll_fn(|context| answered.poll_next(context)).await;
        self.end(begun, &mut reply);
        reply
    }

    fn begin(
        self: &Arc<Self>,
        Routed { traced: Traced { mut request, trace }, route, .. }: Routed,
        caller: &Caller,
        answered: &Arc<Answered>,
    ) -> Option<Work> {
        let operation = measured::operation(request.operation.as_ref());
        let admitted = self.admit(&mut request, operation, caller);
        let span = admitted.as_ref().ok().and_then(|()| self.start_span(&request, operation, caller, trace));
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
            placement: audit::placement(&request)
                .map(|what| audit::UnderWay::new(self.identity.id, caller, what).into()),
            watched: slow_after.map(watched),
            span,
            parent: trace.and_then(TraceContext::parent).filter(|parent| parent.is_sampled),
            caller_version: None,
        };
        let responder = Responder::new(begun, answered.clone());
        match admitted {
            Ok(()) => self.decide(request, route, responder),
            Err(refused) => {
                responder.respond(refusal_of(request.id, refused));
                None
            }
        }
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
        let Begun { operation, load, placement, at, watched, span, .. } = begun;
        if let Some(mut active) = span {
            active.span.code = Some(measured::code(reply));
            active.span.is_error = measured::is_failure(reply);
        }
        if let Some(placement) = placement {
            placement.ended(audit::outcome(reply));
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

    /// Returns an error if `caller` may not make this request, or not so soon. `operation` is the request's name.
    fn admit(&self, request: &mut pb::Request, operation: &str, caller: &Caller) -> Result<(), Refusal> {
        let Some(asked) = &request.operation else { return Ok(()) };
        let needed = if caller.forwards() { access::forwarded(asked) } else { access::operation(asked) };
        caller.check(operation, needed).map_err(Refusal::forbidden)?;
        if let Some(what) = access::privileged_step(asked, || self.surroundings.clock.wall_ms())
            .filter(|_| !caller.forwards())
        {
            caller.check(what, &[Role::Operator]).map_err(Refusal::forbidden)?;
        }
        S::admit(self, request, caller)?;
        // Requests between nodes are exempt. A forwarded request was counted by the node that received it.
        let rate_limiter = self.rate_limiter.as_ref().filter(|_| !needed.contains(&Role::Peer));
        if rate_limiter
            .is_some_and(|rate_limiter| !rate_limiter.allows(caller.id(), self.surroundings.clock.now()))
        {
            let reason = "this client exceeded the node's per-client rate limit (--client-requests-max)";
            return Err(Refusal::new(RefusedReason::RefusedOverloaded, reason));
        }
        Ok(())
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
                refused.detail = notice;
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

    /// Begins to execute a request that is admitted.
    fn decide(
        self: &Arc<Self>,
        request: pb::Request,
        route: Option<pb::Route>,
        responder: Responder,
    ) -> Option<Work> {
        let id = request.id;
        if request.deadline_ms == 0 {
            responder.respond(refusal(
                id,
                RefusedReason::RefusedDeadline,
                "the request deadline was exceeded",
                0,
            ));
            return None;
        }
        let left = Duration::from_millis(request.deadline_ms.min(DEADLINE_MS_MAX));
        let deadline = self.surroundings.clock.now().after(left);
        let Some(operation) = request.operation else {
            responder.respond(refusal(
                id,
                RefusedReason::RefusedMalformed,
                "the request contains no operation",
                0,
            ));
            return None;
        };
        if let Some(route) = route
            && let Err(mismatch) =
                check_route(route, self.handle.identities(), &self.epochs, self.handle.mutants())
        {
            responder.respond(refusal(id, mismatch.reason(), mismatch.to_string(), 0));
            return None;
        }
        S::route(self, operation, request.shard.map(ShardId), deadline, responder)
    }

    /// Passes an operation to the machine, and begins to do what that makes of it.
    pub(crate) fn dispatch(
        self: &Arc<Self>,
        operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        mut responder: Responder,
    ) -> Option<Work> {
        let id = responder.id();
        let reads = matches!(
            operation,
            request::Operation::Get(_) | request::Operation::Scan(_) | request::Operation::Read(_)
        );
        match self.machine.take(operation, shard) {
            Action::Command(command) => {
                return self.execute_or_join(id, command, shard, deadline, responder);
            }
            Action::Entry(entry) => {
                let machine = self.machine.clone();
                self.handle.propose_then(entry, deadline, move |decision, stages| {
                    responder.respond_after(stages, decided(&machine, id, decision));
                });
            }
            // User reads never wait for a result to appear.
            Action::Query { query, stale, .. }
                if reads && self.surroundings.buggify.usually(Point::AnswerFromLoop) =>
            {
                let machine = self.machine.clone();
                let answer =
                    move |responder, decision, stages| answer_read(&machine, responder, decision, stages);
                self.handle.query_for(query, stale, deadline, Reading::new(responder, answer));
            }
            Action::Query { query, stale, wait } => {
                if !wait.is_zero() {
                    responder.unwatch();
                }
                return Some(Box::pin(self.clone().query(query, stale, wait, deadline, responder)));
            }
            Action::Refused(refused) => responder.respond(refusal_of(id, refused)),
        }
        None
    }

    /// Starts executing a command, or attaches to the same command if it is already in flight.
    fn execute_or_join(
        self: &Arc<Self>,
        id: u64,
        command: command::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        responder: Responder,
    ) -> Option<Work> {
        let first = match self.in_flight.enter(shard, &command) {
            Entry::First(first) => first,
            Entry::Joined(outcome) => {
                return Some(Box::pin(async move {
                    responder.respond(match outcome.await {
                        Ok(outcome) => pb::Reply { id, outcome: Some(outcome), cluster: 0 },
                        Err(_) => {
                            let detail =
                                "this node stopped tracking an earlier attempt of this request, which may \
                                 or may not have been executed";
                            unknown(id, detail, 0)
                        }
                    });
                }));
            }
        };
        // The command runs independently of its client, even while the client's stream is not polled. A client that
        // times out closes the connection, and its retry on a new connection attaches to this command, which therefore
        // must not stall.
        let opens = matches!(command, command::Operation::OpenSession(_));
        let delay = S::throttle(self, &command, shard, deadline);
        let is_plain = !opens && delay.is_none() && S::has_room(self, &command);
        if is_plain && self.surroundings.buggify.usually(Point::AnswerFromLoop) {
            self.execute_in_loop(first, command, shard, deadline, responder);
            return None;
        }
        let service = self.clone();
        drop(spawn(async move {
            if let Some(delay) = delay {
                delay.await;
            }
            let (stages, reply) = service.execute(id, command, shard, responder.parent(), deadline).await;
            first.finish(reply.outcome.as_ref());
            responder.respond_after(stages, reply);
        }));
        None
    }

    /// Proposes a command, with what it needs to have the same effect on every replica.
    pub(crate) async fn execute(
        &self,
        id: u64,
        operation: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
        deadline: Moment,
    ) -> (Stages, pb::Reply) {
        // Opening a session removes those that the latest time in the log shows as expired: this node has to know that time.
        if matches!(operation, command::Operation::OpenSession(_)) {
            self.look_at_time(shard, deadline).await;
        }
        let entry = match S::entry_if_room(self, id, operation, shard, parent, deadline).await {
            Ok(entry) => entry,
            Err(refused) => return (Stages::default(), refused),
        };
        let (decision, stages) = self.handle.propose_timed(entry, deadline).await;
        (stages, decided(&self.machine, id, decision))
    }

    /// As [`Self::execute`], for a command that needs nothing but its entry. The replica's loop ends it, which takes no task.
    fn execute_in_loop(
        &self,
        first: First,
        operation: command::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        responder: Responder,
    ) {
        let id = responder.id();
        let parent = responder.parent();
        let machine = self.machine.clone();
        let end = move |stages: Stages, reply: pb::Reply| {
            first.finish(reply.outcome.as_ref());
            responder.respond_after(stages, reply);
        };
        match self.entry(operation, shard, parent) {
            Ok(entry) => self.handle.propose_then(entry, deadline, move |decision, stages| {
                end(stages, decided(&machine, id, decision));
            }),
            Err(refused) => end(Stages::default(), refusal_of(id, refused)),
        }
    }

    /// Returns the log entry for a command, including everything needed to apply it identically on all replicas, or the
    /// reason why the group cannot accept it.
    pub(crate) fn entry(
        &self,
        mut operation: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
    ) -> Result<Bytes, Refusal> {
        S::complete(self, &mut operation)?;
        let clock = &self.surroundings.clock;
        let command = pb::Command {
            time_ms: self.stamps.next(shard, clock.wall_ms(), clock.now()),
            limits: self.machine.limits(),
            operation: Some(operation),
        };
        let entry = self.machine.entry(command, shard);
        Ok(parent
            .and_then(|parent| entry_trace::with_parent(self.identity.service, &entry, parent))
            .unwrap_or(entry))
    }

    /// Waits until this node has applied everything that was acknowledged before. Fails unless it leads, and answers `query`.
    pub(crate) async fn catch_up(&self, query: AnyQuery, deadline: Moment) -> Result<(), Denial> {
        match self.handle.query_erased(query, false, deadline).await {
            Decision::Done(..) => Ok(()),
            Decision::Refused(denial) => Err(denial),
            Decision::Unknown(_) => Err(Denial::Unhealthy),
        }
    }

    /// Learns the time of the log, if this node leads. If that fails, timestamps stay as they were.
    async fn look_at_time(&self, shard: Option<ShardId>, deadline: Moment) {
        let Some(query) =
            self.machine.time_query(shard).filter(|_| self.handle.leadership().term().is_some())
        else {
            return;
        };
        if let Decision::Done(answer, _) = self.handle.query_erased(query, true, deadline).await
            && let Some(time_ms) = self.machine.time_ms(&answer)
        {
            self.stamps.learn(shard, time_ms, self.surroundings.clock.now());
        }
    }

    /// Runs a query. If an entry is needed first, has it applied, which only a leader can. While the answer is still awaited,
    /// runs the query again whenever entries were applied. The state only gets newer, so the repeated queries need not be
    /// linearizable. The replica's loop makes the reply, so it counts towards the stream's bound even if this future is not
    /// polled.
    async fn query(
        self: Arc<Self>,
        query: AnyQuery,
        mut stale: bool,
        wait: Duration,
        deadline: Moment,
        mut responder: Responder,
    ) {
        let id = responder.id();
        let clock = &self.surroundings.clock;
        let until = clock.now().after(wait).min(deadline);
        let mut has_entry = false;
        loop {
            // Enable the notification before the query, so that no entry applied after it is missed.
            let mut applied = std::pin::pin!(self.handle.applied());
            if !wait.is_zero() {
                applied.as_mut().enable();
            }
            let (not_yet, goes_on) = oneshot::channel();
            let machine = self.machine.clone();
            let asked = machine.clone_query(&query);
            let clock_there = clock.clone();
            let take = move |responder: Responder, decision: Decision<AnyAnswer>, stages: Stages| {
                if let Decision::Done(answer, _) = &decision {
                    let needed = machine.needed(answer, &asked).filter(|_| !has_entry);
                    if needed.is_some() || (clock_there.now() < until && machine.is_awaited(answer, &asked)) {
                        return drop(not_yet.send((responder, needed)));
                    }
                }
                answer_read(&machine, responder, decision, stages);
            };
            self.handle.query_for(
                self.machine.clone_query(&query),
                stale,
                deadline,
                Reading::new(responder, take),
            );
            let Ok((returned, needed)) = goes_on.await else { return };
            responder = returned;
            let Some(entry) = needed else {
                clock.timeout(until.since(clock.now()), applied).await;
                stale = true;
                continue;
            };
            if let Err(refused) = S::admit_needed_entry(&self, id, deadline).await {
                return responder.respond(refused);
            }
            match self.handle.propose_timed(entry, deadline).await.0 {
                Decision::Done(..) => {
                    has_entry = true;
                    stale = true;
                }
                Decision::Refused(denial) => return responder.respond(denied(id, &denial)),
                Decision::Unknown(leader) => {
                    return responder.respond(denied(id, &Denial::NotLeader(leader)));
                }
            }
        }
    }
}

/// Gives the reply to a query that had this outcome.
fn answer_read(machine: &AnyServed, responder: Responder, decision: Decision<AnyAnswer>, stages: Stages) {
    let reply = read(machine, responder.id(), decision);
    responder.respond_after(stages, reply);
}

#[cfg(all(test, not(madsim)))]
#[path = "requests_tests.rs"]
pub(crate) mod tests;
