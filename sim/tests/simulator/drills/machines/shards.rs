//! Checks which configs a shard group adopts, and which shards it then serves. No data migrates here.

use std::collections::BTreeSet;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_env::random::Draw;
use eraft_machine::ctrler::{Config, Placement};
use eraft_machine::kv::{KvAnswer, KvLimits, KvQuery, KvReply};
use eraft_machine::shardkv::{
    NotServed, OTHER_SHARD, ShardAnswer, ShardMachine, ShardQuery, ShardReply, adopt, data_of_key,
};
use eraft_proto::kv::command;
use eraft_proto::shardkv::command::Operation;
use eraft_proto::shardkv::{self as pb};
use prost::Message as _;

use super::configs::history;
use super::ctrler::GROUPS;
use super::{Replica, entry, execute, open, put};
use crate::drills::{Checked, Choose as _, in_case, same};

pub(super) fn encode(operation: Operation) -> Vec<u8> {
    pb::Command { operation: Some(operation) }.encode_to_vec()
}

pub(super) fn of_client(shard: u64, operation: command::Operation) -> Vec<u8> {
    encode(Operation::Client(pb::Client { shard, command: entry(operation).into() }))
}

pub(super) fn replica(mutants: Mutants, group: GroupId, draw: &mut Draw) -> Checked<Replica<ShardMachine>> {
    let machine = ShardMachine::new(group, KvLimits::default(), mutants);
    Ok(Replica::new(machine.map_err(|error| error.to_string())?, draw))
}

/// A group, with the facts that its state must reflect.
struct Group {
    replica: Replica<ShardMachine>,
    me: GroupId,
    config: Option<Config>,
    /// The shards that the group has owned. It holds them, because no other group pulls them.
    held: BTreeSet<ShardId>,
    /// The keys that the group has stored.
    keys: BTreeSet<(ShardId, Vec<u8>)>,
}

impl Group {
    fn adopted(&self) -> ConfigNum {
        self.config.as_ref().map_or(ConfigNum(0), |config| config.num)
    }

    fn propose(&mut self, config: &Config, oldest: ConfigNum) -> Checked {
        let (me, from) = (self.me, self.adopted());
        let was_owner =
            |it: &Placement| it.source.is_some_and(|source| source.group == me && source.epoch > from);
        let is_involved = !self.held.is_empty()
            || self.config.iter().chain([config]).any(|config| config.groups.contains_key(&me))
            || config.shards.iter().any(was_owner);
        let entry = encode(Operation::Adopt(adopt(config, oldest)));
        if config.num <= from {
            return same(
                "an old config",
                self.replica.apply_without_effect(&entry)?,
                ShardReply::Adopted(from),
            );
        }
        if config.num > from.next() && (config.num > oldest || is_involved) {
            return self.check_refused(&entry);
        }
        same("a new config", self.replica.apply(&entry)?, ShardReply::Adopted(config.num))?;
        self.held.extend(config.placements().filter(|(_, it)| it.owner == Some(me)).map(|(shard, _)| shard));
        self.config = Some(config.clone());
        Ok(())
    }

    fn check_refused(&mut self, entry: &[u8]) -> Checked {
        let reply = self.replica.apply_without_effect(entry)?;
        ensure!(
            matches!(&reply, ShardReply::Refused(why) if !why.is_empty()),
            "{entry:?} got the reply {reply:?}"
        );
        Ok(())
    }

    fn check_client(&mut self, draw: &mut Draw) -> Checked {
        let (key, config) = (vec![draw.below(8) as u8], self.adopted());
        let shards = self.config.as_ref().map_or(0, |config| config.shards.len() as u64);
        let own = self.config.as_ref().map_or(ShardId(0), |config| config.shard_of(&key));
        let shard = if draw.chance(0.8) { own } else { ShardId(draw.below(shards + 1)) };
        let index = self.replica.index;
        let (write, query) = (
            of_client(shard.0, execute(1, index, index, put(&key))),
            KvQuery::Get { key: key.clone().into() },
        );
        let query = ShardQuery::Kv { shard, query };
        let why = match self.config.as_ref().and_then(|config| config.placement(shard)) {
            Some(_) if shard != own => {
                same(
                    "a write",
                    self.replica.apply_without_effect(&write)?,
                    ShardReply::Refused(OTHER_SHARD.to_owned()),
                )?;
                return same(
                    "a read",
                    self.replica.read(&query)?,
                    ShardAnswer::Refused(OTHER_SHARD.to_owned()),
                );
            }
            Some(placement) if placement.owner == Some(self.me) => match placement.source {
                None => return self.check_served(shard, key, &write, &query),
                Some(source) if source.group == self.me => return Ok(()),
                Some(_) => NotServed::NotArrived,
            },
            _ => NotServed::Elsewhere,
        };
        let reply = self.replica.apply_without_effect(&write)?;
        // For a shard that it has lost, a group may name an earlier config.
        let is_lost = why == NotServed::Elsewhere && self.held.contains(&shard);
        let config = match reply {
            ShardReply::NotServed { config: named, .. } if is_lost => named.min(config),
            _ => config,
        };
        same("a write", reply, ShardReply::NotServed { why, config })?;
        same("the prefix of the keys", self.replica.machine.users_of(&self.replica.view, shard), Ok(None))?;
        same("a read", self.replica.read(&query)?, ShardAnswer::NotServed { why, config })
    }

