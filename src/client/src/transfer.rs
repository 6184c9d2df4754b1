//! Shard migration requests between the groups of a sharded store.

use easy_ext::ext;

use super::{Client, Outcome, unexpected};
use crate::session::{Request, Router};
use eraft_base::types::ShardId;
use eraft_machine::shardkv::TenureId;
use eraft_proto::kv::{Done, done, request};
use eraft_proto::raft::{GroupIdentity, Identities};
use eraft_proto::shardkv as pb;

/// The source and destination of a shard migration.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    /// The tenure (ownership period) of the group that has the data.
    pub source: TenureId,
    /// The tenure of the new owner.
    pub by: TenureId,
    /// The identities of the new owner.
    pub sender: Identities,
    /// The identity of the source, if the controllers record one.
    pub expected: Option<GroupIdentity>,
}

impl Client {
    async fn ask_source(&self, operation: request::Operation) -> Outcome<Done> {
        self.one_group().0.send(&Request::new(operation), self.context.deadline()).await
    }
}

/// The requests of a shard's new owner to its source.
#[ext(TransferExt)]
impl Client {
    /// Pulls the next chunk of `shard` from any member of this group, which is the source of `handover`.
    /// A chunk has at most `pairs_max` pairs, unless that is 0. Also returns the number of client requests that the
    /// answering node has served. The new owner can apply the steps of `log_version`.
    pub async fn pull(
        &self,
        log_version: u32,
        shard: ShardId,
        handover: Handover,
        after: &[u8],
        pairs_max: u64,
        live: Option<pb::LivePull>,
    ) -> Outcome<(pb::pulled::What, u64)> {
        let Handover { source, by, sender, expected } = handover;
        let pull = pb::Pull {
            shard: shard.0,
            source: Some(source.into()),
            by: Some(by.into()),
            after: after.to_vec().into(),
            pairs_max,
            sender: Some(sender),
            expected,
            live,
            supports_versions: true,
            log_version,
        };
        self.ask_source(request::Operation::Pull(pull)).await.and_then(|done| match done.result {
            Some(done::Result::Pulled(pb::Pulled { what: Some(what), client_requests })) => {
                if let pb::pulled::What::NotYet(_) = &what {
                    let group = self.one_group().0;
                    group.turn(group.first()); // this member is behind, so ask another one next time
                }
                Outcome::Ok((what, client_requests))
            }
            other => unexpected(&other),
        })
    }

    /// Asks this group to record that the new owner has committed all data of `shard`.
    pub async fn confirm(&self, shard: ShardId, handover: Handover) -> Outcome<()> {
        let Handover { source, by, sender, expected } = handover;
        let (source, by, sender) = (Some(source.into()), Some(by.into()), Some(sender));
        let confirm = pb::ConfirmRequest { shard: shard.0, source, by, sender, expected };
        self.ask_source(request::Operation::Arrived(confirm)).await.and_then(|done| match done.result {
            Some(done::Result::Confirmed(_)) => Outcome::Ok(()),
            other => unexpected(&other),
        })
    }
}
