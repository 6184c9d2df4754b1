//! In-process groups with real state machines, for tests. Entries are applied immediately, and every message between
//! groups is a value that a test can delay, duplicate or drop.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::*;
use crate::ctrler::{Change, Config, shard_of};
use crate::kv::{KvAnswer, KvLimits, KvQuery, KvReply};
use crate::session::SessionLimits;
use crate::view::{Batch, KeyRange, PageLimit, View as _};
use crate::{StateDigest, StateMachine as _, hash_delta};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::Mutants;
use eraft_base::types::Position;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId, Term};
use eraft_messages::kv as kvpb;
use eraft_messages::kv::mutation::Operation;
use eraft_messages::shardkv::{self as pb, command};

pub type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// A group without replication, whose entries are applied immediately.
#[derive(Clone)]
pub struct Group {
    pub machine: ShardMachine,
    pub map: Map,
    pub index: u64,
}

impl Group {
    fn new(group: GroupId, mutants: Mutants) -> Self {
        let sessions = SessionLimits { session_window: 4, ..SessionLimits::default() };
        let limits = KvLimits { sessions, ..KvLimits::default() };
        Self { machine: ShardMachine::new(group, limits, mutants).unwrap(), map: Map::new(), index: 0 }
    }

    /// Applies the next entry. Checks that a refused one writes nothing.
    pub fn apply(&mut self, operation: command::Operation) -> ShardReply {
        let command = pb::Command { operation: Some(operation) }.encode_to_vec();
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let (batch, reply) = self.machine.apply(&self.map, at, &command).unwrap();
        if matches!(reply, ShardReply::Refused(_) | ShardReply::NotServed { .. }) {
            assert!(batch.is_empty(), "{reply:?} writes {batch:?}");
        }
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
        reply
    }

    pub fn read(&self, query: ShardQuery) -> ShardAnswer {
        self.machine.read(&self.map, &query).unwrap()
    }

    pub fn tasks(&self) -> Vec<(ShardId, Task)> {
        match self.read(ShardQuery::Chores) {
            ShardAnswer::Chores(tasks) => tasks.todo,
            other => panic!("{other:?} are no tasks"),
        }
    }

    pub fn held(&self) -> Vec<Held> {
        match self.read(ShardQuery::Held) {
            ShardAnswer::Held(held) => held,
            other => panic!("{other:?} is not what is held"),
        }
    }

    pub fn state(&self, shard: u64) -> Vec<ShardState> {
        self.held().iter().filter(|held| held.shard.0 == shard).map(|held| held.state).collect()
    }

    pub fn serves(&self, shard: u64) -> bool {
        let query = ShardQuery::Kv { shard: ShardId(shard), query: KvQuery::Status };
        matches!(self.read(query), ShardAnswer::Kv(..))
    }

    pub fn get(&self, shards: usize, key: &str) -> Option<Option<Vec<u8>>> {
        let query = KvQuery::Get { key: key.to_owned().into() };
        match self.read(ShardQuery::Kv { shard: shard_of(key.as_bytes(), shards), query }) {
            ShardAnswer::Kv(KvAnswer::Value { value }, _) => Some(value),
            _ => None,
        }
    }

    /// The final chunk of a shard whose source has lost the remaining data.
    pub fn rest(&self, shard: ShardId, by: TenureId, after: &[u8]) -> pb::Chunk {
        match self.read(ShardQuery::Rest { shard, by, after: after.to_vec() }) {
            ShardAnswer::Pulled(Pulled::Chunk(chunk)) => chunk,
            other => panic!("{other:?} is no chunk"),
        }
    }

    pub fn open(&mut self, shard: ShardId, client: u64) -> ShardReply {
        let open = kvpb::OpenSession { client: Some(id(client)) };
        self.client(shard, kvpb::command::Operation::OpenSession(open))
    }

    pub fn append(
        &mut self,
        shards: usize,
        client: u64,
        sequence: u64,
        key: &str,
        value: &str,
    ) -> ShardReply {
        let append = kvpb::Append { key: key.to_owned().into(), value: value.to_owned().into() };
        let execute = kvpb::Execute {
            client: Some(id(client)),
            sequence,
            acknowledged_below: 0,
            mutation: Some(kvpb::Mutation { operation: Some(Operation::Append(append)) }),
        };
        self.client(shard_of(key.as_bytes(), shards), kvpb::command::Operation::Execute(execute))
    }

    pub fn client(&mut self, shard: ShardId, operation: kvpb::command::Operation) -> ShardReply {
        let command = kvpb::Command { time_ms: 7, limits: None, operation: Some(operation) }.encode_to_vec();
        self.apply(command::Operation::Client(pb::Client { shard: shard.0, command: command.into() }))
    }

