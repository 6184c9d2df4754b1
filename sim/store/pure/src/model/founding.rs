//! A model of group bootstrap that runs the production code in [`eraft_raft::bootstrap`].
//!
//! Nodes with empty data directories poll each other for their group. Replies may be delayed or lost, and at
//! any moment a node may restart, possibly with a new disk. As in production, a node has at most one request
//! in flight per peer. A reply *to* a process that has exited is lost, whereas a reply *from* one still
//! arrives.
//!
//! The model searches for split brain: two groups that have each had a majority of their recorded data
//! directories, and have not lost all of them. It also checks two premises: only the lowest node bootstraps, with a
//! store ID for every node, and a node that joins cannot vote in the term in which it was admitted.

use std::collections::BTreeMap;

use eraft_base::mutants::Mutants;
use eraft_base::types::{NodeId, StoreId, Term};
use eraft_raft::bootstrap::{Bootstrap, BootstrapReply};
use eraft_raft::{HardState, MemberRecord, Membership, quorum};
use stateright::{Model, Property};

use super::{Brake, Spec};
use crate::diagnosis::Statement;
use crate::statement;

/// The oracle that checks that one initial member list bootstraps at most one group.
pub const ONE_GROUP: &str = "raft.founding";

/// The term that members report.
const TERM: Term = Term(1);

/// The initial state of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Every disk is empty.
    Anew,
    /// The last node holds a group's data, and all other disks are empty.
    Beside,
    /// The first node has bootstrapped a group and then lost its disk. A reply that describes that group is
    /// in flight to the last node.
    Late,
}

/// A bootstrap model, with its size and fault bounds.
#[derive(Clone, Debug)]
pub struct Beginning {
    /// Its name.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    /// The initial state.
    pub start: Start,
    /// The number of nodes, which all share one initial member list.
    pub nodes: u64,
    /// The maximum number of restarts.
    pub restarts: u8,
    /// The maximum number of disk replacements.
    pub replaced: u8,
    /// Whether replies can be lost. The polling node then starts over, as after a restart.
    pub loses: bool,
    /// The maximum number of steps in one execution.
    pub depth: usize,
    /// The states that must be reachable for the model not to be vacuous.
    pub reaches: &'static [&'static str],
    /// The enabled mutant, if any.
    pub mutants: Mutants,
    /// Ends the search early.
    pub brake: Brake,
}

/// A node: its disk, and the process on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    store: StoreId,
    /// The group to which the disk belongs.
    group: Option<Membership>,
    /// Its search for a group, while it belongs to none.
    founding: Option<Bootstrap>,
}

/// A state of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    nodes: BTreeMap<NodeId, Node>,
    /// The in-flight replies, keyed by requester and responder.
    answers: BTreeMap<(NodeId, NodeId), BootstrapReply>,
    restarts: u8,
    replaced: u8,
    stores: u64,
    /// Every directory that ever joined each group, and whether it still exists.
    joined: BTreeMap<Membership, BTreeMap<StoreId, bool>>,
    /// Whether a node's data directory is outside of a group that has a member with the node's number.
    has_outsider: bool,
    /// The premise that the last step broke, if any.
    broken: Option<Statement>,
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The first node polls the second, which replies immediately. The reply is then in flight.
    Ask(NodeId, NodeId),
    /// The first node receives the answer of the second one.
    Hear(NodeId, NodeId),
    /// The answer is lost.
    Lose(NodeId, NodeId),
    /// The node bootstraps a group and persists it.
    Found(NodeId),
    /// The node starts again.
    Restart(NodeId),
    /// The node starts again, with an empty disk.
    Replace(NodeId),
}

impl Beginning {
    fn founding(&self, id: NodeId, store: StoreId) -> Bootstrap {
        let list = (1..=self.nodes).map(|node| (NodeId(node), String::new())).collect();
        Bootstrap::new(id, store, list, self.mutants)
    }

    /// Restarts a node with an empty disk.
    fn replace(&self, state: &mut State, id: NodeId) {
        state.end(id);
        state.stores += 1;
        let store = StoreId(state.stores);
        let node = Node { store, group: None, founding: Some(self.founding(id, store)) };
        let old = state.nodes.insert(id, node);
        for joined in state.joined.values_mut() {
            if let Some(exists) = old.as_ref().and_then(|old| joined.get_mut(&old.store)) {
                *exists = false;
            }
        }
    }

    /// Lets a node meet all others, which belong to no group.
    fn meet_all(&self, state: &mut State, id: NodeId) {
        let others: Vec<_> = state.nodes.iter().filter(|(other, _)| **other != id).collect();
        let newcomers = others.iter().filter_map(|(other, node)| {
            Some((**other, BootstrapReply::Uninitialized(node.founding.as_ref()?.newcomer().clone())))
        });
        let newcomers: Vec<_> = newcomers.collect();
        if let Some(founding) = state.nodes.get_mut(&id).and_then(|node| node.founding.as_mut()) {
            newcomers.into_iter().for_each(|(other, standing)| drop(founding.answered(other, standing)));
        }
    }
}

