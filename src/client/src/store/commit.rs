//! The coordinator of a transaction. `docs/internals/DESIGN_TRANSACTIONS.md` describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::oneshot;

use super::internal::*;
use super::{CallOptions, Committed, ETag, Error, Item, Store, Transaction};
use crate::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::caller::Scope;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::txn::{self, EXPIRING_MAX, PREPARED_MAX, RESULT_BYTES_MAX, keys_of};
use eraft_proto::txn::{self as pb, Action, Decision, Failure, step::Kind};

/// The time for which a commit waits for another prepare at its primary, which saves the log entry that forgets it.
const FORGET_DELAY: Duration = Duration::from_millis(100);

/// The commits that all shards have applied, and that their primaries may forget. If one is lost, a leader recovers it.
#[derive(Default)]
pub(super) struct Resolved(Mutex<Vec<(Option<ShardId>, pb::TransactionId)>>);

impl Resolved {
    fn lock(&self) -> MutexGuard<'_, Vec<(Option<ShardId>, pb::TransactionId)>> {
        self.0.lock()
    }
}

/// The part of a transaction on one shard.
#[derive(Default)]
struct Part {
    shard: Option<ShardId>,
    transaction: pb::Transaction,
    /// The position in the whole transaction of each operation, for `then` and for `otherwise`. Attachments come last and have none.
    places: [Vec<usize>; 2],
}

/// One transaction across shards, over all its attempts.
struct Coordinator {
    store: Store,
    /// The primary comes first.
    parts: Vec<Part>,
    idempotency: Option<pb::Idempotency>,
    options: CallOptions,
    deadline: Moment,
}

/// The channel to the caller. It is closed if the caller has gone away.
type Reply = oneshot::Sender<Result<pb::Outcome, Error>>;

/// The end of an attempt.
enum Attempted {
    /// Another transaction, a backup or an outage was in the way, and the attempt has no effect.
    Blocked(Error),
    Ended(Result<pb::Outcome, Error>),
}

impl Store {
    /// Splits a transaction by shard, in the order in which the parts are locked.
    async fn split(&self, whole: pb::Transaction, deadline: Moment) -> Result<Vec<Part>, Error> {
        let mut parts: BTreeMap<Option<ShardId>, Part> = BTreeMap::new();
        for compare in whole.compares {
            let shard = self.shard_of(&compare.key, deadline).await?;
            parts.entry(shard).or_default().transaction.compares.push(compare);
        }
        for (branch, operations) in [whole.then, whole.otherwise].into_iter().enumerate() {
            let mut attachments = BTreeSet::new();
            for (place, operation) in operations.into_iter().enumerate() {
                let shard = self.shard_of(&operation.key, deadline).await?;
                attachments.extend((operation.lease != 0).then_some((operation.lease, shard)));
                let part = parts.entry(shard).or_default();
                part.places[branch].push(place);
                part.branch(branch).push(operation);
            }
            for (lease, shard) in attachments {
                let (action, shard) = (Action::Attach.into(), shard.unwrap_or_default().0);
                let part = parts.entry(self.shard_of(&lease.to_be_bytes(), deadline).await?).or_default();
                part.branch(branch).push(pb::Operation { action, lease, shard, ..Default::default() });
            }
        }
        let mut parts: Vec<Part> = parts.into_iter().map(|(shard, part)| Part { shard, ..part }).collect();
        // The primary needs a key: before log version 8, only that lock keeps two attempts with one idempotency key apart.
        parts.sort_by_key(|part| keys_of(&part.transaction).next().is_none());
        Ok(parts)
    }

