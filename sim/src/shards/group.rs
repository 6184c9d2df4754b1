//! One group as one atomic log: an entry is committed and applied in one step. Other tests judge Raft; here a group is
//! only what other groups and clients can see of it.

use std::collections::BTreeMap;

use eraft::machine::kv::{KvAnswer, KvLimits, KvQuery};
use eraft::machine::session::SessionLimits;
use eraft::machine::shardkv::{
    Follower, Held, ShardAnswer, ShardMachine, ShardQuery, ShardReply, ShardState, Tasks, data_of_key,
};
use eraft::machine::view::Batch;
use eraft::machine::{Content, StateMachine as _};
use eraft::mutants::Mutants;
use eraft::proto::kv as kvpb;
use eraft::proto::shardkv::{self as pb, command::Operation};
use eraft::raft::Position;
use eraft::types::{ConfigNum, GroupId, Index, ShardId, Term};
use prost::Message as _;

/// A state store in memory.
pub type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// Numbers of a session that may be in use at the same time.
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
    /// Whether its members know shards that are served until they are pulled.
    pub until_pulled: bool,
    machine: ShardMachine,
}

impl Group {
    /// A group that has nothing yet.
    pub fn new(id: GroupId, mutants: Mutants) -> Self {
        let sessions = SessionLimits { session_window: SESSION_WINDOW, ..SessionLimits::default() };
        let limits = KvLimits { sessions, ..KvLimits::default() };
        let machine = ShardMachine::new(id, limits, mutants).expect("these limits are valid");
        Self { id, map: Map::new(), index: 0, until_pulled: true, machine }
    }

    /// Commits and applies an entry. Returns the reply, and whether anything was written; an error if the state cannot
    /// be read.
    pub fn apply(&mut self, operation: Operation) -> Result<(ShardReply, bool), String> {
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let command = pb::Command { operation: Some(operation) }.encode_to_vec();
        let (batch, reply) =
            self.machine.apply(&self.map, at, &command).map_err(|error| error.to_string())?;
        let wrote = !batch.is_empty();
        write(&mut self.map, batch);
        Ok((reply, wrote))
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

    /// The shards that the group has data of.
    pub fn held(&self) -> Vec<Held> {
        match self.read(&ShardQuery::Held) {
            ShardAnswer::Held(held) => held,
            other => unreachable!("{other:?} is not what is held"),
        }
    }

    /// The tasks that the group has to do.
    pub fn tasks(&self) -> Tasks {
        match self.read(&ShardQuery::Chores) {
            ShardAnswer::Chores(tasks) => tasks,
            other => unreachable!("{other:?} are no tasks"),
        }
    }

    /// [`Self::tasks`] under the name that it had in earlier versions.
    #[doc(hidden)]
    pub fn chores(&self) -> Tasks {
        self.tasks()
    }

    /// The adopted config, and whether the group holds anything that a config may concern.
    pub fn standing(&self) -> (ConfigNum, bool) {
        match self.read(&ShardQuery::Standing) {
            ShardAnswer::Standing { config, holds } => (config, holds),
            other => unreachable!("{other:?} is no standing"),
        }
    }

    /// The group as it follows the configs.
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

    /// The sums of all data in the store, computed without the group's records.
    pub fn stored(&self) -> BTreeMap<(ShardId, ConfigNum), Content> {
        let mut sums: BTreeMap<_, Content> = BTreeMap::new();
        for (key, value) in &self.map {
            if let Some((shard, born, key)) = data_of_key(key) {
                let sum = sums.entry((shard, born)).or_default();
                *sum = sum.with(key, value);
            }
        }
        sums
    }
}

/// Whether all of a shard's data is there.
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
