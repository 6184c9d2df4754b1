//! The Raft scheduler's steps in explicit form: how a run is recorded, replayed and simplified.

use std::collections::BTreeSet;

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, NodeId};
use eraft_raft::{Config, Input, MemberRecord, Membership, Raft, RequestId, Timer, Window};
use serde::{Deserialize, Serialize};

use super::dice::Dice;
use super::replay::{self, Driven, Matching, Network, Recorder, Replayed, Route, Step, violation_of};
use super::story::Story;
use super::swarm::{Swarm, first_store};
use super::world::{Packet, RaftWorld};
use crate::oracles::{Suite, Violation};
use crate::scope::Scope;
use crate::words;

/// The maximum number of nodes in a counterexample.
const NODES_MAX: u64 = 16;

/// The initial state of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// The number of nodes, including those that are not members.
    nodes: u64,
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    limits: Limits,
    #[serde(default, skip_serializing_if = "Scope::is_all")]
    pub(crate) scope: Scope,
}

/// The limits in [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Limits {
    append_entries_max: u32,
    append_bytes_max: u32,
    window_appends_max: u32,
    window_bytes_max: u32,
    uncommitted_bytes_max: u32,
    uncommitted_entries_max: u32,
    reads_max: u32,
}

/// The action of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// An event at one node.
    Node { id: NodeId, event: Event },
    /// The step's message arrives.
    Deliver,
    /// The snapshot stream that carries the step's message breaks.
    Break,
    /// The step's message is still in flight when the faults end.
    Delay,
    /// The faults end, and the liveness check runs with this random number generator.
    Settle { dice: Dice },
}

/// An event at one node. `request` is the ID of the (first) request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Event {
    ElectionTimeout,
    HeartbeatTimeout,
    /// The node gets evidence, true or false, that its leader is down.
    Suspect,
    /// Up to this many pending writes complete.
    Persist {
        writes: usize,
    },
    Propose {
        request: u32,
        commands: Vec<Vec<u8>>,
    },
    Read {
        request: u32,
    },
    Transfer {
        request: u32,
        to: NodeId,
    },
    Change {
        request: u32,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    },
    Flush,
    Compact {
        through: Index,
    },
    Crash {
        writes_kept: usize,
        loses_state: bool,
    },
    Start,
    ReplaceDisk,
    /// The leader is asked to record the new disk of another node.
    RecordDisk {
        of: NodeId,
    },
    /// The node, which has an empty disk, asks another node whether it may rejoin.
    Rejoin {
        asks: NodeId,
    },
}

impl Limits {
    fn of(config: &Config) -> Self {
        Self {
            append_entries_max: config.append_entries_max as u32,
            append_bytes_max: config.append_bytes_max as u32,
            window_appends_max: config.window.appends_max as u32,
            window_bytes_max: config.window.bytes_max as u32,
            uncommitted_bytes_max: config.uncommitted_bytes_max as u32,
            uncommitted_entries_max: config.uncommitted_entries_max as u32,
            reads_max: config.reads_max as u32,
        }
    }

    fn config(self, mutants: Mutants) -> Config {
        Config {
            append_entries_max: self.append_entries_max as usize,
            append_bytes_max: self.append_bytes_max as usize,
            window: Window {
                appends_max: self.window_appends_max as usize,
                bytes_max: self.window_bytes_max as usize,
            },
            uncommitted_bytes_max: self.uncommitted_bytes_max as usize,
            uncommitted_entries_max: self.uncommitted_entries_max.into(),
            reads_max: self.reads_max as usize,
            mutants,
            ..Config::new(NodeId(1))
        }
    }

    fn named(&mut self) -> [(&'static str, &mut u32); 7] {
        [
            ("append_entries_max", &mut self.append_entries_max),
            ("append_bytes_max", &mut self.append_bytes_max),
            ("window_appends_max", &mut self.window_appends_max),
            ("window_bytes_max", &mut self.window_bytes_max),
            ("uncommitted_bytes_max", &mut self.uncommitted_bytes_max),
            ("uncommitted_entries_max", &mut self.uncommitted_entries_max),
            ("reads_max", &mut self.reads_max),
        ]
    }

    /// The limits that differ from the production defaults: the name, the value, and these limits with the default
    /// in its place.
    fn unusual(self) -> Vec<(&'static str, u32, Self)> {
        let mut defaults = Self::of(&Config::new(NodeId(1)));
        let reset = defaults.named().into_iter().enumerate().map(|(at, (name, default))| {
            let mut limits = self;
            (name, std::mem::replace(limits.named()[at].1, *default), limits)
        });
        reset.filter(|(_, _, limits)| *limits != self).collect()
    }
}

impl Setup {
    fn of(world: &RaftWorld, scope: Scope) -> Self {
        let Membership { voters, outgoing, learners, .. } = world.swarm.membership.clone();
        Self {
            nodes: world.nodes.len() as u64,
            voters,
            outgoing,
            learners,
            limits: Limits::of(&world.config),
            scope,
        }
    }

