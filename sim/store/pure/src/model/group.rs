//! A model of one Raft group, consisting of the production core, its disks, and a network that retains every
//! message.
//!
//! From each state, the model explores every possible next step: delivering a message, firing a timer, a
//! client request, or a power failure that keeps any prefix of a node's pending writes. Messages can be
//! delivered in any order, repeatedly or never, which covers reordering, duplication and loss. To its peers a
//! crashed node looks like an idle one, so a crash and the following restart are a single step.
//!
//! **Granularity.** A *fine* model explores every interleaving, including pre-votes and write completions,
//! and so reaches only a small depth. In a *coarse* model, a step includes the completion of its writes, or a
//! crash before some of them complete. A pre-vote does not change the voter, so its request and reply are
//! folded into the candidate's timeout. A coarse model therefore misses inputs that arrive while a node is
//! waiting for its disk, and delayed PreVote replies.
//!
//! **Symmetry reduction.** Nodes that start in the same state differ only by ID, so they are required to take
//! their first step in ID order. This loses nothing, because a node that has not yet acted has received no
//! message that could distinguish it.
//!
//! **Membership changes.** A model may change the initial membership to a target one. Such a model starts
//! with an established leader whose log is fully replicated, because the interesting behavior comes after
//! that point.

use std::collections::BTreeSet;

use eraft_base::mutants::Mutants;
use eraft_base::types::NodeId;
use eraft_raft::{Body, Config, Effect, Input, Membership, RequestId, Role, Timer};
use stateright::{Model, Property};

use super::Brake;
use super::bounds::Bounds;
use super::judge::{Ghost, ORACLES};
pub use super::reached::Reached;
use super::shared::Shared;
pub use super::state::{Action, Fate, Packet, State};
use super::state::{Answering, Event};
use crate::core::node::{Disk, Node};
use crate::core::quiet;

/// A Raft group model, with its initial state and bounds.
#[derive(Clone, Debug)]
pub struct Group {
    /// Its name.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    /// Each node's initial term, vote and log, given as the terms of its entries.
    pub disks: Vec<(u64, Option<u64>, Vec<u64>)>,
    /// The number of leading nodes that are exempt from symmetry reduction. The rest start in identical
    /// states.
    pub apart: usize,
    /// The number of trailing nodes that start as learners.
    pub learners: usize,
    /// The target voters of the membership change. All other nodes are removed.
    pub wanted: &'static [u64],
    /// Whether node 1 starts as the leader, with its committed entries replicated on every node.
    pub is_led: bool,
    /// The exploration bounds.
    pub bounds: Bounds,
    /// The granularity of a step.
    pub grain: Grain,
    /// Whether AppendEntries and heartbeats are never delivered, which restricts the model to elections.
    pub mute: bool,
    /// The maximum number of entries in one AppendEntries message.
    pub append_entries_max: usize,
    /// The states that must be reachable for the model not to be vacuous.
    pub reaches: &'static [Reached],
    /// The enabled mutant, if any.
    pub mutants: Mutants,
    /// The oracles to check; empty means all.
    pub oracles: Vec<&'static str>,
    /// Ends the search early.
    pub brake: Brake,
}

/// The name of the model in which followers may suspect their leader at any time.
pub(super) const FAILOVER: &str = "failover";

/// A number that is larger than the writes of any step.
const WRITES_MAX: usize = 4;

/// The granularity of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grain {
    /// Each input to a node is a separate step.
    Fine,
    /// A step is an input together with its writes, or a pre-vote together with its reply.
    Coarse,
}

impl Group {
    /// The members at first.
    pub(super) fn membership(&self) -> Membership {
        let voters = self.disks.len() - self.learners;
        let (voters, learners) = self.nodes().partition(|node| node.0 as usize <= voters);
        Membership { voters, learners, ..Membership::default() }
    }

