//! Common operator errors: a node is started with the wrong node list or without its disk, or its machine is reassigned
//! to another group with the same name.
//!
//! A member uses its stored membership and ignores the list. An uninitialized node depends on the list, so it is always
//! given the correct one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::random::Draw;
use eraft_node::observe::{Both, Event, Observer};
use eraft_node::replica::Identity;
use eraft_node::replica::link::{Channel, Frames, Hook, Link, Party, Route};
use eraft_raft::Input;
use eraft_sim_oracles::observer::Watcher;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::statement;
use eraft_storage::BoxFuture;
use futures_util::StreamExt as _;

use super::outsiders::{Outsider, OutsiderNet, OutsiderObserver};
use super::recovery::RECOVERED_NAME;
use super::{End, World};
use crate::disk::DirectoryCopy;
use crate::net::SimNet;

/// The share of restarts with a list of nodes that lacks a member.
const SHORT_LIST_SHARE: f64 = 0.1;
/// The numbers of a group's nodes are at most this.
const NUMBER_MAX: u64 = 9;
/// No node has this number, so nothing listens at its address.
const NOBODY: NodeId = NodeId(99);
/// The oracle for a node in another group: a non-voter must not influence that group's decisions.
const ORACLE: &str = "raft.quorum";

/// What is wrong with the way in which a node is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Its list of nodes is not its group's. The next start is right again.
    OtherList,
    /// Its disk is not mounted, so it finds an empty directory.
    NoMount,
    /// It is the only member of another group that has the same name, while its own group still lists it.
    OtherGroup,
    /// It is the only member of a group of another cluster (`other_cluster.rs`), which may have been recovered.
    OtherCluster { is_recovered: bool },
}

/// The last times at which nodes could answer from a foreign or a lost history.
#[derive(Default)]
pub(super) struct OtherHistory {
    /// The last forced recovery or loss of disks.
    lost_at: Option<Duration>,
    nodes: BTreeMap<NodeId, Duration>,
}

impl World {
    pub(crate) fn mistake_of(&self, id: NodeId) -> Option<Mistake> {
        self.nodes.lock().get(&id).and_then(|node| node.mistake)
    }

    pub(crate) fn set_mistake(&self, id: NodeId, mistake: Option<Mistake>) {
        if self.is_astray(id) {
            self.other_history.lock().nodes.insert(id, self.time.elapsed());
        }
        if let Some(node) = self.nodes.lock().get_mut(&id) {
            node.mistake = mistake;
            node.has_missed_its_disk |= mistake == Some(Mistake::NoMount);
        }
        self.watcher
            .set_foreign(id, matches!(mistake, Some(Mistake::OtherGroup | Mistake::OtherCluster { .. })));
    }

    /// Whether the node runs on another directory than its own.
    pub fn is_astray(&self, id: NodeId) -> bool {
        matches!(
            self.mistake_of(id),
            Some(Mistake::NoMount | Mistake::OtherGroup | Mistake::OtherCluster { .. })
        )
    }

    /// Notes that some group is recovered or loses its disks.
    pub fn note_other_history(&self) {
        self.other_history.lock().lost_at = Some(self.time.elapsed());
    }

    /// Notes that the group at `place` is recovered or loses its disks.
    pub fn note_lost_history(&self, place: Place) {
        self.note_other_history();
        let nodes = self.nodes_of(place).into_iter().map(|id| (id, self.time.elapsed()));
        self.other_history.lock().nodes.extend(nodes);
    }

    /// Whether a group has been recovered or has lost its disks since `begun`.
    pub fn has_lost_history(&self, begun: Duration) -> bool {
        self.other_history.lock().lost_at >= Some(begun)
    }

    /// Whether `id` may have answered from a foreign or a lost history since `begun`.
    pub fn ran_other_history(&self, id: NodeId, begun: Duration) -> bool {
        self.is_astray(id) || self.other_history.lock().nodes.get(&id) >= Some(&begun)
    }

    /// Like [`Self::ran_other_history`], for any node.
    pub fn had_other_history(&self, begun: Duration) -> bool {
        self.has_lost_history(begun)
            || self.node_ids().into_iter().any(|id| self.ran_other_history(id, begun))
    }

