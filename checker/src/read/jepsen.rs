//! Reads the log of Jepsen's etcd test, with tab-separated lines such as `INFO  jepsen.util - 2 :invoke :cas [3 0]`.
//!
//! For a cas, `:fail` means that the comparison failed. For other operations, it means that they were not executed.
//! Lines from other loggers, the nemesis and the test runner are ignored, unless they have a client's event. Newer logs
//! append a log index to each result, as in `:ok :write 38 :hint 2`.
//!
//! Invariants:
//! - A line that could be part of an event is either parsed or rejected, so no event is dropped as surrounding output.
//! - Only the line break terminates an event: `0 :ok :read 12` could be a truncated `0 :ok :read 123`. A last line
//!   without a line break is therefore an error, unless it cannot be the start of an event.

use std::io::BufRead;

use crate::history::{History, HistoryBuilder};
use crate::models::register::{RegisterOp, RegisterRet};
use crate::read::lines::{Line, Lines, Malformed, offset};
use crate::value::Value;

type Builder = HistoryBuilder<RegisterOp, RegisterRet>;

const LEVELS: [&str; 5] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR"];

/// The error for a line that contains only part of an event.
pub(crate) const PART: &str =
    "incomplete event: expected a whole log line, such as INFO  jepsen.util - 0 :invoke :read nil";

/// Whether a line looks like a log line.
pub(crate) fn recognises(text: &str) -> bool {
    let mut words = text.split_whitespace();
    words.next().is_some_and(|level| LEVELS.contains(&level)) && words.nth(1) == Some("-")
}

/// Whether a line comes from one of Jepsen's human-readable files: `history.txt`, or a current `jepsen.log` with lines
/// such as `2025-01-20 12:08:03,850{GMT} INFO [jepsen worker 0] jepsen.util: 0 :invoke :read nil`.
pub(crate) fn is_for_people(text: &str) -> bool {
    let kind = text.split_whitespace().nth(1).unwrap_or_default();
    let is_event = matches!(kind, ":invoke" | ":ok" | ":fail" | ":info");
    let is_logged = text.split_whitespace().any(|word| LEVELS.contains(&word));
    is_event || (is_logged && (text.contains("{GMT}") || text.contains("jepsen")))
}

/// Whether a line contains no part of an event and can be ignored.
pub(crate) fn is_prose(text: &str) -> bool {
    let text = text.trim();
    // Only events contain tabs.
    let is_part = text.contains('\t') || text.contains("jepsen.util") || has_request(text);
    !is_part && !recognises(text)
}

/// Whether `text` has the type and the operation of a client's event.
fn has_request(text: &str) -> bool {
    let words = || text.split_whitespace();
    words().zip(words().skip(1)).any(|(kind, request)| {
        matches!(kind, ":invoke" | ":ok" | ":fail" | ":info")
            && matches!(request, ":read" | ":write" | ":cas")
    })
}

/// Whether `text` could be the start of a truncated log line.
fn begins_log_line(text: &str) -> bool {
    LEVELS.iter().any(|level| level.starts_with(text.trim()) || text.starts_with(level))
}

pub(crate) fn read<R: BufRead>(lines: &mut Lines<R>) -> Result<History<RegisterOp, RegisterRet>, Malformed> {
    let mut builder = Builder::new();
    while let Some(line) = lines.next()? {
        if is_prose(&line.text) && (line.ended || !begins_log_line(&line.text)) {
            continue;
        }
        if !recognises(&line.text) && line.ended {
            return Err(line.malformed(1, PART));
        }
        if !line.ended {
            let message = "the last line has no line break, so it may be truncated";
            return Err(line.malformed(line.text.len() + 1, message));
        }
        let words: Vec<&str> = line.text.split_whitespace().collect();
        if (words[1] != "jepsen.util" || words.get(3) == Some(&":nemesis")) && !has_request(&line.text) {
            continue;
        }
        add(&mut builder, line, &words[3..])?;
    }
    Ok(builder.finish())
}

fn add(builder: &mut Builder, line: &Line, words: &[&str]) -> Result<(), Malformed> {
    let malformed = |word: usize, message: &str| {
        let column = words.get(word).map_or(line.text.len(), |word| offset(&line.text, word));
        line.malformed(column + 1, message)
    };
    let (words, index) = without_index(words);
    let process = words.first().and_then(|word| word.parse::<u64>().ok());
    let process = process.ok_or_else(|| malformed(0, "expected a process number"))?;
    let number = line.number;
    let request = words.get(2).copied().unwrap_or_default();
    if !matches!(request, ":read" | ":write" | ":cas") {
        return Err(malformed(2, "expected :read, :write or :cas"));
    }
    let unknown = words.get(3) == Some(&":timed-out");
    let misfit = |misfit: crate::history::Misfit| malformed(0, &misfit.to_string());
    match words.get(1).copied().unwrap_or_default() {
        ":invoke" => {
            let op = op(words).ok_or_else(|| malformed(3, "expected nil, a value, or [expected new]"))?;
            builder.invoke(process, op, number, None).map_err(misfit)
        }
        ":ok" | ":fail" | ":info" if name(builder.open(process).map_err(misfit)?) != request => {
            Err(malformed(
                2,
                &format!("the pending operation is {}", name(builder.open(process).map_err(misfit)?)),
            ))
        }
        ":info" => builder.info(process).map_err(misfit),
        ":fail" if unknown => builder.info(process).map_err(misfit),
        ":fail" if request == ":cas" => {
            builder.ok(process, RegisterRet::Swapped(false), index, number, None).map_err(misfit)
        }
        ":fail" => builder.fail(process, number, None).map_err(misfit),
        ":ok" => {
            let asked = op(words).ok_or_else(|| malformed(3, "expected nil, a value, or [expected new]"))?;
            if request != ":read" && builder.open(process).map_err(misfit)? != &asked {
                return Err(malformed(3, "the completion does not match the process's invocation"));
            }
            let ret = match asked {
                RegisterOp::Read { .. } => RegisterRet::Value(value(words[3])),
                RegisterOp::Write { .. } => RegisterRet::Done,
                RegisterOp::Cas { .. } => RegisterRet::Swapped(true),
            };
            builder.ok(process, ret, index, number, None).map_err(misfit)
        }
        _ => Err(malformed(1, "expected :invoke, :ok, :fail or :info")),
    }
}

/// Splits the optional trailing log index from an event. An index of 0 means none.
fn without_index<'w, 'a>(words: &'w [&'a str]) -> (&'w [&'a str], Option<u64>) {
    if let [event @ .., ":hint", index] = words
        && let Ok(index) = index.parse::<u64>()
    {
        return (event, Some(index).filter(|index| *index > 0));
    }
    (words, None)
}

fn name(op: &RegisterOp) -> &'static str {
    match op {
        RegisterOp::Read { .. } => ":read",
        RegisterOp::Write { .. } => ":write",
        RegisterOp::Cas { .. } => ":cas",
    }
}

fn op(words: &[&str]) -> Option<RegisterOp> {
    match words {
        [_, _, ":read", _] => Some(RegisterOp::Read { key: None }),
        [_, _, ":write", new] => Some(RegisterOp::Write { key: None, value: value(new)? }),
        [_, _, ":cas", expected, new] => Some(RegisterOp::Cas {
            key: None,
            expected: value(expected.strip_prefix('[')?),
            new: value(new.strip_suffix(']')?)?,
        }),
        _ => None,
    }
}

fn value(word: &str) -> Option<Value> {
    (word != "nil").then(|| Value::from(word))
}