    fn membership(&self) -> Membership {
        let Self { voters, outgoing, learners, .. } = self.clone();
        let members = Membership { voters, outgoing, learners, ..Membership::default() };
        let record = |node| (node, MemberRecord { store: first_store(node), address: String::new() });
        Membership { records: members.members().into_iter().map(record).collect(), ..members }
    }

    fn world(&self, mutants: Mutants) -> RaftWorld {
        // Explicit steps replace the event rates, so any swarm will do.
        let mut dice = Dice::new(0);
        let mut swarm = Swarm::draw(&mut dice);
        (swarm.nodes, swarm.membership) = (self.nodes as usize, self.membership());
        RaftWorld::with(swarm, dice, self.limits.config(mutants), Suite::default()).within(self.scope)
    }

    fn story(&self, mutants: Mutants) -> Story {
        let limits = self.limits.unusual().into_iter().map(|(name, value, _)| format!("; {name} = {value}"));
        let (nodes, members) =
            (words::count(self.nodes as usize, "node"), words::members(&self.membership()));
        let setup = format!("{nodes} with empty logs: {members}{}", limits.collect::<String>());
        let lanes = (1..=self.nodes).map(|node| NodeId(node).to_string());
        let mut story = Story::new(setup, lanes.collect(), Vec::new());
        let mut world = self.world(mutants);
        if violation_of(|| world.begin()).is_none() {
            let cores = world.nodes.iter().filter_map(|node| node.raft.as_ref());
            cores.for_each(|raft| story.raft(raft.id(), None, &[], raft));
        }
        story
    }

    fn check_nodes<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Result<(), String> {
        match nodes.into_iter().find(|node| !(1..=self.nodes).contains(&node.0)) {
            Some(node) => Err(format!("node {} is not within 1 to {}", node.0, self.nodes)),
            None => Ok(()),
        }
    }

    /// Checks a setup that was read from a file.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !(1..=NODES_MAX).contains(&self.nodes) {
            return Err(format!("nodes: {} is not within 1 to {NODES_MAX}", self.nodes));
        }
        self.check_nodes(&self.membership().members())?;
        if self.voters.is_empty() {
            return Err("voters: at least one voter is required".to_owned());
        }
        if !self.learners.is_disjoint(&self.voters) || !self.learners.is_disjoint(&self.outgoing) {
            return Err("learners: a learner cannot also be a voter".to_owned());
        }
        let mut limits = self.limits;
        let zero = limits.named().into_iter().find(|(_, value)| **value == 0);
        zero.map_or(Ok(()), |(name, _)| Err(format!("limits.{name}: must be at least 1")))
    }

    /// Checks that `step` is well-formed and names only nodes of this setup.
    pub(crate) fn check_step(&self, step: &Step<Action>, is_last: bool) -> Result<(), String> {
        step.check_message(matches!(step.action, Action::Deliver | Action::Break | Action::Delay))?;
        match &step.action {
            Action::Node { id, event } => self.check_nodes([id]).and_then(|()| match event {
                Event::Transfer { to: other, .. }
                | Event::RecordDisk { of: other }
                | Event::Rejoin { asks: other } => self.check_nodes([other]),
                Event::Change { voters, learners, .. } => self.check_nodes(voters.iter().chain(learners)),
                Event::Propose { commands, .. } if commands.is_empty() => {
                    Err("a proposal needs at least one command".to_owned())
                }
                _ => Ok(()),
            }),
            Action::Settle { .. } if !is_last => Err("`settle` must be the last step".to_owned()),
            _ => Ok(()),
        }
    }

    /// Measures the parts of a counterexample that shrinking reduces, other than the number of steps.
    pub(crate) fn complexity(&self, steps: &[Step<Action>]) -> usize {
        let commands = steps.iter().map(|step| match &step.action {
            Action::Node { event: Event::Propose { commands, .. }, .. } => commands.len(),
            Action::Node { event: Event::Crash { loses_state, .. }, .. } => usize::from(*loses_state),
            _ => 0,
        });
        let members = self.voters.len() + self.outgoing.len() + self.learners.len();
        self.nodes as usize + members + self.limits.unusual().len() + commands.sum::<usize>()
    }
}