    fn check_served(&mut self, shard: ShardId, key: Vec<u8>, write: &[u8], query: &ShardQuery) -> Checked {
        self.replica.apply(&of_client(shard.0, open(1)))?;
        let reply = self.replica.apply(write)?;
        let ShardReply::Kv(KvReply::Mutation(result), position) = reply else {
            return Err(format!("a write got {reply:?}"));
        };
        let answer = ShardAnswer::Kv(
            KvAnswer::Value { value: Some(b"v".to_vec()) },
            position as i64 - self.replica.index as i64,
        );
        same("a read after a write", (self.replica.read(query)?, result.index), (answer, position))?;
        let prefix =
            self.replica.machine.users_of(&self.replica.view, shard).ok().flatten().unwrap_or_default();
        let stored = [&prefix[..], &key].concat();
        ensure!(
            self.replica.view.pairs.contains_key(&stored),
            "{key:?} is not stored under the prefix {prefix:?}"
        );
        same(
            "the parts of a stored key",
            data_of_key(&stored).map(|it| (it.0, it.2)),
            Some((shard, &[b"k/", &key[..]].concat()[..])),
        )?;
        self.keys.insert((shard, key));
        Ok(())
    }

    fn check_queries(&self) -> Checked {
        let (config, holds, adopted) = (self.config.clone(), !self.held.is_empty(), self.adopted());
        same(
            "the standing",
            self.replica.read(&ShardQuery::Standing)?,
            ShardAnswer::Standing { config: adopted, holds },
        )?;
        same("the config", self.replica.read(&ShardQuery::Config)?, ShardAnswer::Config(config.clone()))?;
        same(
            "the config to follow",
            self.replica.read(&ShardQuery::Following)?,
            ShardAnswer::Following { config, holds },
        )?;
        let ShardAnswer::Status { group, config, held } = self.replica.read(&ShardQuery::Status)? else {
            return Err("a status query got another answer".to_owned());
        };
        let shards = held.iter().map(|(held, _)| held.shard).collect();
        let (keys, sessions) =
            held.iter().fold((0, 0), |sums, (held, open)| (sums.0 + held.user_keys, sums.1 + open));
        let written = self.keys.iter().map(|(shard, _)| shard).collect::<BTreeSet<_>>().len() as u64;
        let expected = (self.me, adopted, self.held.clone(), self.keys.len() as u64, written);
        same("the status", (group, config, shards, keys, sessions), expected)?;
        same(
            "the held shards",
            self.replica.read(&ShardQuery::Held)?,
            ShardAnswer::Held(held.iter().map(|it| it.0).collect()),
        )
    }

    fn check_invalid_entries(&mut self) -> Checked {
        let Some(config) = self.config.clone() else { return Ok(()) };
        let shard = config.shards.len() as u64;
        let mut larger = Config { num: config.num.next(), ..config };
        larger.shards.push(larger.shards[0]);
        let operations = [
            Operation::Adopt(pb::Adopt::default()),
            Operation::Adopt(adopt(&larger, ConfigNum(0))),
            Operation::Client(pb::Client::default()),
            Operation::Freeze(pb::Freeze::default()),
            Operation::Insert(pb::Insert::default()),
            Operation::Confirm(pb::Confirm::default()),
            Operation::Insert(pb::Insert { chunk: Some(pb::Chunk::default()), ..Default::default() }),
            Operation::Insert(pb::Insert { shard, ..Default::default() }),
            Operation::Told(pb::Confirmed { shard, ..Default::default() }),
            Operation::Delete(pb::Delete { shard, ..Default::default() }),
        ];
        operations
            .map(encode)
            .into_iter()
            .chain([Vec::new(), vec![0xff]])
            .try_for_each(|entry| self.check_refused(&entry))?;
        let reply = self.replica.apply_without_effect(&encode(Operation::Delete(pb::Delete::default())))?;
        same("the deletion of data that does not exist", reply, ShardReply::Done)
    }
}

pub(super) fn check(mutants: Mutants, draw: &mut Draw) -> Checked {
    let configs = history(mutants, draw)?;
    for me in (1..=GROUPS + 1).map(GroupId) {
        // Any skip from the start tests the rules that need no data.
        for config in &configs {
            let (replica, (held, keys)) = (replica(mutants, me, draw)?, Default::default());
            in_case(
                (me, config),
                Group { replica, me, config: None, held, keys }.propose(config, config.num),
            )?;
        }
        let (replica, (held, keys)) = (replica(mutants, me, draw)?, Default::default());
        let mut group = Group { replica, me, config: None, held, keys };
        for _ in 0..20 {
            let num = (group.adopted().0 + draw.one_of(&[0, 1, 1, 1, 2, 3])).min(configs.len() as u64 - 1);
            let (config, oldest) =
                (&configs[num as usize], ConfigNum((num + 1).saturating_sub(draw.below(3))));
            in_case((me, group.adopted(), config, oldest), group.propose(config, oldest))?;
            for _ in 0..2 {
                let checked = group.check_client(draw);
                in_case((me, &group.config), checked)?;
            }
            in_case((me, &group.config), group.check_queries())?;
        }
        group.check_invalid_entries()?;
    }
    Ok(())
}
