//! Records what the nodes have done, as the reference for the answers to administrative operations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{NodeId, ShardId};
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::view::Batch;
use eraft_node::observe::{Event, Observer};
use eraft_proto::admin::Status;
use eraft_proto::shardkv::{Command, command::Operation};
use eraft_proto::txn::{self, KeyRecord};
use eraft_raft::{Entry, Input, Payload, Raft, Role, Timer};
use eraft_sim_oracles::observer::Loss;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::reference::{KEY_RECORDS, STATE};
use madsim::time::TimeHandle;
use parking_lot::Mutex;
use prost::Message as _;

/// How long the past states of a replica are kept. No status request takes longer.
const KEPT_FOR: Duration = Duration::from_secs(20);

/// A key's value and its record.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Stored {
    pub value: Bytes,
    /// Empty in a shard that keeps no versions.
    pub record: KeyRecord,
    /// The shard's lease clock when the key was written, or 0.
    pub clock_ms: u64,
}

impl Stored {
    /// Returns what `batch` stores for the user's `key`, whose `value` it writes.
    pub(super) fn in_batch(batch: &Batch, key: &[u8], value: &[u8]) -> Self {
        let written = |name: &[u8]| {
            let is_named = |stored: &[u8]| DataKey::of(stored).map_or(stored, |data| data.key) == name;
            let write = batch.writes.iter().find(|(stored, _)| is_named(stored));
            write.and_then(|(_, record)| record.as_deref()).unwrap_or_default()
        };
        Self {
            value: Bytes::copy_from_slice(value),
            record: KeyRecord::decode(written(&[KEY_RECORDS, key].concat())).unwrap_or_default(),
            clock_ms: txn::State::decode(written(STATE)).unwrap_or_default().clock_ms,
        }
    }

    /// Returns the time to live at the reading `clock_ms` of the lease clock, or 0 if the key has none.
    pub(super) fn ttl_ms_at(&self, clock_ms: u64) -> u64 {
        if self.record.deadline_ms == 0 { 0 } else { self.record.deadline_ms.saturating_sub(clock_ms).max(1) }
    }

    /// Returns the time to live at the write.
    pub(super) fn ttl_ms(&self) -> u64 {
        self.ttl_ms_at(self.clock_ms)
    }
}

/// User keys and their states.
pub(super) type Pairs = BTreeMap<Bytes, Stored>;

/// The numbers of a replica that its status reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaState {
    pub term: u64,
    pub is_leader: bool,
    /// 0 if the leader is unknown.
    pub leader: u64,
    pub commit: u64,
    pub applied: u64,
    pub durable_applied: u64,
    pub replica_hash: u64,
    pub log_first: u64,
    pub log_last: u64,
    pub log_bytes: u64,
    /// The other members, each with its match index if this replica is the leader.
    pub peers: Vec<(u64, u64)>,
}

impl ReplicaState {
    fn see(&mut self, raft: &Raft) {
        let log = raft.log();
        (self.term, self.is_leader, self.commit) = (raft.hard().term.0, raft.is_leader(), raft.commit().0);
        self.leader = raft.leader().map_or(0, |leader| leader.0);
        (self.log_first, self.log_last) = (log.base().index.0 + 1, log.last().index.0);
        self.log_bytes = log.bytes() as u64;
        let matched = |peer: NodeId| match raft.role() {
            Role::Leader(leader) => leader.progress.get(&peer).map_or(0, |progress| progress.matched.0),
            _ => 0,
        };
        // This runs after every step of every node, so it reuses the list.
        let members = raft.membership();
        let members = members.voters.iter().chain(&members.outgoing).chain(&members.learners);
        self.peers.clear();
        self.peers
            .extend(members.filter(|member| **member != raft.id()).map(|peer| (peer.0, matched(*peer))));
        self.peers.sort_unstable();
        self.peers.dedup();
    }
}

/// Counts the events of a node, over all of its processes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub heartbeat_timeouts: u64,
    pub election_timeouts: u64,
    /// Starts of the replica, and rebuilds of its state.
    pub opened: u64,
}