/// Reruns `seed` with a recorder. Returns its setup and the replay of its steps.
pub(crate) fn record(seed: u64, mutants: Mutants, scope: Scope) -> (Setup, Replayed<Action>) {
    let mut world = RaftWorld::new(seed, mutants, Suite::default()).within(scope);
    let setup = Setup::of(&world, scope);
    world.recorder();
    let mut violation = violation_of(|| world.run());
    let mut settled = None;
    if violation.is_none() {
        let mut actions = world.recorder().actions.clone();
        actions.extend(world.packets.iter().map(|packet| (Action::Delay, Some(packet.clone()))));
        actions.push((Action::Settle { dice: world.dice.clone() }, None));
        settled = Some(actions);
        violation = violation_of(|| world.prove_liveness());
    }
    // The individual steps of the liveness check shrink better, but they can only reproduce a safety violation.
    let name = |actions: &[_]| replay::name_messages(|| setup.world(mutants), actions);
    let replayed = name(&world.recorder().actions);
    let replayed =
        settled.filter(|_| replayed.violation != violation).map_or(replayed, |actions| name(&actions));
    (setup, replayed)
}

pub(crate) fn replay(
    setup: &Setup,
    steps: &[Step<Action>],
    mutants: Mutants,
    matching: Matching,
    narrates: bool,
) -> Replayed<Action> {
    replay::replay(|| setup.world(mutants), steps, matching, narrates.then(|| setup.story(mutants)))
}

/// Variants of a counterexample with fewer nodes, default limits or simpler steps.
pub(crate) fn simpler_setups(setup: &Setup, steps: &[Step<Action>]) -> Vec<(Setup, Vec<Step<Action>>)> {
    let mut variants = Vec::new();
    for node in (1..=setup.nodes).rev().map(NodeId) {
        let lane = node.to_string();
        let is_elsewhere = |step: &&Step<Action>| match (&step.action, &step.message) {
            (Action::Node { id, .. }, _) => *id != node,
            (_, message) => message.as_ref().is_none_or(|message| message.route.to != lane),
        };
        let others: Vec<_> = steps.iter().filter(is_elsewhere).cloned().collect();
        let mut smaller = setup.clone();
        for members in [&mut smaller.voters, &mut smaller.outgoing, &mut smaller.learners] {
            members.remove(&node);
        }
        variants.push((
            Setup { nodes: setup.nodes - u64::from(node.0 == setup.nodes), ..smaller },
            others.clone(),
        ));
        variants.push((setup.clone(), others));
    }
    for (_, _, limits) in setup.limits.unusual() {
        variants.push((Setup { limits, ..setup.clone() }, steps.to_vec()));
    }
    variants
}

/// A variant of `action` that is simpler, or that may make later steps unnecessary.
pub(crate) fn simpler_action(action: &Action) -> Option<Action> {
    let Action::Node { id, event } = action else { return None };
    let event = match event {
        Event::Persist { .. } => Event::Persist { writes: usize::MAX },
        Event::Propose { request, commands } if commands.len() > 1 => {
            Event::Propose { request: *request, commands: commands[..1].to_vec() }
        }
        Event::Crash { writes_kept, loses_state: true } => {
            Event::Crash { writes_kept: *writes_kept, loses_state: false }
        }
        _ => return None,
    };
    Some(Action::Node { id: *id, event })
}

fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

