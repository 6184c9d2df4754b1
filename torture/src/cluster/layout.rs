//! The addresses of a cluster's nodes. Each node has a listen address and a separate advertised address,
//! which belongs to its proxy.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use eraft_base::types::NodeId;
use eraft_launcher::free_ports;
use eraft_sim_plan::scenario::Cluster;
use eraft_sim_plan::scenario::places::{self, Place};

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's cluster-wide ID, as in the simulator.
    pub id: NodeId,
    /// Its group.
    pub place: Place,
    /// The node's ID within its group, as used by `eraft`.
    pub number: u64,
    /// The listen address.
    pub listen: SocketAddr,
    /// The advertised address, served by the node's proxy.
    pub address: SocketAddr,
}

impl Node {
    /// Its name, as in scenarios.
    pub fn name(&self) -> String {
        places::name(self.id)
    }

    /// The node's data directory when it is started with `db` as `--db`.
    pub fn directory(&self, db: &Path) -> PathBuf {
        let node = format!("n{}", self.number);
        match self.place {
            Place::Alone => db.join(node),
            Place::Ctrlers => db.join("ctrler").join(node),
            Place::Group(group) => db.join(format!("g{group}")).join(node),
        }
    }
}

/// All nodes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    nodes: BTreeMap<NodeId, Node>,
    /// The machines that belong to no group at first.
    spares: Vec<NodeId>,
}

impl Layout {
    /// Allocates a listen port and an advertised port for each node of `cluster`. Also returns listeners
    /// bound to the advertised ports, for the proxies.
    pub fn new(cluster: &Cluster) -> io::Result<(Self, BTreeMap<NodeId, TcpListener>)> {
        let (mut nodes, mut listeners) = (BTreeMap::new(), BTreeMap::new());
        for (place, ids) in places::of(cluster) {
            for (number, id) in (1..).zip(ids) {
                let first = free_ports(2)?;
                let [listen, address] =
                    [first, first + 1].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
                let listener = TcpListener::bind(address)?;
                nodes.insert(id, Node { id, place, number, listen, address });
                listeners.insert(id, listener);
            }
        }
        let is_spare = |node: &&Node| node.place != Place::Ctrlers && node.number > cluster.nodes;
        let spares = nodes.values().filter(is_spare).map(|node| node.id).collect();
        Ok((Self { nodes, spares }, listeners))
    }

    /// Every node, by its id.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.nodes
    }

    /// The groups, each with its nodes.
    pub fn places(&self) -> BTreeMap<Place, Vec<NodeId>> {
        let mut places: BTreeMap<Place, Vec<NodeId>> = BTreeMap::new();
        self.nodes.values().for_each(|node| places.entry(node.place).or_default().push(node.id));
        places
    }

    /// The nodes of a group, including spares that may join it.
    pub fn of(&self, place: Place) -> Vec<NodeId> {
        self.nodes.values().filter(|node| node.place == place).map(|node| node.id).collect()
    }

    /// The initial members of a group.
    pub fn first_members(&self, place: Place) -> Vec<NodeId> {
        self.of(place).into_iter().filter(|id| !self.is_spare(*id)).collect()
    }

    /// Whether the node is a spare, which initially belongs to no group.
    pub fn is_spare(&self, id: NodeId) -> bool {
        self.spares.contains(&id)
    }

    /// The advertised addresses of a group's initial members, by their ID within the group.
    pub fn addresses(&self, place: Place) -> BTreeMap<NodeId, SocketAddr> {
        let members = self.first_members(place).into_iter().map(|id| &self.nodes[&id]);
        members.map(|node| (NodeId(node.number), node.address)).collect()
    }

    /// The advertised addresses of a group's initial members, as a comma-separated list for a command line.
    pub fn list(&self, place: Place) -> String {
        self.addresses(place).values().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// The node whose advertised address is `address`.
    pub fn at(&self, address: &str) -> Option<NodeId> {
        self.nodes.values().find(|node| node.address.to_string() == address).map(|node| node.id)
    }

    /// The node with the ID `number` within the given group.
    pub fn numbered(&self, place: Place, number: u64) -> Option<&Node> {
        self.nodes.values().find(|node| node.place == place && node.number == number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_two_addresses_on_loopback_and_a_directory_of_its_own() {
        let cluster = Cluster { ctrlers: 3, groups: 2, nodes: 3, ..Cluster::default() };
        let (layout, listeners) = Layout::new(&cluster).unwrap();
        assert_eq!((layout.nodes().len(), listeners.len()), (9, 9));
        let addresses = layout.nodes().values().flat_map(|node| [node.listen, node.address]);
        let addresses: std::collections::BTreeSet<SocketAddr> = addresses.collect();
        assert!(addresses.len() == 18 && addresses.iter().all(|address| address.ip().is_loopback()));
        let node = layout.numbered(Place::parse("g101").unwrap(), 2).unwrap();
        assert_eq!((node.name().as_str(), node.directory(Path::new("db"))), ("g101n2", "db/g101/n2".into()));
        assert_eq!(layout.list(Place::Ctrlers).split(',').count(), 3);
    }

    #[test]
    fn spare_machines_have_addresses_and_are_no_members() {
        let cluster = Cluster { nodes: 3, spares: 2, ..Cluster::default() };
        let (layout, _) = Layout::new(&cluster).unwrap();
        assert_eq!((layout.nodes().len(), layout.addresses(Place::Alone).len()), (5, 3));
        assert!(layout.is_spare(NodeId(4)) && !layout.is_spare(NodeId(3)));
        let cluster = Cluster { ctrlers: 3, groups: 2, nodes: 1, spares: 2, ..Cluster::default() };
        let (layout, _) = Layout::new(&cluster).unwrap();
        let group = Place::parse("g101").unwrap();
        assert_eq!((layout.of(group).len(), layout.addresses(group).len()), (3, 1));
        assert_eq!(layout.addresses(Place::Ctrlers).len(), 3);
    }
}
