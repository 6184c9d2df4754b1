//! A client session: its ID and the allocation of sequence numbers.
//!
//! Invariants: a sequence number belongs to one operation and all its retries. Each request carries the lowest number
//! still in use, and the servers discard the cached replies below it. All numbers in use are less than one window above
//! that number.
//!
//! The servers expire idle sessions. An operation whose session has expired is retried in a new session only if no
//! earlier attempt can have been accepted, because it could otherwise run twice.
//!
//! A session is used only if every `OpenSession` with its ID was answered. An unanswered one could arrive after the session
//! has been evicted and create it again without its cached replies, so that a retry would execute a write a second time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt as _;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::{Outcome, Refused};
use crate::context::{CallOptions, Context};
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_env::claims::{Claim, Conclusion};
use eraft_env::park;
use eraft_env::timers::{Moment, Pauses};
use eraft_env::trace::{CommandId, TraceParent};
use eraft_proto::kv as pb;
use eraft_proto::kv::{mutation, request};

/// The most sessions that one operation opens in place of expired ones. One is enough, unless clocks jump.
const RENEWALS_MAX: usize = 3;

/// The maximum number of sessions that are closed concurrently.
const CLOSING_MAX: usize = 64;

pub(super) struct Session {
    context: Arc<Context>,
    /// The shard that the session belongs to, in a sharded store. The session moves with the shard.
    shard: Option<ShardId>,
    state: Mutex<State>,
    /// Admits as many operations as there may be numbers in use, in the order in which they came. Without it, a caller that has
    /// just ended one operation takes the freed number for its next one, and waiting callers never get a number.
    places: Semaphore,
    /// Held by the operation that opens the session, while the others wait.
    opening: tokio::sync::Mutex<()>,
    released: Notify,
}

#[derive(Default)]
struct State {
    /// The id of the open session.
    client: Option<pb::ClientId>,
    /// The id of the session that is being opened. It stays if the caller gives that up.
    offered: Option<pb::ClientId>,
    next: u64,
    in_use: BTreeSet<u64>,
    /// The number of the present session, so that a late release does not affect a later one.
    generation: u64,
}

/// A sequence number in use. It is released when dropped.
struct Number<'a> {
    session: &'a Session,
    client: pb::ClientId,
    sequence: u64,
    acknowledged_below: u64,
    generation: u64,
}

impl Drop for Number<'_> {
    fn drop(&mut self) {
        let mut state = self.session.lock();
        if state.generation == self.generation {
            let was_in_use = state.in_use.remove(&self.sequence);
            debug_assert!(was_in_use, "the sequence number {} was released while in use", self.sequence);
        }
        drop(state);
        self.session.released.notify_waiters();
    }
}

impl Session {
    pub(super) fn new(context: Arc<Context>, shard: Option<ShardId>) -> Self {
        let places = usize::try_from(context.options.session_window).unwrap_or(usize::MAX);
        Self {
            context,
            shard,
            state: Mutex::default(),
            places: Semaphore::new(places.clamp(1, Semaphore::MAX_PERMITS)),
            opening: tokio::sync::Mutex::new(()),
            released: Notify::new(),
        }
    }

    /// Executes `mutation` at most once, over all attempts.
    pub(super) async fn execute(
        &self,
        router: &impl Router,
        mutation: mutation::Operation,
        deadline: Moment,
    ) -> Outcome<pb::Done> {
        self.execute_with(CallOptions::default(), router, mutation, deadline).await
    }