    /// Applies the primary's `decision` at the `others`.
    async fn resolve(
        &self,
        id: pb::TransactionId,
        decision: Decision,
        others: impl Iterator<Item = Option<ShardId>>,
    ) -> Result<(), Error> {
        let deadline = self.deadline(CallOptions::default());
        let resolved =
            join_all(others.map(|shard| self.step(shard, Kind::Resolve(decide(id, decision)), deadline)));
        let resolved = resolved.await;
        park!(self.buggify(), ParkTransactionResolved);
        resolved.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Makes the primaries forget the selected commits, unless a prepare has already taken them along.
    pub(super) async fn forget(&self, selects: impl Fn(&pb::TransactionId) -> bool, deadline: Moment) {
        let selected: Vec<_> = self.0.resolved.lock().extract_if(.., |(_, id)| selects(id)).collect();
        join_all(selected.into_iter().map(|(primary, id)| self.step(primary, Kind::Forget(id), deadline)))
            .await;
    }
}

/// The transactions of a gateway, and their recovery by a leader.
#[ext(CommitExt)]
impl Store {
    /// Executes `transaction` for a caller whose idempotency keys have `scope`.
    pub async fn transact_as(
        &self,
        scope: Scope<'_>,
        Transaction { whole, idempotency_key }: Transaction,
        options: CallOptions,
    ) -> Result<Committed, Error> {
        txn::check(&whole).map_err(Error::invalid)?;
        let idempotency = idempotency_key.map(|key| idempotency(key, scope, &whole)).transpose()?;
        // Repeating a read is harmless, and a record would store its values.
        let idempotency = mutate!(self.0.client.context.options.mutants, idempotency.filter(|_| !txn::is_read_only(&whole)),
            TxnReadIsRecorded => idempotency);
        let deadline = self.deadline(options);
        let mut parts = self.split(whole, deadline).await?;
        let outcome = if parts.len() > 1 {
            // The task finishes the protocol even if the caller goes away, so that no lock is left behind.
            let (reply, outcome) = oneshot::channel();
            let running = self.0.coordinators.clone().try_read_owned();
            let coordinator = Coordinator { store: self.clone(), parts, idempotency, options, deadline };
            eraft_env::spawn(async move {
                let (id, store) = (coordinator.run(reply).await, coordinator.store.clone());
                drop((running, coordinator));
                store.clock().sleep(FORGET_DELAY).await;
                store.forget(|resolved| *resolved == id, store.deadline(CallOptions::default())).await;
            });
            outcome
                .await
                .map_err(|_| Error::Unknown { message: "the runtime is shutting down".to_owned() })??
        } else {
            let Some(Part { shard, transaction, places }) = parts.pop() else {
                return Ok(Committed { succeeded: true, results: Vec::new() });
            };
            let step = pb::Step { stamp: None, idempotency, kind: Some(Kind::Execute(transaction)) };
            let mut outcome =
                self.step_once(shard, step, options, deadline).await?.outcome.unwrap_or_default();
            outcome.results.truncate(places[usize::from(!outcome.succeeded)].len());
            outcome
        };
        check_failure(outcome.failure())?;
        Ok(Committed {
            succeeded: outcome.succeeded,
            results: outcome.results.into_iter().map(Item::of).collect(),
        })
    }

    /// Ends a transaction whose coordinator has left `claim` behind at `shard`.
    pub async fn recover(&self, shard: Option<ShardId>, claim: pb::Claim) -> Result<(), Error> {
        let (id, primary) = (claim.id.unwrap_or_default(), Some(ShardId(claim.primary)));
        let deadline = self.deadline(CallOptions::default());
        let decision =
            self.step(primary, Kind::Decide(decide(id, Decision::Abort)), deadline).await?.decision();
        park!(self.buggify(), ParkTransactionDecided);
        if shard != primary {
            return self.step(shard, Kind::Resolve(decide(id, decision)), deadline).await.map(drop);
        }
        self.resolve(id, decision, claim.others.into_iter().map(|other| Some(ShardId(other)))).await?;
        if decision != Decision::Abort {
            self.step(primary, Kind::Forget(id), self.deadline(CallOptions::default())).await?;
        }
        Ok(())
    }
}

impl Part {
    fn branch(&mut self, branch: usize) -> &mut Vec<pb::Operation> {
        if branch == 0 { &mut self.transaction.then } else { &mut self.transaction.otherwise }
    }

