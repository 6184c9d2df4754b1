//! Records each node's log, shards and keys for the timeline's cursor and for `--until`.

use crate::diagnosis::{Diagnosis, Mention, Value};
use bytes::Bytes;
use eraft_base::types::Index;
use eraft_events::Event;
use eraft_machine::shardkv::{ShardState, data_of_key, shard_of_tenures_key};
use eraft_machine::view::Batch;
use eraft_messages::shardkv::tenure::{Next, Stage};
use eraft_messages::{ctrler, shardkv};
use eraft_raft::{Effect, Raft, Role};
use prost::Message as _;

use crate::places::{self, Place};
use crate::reference::client_key;
use crate::words::command;
use eraft_testbed_core::timeline::{Cell, Replicas};

/// The key of the config number that a group has adopted, and the prefix of the controllers' configs.
const ADOPTED_KEY: &[u8] = b"n";
const CONFIG_PREFIX: &[u8] = b"c/";

/// An empty history of these nodes. A name that is not a node's stands for a whole group, as in the sharding scheduler.
pub fn replicas_of(names: &[String]) -> Replicas {
    let group_of = |name: &String| match places::node_of(name).map(Place::of) {
        Some(Place::Alone) => String::new(),
        Some(place) => place.to_string(),
        None => name.clone(),
    };
    Replicas::new(names.iter().map(|name| (name.clone(), group_of(name))))
}

/// Records what happens to one replica at one moment.
pub struct Recorder<'a> {
    replicas: &'a mut Replicas,
    replica: usize,
    at: u64,
}

impl<'a> Recorder<'a> {
    /// Returns `None` if `lane` is not a replica.
    pub fn new(replicas: &'a mut Replicas, at: u64, lane: &str) -> Option<Self> {
        let replica = replicas.find(lane)?;
        Some(Self { replicas, replica, at })
    }

    fn set(&mut self, cell: Cell, number: u64, text: &str) {
        self.replicas.set(self.at, self.replica, cell, number, text);
    }

    fn number(&self, cell: &Cell) -> u64 {
        self.replicas.number(self.replica, cell)
    }

    /// Records an event of a node in a simulated cluster.
    pub(super) fn event(&mut self, place: Place, event: &Event<'_>) {
        let words = |bytes: &Bytes| command::words(place, bytes);
        match event {
            Event::Opened { raft, applied, replica_hash } => {
                self.raft(raft, Index(0), words);
                self.restore(applied.index, *replica_hash);
            }
            Event::Stepped { effects, raft, .. } => {
                let written = effects.iter().filter_map(|effect| match effect {
                    Effect::Persist(write) => write.append.first().map(|entry| entry.index),
                    _ => None,
                });
                self.raft(raft, written.min().unwrap_or(Index(u64::MAX)), words);
            }
            Event::Applied { entry, batch, replica_hash } => {
                self.applied(entry.index);
                self.write(batch);
                self.replicas.remember(self.replica, *replica_hash);
            }
            Event::SnapshotInstalled { applied, replica_hash } => self.restore(applied.index, *replica_hash),
            Event::Stopped { .. } => self.down(),
            Event::Flushed { .. } | Event::ReadServed { .. } => {}
        }
    }

    /// The node has stopped. Its other cells keep their last values.
    pub fn down(&mut self) {
        self.set(Cell::Status, 0, "down");
    }

    /// The node's process is running, but has not opened its log yet.
    pub fn starting(&mut self) {
        self.set(Cell::Status, 0, "starting");
    }

    /// The state machine has reached `index`.
    pub fn applied(&mut self, index: Index) {
        self.set(Cell::Applied, index.0, "");
    }

    fn restore(&mut self, applied: Index, hash: u64) {
        self.applied(applied);
        self.replicas.restore(self.at, self.replica, hash);
    }

