//! The retry state of one request: classifies each response, picks the next node, and determines the final outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use prost::Message as _;

use super::super::connection::{Connection, Lost};
use super::super::{ErrorCode, Outcome, Refused, code_of_text};
use super::callee::Callee;
use super::failover::{Failover, Retry};
use super::overdue::{Ended, LARGE_BYTES, Overdue};
use super::{Group, Referral, wait_of};
use crate::context::Context;
use crate::patience::{Start, grown};
use crate::session::Request;
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, NodeId};
use eraft_env::buggify::Point;
use eraft_env::claims::Conclusion;
use eraft_env::frames::MESSAGE_BYTES_MAX;
use eraft_env::names::written;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_env::trace::TraceContext;
use eraft_proto::kv::{self as pb, RefusedReason, reply, request::Operation};

/// When the simulator forces a client to be hasty, it waits only for this fraction of the time for an answer.
const HASTE: u32 = 32;

/// The most bytes of a request. The connection adds its id.
const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 16;

const PAUSED: &str = "the process was paused or suspended after it had received this write or its connection, so the cluster may have \
                      forgotten the idempotency key; if the write is less than ten minutes old, send it again on a new connection";

/// The result of one attempt.
#[allow(
    clippy::large_enum_variant,
    reason = "`Ended` is the common case, and is matched as soon as it is returned"
)]
pub enum Attempt {
    /// The operation has ended.
    Ended(Outcome<pb::Done>),
    /// Another node may help, or the same one later. Holds the leader, if the node named one.
    Again(Option<Referral>),
    /// The group does not serve the shard, according to the config that it has adopted.
    Elsewhere(ConfigNum),
    /// The shard belongs to the group, but its data has not arrived there yet.
    NotArrived,
    /// The key is of another shard: the group's cluster has another number of shards than the client's config.
    OtherShard,
}

/// The code and the message of a failed attempt.
type Cause = (ErrorCode, String);

/// Returns the cause of an attempt that has failed without a refusal, and so without a code.
fn cause_of(detail: String) -> Cause {
    (code_of_text(&detail), detail)
}

/// The attempts of one request that have timed out at one node.
#[derive(Clone, Copy, Default)]
struct Timeouts {
    count: u32,
    last: Moment,
}

/// A deadline extends for this many attempts that are longer than the first.
const LONGER_ATTEMPTS_MAX: u32 = 3;

/// The retry state of one request, whose attempts may go to several groups.
pub struct Attempts<'a> {
    context: &'a Context,
    request: &'a Request<'a>,
    deadline: Moment,
    /// The time to which a slow leader may extend `deadline`.
    extends_to: Moment,
    /// The attempts that a node has refused because it could not start them in time.
    too_short: u32,
    /// The node that has refused the last of them, until it is asked again.
    lacked_time: Option<NodeId>,
    backoff_ms: u64,
    failover: Failover,
    maybe_taken: bool,
    /// The attempts that have timed out. After one, a long poll stops waiting for news, because otherwise each connection that a firewall has
    /// silently dropped would cost the whole wait.
    timeouts: BTreeMap<SocketAddr, Timeouts>,
    /// The nodes that will never take this request: one of the two does not trust the other, or the address is not of
    /// this group. Once these are all, further attempts do not help.
    barred_at: BTreeSet<SocketAddr>,
    /// Whether one of them belongs to another cluster, so that the group may be at other addresses.
    has_met_other_cluster: bool,
    /// The member after which to resume in the client's list once a member outside the list has been tried. Initially
    /// this is the first member that named a leader, and later the member that was tried last.
    turn: Option<NodeId>,
    /// The last error.
    last: Option<Cause>,
}

impl<'a> Attempts<'a> {
    pub fn new(context: &'a Context, request: &'a Request<'a>, deadline: Moment) -> Self {
        let backoff_ms = context.options.backoff_ms.0;
        let barred_at = BTreeSet::new();
        let extends_to = request.extends_to.unwrap_or_else(|| context.extension_of(deadline)).max(deadline);
        Self {
            context,
            request,
            // An earlier step of the operation may have used up the time.
            deadline: context.progress_until().clamp(deadline, extends_to),
            extends_to,
            too_short: 0,
            lacked_time: None,
            backoff_ms,
            failover: Failover::default(),
            maybe_taken: false,
            timeouts: BTreeMap::new(),
            barred_at,
            has_met_other_cluster: false,
            turn: None,
            last: None,
        }
    }

    pub fn has_time(&self) -> bool {
        self.context.clock().now() < self.deadline
    }

