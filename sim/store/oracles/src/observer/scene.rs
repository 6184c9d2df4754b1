//! Builds the timeline data of a run from node, scenario and client events.

use eraft_sim_pure::timeline::events;
pub use eraft_sim_pure::timeline::events::event;

use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::scene::Scene;
use eraft_sim_pure::timeline::OPERATOR_ACTION;

fn is_operator(name: &str) -> bool {
    name.starts_with('o') && places::client_of(name).is_some()
}

/// An event of the scenario or of a client, as the trace has it.
pub fn note(scene: &mut Scene, at: u64, lane: &str, kind: &str, text: &str) {
    match (lane, kind) {
        ("world", "fault.end") => scene.finish(at, text, ""),
        ("world", "phase") => {
            if text == "liveness" {
                scene.finish_faults(at);
            }
            scene.begin(at, &[], "phase", "", text);
        }
        ("world", fault) => {
            let (name, hit) = text.split_once(" hits ").unwrap_or((text, ""));
            let is_party = |lane: &&str| places::node_of(lane).is_some() || places::client_of(lane).is_some();
            let lanes: Vec<&str> = hit.split('+').filter(is_party).collect();
            // An operator's change hits no node; it is shown in the operator's lane.
            if lanes.is_empty() {
                return;
            }
            if fault.starts_with("ops.") {
                scene.happened(at, lanes[0], OPERATOR_ACTION, &format!("{fault} starts"), 0, (0, 0));
            }
            scene.begin(at, &lanes, fault, name, &format!("{fault}: {}", lanes.join(", ")));
            if ActionKind::by_id(fault).is_some_and(|kind| !kind.stays_active()) {
                scene.finish(at, name, "");
            }
        }
        (node, "node.stays") if text != "dead" => {
            scene.begin(at, &[node], &format!("stays {text}"), "", &format!("stays {text} to the end"));
        }
        (node, "node.end" | "node.exit") => events::process_ended(scene, at, node, text == "power"),
        (node, "leader.suspected") => {
            scene.happened(
                at,
                node,
                "timeout",
                &format!("suspects that its leader {text} is down"),
                0,
                (0, 0),
            );
        }
        (party, "task.parked") => {
            scene.happened(at, party, "timeout", &format!("parks a task at {text}"), 0, (0, 0))
        }
        (party, "task.resumed") => {
            scene.happened(at, party, "timeout", &format!("resumes the task at {text}"), 0, (0, 0))
        }
        (node, "node.start") => events::process_started(scene, at, node),
        ("script", "client.invoke") => scene.happened(at, "script", "asked", text, 0, (0, 0)),
        // Clients' operations are drawn from their history. Operators have no history.
        (client, "client.invoke") if is_operator(client) => {
            scene.begin(at, &[client], "operation", &format!("{client} {text}"), text);
        }
        (client, "client.invoke") => {
            let lane = scene.lanes.iter().position(|lane| lane == client);
            scene.invocations.extend(lane.map(|lane| (lane, at)));
        }
        (client, "client.return") => {
            // `put k3 ok`: the operation is all but the last word.
            let (operation, result) = text.rsplit_once(' ').unwrap_or((text, ""));
            scene.finish(at, &format!("{client} {operation}"), result);
            if is_operator(client) && !operation.starts_with("query") {
                scene.happened(at, client, OPERATOR_ACTION, &format!("{operation}: {result}"), 0, (0, 0));
            }
        }
        (node, kind) => scene.happened(at, node, kind, text, 0, (0, 0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_last_until_they_end_or_all_do_and_some_do_not_last() {
        let mut scene = Scene::new(["n1", "n2", "c1", "o1"].map(str::to_owned));
        for (at, lane, kind, text) in [
            (1, "world", "net.slow", "net.slow 1 hits n1+c1"),
            (2, "world", "node.pause", "node.pause 1 hits n2"),
            (3, "world", "ops.transfer", "ops.transfer 1 hits n2"),
            (4, "world", "ops.join", "ops.join 1 hits join g103"),
            (5, "world", "fault.end", "net.slow 1"),
            (9, "world", "phase", "liveness"),
            (9, "n1", "node.stays", "cut"),
            (12, "c1", "client.invoke", "put k1"),
            (13, "o1", "client.invoke", "join g103"),
        ] {
            note(&mut scene, at, lane, kind, text);
        }
        let spans = scene.spans.iter().filter(|span| !span.lanes.is_empty());
        let found: Vec<_> = spans.map(|span| (scene.kinds.word(span.kind), span.begin, span.end)).collect();
        assert_eq!(
            found,
            [
                ("net.slow", 1, Some(5)),
                ("node.pause", 2, Some(9)),
                ("ops.transfer", 3, Some(3)),
                ("stays cut", 9, None),
                ("operation", 13, None),
            ]
        );
        assert_eq!(scene.lanes.iter().count(), 4, "a command does not get its own lane");
    }
}