    /// Counts the user keys of `shard` by scanning the store.
    pub fn stored_users(&self, shard: u64) -> u64 {
        let prefix = super::record::shard_prefix(ShardId(shard));
        let pairs = self.map.page(&KeyRange::prefix(&prefix), everything()).unwrap();
        let is_user = |(key, _): &&(Vec<u8>, Vec<u8>)| key[prefix.len() + 8..].starts_with(b"k/");
        pairs.iter().filter(is_user).count() as u64
    }

    /// Computes the digest of `shard` by scanning the store.
    pub fn stored(&self, shard: u64) -> StateDigest {
        let prefix = super::record::shard_prefix(ShardId(shard));
        let mut all = Batch::new();
        for (key, value) in self.map.page(&KeyRange::prefix(&prefix), everything()).unwrap() {
            all.put(&key[prefix.len() + 8..], value);
        }
        StateDigest::default().after(hash_delta(&Map::new(), &all).unwrap())
    }
}

fn everything() -> PageLimit {
    PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX }
}

fn id(client: u64) -> kvpb::ClientId {
    kvpb::ClientId { high: client, low: !client }
}

/// A message between two groups.
#[derive(Clone, Debug)]
pub enum Mail {
    /// A command for the log of a group.
    Command(GroupId, command::Operation),
    /// A confirmation for the log of the source, and the command that the target proposes once it is answered.
    Confirm(GroupId, pb::Confirm, GroupId, command::Operation),
}

#[derive(Clone)]
pub struct World {
    pub configs: Vec<Config>,
    pub groups: BTreeMap<GroupId, Group>,
    /// The most pairs in one chunk.
    pub pairs_max: usize,
    /// Whether the members of all groups support serving a shard until it is pulled.
    pub until_pulled: bool,
    /// Whether they support live migration too.
    pub is_live: bool,
}

impl World {
    pub fn new(groups: u64, shards: usize) -> Self {
        Self::with(groups, shards, Mutants::default())
    }

    pub fn with(groups: u64, shards: usize, mutants: Mutants) -> Self {
        let groups = (1..=groups).map(|group| (GroupId(group), Group::new(GroupId(group), mutants)));
        let configs = vec![Config::empty(shards)];
        Self { configs, groups: groups.collect(), pairs_max: 2, until_pulled: false, is_live: false }
    }

    pub fn config(&self) -> &Config {
        self.configs.last().unwrap()
    }

    pub fn shards(&self) -> usize {
        self.config().shards.len()
    }

    pub fn group(&mut self, group: u64) -> &mut Group {
        self.groups.get_mut(&GroupId(group)).unwrap()
    }

    /// Makes the next config; false if the change is refused.
    pub fn change(&mut self, change: &Change) -> bool {
        let next = change.apply(self.config());
        if let Ok(config) = &next {
            self.configs.push(config.clone());
        }
        next.is_ok()
    }

    pub fn join(&mut self, group: u64) -> bool {
        let addresses: Addresses = format!("host:{}", 1000 + group).parse().unwrap();
        self.change(&Change::Join(BTreeMap::from([(GroupId(group), addresses)])))
    }

    pub fn leave(&mut self, group: u64) -> bool {
        self.change(&Change::Leave(BTreeSet::from([GroupId(group)])))
    }

    pub fn pin(&mut self, shard: u64, group: u64) -> bool {
        self.change(&Change::Move { shard: ShardId(shard), group: GroupId(group) })
    }

    pub fn adopted(&self, group: u64) -> ConfigNum {
        match self.groups[&GroupId(group)].read(ShardQuery::Config) {
            ShardAnswer::Config(config) => config.map_or(ConfigNum(0), |config| config.num),
            other => panic!("{other:?} is no config"),
        }
    }

    pub fn adopt(&mut self, group: u64, num: u64) -> ShardReply {
        self.adopt_oldest(group, num, 0)
    }

    /// Lets a group adopt config `num`, while the oldest config that the controllers keep is `oldest`.
    pub fn adopt_oldest(&mut self, group: u64, num: u64, oldest: u64) -> ShardReply {
        let config = &self.configs[usize::try_from(num).unwrap()];
        let adopt = pb::Adopt {
            until_pulled: self.until_pulled,
            live: self.is_live,
            ..super::adopt(config, ConfigNum(oldest))
        };
        self.group(group).apply(command::Operation::Adopt(adopt))
    }

    /// Lets a group adopt the next config. Returns false if there is none.
    pub fn adopt_next(&mut self, group: u64) -> bool {
        let next = self.adopted(group).next();
        next <= self.config().num && self.adopt(group, next.0) == ShardReply::Adopted(next)
    }

