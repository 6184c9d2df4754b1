//! Handles the requests that wait for a transaction or for a lock, and the heartbeats of coordinators.

use std::time::Duration;

use super::reads::{Asked, Continued};
use super::waits::Turn;
use crate::service::machines::services::NodePipeline;
use crate::service::pipeline::replies::{accepted, refusal_of};
use crate::service::{DEADLINE_MS_MAX, Refusal};
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_machine::kv::{change_hash, keys_of};
use eraft_machine::txn::{check_step, claim_of_keys, claim_of_step, token_of, waiter_key};
use eraft_proto::kv::{self, command, done, lookup, mutation, mutation_result, reply, request};
use eraft_proto::txn as pb;
use eraft_proto::txn::step::Kind;

/// The longest time for which one attempt of a request waits for a transaction.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The longest time for which a request to forget a commit waits for a prepare that takes it along.
const FORGET_WAIT_MAX: Duration = Duration::from_millis(100);

fn step_in(operation: &mut request::Operation) -> Option<&mut pb::Step> {
    match operation {
        request::Operation::Step(step)
        | request::Operation::Execute(kv::Execute {
            mutation: Some(kv::Mutation { operation: Some(mutation::Operation::Step(step)) }),
            ..
        }) => Some(step),
        _ => None,
    }
}

fn claim_of_plain(operation: &request::Operation) -> Option<pb::Claim> {
    match operation {
        request::Operation::Get(get)
        | request::Operation::Lookup(kv::Lookup { read: Some(lookup::Read::Get(get)), .. }) => {
            (!get.stale).then(|| pb::Claim { read: vec![change_hash(&get.key)], ..Default::default() })
        }
        request::Operation::Execute(execute) => {
            Some(claim_of_keys(keys_of(execute.mutation.as_ref()?.operation.as_ref()?)))
        }
        _ => None,
    }
}

/// The reply to a step that has needed no log entry.
fn answer(id: u64, result: pb::StepResult) -> kv::Reply {
    let result = Some(mutation_result::Result::Step(Box::new(result)));
    accepted(id, done::Result::Mutation(kv::MutationResult { result, index: 0 }), 0)
}

impl NodePipeline {
    /// The refusal has to reach the client before that gives up on its attempt.
    fn lock_wait(&self, deadline: Moment) -> Duration {
        (deadline.since(self.surroundings.clock.now()) / 2).min(WAIT_MAX)
    }

    fn enter(&self, shard: Option<ShardId>, wanted: pb::Claim, deadline: Moment) -> Option<Turn> {
        self.services.monitor.waits.enter(
            shard,
            wanted,
            self.surroundings.clock.now(),
            self.lock_wait(deadline),
        )
    }

