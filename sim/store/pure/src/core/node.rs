//! A node for the scheduler and the model checker: a Raft core, its disk, its in-flight writes, and a state
//! machine that just hashes the applied entries.

use std::collections::VecDeque;
use std::sync::Arc;

use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_raft::bootstrap::Place;
use eraft_raft::{
    Base, Config, Effect, Entry, HardState, Log, Membership, Message, Payload, Persist, Position, Raft,
    Timer, WriteId,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::oracles::chain::hash_entry;

/// The state of the hashing state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The last applied entry.
    pub applied: Position,
    /// The hash of all applied entries, in order.
    pub hash: u64,
    /// The membership as of the last applied entry.
    pub members: Arc<Membership>,
}

impl State {
    /// Applies `entry`.
    pub fn apply(&mut self, entry: &Entry) {
        self.hash = xxh3_64_with_seed(&hash_entry(entry).to_le_bytes(), self.hash);
        self.applied = entry.position();
        if let Payload::Membership(members) = &entry.payload {
            self.members = Arc::new(members.clone());
        }
    }
}

/// A node's durable state, which survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    hard: HardState,
    base: Base,
    entries: VecDeque<Entry>,
    /// The durable state of the state machine.
    pub state: State,
}

impl Disk {
    fn new(membership: &Membership) -> Self {
        Self {
            hard: HardState::default(),
            base: Base { position: Position::default(), membership: membership.clone() },
            entries: VecDeque::new(),
            state: State { members: Arc::new(membership.clone()), ..State::default() },
        }
    }

    /// An empty disk, initialized with the membership and hard state from the bootstrap protocol.
    pub fn of_newcomer(place: Place) -> Self {
        Self { hard: place.hard, ..Self::new(&place.membership) }
    }

    /// A disk with the given term and vote, and a log of no-op entries with the terms in `log`.
    pub fn holding(membership: &Membership, term: u64, vote: Option<NodeId>, log: &[u64]) -> Self {
        let entries = log.iter().zip(1..).map(|(term, index)| Entry {
            index: Index(index),
            term: Term(*term),
            payload: Payload::Noop,
        });
        Self {
            hard: HardState { term: Term(term), vote },
            entries: entries.collect(),
            ..Self::new(membership)
        }
    }

    /// The last position of the log.
    pub fn last(&self) -> Position {
        self.entries.back().map_or(self.base.position, Entry::position)
    }

    /// The entry at `index`, if the log holds it.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.position.index.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    fn write(&mut self, write: Persist) {
        self.hard = write.hard;
        if let Some(base) = write.base {
            while self.entries.front().is_some_and(|entry| entry.index <= base.position.index) {
                self.entries.pop_front();
            }
            self.base = base;
        }
        if let Some(from) = write.truncate {
            while self.entries.back().is_some_and(|entry| entry.index >= from) {
                self.entries.pop_back();
            }
        }
        self.entries.extend(write.append);
    }

    /// Whether the state machine covers all compacted entries. If not, it was lost and must be replaced by a
    /// snapshot.
    pub fn has_state(&self) -> bool {
        self.state.applied.index >= self.base.position.index
    }

    /// Applies the open-time rule: the crash may have come after a snapshot was installed and before the log was reset,
    /// so a log that ends before the state or disagrees with it is reset to the state's position.
    fn reset_log_to_state(&mut self) {
        if !self.has_state() {
            return;
        }
        let applied = self.state.applied;
        let base = self.base.position;
        let at = applied.index.0 - base.index.0;
        let term = match at {
            0 => Some(base.term),
            at => self.entries.get(at as usize - 1).map(|entry| entry.term),
        };
        if applied.index > self.last().index || term != Some(applied.term) {
            self.base = Base { position: applied, membership: Membership::clone(&self.state.members) };
            self.entries.clear();
        }
    }
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The core; `None` while the node is down.
    pub raft: Option<Raft>,
    /// The number of times the node has been started.
    pub incarnation: u64,
    /// The durable state.
    pub disk: Disk,
    /// The store ID of the disk.
    pub store: StoreId,
    /// Whether the node has an empty disk and has not yet rejoined the group.
    pub is_outside: bool,
    /// The state in memory. It may be ahead of the one on disk.
    pub state: State,
    /// Whether the election timer and the heartbeat timer are armed.
    pub armed: [bool; 2],
    /// Whether the election timer was armed since the last round; only the liveness phase uses this.
    pub heard: bool,
    writes: VecDeque<Persist>,
    held: VecDeque<(WriteId, NodeId, Message)>,
}