impl State {
    fn join(&mut self, id: NodeId, membership: Membership) {
        let node = self.nodes.get_mut(&id).expect("the node is in the list");
        self.joined.entry(membership.clone()).or_default().insert(node.store, true);
        node.group = Some(membership);
        node.founding = None;
    }

    /// Ends a node's process: answers to it are lost.
    fn end(&mut self, id: NodeId) {
        self.answers.retain(|(asker, _), _| *asker != id);
    }

    fn works(membership: &Membership, joined: &BTreeMap<StoreId, bool>) -> bool {
        let has_joined = |node| membership.store_of(node).is_some_and(|store| joined.contains_key(&store));
        quorum::is_quorum(membership, has_joined) && joined.values().any(|exists| *exists)
    }

    fn working_groups(&self) -> usize {
        self.joined.iter().filter(|(membership, joined)| Self::works(membership, joined)).count()
    }

    /// A node that belongs to a group that has recorded another data directory for it, with both store IDs.
    fn impostor(&self) -> Option<(NodeId, StoreId, Option<StoreId>)> {
        self.nodes.iter().find_map(|(id, node)| {
            let recorded = node.group.as_ref()?.store_of(*id);
            (recorded != Some(node.store)).then_some((*id, node.store, recorded))
        })
    }

    /// Describes the violation in this state.
    fn explain(&self) -> Statement {
        if let Some(premise) = &self.broken {
            return premise.clone();
        }
        if let Some((node, store, recorded)) = self.impostor() {
            return statement!(
                "{node} joins its group with disk {actual}, although the group has recorded disk {expected} for it",
                node,
                actual = store.0,
                expected = recorded.map(|store| store.0)
            )
            .rule("a node must join a group only with the disk that the group has recorded for it");
        }
        let working = self.joined.iter().filter(|(membership, joined)| Self::works(membership, joined));
        let groups = working.map(|(membership, joined)| {
            let members = membership.records.iter().filter(|(_, record)| joined.contains_key(&record.store));
            let disks = members
                .map(|(node, record)| statement!("{node} on disk {disk}", node, disk = record.store.0));
            statement!("[{disks}]", disks = Vec::from_iter(disks))
        });
        statement!(
            "one member list has bootstrapped several groups that each have a majority: {groups}",
            groups = Vec::from_iter(groups)
        )
        .rule("one initial member list must bootstrap at most one working group")
    }
}

