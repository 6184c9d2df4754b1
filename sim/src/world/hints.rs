//! Writes hints into the history: for each operation of unknown outcome, the log index at which it took effect. The
//! clients never learned it, but the simulator saw it.
//!
//! The checker trusts no hint, so nothing here can make a wrong history pass: it replays the order that the indexes
//! give, which costs one pass where a search among a dozen unknown outcomes on one key may cost all its steps.
//!
//! An entry of the log is matched to an operation by its request. If several operations are equal, the one invoked
//! first gets the entry applied first: if any matching fits the invocations, this one does.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use eraft_base::types::Index;
use eraft_machine::kv::{ETag, unconditional};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{Append, Cas, Delete, Mutation, Put};
use serde::Deserialize;
use serde_json::Value;

use crate::recorded::Line;

/// A request as the history writes it: kind, key, value and the ETag of the expected value.
type Asked = (String, String, String, Option<Vec<u8>>);

/// The fields that every line is read for. The rest is read only where the outcome is unknown.
#[derive(Deserialize)]
struct Brief<'a> {
    process: Option<u64>,
    #[serde(rename = "type", default)]
    kind: &'a str,
    #[serde(default)]
    f: &'a str,
    /// The log index at which it took effect.
    index: Option<u64>,
}

/// The request of a line that was read as [`Brief`].
fn asked_in(line: &[u8]) -> Option<Asked> {
    let line: Line = serde_json::from_slice(line).ok()?;
    let expected = line.expected.as_str().map(|expected| tag_of(expected.as_bytes()));
    Some((line.f, line.key.to_string(), line.value.to_string(), expected))
}

fn tag_of(value: &[u8]) -> Vec<u8> {
    ETag::of(String::from_utf8_lossy(value).as_bytes()).as_bytes().to_vec()
}

fn written(bytes: &[u8]) -> String {
    Value::from(String::from_utf8_lossy(bytes).as_ref()).to_string()
}

fn asked(operation: Operation) -> Option<Asked> {
    Some(match operation {
        Operation::Put(Put { key, value }) => ("put".to_owned(), written(&key), written(&value), None),
        Operation::Append(Append { key, value }) => {
            ("append".to_owned(), written(&key), written(&value), None)
        }
        Operation::Delete(Delete { key }) => {
            ("delete".to_owned(), written(&key), Value::Null.to_string(), None)
        }
        Operation::Cas(Cas { key, expected, new }) => {
            ("cas".to_owned(), written(&key), written(&new), expected.as_deref().map(tag_of))
        }
        Operation::Write(write) if write.if_match.is_none() && write.if_none_match.is_none() => {
            return asked(unconditional(*write));
        }
        // The only conditional write of a gateway client is a compare-and-set.
        Operation::Write(write) => {
            let expected = write.if_match.as_ref().and_then(|tags| tags.hashes.first());
            ("cas".to_owned(), written(&write.key), written(&write.value), expected.map(|tag| tag.to_vec()))
        }
        Operation::PutBatch(_) | Operation::Step(_) | Operation::Change(_) | Operation::Application(_) => {
            return None;
        } // no history of keys has it
    })
}

/// The history line that ends an operation of a client whose process died: the outcome is unknown.
fn end(process: u64, f: &str) -> Vec<u8> {
    let error = "its client went away";
    serde_json::json!({"process": process, "type": "info", "f": f, "error": error}).to_string().into_bytes()
}

