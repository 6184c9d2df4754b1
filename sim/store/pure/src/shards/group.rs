//! A shard group, abstracted as an atomic log that commits and applies an entry in one step. Raft is tested
//! elsewhere; this models only what other groups and clients can observe.

use std::collections::BTreeMap;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId, Term};
use eraft_machine::kv::{KvAnswer, KvLimits, KvQuery};
use eraft_machine::session::SessionLimits;
use eraft_machine::shardkv::{
    Follower, Held, ShardAnswer, ShardMachine, ShardQuery, ShardReply, ShardState, Tasks, data_of_key,
};
use eraft_machine::view::Batch;
use eraft_machine::{StateDigest, StateMachine as _};
use eraft_messages::kv as kvpb;
use eraft_messages::shardkv::{self as pb, command::Operation};
use eraft_raft::Position;
use prost::Message as _;

/// A state store in memory.
pub type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// The number of sequence numbers that a session may have in flight.
pub const SESSION_WINDOW: u64 = 4;

/// A group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    /// Its id.
    pub id: GroupId,
    /// Its state.
    pub map: Map,
    /// The index of the last entry.
    pub index: u64,
    /// Whether all members support serving a shard until its new owner pulls it.
    pub until_pulled: bool,
    /// Whether all members support live migration.
    pub(crate) is_live: bool,
    machine: ShardMachine,
}

impl Group {
    /// Creates a group with no shards.
    pub fn new(id: GroupId, mutants: Mutants) -> Self {
        let sessions = SessionLimits { session_window: SESSION_WINDOW, ..SessionLimits::default() };
        Self::with_limits(id, KvLimits { sessions, ..KvLimits::default() }, mutants)
    }

    pub(super) fn with_limits(id: GroupId, limits: KvLimits, mutants: Mutants) -> Self {
        let machine = ShardMachine::new(id, limits, mutants).expect("these limits are valid");
        Self { id, map: Map::new(), index: 0, until_pulled: true, is_live: false, machine }
    }

    /// Commits and applies an entry. Returns the reply, and whether anything was written; an error if the state cannot
    /// be read.
    pub fn apply(&mut self, operation: Operation) -> Result<(ShardReply, bool), String> {
        let outcome = self.dry_run(operation);
        self.index += 1;
        let (batch, reply) = outcome?;
        let wrote = !batch.is_empty();
        write(&mut self.map, batch);
        Ok((reply, wrote))
    }

    /// Returns the writes and the reply that `operation` would have as the next entry.
    pub(super) fn dry_run(&self, operation: Operation) -> Result<(Batch, ShardReply), String> {
        let at = Position { index: Index(self.index + 1), term: Term(1) };
        let command = pb::Command { operation: Some(operation) }.encode_to_vec();
        self.machine.apply(&self.map, at, &command).map_err(|error| error.to_string())
    }

    /// A client's command for `shard`.
    pub fn client(shard: ShardId, operation: kvpb::command::Operation) -> Operation {
        let command = kvpb::Command { time_ms: 7, limits: None, operation: Some(operation) };
        Operation::Client(pb::Client { shard: shard.0, command: command.encode_to_vec().into() })
    }

    /// Answers a query from `map`, which may be an older state.
    pub fn read_at(&self, map: &Map, query: &ShardQuery) -> ShardAnswer {
        self.machine.read(map, query).expect("what the machine wrote can be read")
    }

    /// Answers a query from the present state.
    pub fn read(&self, query: &ShardQuery) -> ShardAnswer {
        self.read_at(&self.map, query)
    }

    /// The shards for which the group stores data.
    pub fn held(&self) -> Vec<Held> {
        match self.read(&ShardQuery::Held) {
            ShardAnswer::Held(held) => held,
            other => unreachable!("{other:?} is not what is held"),
        }
    }

    /// The group's pending migration tasks.
    pub fn tasks(&self) -> Tasks {
        match self.read(&ShardQuery::Chores) {
            ShardAnswer::Chores(tasks) => tasks,
            other => unreachable!("{other:?} are no tasks"),
        }
    }

    /// The adopted configuration, and whether the group holds any data that a configuration could affect.
    pub fn standing(&self) -> (ConfigNum, bool) {
        match self.read(&ShardQuery::Standing) {
            ShardAnswer::Standing { config, holds } => (config, holds),
            other => unreachable!("{other:?} is no standing"),
        }
    }

    /// The state from which the group decides how to adopt the next configuration.
    pub fn follower(&self) -> Follower {
        match self.read(&ShardQuery::Following) {
            ShardAnswer::Following { config, holds } => {
                Follower { me: self.id, config, holds, data_lost: false }
            }
            other => unreachable!("{other:?} is no config"),
        }
    }

    /// The value of `key` if its shard is served here.
    pub fn get(&self, shard: ShardId, key: &[u8]) -> Option<Option<Vec<u8>>> {
        let query = KvQuery::Get { key: key.to_vec().into() };
        match self.read(&ShardQuery::Kv { shard, query }) {
            ShardAnswer::Kv(KvAnswer::Value { value }, _) => Some(value),
            _ => None,
        }
    }

    /// Digests of all shard data in the store, computed independently of the group's own records.
    pub fn stored(&self) -> BTreeMap<(ShardId, ConfigNum), StateDigest> {
        let mut sums: BTreeMap<_, StateDigest> = BTreeMap::new();
        for (key, value) in &self.map {
            if let Some((shard, born, key)) = data_of_key(key) {
                let sum = sums.entry((shard, born)).or_default();
                *sum = sum.with(key, value);
            }
        }
        sums
    }
}

/// Whether a shard in this state has all of its data.
pub fn is_whole(state: ShardState) -> bool {
    is_served(state) || state == ShardState::BePulling
}

/// Whether a shard in this state is served.
pub fn is_served(state: ShardState) -> bool {
    matches!(state, ShardState::Serving | ShardState::GCing | ShardState::Leaving)
}

/// Writes a batch.
pub fn write(map: &mut Map, batch: Batch) {
    for (key, value) in batch.writes {
        match value {
            Some(value) => drop(map.insert(key, value)),
            None => drop(map.remove(&key)),
        }
    }
}
