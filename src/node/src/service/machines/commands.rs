//! Turns a client's command into a log entry, and proposes it.

use std::sync::Arc;

use bytes::Bytes;

use super::services::NodePipeline;
use super::{txn, writes};
use crate::replica::{Decision, Denial, entry_trace};
use crate::service::Refusal;
use crate::service::pipeline::flow::{Call, Flow};
use crate::service::pipeline::in_flight::{Entry, First};
use crate::service::pipeline::replies::{decided, denied, refusal_of, unknown};
use eraft_base::types::ShardId;
use eraft_env::buggify::Point;
use eraft_env::park;
use eraft_env::spawn;
use eraft_env::timers::Moment;
use eraft_env::trace::{Stages, TraceParent};
use eraft_proto::kv::{self as pb, command};

/// The first attempt of a command at this node, and the handle that answers later attempts.
type FirstAttempt = (Call<command::Operation>, First);

impl NodePipeline {
    /// Gives a retry the result of the same command, if that is still in flight.
    pub(super) fn join_earlier_attempt(
        self: &Arc<Self>,
        call: Call<command::Operation>,
    ) -> Flow<FirstAttempt> {
        let outcome = match self.in_flight.enter(call.shard, &call.operation) {
            Entry::First(first) => return Flow::Next((call, first)),
            Entry::Joined(outcome) => outcome,
        };
        let responder = call.responder;
        let id = responder.id();
        Flow::later(async move {
            responder.respond(match outcome.await {
                Ok(outcome) => pb::Reply { id, outcome: Some(outcome), cluster: 0 },
                Err(_) => {
                    let detail = "this node stopped tracking an earlier attempt of this request, which may \
                                  or may not have been executed";
                    unknown(id, detail, 0)
                }
            });
        })
    }

    /// Proposes a command, after the delay that a migration imposes and the checks of the quota.
    ///
    /// The command runs independently of its client, even while the client's stream is not polled. A client that times out closes
    /// the connection, and its retry on a new connection joins this command, which therefore must not stall.
    pub(super) fn propose(self: &Arc<Self>, (call, first): FirstAttempt) {
        let Call { operation, shard, deadline, responder } = call;
        let (id, parent) = (responder.id(), responder.parent());
        let end = move |stages: Stages, reply: pb::Reply| {
            first.finish(reply.outcome.as_ref());
            responder.respond_after(stages, reply);
        };
        let throttled_until =
            self.services.live_migration.admit_write(shard, &operation, &self.surroundings.clock, deadline);
        let may_wait = matches!(operation, command::Operation::OpenSession(_))
            || throttled_until.is_some()
            || self.awaits_records(&operation)
            || self.blocked(&operation).is_some();
        // The replica's loop can answer any other command, which saves a task.
        if !may_wait && self.surroundings.buggify.usually(Point::AnswerFromLoop) {
            let machine = self.machine.clone();
            return match self.entry(operation, shard, parent) {
                Ok(entry) => self.handle.propose_then(entry, deadline, move |decision, stages| {
                    end(stages, decided(&machine, id, decision));
                }),
                Err(refused) => end(Stages::default(), refusal_of(id, refused)),
            };
        }
        let node = self.clone();
        drop(spawn(async move {
            if let Some(until) = throttled_until {
                node.services.live_migration.delay_write(until, &node.surroundings.clock).await;
            }
            let (stages, reply) = node.execute(id, operation, shard, parent, deadline).await;
            end(stages, reply);
        }));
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
        let entry = match self.entry_if_room(id, operation, shard, parent, deadline).await {
            Ok(entry) => entry,
            Err(refused) => return (Stages::default(), refused),
        };
        park!(self.surroundings.buggify, ParkCommandAdmitted);
        let (decision, stages) = self.handle.propose_timed(entry, deadline).await;
        (stages, decided(&self.machine, id, decision))
    }

    /// Returns the log entry if the group has the space for `command`, and otherwise the reply to request `id`.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    async fn entry_if_room(
        &self,
        id: u64,
        command: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
        deadline: Moment,
    ) -> Result<Bytes, pb::Reply> {
        if self.awaits_records(&command) {
            let clock = &self.surroundings.clock;
            let counted = clock.timeout(deadline.since(clock.now()), self.services.records.counted());
            counted.await.ok_or_else(|| denied(id, &Denial::Deadline))?;
        }
        let blocked = self.blocked(&command);
        let entry = self.entry(command, shard, parent).map_err(|refused| refusal_of(id, refused))?;
        if let Some(blocked) = blocked {
            self.admit_blocked(id, blocked, entry.clone(), shard, deadline).await?;
        }
        Ok(entry)
    }

    /// Returns the log entry for a command, including everything needed to apply it identically on all replicas, or the
    /// reason why the group cannot accept it.
    fn entry(
        &self,
        mut operation: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
    ) -> Result<Bytes, Refusal> {
        if let Some(step) = writes::step_of(&mut operation) {
            txn::complete(step, &self.handle, &self.surroundings.clock)?;
        }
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
}
