//! Relates a violation to the nodes of a simulated cluster.

use eraft_base::types::{GroupId, NodeId};
use eraft_sim_pure::diagnosis::{Breach, Diagnosis, Mention};

use crate::scenario::places::{self, Place};
use crate::scene::Scene;

/// Names `node`, whose event has revealed the violation, if the oracle has named no node. The oracles of shards and keys know
/// only groups.
pub(super) fn detected_on(mut breach: Breach, node: NodeId) -> Breach {
    if breach.diagnosis.nodes.is_empty() {
        let name = node.mention(&mut breach.diagnosis);
        breach.violation.message.insert_str(0, &format!("on {name}, "));
    }
    breach
}

/// Writes nodes as `s1` and `g100n1`. The product's own texts and the pure oracles know only their IDs.
pub(super) fn with_node_names(mut breach: Breach) -> Breach {
    let Diagnosis { nodes, expected, actual, generated_inputs, evidence, .. } = &mut *breach.diagnosis;
    let texts = nodes.iter_mut().chain(expected).chain(actual).chain(generated_inputs).chain(evidence);
    for text in texts.chain([&mut breach.violation.message]) {
        *text = places::renamed(text);
    }
    breach
}

/// The lane on which a violation is drawn: its first node or client, or else a node of its first group. One that concerns no
/// party gets a lane of its own, so that no node seems to be at fault.
pub(super) fn lane_of(diagnosis: &Diagnosis, scene: &Scene) -> String {
    let has_lane = |name: &&str| scene.lanes.iter().any(|lane| lane == *name);
    let of_group =
        || diagnosis.groups.first().map(|group| places::name(Place::Group(GroupId(*group)).node(1)));
    let party = diagnosis.parties().find(has_lane).map(str::to_owned);
    party.or_else(of_group).unwrap_or_else(|| "world".to_owned())
}
