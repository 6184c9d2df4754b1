//! The client operations of a script step, and their expected results.

use std::fmt;

use eraft_base::types::{GroupId, ShardId};
use eraft_client::Outcome;
use eraft_client::history::{Operation, OperationResult};
use eraft_machine::ctrler::shard_of;

use super::Step;

/// An operation of a client of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The name of the client.
    pub client: String,
    /// What it asks for.
    pub operation: Operation,
    /// What a read has to find, if the step says so.
    pub expected: Option<String>,
    /// Whether the next step does not wait for it.
    pub in_background: bool,
    /// The time for it, if the script waits.
    pub within_ms: u64,
}

impl Call {
    /// Compares the outcome with what the step says of it. The error says why it does not hold.
    pub fn holds(&self, outcome: Outcome<OperationResult>) -> Result<(), String> {
        match (outcome, &self.expected) {
            (Outcome::Ok(OperationResult::Value(value)), Some(expected)) => {
                if value.as_deref() == Some(expected.as_bytes()) {
                    return Ok(());
                }
                let found = value.map(|value| value.escape_ascii().to_string());
                Err(format!("`{self}` read {found:?}, not {expected:?}"))
            }
            (Outcome::Ok(_), _) => Ok(()),
            (Outcome::Refused(refused), _) => Err(format!("`{self}` was refused: {}", refused.detail)),
            (Outcome::Unknown(detail), _) => Err(format!("`{self}` has no outcome: {detail}")),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, key) = (self.operation.name(), self.operation.key().escape_ascii());
        write!(f, "{name} of {key} by {}", self.client)
    }
}

impl Step {
    /// What `put`, `append` and `get` ask of a store with so many shards; nothing of other steps. `was_at` says whether a
    /// group had a shard at the last claim about the placement. It is an error if the step names a group that had the shard
    /// of none of its keys.
    pub fn calls(&self, shards: u64, was_at: impl Fn(ShardId, GroupId) -> bool) -> Result<Vec<Call>, String> {
        let (client, key, value, count, spread, in_background, within_ms) = match self {
            Step::Put { client, key, value, count, spread, in_background, within_ms }
            | Step::Append { client, key, value, count, spread, in_background, within_ms } => {
                (client, key, Some(value), *count, spread, *in_background, *within_ms)
            }
            Step::Get { client, key, value, count, spread, in_background, within_ms } => {
                (client, key, value.as_ref(), *count, spread, *in_background, *within_ms)
            }
            _ => return Ok(Vec::new()),
        };
        let is_of = |number: &u64| spread.of.is_none_or(|group| was_at(ShardId(*number % shards), group));
        let call = |number: u64| {
            let suffix = if count == 1 { String::new() } else { number.to_string() };
            let key = match spread.by_shard {
                false => format!("{key}{suffix}"),
                true => key_of_shard(&format!("{key}{suffix}"), number % shards, shards),
            };
            let value = value.map(|value| match value.contains("{n}") {
                true => value.replace("{n}", &suffix),
                false => format!("{value}{suffix}"),
            });
            let (key, written) = (key.into(), value.clone().unwrap_or_default().into());
            let (operation, expected) = match self {
                Step::Put { .. } => (Operation::Put { key, value: written }, None),
                Step::Append { .. } => (Operation::Append { key, value: written }, None),
                _ => (Operation::Get { key }, value),
            };
            Call { client: client.clone(), operation, expected, in_background, within_ms }
        };
        let calls: Vec<Call> = (0..count).filter(is_of).map(call).collect();
        match spread.of {
            Some(group) if calls.is_empty() => Err(format!("no key is in a shard that g{group} had")),
            _ => Ok(calls),
        }
    }
}

/// A key in this shard that begins with `key`.
fn key_of_shard(key: &str, shard: u64, shards: u64) -> String {
    let shards = usize::try_from(shards).unwrap_or(usize::MAX);
    let mut named = (0..).map(|number: u64| format!("{key}.{number}"));
    named.find(|key| shard_of(key.as_bytes(), shards) == ShardId(shard)).expect("every shard has keys")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    fn calls(step: &str) -> Result<Vec<Call>, String> {
        let text = format!("steps = [{{ {step} }}]\n[cluster]\nctrlers = 3\ngroups = 2\n");
        let scenario = Scenario::parse("s.toml", &text).unwrap();
        scenario.steps[0].calls(10, |shard, group| (group, shard) == (GroupId(101), ShardId(3)))
    }

    #[test]
    fn keys_and_values_are_numbered_and_one_of_each_shard() {
        let put = calls(r#"do = "put", key = "k", value = "v{n}.", count = 10, by_shard = true"#).unwrap();
        assert_eq!(put.len(), 10);
        for (number, call) in (0..).zip(&put) {
            let Operation::Put { key, value } = &call.operation else { panic!("{call}") };
            assert_eq!((shard_of(key, 10), &value[..]), (ShardId(number), format!("v{number}.").as_bytes()));
        }
        let one = calls(r#"do = "append", key = "k", value = "v""#).unwrap();
        assert_eq!(one[0].operation, Operation::Append { key: "k".into(), value: "v".into() });
    }

    #[test]
    fn only_keys_of_a_groups_shards_are_used_and_there_has_to_be_one() {
        let get = r#"do = "get", key = "k", value = "v", count = 10, by_shard = true, of = "#;
        let found = calls(&format!(r#"{get}"g101""#)).unwrap();
        assert_eq!((found.len(), found[0].expected.as_deref()), (1, Some("v3")));
        assert_eq!(calls(&format!(r#"{get}"g100""#)).unwrap_err(), "no key is in a shard that g100 had");
    }

    #[test]
    fn a_read_has_to_find_what_the_step_says() {
        let call = &calls(r#"do = "get", key = "k", value = "v""#).unwrap()[0];
        let read = |value: &'static str| call.holds(Outcome::Ok(OperationResult::Value(Some(value.into()))));
        assert_eq!(read("v"), Ok(()));
        assert_eq!(read("w").unwrap_err(), "`get of k by client` read Some(\"w\"), not \"v\"");
        assert!(call.holds(Outcome::Unknown("late".to_owned())).is_err());
    }
}
