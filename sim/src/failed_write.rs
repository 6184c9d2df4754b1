//! Finds the write behind a read that returned a value of a failed write.
//!
//! The checker leaves failed operations out of its evidence, because they must have had no effect. If one did, it is
//! the operation that the reader needs to see.

use std::collections::BTreeMap;

use eraft_base::untrusted::excerpt;
use eraft_checker::{Report, Role};
use serde_json::Value;

/// A write that was reported as failed, although its value was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedWrite {
    pub(crate) process: u64,
    /// The history lines of the invocation and the result, counted from 1.
    pub(crate) lines: (usize, usize),
    /// The request and its result, formatted for display.
    pub(crate) text: String,
}

/// A write on the key of the read.
struct Write {
    line: usize,
    request: Value,
    /// The line number and the description of the result, if the write failed.
    failure: Option<(usize, String)>,
}

impl FailedWrite {
    /// Returns the failed write whose value the non-linearizable operation of `report` observed, if no other write had
    /// that value. A compare-and-set that reported a mismatch counts as failed.
    pub(crate) fn find(history: &[u8], report: &Report) -> Option<Self> {
        let read = report.core.iter().find(|evidence| evidence.role == Role::Unplaceable)?;
        let lines: Vec<&[u8]> = history.split(|byte| *byte == b'\n').collect();
        let event = |line: usize| serde_json::from_slice::<Value>(lines.get(line.checked_sub(1)?)?).ok();
        let returned_line = read.returned_line?;
        let (request, result) = (event(read.invoked_line)?, event(returned_line)?);
        let observed = match request["f"].as_str()? {
            "get" => result["value"].as_str()?,
            "cas" if result["swapped"] == true => request["expected"].as_str()?,
            _ => return None,
        };
        let mut writes: Vec<Write> = Vec::new();
        let mut open: BTreeMap<u64, usize> = BTreeMap::new();
        for (line, event) in (1..=lines.len()).filter_map(|line| Some((line, event(line)?))) {
            let Some(process) = event["process"].as_u64() else { continue };
            if event["type"] != "invoke" {
                if let Some(place) = open.remove(&process) {
                    writes[place].failure = failure(&event).map(|why| (line, why));
                }
            } else if line < returned_line && event["key"] == request["key"] && event["value"].is_string() {
                open.insert(process, writes.len());
                writes.push(Write { line, request: event, failure: None });
            }
        }
        writes.iter().find_map(|write| {
            let (failed_line, why) = write.failure.as_ref()?;
            let (f, value) = (write.request["f"].as_str()?, write.value());
            let is_observed =
                if f == "append" { observed.contains(value) } else { observed.starts_with(value) };
            let has_it_too = |other: &Write| other.failure.is_none() && other.value().contains(value);
            (is_observed && !value.is_empty() && !writes.iter().any(has_it_too)).then(|| Self {
                process: write.request["process"].as_u64().unwrap_or_default(),
                lines: (write.line, *failed_line),
                text: format!("{f} {} \"{}\" -> {why}", write.request["key"], excerpt(value)),
            })
        })
    }
}

impl Write {
    fn value(&self) -> &str {
        self.request["value"].as_str().unwrap_or_default()
    }
}

/// Describes a result which states that the write had no effect.
fn failure(result: &Value) -> Option<String> {
    if result["type"] == "fail" {
        return Some(format!("refused: {}", result["error"].as_str().unwrap_or_default()));
    }
    (result["swapped"] == false).then(|| "not swapped".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Process 1 reads the value of the rejected append of process 0.
    const HISTORY: [&str; 7] = [
        r#"{"format":"eraft-history","version":1,"model":"kv"}"#,
        r#"{"process":0,"type":"invoke","f":"put","key":"k1","value":"a,","time":1000}"#,
        r#"{"process":0,"type":"ok","f":"put","time":2000}"#,
        r#"{"process":0,"type":"invoke","f":"append","key":"k1","value":"b,","time":3000}"#,
        r#"{"process":0,"type":"fail","f":"append","error":"no leader","time":4000}"#,
        r#"{"process":1,"type":"invoke","f":"get","key":"k1","time":5000}"#,
        r#"{"process":1,"type":"ok","f":"get","value":"a,b,","time":6000}"#,
    ];

    fn find(history: &str) -> Option<FailedWrite> {
        let report = eraft_checker::check_jsonl(history.as_bytes(), None, &Default::default()).unwrap();
        assert!(!report.core.is_empty(), "the history is linearizable");
        FailedWrite::find(history.as_bytes(), &report)
    }

    #[test]
    fn failed_write_is_found_if_only_it_had_the_value() {
        let text = r#"append "k1" "b," -> refused: no leader"#.to_owned();
        assert_eq!(find(&HISTORY.join("\n")), Some(FailedWrite { process: 0, lines: (4, 5), text }));
        let mismatch = [
            r#"{"process":0,"type":"invoke","f":"cas","key":"k1","expected":"x","value":"a,b,","time":3000}"#,
            r#"{"process":0,"type":"ok","f":"cas","swapped":false,"time":4000}"#,
        ];
        let found = find(&[&HISTORY[..3], &mismatch, &HISTORY[5..]].concat().join("\n"));
        assert_eq!(found.unwrap().text, r#"cas "k1" "a,b," -> not swapped"#);
    }

    #[test]
    fn failed_write_is_not_blamed_for_other_values() {
        let history = HISTORY.join("\n");
        assert_eq!(find(&history.replace("a,b,", "a,c,")), None, "another value was read");
        assert_eq!(
            find(&history.replace(r#""k1","value":"b,""#, r#""k2","value":"b,""#)),
            None,
            "another key"
        );
        assert_eq!(
            find(&history.replace(r#""a,""#, r#""b,""#)),
            None,
            "a successful write had the value too"
        );
    }
}