    fn number(&self) -> u64 {
        self.shard.unwrap_or_default().0
    }
}

impl Coordinator {
    /// Returns the ID of the last attempt.
    async fn run(&self, reply: Reply) -> pb::TransactionId {
        let (store, primary) = (&self.store, self.parts[0].shard);
        let others = || self.parts[1..].iter().map(|part| part.shard);
        let mut draw = store.0.client.context.draw_id();
        let random = draw.bits();
        let high = store.0.client.context.permissions().map_or(random, |own| own.tagged(random));
        let mut contended = BTreeSet::from([0]);
        loop {
            let id = pb::TransactionId { high, low: draw.bits() };
            let (attempted, decision) = self.attempt(id, &mut contended, &reply).await;
            let finish = async {
                // Only the primary knows whether a decision whose reply was lost has taken effect.
                let decision = match decision {
                    Some(decision) => decision,
                    None => {
                        let deadline = store.deadline(CallOptions::default());
                        store
                            .step(primary, Kind::Decide(decide(id, Decision::Abort)), deadline)
                            .await?
                            .decision()
                    }
                };
                park!(store.buggify(), ParkTransactionDecided);
                store.resolve(id, decision, others()).await?;
                if decision != Decision::Abort {
                    store.0.resolved.lock().push((primary, id));
                }
                Ok::<(), Error>(())
            };
            // If finishing fails, the leaders of the shards do it.
            let mut finish = std::pin::pin!(finish);
            let outcome = match attempted {
                Attempted::Ended(outcome) => outcome,
                Attempted::Blocked(error) => {
                    let left = || self.deadline.since(store.clock().now());
                    match store.clock().within(left(), &mut finish).await {
                        None => Err(error),
                        Some(_) if left().is_zero() || reply.is_closed() => {
                            drop(reply.send(Err(error)));
                            return id;
                        }
                        Some(_) => continue,
                    }
                }
            };
            drop(reply.send(outcome));
            drop(finish.await);
            return id;
        }
    }

    /// The shards apart from the primary that may be down.
    fn unconfirmed(&self) -> Vec<Option<ShardId>> {
        let reachable = self.store.0.reachable.lock();
        self.parts[1..].iter().map(|part| part.shard).filter(|shard| !reachable.contains(shard)).collect()
    }

    /// Prepares the parts until one has no vote, and counts the `votes`. Only the `contended` parts wait for their locks. Such a
    /// part is prepared before any later one, which rules out deadlocks. The parts between two of them are prepared concurrently.
    async fn prepare_all(
        &self,
        id: pb::TransactionId,
        contended: &BTreeSet<usize>,
        votes: &AtomicUsize,
    ) -> Vec<Result<pb::StepResult, Error>> {
        let mut results: Vec<Result<pb::StepResult, Error>> = Vec::new();
        while results.len() < self.parts.len()
            && results.iter().all(|result| result.as_ref().is_ok_and(|it| it.vote.is_some()))
            // An outage may have been noticed during the wait at the primary.
            && (results.len() != 1 || self.unconfirmed().is_empty())
        {
            let first = results.len();
            votes.store(first, Ordering::Relaxed);
            let end = contended.range(first..).next().map_or(self.parts.len(), |next| (first + 1).max(*next));
            let waits = contended.contains(&first);
            results.extend(
                join_all(
                    (first..end).map(|nth| {
                        self.prepare(nth, pb::Prepare { id: Some(id), waits, ..Default::default() })
                    }),
                )
                .await,
            );
            park!(self.store.buggify(), ParkPartsPrepared);
        }
        results
    }