    /// Gives the stopped node `id` the `copy` of a disk from before its group lost all disks, until [`Self::correct`]. The copy has
    /// the ID of the lost group, so the node is as foreign to the new group as a member of another cluster.
    pub fn mount_disk_of_lost_group(&self, id: NodeId, copy: DirectoryCopy) {
        self.disk.unmount(id);
        self.disk.restore(id, copy);
        self.set_mistake(id, Some(Mistake::OtherCluster { is_recovered: false }));
    }

    /// Whether `id` has started without its disk, and a leader has then proposed the empty directory in its place.
    pub fn may_have_retired_disk(&self, id: NodeId) -> bool {
        let has_missed_its_disk = self.nodes.lock().get(&id).is_some_and(|node| node.has_missed_its_disk);
        Exemption::RetiredDisk.applies(has_missed_its_disk && self.watcher.was_replaced(id))
    }

    /// Restarts the running members among `hit` with `mistake`. Returns the nodes that were restarted.
    pub fn mislead(&self, mistake: Mistake, hit: &[Party]) -> Vec<NodeId> {
        places::nodes(hit).filter(|id| self.start_wrongly(*id, mistake)).collect()
    }

    fn start_wrongly(&self, id: NodeId, mistake: Mistake) -> bool {
        let is_possible = self.is_member(id)
            && self.mistake_of(id).is_none()
            && !self.is_recovered(Place::of(id))
            && (mistake != Mistake::NoMount || self.may_miss_its_disk(id))
            && (!matches!(mistake, Mistake::OtherCluster { .. }) || self.may_serve_other_cluster(id));
        if !is_possible || !self.stop(id, End::Process, None) {
            return false;
        }
        if mistake != Mistake::OtherList {
            self.disk.unmount(id);
        }
        if mistake == Mistake::NoMount {
            self.watcher.disk_is_new(id);
            self.rotten.lock().insert(id);
        }
        self.set_mistake(id, Some(mistake));
        self.start(id)
    }

    /// Whether the group can tolerate `id` starting on an empty directory. Until all other nodes have joined, the
    /// bootstrap node's disk may hold the only record of the group.
    fn may_miss_its_disk(&self, id: NodeId) -> bool {
        self.may_lose_data(id) && self.nodes_of(Place::of(id)).into_iter().all(|node| self.is_member(node))
    }

    /// Has an operator notice that `id` runs on another directory than its own, and put that right.
    pub fn correct(&self, id: NodeId) {
        if !self.is_astray(id) {
            return;
        }
        let runs = self.stop(id, End::Process, None);
        self.disk.mount(id);
        if self.mistake_of(id) == Some(Mistake::NoMount) {
            self.watcher.disk_is_new(id);
            // The state there may have been damaged, and given up, before the disk was missing.
            self.watcher.state_is_bad(id);
        }
        self.set_mistake(id, None);
        if runs {
            self.start(id);
        }
    }

    /// Has the operators of other groups start their nodes among `hit` again after a while, with lists that are longer than
    /// these groups.
    pub fn enlarge(self: &Arc<Self>, hit: Vec<Party>, after: Duration) {
        let world = self.clone();
        self.spawn(async move {
            madsim::time::sleep(after).await;
            for id in places::nodes(&hit).filter(|id| world.mistake_of(*id) == Some(Mistake::OtherGroup)) {
                if world.stop(id, End::Process, None) {
                    world.start(id);
                }
            }
        });
    }

    /// Gives a starting node its list of nodes, with the mistakes of its operator.
    pub(crate) fn give_list(&self, identity: &mut Identity, incarnation: u64) {
        let id = identity.id;
        let mistake = self.mistake_of(id);
        if self.is_survivor(id) || mistake == Some(Mistake::OtherCluster { is_recovered: true }) {
            RECOVERED_NAME.clone_into(&mut identity.cluster_id);
            return identity.nodes.retain(|node, _| *node == id);
        }
        match mistake {
            None => self.shorten_list(identity, incarnation),
            Some(Mistake::OtherList) => {
                self.set_mistake(id, None);
                self.confuse_list(identity, incarnation);
            }
            // It founds its group alone, and has the whole list later on.
            Some(Mistake::OtherGroup) if !self.is_member(id) => identity.nodes.retain(|node, _| *node == id),
            Some(Mistake::OtherCluster { .. }) => identity.nodes.retain(|node, _| *node == id),
            Some(Mistake::NoMount | Mistake::OtherGroup) => {}
        }
    }

