//! One run: the nodes, an unreliable network, and the scheduler that picks each action at random.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_raft::{
    Base, Config, Effect, Input, Membership, Message, Position, Raft, Refusal, RequestId, Timer,
};

use super::Stats;
use super::dice::Dice;
use super::node::{Node, State};
use super::recording::Recording;
use super::steps::{self, Event};
use super::swarm::{Action, Swarm, first_store};
use crate::assumptions::{CLOCK_DRIFT_MAX, Quorums};
use crate::oracles::{Kind, RAFT_PREMISES, Suite, Violation};
use crate::scope::Scope;

/// The maximum number of packets in flight. Beyond it, random packets are dropped.
const PACKETS_MAX: usize = 128;
/// With this many entries in a log, nothing is proposed. A run without compaction reaches it.
const LOG_ENTRIES_MAX: u64 = 64;

/// Commands are slices of these bytes.
static COMMANDS: [u8; 256] = commands();

const fn commands() -> [u8; 256] {
    let mut bytes = [0; 256];
    let mut at = 0;
    while at < bytes.len() {
        bytes[at] = (at as u8).wrapping_mul(167).wrapping_add(13);
        at += 1;
    }
    bytes
}

/// A packet in flight between nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Packet {
    Message {
        from: NodeId,
        /// The disk of its sender.
        store: StoreId,
        to: NodeId,
        message: Message,
    },
    /// The offer of a snapshot.
    Offer { from: Stream, to: NodeId, state: Box<State> },
    /// The snapshot's state, after the offer was accepted.
    State { from: Stream, to: NodeId, to_incarnation: u64, state: Box<State> },
    /// Tells the sender of a snapshot whether it was installed.
    Ended { to: Stream, peer: NodeId, installed: Option<Index> },
}

/// The sender of a snapshot, and its term at the time of the offer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stream {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
    term: Term,
}

/// One run.
pub(super) struct RaftWorld {
    pub(super) nodes: Vec<Node>,
    pub(super) packets: VecDeque<Packet>,
    pub(super) suite: Suite,
    pub(super) stats: Stats,
    pub(super) swarm: Swarm,
    pub(super) dice: Dice,
    /// The side of the partition that each node is on. Nodes on different sides hear nothing of each other.
    side: Vec<bool>,
    /// The configuration of all nodes, apart from their IDs.
    pub(super) config: Config,
    effects: Vec<Effect>,
    pub(super) requests: u64,
    pub(super) recording: Option<Box<Recording>>,
}

impl RaftWorld {
    pub(super) fn new(seed: u64, mutants: Mutants, suite: Suite) -> Self {
        let mut dice = Dice::new(seed);
        let swarm = Swarm::draw(&mut dice);
        let config = swarm.config(NodeId(1), mutants);
        Self::with(swarm, dice, config, suite)
    }

    pub(super) fn with(swarm: Swarm, dice: Dice, config: Config, suite: Suite) -> Self {
        let node = |id| Node::with_disk(&swarm.membership, first_store(NodeId(id)));
        Self {
            nodes: (1..=swarm.nodes as u64).map(node).collect(),
            packets: VecDeque::with_capacity(PACKETS_MAX + 16),
            suite: suite.extended(RAFT_PREMISES, super::premises::Premises::default()),
            stats: Stats::default(),
            side: vec![false; swarm.nodes],
            swarm,
            dice,
            config,
            effects: Vec::new(),
            requests: 0,
            recording: None,
        }
    }

    /// Checks only the rules in `scope`.
    pub(super) fn within(mut self, scope: Scope) -> Self {
        // Timers fire at any step here, which no bound on the drift of clocks allows.
        let needs_clocks = |oracle: &str| CLOCK_DRIFT_MAX.is_some() && oracle == "raft.read_index";
        self.suite.restrict(|oracle| scope.includes(oracle) && !needs_clocks(oracle));
        self
    }

