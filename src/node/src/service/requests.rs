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

use super::answered::{Answered, Reading, Responder};
use super::backup::COPIES_MAX;
use super::changes::ChangeLogs;
use super::fencing::LOG_VERSION_ADDRESSES;
use super::in_flight::{Entry, First, InFlight};
use super::node::Ctrlers;
use super::records::RecordBytes;
use super::replies::{accepted, decided, denied, read, refusal, refusal_of, unknown};
use super::shardkv::LiveMigration;
use super::stamps::Stamps;
use super::unsent::Unsent;
use super::{Action, Controls, RateLimiter, Refusal, Served, access, audit, load, measured, txn, writes};
use crate::replica::{Decision, Denial, Handle, Identity, Service, TxnMonitor as _, entry_trace};
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_client::{Client, Epochs, Routed};
use eraft_env::buggify::Point;
use eraft_env::caller::{Caller, Role};
use eraft_env::observe::{Measured, NoObserver, Observer};
use eraft_env::spans::{self, ActiveSpan, SpanKind};
use eraft_env::timers::Moment;
use eraft_env::trace::{CommandId, SlowRequest, Stages, TraceContext, TraceId, TraceParent, Traced};
use eraft_env::{Surroundings, spawn};
use eraft_proto::ctrler::Claim;
use eraft_proto::kv::{self as pb, RefusedReason, command, reply, request};
use eraft_proto::txn::step::Kind;

/// The longest deadline that a request may ask for.
pub const DEADLINE_MS_MAX: u64 = 60_000;

/// The tracing data of a request, which is reported to the observer if the request is slow.
pub(super) struct Watched {
    after: Duration,
    pub stages: Stages,
    command: Option<CommandId>,
    trace: Option<TraceId>,
}

/// The data that is kept about a request until it has a reply.
#[derive(Default)]
pub(super) struct Begun {
    pub id: u64,
    /// The name of the operation.
    pub operation: &'static str,
    pub shard: Option<ShardId>,
    /// The shard to whose load the request counts.
    pub load: Option<ShardId>,
    pub placement: Option<Box<audit::UnderWay>>,
    /// The arrival time, if an observer measures latency.
    pub at: Option<Moment>,
    pub watched: Option<Watched>,
    /// The request's span, if this node exports spans and the request is sampled.
    pub span: Option<Box<ActiveSpan>>,
    /// The context of `span` or, without one, the caller's span if that is sampled. It is passed on in the log entry.
    pub parent: Option<TraceParent>,
    /// The log version of the new owner, if the request is a pull.
    pub pulled_by: Option<u32>,
}

/// The remaining work for a request that the replica's loop does not answer directly.
pub(super) type Work = BoxFuture<'static, ()>;

/// Serves the clients of one replica.
#[derive(Clone)]
pub struct ClientService<M: Served> {
    pub(super) machine: M,
    pub(super) handle: Handle<M>,
    pub(super) identity: Arc<Identity>,
    pub(super) surroundings: Surroundings,
    in_flight: InFlight,
    stamps: Stamps,
    pub(super) streams: Arc<Semaphore>,
    /// The total size of the replies queued for all streams, in bytes.
    pub(super) reply_bytes: Arc<AtomicUsize>,
    /// The same for the replies to single calls, which include the requests of the node's own gateway.
    call_bytes: Arc<AtomicUsize>,
    /// The replies that have left those queues and wait in a connection.
    pub(super) unsent: Arc<Unsent>,
    /// Copies of the state that are being read.
    pub(super) copies: Arc<Semaphore>,
    pub(super) observer: Arc<dyn Observer>,
    /// The settings of the node's process, if it lets operators change them.
    pub(super) controls: Option<Arc<dyn Controls>>,
    /// The addresses of the controllers that the group follows, if there are any.
    pub(super) ctrlers: Arc<[String]>,
    /// A client of these controllers.
    pub(super) ctrlers_client: Option<Arc<Client>>,
    pub(super) epochs: Arc<Epochs>,
    pub(super) records: Arc<RecordBytes>,
    rate_limiter: Option<Arc<RateLimiter>>,
    /// `None` unless the logs observe the replica.
    pub(super) change_logs: Option<Arc<ChangeLogs>>,
    pub(super) monitor: Arc<txn::Monitor>,
    live_migration: Arc<LiveMigration>,
}

