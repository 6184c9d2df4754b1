//! Describes clients, requests and replies in the messages of violations.
//!
//! The trace has its own descriptions, which must stay as they are because they enter the digest of a run.

use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_client::Outcome;
use eraft_client::history::{Operation as Call, OperationResult};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{RefusedReason, WriteKind, done, reply};
use eraft_sim_pure::diagnosis::{Breach, Client, Key, Statement, Value};
use eraft_sim_pure::statement;

use super::NodeView;
use crate::scenario::places::{self, Place};

/// A violation whose fingerprint is its oracle, for messages whose keys and values differ from seed to seed.
pub fn breach(oracle: &str, statement: Statement) -> Breach {
    Breach::new(oracle, statement).with_fingerprint(oracle)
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

/// `the get of "k1"`.
pub fn call(call: &Call) -> Statement {
    let name = if let Call::Cas { .. } = call { "compare-and-swap" } else { call.name() };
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

/// `the put of "v" to "k1"`.
pub fn mutation(operation: &Operation) -> Statement {
    let write = |verb: &str, key: &[u8], value: &[u8]| {
        statement!("{verb} of {value} to {key}", value = Value(Some(value)), key = Key(key))
    };
    let delete = |key: &[u8]| statement!("delete of {key}", key = Key(key));
    let what = match operation {
        Operation::Put(put) => write("put", &put.key, &put.value),
        Operation::Append(append) => write("append", &append.key, &append.value),
        Operation::Delete(it) => delete(&it.key),
        Operation::Cas(cas) => write("compare-and-swap", &cas.key, &cas.new),
        Operation::PutBatch(batch) => format!("put of {} keys", batch.puts.len()).into(),
        Operation::Step(step) => format!("transaction step `{}`", eraft_machine::txn::words_of(step)).into(),
        Operation::Write(it) => {
            let plain = match it.kind() {
                WriteKind::WritePut => write("put", &it.key, &it.value),
                WriteKind::WriteAppend => write("append", &it.key, &it.value),
                WriteKind::WriteDelete => delete(&it.key),
            };
            let condition =
                if it.if_match.is_some() || it.if_none_match.is_some() { "conditional " } else { "" };
            let keyed = it
                .idempotency
                .as_ref()
                .map(|it| statement!(" with idempotency key {id}", id = Value(Some(&it.key))));
            statement!("{condition}{plain}{keyed}", plain, keyed = keyed.unwrap_or_default())
        }
        Operation::Application(command) => {
            statement!("application command {command}", command = Value(Some(command)))
        }
        Operation::Change(_) => "config change".into(),
    };
    statement!("the {what}", what)
}

/// The result of a mutation.
pub fn result(result: Option<&Did>) -> String {
    match result {
        None => "no result".to_owned(),
        Some(Did::Done(_)) => "success".to_owned(),
        Some(Did::CasMismatch(_)) => "a failed condition".to_owned(),
        Some(Did::DeleteMissing(_)) => "a missing key".to_owned(),
        Some(Did::Refused(why)) => format!("a rejection ({why})"),
        Some(Did::IdempotencyKeyReused(_)) => "a reused idempotency key".to_owned(),
        Some(Did::Step(_)) => "the result of a transaction step".to_owned(),
        Some(Did::Config(num)) => format!("config {num}"),
        Some(Did::Application(reply)) => {
            statement!("the reply {reply}", reply = Value(Some(reply))).to_string()
        }
    }
}

/// A rejection for `reason`, which has its name in the protocol.
pub fn rejection(reason: RefusedReason) -> String {
    format!("the error {}", reason.as_str_name())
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
    use eraft_proto::kv::{Idempotency, Tags, Write};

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
        assert_eq!(described.text(), r#"the conditional append of "v" to "k1" with idempotency key "i""#);
        assert_eq!(described.diagnosis().keys, ["k1"]);
    }
}
