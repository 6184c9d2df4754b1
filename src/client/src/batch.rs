//! Batches of puts, which bulk loads use.

use bytes::Bytes;
use easy_ext::ext;

use super::{Client, Outcome, Refused, Target, unexpected};
use eraft_proto::kv::{Put, PutBatch, done, mutation, mutation_result};
use eraft_proto::txn::{Action, Operation, Step, Transaction, step::Kind};

impl Client {
    /// Executes `batch` in the shard of its `first` key.
    async fn write_batch(&self, first: Bytes, batch: mutation::Operation) -> Outcome<()> {
        let deadline = self.context.deadline();
        let outcome = match &self.target {
            Target::Group(group, session) => session.execute(&**group, batch, deadline).await,
            Target::Shards(shards) => match shards.config(deadline).await {
                Ok(config) => {
                    shards.session(config.shard_of(&first)).execute(&**shards, batch, deadline).await
                }
                Err(refused) => Outcome::Refused(refused),
            },
        };
        outcome.and_then(|done| match done.result {
            Some(done::Result::Mutation(mutation)) => match mutation.result {
                Some(mutation_result::Result::Done(_)) => Outcome::Ok(()),
                Some(mutation_result::Result::Step(result)) => {
                    match crate::store::check_failure(result.outcome.unwrap_or_default().failure()) {
                        Ok(()) => Outcome::Ok(()),
                        Err(error) => Outcome::Refused(Refused::new(error.code(), false, error.message())),
                    }
                }
                Some(mutation_result::Result::Refused(detail)) => {
                    Outcome::Refused(Refused::of_result(detail))
                }
                other => unexpected(&other),
            },
            other => unexpected(&other),
        })
    }
}

/// The writes of a bulk load.
#[ext(BatchExt)]
impl Client {
    /// Writes `pairs` atomically, with one log entry. In a sharded store, all keys must belong to one shard. The puts are not
    /// recorded in the history.
    pub async fn put_batch(&self, pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Outcome<()> {
        let puts: Vec<Put> = pairs.into_iter().map(|(key, value)| Put { key, value }).collect();
        let Some(first) = puts.first().map(|put| put.key.clone()) else { return Outcome::Ok(()) };
        self.write_batch(first, mutation::Operation::PutBatch(PutBatch { puts })).await
    }

    /// Like [`Self::put_batch`], as a transaction. Each put has a time to live in milliseconds, or 0.
    pub async fn put_expiring(&self, puts: Vec<(Bytes, Bytes, u64)>) -> Outcome<()> {
        let Some(first) = puts.first().map(|(key, ..)| key.clone()) else { return Outcome::Ok(()) };
        let put = |(key, value, ttl_ms)| Operation {
            action: Action::Put.into(),
            key,
            value,
            ttl_ms,
            ..Operation::default()
        };
        let transaction = Transaction { then: puts.into_iter().map(put).collect(), ..Transaction::default() };
        let step = Step { kind: Some(Kind::Execute(transaction)), ..Step::default() };
        self.write_batch(first, mutation::Operation::Step(Box::new(step))).await
    }
}
