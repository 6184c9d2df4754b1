//! Read-only queries of a shard group's state, and their results.

use super::chunk::pack;
use super::live::{self, Journal, LIVE_START, SIZE_ONLY, decode_cursor};
use super::machine::{OTHER_SHARD, ShardMachine, known};
use super::migrate::{Next, NotServed, ShardState, Stage, Tenure, TenureId, Tenures};
use super::record::{data_prefix, load_adopted, load_all_tenures, load_config, load_tenures};
use super::task::Tasks;
use crate::ctrler::{Config, shard_of};
use crate::kv::{KvAnswer, KvQuery, USER_PREFIX};
use crate::session::ExpiryQueue;
use crate::view::{KeyRange, PageLimit, View, ViewError, Within, collect};
use crate::{StateDigest, StateMachine as _, txn};
use eraft_base::mutants::mutate;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_messages::shardkv::{self as pb, command::Operation};

/// A query of a group's state.
#[derive(Clone, Debug)]
pub enum ShardQuery {
    /// A client's query of a shard.
    Kv {
        /// The shard.
        shard: ShardId,
        /// The key-value query.
        query: KvQuery,
    },
    /// Requests a chunk of a shard. Any replica may answer without a read barrier, because frozen data is identical on
    /// all replicas.
    Pull {
        /// The shard.
        shard: ShardId,
        /// The config that assigned the shard to this group.
        epoch: ConfigNum,
        /// The tenure that pulls.
        by: TenureId,
        /// The last key that the new owner has inserted.
        after: Vec<u8>,
        /// The size limit of the chunk.
        limit: PageLimit,
    },
    /// Builds the final chunk locally for a shard whose source has lost the remaining data, so that the data received
    /// so far counts as complete.
    Rest {
        /// The shard.
        shard: ShardId,
        /// The tenure that pulls.
        by: TenureId,
        /// The last key that this group has inserted.
        after: Vec<u8>,
    },
    /// Asks for the tasks of the group's leader.
    Chores,
    /// Lists the data that the group holds, by shard.
    Held,
    /// The adopted config.
    Config,
    /// Asks for the group's next report to the controllers.
    Standing,
    /// Like [`ShardQuery::Standing`], but returns the whole adopted config, which determines the configs that may
    /// follow it.
    Following,
    /// Asks for the group's part of the status that operators see.
    Status,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq)]
pub enum ShardAnswer {
    /// The answer to [`ShardQuery::Kv`], with the offset that converts the read's log index to a shard position.
    Kv(KvAnswer, i64),
    /// The answer to [`ShardQuery::Kv`] for a shard that is not served here.
    NotServed {
        /// The reason.
        why: NotServed,
        /// The config that this group has adopted. If the group is still pulling the shard, the last one that assigned
        /// the shard to it.
        config: ConfigNum,
    },
    /// The answer to [`ShardQuery::Pull`] and [`ShardQuery::Rest`].
    Pulled(Pulled),
    /// The answer to [`ShardQuery::Chores`].
    Chores(Tasks),
    /// The answer to [`ShardQuery::Held`], ordered by shard and then from the oldest.
    Held(Vec<Held>),
    /// The answer to [`ShardQuery::Config`]; `None` before the first config.
    Config(Option<Config>),
    /// The answer to [`ShardQuery::Standing`].
    Standing {
        /// The adopted config; 0 before the first.
        config: ConfigNum,
        /// True if the group owns a shard, or keeps data that another group has yet to pull.
        holds: bool,
    },
    /// The answer to [`ShardQuery::Following`].
    Following {
        /// The adopted config; `None` before the first.
        config: Option<Config>,
        /// True if the group owns a shard, or keeps data that another group has yet to pull.
        holds: bool,
    },
    /// The answer to [`ShardQuery::Status`].
    Status {
        /// The group.
        group: GroupId,
        /// The config that it has adopted.
        config: ConfigNum,
        /// The data that the group has, with the number of open sessions in it.
        held: Vec<(Held, u64)>,
    },
    /// The query is invalid, for this reason.
    Refused(String),
}

impl ShardAnswer {
    /// Returns the command, if any, that the group must apply before `query` can be answered. `self` is the preliminary
    /// answer.
    pub fn needs(&self, query: &ShardQuery) -> Option<Operation> {
        match (self, query) {
            (ShardAnswer::Pulled(Pulled::Served), ShardQuery::Pull { shard, epoch, by, after, limit }) => {
                let freeze = pb::Freeze { shard: shard.0, epoch: epoch.0, by: Some((*by).into()) };
                Some(match decode_cursor(after) {
                    Some(cursor) => live::needed(freeze, &cursor, *limit),
                    None => Operation::Freeze(freeze),
                })
            }
            _ => None,
        }
    }
}