/// Adds an end for every operation without one, and the indexes of `effects` (mutations in the order in which they took
/// effect) to the `info` lines. A line that cannot be read stays as it is: the checker reports what is wrong with it.
pub(crate) fn resolve(history: Vec<u8>, effects: Vec<(Index, Mutation)>) -> Vec<u8> {
    let mut lines: Vec<Cow<'_, [u8]>> = history.split(|byte| *byte == b'\n').map(Cow::from).collect();
    // By process: the line number at which its open operation was invoked, and whether it is a read.
    let mut open: BTreeMap<u64, (usize, bool)> = BTreeMap::new();
    // The line numbers of invocations, each with that of the `info` line that says that its outcome is unknown.
    let mut unknown: BTreeMap<usize, usize> = BTreeMap::new();
    let mut claimed = BTreeSet::new();
    for (number, line) in lines.iter().enumerate() {
        let Ok(Brief { process: Some(process), kind, f, index }) = serde_json::from_slice(line) else {
            continue;
        };
        match kind {
            "invoke" => {
                open.insert(process, (number, f == "get"));
            }
            "info" => unknown.extend(open.remove(&process).map(|(invoked, _)| (invoked, number))),
            // The index in a read's answer is not an effect of the read.
            _ => {
                let asked = open.remove(&process);
                claimed.extend(index.filter(|_| asked.is_some_and(|(_, is_read)| !is_read)));
            }
        }
    }
    if !open.is_empty() && lines.last().is_some_and(|line| line.is_empty()) {
        lines.pop();
    }
    for (process, (invoked, _)) in open {
        let Some((f, ..)) = asked_in(&lines[invoked]) else { continue };
        unknown.insert(invoked, lines.len());
        lines.push(Cow::from(end(process, &f)));
    }
    if unknown.is_empty() {
        return history;
    }
    let mut unclaimed: BTreeMap<Asked, VecDeque<Index>> = BTreeMap::new();
    for (index, mutation) in effects {
        if !claimed.contains(&index.0)
            && let Some(asked) = mutation.operation.and_then(asked)
        {
            unclaimed.entry(asked).or_default().push_back(index);
        }
    }
    for (invoked, number) in unknown {
        if let Some(asked) = asked_in(&lines[invoked])
            && let Some(index) = unclaimed.get_mut(&asked).and_then(VecDeque::pop_front)
            && let Some(object) = lines[number].strip_suffix(b"}")
        {
            lines[number] = Cow::from([object, format!(",\"index\":{index}}}").as_bytes()].concat());
        }
    }
    lines.join(&b'\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(index: u64, value: &str) -> (Index, Mutation) {
        let put = Put { key: b"k".to_vec().into(), value: value.as_bytes().to_vec().into() };
        (Index(index), Mutation { operation: Some(Operation::Put(put)) })
    }

    /// Regression: histories with crashed clients were undecided, because the interrupted operations had no
    /// end time or log index.
    #[test]
    fn an_operation_whose_client_died_gets_an_end_and_the_index_of_its_entry() {
        let history = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"put","key":"k","value":"1"}"#,
            "",
        ];
        let resolved = resolve(history.join("\n").into_bytes(), vec![put(4, "1")]);
        let resolved = String::from_utf8(resolved).unwrap();
        let end: Value = serde_json::from_str(resolved.lines().last().unwrap()).unwrap();
        let expected = serde_json::json!({
            "process": 0, "type": "info", "f": "put", "error": "its client went away", "index": 4
        });
        assert_eq!((resolved.lines().count(), end), (3, expected));
    }

    #[test]
    fn resolve_matches_gateway_writes_to_their_operations() {
        use eraft_proto::kv::{Tags, Write, WriteKind};
        let history = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"append","key":"k","value":"1"}"#,
            r#"{"process":1,"type":"invoke","f":"cas","key":"k","expected":"1","value":"2"}"#,
        ];
        let write = |index, kind: WriteKind, value: &'static str, if_match| {
            let write = Write {
                kind: kind.into(),
                key: "k".into(),
                value: value.into(),
                if_match,
                ..Write::default()
            };
            (Index(index), Mutation { operation: Some(Operation::Write(Box::new(write))) })
        };
        let tags = Tags { any: false, hashes: vec![tag_of(b"1").into()] };
        let effects =
            vec![write(4, WriteKind::WriteAppend, "1", None), write(5, WriteKind::WritePut, "2", Some(tags))];
        let resolved = String::from_utf8(resolve(history.join("\n").into_bytes(), effects)).unwrap();
        let index = |line| serde_json::from_str::<Value>(line).unwrap()["index"].as_u64();
        assert_eq!(resolved.lines().skip(3).map(index).collect::<Vec<_>>(), [Some(4), Some(5)]);
    }

    #[test]
    fn an_unknown_outcome_gets_the_index_of_its_entry_and_nothing_else_changes() {
        let history = [
            r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
            r#"{"process":0,"type":"invoke","f":"put","key":"k","value":"1"}"#,
            r#"{"process":1,"type":"invoke","f":"put","key":"k","value":"1"}"#,
            r#"{"process":2,"type":"invoke","f":"put","key":"k","value":"1"}"#,
            r#"{"process":3,"type":"invoke","f":"put","key":"k","value":"3"}"#,
            r#"{"process":1,"type":"ok","f":"put","index":5}"#,
            r#"{"process":2,"type":"info","f":"put","error":"no answer"}"#,
            r#"{"process":0,"type":"info","f":"put","error":"no answer"}"#,
            r#"{"process":3,"type":"info","f":"put","error":"no answer"}"#,
            r#"{"process":1,"type":"invoke","f":"get","key":"k"}"#,
            r#"{"process":1,"type":"ok","f":"get","value":"1","index":9}"#,
        ];
        let resolved = resolve(history.join("\n").into_bytes(), vec![put(4, "1"), put(5, "1"), put(9, "1")]);
        let resolved = String::from_utf8(resolved).unwrap();
        let lines: Vec<&str> = resolved.lines().collect();
        assert_eq!(lines[6], r#"{"process":2,"type":"info","f":"put","error":"no answer","index":9}"#);
        assert_eq!(lines[7], r#"{"process":0,"type":"info","f":"put","error":"no answer","index":4}"#);
        assert_eq!(lines[8], history[8], "it never took effect");
        assert_eq!(lines[..6], history[..6]);
    }
}