/// A group's state after one entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Applied {
    pub replica_hash: u64,
    /// The number of user keys. It is tracked only for a standalone group.
    pub user_keys: u64,
    /// The number of client writes that the whole cluster had applied.
    pub writes: usize,
}

/// A client's write that took effect.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// 0 in a standalone group.
    pub shard: u64,
    pub key: Bytes,
    /// `None` for a deletion.
    pub value: Option<Stored>,
}

#[derive(Default)]
struct NodeRecord {
    /// The requests that the node's current process has served for each shard.
    served: BTreeMap<ShardId, u64>,
    /// The recent states, each with the time at which it began.
    states: VecDeque<(Duration, ReplicaState)>,
    counts: Counts,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<NodeId, NodeRecord>,
    applied: BTreeMap<(Place, u64), Applied>,
    /// In the order in which they were first applied. Only one group serves a shard at a time, so this is also the order
    /// within each shard.
    writes: Vec<Write>,
    /// The user keys of a standalone group.
    keys: BTreeSet<Bytes>,
    /// The highest log version that each group has written into the state of a shard.
    log_versions: BTreeMap<Place, u32>,
}

/// An observer of all nodes.
pub(super) struct Journal {
    time: TimeHandle,
    state: Mutex<State>,
}

impl Journal {
    pub(super) fn new(time: TimeHandle) -> Self {
        Self { time, state: Mutex::default() }
    }

    /// Returns the states that `node` has been in from the time `since` on, oldest first.
    pub(super) fn states_since(&self, node: NodeId, since: Duration) -> Vec<ReplicaState> {
        let state = self.state.lock();
        let Some(NodeRecord { states, .. }) = state.nodes.get(&node) else { return Vec::new() };
        let first = states.partition_point(|(at, _)| *at < since).saturating_sub(1);
        states.range(first..).map(|(_, state)| state.clone()).collect()
    }

    /// Returns the latest state of `node`, even if it has stopped since.
    pub(super) fn latest(&self, node: NodeId) -> ReplicaState {
        let state = self.state.lock();
        let latest = state.nodes.get(&node).and_then(|record| record.states.back());
        latest.map(|(_, state)| state.clone()).unwrap_or_default()
    }

    pub(super) fn counts(&self, node: NodeId) -> Counts {
        self.state.lock().nodes.get(&node).map(|record| record.counts).unwrap_or_default()
    }

    /// Returns the state of the group at `place` after entry `index`, if a replica has applied that entry.
    pub(super) fn applied(&self, place: Place, index: u64) -> Option<Applied> {
        self.state.lock().applied.get(&(place, index)).copied()
    }

    /// The highest log version of the steps whose effects the group at `place` has stored.
    pub(super) fn log_version(&self, place: Place) -> u32 {
        self.state.lock().log_versions.get(&place).copied().unwrap_or_default()
    }

    pub(super) fn write_count(&self) -> usize {
        self.state.lock().writes.len()
    }

    pub(super) fn writes(&self) -> Vec<Write> {
        self.state.lock().writes.clone()
    }

    /// Forgets the lost entries. The restored values count as new writes.
    pub(super) fn rewind(&self, loss: &Loss) {
        let state = &mut *self.state.lock();
        state.log_versions.remove(&loss.place);
        state.applied.retain(|(place, index), _| *place != loss.place || *index <= loss.kept.0);
        for (shard, key, value) in loss.under(USER_PREFIX) {
            let value = value.map(|value| Stored { value, record: loss.record_of(shard, &key), clock_ms: 0 });
            state.write(loss.place, Write { shard, key, value });
        }
    }
}

