//! Relates a violation to the nodes of a simulated cluster.

use std::collections::BTreeMap;

use eraft_base::types::{GroupId, NodeId};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scene::Scene;
use eraft_sim_pure::diagnosis::{Diagnosis, Mention};
use eraft_sim_pure::oracles::Violation;

use super::NodeView;

/// Names `node`, whose event has revealed the violation, if the oracle has named no node. The oracles of shards and keys know
/// only groups.
pub(super) fn detected_on(mut violation: Violation, node: NodeId) -> Violation {
    if violation.diagnosis.nodes.is_empty() {
        let name = node.mention(&mut violation.diagnosis);
        violation.message.insert_str(0, &format!("on {name}, "));
    }
    violation
}

/// Names a controller, so that the violation has a lane. Which of them has answered the operator is not known.
pub(super) fn answered_by_controllers(
    mut violation: Violation,
    views: &BTreeMap<NodeId, NodeView>,
) -> Violation {
    let name = leading_controller(views).mention(&mut violation.diagnosis);
    violation.message.insert_str(0, &format!("in the group of {name}, "));
    violation
}

/// The controller that leads the latest term. It is the first one during an election.
fn leading_controller(views: &BTreeMap<NodeId, NodeView>) -> NodeId {
    let leaders = views.iter().filter(|(node, view)| Place::of(**node) == Place::Ctrlers && view.is_leader);
    leaders.max_by_key(|(_, view)| view.term).map_or(Place::Ctrlers.node(1), |(node, _)| *node)
}

/// Writes nodes as `s1` and `g100n1`. The product's own texts and the pure oracles know only their IDs.
pub(super) fn with_node_names(mut violation: Violation) -> Violation {
    let Diagnosis { nodes, expected, actual, generated_inputs, evidence, .. } = &mut *violation.diagnosis;
    let texts = nodes.iter_mut().chain(expected).chain(actual).chain(generated_inputs).chain(evidence);
    texts.for_each(|text| *text = places::renamed(text));
    violation.message = places::renamed(&violation.message);
    violation
}

/// The lane on which a violation is drawn: its first node or client, or else a node of its first group. One that concerns no
/// party gets a lane of its own, so that no node seems to be at fault.
pub(super) fn lane_of(diagnosis: &Diagnosis, scene: &Scene) -> String {
    let has_lane = |name: &&str| scene.lanes.iter().any(|lane| lane == *name);
    let of_group =
        || diagnosis.groups.first().map(|group| places::name(Place::Group(GroupId(*group)).node(1)));
    let party = diagnosis.parties().find(has_lane).or(diagnosis.parties().next()).map(str::to_owned);
    party.or_else(of_group).unwrap_or_else(|| "world".to_owned())
}

#[cfg(test)]
mod tests {
    use eraft_sim_pure::statement;

    use super::*;

    fn lane(violation: &Violation) -> String {
        lane_of(&violation.diagnosis, &Scene::new(["s1", "g100n1", "g101n1", "g101n2"].map(str::to_owned)))
    }

    /// Regression: a write that was lost between two groups was drawn on a controller.
    #[test]
    fn violation_of_a_group_names_the_node_that_revealed_it_and_is_drawn_there() {
        let violation =
            Violation::new("shard.no_loss", statement!("{group} lacks a key", group = GroupId(101)));
        assert_eq!(lane(&violation), "g101n1");
        let located = with_node_names(detected_on(violation, NodeId(1012)));
        assert_eq!(located.message, "on g101n2, g101 lacks a key");
        assert_eq!(lane(&located), "g101n2");
    }

    #[test]
    fn violation_of_an_operator_without_events_gets_its_lane() {
        let operator = eraft_sim_pure::diagnosis::Client("o98");
        assert_eq!(
            lane(&Violation::new("version.rises", statement!("{operator} restores", operator))),
            "o98"
        );
    }

    #[test]
    fn violation_without_a_party_is_not_drawn_on_a_node() {
        assert_eq!(lane(&Violation::new("sim.no_lost_wakeup", "every task is blocked")), "world");
    }

    #[test]
    fn leading_controller_ignores_deposed_leaders_and_other_groups() {
        let leader =
            |term| NodeView { is_leader: true, term: eraft_base::types::Term(term), ..NodeView::default() };
        let views = [(501, 1), (502, 2), (1001, 3)].map(|(node, term)| (NodeId(node), leader(term)));
        assert_eq!(leading_controller(&views.into()), NodeId(502));
    }
}