    /// The time until which the request may last as long as nodes answer.
    pub fn extends_to(&self) -> Moment {
        self.extends_to
    }

    /// Makes one attempt at `node` of `group`.
    pub async fn at(&mut self, group: &Group, node: NodeId) -> Attempt {
        if self.context.host().is_some_and(|host| !host.is_initialized()) {
            self.note(ErrorCode::Unavailable, "this node is not a member of a group yet".to_owned());
            return Attempt::Again(None);
        }
        let Some(connection) = group.connection(node) else { return Attempt::Again(None) };
        let mut pause = Duration::ZERO;
        let called = loop {
            let route = group.route();
            match self.call(group, &connection, route, !pause.is_zero()).await {
                Ok(_)
                    if route.receiver.zip(group.id).is_some_and(|(asked, id)| {
                        self.context.cluster.epochs.of(id).check(asked).is_err()
                    }) =>
                {
                    break Err(Lost::Sent("the group was replaced while it answered".to_owned()));
                }
                // Another node would not help, and most locks end within a commit.
                Ok(pb::Reply { outcome: Some(reply::Outcome::Refused(refused)), .. }) if refused.locked => {
                    self.note(
                        ErrorCode::KeyLocked,
                        format!("{}: {}", written(connection.address()), refused.detail),
                    );
                    if !Box::pin(self.context.wait_for_lock(&mut pause, self.deadline)).await {
                        return Attempt::Ended(self.refused(true));
                    }
                }
                called => break called,
            }
        };
        let is_down = matches!(called, Err(Lost::NotSent(_) | Lost::Sent(_))) && connection.is_down();
        let is_repeated = is_down && self.failover.note_down(connection.address());
        let (attempt, (code, detail)) = match called {
            Ok(reply) => match self.judge(group, node, reply) {
                (Some(done @ Attempt::Ended(Outcome::Ok(_))), _) => return done,
                other => other,
            },
            // Quick retries at one dead node must not discredit the client's whole list.
            Err(Lost::NotSent(detail)) if is_repeated && node <= group.last_listed => {
                group.turn(node);
                (Some(Attempt::Again(None)), cause_of(detail))
            }
            Err(Lost::NotSent(detail)) => {
                group.forget(node);
                (Some(Attempt::Again(None)), cause_of(detail))
            }
            Err(Lost::Paused) => {
                self.note(ErrorCode::Unavailable, PAUSED.to_owned());
                return Attempt::Ended(self.refused(true));
            }
            Err(Lost::Crowded) => (
                Some(Attempt::Again(None)),
                (
                    ErrorCode::Unavailable,
                    "too many requests are queued on the connection to this node".to_owned(),
                ),
            ),
            Err(Lost::Sent(detail)) => {
                group.turn(node);
                if !is_down {
                    let timeouts = self.timeouts.entry(connection.address()).or_default();
                    *timeouts = Timeouts { count: timeouts.count + 1, last: self.context.clock().now() };
                }
                // Still connecting after a whole attempt, so the node counts as unreachable. A node outside the
                // client's list is exempt: it would lose its connection, which may only be slow.
                if connection.is_opening() && node <= group.last_listed {
                    group.forget(node);
                }
                self.note_unanswered();
                // The deadline ended this attempt early. The error of an earlier attempt tells more than that.
                if !self.has_time() && self.last.is_some() {
                    return Attempt::Again(None);
                }
                (Some(Attempt::Again(None)), cause_of(detail))
            }
            Err(Lost::TurnedAway(detail)) => {
                let (code, detail) = cause_of(detail);
                if code == ErrorCode::WrongCluster {
                    group.forget(node);
                    self.has_met_other_cluster = true;
                }
                (None, (code, detail))
            }
            Err(Lost::Barred(detail)) => (None, cause_of(detail)),
            Err(Lost::TooLarge(detail)) => (None, (ErrorCode::RequestTooLarge, detail)),
        };
        self.note(code, format!("{}: {detail}", written(connection.address())));
        if self.request.session.is_some() && !self.maybe_taken {
            self.request.conclude(Conclusion::NotYetExecuted, self.context);
        }
        park!(self.context.surroundings.buggify, ParkAttemptFailed);
        if self.request.session.is_some() && self.context.surroundings.buggify.forces(Point::EarlyDeadline) {
            self.deadline = self.context.clock().now();
        }
        attempt.unwrap_or_else(|| {
            self.barred_at.insert(connection.address());
            if self.is_barred(group) { Attempt::Ended(self.turned_down()) } else { Attempt::Again(None) }
        })
    }

