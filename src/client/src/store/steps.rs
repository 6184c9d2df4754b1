//! Sends the commands of `proto/txn.proto` to a shard.

use easy_ext::ext;

use super::{CallOptions, Error, Store};
use crate::session::{Request, Router as _};
use crate::{Client, ErrorCode, Outcome, Refused, unexpected};
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_proto::kv::{self, done, mutation, mutation_result::Result as Did, request};
use eraft_proto::txn::{Step, StepResult, step::Kind};

/// The steps of transactions, leases and locks, and the shards that they go to.
#[ext(StepExt)]
impl Store {
    /// Returns the shard of `key`, or `None` in an unsharded cluster.
    pub async fn shard_of(&self, key: &[u8], deadline: Moment) -> Result<Option<ShardId>, Error> {
        Error::of_read(self.0.client.shard_of(key, deadline).await.map_or_else(Outcome::Refused, Outcome::Ok))
    }

    /// Returns all shards, or only `None` in an unsharded cluster.
    pub async fn shards(&self) -> Result<Vec<Option<ShardId>>, Error> {
        Error::of_read(self.0.client.parts().await)
    }

    /// Executes a step that is harmless to repeat. It may have taken effect even if it fails.
    pub async fn step(
        &self,
        shard: Option<ShardId>,
        kind: Kind,
        deadline: Moment,
    ) -> Result<StepResult, Error> {
        send(&self.0.client, shard, kind, deadline).await
    }
}

impl Store {
    /// Executes a step at most once.
    pub(super) async fn step_once(
        &self,
        shard: Option<ShardId>,
        step: Step,
        options: CallOptions,
        deadline: Moment,
    ) -> Result<StepResult, Error> {
        let (client, step) = (&*self.0.client, mutation::Operation::Step(Box::new(step)));
        let session = self.0.sessions.take(&client.context, shard);
        result_of(session.execute_with(options, client, step, deadline).await)
    }
}

/// Like [`Store::step`], on the connections of `client`.
pub(super) async fn send(
    client: &Client,
    shard: Option<ShardId>,
    kind: Kind,
    deadline: Moment,
) -> Result<StepResult, Error> {
    send_patiently(client, shard, kind, deadline, None).await
}

/// Like [`send`], with a later time until which a slow leader is awaited.
pub(super) async fn send_patiently(
    client: &Client,
    shard: Option<ShardId>,
    kind: Kind,
    deadline: Moment,
    extends_to: Option<Moment>,
) -> Result<StepResult, Error> {
    let operation = request::Operation::Step(Box::new(Step { kind: Some(kind), ..Step::default() }));
    result_of(client.send(&Request { shard, extends_to, ..Request::new(operation) }, deadline).await)
}

fn result_of(outcome: Outcome<kv::Done>) -> Result<StepResult, Error> {
    let result = outcome.and_then(|done| match done.result {
        Some(done::Result::Mutation(mutation)) => match mutation.result {
            Some(Did::Step(result)) => Outcome::Ok(Some(*result)),
            Some(Did::IdempotencyKeyReused(_)) => Outcome::Ok(None),
            Some(Did::Refused(detail)) => Outcome::Refused(Refused::of_result(detail)),
            other => unexpected(&other),
        },
        other => unexpected(&other),
    });
    Error::of_write(result)?.ok_or_else(|| {
        let message = "the idempotency key was already used for a different transaction on these keys; use a new \
                       idempotency key for each transaction";
        Error::permanent(ErrorCode::IdempotencyKeyReused, message)
    })
}