impl RaftWorld {
    /// Executes `event` at `id` if the random scheduler could have chosen it in the current state.
    fn perform_event(
        &mut self,
        id: NodeId,
        event: &Event,
        network: &Network<Packet>,
    ) -> Result<(), Violation> {
        let node = index_of(id);
        let is_member = self.swarm.membership.members().contains(&id);
        let (writes, raft) = (self.nodes[node].writes(), self.nodes[node].raft.as_ref());
        let leads = raft.is_some_and(Raft::is_leader);
        match event {
            Event::ElectionTimeout => self.timeout(node, Timer::Election),
            Event::HeartbeatTimeout => self.timeout(node, Timer::Heartbeat),
            Event::Suspect => {
                self.suspect(node);
                Ok(())
            }
            Event::Persist { writes: count } => self.persist(node, writes.min(*count)),
            Event::Propose { request, commands } => {
                let commands = (*request..=u32::MAX).zip(commands);
                let commands =
                    commands.map(|(id, bytes)| (self.request_from(id), Bytes::from(bytes.clone())));
                let input = Input::Propose(commands.collect());
                self.step(node, input, None)
            }
            Event::Read { request } => {
                let id = self.request_from(*request);
                self.step(node, Input::Read(id), None)
            }
            Event::Transfer { request, to } => {
                let id = self.request_from(*request);
                self.step(node, Input::Transfer { id, to: *to }, None)
            }
            Event::Change { request, voters, learners } => {
                let Some(raft) = raft.filter(|_| leads) else { return Ok(()) };
                let (voters, learners) = (voters.clone(), learners.clone());
                let to =
                    Membership { voters, learners, outgoing: BTreeSet::new(), ..raft.membership().clone() };
                self.requests = self.request_from(*request).0 - 1;
                self.request_change(node, to)
            }
            Event::Flush => self.flush(node),
            Event::Compact { through } => {
                self.compact(node, self.nodes[node].disk.state.applied.index.min(*through))
            }
            Event::Crash { writes_kept, loses_state } => {
                if !*loses_state || (is_member && self.others_have_state(node)) {
                    self.power_off(node, writes.min(*writes_kept), *loses_state);
                }
                Ok(())
            }
            Event::Start => self.start(node),
            Event::ReplaceDisk => {
                if is_member {
                    self.wipe_disk(node);
                }
                Ok(())
            }
            Event::RecordDisk { of } => {
                let is_streaming = self.open_streams(network).any(|packet| packet.is_of_snapshot_to(*of));
                let is_waiting = self.nodes[index_of(*of)].is_outside;
                if leads && is_waiting && !is_streaming { self.record(node, index_of(*of)) } else { Ok(()) }
            }
            Event::Rejoin { asks } if self.nodes[node].is_outside => self.rejoin(node, index_of(*asks)),
            Event::Rejoin { .. } => Ok(()),
        }
    }

    /// A new request ID, which is `wanted` unless that ID has been used.
    fn request_from(&mut self, wanted: u32) -> RequestId {
        self.requests = self.requests.max(u64::from(wanted).saturating_sub(1));
        self.request()
    }

    /// The packets of snapshot streams that can still have an effect. Unlike messages, they cannot be lost silently.
    fn open_streams<'a>(&'a self, network: &'a Network<Packet>) -> impl Iterator<Item = &'a Packet> {
        network.packets().filter(|packet| match packet {
            Packet::Message { .. } => false,
            Packet::Offer { .. } | Packet::State { .. } => true,
            Packet::Ended { to, .. } => {
                let sender = &self.nodes[index_of(to.node)];
                sender.raft.is_some() && sender.incarnation == to.incarnation
            }
        })
    }
}

impl Driven for RaftWorld {
    type Action = Action;
    type Packet = Packet;

    fn recorder(&mut self) -> &mut Recorder<Action, Packet> {
        &mut self.recording.get_or_insert_default().recorder
    }

    fn begin(&mut self) -> Result<(), Violation> {
        (0..self.nodes.len()).try_for_each(|node| self.start(node))
    }

    fn perform(
        &mut self,
        action: &Action,
        packet: Option<Packet>,
        network: &Network<Packet>,
    ) -> Result<(), Violation> {
        match (action, packet) {
            (Action::Node { id, event }, _) => return self.perform_event(*id, event, network),
            (Action::Deliver, Some(packet)) => return self.deliver(packet),
            (Action::Break, Some(packet)) => self.lose(packet),
            (Action::Delay, Some(packet)) => {
                self.note(Action::Delay, Some(&packet));
                self.recording.get_or_insert_default().delayed.push(packet);
            }
            (Action::Settle { dice }, _) => {
                self.note(action.clone(), None);
                let delayed = std::mem::take(&mut self.recording.get_or_insert_default().delayed);
                self.packets = delayed.into_iter().chain(self.open_streams(network).cloned()).collect();
                self.dice = dice.clone();
                return self.prove_liveness();
            }
            (Action::Deliver | Action::Break | Action::Delay, None) => {}
        }
        Ok(())
    }

    fn end_step(&mut self) -> Vec<Packet> {
        self.packets.drain(..).collect()
    }

    fn route(packet: &Packet) -> Route {
        let (from, to, kind) = match packet {
            Packet::Message { from, to, message, .. } => (*from, *to, words::message_type(&message.body)),
            Packet::Offer { from, to, .. } => (from.node, *to, "SnapshotOffer"),
            Packet::State { from, to, .. } => (from.node, *to, "SnapshotData"),
            Packet::Ended { to, peer, .. } => (*peer, to.node, "SnapshotResult"),
        };
        Route { from: from.to_string(), to: to.to_string(), kind: kind.to_owned() }
    }

    fn is_repeatable(packet: &Packet) -> bool {
        matches!(packet, Packet::Message { .. })
    }
}
