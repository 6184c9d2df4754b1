//! Decides how a group follows the controllers' configs. This module is pure: the worker sends the queries and
//! proposals that it returns.
//!
//! Invariant: the proposed config is the successor of the adopted one, or the controllers' oldest retained config if
//! they retain none in between. This holds for every response from the controllers, however stale. Whether the group
//! may skip configs is decided when the proposal is applied (`adopt.rs`).
//!
//! A [`Follower`] also checks that these are the group's own controllers, that it is the group their configs refer to,
//! and that it has not been rolled back. Operators reuse group IDs across clusters, and sometimes start nodes with
//! another cluster's addresses or with the wrong disks.

use prost::Message as _;

use super::anew::{for_a_new_group, from_before};
use crate::ctrler::{Config, CtrlerAnswer, CtrlerQuery, Past};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_messages as proto;
use eraft_messages::shardkv as pb;

/// The next step of a group that follows the configs.
#[derive(Clone, Debug, PartialEq)]
pub enum Follow {
    /// Propose this command in the group's log.
    Adopt(pb::Adopt),
    /// Ask the controllers this query.
    Ask(CtrlerQuery),
    /// No config follows the adopted one yet. Long-poll for it.
    Wait,
}

/// Returns the next step after `answer`, for a group that has adopted config `adopted`.
pub fn follow(adopted: ConfigNum, answer: &CtrlerAnswer) -> Follow {
    let CtrlerAnswer::Config { config, latest, oldest } = answer else { return Follow::Wait };
    let next = adopted.next();
    match config {
        Some(config) if config.num == next || (config.num > next && config.num <= *oldest) => {
            Follow::Adopt(adopt(config, *oldest))
        }
        _ if *oldest > next => Follow::Ask(CtrlerQuery::Num(*oldest)),
        _ if *latest > adopted => Follow::Ask(CtrlerQuery::After(adopted)),
        _ => Follow::Wait,
    }
}

/// The state that a group needs in order to follow the configs.
#[derive(Clone, Debug)]
pub struct Follower {
    /// The group.
    pub me: GroupId,
    /// The config that it has adopted; `None` before the first.
    pub config: Option<Config>,
    /// Whether it owns a shard, or keeps data that another group has yet to pull.
    pub holds: bool,
    /// An operator has declared the group's data permanently lost.
    pub data_lost: bool,
}

impl Follower {
    /// The number of the adopted config; 0 before the first.
    pub fn adopted(&self) -> ConfigNum {
        self.config.as_ref().map_or(ConfigNum(0), |config| config.num)
    }

    /// Whether the group is not joined and holds no data. In that case only the controllers can tell whether the group
    /// is new.
    pub fn is_stranger(&self) -> bool {
        !self.holds && self.config.as_ref().is_none_or(|config| !config.groups.contains_key(&self.me))
    }

    /// If `past` shows that the group's data was rolled back, returns the config that the group had reached before.
    pub fn was_further(&self, past: Past) -> Option<ConfigNum> {
        match past {
            Past::Lost(reached) | Past::Left(reached) if !self.is_stranger() => Some(reached),
            _ => None,
        }
    }

    /// Whether the group may keep serving the shards that it loses in the next config until their new owners start to
    /// pull them. This is false if the group's data was lost or rolled back, because the new owners may already have
    /// those shards, so the local copy must not accept writes.
    pub fn may_serve_until_pulled(&self, past: Past) -> bool {
        !self.data_lost && self.was_further(past).is_none()
    }

