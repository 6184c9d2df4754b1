//! Serves a group's shards to clients, and to the groups that pull shards.

pub(crate) mod known_ctrlers;
mod live;
#[cfg(test)]
mod tests;
pub(crate) mod withheld;
pub(crate) mod worker;

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::service::{Action, Refusal, Served, of_reply};
use eraft_base::errors::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId};
use eraft_machine::kv::KvMachine;
use eraft_machine::session::ExpiryQueue;
use eraft_machine::shardkv::{
    BEHIND_ALL, CHUNK_LIMIT, Held, LIVE_START, NotServed, OTHER_SHARD, Pulled, SIZE_ONLY, ShardAnswer,
    ShardMachine, ShardQuery, ShardReply, TenureId,
};
use eraft_machine::txn::LOCKED;
use eraft_machine::view::{PageLimit, PageLimitExt as _, View, ViewError};
use eraft_proto::kv::{Command, Limits, RefusedReason, done, request};
use eraft_proto::shardkv::{self, command};
use eraft_proto::{admin, ctrler as ctrlerpb, shardkv as pb};

pub use live::LiveMigration;

impl Served for ShardMachine {
    fn take(&self, operation: request::Operation, shard: Option<ShardId>) -> Action<ShardQuery> {
        match operation {
            request::Operation::Pull(pull) => match tenures_of_move(self.group, pull.source, pull.by) {
                Ok((source, by)) => Action::Query {
                    query: ShardQuery::Pull {
                        shard: ShardId(pull.shard),
                        epoch: source.epoch,
                        by,
                        after: match &pull.after[..] {
                            [] if pull.live.is_some() => LIVE_START.to_vec(),
                            BEHIND_ALL if pull.live.is_some() => SIZE_ONLY.to_vec(),
                            after => after.to_vec(),
                        },
                        limit: limit_of(pull.pairs_max),
                    },
                    // Frozen data is the same on all replicas. One that has not frozen it yet sends its client to the leader.
                    stale: pull.live.is_none_or(|live| !live.needs_leader),
                    wait: Duration::ZERO,
                },
                Err(refusal) => Action::Refused(refusal),
            },
            request::Operation::Arrived(confirm) => {
                match tenures_of_move(self.group, confirm.source, confirm.by) {
                    Ok((source, by)) => {
                        let confirm =
                            pb::Confirm { shard: confirm.shard, epoch: source.epoch.0, by: Some(by.into()) };
                        Action::Entry(entry(command::Operation::Confirm(confirm)))
                    }
                    Err(refusal) => Action::Refused(refusal),
                }
            }
            // Clients that have lost the controllers find the groups through any of them, as of the config that it has adopted.
            request::Operation::Query(ctrlerpb::Query {
                which: Some(ctrlerpb::query::Which::Latest(_)),
                stale,
                ..
            }) => Action::Query { query: ShardQuery::Config, stale, wait: Duration::ZERO },
            of_clients => {
                let action = self.kv.take(of_clients, shard);
                match (action, shard) {
                    (Action::Refused(refusal), _) => Action::Refused(refusal),
                    (_, None) => Action::Refused(no_shard(self.group)),
                    (Action::Command(command), Some(_)) => Action::Command(command),
                    (Action::Entry(entry), Some(_)) => Action::Entry(entry),
                    (Action::Query { query, stale, wait }, Some(shard)) => {
                        Action::Query { query: ShardQuery::Kv { shard, query }, stale, wait }
                    }
                }
            }
        }
    }

    fn entry(&self, command: Command, shard: Option<ShardId>) -> Bytes {
        let shard = shard.map_or(u64::MAX, |shard| shard.0);
        entry(command::Operation::Client(pb::Client { shard, command: command.encode_to_vec().into() }))
    }

    fn told(reply: ShardReply) -> Result<done::Result, Refusal> {
        match reply {
            ShardReply::Kv(reply, _) => of_reply(reply),
            ShardReply::NotServed { why, config } => Err(not_served(why, config)),
            ShardReply::Done => Ok(done::Result::Confirmed(true)),
            ShardReply::Refused(detail) => Err(refused(detail)),
            ShardReply::Adopted(_) | ShardReply::Inserted(_) => {
                Err(Refusal::malformed("this operation is not available to clients"))
            }
        }
    }

    fn answered(answer: ShardAnswer, index: Index) -> Result<(done::Result, u64), Refusal> {
        match answer {
            ShardAnswer::Kv(answer, offset) => {
                KvMachine::answered(answer, Index(index.0.saturating_add_signed(offset)))
            }
            ShardAnswer::NotServed { why, config } => Err(not_served(why, config)),
            ShardAnswer::Pulled(pulled) => {
                let what = match pulled {
                    Pulled::Chunk(chunk) => pb::pulled::What::Chunk(chunk),
                    Pulled::NotYet(why) => pb::pulled::What::NotYet(why),
                    Pulled::Served => pb::pulled::What::NotYet(
                        "the source group has not stopped serving the shard yet".to_owned(),
                    ),
                    Pulled::Gone => pb::pulled::What::Gone(true),
                };
                Ok((done::Result::Pulled(pb::Pulled { what: Some(what), client_requests: 0 }), index.0))
            }
            ShardAnswer::Config(config) => {
                let num = config.as_ref().map_or(0, |config| config.num.0);
                let config = config.as_ref().map(Into::into);
                let answer = ctrlerpb::Answer { config, latest: num, oldest: num, ..Default::default() };
                Ok((done::Result::Query(answer), index.0))
            }
            ShardAnswer::Refused(detail) => Err(refused(detail)),
            ShardAnswer::Chores(_)
            | ShardAnswer::Held(_)
            | ShardAnswer::Standing { .. }
            | ShardAnswer::Following { .. }
            | ShardAnswer::Status { .. } => Err(Refusal::malformed("unexpected response type")),
        }
    }