    /// Adds `operation` to the wait queue of its shard. Returns `None` if it proceeds without a place there.
    pub(crate) fn enqueue(
        &self,
        operation: &mut request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Option<Turn> {
        let waits = &self.services.monitor.waits;
        let Some(step) = step_in(operation) else {
            return self.enter(shard, waits.is_active().then(|| claim_of_plain(operation))??, deadline);
        };
        let needs_place = match step.kind.as_ref()? {
            Kind::Decide(decide) | Kind::Resolve(decide) => {
                waits.cancel(shard, decide.id?);
                false
            }
            Kind::Execute(_) => waits.is_active(),
            kind => matches!(kind, Kind::Prepare(prepare) if !prepare.yields),
        };
        let wanted = (needs_place && check_step(step).is_ok()).then(|| claim_of_step(step))?;
        mutate!(self.handle.mutants(), (), TxnReadersSkipQueue if wanted.written.is_empty() => return None);
        let turn = self.enter(shard, wanted, deadline)?;
        match &mut step.kind {
            // Waiting could cause a deadlock. The answer goes through the log, so that a duplicate of the request gets the same one.
            Some(Kind::Prepare(prepare))
                if !prepare.waits && prepare.others.is_empty() && turn.admitted.is_empty() =>
            {
                prepare.yields = true;
                None
            }
            _ => Some(turn),
        }
    }

    /// Returns whether the request is admitted in time.
    pub(crate) async fn await_turn(&self, turn: &mut Turn, deadline: Moment) -> bool {
        self.surroundings.clock.within(self.lock_wait(deadline), &mut turn.admitted).await == Some(Ok(()))
    }

    /// Lets a prepare of any client forget the commit `transaction`, which saves a log entry. A coordinator does the same with its
    /// own prepares, but the more shards there are, the more rarely it returns to one. Returns the reply to request `id` if a
    /// prepare has come in time. Should that prepare fail, the worker recovers the commit.
    pub(crate) async fn forget_with_prepare(
        &self,
        id: u64,
        transaction: pb::TransactionId,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Option<kv::Reply> {
        let mut taken = self.services.monitor.waits.defer_forget(shard, transaction)?;
        let wait = self.lock_wait(deadline).min(FORGET_WAIT_MAX);
        self.surroundings.clock.within(wait, &mut taken).await?.ok()?;
        Some(answer(id, pb::StepResult::default()))
    }

    /// The other half of [`Self::forget_with_prepare`], for an `operation` that is about to be proposed.
    pub(crate) fn attach_forgets(&self, operation: &mut request::Operation, shard: Option<ShardId>) {
        if let Some(pb::Step { kind: Some(Kind::Prepare(prepare)), .. }) = step_in(operation) {
            self.services.monitor.waits.attach_forgets(shard, prepare);
        }
    }

    /// Answers a heartbeat or a request for a lock.
    pub(crate) async fn coordinate(
        &self,
        id: u64,
        step: pb::Step,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> kv::Reply {
        let asked = Asked { id, shard, deadline };
        let result = match step.kind {
            Some(Kind::Acquire(acquire)) => self.acquire(asked, acquire).await,
            Some(Kind::Heartbeat(transaction)) => self.heartbeat(asked, transaction).await,
            _ => Err(refusal_of(id, Refusal::malformed("the step needs a log entry")).into()),
        };
        result.map_or_else(|reply| *reply, |result| answer(id, result))
    }

    /// The answer also shows that the shard has a leader with a quorum.
    async fn heartbeat(&self, asked: Asked, id: pb::TransactionId) -> Continued<pb::StepResult> {
        // The read may wait for a slow disk, during which the coordinator must not appear to be dead.
        if self.handle.leadership().term().is_some() {
            self.services.monitor.waits.heartbeat(asked.shard, id, self.surroundings.clock.now());
        }
        self.catch_up_with(asked).await?;
        self.read_shard(asked, |_, _| Ok(())).await?;
        Ok(self.services.monitor.waits.heartbeat(asked.shard, id, self.surroundings.clock.now()))
    }

    async fn acquire(&self, asked: Asked, mut acquire: pb::Acquire) -> Continued<pb::StepResult> {
        let (Asked { id, shard, deadline }, clock) = (asked, &self.surroundings.clock);
        let wait = Duration::from_millis(std::mem::take(&mut acquire.wait_ms).min(DEADLINE_MS_MAX));
        let (until, term) = (clock.now().after(wait).min(deadline), self.handle.leadership().term());
        if term.is_none() {
            self.catch_up_with(asked).await?;
        }
        loop {
            let signal = self.services.monitor.signals.subscribe(shard, waiter_key(acquire.lease));
            let (key, lease) = (acquire.key.clone(), acquire.lease);
            let token = self.read_shard(asked, move |view, _| token_of(view, &key, lease)).await?;
            self.check_leadership(asked, term)?;
            match token {
                Some(0) if clock.now() < until => self.await_signal(signal, term, until).await,
                Some(token) => return Ok(pb::StepResult { token, ..Default::default() }),
                None => {
                    let mut turn = self.enter(shard, claim_of_keys([&acquire.key[..]].into_iter()), deadline);
                    if let Some(turn) = &mut turn
                        && !self.await_turn(turn, deadline).await
                    {
                        return Err(refusal_of(id, Refusal::locked()).into());
                    }
                    let step = pb::Step { kind: Some(Kind::Acquire(acquire.clone())), ..Default::default() };
                    let (_, reply) = self
                        .execute(id, command::Operation::Step(Box::new(step)), shard, None, deadline)
                        .await;
                    let is_queued = matches!(&reply.outcome, Some(reply::Outcome::Done(kv::Done { result: Some(done), .. }))
                        if super::step_result(done).is_some_and(|result| *result == pb::StepResult::default()));
                    if !is_queued {
                        return Err(reply.into());
                    }
                }
            }
        }
    }
}