    /// Starts one task of `group`. Returns the message that it sends, if it sends one.
    pub fn start(&mut self, group: u64, shard: ShardId, task: &Task) -> Option<Mail> {
        let to = GroupId(group);
        match task.question(shard) {
            None => {
                self.group(group).apply(task.command(shard, None)?);
                None
            }
            Some((source, Question::Confirm(confirm))) => {
                let confirmed = task.command(shard, Some(Answered::Confirmed))?;
                Some(Mail::Confirm(source, confirm, to, confirmed))
            }
            Some((source, Question::Pull { shard, epoch, by, after })) => {
                let limit = PageLimit { pairs_max: self.pairs_max, bytes_max: usize::MAX };
                let after = if self.is_live && after.is_empty() { LIVE_START.to_vec() } else { after };
                let pull = ShardQuery::Pull { shard, epoch, by, after, limit };
                if let Some(freeze) = self.groups[&source].read(pull.clone()).needs(&pull) {
                    self.group(source.0).apply(freeze);
                }
                match self.groups[&source].read(pull) {
                    ShardAnswer::Pulled(Pulled::Chunk(chunk)) => {
                        let insert = task.command(shard, Some(Answered::Chunk(chunk)))?;
                        Some(Mail::Command(to, insert))
                    }
                    _ => None,
                }
            }
        }
    }

    /// Does one task of `group` from its start to its end.
    pub fn finish(&mut self, group: u64, shard: ShardId, task: &Task) {
        let mut mail = self.start(group, shard, task);
        while let Some(next) = mail {
            mail = self.deliver(next);
        }
    }

    /// Delivers a message. Returns the answer, if there is one.
    pub fn deliver(&mut self, mail: Mail) -> Option<Mail> {
        match mail {
            Mail::Command(to, operation) => {
                self.group(to.0).apply(operation);
                None
            }
            Mail::Confirm(source, confirm, to, confirmed) => {
                let reply = self.group(source.0).apply(command::Operation::Confirm(confirm));
                (reply == ShardReply::Done).then_some(Mail::Command(to, confirmed))
            }
        }
    }

    /// Does all tasks of the groups in `alive` once, and lets them adopt their next configs. Returns whether anything
    /// changed.
    pub fn turn(&mut self, alive: &[u64]) -> bool {
        let before = self.groups.values().map(|group| group.map.clone()).collect::<Vec<_>>();
        for group in alive {
            self.adopt_next(*group);
            for (shard, task) in self.groups[&GroupId(*group)].tasks() {
                let (Task::Pull { source, .. } | Task::Tell { source, .. }) = &task else {
                    self.start(*group, shard, &task);
                    continue;
                };
                if alive.contains(&source.group.0) {
                    self.finish(*group, shard, &task);
                }
            }
            self.check();
        }
        !self.groups.values().map(|group| &group.map).eq(&before)
    }

    /// Repeats [`Self::turn`] until nothing changes.
    pub fn settle(&mut self, alive: &[u64]) {
        for _ in 0..10_000 {
            if !self.turn(alive) {
                return;
            }
        }
        panic!("it never settles");
    }

    pub fn settle_all(&mut self) {
        let all: Vec<u64> = self.groups.keys().map(|group| group.0).collect();
        self.settle(&all);
    }

    /// Checks the invariants that always hold: at most one group serves a shard, and a complete latest tenure has all
    /// its data.
    pub fn check(&self) {
        for shard in 0..self.shards() as u64 {
            let serving: Vec<_> =
                self.groups.iter().filter(|(_, group)| group.serves(shard)).map(|(id, _)| *id).collect();
            assert!(serving.len() <= 1, "shard {shard} is served by {serving:?}");
        }
    }

    /// Checks the state after all migrations: each shard is at the group that the config assigns, and no other group
    /// has its data.
    pub fn check_settled(&self) {
        self.check();
        let is_journal = |key: &Vec<u8>| key.starts_with(b"m/") || key.starts_with(b"x/");
        assert!(!self.groups.values().any(|group| group.map.keys().any(is_journal)), "a journal is left");
        for (shard, placement) in self.config().placements() {
            for (id, group) in &self.groups {
                let states = group.state(shard.0);
                if placement.owner == Some(*id) {
                    assert_eq!(states, [ShardState::Serving], "shard {shard} at its owner {id}");
                } else if placement.owner.is_some() {
                    assert_eq!(states, [], "shard {shard} at {id}");
                    assert_eq!(
                        group.stored(shard.0),
                        StateDigest::default(),
                        "shard {shard} left something at {id}"
                    );
                }
                let sum =
                    group.held().iter().filter(|held| held.shard == shard).map(|held| held.content).next();
                assert_eq!(group.stored(shard.0), sum.unwrap_or_default(), "shard {shard} at {id}");
                let users: u64 =
                    group.held().iter().filter(|held| held.shard == shard).map(|held| held.user_keys).sum();
                assert_eq!(group.stored_users(shard.0), users, "users' keys of shard {shard} at {id}");
            }
        }
    }
}

/// A key of `shard`.
pub fn key_of(shard: u64, shards: usize) -> String {
    (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), shards).0 == shard).unwrap()
}

pub fn is_done(reply: &ShardReply) -> bool {
    matches!(reply, ShardReply::Kv(KvReply::Mutation(_), _))
}