    /// Like [`Self::execute`], for an operation with these options.
    pub(super) async fn execute_with(
        &self,
        CallOptions { parent, pauses, .. }: CallOptions,
        router: &impl Router,
        mutation: mutation::Operation,
        deadline: Moment,
    ) -> Outcome<pb::Done> {
        let mut renewals = 0;
        loop {
            let (_place, number) = match self.number(router, deadline).await {
                Ok(found) => found,
                Err(refused) => return Outcome::Refused(refused),
            };
            park!(self.context.surroundings.buggify, ParkWriteNumbered);
            let execute = pb::Execute {
                client: Some(number.client),
                sequence: number.sequence,
                acknowledged_below: number.acknowledged_below,
                mutation: Some(pb::Mutation { operation: Some(mutation.clone()) }),
            };
            tracing::debug!(target: "eraft::client::session", command = %CommandId::of(&execute), "sending");
            let operation = request::Operation::Execute(execute);
            let request =
                Request { shard: self.shard, session: Some(self), parent, pauses, ..Request::new(operation) };
            let outcome = router.send(&request, deadline).await;
            let conclusion = match outcome {
                Outcome::Ok(_) => Conclusion::Executed,
                Outcome::Refused(_) => Conclusion::NotExecuted,
                Outcome::Unknown(_) => Conclusion::Unknown,
            };
            request.conclude(conclusion, &self.context);
            // The mutation was certainly not executed, whatever the reason. If its session is gone too, it may safely
            // run in another.
            let turned_down = matches!(&outcome, Outcome::Refused(refused) if !refused.unavailable);
            if !turned_down || renewals == RENEWALS_MAX || self.lock().client == Some(number.client) {
                return outcome;
            }
            renewals += 1;
        }
    }

    /// The number of completed operations that have started after the oldest one in flight. They still occupy the window.
    pub(super) fn overtaken(&self) -> u64 {
        let state = self.lock();
        state.in_use.first().map_or(0, |oldest| state.next - oldest - state.in_use.len() as u64)
    }

    /// Closes the session, if it is open and no operation uses it.
    pub(super) async fn close(&self, router: &impl Router, deadline: Moment) {
        if let Some(client) = self.leave() {
            self.send_close(router, client, deadline).await;
        }
    }

    async fn send_close(&self, router: &impl Router, client: pb::ClientId, deadline: Moment) {
        let operation = request::Operation::CloseSession(pb::CloseSession { client: Some(client) });
        let _ = router.send(&Request { shard: self.shard, ..Request::new(operation) }, deadline).await;
    }

    /// Closes as many of `sessions` as possible before the deadline.
    pub(super) async fn close_all(sessions: &[Arc<Self>], router: &impl Router, deadline: Moment) {
        // The compiler cannot prove that this future is `Send` if it holds the iterator across the await.
        let closing: Vec<_> = sessions.iter().map(|session| session.close(router, deadline)).collect();
        futures_util::stream::iter(closing)
            .buffer_unordered(Limit::ConcurrentCalls.of(CLOSING_MAX))
            .collect::<()>()
            .await;
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the session")
    }

    /// Records that the session of `asked` has expired on the servers. The next operation opens a new session, unless
    /// one is already open.
    pub(super) fn forget(&self, asked: &request::Operation) {
        let mut state = self.lock();
        if matches!(asked, request::Operation::Execute(execute) if execute.client == state.client) {
            state.client = None;
        }
    }

    /// Takes the open session away from this client and returns its id; `None` if there is none or it is in use.
    fn leave(&self) -> Option<pb::ClientId> {
        let mut state = self.lock();
        if state.in_use.is_empty() { state.client.take() } else { None }
    }

    /// Returns a number for one operation, and the place that goes with it. Opens a session if there is none.
    async fn number(
        &self,
        router: &impl Router,
        deadline: Moment,
    ) -> Result<(SemaphorePermit<'_>, Number<'_>), Refused> {
        let too_many = || {
            let detail = "this client has too many operations in flight".to_owned();
            Refused::unavailable(detail)
        };
        let place = match self.places.try_acquire() {
            Ok(place) => place,
            Err(_) => match self.context.until(deadline, self.places.acquire()).await {
                Some(Ok(place)) => place,
                Some(Err(_)) | None => return Err(too_many()),
            },
        };
        loop {
            let mut released = std::pin::pin!(self.released.notified());
            released.as_mut().enable();
            match self.take() {
                Taken::Number(number) => return Ok((place, number)),
                Taken::NotOpen => self.open(router, deadline).await?,
                Taken::WindowFull => {
                    if self.context.until(deadline, released).await.is_none() {
                        return Err(too_many());
                    }
                }
            }
        }
    }

