//! Sends a [`Store`](super::Store)'s requests to the only group, or to the group that owns a key's shard.

use crate::group::Group;
use crate::session::{Request, Router};
use crate::{Client, Outcome, Refused, Target};
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;

impl Client {
    /// Returns the shard of `key`, or `None` in an unsharded cluster.
    pub(super) async fn shard_of(&self, key: &[u8], deadline: Moment) -> Result<Option<ShardId>, Refused> {
        let Target::Shards(shards) = &self.target else { return Ok(None) };
        if let Some(config) = shards.configs().known().filter(|config| !config.groups.is_empty()) {
            return Ok(Some(config.shard_of(key)));
        }
        Ok(Some(Box::pin(shards.config(deadline)).await?.shard_of(key)))
    }

    /// Runs `operation` on the shard of `key`. Runs it again if it was refused and the key now has another shard, which
    /// happens after a restore into a cluster with a different number of shards.
    pub(super) async fn on_shard_of<F: Future<Output = Outcome<pb::Done>>>(
        &self,
        key: &[u8],
        deadline: Moment,
        operation: impl Fn(Option<ShardId>) -> F,
    ) -> Outcome<pb::Done> {
        let mut shard = match self.shard_of(key, deadline).await {
            Ok(shard) => shard,
            Err(refused) => return Outcome::Refused(refused),
        };
        loop {
            let outcome = operation(shard).await;
            mutate!(self.context.options.mutants, (),
                GatewayUnknownAsNotExecuted if matches!(outcome, Outcome::Unknown(_)) =>
                    return Outcome::Refused(Refused::unavailable("timed out")));
            if !matches!(outcome, Outcome::Refused(_)) {
                return outcome;
            }
            match self.shard_of(key, deadline).await {
                Ok(latest) if latest != shard => shard = latest,
                _ => return outcome,
            }
        }
    }

    /// Returns a client of the same cluster with its own connections.
    pub(super) fn sibling(&self) -> Self {
        match &self.target {
            Target::Group(..) => Self::of_group(self.context.clone()),
            Target::Shards(shards) => Self::of_shards(shards.sibling()),
        }
    }
}

impl Router for Client {
    async fn send(&self, request: &Request<'_>, deadline: Moment) -> Outcome<pb::Done> {
        match &self.target {
            Target::Group(group, _) => Group::send(group, request, deadline).await,
            Target::Shards(shards) => shards.send(request, deadline).await,
        }
    }
}
