//! The Raft groups ("places") of a simulated cluster, and the IDs, names and addresses of their nodes.

use eraft_base::types::NodeId;
use eraft_env::link::Party;
#[doc(inline)]
pub use eraft_sim_pure::places::*;

use eraft_testbed_core::plural::count;

use super::Cluster;

/// Returns every group with its nodes. Groups other than the controllers include their spare machines.
pub fn of(cluster: &Cluster) -> Vec<(Place, Vec<NodeId>)> {
    let of_size = |place: Place, nodes: u64| (place, (1..=nodes).map(|number| place.node(number)).collect());
    let nodes = cluster.nodes + cluster.spares;
    if cluster.ctrlers == 0 {
        return vec![of_size(Place::Alone, nodes)];
    }
    let groups = (0..cluster.groups).map(|number| of_size(Place::Group(group(number)), nodes));
    std::iter::once(of_size(Place::Ctrlers, cluster.ctrlers)).chain(groups).collect()
}

/// Describes a cluster for messages.
pub fn described(cluster: &Cluster) -> String {
    let nodes = count(cluster.nodes, "node");
    let ctrlers = count(cluster.ctrlers, "controller");
    match (cluster.ctrlers, cluster.groups) {
        (0, _) => format!("a cluster of {nodes}"),
        (_, 0) => format!("a cluster of {ctrlers}"),
        (_, groups) => format!("a cluster of {ctrlers} and {} of {nodes}", count(groups, "group")),
    }
}

/// The name of a node or of a client.
pub fn party_name(party: Party) -> String {
    match party {
        Party::Node(id) => name(id),
        Party::Client(number) => client_name(number),
    }
}

/// The nodes among `parties`.
pub fn nodes(parties: &[Party]) -> impl Iterator<Item = NodeId> + '_ {
    parties.iter().filter_map(|party| match party {
        Party::Node(id) => Some(*id),
        Party::Client(_) => None,
    })
}
