//! The table `[node]`, in which single nodes get settings of their own, as in `node.n1.disk.latency_ms = 20`.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::types::NodeId;

use super::error::Invalid;
use super::file::NodeTable;
use super::model::{Fractions, Model};
use super::reader::Section;
use super::values::Latency;
use super::{Cluster, ClusterSettings, places};

/// The settings in which one node differs from the others.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct NodeSettings {
    /// Its shortest election timeout.
    pub election_timeout_ms: Option<u64>,
    /// Its longest election timeout.
    pub election_timeout_max_ms: Option<u64>,
    /// The time between its heartbeats while it leads.
    pub heartbeat_ms: Option<u64>,
    /// The latency and the jitter of its disk.
    pub disk: Fractions,
    /// The minimum one-way latency of its links.
    pub link_latency: Option<Duration>,
}

/// Explains `node = 5`, which is an easy mistake for `cluster.nodes`.
pub(super) fn check_is_table(root: &Section<'_>) -> Result<(), Invalid> {
    let misplaced = "expected a table of nodes, as in [node.n1.disk]; for their number, write cluster.nodes";
    root.get::<BTreeMap<String, serde::de::IgnoredAny>>("node")
        .map(drop)
        .map_err(|_| root.error("node", misplaced))
}

/// The settings in `[node]`. With `largest`, the nodes must exist in that cluster.
pub(super) fn settings(
    tables: &BTreeMap<String, NodeTable>,
    largest: Option<&Cluster>,
) -> Result<BTreeMap<NodeId, NodeSettings>, Invalid> {
    let known: Option<Vec<NodeId>> =
        largest.map(|cluster| places::of(cluster).into_iter().flat_map(|(_, nodes)| nodes).collect());
    let exists = |node: &NodeId| known.as_ref().is_none_or(|known| known.contains(node));
    let mut nodes = BTreeMap::new();
    for (name, NodeTable { cluster, disk, network }) in tables {
        let Some(node) = places::node_of(name).filter(|node| exists(node) && places::name(*node) == *name)
        else {
            let names: Vec<String> = known.iter().flatten().copied().map(places::name).collect();
            let message = format!("the scenario has no node `{name}`; its nodes are {}", names.join(", "));
            return Err(Invalid::at(&["node", name], message));
        };
        let settings = NodeSettings {
            election_timeout_ms: cluster.election_timeout_ms.map(|ms| ms.0),
            election_timeout_max_ms: cluster.election_timeout_max_ms.map(|ms| ms.0),
            heartbeat_ms: cluster.heartbeat_ms.map(|ms| ms.0),
            disk: Fractions {
                latency: disk.latency_ms.map(Latency::duration),
                jitter: disk.jitter_ms.map(Latency::duration),
            },
            link_latency: network.latency_ms.map(Latency::duration),
        };
        nodes.insert(node, settings);
    }
    Ok(nodes)
}

/// Checks that the timers of the nodes fit together in every run. Any node may lead, so each heartbeat must suit each timeout.
pub(super) fn check_timers(model: &Model, cluster: &ClusterSettings) -> Result<(), Invalid> {
    let all = || model.nodes.values();
    let longest_heartbeat =
        all().filter_map(|it| it.heartbeat_ms).fold(cluster.heartbeat_ms.high(), u64::max);
    let shortest_timeout =
        all().filter_map(|it| it.election_timeout_ms).fold(cluster.election_timeout_ms.low(), u64::min);
    for (node, own) in &model.nodes {
        let error = |key, message| Invalid::at(&["node", &places::name(*node), "cluster", key], message);
        if let Some(ms) = own.heartbeat_ms.filter(|ms| 2 * ms > shortest_timeout) {
            let message = format!(
                "{ms} ms is more than half of the shortest election timeout ({shortest_timeout} ms); lower it"
            );
            return Err(error("heartbeat_ms", message));
        }
        if let Some(ms) = own.election_timeout_ms.filter(|ms| *ms < 2 * longest_heartbeat) {
            let message = format!(
                "{ms} ms is less than twice the longest heartbeat_ms ({longest_heartbeat} ms); raise it, or lower the heartbeat"
            );
            return Err(error("election_timeout_ms", message));
        }
        let min = own.election_timeout_ms.unwrap_or(cluster.election_timeout_ms.high());
        if let Some(max) = own.election_timeout_max_ms.filter(|max| *max < min) {
            let message = format!("{max} ms is below the node's election_timeout_ms ({min} ms)");
            return Err(error("election_timeout_max_ms", message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Scenario;
    use super::*;

    #[test]
    fn node_with_its_own_shortest_timeout_does_not_inherit_the_longest() {
        let text = "cluster.election_timeout_max_ms = 400\nnode.n1.cluster.election_timeout_ms = 1000\n\
                    node.n2.cluster.election_timeout_max_ms = 310";
        let model = Model::of("s.toml", text).unwrap();
        let timeouts = [1, 2, 3].map(|id| model.election_timeout_ms_of(NodeId(id), &Cluster::default()));
        assert_eq!(timeouts, [(1_000, 2_000), (300, 310), (300, 400)]);
    }

    #[test]
    fn wrong_node_settings_are_rejected_with_their_key() {
        for (text, expected) in [
            (
                "node.n4.disk.latency_ms = 1",
                "node.n4: the scenario has no node `n4`; its nodes are n1, n2, n3",
            ),
            ("node.n01.disk.latency_ms = 1", "no node `n01`"),
            ("node.n1.latency_ms = 1", "known here: cluster, disk, network"),
            ("node.n1.disk.latency = 1", "did you mean `latency_ms`"),
            ("node.n1.disk.latency_ms = -1", "node.n1.disk.latency_ms: -1 is not within"),
            ("node.n1.cluster.heartbeat_ms = 151", "more than half"),
            ("node.n1.cluster.election_timeout_ms = 99", "less than twice"),
            ("node.n1.cluster.election_timeout_max_ms = 299", "is below"),
            ("node = 5", "write cluster.nodes"),
        ] {
            let error = Scenario::parse("s.toml", text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