    /// The members that an operator wants.
    pub(super) fn wanted(&self) -> Membership {
        Membership::of(self.wanted.iter().copied().map(NodeId))
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.disks.len() as u64).map(NodeId)
    }

    fn config(&self, id: NodeId) -> Config {
        Config { append_entries_max: self.append_entries_max, mutants: self.mutants, ..Config::new(id) }
    }

    /// Passes `input` to a node, executes the effects and checks the resulting state.
    fn step(&self, state: &mut State, id: NodeId, input: Input) {
        let at = id.0 as usize - 1;
        state.acted = state.acted.max(at + 1);
        let mut node = Node::clone(&state.nodes[at]);
        let mut ghost = Ghost::clone(&state.ghost);
        let before = state.nodes[at].clone();
        let (Some(raft), Some(before)) = (&mut node.raft, &before.raft) else { return };
        let mut effects = Vec::new();
        if let Err(message) = quiet::catch(|| raft.step(input, &mut effects)) {
            ghost.panicked(message);
            state.ghost = Shared::new(ghost);
            return;
        }
        let mut sent = Vec::new();
        for effect in effects {
            match node.perform(effect, |to, message| sent.push(Packet { from: id, to, message })) {
                Some(Effect::Apply(entries)) => entries.iter().for_each(|entry| node.state.apply(entry)),
                Some(Effect::ReadReady { id: read, index }) => ghost.read_answered(id, read, index),
                _ => {}
            }
        }
        node.heard = false; // the model does not use it, and it would make equal states differ
        state.nodes[at] = Shared::new(node);
        sent.into_iter().for_each(|packet| state.send(packet));
        let has_vote = |voter, term| state.network.iter().any(|packet| packet.is_vote(voter, id, term));
        ghost.judge(&state.nodes, at, before, has_vote);
        state.ghost = Shared::new(ghost);
    }

    /// Tells a follower that its leader is down.
    fn suspect(&self, state: &mut State, id: NodeId) {
        let at = id.0 as usize - 1;
        let mut node = Node::clone(&state.nodes[at]);
        let Some(raft) = &mut node.raft else { return };
        let Some(leader) = raft.leader() else { return };
        raft.suspect_leader(leader, raft.hard().term);
        state.acted = state.acted.max(at + 1);
        state.nodes[at] = Shared::new(node);
    }

    /// Completes the next write of a node.
    fn persist(&self, state: &mut State, id: NodeId) {
        let at = id.0 as usize - 1;
        let mut node = Node::clone(&state.nodes[at]);
        let Some(write) = node.complete(1) else { return };
        while let Some((to, message)) = node.release(write) {
            state.send(Packet { from: id, to, message });
        }
        state.nodes[at] = Shared::new(node);
        self.step(state, id, Input::Persisted(write));
    }

    /// Completes all writes of a node.
    fn persist_all(&self, state: &mut State, id: NodeId) {
        while state.nodes[id.0 as usize - 1].writes() > 0 && state.broken().is_none() {
            self.persist(state, id);
        }
    }

    /// Crashes a node by a power loss with `kept` writes on disk, and starts it again.
    fn crash(&self, state: &mut State, id: NodeId, kept: usize) {
        let at = id.0 as usize - 1;
        state.acted = state.acted.max(at + 1);
        state.spent.crashes += 1;
        let mut node = Node::clone(&state.nodes[at]);
        node.crash(kept);
        self.start(&mut node, id);
        state.nodes[at] = Shared::new(node);
    }

    fn start(&self, node: &mut Node, id: NodeId) {
        let mut armed = Vec::new();
        node.start(self.config(id), &mut armed);
        armed.into_iter().for_each(|effect| drop(node.perform(effect, |_, _| {})));
        (node.heard, node.incarnation) = (false, 0);
    }

    /// Asks `peer` for its pre-vote and delivers the answer.
    fn ask(&self, state: &mut State, id: NodeId, peer: NodeId) {
        for (from, to) in [(id, peer), (peer, id)] {
            let is_wanted =
                |packet: &&Shared<Packet>| (packet.from, packet.to) == (from, to) && packet.is_of_pre_vote();
            let found = state.network.iter().find(is_wanted);
            let Some(packet) = found.cloned() else { break };
            self.step(state, to, Input::Message { from, message: packet.message.clone() });
        }
    }

    fn peers(&self, id: NodeId) -> impl Iterator<Item = NodeId> + use<> {
        self.nodes().filter(move |peer| *peer != id)
    }

    /// Elects node 1 and replicates what it commits to every node. The messages sent meanwhile are then dropped.
    fn elect_first(&self, state: &mut State) {
        let mut delivered = BTreeSet::new();
        for timer in [Timer::Election, Timer::Heartbeat] {
            self.step(state, NodeId(1), Input::Timeout(timer));
            loop {
                self.nodes().for_each(|node| self.persist_all(state, node));
                let next = state.network.iter().find(|packet| !delivered.contains(&packet.rank())).cloned();
                let Some(packet) = next else { break };
                delivered.insert(packet.rank());
                let input = Input::Message { from: packet.from, message: packet.message.clone() };
                self.step(state, packet.to, input);
            }
        }
        state.network.clear();
    }

    /// Calls `may` with each event at `node` that does not involve delivering a message.
    fn own_actions(&self, state: &State, id: NodeId, node: &Node, mut may: impl FnMut(NodeId, Event)) {
        let (spent, bounds) = (state.spent, self.bounds);
        let Some(raft) = &node.raft else { return };
        if node.writes() > 0 {
            may(id, Event::Persist);
        }
        if self.name == FAILOVER && raft.leader().is_some_and(|leader| leader != id) {
            may(id, Event::Suspect);
        }
        if raft.is_leader() {
            let asked = [
                (spent.heartbeats < bounds.heartbeats, Event::Heartbeat),
                (spent.proposals < bounds.proposals, Event::Propose),
                (spent.reads < bounds.reads, Event::Read),
            ];
            asked.into_iter().filter(|(may, _)| *may).for_each(|(_, event)| may(id, event));
            if spent.transfers < bounds.transfers {
                self.peers(id).for_each(|peer| may(id, Event::Transfer(peer)));
            }
            if spent.changes < bounds.changes && *raft.membership() != self.wanted() {
                may(id, Event::Change);
            }
            // This election timeout gives up a transfer. Without a transfer it changes nothing in this model.
            if matches!(raft.role(), Role::Leader(leader) if leader.transfer.is_some()) {
                may(id, Event::Election(Answering::Nobody));
            }
        } else if raft.hard().term.0 < bounds.term_max {
            may(id, Event::Election(Answering::Nobody));
            if self.grain == Grain::Coarse && raft.may_lead() {
                let members = raft.membership();
                let asked = self.peers(id).filter(|peer| members.is_voter(*peer));
                asked.for_each(|peer| may(id, Event::Election(Answering::One(peer))));
                if !members.outgoing.is_empty() {
                    may(id, Event::Election(Answering::All));
                }
            }
        }
    }
}

