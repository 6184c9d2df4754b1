//! Script steps that act on nodes and links, and assertions about leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft::env::link::Party;
use eraft::proto::admin::Status;
use eraft::types::NodeId;
use eraft_sim::partition::Partition;
use eraft_sim::scenario::{Direction, Who, places};
use tokio::time::{Instant, sleep};

use super::{Held, LOOK_EVERY, PATIENCE_MIN, Script};
use crate::cluster::status;
use crate::net::{Effect, How};

/// The names of the faults that a script makes.
const SPLIT: &str = "script split";
const UNRELIABLE: &str = "script unreliable";
/// An unreliable network loses this share of all packets, and everything takes about so much longer.
const LOSS_RATE: f64 = 0.1;
const DELAY_MS: u64 = 13;

impl Script {
    pub(super) fn each(&mut self, whom: &[Who], mut what: impl FnMut(&mut Self, NodeId)) -> Held {
        for node in self.names.resolve(whom)? {
            what(self, node);
        }
        Ok(())
    }

    /// Cuts a node off from all others, not from clients.
    pub(super) fn cut(&mut self, node: NodeId) {
        if self.cut.insert(node) {
            self.part(&format!("script cut {node}"), &[node]);
        }
    }

    pub(super) fn rejoin(&mut self, node: NodeId) {
        if self.cut.remove(&node) {
            self.world.net.links.end(&format!("script cut {node}"));
        }
    }

    /// Cuts `left` off from the others, and ends the last split.
    pub(super) fn split(&mut self, left: &[NodeId]) {
        self.world.net.links.end(SPLIT);
        if !left.is_empty() {
            self.part(SPLIT, left);
        }
    }

    fn part(&self, name: &str, left: &[NodeId]) {
        let others = self.world.cluster.layout().nodes().keys().filter(|node| !left.contains(node));
        let right = others.copied().map(Party::Node).collect();
        let left = left.iter().copied().map(Party::Node).collect();
        self.world.net.links.begin(name, Effect::Cut(Partition::Symmetric { left, right }));
    }

    /// Ends a node: its process is killed, or the machine loses power.
    pub(super) fn crash(&mut self, node: NodeId) -> Held {
        let hit = [Party::Node(node)];
        match self.names.draw().chance(0.5) {
            true => self.world.lose_power(&hit, "script", None).map(drop),
            false => {
                self.world.cluster.kill(node, Some("script"));
                Ok(())
            }
        }
    }

    pub(super) fn start(&mut self, node: NodeId) -> Held {
        self.world.cluster.start(node).map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn unreliable(&self) {
        for how in [How::Lossy(LOSS_RATE), How::Late(DELAY_MS)] {
            let parties = self.world.cluster.layout().nodes().keys().copied().map(Party::Node).collect();
            self.world.net.links.begin(UNRELIABLE, Effect::Bad { parties, direction: Direction::Both, how });
        }
    }

    pub(super) fn reliable(&self) {
        self.world.net.links.end(UNRELIABLE);
    }

    /// The nodes that are running and not paused.
    fn running(&self) -> Vec<NodeId> {
        let cluster = &self.world.cluster;
        let runs = |id: &NodeId| cluster.is_up(*id) && !cluster.is_paused(*id);
        cluster.layout().nodes().keys().copied().filter(runs).collect()
    }

    /// Those of them that are not cut off.
    fn connected(&self) -> Vec<NodeId> {
        self.running().into_iter().filter(|node| !self.cut.contains(node)).collect()
    }

    /// What each connected node says of itself.
    async fn said(&self) -> Result<BTreeMap<NodeId, Status>, String> {
        status::of_each(self.world.cluster.layout(), || self.connected(), PATIENCE_MIN).await
    }

    pub(super) async fn one_leader(&mut self, name: Option<&str>, within: Duration) -> Held {
        let begun = Instant::now();
        loop {
            let connected = status::of_all(self.world.cluster.layout(), &self.connected()).await;
            if let Some(leader) = status::leader(&connected) {
                let is_second = |(node, status): (&NodeId, &Status)| {
                    *node != leader && status.role == "leader" && status.term == connected[&leader].term
                };
                if connected.iter().any(is_second) {
                    return Err(format!("term {} has several leaders", connected[&leader].term));
                }
                if let Some(name) = name {
                    self.names.give(name, leader);
                }
                return Ok(());
            }
            if begun.elapsed() > within {
                return Err(format!("no connected node leads within {} ms", within.as_millis()));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    pub(super) async fn followed(&self, within: Duration) -> Held {
        let begun = Instant::now();
        loop {
            let nodes = self.connected();
            if status::is_led(&status::of_all(self.world.cluster.layout(), &nodes).await, &nodes) {
                return Ok(());
            }
            if begun.elapsed() > within {
                let most = within.as_millis();
                return Err(format!("not every connected node follows one leader within {most} ms"));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    pub(super) async fn no_leader(&self) -> Held {
        let layout = self.world.cluster.layout();
        match status::leader(&status::of_each(layout, || self.running(), PATIENCE_MIN).await?) {
            Some(leader) => Err(format!("{} believes to lead", places::name(leader))),
            None => Ok(()),
        }
    }

    pub(super) async fn same_term(&mut self, unchanged: bool) -> Held {
        let terms: BTreeMap<NodeId, u64> =
            self.said().await?.into_iter().map(|(node, status)| (node, status.term)).collect();
        let first = terms.values().next().copied().unwrap_or_default();
        if terms.values().any(|term| *term != first) || first == 0 {
            return Err(format!("the terms are {terms:?}"));
        }
        match self.term.replace(first) {
            Some(before) if unchanged && before != first => {
                Err(format!("the term went from {before} to {first} although nothing was wrong"))
            }
            _ => Ok(()),
        }
    }

    /// Bounds a number in the status of each node that runs. It may take a moment until the node has tidied up.
    pub(super) async fn at_most(&self, what: &str, most: u64, number: fn(&Status) -> u64) -> Held {
        let begun = Instant::now();
        loop {
            let connected = self.said().await?;
            let over = connected.iter().find(|(_, status)| number(status) > most);
            let Some((node, status)) = over else { return Ok(()) };
            if begun.elapsed() > PATIENCE_MIN {
                let (name, found) = (places::name(*node), number(status));
                return Err(format!("{what} of {name}: {found}, and at most {most} are allowed"));
            }
            sleep(LOOK_EVERY).await;
        }
    }
}
