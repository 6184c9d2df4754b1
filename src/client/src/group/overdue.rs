//! Waits for a reply that is late, for as long as [`Patience`] allows. Pings the node and the other members meanwhile.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};

use super::callee::Callee;
use crate::connection::{Connection, Lost, Role};
use crate::patience::{Patience, Sign, SlowAnswer, Start};
use eraft_base::mutants::mutate;
use eraft_env::timers::{Moment, Pauses};
use eraft_proto::kv::{self as pb, RefusedReason, done, reply};

/// From this size on, a request may need longer than an attempt timeout to reach the node.
pub(super) const LARGE_BYTES: usize = 64 << 10;

/// The copies of a request that are in flight. Each yields the time at which it was sent, and its reply.
type Copies<'a> = FuturesUnordered<BoxFuture<'a, (Moment, Result<pb::Reply, Lost>)>>;

/// An attempt that has used up most of its timeout.
pub(super) struct Overdue<'a> {
    pub callee: Callee<'a>,
    /// The other members of the group.
    pub others: &'a [Arc<Connection>],
    pub start: Start,
    /// Whether a follower would only redirect the request.
    pub needs_leader: bool,
    /// The time at which the attempt ends in any case.
    pub deadline: Moment,
    /// Creates a copy of the request.
    pub copy: &'a (dyn Fn() -> pb::Request + Sync),
    /// See [`CallOptions::pauses`](crate::context::CallOptions::pauses).
    pub pauses: Option<Pauses>,
}

/// The end of an overdue attempt.
pub(super) struct Ended {
    pub reply: Result<pb::Reply, Lost>,
    /// Whether another copy of the request may have taken effect, or may still do so.
    pub has_stray_copy: bool,
    /// The time until which the node has earned the client's patience, if it has earned any.
    pub extended_to: Moment,
}

impl<'a> Overdue<'a> {
    pub async fn wait(self, reply: BoxFuture<'a, Result<pb::Reply, Lost>>) -> Ended {
        let Self { callee, start, pauses, .. } = self;
        let Callee { context, connection } = callee;
        let clock = context.clock();
        let mut patience = Patience::new(start);
        let may_be_transfer = start.was_alive && (start.is_large || start.timeouts > 0);
        let _transfer = may_be_transfer.then(|| connection.begin_transfer());
        let beside = patience
            .is_uploading()
            .then(|| Connection::new(connection.node(), connection.address(), context));
        let mut beside_pings = SelectAll::new();
        beside_pings
            .extend(beside.iter().map(|connection| Callee { context, connection }.pings(start.at).boxed()));
        let mut pings = callee.pings(start.at).boxed();
        let mut rivals = self.rivals();
        // Leaving a follower early would put a second large request on the same link.
        let mut heeds_rivals = self.needs_leader && !start.is_large;
        let mut copies = Copies::new();
        copies.push(reply.map(move |reply| (start.at, reply)).boxed());
        let mut extended_to = Moment::default();
        let (sent, reply) = loop {
            let path = mutate!(context.options.mutants, connection.path(),
                ClientAttemptTimeoutFixed => crate::patience::Path { heard: connection.path().heard, ..Default::default() });
            patience.observe(Sign::Alive, path.heard);
            let now = clock.now();
            let expiry = patience.expiry(path).min(self.deadline);
            if now >= expiry {
                let waited = Duration::from_millis(now.since(start.at).as_millis() as u64);
                return Ended {
                    reply: Err(connection.unanswered(waited)),
                    has_stray_copy: true,
                    extended_to,
                };
            }
            let confirmed_until = patience.confirmed_until(path).min(self.deadline);
            if patience.is_extension(confirmed_until) {
                extended_to = confirmed_until;
                context.note_progress(confirmed_until);
            }
            if patience.repeat_at().is_some_and(|due| due <= now) {
                patience.repeated(now);
                let request = (self.copy)();
                let reply = async move { callee.send(request, pauses, start.timeout).await?.0.await };
                copies.push(reply.map(move |reply| (now, reply)).boxed());
            }
            tokio::select! {
                biased;
                Some(answered) = copies.next() => break answered,
                Some((role, at)) = pings.next(), if !connection.is_opening() => {
                    heeds_rivals |= role == Role::Leader;
                    let is_follower = mutate!(context.options.mutants, role == Role::Follower, ClientAttemptTimeoutFixed => true);
                    patience.observe(if is_follower { Sign::Follows } else { Sign::Leads }, at);
                }
                Some(at) = rivals.next(), if heeds_rivals && patience.is_extension(expiry) => patience.observe(Sign::Rival, at),
                Some((_, at)) = beside_pings.next(), if patience.is_uploading() => patience.observe(Sign::Alive, at),
                () = clock.sleep_until(patience.repeat_at().map_or(expiry, |due| due.min(expiry))) => {}
            }
        };
        let mut has_stray_copy = !copies.is_empty();
        if let Ok(pb::Reply { outcome: Some(outcome), .. }) = &reply {
            let now = clock.now();
            if matches!(outcome, reply::Outcome::Done(_)) {
                // The next step of the operation gets its chance to show progress too.
                context.note_progress(now.after(start.timeout));
                let took = now
                    .since(sent)
                    .saturating_sub(start.expiry.since(start.at).saturating_sub(start.timeout));
                *connection.slow_answer() = SlowAnswer { at: now, took };
            }
            if has_stray_copy && decides_on_session(outcome) {
                let within = start.timeout.min(self.deadline.since(now));
                let agree = copies.all(|(_, other)| {
                    ready(other.is_ok_and(|it| it.outcome.as_ref().is_some_and(|it| is_alike(it, outcome))))
                });
                has_stray_copy = clock.timeout(within, agree).await != Some(true);
            }
        }
        Ended { reply, has_stray_copy, extended_to }
    }

    /// Yields the times at which another member has claimed to lead. It sends nothing until it is polled.
    fn rivals(&self) -> SelectAll<BoxStream<'a, Moment>> {
        let context = self.callee.context;
        mutate!(context.options.mutants, (), ClientStuckLeaderAwaited => return SelectAll::new());
        let mut rivals = SelectAll::new();
        for connection in self.others {
            let answers = Callee { context, connection }.pings(self.start.at);
            rivals.push(answers.filter_map(|(role, at)| ready((role == Role::Leader).then_some(at))).boxed());
        }
        rivals
    }
}

/// Whether the client can act on `outcome` only if no copy of the request is astray. A node answers all copies together.
fn decides_on_session(outcome: &reply::Outcome) -> bool {
    match outcome {
        reply::Outcome::Done(done) => matches!(done.result, Some(done::Result::SessionOpened(_))),
        reply::Outcome::Refused(refused) => refused.reason() == RefusedReason::RefusedSessionExpired,
        reply::Outcome::Unknown(_) => false,
    }
}

fn is_alike(one: &reply::Outcome, other: &reply::Outcome) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}