impl Model for Group {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let membership = self.membership();
        let nodes = self.disks.iter().zip(1..).map(|((term, vote, log), id)| {
            let mut node = Node::new(&membership);
            node.disk = Disk::holding(&membership, *term, vote.map(NodeId), log);
            self.start(&mut node, NodeId(id));
            Shared::new(node)
        });
        let mut state = State {
            nodes: nodes.collect(),
            network: Vec::new(),
            spent: Bounds::default(),
            acted: self.apart,
            ghost: Shared::new(Ghost::new(self.oracles.clone())),
        };
        if self.is_led {
            self.elect_first(&mut state);
            state.acted = self.apart;
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken().is_some() || self.brake.is_on() {
            return;
        }
        let may_crash = state.spent.crashes < self.bounds.crashes;
        let mut may = |node: NodeId, event: Event| {
            if may_crash && self.grain == Grain::Coarse {
                // The number of writes is not known before the step is made; a count that is too high makes no step.
                let deaths = (0..WRITES_MAX).map(Fate::Dies);
                actions.extend(deaths.map(|fate| Action { node, event: event.clone(), fate }));
            }
            actions.push(Action { node, event, fate: Fate::Lives });
        };
        for (id, node) in (1..).map(NodeId).zip(&state.nodes).take(state.acted + 1) {
            self.own_actions(state, id, node, &mut may);
        }
        for packet in &state.network {
            let of_a_leader = matches!(packet.message.body, Body::Append { .. } | Body::Heartbeat { .. });
            if packet.to.0 as usize <= state.acted + 1 && !(self.mute && of_a_leader) {
                may(packet.to, Event::Deliver(packet.clone()));
            }
        }
        if may_crash {
            for (node, it) in (1..).map(NodeId).zip(&state.nodes).take(state.acted + 1) {
                let deaths = (0..=it.writes()).map(Fate::Dies);
                actions.extend(deaths.map(|fate| Action { node, event: Event::Nothing, fate }));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let Action { node: id, event, fate } = action;
        let happens = event != Event::Nothing;
        match event {
            Event::Deliver(packet) => {
                let input = Input::Message { from: packet.from, message: packet.message.clone() };
                self.step(&mut state, id, input);
            }
            Event::Persist => self.persist(&mut state, id),
            Event::Suspect => self.suspect(&mut state, id),
            Event::Election(answering) => {
                self.step(&mut state, id, Input::Timeout(Timer::Election));
                match answering {
                    Answering::Nobody => {}
                    Answering::One(peer) => self.ask(&mut state, id, peer),
                    Answering::All => self.peers(id).for_each(|peer| self.ask(&mut state, id, peer)),
                }
            }
            Event::Heartbeat => {
                state.spent.heartbeats += 1;
                self.step(&mut state, id, Input::Timeout(Timer::Heartbeat));
            }
            Event::Propose => {
                state.spent.proposals += 1;
                let number = state.spent.proposals;
                let command = bytes::Bytes::copy_from_slice(&[number]);
                self.step(&mut state, id, Input::Propose(vec![(RequestId(number.into()), command)]));
            }
            Event::Read => {
                state.spent.reads += 1;
                let request = RequestId(state.spent.reads.into());
                let mut ghost = Ghost::clone(&state.ghost);
                ghost.read_asked(request);
                state.ghost = Shared::new(ghost);
                self.step(&mut state, id, Input::Read(request));
            }
            Event::Transfer(to) => {
                state.spent.transfers += 1;
                let request = RequestId(u64::from(state.spent.transfers) << 8);
                self.step(&mut state, id, Input::Transfer { id: request, to });
            }
            Event::Change => {
                state.spent.changes += 1;
                let request = RequestId(u64::from(state.spent.changes) << 16);
                self.step(&mut state, id, Input::Change { id: request, to: self.wanted() });
                let at = id.0 as usize - 1;
                if state.nodes[at] == last.nodes[at] {
                    return None; // it is refused
                }
            }
            Event::Nothing => {}
        }
        let writes = |state: &State| state.nodes[id.0 as usize - 1].writes();
        match fate {
            // A crash in a step without writes is the same as a crash alone, so only the latter is tried.
            Fate::Dies(kept) if kept > writes(&state) || (happens && writes(&state) == 0) => return None,
            Fate::Dies(kept) => self.crash(&mut state, id, kept),
            Fate::Lives if self.grain == Grain::Coarse => self.persist_all(&mut state, id),
            Fate::Lives => {}
        }
        if self.grain == Grain::Coarse {
            state.network.retain(|packet| !packet.is_of_pre_vote());
        }
        (state != *last).then_some(state)
    }

    fn format_action(&self, action: &Action) -> String {
        let Action { node, event, fate } = action;
        let event = match event {
            Event::Deliver(packet) => {
                let Packet { from, message, .. } = &**packet;
                format!("{node} gets from {from}: term {}, {:?}", message.term, message.body)
            }
            Event::Persist => format!("{node}'s next write completes"),
            Event::Election(Answering::Nobody) => format!("{node}'s election timer fires"),
            Event::Election(Answering::One(peer)) => {
                format!("{node}'s election timer fires, and it asks {peer}")
            }
            Event::Election(Answering::All) => {
                format!("{node}'s election timer fires, and it asks everybody")
            }
            Event::Suspect => format!("{node} suspects that its leader is down"),
            Event::Heartbeat => format!("{node}'s heartbeat timer fires"),
            Event::Propose => format!("{node} is given a proposal"),
            Event::Read => format!("{node} is asked to read"),
            Event::Transfer(to) => format!("{node} is asked to let {to} lead"),
            Event::Change => format!("{node} is asked to change the voters to {:?}", self.wanted),
            Event::Nothing => format!("{node}"),
        };
        match fate {
            Fate::Lives => event,
            Fate::Dies(kept) => format!("{event}; loses power with {kept} writes kept, and starts"),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let oracle = |at: usize| ORACLES[at].0;
        let always = (0..ORACLES.len()).map(|at| Property::always(oracle(at), ORACLES[at].1));
        let sometimes =
            self.reaches.iter().map(|reached| Property::sometimes(reached.name(), reached.condition()));
        always.chain(sometimes).collect()
    }
}