/// The answer of a source to a pull.
#[derive(Clone, Debug, PartialEq)]
pub enum Pulled {
    /// The next chunk.
    Chunk(pb::Chunk),
    /// The data is incomplete, or not yet assigned to the requesting tenure. Retry later.
    NotYet(String),
    /// The shard is still being served. It must be [frozen or tracked](ShardAnswer::needs) before this pull is answered.
    Served,
    /// The source has already confirmed the handover to the requesting tenure, and is deleting or has deleted its copy.
    Gone,
}

/// A summary of a group's data for one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    /// The shard.
    pub shard: ShardId,
    /// The config since which the group has the shard.
    pub epoch: ConfigNum,
    /// Its state.
    pub state: ShardState,
    /// The data epoch: the config under whose number the data is stored.
    pub born: ConfigNum,
    /// The digest of the shard's pairs: values, sessions and the session table.
    pub content: StateDigest,
    /// The number of pairs that are users' keys.
    pub user_keys: u64,
}

impl Held {
    fn new(shard: ShardId, tenure: &Tenure) -> Self {
        let Tenure { epoch, born, content, user_keys, .. } = *tenure;
        Self { shard, epoch, state: tenure.state(), born, content, user_keys }
    }
}

impl ShardMachine {
    /// Answers `query`.
    pub(super) fn answer(&self, view: &dyn View, query: &ShardQuery) -> Result<ShardAnswer, ViewError> {
        match query {
            ShardQuery::Kv { shard, query } => {
                let adopted = load_adopted(view)?;
                let Some(shard) = known(shard.0, &adopted) else {
                    return Ok(ShardAnswer::NotServed { why: NotServed::Elsewhere, config: adopted.config });
                };
                let key = if let KvQuery::Get { key } = query { Some(key) } else { None };
                if key.is_some_and(|key| shard_of(key, adopted.shards) != shard) {
                    return Ok(ShardAnswer::Refused(OTHER_SHARD.to_owned()));
                }
                let tenures = load_tenures(view, shard)?;
                match tenures.served(false, self.mutants) {
                    Ok(tenure) => {
                        let prefix = data_prefix(shard, tenure.born);
                        let within = Within::new(view, &prefix);
                        Ok(match txn::unlocked(&within, query, self.kv.read(&within, query)?)? {
                            Some(answer) => ShardAnswer::Kv(answer, tenure.offset),
                            None => ShardAnswer::Refused(txn::LOCKED.to_owned()),
                        })
                    }
                    Err(why) => {
                        Ok(ShardAnswer::NotServed { why, config: tenures.reported_config(adopted.config) })
                    }
                }
            }
            ShardQuery::Pull { shard, epoch, by, after, limit } => {
                Ok(ShardAnswer::Pulled(self.pull(view, *shard, *epoch, *by, after, *limit)?))
            }
            ShardQuery::Rest { shard, by, after } => {
                Ok(ShardAnswer::Pulled(self.rest(view, *shard, *by, after)?))
            }
            ShardQuery::Chores => {
                let mut all = Tasks::default();
                self.each_shard(view, |shard, tenures| {
                    let tasks = tenures.tasks(self.group, self.mutants);
                    all.todo.extend(tasks.into_iter().map(|task| (shard, task)));
                    all.addresses.extend(tenures.addresses());
                })?;
                Ok(ShardAnswer::Chores(all))
            }
            ShardQuery::Held => {
                let mut all = Vec::new();
                self.each_shard(view, |shard, tenures| {
                    all.extend(tenures.0.values().map(|tenure| Held::new(shard, tenure)));
                })?;
                Ok(ShardAnswer::Held(all))
            }
            ShardQuery::Standing => {
                let config = load_adopted(view)?.config;
                Ok(ShardAnswer::Standing { config, holds: self.holds(view)? })
            }
            ShardQuery::Following => {
                Ok(ShardAnswer::Following { config: load_config(view)?, holds: self.holds(view)? })
            }
            ShardQuery::Status => self.status(view),
            ShardQuery::Config => Ok(ShardAnswer::Config(load_config(view)?)),
        }
    }

    /// Returns the prefix of the user keys of `shard` in `view`, or `None` if the group does not serve the shard in
    /// that view.
    pub fn users_of(&self, view: &dyn View, shard: ShardId) -> Result<Option<Vec<u8>>, ViewError> {
        let Some(shard) = known(shard.0, &load_adopted(view)?) else { return Ok(None) };
        let tenures = load_tenures(view, shard)?;
        let served = tenures.served(false, self.mutants).ok();
        Ok(served.map(|tenure| [&data_prefix(shard, tenure.born)[..], USER_PREFIX].concat()))
    }