impl<M: Served> ClientService<M> {
    /// A service for `handle`, whose replica runs `machine`.
    pub fn new(machine: M, handle: Handle<M>, identity: Identity, surroundings: Surroundings) -> Self {
        let streams = Arc::new(Semaphore::new(handle.options().client_streams_max));
        let copies = Arc::new(Semaphore::new(COPIES_MAX));
        let (in_flight, stamps) = (InFlight::default(), Stamps::default());
        Self {
            machine,
            handle,
            identity: identity.into(),
            unsent: Unsent::new(surroundings.clock.clone()),
            surroundings,
            in_flight,
            stamps,
            streams,
            reply_bytes: Arc::default(),
            call_bytes: Arc::default(),
            copies,
            observer: Arc::new(NoObserver),
            controls: None,
            ctrlers: Arc::default(),
            ctrlers_client: None,
            epochs: Arc::default(),
            records: Arc::default(),
            rate_limiter: None,
            change_logs: None,
            monitor: Arc::default(),
            live_migration: Arc::default(),
        }
    }

    /// Enables watches. `logs` must observe the replica.
    pub(super) fn with_change_logs(self, logs: Arc<ChangeLogs>) -> Self {
        Self { change_logs: Some(logs), ..self }
    }

    /// Shares `live_migration` with the node's migration worker.
    pub(super) fn migrating(self, live_migration: Arc<LiveMigration>) -> Self {
        Self { live_migration, ..self }
    }

    /// Enables per-client rate limiting.
    pub(crate) fn rate_limited_by(self, rate_limiter: Option<Arc<RateLimiter>>) -> Self {
        Self { rate_limiter, ..self }
    }

    /// Sets the group's controllers. Their addresses are reported to operators, and they verify both sides of a
    /// migration.
    pub(crate) fn following(self, ctrlers: Option<Ctrlers>) -> Self {
        let Some(Ctrlers { addresses, client }) = ctrlers else { return self };
        Self {
            ctrlers: addresses.into(),
            epochs: client.epochs().clone(),
            ctrlers_client: Some(client),
            ..self
        }
    }

    /// Lets operators change the settings of the node's process.
    pub(crate) fn controlled_by(self, controls: Option<Arc<dyn Controls>>) -> Self {
        Self { controls, ..self }
    }

