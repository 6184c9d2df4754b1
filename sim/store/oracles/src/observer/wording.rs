//! Describes clients, requests and replies in the messages of violations.
//!
//! The trace has its own descriptions, which must stay as they are because they enter the digest of a run.

use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_client::Outcome;
use eraft_client::history::{Operation as Call, OperationResult};
use eraft_node::replica::members::Change;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{done, reply};
use eraft_sim_pure::diagnosis::{Client, Key, Statement, Value};
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::reference::words;
use eraft_sim_pure::statement;

use super::NodeView;
use eraft_sim_plan::scenario::places::{self, Place};
pub use eraft_sim_pure::reference::words::{outcome as result, rejection};

/// A violation whose fingerprint is its oracle, for messages whose keys and values differ from seed to seed.
pub fn violation(oracle: &str, statement: Statement) -> Violation {
    let mut violation = Violation::new(oracle, statement).with_fingerprint(oracle);
    violation.message = violation.message.chars().take(super::calls::MESSAGE_CHARS_MAX).collect();
    violation
}

/// The client or operator with this number.
pub fn client(number: u64) -> Client<String> {
    Client(places::client_name(number))
}

/// `250 ms`.
pub fn ms(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

/// `g100`, `the controller group` or `the group`.
pub fn group(place: Place) -> Statement {
    match place {
        Place::Alone => "the group".into(),
        Place::Ctrlers => "the controller group".into(),
        Place::Group(group) => statement!("{group}", group),
    }
}

/// A sentence about the present state of `node`, as evidence for a liveness violation.
pub fn node_state(node: NodeId, view: &NodeView) -> String {
    let role = match view.leader {
        _ if !view.is_up => return format!("{node} is down, or has not joined its group."),
        _ if view.is_leader => "leads".to_owned(),
        Some(leader) => format!("follows {leader}"),
        None => "knows no leader".to_owned(),
    };
    let NodeView { term, last, applied, .. } = view;
    format!("{node} {role} in term {term}; its log ends at entry {last}, and it has applied entry {applied}.")
}

/// `promote n4 and remove n1`.
pub fn membership_change(change: &Change) -> String {
    let added = change.add.iter().map(|address| format!("add a learner at {address}"));
    let promoted = change.promote.iter().map(|node| format!("promote {} to a voter", places::name(*node)));
    let removed = change.remove.iter().map(|node| format!("remove {}", places::name(*node)));
    let emptied =
        change.disk_gone.iter().map(|node| format!("declare the disk of {} lost", places::name(*node)));
    let parts: Vec<String> = added.chain(promoted).chain(removed).chain(emptied).collect();
    if parts.is_empty() { "change nothing".to_owned() } else { parts.join(" and ") }
}

/// `the get of "k1"`.
pub fn call(call: &Call) -> Statement {
    let name = if let Call::Cas { .. } = call { "compare-and-set" } else { call.name() };
    statement!("the {name} of {key}", key = Key(call.key()))
}

/// How a call has ended, as the predicate of a sentence.
pub fn outcome(outcome: &Outcome<OperationResult>) -> Statement {
    match outcome {
        Outcome::Ok(OperationResult::Value(value)) => {
            statement!("returned {value}", value = Value(value.as_ref()))
        }
        Outcome::Ok(_) => "succeeded".into(),
        Outcome::Refused(refused) => format!("was rejected: {}", refused.detail).into(),
        Outcome::Unknown(detail) => format!("has an unknown outcome: {detail}").into(),
    }
}

/// ``the write `put "k1" = "v"` ``.
pub fn mutation(operation: &Operation) -> Statement {
    statement!("the write `{what}`", what = words::mutation(operation))
}

/// A node's reply in the session protocol.
pub fn reply(outcome: &reply::Outcome) -> String {
    match outcome {
        reply::Outcome::Done(done) => match &done.result {
            Some(done::Result::Mutation(it)) => {
                format!("{} at index {}", result(it.result.as_ref()), it.index)
            }
            _ => "success".to_owned(),
        },
        reply::Outcome::Refused(refused) => format!("{} ({})", rejection(refused.reason()), refused.detail),
        reply::Outcome::Unknown(unknown) => format!("an unknown outcome ({})", unknown.detail),
    }
}

#[cfg(test)]
mod tests {
    use eraft_proto::kv::{Idempotency, Tags, Write, WriteKind};

    use super::*;

    #[test]
    fn mutation_names_its_key_but_not_its_idempotency_key() {
        let write = Write {
            kind: WriteKind::WriteAppend.into(),
            key: "k1".into(),
            value: "v".into(),
            if_match: Some(Tags::default()),
            idempotency: Some(Idempotency { key: "i".into(), ..Idempotency::default() }),
            ..Write::default()
        };
        let described = mutation(&Operation::Write(write.into()));
        assert!(described.text().contains(r#"idempotency key "i""#), "{described}");
        assert_eq!(described.diagnosis().keys, ["k1"]);
    }
}