    /// Returns the prefix of the keys of `shard` in `view` and their data epoch, or why the group does not serve the shard.
    #[expect(clippy::type_complexity, reason = "both pairs are taken apart by the only caller")]
    pub fn locate(
        &self,
        view: &dyn View,
        shard: ShardId,
    ) -> Result<Result<(Vec<u8>, ConfigNum), (NotServed, ConfigNum)>, ViewError> {
        let adopted = load_adopted(view)?;
        let Some(shard) = known(shard.0, &adopted) else {
            return Ok(Err((NotServed::Elsewhere, adopted.config)));
        };
        let tenures = load_tenures(view, shard)?;
        Ok(match tenures.served(false, self.mutants) {
            Ok(tenure) => Ok((data_prefix(shard, tenure.born), tenure.born)),
            Err(why) => Err((why, tenures.reported_config(adopted.config))),
        })
    }

    /// Returns the nonempty queues of idempotency records of the shards that the group serves in `view`.
    pub fn expiry_queues(&self, view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError> {
        let mut queues = Vec::new();
        for (shard, tenures) in load_all_tenures(view)? {
            let Ok(&Tenure { born, .. }) = tenures.served(true, self.mutants) else { continue };
            let queue = ExpiryQueue::of(&Within::new(view, &data_prefix(shard, born)))?;
            queues.extend(queue.map(|queue| ExpiryQueue { shard: Some((shard, born)), ..queue }));
        }
        Ok(queues)
    }

    fn pull(
        &self,
        view: &dyn View,
        shard: ShardId,
        epoch: ConfigNum,
        by: TenureId,
        after: &[u8],
        limit: PageLimit,
    ) -> Result<Pulled, ViewError> {
        let adopted = load_adopted(view)?;
        if adopted.config < by.epoch {
            return Ok(Pulled::NotYet(format!("the source group has not applied config {} yet", by.epoch)));
        }
        let tenures = load_tenures(view, shard)?;
        let Some(tenure) = tenures.of_epoch(epoch) else { return Ok(Pulled::Gone) };
        let cursor = decode_cursor(after);
        match (&tenure.stage, tenure.next) {
            (Stage::Deleting, _) => return Ok(Pulled::Gone),
            (Stage::Pulling(_), _) => {
                return Ok(Pulled::NotYet("the source group is itself still pulling the shard".to_owned()));
            }
            (Stage::Here | Stage::Leaving, next) if next != Next::Group(by) => {
                return Ok(Pulled::NotYet(format!(
                    "the source group records the shard's next owner as {next:?}, but the request came \
                     from {by:?}"
                )));
            }
            (Stage::Leaving, _) if cursor.is_some() || after == SIZE_ONLY => {}
            (Stage::Leaving, _) => mutate!(self.mutants, return Ok(Pulled::Served),
                ShardkvPullWhileServed => ()),
            (Stage::Here, _) => {}
        }
        let data = mutate!(self.mutants, tenure, ShardkvPullFromNewer => tenures.last().unwrap_or(tenure));
        let prefix = data_prefix(shard, data.born);
        let within = Within::new(view, &prefix);
        let moved = mutate!(self.mutants, KeyRange::all(),
            ShardkvSessionsNotMoved => KeyRange::prefix(USER_PREFIX));
        if let Some(cursor) = cursor {
            let journal = Journal::load(view, shard, data.born)?;
            // Without a journal, other members may be too old to continue a live copy of the frozen data.
            if journal.is_some() || tenure.stage == Stage::Leaving || after != LIVE_START {
                let request = live::Request {
                    shard,
                    by,
                    cursor,
                    limit,
                    tenure,
                    content: data.content,
                    data: &within,
                    range: moved,
                };
                return self.pull_live(view, &request, &journal.unwrap_or(Journal::new(shard, data.born)));
            }
        }
        let after = if after == LIVE_START { &[] } else { after };
        let range = if after.is_empty() { moved } else { moved.after(after) };
        let (pairs, all) = collect(&within, range, limit)?;
        let whole = all.then_some((data.content, tenure.frozen));
        Ok(Pulled::Chunk(pack(shard, by, after, pairs, whole)))
    }

    /// Calls a function for each shard that the group has data of.
    pub(super) fn each_shard(
        &self,
        view: &dyn View,
        mut each: impl FnMut(ShardId, &Tenures),
    ) -> Result<(), ViewError> {
        for (shard, tenures) in load_all_tenures(view)? {
            each(shard, &tenures);
        }
        Ok(())
    }

    fn status(&self, view: &dyn View) -> Result<ShardAnswer, ViewError> {
        let mut held = Vec::new();
        self.each_shard(view, |shard, tenures| {
            held.extend(tenures.0.values().map(|tenure| (Held::new(shard, tenure), 0)));
        })?;
        for (held, sessions) in &mut held {
            let prefix = data_prefix(held.shard, held.born);
            if let KvAnswer::Status(own) = self.kv.read(&Within::new(view, &prefix), &KvQuery::Status)? {
                *sessions = own.sessions;
            }
        }
        let config = load_adopted(view)?.config;
        Ok(ShardAnswer::Status { group: self.group, config, held })
    }
}