    fn needed(answer: &ShardAnswer, query: &ShardQuery) -> Option<Bytes> {
        answer.needs(query).map(entry)
    }

    fn limits(&self) -> Option<Limits> {
        Served::limits(&self.kv)
    }

    fn time_query(shard: Option<ShardId>) -> Option<ShardQuery> {
        Some(ShardQuery::Kv { shard: shard?, query: KvMachine::time_query(None)? })
    }

    fn time_ms(answer: &ShardAnswer) -> Option<u64> {
        if let ShardAnswer::Kv(answer, _) = answer { KvMachine::time_ms(answer) } else { None }
    }

    fn user_prefix(&self, view: &dyn View, shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError> {
        shard.map_or(Ok(None), |shard| self.users_of(view, shard))
    }

    fn expiry_queues(&self, view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError> {
        ShardMachine::expiry_queues(self, view)
    }

    fn locate(
        &self,
        view: &dyn View,
        shard: Option<ShardId>,
    ) -> Result<Result<(Vec<u8>, u64), Refusal>, ViewError> {
        let Some(shard) = shard else { return Ok(Err(no_shard(self.group))) };
        let located = ShardMachine::locate(self, view, shard)?;
        Ok(located.map(|(prefix, born)| (prefix, born.0)).map_err(|(why, config)| not_served(why, config)))
    }

    fn status_query() -> ShardQuery {
        ShardQuery::Status
    }

    fn add_status(answer: ShardAnswer, status: &mut admin::Status) {
        let ShardAnswer::Status { group, config, held } = answer else { return };
        status.group = group.0;
        status.config = config.0;
        status.sessions = held.iter().map(|(_, sessions)| sessions).sum();
        status.keys = held.iter().map(|(held, _)| held.user_keys).sum();
        let shard = |(held, _): &(Held, u64)| admin::ShardStatus {
            shard: held.shard.0,
            state: held.state.name().to_owned(),
            epoch: held.epoch.0,
            keys: held.user_keys,
            bytes: held.content.bytes,
            ..admin::ShardStatus::default() // the node's observer counts the requests
        };
        status.shards = held.iter().map(shard).collect();
    }
}

/// Validates a request to migrate a shard away from `group`, and returns the tenures of its source and its new owner.
fn tenures_of_move(
    group: GroupId,
    source: Option<shardkv::TenureId>,
    by: Option<shardkv::TenureId>,
) -> Result<(TenureId, TenureId), Refusal> {
    let (Some(source), Some(by)) = (source, by) else {
        return Err(Refusal::malformed(
            "a shard migration request must name both the source and the new owner",
        ));
    };
    let (source, by) = (TenureId::from(source), TenureId::from(by));
    if source.group != group {
        let detail =
            format!("this node belongs to group {}, but the request is for group {}", group, source.group);
        return Err(Refusal::new(RefusedReason::RefusedNotServed, detail));
    }
    if by.group == GroupId(0) || by.epoch <= source.epoch {
        return Err(Refusal::malformed(format!(
            "invalid shard migration request: {by:?} cannot be the next owner after {source:?}"
        )));
    }
    Ok((source, by))
}

/// The size of one chunk if at most `pairs_max` pairs are wanted; 0 leaves the size to this group.
fn limit_of(pairs_max: u64) -> PageLimit {
    let wanted = usize::try_from(pairs_max).unwrap_or(usize::MAX);
    let pairs_max = if wanted == 0 { CHUNK_LIMIT.pairs_max } else { wanted.min(CHUNK_LIMIT.pairs_max) };
    PageLimit { pairs_max, ..CHUNK_LIMIT }.lowered(Limit::ShardChunk)
}

/// Encodes an entry of the group's log.
pub(crate) fn entry(operation: command::Operation) -> Bytes {
    pb::Command { operation: Some(operation) }.encode_to_vec().into()
}

fn no_shard(group: GroupId) -> Refusal {
    Refusal::not_served(&format!(
        "this node belongs to group {group} of a sharded cluster; connect through the controllers with --ctrlers"
    ))
}

/// Translates a refusal of the state machine.
fn refused(detail: String) -> Refusal {
    match detail.as_str() {
        LOCKED => Refusal::locked(),
        OTHER_SHARD => Refusal::malformed(detail).with_code(ErrorCode::WrongShard),
        _ => Refusal::malformed(detail),
    }
}

fn not_served(why: NotServed, config: ConfigNum) -> Refusal {
    let (reason, detail) = match why {
        NotServed::Elsewhere => (RefusedReason::RefusedElsewhere, "the shard belongs to another group"),
        NotServed::NotArrived => {
            (RefusedReason::RefusedNotArrived, "the shard is still migrating to this group")
        }
    };
    Refusal { config, ..Refusal::new(reason, format!("{detail} (config {config})")) }
}
