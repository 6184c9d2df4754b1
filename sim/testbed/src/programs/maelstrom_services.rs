//! The stores that Maelstrom offers to nodes: <https://github.com/jepsen-io/maelstrom/blob/main/doc/services.md>.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::plan::NodeId;
use crate::rng::Rng;

pub(super) const NAMES: [&str; 4] = ["lin-kv", "seq-kv", "lww-kv", "lin-tso"];
/// `seq-kv` answers from one of this many last states, as in Maelstrom.
const STATES_KEPT: u64 = 32;
/// The share of the requests to `lww-kv` before which one replica learns the other's value of the key.
const MERGE_PERCENT: u64 = 25;

/// A value with the number of the write that has stored it.
type Version = (u64, Value);

#[derive(Default)]
pub(crate) struct Services {
    /// By the service and the key as JSON: all versions in `seq-kv`, and that of each replica in the others.
    keys: BTreeMap<(String, String), Vec<Option<Version>>>,
    /// The number of writes to each service.
    writes: BTreeMap<String, u64>,
    /// The state of `seq-kv` that each node has last seen.
    seen: BTreeMap<NodeId, u64>,
}

/// Executes a request on the value of its key. Returns the body of the reply, and the value that it writes.
fn execute(body: &Value, version: Option<&Version>) -> (Value, Option<Value>) {
    let error = |code: u64, text: &str| (json!({"type": "error", "code": code, "text": text}), None);
    let kind = body["type"].as_str().unwrap_or_default();
    let new = match (kind, version.map(|(_, value)| value)) {
        ("read", Some(value)) => return (json!({"type": "read_ok", "value": value}), None),
        ("write", _) => &body["value"],
        ("cas", None) if body["create_if_not_exists"] == true => &body["to"],
        ("cas", Some(value)) if *value == body["from"] => &body["to"],
        ("cas", Some(_)) => return error(PRECONDITION_FAILED, "the value differs"),
        ("read" | "cas", None) => return error(KEY_DOES_NOT_EXIST, "the key does not exist"),
        _ => return error(NOT_SUPPORTED, "expected read, write or cas"),
    };
    (json!({"type": format!("{kind}_ok")}), Some(new.clone()))
}

impl Services {
    /// Executes a request of a node, and returns the body of the reply. Without `rng`, every service is linearizable.
    pub fn answer(&mut self, service: &str, node: NodeId, body: &Value, rng: Option<&mut Rng>) -> Value {
        let writes = self.writes.entry(service.to_owned()).or_default();
        if service == "lin-tso" {
            *writes += 1;
            return json!({"type": "ts_ok", "ts": *writes - 1});
        }
        let versions =
            self.keys.entry((service.to_owned(), body["key"].to_string())).or_insert(vec![None; 2]);
        let place = match (service, rng) {
            ("seq-kv", Some(rng)) => {
                let seen = self.seen.entry(node).or_default();
                let oldest = writes.saturating_sub(STATES_KEPT - 1).max(*seen);
                *seen = oldest + rng.below(*writes - oldest + 1);
                let old = versions.iter().rev().flatten().find(|(number, _)| number <= seen);
                // A request that changes nothing can take place in the past.
                let (reply, new) = execute(body, old);
                if new.is_none_or(|new| old.is_some_and(|(_, value)| *value == new)) {
                    return reply;
                }
                *seen = *writes + u64::from(execute(body, versions[versions.len() - 1].as_ref()).1.is_some());
                versions.push(versions[versions.len() - 1].clone());
                versions.len() - 1
            }
            ("lww-kv", Some(rng)) => {
                let number = |place: usize| versions[place].as_ref().map(|(number, _)| *number);
                let older = usize::from(number(0) > number(1));
                if rng.percent(MERGE_PERCENT) {
                    versions[older] = versions[1 - older].clone();
                }
                rng.below(2) as usize
            }
            _ => 0,
        };
        let (reply, new) = execute(body, versions[place].as_ref());
        if let Some(new) = new {
            *writes += 1;
            versions[place] = Some((*writes, new));
        }
        reply
    }
}

pub(super) const NOT_SUPPORTED: u64 = 10;

pub(super) const KEY_DOES_NOT_EXIST: u64 = 20;

pub(super) const PRECONDITION_FAILED: u64 = 22;

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 writes the numbers from 1 on, and after each write `reader` reads.
    fn reads(service: &str, reader: NodeId, mut rng: Option<Rng>) -> Vec<u64> {
        let mut services = Services::default();
        let mut ask = |node, body| services.answer(service, node, &body, rng.as_mut());
        let read = |number: u64| {
            ask(1, json!({"type": "write", "key": "k", "value": number}));
            ask(reader, json!({"type": "read", "key": "k"}))["value"].as_u64().unwrap_or(0)
        };
        (1..=100).map(read).collect()
    }

    #[test]
    #[ignore = "slower"]
    fn services_return_stale_values_only_where_their_model_allows() {
        let (weak, fresh) = (|| Some(Rng::new(1, "test")), (1..=100).collect::<Vec<_>>());
        for found in [
            reads("lin-kv", 2, weak()),
            reads("seq-kv", 1, weak()),
            reads("seq-kv", 2, None),
            reads("lww-kv", 2, None),
        ] {
            assert_eq!(found, fresh);
        }
        let sequential = reads("seq-kv", 2, weak());
        assert!(sequential != fresh && sequential.is_sorted(), "{sequential:?}");
        assert!(!reads("lww-kv", 1, weak()).is_sorted());
    }
}
