//! The oracles that depend on what nodes report: agreement, durability, convergence and the rate of messages.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use super::{Observer, WORLD};
use crate::description::oracles::Checks;
use crate::plan::events::Class;
use crate::plan::{NodeId, Plan};
use crate::recording::durability::Durability;

const SECOND: u64 = 1_000_000_000;

pub(super) struct Oracles {
    /// The first entry that was decided at each index, and the node that decided it.
    log: BTreeMap<u64, (NodeId, String)>,
    durability: Option<Durability>,
    messages_per_second_max: u64,
}

impl Oracles {
    pub fn new(checks: &Checks, plan: &Plan) -> Self {
        let majority = plan.members.len() / 2 + 1;
        Self {
            log: BTreeMap::new(),
            durability: checks.durable_copies.map(|copies| Durability::new(copies.unwrap_or(majority))),
            messages_per_second_max: checks.messages_per_second_max,
        }
    }

    /// The highest index that any node has decided.
    pub fn last_decided(&self) -> Option<u64> {
        self.log.last_key_value().map(|(index, _)| *index)
    }
}

impl Observer {
    pub fn state(&mut self, id: NodeId, state: String) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.state = Some(state);
        }
    }

    pub fn decided(&mut self, node: NodeId, index: u64, entry: String) {
        self.event(node, "decided", format_args!("decided {index}: {entry}"));
        if let Some(drawing) = &mut self.drawing {
            drawing.mark_index(index);
        }
        self.nodes.entry(node).and_modify(|node| node.decided = node.decided.max(Some(index)));
        match self.oracles.log.get(&index) {
            None => {
                self.oracles.log.insert(index, (node, entry));
                self.notice(node, Class::Node, "is the first to decide an entry");
                self.check_durability(node, index..=index, "is decided");
            }
            Some((other, earlier)) if *earlier != entry => {
                let (name, other) = (self.name(node), self.name(*other));
                let message =
                    format!("{name} decided {entry} at index {index}, but {other} had decided {earlier}");
                self.violate_at(node, index, "agreement", message);
            }
            Some(_) => {}
        }
    }

    /// Fails the run because of a log index.
    fn violate_at(&mut self, node: NodeId, index: u64, oracle: &str, message: String) {
        self.violate(node, oracle, "", message);
        if let Some(drawing) = &mut self.drawing {
            drawing.disputed.get_or_insert(index);
        }
    }

    /// Whether [`Self::stored`] has an effect.
    pub fn wants_stored(&self) -> bool {
        self.oracles.durability.is_some()
    }

    pub fn stored(&mut self, node: NodeId, first: u64, entries: Vec<String>) {
        self.oracles
            .durability
            .iter_mut()
            .for_each(|durability| durability.store(node, first, entries.clone()));
        self.check_durability(node, first.., "was decided and has now been replaced or removed");
    }

    pub fn stored_snapshot(&mut self, node: NodeId, last: u64) {
        self.oracles.durability.iter_mut().for_each(|durability| durability.store_snapshot(node, last));
    }

    fn check_durability(&mut self, node: NodeId, indexes: impl RangeBounds<u64>, how: &str) {
        let Some(durability) = &self.oracles.durability else { return };
        let Some((index, holders)) = durability.shortfall(&self.oracles.log, indexes) else { return };
        let holders: Vec<&str> = holders.iter().map(|holder| self.name(*holder)).collect();
        let holders =
            if holders.is_empty() { "no node".to_owned() } else { format!("only {}", holders.join(", ")) };
        let (entry, name, copies) = (&self.oracles.log[&index].1, self.name(node), durability.copies);
        let message = format!(
            "{entry} at index {index} {how} on {name}, but it is durable on {holders}, and needs {copies} copies"
        );
        self.violate_at(node, index, "durability", message);
    }

    /// Counts a message against the limit of its sender.
    pub fn count_message(&mut self, id: NodeId, describe: impl FnOnce() -> String) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let second = self.now / SECOND;
        node.sent = (second, if node.sent.0 == second { node.sent.1 + 1 } else { 1 });
        if node.sent.1 > self.oracles.messages_per_second_max {
            let message = format!(
                "{} sent more than {} messages in one second; the last one was {}",
                node.name,
                self.oracles.messages_per_second_max,
                describe()
            );
            self.violate(id, "message_storm", "", message);
        }
    }

    pub fn check_convergence(&mut self) {
        let available = self.nodes.iter().filter(|(id, _)| !self.unavailable.contains(id));
        let states: Vec<_> = available.filter_map(|(id, node)| Some((*id, node.state.as_ref()?))).collect();
        let Some((first, expected)) = states.first().copied() else {
            let message =
                "no node has reported a state; call `state`, or remove `converges_within`".to_owned();
            return self.violate(WORLD, "convergence", "no state", message);
        };
        if let Some((other, found)) = states.into_iter().find(|(_, state)| *state != expected) {
            let message = format!(
                "{} has the state {found}, but {} has {expected}",
                self.name(other),
                self.name(first)
            );
            self.violate(other, "convergence", "", message);
        }
    }
}