    /// Lets a node of another group advertise its machine under another address, and returns the one to listen on. At the recorded address,
    /// a new node would rightly take itself for the member on an empty disk, and join the group or be fenced by it.
    pub(crate) fn give_address(&self, identity: &mut Identity) -> Option<SocketAddr> {
        let (Mistake::OtherGroup | Mistake::OtherCluster { .. }) = self.mistake_of(identity.id)? else {
            return None;
        };
        let advertised = identity.nodes.get_mut(&identity.id)?;
        let listen = *advertised;
        advertised.set_port(listen.port() + 1);
        Some(listen)
    }

    /// Sometimes shortens the list of a restarting member.
    fn shorten_list(&self, identity: &mut Identity, incarnation: u64) {
        let mut draw = self.draws.draw("list", identity.id.0, incarnation);
        if self.is_member(identity.id) && draw.chance(SHORT_LIST_SHARE) {
            let others = others(identity);
            if !others.is_empty() {
                identity.nodes.remove(&others[draw.below(others.len() as u64) as usize]);
                self.remark_list(identity);
            }
        }
    }

    /// Gives a member a list that is not its group's.
    fn confuse_list(&self, identity: &mut Identity, incarnation: u64) {
        let mut draw = self.draws.draw("other list", identity.id.0, incarnation);
        let known = self.node_ids().into_iter().chain([NOBODY]).map(places::address);
        let strange: Vec<SocketAddr> =
            known.filter(|address| !identity.nodes.values().any(|listed| listed == address)).collect();
        confuse(identity, &strange, &mut draw);
        self.remark_list(identity);
    }

    fn remark_list(&self, identity: &Identity) {
        let nodes = identity.nodes.iter().map(|(id, address)| format!("{}={address}", places::name(*id)));
        let list = nodes.collect::<Vec<_>>().join(",");
        self.watcher
            .remark(&places::name(identity.id), format_args!("starts with the wrong node list {list}"));
    }

    /// Returns the role of `id` if it is not part of the cluster's history.
    pub fn outsider(&self, id: NodeId) -> Option<Outsider> {
        let is_foreign = matches!(self.mistake_of(id), Some(Mistake::OtherCluster { .. }));
        is_foreign.then_some(Outsider::Foreign).or_else(|| self.superseded(id))
    }

    /// The way to the network for a starting node.
    pub(crate) fn link_of(self: &Arc<Self>, id: NodeId) -> Link {
        if let Some(outsider) = self.outsider(id) {
            return Link(Arc::new(OutsiderNet {
                net: self.net.clone(),
                world: Arc::downgrade(self),
                outsider,
            }));
        }
        if self.mistake_of(id) == Some(Mistake::OtherGroup) {
            return Link(Arc::new(WithoutClients(self.net.clone())));
        }
        self.net.link()
    }

    /// The observer for a starting node: the run's watcher, or `Apart` if the node is in another group.
    pub(crate) fn observer_of(self: &Arc<Self>, id: NodeId) -> Arc<dyn Observer> {
        if let Some(outsider) = self.outsider(id) {
            return Arc::new(OutsiderObserver { world: Arc::downgrade(self), outsider });
        }
        if self.mistake_of(id) == Some(Mistake::OtherGroup) {
            return Arc::new(Apart(self.watcher.clone()));
        }
        match self.supervisor() {
            Some(supervisor) => Arc::new(Both(self.watcher.clone(), supervisor.observer())),
            None => self.watcher.clone(),
        }
    }
}

/// The other nodes of a list.
fn others(identity: &Identity) -> Vec<NodeId> {
    identity.nodes.keys().copied().filter(|node| *node != identity.id).collect()
}