    /// The random phase.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        for node in 0..self.nodes.len() {
            self.start(node)?;
        }
        for _ in 0..self.swarm.actions {
            let action = self.swarm.action(&mut self.dice);
            self.act(action)?;
        }
        Ok(())
    }

    fn act(&mut self, action: Action) -> Result<(), Violation> {
        let node = self.dice.below(self.nodes.len());
        match action {
            Action::Deliver => self.deliver_any(),
            Action::Persist => {
                let most = self.nodes[node].writes();
                let count = 1 + self.dice.below(most);
                if most > 0 { self.persist(node, count) } else { Ok(()) }
            }
            Action::ElectionTimeout => self.timeout(node, Timer::Election),
            Action::Suspect => {
                // The shell may start the pre-vote immediately.
                let campaigns = self.suspect(node) && self.dice.percent(50);
                if campaigns { self.timeout(node, Timer::Election) } else { Ok(()) }
            }
            Action::HeartbeatTimeout => match self.a_leader() {
                Some(leader) => self.timeout(leader, Timer::Heartbeat),
                None => Ok(()),
            },
            Action::Propose => {
                let node = self.a_leader().unwrap_or(node);
                let count = 1 + self.dice.below(3);
                self.propose(node, count)
            }
            Action::Read => {
                let node = self.a_leader().unwrap_or(node);
                self.read(node)
            }
            Action::Transfer => {
                let leader = self.a_leader().unwrap_or(node);
                self.transfer(leader, NodeId(node as u64 + 1))
            }
            Action::Flush => self.flush(node),
            Action::Compact => {
                let durable = self.nodes[node].disk.state.applied.index.0;
                let kept = if self.dice.percent(50) { 0 } else { self.dice.below(durable as usize + 1) };
                self.compact(node, Index(durable - kept as u64))
            }
            Action::Crash => self.crash(node, false),
            Action::LoseState => {
                if !self.others_have_state(node) {
                    return Ok(());
                }
                self.crash(node, true)
            }
            Action::ReplaceDisk => self.replace_disk(node),
            Action::Change => self.change_members(),
            Action::Restart if self.nodes[node].is_outside => self.enter(node),
            Action::Restart => self.start(node),
            Action::Partition => {
                let sides = self.dice.bits();
                self.side.iter_mut().enumerate().for_each(|(node, side)| *side = sides >> node & 1 == 1);
                Ok(())
            }
            Action::Heal => {
                self.heal();
                Ok(())
            }
        }
    }

    fn crash(&mut self, node: usize, loses_state: bool) -> Result<(), Violation> {
        let kept = self.dice.below(self.nodes[node].writes() + 1);
        self.power_off(node, kept, loses_state);
        if self.dice.percent(self.swarm.restart_at_once_percent) { self.start(node) } else { Ok(()) }
    }

    /// Stops `node` with the first `kept` of its pending writes on disk.
    pub(super) fn power_off(&mut self, node: usize, kept: usize, loses_state: bool) {
        if self.nodes[node].raft.is_some() || loses_state {
            self.note_event(node, Event::Crash { writes_kept: kept, loses_state });
        }
        if loses_state {
            let members = Arc::new(self.swarm.membership.clone());
            self.nodes[node].disk.state = State { members, ..State::default() };
            self.suite.state_is_bad(NodeId(node as u64 + 1));
        }
        self.nodes[node].crash(kept);
    }

    /// Whether the group can do without the state of `node`: only a node with a state can lead, and send its state to
    /// others.
    pub(super) fn others_have_state(&self, node: usize) -> bool {
        Quorums::default().allow_progress(&self.swarm.membership, |member| {
            let member = member.0 as usize - 1;
            member != node && !self.nodes[member].is_outside && self.nodes[member].disk.has_state()
        })
    }

    /// A leader, drawn at random if there are several.
    pub(super) fn a_leader(&mut self) -> Option<usize> {
        let from = self.dice.below(self.nodes.len());
        let leads = |node: &usize| self.nodes[*node].raft.as_ref().is_some_and(Raft::is_leader);
        (from..self.nodes.len()).chain(0..from).find(leads)
    }

    pub(super) fn heal(&mut self) {
        self.side.fill(false);
    }

    /// Starts `node` if it is down.
    pub(super) fn start(&mut self, node: usize) -> Result<(), Violation> {
        let id = NodeId(node as u64 + 1);
        let Node { raft: None, is_outside: false, .. } = &self.nodes[node] else { return Ok(()) };
        self.note_event(node, Event::Start);
        let config = Config { id, ..self.config.clone() };
        let mut effects = std::mem::take(&mut self.effects);
        self.nodes[node].start(config, &mut effects);
        let Node { raft: Some(raft), state, .. } = &self.nodes[node] else { return Ok(()) };
        if let Some(recording) = &mut self.recording {
            recording.note_state(raft, None, &effects);
        }
        let kind = Kind::Opened { raft, applied: state.applied, replica_hash: state.hash };
        self.suite.step(id, self.stats.steps, kind)?;
        self.execute(node, effects, None)
    }

    pub(super) fn timeout(&mut self, node: usize, timer: Timer) -> Result<(), Violation> {
        if !std::mem::take(self.nodes[node].armed(timer)) {
            return Ok(());
        }
        self.step(node, Input::Timeout(timer), None)
    }

    /// Tells `node` that its leader is down, whether or not that is true. Returns false if it follows no leader.
    pub(super) fn suspect(&mut self, node: usize) -> bool {
        let follower = self.nodes[node].raft.as_mut().filter(|raft| !raft.is_leader());
        let Some(raft) = follower else { return false };
        let (Some(leader), term) = (raft.leader(), raft.hard().term) else { return false };
        raft.suspect_leader(leader, term);
        self.suite.leader_suspected(raft.id(), leader, term);
        self.note_event(node, Event::Suspect);
        true
    }

    pub(super) fn propose(&mut self, node: usize, count: usize) -> Result<(), Violation> {
        let Some(raft) = &self.nodes[node].raft else { return Ok(()) };
        if raft.log().last().index.0 - raft.log().base().index.0 > LOG_ENTRIES_MAX {
            return Ok(());
        }
        let commands = (0..count)
            .map(|_| {
                let from = self.dice.below(COMMANDS.len() - 16);
                let bytes = Bytes::from_static(&COMMANDS[from..from + 1 + self.dice.below(16)]);
                (self.request(), bytes)
            })
            .collect();
        self.step(node, Input::Propose(commands), None)
    }

    /// The id of a new request.
    pub(super) fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn read(&mut self, node: usize) -> Result<(), Violation> {
        let id = self.request();
        self.step(node, Input::Read(id), None)
    }

    fn transfer(&mut self, node: usize, to: NodeId) -> Result<(), Violation> {
        let id = self.request();
        self.step(node, Input::Transfer { id, to }, None)
    }

    /// The members according to `leader`, or all nodes if there is no leader.
    pub(super) fn members(&self, leader: Option<usize>) -> BTreeSet<NodeId> {
        let raft = leader.and_then(|leader| self.nodes[leader].raft.as_ref());
        raft.map_or_else(
            || (1..=self.nodes.len() as u64).map(NodeId).collect(),
            |raft| raft.membership().members(),
        )
    }

    pub(super) fn flush(&mut self, node: usize) -> Result<(), Violation> {
        let Node { raft: Some(_), disk, state, .. } = &mut self.nodes[node] else { return Ok(()) };
        if disk.state.applied == state.applied {
            return Ok(());
        }
        disk.state.clone_from(state);
        let kind = Kind::Flushed { applied: disk.state.applied };
        self.note_event(node, Event::Flush);
        self.suite.step(NodeId(node as u64 + 1), self.stats.steps, kind)
    }

    pub(super) fn compact(&mut self, node: usize, through: Index) -> Result<(), Violation> {
        self.step(node, Input::Compact { through }, None)
    }

    /// Completes the first `count` writes of `node`, sends the messages that waited for them, and tells the core.
    pub(super) fn persist(&mut self, node: usize, count: usize) -> Result<(), Violation> {
        let Some(id) = self.nodes[node].complete(count) else { return Ok(()) };
        self.note_event(node, Event::Persist { writes: count });
        let (from, store) = (NodeId(node as u64 + 1), self.nodes[node].store);
        while let Some((to, message)) = self.nodes[node].release(id) {
            self.post(Packet::Message { from, store, to, message });
        }
        self.step(node, Input::Persisted(id), None)
    }

    fn post(&mut self, packet: Packet) {
        self.note_sent(&packet);
        self.packets.push_back(packet);
    }

    /// Takes a packet at random and delivers, loses or repeats it.
    fn deliver_any(&mut self) -> Result<(), Violation> {
        while self.packets.len() > PACKETS_MAX {
            let at = self.dice.below(self.packets.len());
            let packet = self.packets.swap_remove_back(at);
            packet.into_iter().for_each(|packet| self.lose(packet));
        }
        let overtakes = self.swarm.reorder_percent > 0 && self.dice.percent(self.swarm.reorder_percent);
        let at = if overtakes { self.dice.below(self.packets.len()) } else { 0 };
        let packet = if overtakes { self.packets.swap_remove_back(at) } else { self.packets.pop_front() };
        let Some(packet) = packet else { return Ok(()) };
        let roll = self.dice.below(100);
        if roll < self.swarm.drop_percent {
            self.lose(packet);
            return Ok(());
        }
        let twice = 100 - roll <= self.swarm.duplicate_percent;
        if twice && matches!(packet, Packet::Message { .. }) {
            self.post(packet.clone());
        }
        self.deliver(packet)
    }

    /// Loses a packet. A lost message leaves no trace. A lost part of a snapshot breaks the stream, which its sender
    /// learns later.
    pub(super) fn lose(&mut self, packet: Packet) {
        if let Packet::Offer { from, to, .. } | Packet::State { from, to, .. } = packet {
            self.note(steps::Action::Break, Some(&packet));
            self.post(Packet::Ended { to: from, peer: to, installed: None });
        } else if let Packet::Ended { .. } = packet {
            self.post(packet);
        }
    }

    pub(super) fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        let (from, to) = (from.0 as usize - 1, to.0 as usize - 1);
        self.side[from] == self.side[to] && self.nodes[to].raft.is_some()
    }

    /// Whether the receiver takes the message. As in the shell, an answer counts only if it comes from the disk that
    /// the group has recorded.
    fn counts(&self, from: NodeId, store: StoreId, to: NodeId, message: &Message) -> bool {
        let receiver = self.nodes[to.0 as usize - 1].raft.as_ref();
        !message.body.is_counted() || receiver.is_some_and(|raft| raft.knows(from, store))
    }

    /// Delivers a packet, if its receiver is up and reachable.
    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        self.note_arriving(&packet);
        match packet {
            Packet::Message { from, store, to, message } => {
                if self.reaches(from, to) && self.counts(from, store, to, &message) {
                    return self.step(to.0 as usize - 1, Input::Message { from, message }, None);
                }
            }
            Packet::Offer { from, to, ref state } if self.reaches(from.node, to) => {
                let (term, position) = (from.term, state.applied);
                let input = Input::SnapshotOffered { from: from.node, term, position };
                return self.step(to.0 as usize - 1, input, Some((from, state)));
            }
            Packet::State { from, to, to_incarnation, ref state } => {
                let same = self.nodes[to.0 as usize - 1].incarnation == to_incarnation;
                if same && self.reaches(from.node, to) {
                    let base =
                        Base { position: state.applied, membership: Membership::clone(&state.members) };
                    let input = Input::SnapshotReceived { from: from.node, term: from.term, base };
                    return self.step(to.0 as usize - 1, input, Some((from, state)));
                }
                self.lose(packet);
            }
            Packet::Offer { .. } => self.lose(packet),
            Packet::Ended { to, peer, installed } => {
                let node = to.node.0 as usize - 1;
                if self.nodes[node].incarnation == to.incarnation {
                    return self.step(node, Input::SnapshotSent { to: peer, installed }, None);
                }
            }
        }
        Ok(())
    }

    /// Steps one Raft core and checks the invariants.
    pub(super) fn step(
        &mut self,
        node: usize,
        input: Input,
        snapshot: Option<(Stream, &State)>,
    ) -> Result<(), Violation> {
        self.note_input(node, &input);
        let mut effects = std::mem::take(&mut self.effects);
        let Node { raft: Some(raft), .. } = &mut self.nodes[node] else { return Ok(()) };
        let (led, commit) = (raft.is_leader(), raft.commit());
        self.stats.steps += 1;
        super::note_step(self.stats.steps);
        raft.step(input.clone(), &mut effects);
        self.stats.elections += u64::from(raft.is_leader() && !led);
        if raft.is_leader() {
            self.stats.commits += raft.commit().0 - commit.0;
        }
        if let Some(recording) = &mut self.recording {
            recording.note_state(raft, Some(&input), &effects);
        }
        let kind = Kind::Stepped { input: &input, effects: &effects, raft };
        self.suite.step(NodeId(node as u64 + 1), self.stats.steps, kind)?;
        self.execute(node, effects, snapshot)
    }

    /// Carries out the effects of a step, as the shell does.
    fn execute(
        &mut self,
        node: usize,
        mut effects: Vec<Effect>,
        snapshot: Option<(Stream, &State)>,
    ) -> Result<(), Violation> {
        let id = NodeId(node as u64 + 1);
        for effect in effects.drain(..) {
            let (me, packets) = (&mut self.nodes[node], &mut self.packets);
            let store = me.store;
            let post = |to, message| packets.push_back(Packet::Message { from: id, store, to, message });
            let Some(effect) = me.perform(effect, post) else { continue };
            match effect {
                Effect::Apply(entries) => {
                    for entry in &entries {
                        me.state.apply(entry);
                        let kind = Kind::Applied { entry, replica_hash: me.state.hash };
                        self.suite.step(id, self.stats.steps, kind)?;
                    }
                }
                Effect::ReadReady { .. } => self.stats.reads += 1,
                Effect::TransferEnded { given_up, .. } => self.stats.transfers += u64::from(!given_up),
                Effect::Changing { .. } => self.stats.changes += 1,
                Effect::Contradicted { .. } => {}
                Effect::Refused { reason: Refusal::Changing, .. } => self.stats.changes_refused += 1,
                Effect::Proposed { .. } | Effect::Refused { .. } => {}
                Effect::Persist(_) | Effect::Send { .. } | Effect::Arm(_) | Effect::Disarm(_) => {
                    unreachable!("the node has performed it")
                }
                Effect::SendSnapshot { to, term } => {
                    let from = Stream { node: id, incarnation: me.incarnation, term };
                    let state = Box::new(me.disk.state.clone());
                    self.post(Packet::Offer { from, to, state });
                }
                Effect::AcceptSnapshot { .. } => {
                    let Some((from, state)) = snapshot else { continue };
                    let state = Box::new(state.clone());
                    let to_incarnation = me.incarnation;
                    self.post(Packet::State { from, to: id, to_incarnation, state });
                }
                Effect::RefuseSnapshot { .. } => {
                    let Some((from, _)) = snapshot else { continue };
                    self.post(Packet::Ended { to: from, peer: id, installed: None });
                }
                Effect::InstallSnapshot { base } => self.install(node, base.position, snapshot)?,
            }
        }
        self.effects = effects;
        Ok(())
    }

    fn install(
        &mut self,
        node: usize,
        position: Position,
        snapshot: Option<(Stream, &State)>,
    ) -> Result<(), Violation> {
        let Some((from, state)) = snapshot else { return Ok(()) };
        let id = NodeId(node as u64 + 1);
        self.nodes[node].state.clone_from(state);
        self.nodes[node].disk.state.clone_from(state);
        self.stats.snapshots += 1;
        self.post(Packet::Ended { to: from, peer: id, installed: Some(position.index) });
        let kind = Kind::SnapshotInstalled { applied: state.applied, replica_hash: state.hash };
        self.suite.step(id, self.stats.steps, kind)
    }
}