    /// Whether every member of `group` has permanently rejected this request.
    pub fn is_barred(&self, group: &Group) -> bool {
        let is_barred = |address: &SocketAddr| self.barred_at.contains(address);
        !self.barred_at.is_empty()
            && group.lock().values().all(|member| is_barred(&member.address()))
            && (!self.has_met_other_cluster || group.latest_others().addresses.iter().all(is_barred))
    }

    /// Extends the deadline, if it may extend, so that one of the first few longer attempts has its whole time. Otherwise a source that
    /// has to ask its controllers over a slow link would refuse every request for a shard.
    fn make_time_for_longer_attempt(&mut self) {
        if self.too_short <= LONGER_ATTEMPTS_MAX {
            let needed = grown(self.context.attempt_timeout(), self.too_short);
            self.deadline = self.deadline.max(self.context.clock().now().after(needed).min(self.extends_to));
        }
    }

    /// Records that a node may have received the request, or may still receive it, without the client seeing the reply.
    fn note_unanswered(&mut self) {
        self.maybe_taken |= self.request.session.is_some();
        if let Some(is_unanswered) = self.request.is_unanswered {
            is_unanswered.store(true, Ordering::Relaxed);
        }
    }

    async fn call(
        &mut self,
        group: &Group,
        connection: &Connection,
        route: pb::Route,
        was_locked: bool,
    ) -> Result<pb::Reply, Lost> {
        // Redirects over a slow link may have used the time since the refusal.
        if self.lacked_time.take_if(|node| *node == connection.node()).is_some() {
            self.make_time_for_longer_attempt();
        }
        let context = self.context;
        let clock = context.clock();
        let started = clock.now();
        let (operation, wait) = self.operation(!self.timeouts.is_empty());
        let timeout = context.attempt_timeout();
        let mut left = self.deadline.since(started).min(grown(timeout, self.too_short).saturating_add(wait));
        let is_hasty = context.surroundings.buggify.forces(Point::HastyClient);
        if is_hasty {
            left /= HASTE;
        }
        let request = self.request_for(operation, left, route, was_locked);
        let bytes = request.encoded_len();
        if bytes > REQUEST_BYTES_MAX {
            let detail = format!("the request has {bytes} bytes; at most {REQUEST_BYTES_MAX} are allowed");
            return Err(Lost::TooLarge(detail));
        }
        let mut start = Start {
            at: started,
            timeout,
            expiry: started.after(left),
            deadline: self.deadline,
            is_large: bytes >= LARGE_BYTES,
            ..Start::default()
        };
        let may_extend = mutate!(context.options.mutants, !is_hasty && start.expiry < self.extends_to, AsyncSlowTransferCut => false);
        let callee = Callee { context, connection };
        let (mut reply, unspent) = callee.send(request, self.request.pauses, left).await?;
        let margin = if may_extend { start.expiry.since(start.first_ping()) } else { Duration::ZERO };
        let answered = mutate!(context.options.mutants, clock.within(unspent.saturating_sub(margin), &mut reply).await,
            AsyncDeadlineWithoutTimer => Some((&mut reply).await));
        match answered {
            Some(answered) => return answered,
            None if !may_extend => return Err(connection.unanswered(unspent)),
            None => {}
        }

        let timeouts = self.timeouts.get(&connection.address()).copied();
        let alive_since =
            timeouts.map_or(Moment(started.0.saturating_sub(timeout)), |timeouts| timeouts.last);
        start.timeouts = timeouts.unwrap_or_default().count;
        start.was_alive = connection.was_alive(alive_since);
        start.slow_answer = *connection.slow_answer();
        let Ended { reply, has_stray_copy, extended_to } = {
            let others = group.connections_besides(connection.address());
            let copy = || self.request_for(self.operation(true).0, left, route, was_locked);
            let needs_leader = self.request.needs_leader();
            let overdue = Overdue {
                callee,
                others: &others,
                start,
                needs_leader,
                deadline: self.extends_to,
                copy: &copy,
                pauses: self.request.pauses,
            };
            // Boxed, so that this rare step does not enlarge the future of every request.
            overdue.wait(Box::pin(reply)).boxed().await
        };
        if has_stray_copy {
            self.note_unanswered();
        }
        // An attempt just before the deadline is overdue from its start. If it counted, a node that keeps refusing the request would
        // extend the deadline again and again.
        if clock.now().since(started) >= timeout {
            self.deadline = self.deadline.max(extended_to);
        }
        reply
    }