    /// Makes one attempt, and adds to the parts that are `contended`. Also returns the primary's decision, if it is known.
    async fn attempt(
        &self,
        id: pb::TransactionId,
        contended: &mut BTreeSet<usize>,
        reply: &Reply,
    ) -> (Attempted, Option<Decision>) {
        if let Err(error) = self.store.heartbeat(id, &self.unconfirmed(), self.deadline).await {
            // The primary alone can answer the retry of a transaction that was executed.
            if self.idempotency.is_some()
                && let Ok(pb::StepResult { outcome: Some(recorded), .. }) =
                    self.prepare(0, pb::Prepare { id: Some(id), yields: true, ..Default::default() }).await
            {
                return (Attempted::Ended(Ok(recorded)), None);
            }
            return (Attempted::Blocked(error), None);
        }
        let (shards, count) =
            (self.parts.iter().map(|part| part.shard).collect::<Vec<_>>(), AtomicUsize::new(0));
        let progress = || (!reply.is_closed()).then(|| count.load(Ordering::Relaxed));
        let results = tokio::select! {
            biased;
            results = self.prepare_all(id, contended, &count) => results,
            error = self.store.supervise(id, &shards, progress, self.deadline) => return (Attempted::Blocked(error), None),
        };
        // All conflicts of the first attempt may be with one transaction, so the second attempt waits only once.
        let conflicts =
            (0..results.len()).filter(|nth| results[*nth].as_ref().is_ok_and(|it| it.vote.is_none()));
        contended.extend(conflicts.take(if contended.len() == 1 { 1 } else { usize::MAX }));
        let mut votes = Vec::new();
        for result in results {
            if !votes.is_empty()
                && result
                    .as_ref()
                    .is_err_and(|it| matches!(it.code(), ErrorCode::Unavailable | ErrorCode::OutcomeUnknown))
            {
                self.store.0.reachable.lock().clear();
            }
            match result {
                Ok(pb::StepResult { vote: Some(vote), .. }) => votes.push(vote),
                Ok(pb::StepResult { outcome: Some(recorded), .. }) => {
                    return (Attempted::Ended(Ok(recorded)), None);
                }
                Ok(_) => return (Attempted::Blocked(locked()), None),
                // Whatever has happened to the prepare, this attempt never commits.
                Err(Error::Unknown { message }) => {
                    let message =
                        format!("the transaction was aborted, because a shard did not answer ({message})");
                    let error =
                        Error::NotExecuted { code: ErrorCode::Unavailable, is_retryable: true, message };
                    return (Attempted::Ended(Err(error)), None);
                }
                Err(error) => return (Attempted::Ended(Err(error)), None),
            }
        }
        if votes.len() < self.parts.len() {
            let message = "a shard has stopped responding; check `eraft status`, and retry".to_owned();
            let error = Error::NotExecuted { code: ErrorCode::Unavailable, is_retryable: true, message };
            return (Attempted::Blocked(error), None);
        }
        let outcome = self.combine(votes);
        let decision = match outcome.succeeded {
            _ if outcome.failure() != Failure::None => Decision::Abort,
            true => Decision::Then,
            false => Decision::Otherwise,
        };
        let recorded = self.idempotency.as_ref().map(|_| outcome.clone());
        let kind = Some(Kind::Decide(pb::Decide { outcome: recorded, ..decide(id, decision) }));
        let step = pb::Step { stamp: None, idempotency: self.idempotency.clone(), kind };
        match self.store.step_once(self.parts[0].shard, step, self.options, self.deadline).await {
            Ok(result) if result.decision() == decision => (Attempted::Ended(Ok(outcome)), Some(decision)),
            // A leader has lost its patience, and has aborted the attempt.
            Ok(result) => (Attempted::Blocked(locked()), Some(result.decision())),
            Err(error) => (Attempted::Ended(Err(error)), None),
        }
    }

    /// Completes `prepare` with one part, and sends it. The leader queues a prepare that waits. It still has to be repeated during
    /// a backup's hold, and at the limit of prepared transactions.
    async fn prepare(&self, nth: usize, prepare: pb::Prepare) -> Result<pb::StepResult, Error> {
        let (part, is_primary, waits) = (&self.parts[nth], nth == 0, prepare.waits);
        let prepare = pb::Prepare {
            part: Some(part.transaction.clone()),
            primary: self.parts[0].number(),
            others: self.parts[1..].iter().filter(|_| is_primary).map(Part::number).collect(),
            forget: (self.store.0.resolved.lock().extract_if(.., |(primary, _)| *primary == part.shard))
                .take(Limit::StepItems.of(PREPARED_MAX))
                .map(|(_, id)| id)
                .collect(),
            ..prepare
        };
        let idempotency = self.idempotency.clone().filter(|_| is_primary);
        let step = pb::Step { stamp: None, idempotency, kind: Some(Kind::Prepare(prepare)) };
        let mut pause = Duration::ZERO;
        loop {
            let result = self.store.step_once(part.shard, step.clone(), self.options, self.deadline).await?;
            if !waits || result.vote.is_some() || result.outcome.is_some() {
                return Ok(result);
            }
            if !self.store.0.client.context.wait_for_lock(&mut pause, self.deadline).await {
                return Err(locked());
            }
        }
    }