/// Puts a node too many into the list, or gives one of the others an address of `strange`, or puts two of them into the wrong
/// order. No command takes a list that has an address twice.
fn confuse(identity: &mut Identity, strange: &[SocketAddr], draw: &mut Draw) {
    let Some(stranger) = draw.pick(strange).copied() else { return };
    let place = Place::of(identity.id);
    let numbered = (1..=NUMBER_MAX).map(|number| place.node(number));
    let free = numbered.filter(|node| !identity.nodes.contains_key(node)).min();
    let mut others = others(identity);
    draw.shuffle(&mut others);
    match (draw.below(3), &others[..], free) {
        (0, [one, other, ..], _) => {
            let (first, second) = (identity.nodes[one], identity.nodes[other]);
            identity.nodes.extend([(*one, second), (*other, first)]);
        }
        (1, [one, ..], _) | (_, [one, ..], None) => identity.nodes.extend([(*one, stranger)]),
        (_, _, Some(node)) => identity.nodes.extend([(node, stranger)]),
        (_, [], None) => {}
    }
}

/// The network of a node in another group. That group has clients of its own, so the run's clients get nothing there: they
/// could not tell it from their own group.
struct WithoutClients(SimNet);

impl Hook for WithoutClients {
    fn connect(&self, route: Route) -> BoxFuture<Result<(), String>> {
        self.0.connect(route)
    }

    fn outbound(&self, route: Route, frames: Frames) -> Frames {
        self.0.outbound(route, frames)
    }

    fn inbound(&self, route: Route, frames: Frames) -> Frames {
        if route.channel == Channel::Client {
            let refused = Err("this node serves the clients of another group".to_owned());
            return futures_util::stream::iter([refused]).boxed();
        }
        self.0.inbound(route, frames)
    }

    fn gate(&self, node: NodeId) -> BoxFuture<()> {
        self.0.gate(node)
    }

    fn is_paused(&self, node: NodeId) -> bool {
        self.0.is_paused(node)
    }

    fn node_at(&self, address: SocketAddr, place: u64) -> NodeId {
        self.0.node_at(address, place)
    }
}

/// Observes a node in another group. What happens there is no part of the run, but the node is that group's only member, so
/// any message that reaches its core is a violation.
struct Apart(Arc<Watcher>);

impl Observer for Apart {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        if let Event::Stepped { input: Some(Input::Message { from, .. }), .. } = event
            && self.0.checks(ORACLE)
        {
            let message = statement!(
                "{node} accepts a Raft message from {from}, although it is the only member of a different \
                 group with the same name",
                node,
                from
            );
            self.0.report(Violation::new(ORACLE, message));
        }
    }

    fn wants_inputs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use eraft_env::random::Draws;
    use eraft_node::replica::Service;

    use super::*;

    #[test]
    fn a_wrong_list_has_every_mistake_sometimes_and_no_address_twice() {
        let strange = [places::address(NOBODY)];
        for size in [1, 2, 3, NUMBER_MAX] {
            let id = NodeId(size);
            let nodes: BTreeMap<NodeId, SocketAddr> =
                (1..=size).map(|number| (NodeId(number), places::address(NodeId(number)))).collect();
            let mut lengths = BTreeSet::new();
            for seed in 0..30 {
                let service = Service::Kv;
                let mut wrong = Identity { cluster_id: "c".to_owned(), service, id, nodes: nodes.clone() };
                confuse(&mut wrong, &strange, &mut Draws::new(seed, "test").draw("list", 0, 0));
                let addresses: BTreeSet<&SocketAddr> = wrong.nodes.values().collect();
                assert!(wrong.nodes != nodes && wrong.nodes[&id] == nodes[&id], "{:?}", wrong.nodes);
                assert_eq!(addresses.len(), wrong.nodes.len(), "{:?}", wrong.nodes);
                lengths.insert(wrong.nodes.len() as u64);
            }
            let expected = match size {
                1 => vec![2],
                NUMBER_MAX => vec![size],
                _ => vec![size, size + 1],
            };
            assert_eq!(lengths.into_iter().collect::<Vec<_>>(), expected);
        }
    }
}