    /// Records a Raft core. Entries before `written` are read only if they are new or their term has changed.
    pub fn raft(&mut self, raft: &Raft, written: Index, words: impl Fn(&Bytes) -> String) {
        let role = match raft.role() {
            Role::Follower => "follower",
            Role::PreCandidate { .. } => "pre-candidate",
            Role::Candidate { .. } => "candidate",
            Role::Leader(_) => "leader",
        };
        self.set(Cell::Status, 1, role);
        self.set(Cell::Term, raft.hard().term.0, "");
        self.set(Cell::Vote, 0, &raft.hard().vote.map(places::name).unwrap_or_default());
        self.set(Cell::Commit, raft.commit().0, "");
        let log = raft.log();
        let last_before = self.number(&Cell::Last);
        for index in (log.first_index().0..=log.last().index.0).rev() {
            let Some(entry) = log.entry(Index(index)) else { break };
            if index < written.0 && index <= last_before && self.number(&Cell::Entry(index)) == entry.term.0 {
                break;
            }
            self.set(Cell::Entry(index), entry.term.0, &command::of_payload(&entry.payload, &words));
        }
        self.set(Cell::Compacted, log.base().index.0, "");
        self.set(Cell::Last, log.last().index.0, "");
    }

    /// Records the configs, shard states and clients' keys in the writes of a state machine.
    pub fn write(&mut self, batch: &Batch) {
        for (key, value) in &batch.writes {
            let record = value.as_deref().unwrap_or_default();
            let (copy, inner_key) = match data_of_key(key) {
                Some((shard, born, inner_key)) => (Some((shard.0, born.0)), inner_key),
                None => (None, &key[..]),
            };
            if let Some(name) = client_key(inner_key) {
                let text = value.as_ref().map(|value| Value(Some(value)).mention(&mut Diagnosis::default()));
                self.set(Cell::Key(key_name(name), copy), 0, &text.unwrap_or_default());
            } else if let Some(shard) = shard_of_tenures_key(key) {
                self.shard(shard.0, &shardkv::Tenures::decode(record).unwrap_or_default().tenures);
            } else if key == ADOPTED_KEY {
                self.set(Cell::Config, shardkv::Adopted::decode(record).unwrap_or_default().config, "");
            } else if key.starts_with(CONFIG_PREFIX) && value.is_some() {
                self.config(&ctrler::Config::decode(record).unwrap_or_default());
            }
        }
    }

    fn shard(&mut self, shard: u64, tenures: &[shardkv::Tenure]) {
        let is_served = |tenure: &shardkv::Tenure| {
            matches!(state_of(tenure), ShardState::Serving | ShardState::GCing | ShardState::Leaving)
        };
        let states: Vec<String> = tenures.iter().map(tenure_words).collect();
        self.set(Cell::Shard(shard), tenures.iter().any(is_served).into(), &states.join(", "));
    }

    fn config(&mut self, config: &ctrler::Config) {
        if config.num < self.number(&Cell::Config) {
            return;
        }
        self.set(Cell::Config, config.num, "");
        for (shard, owner) in (0..).zip(&config.owners) {
            let name = if *owner == 0 { "none".to_owned() } else { format!("g{owner}") };
            self.set(Cell::Owner(shard), 0, &name);
        }
    }
}

/// The key as text. Invalid UTF-8 is escaped, so that different keys keep different names.
fn key_name(key: &[u8]) -> String {
    std::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned)
}

fn state_of(tenure: &shardkv::Tenure) -> ShardState {
    match (&tenure.stage, &tenure.next) {
        (Some(Stage::Pulling(_)) | None, _) => ShardState::Pulling,
        (Some(Stage::Deleting(_)), _) => ShardState::Deleting,
        (Some(Stage::Leaving(_)), _) => ShardState::Leaving,
        (Some(Stage::Here(_)), None) if tenure.source_told => ShardState::Serving,
        (Some(Stage::Here(_)), None) => ShardState::GCing,
        (Some(Stage::Here(_)), Some(_)) => ShardState::BePulling,
    }
}

/// The state of one copy of a shard, such as `Pulling from g100`.
fn tenure_words(tenure: &shardkv::Tenure) -> String {
    let state = state_of(tenure);
    match (state, &tenure.source, &tenure.next) {
        (ShardState::Pulling, Some(source), _) => format!("Pulling from g{}", source.group),
        (ShardState::Leaving | ShardState::BePulling, _, Some(Next::Group(next))) => {
            format!("{} for g{}", state.name(), next.group)
        }
        _ => state.name().to_owned(),
    }
}
