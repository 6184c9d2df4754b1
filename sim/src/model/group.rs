//! A model of one Raft group: the shipped core, its disks, and a network that forgets nothing.
//!
//! From each state the model tries everything that may come next: a message arrives (a message that never arrives is
//! lost; it may arrive after any other, and again), a timer fires, a client asks, a node loses power with any first
//! part of its writes on disk and starts again. To the others, a node that is down looks like one to which nothing
//! happens, so a crash and the start after it are one step.
//!
//! **Grain.** A *fine* model tries every order of everything, including pre-votes and the completions of writes; it
//! does not get far. In a *coarse* model a step ends when its writes are complete, or with a crash before some of them
//! are. A pre-vote changes nothing at the voter, so it is asked and answered within the candidate's timeout. A coarse
//! model therefore misses inputs that reach a node while it waits for its disk, and late answers to pre-votes.
//!
//! **Symmetry.** Where all nodes of a model begin alike except for their names, what node 3 may do first is what node 2
//! may do first with the names exchanged; so nodes act for the first time in the order of their names. That is exact as
//! long as no message has told the nodes apart, and none has: a node that has not acted has received nothing.
//!
//! **Members** may change: from those that the group has at first to those that an operator wants. Such a model begins with a
//! leader whose log every node holds, because what is of interest comes after that.

use std::collections::BTreeSet;

use eraft::mutants::Mutants;
use eraft::raft::{Body, Config, Effect, Input, Membership, RequestId, Role, Timer};
use eraft::types::NodeId;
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

/// A model: where it begins and how far it goes.
#[derive(Clone, Debug)]
pub struct Group {
    /// Its name.
    pub name: &'static str,
    /// What it is about.
    pub about: &'static str,
    /// Where each node begins: its term, its vote, the terms of the entries in its log.
    pub disks: Vec<(u64, Option<u64>, Vec<u64>)>,
    /// So many of the first nodes are told apart from the beginning. The others begin alike except for their names.
    pub apart: usize,
    /// So many of the last nodes are learners at first.
    pub learners: usize,
    /// The voters that an operator wants instead of the first ones. The others are no members then.
    pub wanted: &'static [u64],
    /// Whether node 1 leads from the beginning, and every node holds what it has committed.
    pub is_led: bool,
    /// How much may happen.
    pub bounds: Bounds,
    /// What counts as one step.
    pub grain: Grain,
    /// Whether appends and heartbeats never arrive: such a model is about elections alone.
    pub mute: bool,
    /// Entries in one append.
    pub append_entries_max: usize,
    /// States that the model has to reach, so that it is not empty.
    pub reaches: &'static [Reached],
    /// The planted bug, if any.
    pub mutants: Mutants,
    /// Only these oracles judge; empty: all.
    pub oracles: Vec<&'static str>,
    /// Ends the search early.
    pub brake: Brake,
}

/// A number that is larger than the writes of any step.
const WRITES_MAX: usize = 4;

/// What counts as one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grain {
    /// Every single input of a node.
    Fine,
    /// An input together with its writes, or a pre-vote together with its answer.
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
    fn wanted(&self) -> Membership {
        Membership::of(self.wanted.iter().copied().map(NodeId))
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.disks.len() as u64).map(NodeId)
    }

    fn config(&self, id: NodeId) -> Config {
        Config { append_entries_max: self.append_entries_max, mutants: self.mutants, ..Config::new(id) }
    }

    /// Gives `input` to a node, executes the effects and judges the new state.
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
                Some(Effect::ReadReady { id, index }) => ghost.read_answered(id, index),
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

    /// Reports to `may` what `node` may do by itself.
    fn own_actions(&self, state: &State, id: NodeId, node: &Node, mut may: impl FnMut(NodeId, Event)) {
        let (spent, bounds) = (state.spent, self.bounds);
        let Some(raft) = &node.raft else { return };
        if node.writes() > 0 {
            may(id, Event::Persist);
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