    /// Returns the operation to send, and the time for which the node may deliberately delay its reply.
    fn operation(&self, follows_timeout: bool) -> (Operation, Duration) {
        let mut operation = self.request.operation.clone();
        // A poll can be repeated without its wait, but a lock would then be refused.
        let skips_wait = follows_timeout && !matches!(operation, Operation::Step(_));
        if skips_wait && let Some(wait_ms) = wait_of(&mut operation) {
            *wait_ms = 0;
        }
        let wait = Duration::from_millis(wait_of(&mut operation).map_or(0, |wait_ms| *wait_ms));
        (operation, wait)
    }

    /// Returns the request for `operation`, which the node has to start within `left`.
    fn request_for(
        &self,
        operation: Operation,
        left: Duration,
        route: pb::Route,
        was_locked: bool,
    ) -> pb::Request {
        let deadline_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
        let operation = match operation {
            // A stale read need not wait for a lock, but only a lookup can skip it.
            Operation::Get(get) if get.stale && was_locked => Operation::Lookup(pb::Lookup {
                read: Some(pb::lookup::Read::Get(get)),
                ..pb::Lookup::default()
            }),
            operation => operation,
        };
        let mut request = pb::Request {
            deadline_ms,
            operation: Some(operation),
            shard: self.request.shard.map(|shard| shard.0),
            route: Some(route).filter(|route| *route != pb::Route::default()),
            ..pb::Request::default()
        };
        let trace = self
            .request
            .parent
            .map(TraceContext::from)
            .or_else(|| self.context.trace.get().map(|trace| (*trace).into()));
        if let Some(trace) = trace {
            trace.attach(&mut request);
        }
        request
    }

    /// Returns what `reply` means, or `None` if `node` will never take the request; and the reason.
    fn judge(&mut self, group: &Group, node: NodeId, reply: pb::Reply) -> (Option<Attempt>, Cause) {
        group.heard(node, reply.outcome.as_ref());
        let refused = match reply.outcome {
            Some(reply::Outcome::Done(done)) => {
                if !self.request.is_stale_read() {
                    group.first.store(node.0, Ordering::Relaxed);
                }
                return (Some(Attempt::Ended(Outcome::Ok(done))), (ErrorCode::Rejected, String::new()));
            }
            Some(reply::Outcome::Unknown(unknown)) => {
                self.maybe_taken |= self.request.session.is_some();
                let referral = Referral::new(unknown.leader, &unknown.leader_address);
                return (Some(Attempt::Again(referral)), cause_of(unknown.detail));
            }
            Some(reply::Outcome::Refused(refused)) => refused,
            None => {
                self.maybe_taken |= self.request.session.is_some();
                return (
                    Some(Attempt::Again(None)),
                    (
                        ErrorCode::Unavailable,
                        "the node's reply contains neither a result nor an error".to_owned(),
                    ),
                );
            }
        };
        group.learn(&refused);
        if refused.reason() == RefusedReason::RefusedDeadline {
            self.too_short += 1;
            self.lacked_time = Some(node);
            self.make_time_for_longer_attempt();
        }
        let code = refused.error_code();
        let attempt = match refused.reason() {
            RefusedReason::RefusedNotLeader
            | RefusedReason::RefusedOverloaded
            | RefusedReason::RefusedDeadline
            | RefusedReason::RefusedUnhealthy => {
                Attempt::Again(Referral::new(refused.leader, &refused.leader_address))
            }
            RefusedReason::RefusedElsewhere => Attempt::Elsewhere(ConfigNum(refused.config)),
            RefusedReason::RefusedNotArrived => Attempt::NotArrived,
            RefusedReason::RefusedMalformed if code == ErrorCode::WrongShard => Attempt::OtherShard,
            RefusedReason::RefusedNotServed => return (None, (code, refused.detail)),
            RefusedReason::RefusedFull
            | RefusedReason::RefusedSessionsFull
            | RefusedReason::RefusedNotUpgraded => {
                self.note(code, refused.detail.clone());
                Attempt::Ended(self.refused(true))
            }
            reason => {
                if let (RefusedReason::RefusedSessionExpired, Some(session)) = (reason, self.request.session)
                {
                    session.forget(&self.request.operation);
                }
                self.note(code, refused.detail.clone());
                Attempt::Ended(self.turned_down())
            }
        };
        (Some(attempt), (code, refused.detail))
    }

    fn last(&self) -> (ErrorCode, &str) {
        match &self.last {
            Some((code, detail)) => (*code, detail),
            None => (ErrorCode::Unavailable, "no node could be contacted"),
        }
    }

    /// Remembers the last error.
    pub fn note(&mut self, code: ErrorCode, detail: String) {
        self.last = Some((code, detail));
    }

