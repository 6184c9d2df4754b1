//! Places the operations of the client history on the timeline, in their clients' lanes.
//!
//! Many operations look alike, so they are not matched by content. Instead, the recorder maps each history
//! process to its client and uses the simulation's clock, and the checker preserves line order.

use std::collections::BTreeMap;

use eraft_checker::{Format, Interval, Role, read_history};
pub use eraft_testbed_core::timeline::Asked;

use eraft_sim_plan::scenario::places;
use eraft_sim_plan::scene::Scene;

use crate::failed_write::FailedWrite;
use crate::recorded::Line;

/// Steps of the search for the order of one key's operations, at most. If it finds none, they are shown without an order.
const ORDER_STEPS_MAX: u64 = 5_000_000;

/// The operations of `history`, which the run of `scene` left, in its order.
pub(super) fn of(scene: &mut Scene, history: &[u8]) -> Vec<Asked> {
    let mut operations: Vec<Asked> = Vec::new();
    let mut open: BTreeMap<u64, usize> = BTreeMap::new();
    let (intervals, failed) = findings(history);
    let mut culprit = None;
    for (number, line) in (1..).zip(history.split(|byte| *byte == b'\n')) {
        let Ok(line) = serde_json::from_slice::<Line>(line) else { continue };
        let Some(process) = line.process else { continue };
        let at = line.time.map(|time_ns| scene.moment(time_ns));
        if line.kind == "invoke" {
            let client = usize::try_from(process).ok().and_then(|process| scene.clients.get(process));
            let name = client.map_or_else(|| format!("process {process}"), |it| places::client_name(*it));
            open.insert(process, operations.len());
            if failed.as_ref().is_some_and(|write| write.lines.0 == number) {
                culprit = Some(operations.len());
            }
            let text = format!("{} {}", line.f, line.key);
            let (lane, begin) = (scene.lane(&name), at.unwrap_or_default());
            operations.push(Asked { lane, begin, text, is_judged: true, ..Asked::default() });
        } else if let Some(operation) = open.remove(&process).map(|number| &mut operations[number]) {
            operation.end = at.or_else(|| scene.death(operation.lane, operation.begin));
            if line.kind == "fail" {
                operation.is_judged = false;
                operation.text += &format!(" -> refused: {}", line.error);
            }
        }
    }
    // The checker leaves out refused operations.
    let judged = operations.iter_mut().filter(|operation| operation.is_judged);
    for (operation, interval) in judged.zip(intervals) {
        let Interval { text, partition, role, .. } = interval;
        // The order ends at the answer of the unplaceable operation. It may hold that operation with another answer, so its
        // place there is not shown.
        let is_placed = role != Some(Role::Unplaceable);
        let (place, state) = (interval.place.filter(|_| is_placed), interval.state.filter(|_| is_placed));
        *operation = Asked { text, partition, place, state, role, ..operation.clone() };
    }
    if let Some((place, write)) = culprit.zip(failed) {
        let read = operations.iter().find(|operation| operation.role == Some(Role::Unplaceable));
        let partition = read.map(|read| read.partition.clone()).unwrap_or_default();
        let text = format!("{} (failed, but its value was read)", write.text);
        operations[place] =
            Asked { text, partition, role: Some(Role::Conflict), ..operations[place].clone() };
    }
    operations.retain(|operation| operation.begin <= scene.end);
    operations
}

/// What the checker knows of the operations, and the failed write that explains a violation.
fn findings(history: &[u8]) -> (Vec<Interval>, Option<FailedWrite>) {
    let options = eraft_checker::Options { steps_max: ORDER_STEPS_MAX, confirm: false, ..Default::default() };
    match read_history(history, Format::Jsonl, None) {
        Ok(parsed) => {
            let report = parsed.check(&options);
            (parsed.intervals(&report, &options), FailedWrite::find(history, &report))
        }
        // A run that was over before its clients did anything has no history to speak of.
        Err(_) => (Vec::new(), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_conflicts_with_the_read_of_its_value() {
        let mut scene = Scene::new(["n1", "c1", "c2"].map(str::to_owned));
        (scene.clients, scene.end) = (vec![1, 2], 9);
        let lines = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"append","key":"k1","value":"b,","time":3000}"#,
            r#"{"process":0,"type":"fail","f":"append","error":"no leader","time":4000}"#,
            r#"{"process":1,"type":"invoke","f":"get","key":"k1","time":5000}"#,
            r#"{"process":1,"type":"ok","f":"get","value":"b,","time":6000}"#,
        ];
        let operations = of(&mut scene, lines.join("\n").as_bytes());
        let (write, read) = (&operations[0], &operations[1]);
        assert_eq!((write.role, read.role), (Some(Role::Conflict), Some(Role::Unplaceable)));
        assert_eq!(write.text, r#"append "k1" "b," -> refused: no leader (failed, but its value was read)"#);
        assert_eq!(write.partition, read.partition);
    }

    #[test]
    fn operations_that_look_alike_are_those_of_their_clients() {
        let lines = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":5001000}"#,
            r#"{"process":0,"type":"fail","f":"get","error":"no leader","time":5002000}"#,
            r#"{"process":1,"type":"invoke","f":"get","key":"a","time":5002000}"#,
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":5002000}"#,
            r#"{"process":1,"type":"ok","f":"get","value":"never written","time":5004000}"#,
            r#"{"process":0,"type":"ok","f":"get","value":null,"time":5005000}"#,
            r#"{"process":2,"type":"invoke","f":"get","key":"a","time":5006000}"#,
            r#"{"process":2,"type":"info","f":"get","error":"its client went away"}"#,
        ];
        let mut scene = Scene::new(["n1", "c1", "c2"].map(str::to_owned));
        (scene.epoch_ns, scene.clients, scene.end) = (5_000_000, vec![1, 2, 2], 9);
        scene.begin(8, &["c2"], "down", "c2 down", "process exits");
        let operations = of(&mut scene, lines.join("\n").as_bytes());
        let found: Vec<_> = operations.iter().map(|it| (it.lane, it.begin, it.end, it.role)).collect();
        let (first, second) = ((1, 1, Some(2), None), (2, 2, Some(4), Some(Role::Unplaceable)));
        assert_eq!(found, [first, second, (1, 2, Some(5), None), (2, 6, Some(8), None)]);
        assert_eq!(operations[0].text, r#"get "a" -> refused: no leader"#);
        assert!(!operations[0].is_judged && operations[1].is_judged);
    }
}
