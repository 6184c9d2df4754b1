//! Exports a history's operations as time intervals, for embedding in other visualizations.

use serde::Serialize;

use super::order;
use crate::check::Options;
use crate::history::History;
use crate::model::Model;
use crate::report::{Report, Role};

/// An operation with the checker's findings about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Interval {
    /// The invoking logical process.
    pub process: u64,
    /// The partition that it belongs to.
    pub partition: String,
    /// The request and result, formatted for display.
    pub text: String,
    /// When it was invoked, on the history's clock.
    pub invoked_ns: Option<u64>,
    /// When it returned; `None` if it never did.
    pub returned_ns: Option<u64>,
    /// Its position in the linearization of its partition's longest linearizable prefix; `None` if it is not
    /// part of that order.
    pub place: Option<usize>,
    /// The state after it, in that order.
    pub state: Option<String>,
    /// Its role in the evidence for a violation.
    pub role: Option<Role>,
}

/// Returns the operations of `history` in order, with their linearization and their roles in `report`.
pub fn intervals<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    report: &Report,
    options: &Options,
) -> Vec<Interval> {
    let partitions = order::partitions(model, history, options);
    let mut intervals: Vec<Interval> = history
        .operations
        .iter()
        .map(|operation| Interval {
            process: operation.process,
            partition: String::new(),
            text: model.describe(&operation.op, operation.ret()),
            invoked_ns: operation.invoked.time_ns.get(),
            returned_ns: operation.returned().and_then(|returned| returned.time_ns.get()),
            place: None,
            state: None,
            role: None,
        })
        .collect();
    for partition in &partitions {
        for number in &partition.operations {
            intervals[*number].partition.clone_from(&partition.name);
        }
        for (place, (number, state)) in partition.order.iter().enumerate() {
            intervals[*number].place = Some(place);
            intervals[*number].state = Some(state.clone());
        }
    }
    for evidence in &report.core {
        if let Some(number) = evidence.find(&history.operations) {
            intervals[number].role = Some(evidence.role);
        }
    }
    intervals
}

#[cfg(test)]
mod tests {
    use crate::{Format, Options, Role, read_history};

    #[test]
    fn what_cannot_be_placed_is_named_and_the_rest_is_in_order() {
        let lines = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"put","key":"a","value":"1","time":10}"#,
            r#"{"process":0,"type":"ok","f":"put","time":20}"#,
            r#"{"process":1,"type":"invoke","f":"get","key":"a","time":30}"#,
            r#"{"process":1,"type":"ok","f":"get","value":null,"time":40}"#,
        ];
        let text = lines.join("\n");
        let history = read_history(text.as_bytes(), Format::Jsonl, None).unwrap();
        let options = Options::default();
        let intervals = history.intervals(&history.check(&options), &options);
        assert_eq!((intervals[0].invoked_ns, intervals[0].returned_ns), (Some(10), Some(20)));
        assert_eq!((intervals[0].place, intervals[1].place), (Some(0), None));
        assert_eq!(intervals[1].role, Some(Role::Unplaceable));
        assert!(intervals[1].text.starts_with("get"), "{}", intervals[1].text);
    }
}