    /// Returns the next step after `answer`, as [`follow`] does, or the reason why the group cannot advance. `past` is
    /// what the controllers reported about the group's history.
    pub fn next(&self, past: Past, answer: &CtrlerAnswer) -> Result<Follow, String> {
        let (me, adopted) = (self.me, self.adopted());
        let found = if let CtrlerAnswer::Config { config, .. } = answer { config.as_ref() } else { None };
        match past {
            _ if !self.is_stranger() => {}
            Past::Lost(reached) if !self.data_lost => {
                return Err(format!(
                    "the controllers record that group {me} had shards as of shard config {reached}, but \
                     its nodes hold none. Either the group runs without its data, or --ctrlers names \
                     another cluster. Correct --ctrlers, or start the nodes on their original data \
                     directories. If those are permanently lost, start all nodes with --data-lost, which \
                     gives up every key that no other group has a copy of"
                ));
            }
            Past::Left(last) => {
                let last_one = found.filter(|config| config.num == last);
                return Ok(last_one.map_or(Follow::Ask(CtrlerQuery::Num(last)), |config| {
                    Follow::Adopt(adopt(&for_a_new_group(config, me), last))
                }));
            }
            Past::Lost(_) | Past::Clear => {}
        }
        let next = follow(adopted, answer);
        let (Follow::Adopt(_), Some(config)) = (&next, found) else { return Ok(next) };
        let is_next = config.num == adopted.next();
        if self.data_lost {
            let held = self.config.as_ref().filter(|_| !self.is_stranger());
            let made_up = || Follow::Adopt(adopt(&from_before(config, me, adopted, held), config.num));
            return Ok(if is_next { next } else { made_up() });
        }
        if !self.is_stranger() && !is_next {
            return Err(format!(
                "the oldest shard config that the controllers retain is {}, but this group is still at \
                 config {adopted}. The group was restored from an older copy of its disks and may be \
                 serving shards that other groups now own. Start its nodes on their most recent disks. If \
                 those are permanently lost, start all nodes with --data-lost, which gives up the missing \
                 keys",
                config.num
            ));
        }
        if let Some(before) = self.config.as_ref().filter(|_| is_next) {
            config.follows(before).map_err(|why| {
                format!(
                    "the controllers' shard config {} is not a valid successor of this group's config \
                     {adopted} ({why}): {OTHERS}",
                    config.num
                )
            })?;
        }
        Ok(next)
    }

    /// Returns an error if the group is ahead of the controllers. `latest` is an upper bound on the controllers' latest
    /// config.
    pub fn check_latest(&self, latest: ConfigNum) -> Result<(), String> {
        if latest >= self.adopted() {
            return Ok(());
        }
        Err(format!(
            "the controllers' latest shard config is {latest}, but this group has already applied config \
             {}: {OTHERS}",
            self.adopted()
        ))
    }
}

/// What is wrong if a group meets other configs than it has followed.
const OTHERS: &str = "--ctrlers names another cluster, or the controllers have lost their data";

/// Returns the command that adopts `config`. `oldest` is the oldest config that the controllers retain. The command
/// immediately freezes the shards that the group loses, which members of every version support.
pub fn adopt(config: &Config, oldest: ConfigNum) -> pb::Adopt {
    let config = proto::ctrler::Config::from(config).encode_to_vec().into();
    pb::Adopt { config, oldest: oldest.0, until_pulled: false, live: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(config: Option<u64>, latest: u64, oldest: u64) -> CtrlerAnswer {
        let config = config.map(|num| Config { num: ConfigNum(num), ..Config::empty(1) });
        CtrlerAnswer::Config { config, latest: ConfigNum(latest), oldest: ConfigNum(oldest) }
    }

    #[test]
    fn it_goes_on_with_the_next_one_or_with_the_oldest_that_is_kept() {
        let adopts = |follow| match follow {
            Follow::Adopt(adopt) => {
                Ok((proto::ctrler::Config::decode(&adopt.config[..]).unwrap().num, adopt.oldest))
            }
            other => Err(other),
        };
        let ask = |query| Err(Follow::Ask(query));
        for (config, latest, oldest, then) in [
            (Some(4), 9, 2, Ok((4, 2))),
            (Some(4), 9, 4, Ok((4, 4))),
            (Some(7), 9, 7, Ok((7, 7))),
            (None, 9, 7, ask(CtrlerQuery::Num(ConfigNum(7)))),
            (Some(7), 9, 8, Ok((7, 8))),
            (None, 9, 2, ask(CtrlerQuery::After(ConfigNum(3)))),
            (Some(7), 9, 2, ask(CtrlerQuery::After(ConfigNum(3)))),
            (Some(3), 9, 2, ask(CtrlerQuery::After(ConfigNum(3)))),
            (Some(3), 3, 1, Err(Follow::Wait)),
            (None, 3, 1, Err(Follow::Wait)),
            (None, 2, 1, Err(Follow::Wait)),
        ] {
            let next = adopts(follow(ConfigNum(3), &answer(config, latest, oldest)));
            assert_eq!(next, then, "{config:?} of {oldest} to {latest}");
        }
        assert_eq!(follow(ConfigNum(3), &CtrlerAnswer::Status { sessions: 1 }), Follow::Wait);
    }
}