    fn take(&self) -> Taken<'_> {
        let mut state = self.lock();
        let Some(client) = state.client else { return Taken::NotOpen };
        let sequence = state.next;
        let acknowledged_below = state.in_use.first().copied().unwrap_or(sequence);
        let window = self.context.options.session_window.max(1);
        if sequence >= acknowledged_below.saturating_add(window) {
            return Taken::WindowFull;
        }
        state.next += 1;
        let is_unused = state.in_use.insert(sequence);
        debug_assert!(is_unused, "two operations share the sequence number {sequence}");
        let generation = state.generation;
        Taken::Number(Number { session: self, client, sequence, acknowledged_below, generation })
    }

    /// Returns an id for the next session. If the caller gave up opening the last one, it is the same id again: otherwise
    /// impatient callers would leave one session after the other at the servers, until these take no more.
    fn offer(&self) -> pb::ClientId {
        *self.lock().offered.get_or_insert_with(|| {
            let mut draw = self.context.draw_id();
            pb::ClientId { high: draw.bits(), low: draw.bits() }
        })
    }

    async fn open(&self, router: &impl Router, deadline: Moment) -> Result<(), Refused> {
        let _one = match self.opening.try_lock() {
            Ok(one) => one,
            Err(_) => {
                // The operation that opens the session may have a later deadline than this one.
                self.context.until(deadline, self.opening.lock()).await.ok_or_else(|| {
                    let detail =
                        "timed out waiting for another operation to open the client's session".to_owned();
                    Refused::unavailable(detail)
                })?
            }
        };
        if self.lock().client.is_some() {
            return Ok(());
        }
        // An ID that is still on offer belongs to an earlier caller, who gave up before the reply.
        let is_unanswered = AtomicBool::new(self.lock().offered.is_some());
        let client = self.offer();
        let operation = request::Operation::OpenSession(pb::OpenSession { client: Some(client) });
        let request =
            Request { shard: self.shard, is_unanswered: Some(&is_unanswered), ..Request::new(operation) };
        let opened = router.send(&request, deadline).await;
        park!(self.context.surroundings.buggify, ParkSessionOpened);
        self.lock().offered = None;
        match opened {
            // The caller finds no open session and opens another one.
            Outcome::Ok(_) if is_unanswered.load(Ordering::Relaxed) => {
                // Boxed, so that this rare step does not enlarge the future of every write.
                Box::pin(self.send_close(router, client, deadline)).await;
                Ok(())
            }
            Outcome::Ok(_) => {
                let mut state = self.lock();
                state.client = Some(client);
                (state.next, state.in_use, state.generation) = (1, BTreeSet::new(), state.generation + 1);
                Ok(())
            }
            Outcome::Refused(refused) => Err(refused),
            Outcome::Unknown(detail) => Err(Refused::of_failed_step(detail)),
        }
    }
}

enum Taken<'a> {
    Number(Number<'a>),
    NotOpen,
    WindowFull,
}

/// A request to whichever node can execute it.
pub(super) struct Request<'a> {
    pub operation: request::Operation,
    /// The target shard, in a sharded store.
    pub shard: Option<ShardId>,
    /// The session of a mutation. If set, an attempt that got no response may have been executed.
    pub session: Option<&'a Session>,
    /// The span that the request belongs to.
    pub parent: Option<TraceParent>,
    /// See [`CallOptions::pauses`].
    pub pauses: Option<Pauses>,
    /// Set when an attempt ends without a reply, so that a node may still receive that attempt.
    pub is_unanswered: Option<&'a AtomicBool>,
    /// If set, the deadline only limits the search for a leader. One that is alive is awaited until this later time.
    pub extends_to: Option<Moment>,
}

impl Request<'_> {
    /// Has the simulator check the client's `conclusion`, if the request is a write. Does nothing in production.
    pub(super) fn conclude(&self, conclusion: Conclusion, context: &Context) {
        if let request::Operation::Execute(write) = &self.operation {
            context.surroundings.buggify.claim(Claim::Concluded { write, conclusion });
        }
    }
}

/// Finds the node that executes a request.
pub(super) trait Router {
    /// Sends `request` until there is an answer or the deadline passes.
    fn send(&self, request: &Request<'_>, deadline: Moment)
    -> impl Future<Output = Outcome<pb::Done>> + Send;
}

#[cfg(all(test, not(madsim)))]
mod tests;