impl Node {
    /// A node with an empty disk, not yet started.
    pub fn new(membership: &Membership) -> Self {
        let disk = Disk::new(membership);
        Self {
            raft: None,
            incarnation: 0,
            state: disk.state.clone(),
            disk,
            store: StoreId(0),
            is_outside: false,
            armed: [false; 2],
            heard: false,
            writes: VecDeque::new(),
            held: VecDeque::new(),
        }
    }

    /// A node with an empty disk that has the given store ID.
    pub fn with_disk(membership: &Membership, store: StoreId) -> Self {
        Self { store, ..Self::new(membership) }
    }

    /// Starts the node from its disk.
    pub fn start(&mut self, config: Config, effects: &mut Vec<Effect>) {
        self.disk.reset_log_to_state();
        self.state = self.disk.state.clone();
        self.incarnation += 1;
        let entries = self.disk.entries.iter().cloned();
        let log = Log::restore(self.disk.base.clone(), entries).expect("a disk holds a log without holes");
        let mut raft = Raft::new(config, self.disk.hard, log, self.state.applied.index, effects);
        raft.set_store(self.store);
        self.raft = Some(raft);
    }

    /// Simulates a power failure in which only the first `kept` in-flight writes reach the disk.
    pub fn crash(&mut self, kept: usize) {
        for write in self.writes.drain(..).take(kept) {
            self.disk.write(write);
        }
        self.held.clear();
        self.raft = None;
        self.armed = [false; 2];
    }

    /// Executes `effect` if it concerns this node's disk, timers or messages. Otherwise returns it for the
    /// caller to handle.
    pub fn perform(&mut self, effect: Effect, mut send: impl FnMut(NodeId, Message)) -> Option<Effect> {
        match effect {
            Effect::Persist(write) => self.writes.push_back(write),
            Effect::Send { to, message, after: None } => send(to, message),
            // The message waits until the write is durable.
            Effect::Send { to, message, after: Some(after) } => self.held.push_back((after, to, message)),
            Effect::Arm(timer) => {
                *self.armed(timer) = true;
                self.heard |= timer == Timer::Election;
            }
            Effect::Disarm(timer) => *self.armed(timer) = false,
            other => return Some(other),
        }
        None
    }

    /// The number of in-flight writes.
    pub fn writes(&self) -> usize {
        self.writes.len()
    }

    /// Completes the first `count` writes; returns the last of them.
    pub fn complete(&mut self, count: usize) -> Option<WriteId> {
        let mut last = None;
        for write in self.writes.drain(..count) {
            last = Some(write.id);
            self.disk.write(write);
        }
        last
    }

    /// Releases the next held message that depends only on writes up to `durable`.
    pub fn release(&mut self, durable: WriteId) -> Option<(NodeId, Message)> {
        if self.held.front().is_some_and(|(after, _, _)| *after <= durable) {
            self.held.pop_front().map(|(_, to, message)| (to, message))
        } else {
            None
        }
    }

    /// The flag that indicates whether `timer` is armed.
    pub fn armed(&mut self, timer: Timer) -> &mut bool {
        match timer {
            Timer::Election => &mut self.armed[0],
            Timer::Heartbeat => &mut self.armed[1],
        }
    }
}