    /// Returns the next node of `group` to try, backing off first if that helps. The first redirect to a leader is
    /// followed immediately. Later ones are delayed, because redirects can form a cycle. A failover shortens the delays.
    pub async fn follow(&mut self, group: &Group, node: NodeId, referral: Option<Referral>) -> NodeId {
        let followed = referral.as_ref().and_then(|referral| group.referred(node, referral));
        if followed.is_some() {
            self.turn.get_or_insert(node);
        }
        if let (None, Some(Referral { leader, address: None })) = (followed, referral) {
            let (code, last) = self.last();
            self.note(
                code,
                format!("{last}; the leader is {leader}, so add its address to the list of nodes"),
            );
        }
        let is_first_redirect = followed.is_some() && self.backoff_ms <= self.context.options.backoff_ms.0;
        match self.failover.retry(|| Some(group.lock().get(&followed?)?.address())) {
            Retry::Immediately => {}
            Retry::Soon => self.sleep().await,
            Retry::WithBackoff if is_first_redirect => self.slow_down(),
            Retry::WithBackoff => self.pause().await,
        }
        followed.unwrap_or_else(|| self.next(group, node))
    }

    /// The member to ask after `node`, which has named no other one.
    fn next(&mut self, group: &Group, node: NodeId) -> NodeId {
        if node <= group.last_listed {
            return group.next(node);
        }
        // Another member may have named `node` as the leader. If the search restarted from the top of the list each
        // time, that member would name `node` again, and the later members, one of which may be the leader, would never
        // be tried. The next operation may have time only for that redirect, so it also starts after that member.
        if let Some(turn) = self.turn {
            group.turn(turn);
            group.turn(node);
        }
        let next = group.next(self.turn.unwrap_or(node));
        self.turn = Some(next);
        next
    }

    /// Sleeps for the current backoff and then increases it.
    pub async fn pause(&mut self) {
        self.sleep().await;
        self.slow_down();
    }

    async fn sleep(&self) {
        let jitter = &self.context.jitter;
        let pause_ms = jitter
            .lock()
            .expect("nothing panics while it draws")
            .next()
            .between(self.backoff_ms / 2, self.backoff_ms);
        let clock = self.context.clock();
        let pause = Duration::from_millis(pause_ms).min(self.deadline.since(clock.now()));
        clock.sleep(pause).await;
    }

    fn slow_down(&mut self) {
        mutate!(self.context.options.mutants, (), AsyncNoBackoff => return);
        self.backoff_ms = self.context.longer(self.backoff_ms);
    }

    /// The outcome if the last response shows that retrying cannot succeed.
    pub fn turned_down(&self) -> Outcome<pb::Done> {
        self.refused(false)
    }

    /// The outcome after a refusal that ends the attempts. With `unavailable`, the same may be taken later.
    fn refused(&self, unavailable: bool) -> Outcome<pb::Done> {
        let (code, detail) = self.last();
        if self.maybe_taken {
            Outcome::Unknown(format!("an earlier attempt may have been executed; last attempt: {detail}"))
        } else {
            Outcome::Refused(Refused::new(code, unavailable, detail))
        }
    }

    /// The outcome if no attempt got a response in time.
    pub fn given_up(&self) -> Outcome<pb::Done> {
        let (code, last) = self.last();
        if self.maybe_taken {
            Outcome::Unknown(format!("no answer before the deadline; last attempt: {last}"))
        } else {
            let detail = format!("no node accepted the request before the deadline; last attempt: {last}");
            Outcome::Refused(Refused::new(code, true, detail))
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::testing::{options, surroundings};
    use eraft_proto::kv::request;

    /// If the list has one address, the silent leader comes behind it again.
    #[test]
    fn the_list_follows_a_silent_leader_that_is_not_in_it() {
        let context = Context::new(options(([127, 0, 0, 1], 1).into()), surroundings());
        let group = Group::new(context.clone(), &context.options.nodes);
        let leader = group.reach(&mut group.lock(), ([127, 0, 0, 1], 2).into(), 0).expect("there is room");
        group.first.store(leader.0, Ordering::Relaxed);
        let get = pb::Get { key: "a".into(), stale: false };
        let request = Request::new(request::Operation::Get(get));
        let mut attempts = Attempts::new(&context, &request, context.deadline());

        group.turn(leader);
        assert_eq!([attempts.next(&group, leader), group.first()], [NodeId(1); 2]);
        group.turn(leader); // another operation that it did not answer
        assert_eq!(group.first(), NodeId(1));
    }
}