    /// Returns the outcome of the whole transaction.
    fn combine(&self, votes: Vec<pb::Vote>) -> pb::Outcome {
        let succeeded = votes.iter().all(|vote| vote.holds);
        let failed =
            |failure: Failure| pb::Outcome { succeeded, results: Vec::new(), failure: failure.into() };
        let mut results = BTreeMap::new();
        for (part, vote) in self.parts.iter().zip(votes) {
            let branch = if succeeded { vote.then } else { vote.otherwise }.unwrap_or_default();
            if branch.failure() != Failure::None {
                return failed(branch.failure());
            }
            results.extend(part.places[usize::from(!succeeded)].iter().zip(branch.results));
        }
        if results.values().map(|item| item.value.len()).sum::<usize>() > RESULT_BYTES_MAX {
            return failed(Failure::ResultsTooLarge);
        }
        pb::Outcome { succeeded, results: results.into_values().collect(), failure: Failure::None.into() }
    }
}

fn decide(id: pb::TransactionId, decision: Decision) -> pb::Decide {
    pb::Decide { id: Some(id), decision: decision.into(), outcome: None }
}

fn idempotency(
    key: Bytes,
    Scope { caller, holder }: Scope<'_>,
    whole: &pb::Transaction,
) -> Result<pb::Idempotency, Error> {
    txn::check_idempotency_key(&key).map_err(Error::invalid)?;
    let hash = |bytes: &[u8]| Bytes::copy_from_slice(ETag::of(bytes).as_bytes());
    let keys: BTreeSet<&[u8]> = keys_of(whole).collect();
    let scope = hash(&keys.into_iter().map(hash).collect::<Vec<_>>().concat());
    let fingerprint = hash(&whole.encode_to_vec());
    Ok(pb::Idempotency {
        key,
        caller: caller.to_owned(),
        holder: holder.to_owned(),
        scope,
        fingerprint,
        ..Default::default()
    })
}

pub(super) fn locked() -> Error {
    let message = "a transaction has locked the key until the deadline; retry later".to_owned();
    Error::NotExecuted { code: ErrorCode::KeyLocked, is_retryable: true, message }
}

/// Returns the error for a `failure`.
pub(crate) fn check_failure(failure: Failure) -> Result<(), Error> {
    let (code, message) = match failure {
        Failure::None => return Ok(()),
        Failure::KeyTooLarge => {
            (ErrorCode::KeyTooLarge, "a key exceeds the size limit (--key-bytes-max)".to_owned())
        }
        Failure::ValueTooLarge => {
            (ErrorCode::ValueTooLarge, "a value would exceed the size limit (--value-bytes-max)".to_owned())
        }
        Failure::ResultsTooLarge => (
            ErrorCode::ReplyTooLarge,
            format!(
                "the transaction reads more than {RESULT_BYTES_MAX} bytes; read large values separately, and compare their versions"
            ),
        ),
        Failure::LeaseNotFound => {
            (ErrorCode::LeaseNotFound, "the lease has ended or never existed; grant a new one".to_owned())
        }
        Failure::KeyLeased => (
            ErrorCode::KeyLeased,
            "a put cannot keep the time to live of a key that has a lease; if the lease is yours, put the key with that lease"
                .to_owned(),
        ),
        Failure::LeaseIsWaiting => (
            ErrorCode::InvalidRequest,
            "the lease is waiting for another lock; grant one lease for each lock".to_owned(),
        ),
        Failure::TooManyLeases => (
            ErrorCode::TooManyLeases,
            format!("the shard has reached its limit of {EXPIRING_MAX} leases and keys with a time to live"),
        ),
    };
    Err(Error::permanent(code, message))
}
