//! Script steps that act on nodes and links, and assertions about leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft::types::{NodeId, Term};

use super::super::phases::is_led;
use super::{Held, Script, until};
use crate::observer::NodeView;
use crate::scenario::{Action, Direction, Shape, Target, Who};
use crate::schedule::FaultEvent;

/// The name of the fault that makes a split.
pub(super) const SPLIT: &str = "script split";
/// The names of the faults that make a network unreliable.
const LOSS: &str = "script loss";
const DELAY: &str = "script delay";
const REORDER: &str = "script reorder";

/// An unreliable network loses this share of all messages …
const LOSS_RATE: f64 = 0.1;
/// … and delays half of them by half to three times this.
const DELAY_MS: u64 = 13;
/// Long reordering lets this share of all messages be overtaken. The suite that this comes from delays two thirds of all
/// replies; an election there takes one round trip, here two (pre-vote), so a fifth of all messages leaves as many
/// elections a chance: (0.9 * 0.8)^4 is 0.27 = 0.9 * 0.9 / 3.
const REORDER_RATE: f64 = 0.2;
/// Overtaken messages arrive later by half to three times this.
const REORDER_MS: u64 = 700;

impl Script {
    pub(super) fn each(&mut self, whom: &[Who], mut what: impl FnMut(&mut Self, NodeId)) -> Held {
        for node in self.names.resolve(whom)? {
            what(self, node);
        }
        Ok(())
    }

    fn fault(&self, id: &str, action: Action, target: Target) {
        let at_ms = u64::try_from(self.world.time.elapsed().as_millis()).unwrap_or(u64::MAX);
        let fault = FaultEvent {
            id: id.to_owned(),
            at_ms,
            after: None,
            delay_after_ms: 0,
            action,
            target,
            direction: Direction::Both,
            duration_ms: None,
        };
        self.world.begin(&fault, None);
    }

    /// Cuts a node off from all others.
    pub(super) fn cut(&mut self, node: NodeId) {
        if self.cut.insert(node) {
            let cut = Action::NetPartition { shape: Shape::Symmetric, clients: false };
            self.fault(&format!("script cut {node}"), cut, Target::Nodes(vec![node.0]));
        }
    }

    pub(super) fn rejoin(&mut self, node: NodeId) {
        if self.cut.remove(&node) {
            self.world.end(&format!("script cut {node}"));
        }
    }

    /// Cuts `left` off from the others, and ends the last split.
    pub(super) fn split(&mut self, left: &[NodeId]) {
        self.world.end(SPLIT);
        if !left.is_empty() && left.len() < self.world.node_ids().len() {
            let cut = Action::NetPartition { shape: Shape::Symmetric, clients: false };
            self.fault(SPLIT, cut, Target::Nodes(left.iter().map(|node| node.0).collect()));
        }
    }

    /// Ends a node: its process is killed, or the machine loses power.
    pub(super) fn crash(&mut self, node: NodeId) {
        let action = if self.names.draw().chance(0.5) { Action::NodeCrash } else { Action::NodeKill };
        if self.world.is_up(node) {
            self.fault(&format!("script crash {node}"), action, Target::Nodes(vec![node.0]));
        }
    }

    pub(super) fn start(&mut self, node: NodeId) {
        self.world.start(node);
    }

    pub(super) fn unreliable(&self) {
        self.fault(LOSS, Action::NetLoss { rate: LOSS_RATE }, Target::All);
        self.fault(DELAY, Action::NetDelay { delay_ms: DELAY_MS }, Target::All);
    }

    /// Ends the delay first: a link has one setting for additional time, so that of overtaken messages replaces that of
    /// delayed ones.
    pub(super) fn long_reordering(&self) {
        self.world.end(DELAY);
        let reorder = Action::NetReorder { rate: REORDER_RATE, delay_ms: REORDER_MS };
        self.fault(REORDER, reorder, Target::All);
    }

    pub(super) fn reliable(&self) {
        [LOSS, DELAY, REORDER].iter().for_each(|fault| self.world.end(fault));
    }

    /// The nodes that run.
    pub(super) fn running(&self) -> Vec<NodeId> {
        self.world.node_ids().into_iter().filter(|node| self.world.is_up(*node)).collect()
    }

    /// The nodes that run and are not cut off.
    pub(super) fn connected(&self) -> BTreeMap<NodeId, NodeView> {
        let mut views = self.world.watcher.views();
        views.retain(|node, view| view.is_up && !self.cut.contains(node));
        views
    }

    /// The connected leader of the latest term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let connected = self.connected();
        let leaders = connected.iter().filter(|(_, view)| view.is_leader);
        leaders.max_by_key(|(_, view)| view.term).map(|(node, _)| *node)
    }

    pub(super) async fn one_leader(&mut self, name: Option<&str>, within_ms: u64) -> Held {
        let mut leaders: BTreeMap<Term, Vec<NodeId>> = BTreeMap::new();
        until(Duration::from_millis(within_ms), || {
            leaders.clear();
            for (node, view) in self.connected().iter().filter(|(_, view)| view.is_leader) {
                leaders.entry(view.term).or_default().push(*node);
            }
            !leaders.is_empty()
        })
        .await;
        if let Some((term, several)) = leaders.iter().find(|(_, leaders)| leaders.len() > 1) {
            return Err(format!("term {term} has {} leaders", several.len()));
        }
        let Some((_, latest)) = leaders.last_key_value() else {
            return Err(format!("no connected node leads within {within_ms} ms"));
        };
        if let Some(name) = name {
            self.names.give(name, latest[0]);
        }
        Ok(())
    }

    pub(super) async fn followed(&self, within_ms: u64) -> Held {
        let is_followed = || {
            let connected: Vec<NodeId> = self.connected().into_keys().collect();
            is_led(&self.world.watcher, &connected)
        };
        match until(Duration::from_millis(within_ms), is_followed).await {
            true => Ok(()),
            false => Err(format!("not every connected node follows one leader within {within_ms} ms")),
        }
    }

    pub(super) fn no_leader(&self) -> Held {
        let views = self.world.watcher.views();
        match views.iter().find(|(_, view)| view.is_up && view.is_leader) {
            Some((node, view)) => Err(format!("{node} believes to lead term {}", view.term)),
            None => Ok(()),
        }
    }

    pub(super) fn same_term(&mut self, unchanged: bool) -> Held {
        let terms: BTreeMap<NodeId, Term> =
            self.connected().iter().map(|(node, view)| (*node, view.term)).collect();
        let first = terms.values().next().copied().unwrap_or_default();
        if let Some((node, term)) = terms.iter().find(|(_, term)| **term != first) {
            return Err(format!("{node} is in term {term}, another node in term {first}"));
        }
        if first == Term(0) {
            return Err("no node has a term yet".to_owned());
        }
        match self.term.replace(first) {
            Some(before) if unchanged && before != first => {
                Err(format!("the term went from {before} to {first} although nothing was wrong"))
            }
            _ => Ok(()),
        }
    }
}
