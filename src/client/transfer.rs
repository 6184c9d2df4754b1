//! Requests from one group of a sharded store to another about a shard that moves between them.

use super::group::{Request, Router};
use super::{Client, Outcome, unexpected};
use crate::machine::shardkv::TenureId;
use crate::proto::kv::{Done, done, request};
use crate::proto::shardkv as pb;
use crate::types::ShardId;

impl Client {
    /// Pulls the next chunk of `shard` from any member of this group. `source` is this group's tenure, `by` the one
    /// that follows. A chunk has at most `pairs_max` pairs, unless that is 0.
    pub(crate) async fn pull(
        &self,
        shard: ShardId,
        source: TenureId,
        by: TenureId,
        after: &[u8],
        pairs_max: u64,
    ) -> Outcome<pb::pulled::What> {
        let pull = pb::Pull {
            shard: shard.0,
            source: Some(source.into()),
            by: Some(by.into()),
            after: after.to_vec().into(),
            pairs_max,
        };
        self.ask_source(request::Operation::Pull(pull)).await.and_then(|done| match done.result {
            Some(done::Result::Pulled(pb::Pulled { what: Some(what) })) => {
                if let pb::pulled::What::NotYet(_) = &what {
                    let group = self.one_group().0;
                    group.turn(group.first()); // this member is behind, so ask another one next time
                }
                Outcome::Ok(what)
            }
            other => unexpected(&other),
        })
    }

    /// Lets this group confirm that `by` has committed all data of `shard`.
    pub(crate) async fn confirm(&self, shard: ShardId, source: TenureId, by: TenureId) -> Outcome<()> {
        let confirm = pb::ConfirmRequest { shard: shard.0, source: Some(source.into()), by: Some(by.into()) };
        self.ask_source(request::Operation::Arrived(confirm)).await.and_then(|done| match done.result {
            Some(done::Result::Confirmed(_)) => Outcome::Ok(()),
            other => unexpected(&other),
        })
    }

    async fn ask_source(&self, operation: request::Operation) -> Outcome<Done> {
        self.one_group().0.send(&Request::new(operation), self.context.deadline()).await
    }
}