impl Observer for Journal {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        let (now, state) = (self.time.elapsed(), &mut *self.state.lock());
        if let Event::Applied { entry, batch, replica_hash } = event {
            state.apply(Place::of(node), entry, batch, *replica_hash);
        }
        let NodeRecord { served, states, counts } = state.nodes.entry(node).or_default();
        let mut next = states.back().map(|(_, state)| state.clone()).unwrap_or_default();
        match *event {
            Event::Opened { raft, applied, replica_hash } => {
                counts.opened += 1;
                served.clear();
                next.see(raft);
                (next.applied, next.durable_applied) = (applied.index.0, applied.index.0);
                next.replica_hash = replica_hash;
            }
            Event::Stepped { input, raft, .. } => {
                counts.heartbeat_timeouts +=
                    u64::from(matches!(input, Some(Input::Timeout(Timer::Heartbeat))));
                counts.election_timeouts += u64::from(matches!(input, Some(Input::Timeout(Timer::Election))));
                next.see(raft);
            }
            Event::Applied { entry, replica_hash, .. } => {
                (next.applied, next.replica_hash) = (entry.index.0, replica_hash);
            }
            Event::Flushed { applied } => next.durable_applied = applied.index.0,
            Event::SnapshotInstalled { applied, replica_hash } => {
                (next.applied, next.durable_applied) = (applied.index.0, applied.index.0);
                next.replica_hash = replica_hash;
            }
            Event::ReadServed { .. } | Event::Stopped { .. } => {}
        }
        if states.back().is_none_or(|(_, last)| *last != next) {
            states.push_back((now, next));
        }
        while states.get(1).is_some_and(|(at, _)| *at + KEPT_FOR < now) {
            states.pop_front();
        }
    }

    /// The core forgets its leader without a step.
    fn leader_suspected(&self, node: NodeId, _leader: NodeId) {
        let (now, state) = (self.time.elapsed(), &mut *self.state.lock());
        let states = &mut state.nodes.entry(node).or_default().states;
        let last = states.back().map(|(_, state)| state.clone()).unwrap_or_default();
        states.push_back((now, ReplicaState { leader: 0, ..last }));
    }

    fn served(&self, node: NodeId, shard: ShardId, _operation: &'static str) {
        *self.state.lock().nodes.entry(node).or_default().served.entry(shard).or_default() += 1;
    }

    /// Adds the request counters, as the metrics of a real process do.
    fn describe(&self, status: &mut Status) {
        if let Some(record) = self.state.lock().nodes.get(&NodeId(status.node_id)) {
            for shard in &mut status.shards {
                shard.requests_total = record.served.get(&ShardId(shard.shard)).copied().unwrap_or_default();
            }
        }
    }

    fn wants_inputs(&self) -> bool {
        true
    }
}

impl State {
    fn write(&mut self, place: Place, write: Write) {
        if place == Place::Alone && write.value.is_some() {
            self.keys.insert(write.key.clone());
        } else {
            self.keys.remove(&write.key);
        }
        self.writes.push(write);
    }

    fn apply(&mut self, place: Place, entry: &Entry, batch: &Batch, replica_hash: u64) {
        if self.applied.contains_key(&(place, entry.index.0)) {
            return;
        }
        for (key, value) in batch.writes.iter().filter(|_| is_from_client(place, entry)) {
            let (shard, key) = match (place, DataKey::of(key)) {
                (Place::Group(_), Some(data)) => (data.shard.0, data.key),
                _ => (0, &key[..]),
            };
            let Some(key) = key.strip_prefix(USER_PREFIX).map(Bytes::copy_from_slice) else { continue };
            let value = value.as_deref().map(|value| Stored::in_batch(batch, &key, value));
            self.write(place, Write { shard, key, value });
        }
        for (_, state) in
            batch.writes.iter().filter(|(key, _)| DataKey::of(key).map_or(&key[..], |data| data.key) == STATE)
        {
            let written =
                txn::State::decode(state.as_deref().unwrap_or_default()).unwrap_or_default().log_version;
            let highest = self.log_versions.entry(place).or_default();
            *highest = written.max(*highest);
        }
        let applied = Applied { replica_hash, user_keys: self.keys.len() as u64, writes: self.writes.len() };
        self.applied.insert((place, entry.index.0), applied);
    }
}

/// Whether a client sent the command in `entry`. Migrations also write and delete user keys.
fn is_from_client(place: Place, entry: &Entry) -> bool {
    match (place, &entry.payload) {
        (Place::Alone, _) => true,
        (Place::Group(_), Payload::Command(command)) => {
            matches!(
                Command::decode(command.clone()),
                Ok(Command { operation: Some(Operation::Client(_)), .. })
            )
        }
        _ => false,
    }
}