impl Model for Beginning {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = |id: u64| {
            let (id, store) = (NodeId(id), StoreId(id));
            (id, Node { store, group: None, founding: Some(self.founding(id, store)) })
        };
        let mut state = State {
            nodes: (1..=self.nodes).map(node).collect(),
            answers: BTreeMap::new(),
            restarts: 0,
            replaced: 0,
            stores: self.nodes,
            joined: BTreeMap::new(),
            has_outsider: false,
            broken: None,
        };
        let (first, last) = (NodeId(1), NodeId(self.nodes));
        let record = |id| (NodeId(id), MemberRecord { store: StoreId(id), address: String::new() });
        let group = Membership::founded((1..=self.nodes).map(record).collect());
        match self.start {
            Start::Anew => {}
            Start::Beside => {
                (1..=self.nodes).for_each(|id| state.join(NodeId(id), group.clone()));
                (1..self.nodes).for_each(|id| self.replace(&mut state, NodeId(id)));
            }
            Start::Late => {
                self.meet_all(&mut state, last);
                state.join(first, group.clone());
                let standing = BootstrapReply::Member { store: StoreId(1), membership: group, term: TERM };
                self.replace(&mut state, first);
                state.answers.insert((last, first), standing);
            }
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() || self.brake.is_on() {
            return;
        }
        for (id, node) in &state.nodes {
            if let Some(founding) = &node.founding {
                let free = founding.others().filter(|other| !state.answers.contains_key(&(*id, *other)));
                actions.extend(free.map(|other| Action::Ask(*id, other)));
                if founding.founds().is_some() {
                    actions.push(Action::Found(*id));
                }
            }
            if state.restarts < self.restarts {
                actions.push(Action::Restart(*id));
            }
            if state.replaced < self.replaced {
                actions.push(Action::Replace(*id));
            }
        }
        for (asker, asked) in state.answers.keys() {
            actions.push(Action::Hear(*asker, *asked));
            if self.loses {
                actions.push(Action::Lose(*asker, *asked));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Ask(asker, asked) => {
                let node = &state.nodes[&asked];
                let standing = match (&node.group, &node.founding) {
                    (Some(group), _) => {
                        BootstrapReply::Member { store: node.store, membership: group.clone(), term: TERM }
                    }
                    (None, founding) => BootstrapReply::Uninitialized(founding.as_ref()?.newcomer().clone()),
                };
                state.answers.insert((asker, asked), standing);
            }
            Action::Hear(asker, asked) => {
                let standing = state.answers.remove(&(asker, asked))?;
                let founding = state.nodes.get_mut(&asker)?.founding.as_mut()?;
                let is_member = matches!(standing, BootstrapReply::Member { .. });
                match founding.answered(asked, standing) {
                    Some(place) => {
                        if place.hard.term != TERM || place.hard.vote != Some(asker) {
                            let joins = statement!(
                                "{asker} joins its group with {actual}, but must start with {expected}, because its old disk may have voted in that term",
                                asker,
                                actual = place.hard,
                                expected = HardState { term: TERM, vote: Some(asker) }
                            );
                            let rule =
                                "a node with an empty disk must not vote in the term in which it joins";
                            state.broken = Some(joins.rule(rule));
                        }
                        state.join(asker, place.membership);
                    }
                    None => state.has_outsider |= is_member,
                }
            }
            Action::Lose(asker, asked) => {
                state.answers.remove(&(asker, asked));
                state.nodes.get_mut(&asker)?.founding.as_mut()?.silent(asked);
            }
            Action::Found(id) => {
                let place = state.nodes[&id].founding.as_ref()?.founds()?;
                let members = [place.membership.voters.len(), place.membership.records.len()];
                if id != NodeId(1) || members != [self.nodes as usize; 2] {
                    let bootstraps = statement!(
                        "{id} bootstraps a group with the voters {voters} and the disks of {actual}, but only n1 may do so, after it has heard from {expected}",
                        id,
                        voters = place.membership.voters,
                        actual = Vec::from_iter(place.membership.records.keys()),
                        expected = Vec::from_iter(state.nodes.keys())
                    );
                    let rule = "only the lowest node may bootstrap a group, with a store ID from every node";
                    state.broken = Some(bootstraps.rule(rule));
                }
                state.join(id, place.membership);
            }
            Action::Restart(id) => {
                state.restarts += 1;
                state.end(id);
                let node = state.nodes.get_mut(&id)?;
                node.founding = node.group.is_none().then(|| self.founding(id, node.store));
            }
            Action::Replace(id) => {
                state.replaced += 1;
                self.replace(&mut state, id);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let reached = REACHED.into_iter().filter(|(name, _)| self.reaches.contains(name));
        let one_group = Property::always(ONE_GROUP, |_: &Self, state: &State| {
            state.working_groups() < 2 && state.impostor().is_none() && state.broken.is_none()
        });
        std::iter::once(one_group)
            .chain(reached.map(|(name, holds)| Property::sometimes(name, holds)))
            .collect()
    }
}

type Holds = fn(&Beginning, &State) -> bool;

const BEGUN: &str = "all nodes belong to one group";
const OUTSIDE: &str = "a node with a replaced disk is not admitted";

const REACHED: [(&str, Holds); 2] = [
    (BEGUN, |model, state| state.joined.values().any(|joined| joined.len() as u64 == model.nodes)),
    (OUTSIDE, |_, state| state.has_outsider),
];

/// What the report says of a model.
pub(super) fn spec(model: Beginning) -> Spec<Beginning> {
    let bounds = [
        ("nodes", model.nodes),
        ("restarts", model.restarts.into()),
        ("replaced", model.replaced.into()),
        ("depth", model.depth as u64),
    ];
    let explain = |_: &Beginning, state: &State| state.explain();
    let depth_max = model.depth;
    Spec {
        name: model.name,
        about: model.about,
        bounds: bounds.map(|(name, bound)| (name.to_owned(), bound)).into(),
        depth_max,
        explain,
        model,
    }
}

/// The models of a beginning.
pub(super) fn all() -> Vec<Beginning> {
    let pair = Beginning {
        name: "founding.pair",
        about: "two empty nodes bootstrap while one restarts and a disk is replaced",
        start: Start::Anew,
        nodes: 2,
        restarts: 1,
        replaced: 1,
        loses: false,
        depth: 0,
        reaches: &[BEGUN, OUTSIDE],
        mutants: Mutants::default(),
        brake: Brake::default(),
    };
    let of_three = Beginning { nodes: 3, restarts: 0, replaced: 0, ..pair.clone() };
    vec![
        pair,
        Beginning {
            name: "founding.beside",
            about: "two nodes with new disks start next to one that has data",
            start: Start::Beside,
            reaches: &[OUTSIDE],
            ..of_three.clone()
        },
        Beginning {
            name: "founding.late",
            about: "a bootstrap response arrives after the group's creator has lost its disk",
            start: Start::Late,
            reaches: &[BEGUN, OUTSIDE],
            ..of_three
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_stops_counting_a_group_only_once_its_last_directory_is_gone() {
        let record =
            |id| (NodeId(id), eraft_raft::MemberRecord { store: StoreId(id), address: String::new() });
        let membership = Membership::founded([1, 2, 3].map(record).into());
        let counts = |exists: [bool; 3]| State::works(&membership, &(1..).map(StoreId).zip(exists).collect());
        assert!(!counts([false, false, false]));
        assert!(counts([false, false, true]), "a second group beside this one is a split brain");
    }
}