    /// Lets `observer` measure how long requests take.
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer, ..self }
    }

    /// Starts executing an encoded request of `caller`. The reply is delivered to `answered`. If work is returned, it
    /// must be run for the reply to arrive. `trace` is used if the request has no trace context of its own.
    pub(super) fn begin_encoded(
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
    pub(super) async fn answer(
        self: &Arc<Self>,
        request: pb::Request,
        caller: &Caller,
        trace: Option<TraceContext>,
    ) -> pb::Reply {
        self.answer_routed(Traced { request, trace }.into(), caller).await
    }

    /// Like [`Self::answer`], for a request that may have a route.
    pub(super) async fn answer_routed(self: &Arc<Self>, request: Routed, caller: &Caller) -> pb::Reply {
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
        let admitted = self.admit(&request, operation, caller);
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
            pulled_by: match &request.operation {
                Some(request::Operation::Pull(pull)) => Some(txn::log_version_of(pull)),
                _ => None,
            },
        };
        let responder = Responder::new(begun, answered.clone());
        if let Some(operation) = &mut request.operation {
            writes::scope_idempotency(operation, caller, &self.handle);
        }
        match admitted {
            Ok(()) => self.decide(request, route, responder),
            Err((reason, detail)) => {
                responder.respond(refusal(request.id, reason, detail, 0));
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
    pub(super) fn end(&self, begun: Begun, reply: &mut pb::Reply) {
        let Begun { id: _, operation, shard, load, placement, at, watched, span, parent: _, pulled_by } =
            begun;
        if let Some(log_version) = pulled_by {
            txn::withhold_state(reply, log_version);
        }
        if let Some(mut active) = span {
            (active.span.code, active.span.is_error) =
                (Some(measured::code(reply)), measured::is_failure(reply));
        }
        if let Some(placement) = placement {
            placement.ended(audit::outcome(reply));
        }
        self.refer(reply);
        if let Some(reply::Outcome::Done(pb::Done { result: Some(pb::done::Result::Query(answer)), .. })) =
            &mut reply.outcome
            && answer.config.is_some()
        {
            answer.epochs = self.epochs.encoded();
        }
        self.live_migration.replied(shard, reply);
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
    fn admit(
        &self,
        request: &pb::Request,
        operation: &str,
        caller: &Caller,
    ) -> Result<(), (RefusedReason, String)> {
        let Some(asked) = &request.operation else { return Ok(()) };
        let needed = if caller.forwards() { access::forwarded(asked) } else { access::operation(asked) };
        caller.check(operation, needed).map_err(|reason| (RefusedReason::RefusedForbidden, reason))?;
        if let Some(what) = access::privileged_step(asked, || self.surroundings.clock.wall_ms())
            .filter(|_| !caller.forwards())
        {
            caller
                .check(what, &[Role::Operator])
                .map_err(|reason| (RefusedReason::RefusedForbidden, reason))?;
        }
        let check_member = |group, node| {
            let member = Service::Shard(GroupId(group)).node_name(NodeId(node));
            caller.check_node(&member).map_err(|reason| (RefusedReason::RefusedForbidden, reason))
        };
        match asked {
            request::Operation::Report(report) if report.claim() != Claim::None => {
                check_member(report.group, report.node)?
            }
            request::Operation::Advertise(_) if !self.handle.all_apply(LOG_VERSION_ADDRESSES) => {
                let detail = "the controllers have not finished their rolling upgrade";
                return Err((RefusedReason::RefusedNotUpgraded, detail.to_owned()));
            }
            request::Operation::Advertise(advertise) => {
                check_member(advertise.group.as_ref().map_or(0, |it| it.group), advertise.node)?
            }
            _ => {}
        }
        if self.handle.is_replaying()
            && request.shard.is_some()
            && !matches!(asked, request::Operation::Pull(_) | request::Operation::Arrived(_))
        {
            // Only a leader learns that its group has caught up, so a follower sends its clients on.
            let is_leader = self.handle.leadership().term().is_some();
            let reason =
                if is_leader { RefusedReason::RefusedOverloaded } else { RefusedReason::RefusedNotLeader };
            let detail = "this node was started with --data-lost, and serves keys only as the leader of a \
                          group that has reached the latest shard config";
            return Err((reason, detail.to_owned()));
        }
        // Requests between nodes are exempt. A forwarded request was counted by the node that received it.
        let rate_limiter = self.rate_limiter.as_ref().filter(|_| !needed.contains(&Role::Peer));
        if rate_limiter
            .is_some_and(|rate_limiter| !rate_limiter.allows(caller.id(), self.surroundings.clock.now()))
        {
            let reason = "this client exceeded the node's per-client rate limit (--client-requests-max)";
            return Err((RefusedReason::RefusedOverloaded, reason.to_owned()));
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
    pub(super) fn address_of(&self, id: u64) -> String {
        self.handle.address_of(NodeId(id)).unwrap_or_default()
    }

    /// Begins to execute a request that is admitted.
    fn decide(
        self: &Arc<Self>,
        request: pb::Request,
        route: Option<pb::Route>,
        mut responder: Responder,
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
        let Some(mut operation) = request.operation else {
            responder.respond(refusal(
                id,
                RefusedReason::RefusedMalformed,
                "the request contains no operation",
                0,
            ));
            return None;
        };
        if let Err(mismatch) = self.check_identities(route, &mut operation) {
            responder.respond(refusal(id, mismatch.reason(), mismatch.to_string(), 0));
            return None;
        }
        if let request::Operation::Pull(pull) = &mut operation {
            // Refusing the first pull keeps the shard in service here.
            if self.monitor.is_in_use() && txn::log_version_of(pull) < txn::log_version(&self.handle) {
                let pulled = eraft_proto::shardkv::Pulled { what: Some(txn::withheld()), client_requests: 0 };
                responder.respond(accepted(id, pb::done::Result::Pulled(pulled), 0));
                return None;
            }
            self.live_migration.admit_pull(pull, &self.handle, &self.surroundings);
        }
        let shard = request.shard.map(ShardId);
        let Some(mut turn) = self.enqueue(&mut operation, shard, deadline) else {
            return self.start(operation, shard, deadline, responder);
        };
        let service = self.clone();
        Some(Box::pin(async move {
            let permit = responder.may_wait();
            if !service
                .await_turn(&mut turn, if permit.is_some() { deadline } else { Moment::default() })
                .await
            {
                drop(turn);
                return responder.respond(refusal_of(id, Refusal::locked()));
            }
            drop(permit);
            responder.turn = Some(Box::new(turn));
            if let Some(work) = service.start(operation, shard, deadline, responder) {
                work.await;
            }
        }))
    }

    /// Begins to execute a request that does not have to wait for a transaction.
    fn start(
        self: &Arc<Self>,
        mut operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        mut responder: Responder,
    ) -> Option<Work> {
        let id = responder.id();
        self.attach_forgets(&mut operation, shard);
        if let request::Operation::Step(step) = &operation
            && let Some(Kind::Forget(transaction)) = step.kind
            && let Some(permit) = responder.may_wait()
        {
            responder.exclude_from_metrics();
            let service = self.clone();
            return Some(Box::pin(async move {
                if let Some(reply) = service.forget_with_prepare(id, transaction, shard, deadline).await {
                    return responder.respond(reply);
                }
                drop(permit);
                if let Some(work) = service.dispatch(operation, shard, deadline, responder) {
                    work.await;
                }
            }));
        }
        match operation {
            request::Operation::Step(step)
                if matches!(step.kind, Some(Kind::Acquire(_) | Kind::Heartbeat(_))) =>
            {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.coordinate(id, *step, shard, deadline).await)
                }))
            }
            request::Operation::Query(query)
                if query.identity_of.is_some() && self.identity.service == Service::Ctrler =>
            {
                let service = self.clone();
                Some(Box::pin(async move { responder.respond(service.registry(id, &query, deadline).await) }))
            }
            request::Operation::Changes(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.poll_changes(id, poll, shard, deadline).await)
                }))
            }
            request::Operation::Lookup(lookup) => {
                let service = self.clone();
                Some(Box::pin(
                    async move { responder.respond(service.lookup(id, lookup, shard, deadline).await) },
                ))
            }
            request::Operation::Poll(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.poll_events(id, poll, shard, deadline).await)
                }))
            }
            request::Operation::Members(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(
                    async move { responder.respond(service.poll_members(id, poll, deadline).await) },
                ))
            }
            request::Operation::Arrived(confirm) => {
                let service = self.clone();
                Some(Box::pin(async move {
                    if let Err(refused) = service.check_new_owner(id, &confirm, deadline).await {
                        return responder.respond(refused);
                    }
                    if let Some(work) =
                        service.dispatch(request::Operation::Arrived(confirm), None, deadline, responder)
                    {
                        work.await;
                    }
                }))
            }
            operation => self.dispatch(operation, shard, deadline, responder),
        }
    }

    /// Passes an operation to the machine, and begins to do what that makes of it.
    fn dispatch(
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
            Action::Entry(entry) => self.handle.propose_then(entry, deadline, move |decision, stages| {
                responder.respond_after(stages, decided::<M>(id, decision));
            }),
            // User reads never wait for a result to appear.
            Action::Query { query, stale, .. }
                if reads && self.surroundings.buggify.usually(Point::AnswerFromLoop) =>
            {
                self.handle.query_for(query, stale, deadline, Reading::new(responder, answer_read::<M>));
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
        let delayed_until =
            self.live_migration.admit_write(shard, &command, &self.surroundings.clock, deadline);
        let is_plain = !opens
            && delayed_until.is_none()
            && !self.awaits_records(&command)
            && self.blocked(&command).is_none();
        if is_plain && self.surroundings.buggify.usually(Point::AnswerFromLoop) {
            self.execute_in_loop(first, command, shard, deadline, responder);
            return None;
        }
        let service = self.clone();
        drop(spawn(async move {
            if let Some(until) = delayed_until {
                service.live_migration.delay_write(until, &service.surroundings.clock).await;
            }
            let (stages, reply) = service.execute(id, command, shard, responder.parent(), deadline).await;
            first.finish(reply.outcome.as_ref());
            responder.respond_after(stages, reply);
        }));
        None
    }

    /// Proposes a command, with what it needs to have the same effect on every replica.
    pub(super) async fn execute(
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
        let clock = &self.surroundings.clock;
        if self.awaits_records(&operation)
            && clock.timeout(deadline.since(clock.now()), self.records.counted()).await.is_none()
        {
            return (Stages::default(), denied(id, &Denial::Deadline));
        }
        let blocked = self.blocked(&operation);
        let entry = match self.entry(operation, shard, parent) {
            Ok(entry) => entry,
            Err(refused) => return (Stages::default(), refusal_of(id, refused)),
        };
        if let Some(blocked) = blocked
            && let Err(refused) = self.admit_blocked(id, blocked, entry.clone(), shard, deadline).await
        {
            return (Stages::default(), refused);
        }
        let (decision, stages) = self.handle.propose_timed(entry, deadline).await;
        (stages, decided::<M>(id, decision))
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
        let (id, parent) = (responder.id(), responder.parent());
        let end = move |stages: Stages, reply: pb::Reply| {
            first.finish(reply.outcome.as_ref());
            responder.respond_after(stages, reply);
        };
        match self.entry(operation, shard, parent) {
            Ok(entry) => self.handle.propose_then(entry, deadline, move |decision, stages| {
                end(stages, decided::<M>(id, decision));
            }),
            Err(refused) => end(Stages::default(), refusal_of(id, refused)),
        }
    }

    /// Returns the log entry for a command, including everything needed to apply it identically on all replicas, or the
    /// reason why the group cannot accept it.
    fn entry(
        &self,
        mut operation: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
    ) -> Result<Bytes, Refusal> {
        if let Some(refusal) = writes::unsupported(&operation, &self.handle) {
            return Err(refusal);
        }
        let clock = &self.surroundings.clock;
        if let Some(step) = writes::step_of(&mut operation) {
            txn::complete(step, &self.handle, clock)?;
        }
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

    /// Learns the time of the log, if this node leads. If that fails, timestamps stay as they were.
    async fn look_at_time(&self, shard: Option<ShardId>, deadline: Moment) {
        let Some(query) = M::time_query(shard).filter(|_| self.handle.leadership().term().is_some()) else {
            return;
        };
        if let Decision::Done(answer, _) = self.handle.query(query, true, deadline).await
            && let Some(time_ms) = M::time_ms(&answer)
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
        query: M::Query,
        mut stale: bool,
        wait: Duration,
        deadline: Moment,
        mut responder: Responder,
    ) {
        let (id, clock) = (responder.id(), &self.surroundings.clock);
        let until = clock.now().after(wait).min(deadline);
        let mut has_entry = false;
        loop {
            // Enable the notification before the query, so that no entry applied after it is missed.
            let mut applied = std::pin::pin!(self.handle.applied());
            if !wait.is_zero() {
                applied.as_mut().enable();
            }
            let (not_yet, goes_on) = oneshot::channel();
            let (asked, clock_there) = (query.clone(), clock.clone());
            let take = move |responder: Responder, decision: Decision<M::Answer>, stages: Stages| {
                if let Decision::Done(answer, _) = &decision {
                    let needed = M::needed(answer, &asked).filter(|_| !has_entry);
                    if needed.is_some() || (clock_there.now() < until && M::is_awaited(answer, &asked)) {
                        return drop(not_yet.send((responder, needed)));
                    }
                }
                answer_read::<M>(responder, decision, stages);
            };
            self.handle.query_for(query.clone(), stale, deadline, Reading::new(responder, take));
            let Ok((returned, needed)) = goes_on.await else { return };
            responder = returned;
            let Some(entry) = needed else {
                clock.timeout(until.since(clock.now()), applied).await;
                stale = true;
                continue;
            };
            if let Err(refused) = self.check_source(id, deadline).await {
                return responder.respond(refused);
            }
            match self.handle.propose(entry, deadline).await {
                Decision::Done(..) => (has_entry, stale) = (true, true),
                Decision::Refused(denial) => return responder.respond(denied(id, &denial)),
                Decision::Unknown(leader) => {
                    return responder.respond(denied(id, &Denial::NotLeader(leader)));
                }
            }
        }
    }
}

/// Gives the reply to a query that had this outcome.
fn answer_read<M: Served>(responder: Responder, decision: Decision<M::Answer>, stages: Stages) {
    let reply = read::<M>(responder.id(), decision);
    responder.respond_after(stages, reply);
}

#[cfg(all(test, not(madsim)))]
#[path = "requests_tests.rs"]
pub(super) mod tests;
