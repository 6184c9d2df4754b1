//! Batches of puts, which bulk loads use.

use bytes::Bytes;

use super::{Client, Outcome, Refused, Target, unexpected};
use eraft_proto::kv::{Put, PutBatch, done, mutation, mutation_result};

impl Client {
    /// Writes `pairs` atomically, with one log entry. In a sharded store, all keys must belong to one shard. The puts are not
    /// recorded in the history.
    #[doc(hidden)]
    pub async fn put_batch(&self, pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Outcome<()> {
        let puts: Vec<Put> = pairs.into_iter().map(|(key, value)| Put { key, value }).collect();
        let Some(first) = puts.first().map(|put| put.key.clone()) else { return Outcome::Ok(()) };
        let (batch, deadline) = (mutation::Operation::PutBatch(PutBatch { puts }), self.context.deadline());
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
                Some(mutation_result::Result::Refused(detail)) => {
                    Outcome::Refused(Refused { unavailable: false, detail })
                }
                other => unexpected(&other),
            },
            other => unexpected(&other),
        })
    }
}
