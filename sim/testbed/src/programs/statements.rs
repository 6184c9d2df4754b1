//! Reads the JSON Lines in which programs state their properties. The format is that of the Antithesis SDKs.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_testbed_os::kernel::Host;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::plan::DURATION_MAX;
use crate::recording::property::Claim;

/// The file on each host to which programs write.
pub(super) const FILE: &str = "/run/antithesis/sdk.jsonl";
/// The limit of one line, and that of the incomplete lines of all writers together.
const LINE_BYTES_MAX: usize = 1 << 20;
const PENDING_BYTES_MAX: usize = 16 << 20;
/// The limit of a property's name, and of its location.
const NAME_BYTES_MAX: usize = 1_000;
const EXAMPLE: &str = r#"{"antithesis_assert":{"message":"NAME","assert_type":"always","condition":true}}"#;

#[derive(Debug, PartialEq)]
pub(super) enum Statement {
    /// A property. Without `is_true`, it is only declared.
    Property {
        name: String,
        claim: Claim,
        location: String,
        is_true: Option<bool>,
        details: Value,
    },
    /// The version of an SDK.
    Version,
    /// A warning or an error of an SDK, with its key and its text.
    Diagnostic(String, String),
    SetupComplete,
    StopFaults(Duration),
    /// An event of the application, for the timeline.
    Event(String),
    /// Something that is addressed to the testbed, but means nothing to it.
    Ignored(String),
}

#[derive(Deserialize)]
struct Assertion {
    #[serde(alias = "name")]
    message: String,
    assert_type: AssertType,
    condition: Option<bool>,
    hit: Option<bool>,
    must_hit: Option<bool>,
    #[serde(default)]
    details: Value,
    #[serde(default)]
    location: Value,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum AssertType {
    Always,
    Sometimes,
    Reachability,
}

fn property(value: Value) -> Result<Statement, String> {
    let Assertion { message: name, assert_type, condition, hit, must_hit, details, location } =
        serde_json::from_value(value).map_err(|error| format!("{error}; write for example {EXAMPLE}"))?;
    let (claim, condition) = match (assert_type, must_hit.unwrap_or(true)) {
        (AssertType::Always, true) => (Claim::Always, condition),
        (AssertType::Always, false) => (Claim::AlwaysOrUnreachable, condition),
        (AssertType::Sometimes, _) => (Claim::Sometimes, condition),
        (AssertType::Reachability, true) => (Claim::Reachable, Some(true)),
        (AssertType::Reachability, false) => (Claim::Unreachable, Some(false)),
    };
    let location = match (location["file"].as_str().unwrap_or_default(), location["begin_line"].as_u64()) {
        (file, Some(line @ 1..)) if !file.is_empty() => format!("{file}:{line}"),
        (file, _) => file.to_owned(),
    };
    if name.is_empty() || name.len().max(location.len()) > NAME_BYTES_MAX {
        return Err(format!("use a `message` of 1 to {NAME_BYTES_MAX} bytes, and put values into `details`"));
    }
    let missing =
        r#"the property has no `condition`; add "condition":true or false, or "hit":false to declare it"#;
    let is_true = hit.unwrap_or(true).then(|| condition.ok_or(missing)).transpose()?;
    Ok(Statement::Property { name, claim, location, is_true, details })
}

fn statement((key, value): (String, Value)) -> Result<Option<Statement>, String> {
    Ok(Some(match key.as_str() {
        "antithesis_assert" => property(value)?,
        "antithesis_setup" if value["status"] == "complete" => Statement::SetupComplete,
        "antithesis_sdk" => Statement::Version,
        "antithesis_guidance" => return Ok(None),
        "antithesis_warning" | "antithesis_error" => {
            let text = value["message"].as_str().or(value.as_str());
            Statement::Diagnostic(key, text.map_or_else(|| value.to_string(), str::to_owned))
        }
        "eraft_stop_faults" => {
            let seconds = value.as_str().and_then(|text| text.parse().ok());
            let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            Statement::StopFaults(
                duration.ok_or("give $ANTITHESIS_STOP_FAULTS a number of seconds")?.min(DURATION_MAX),
            )
        }
        // A misspelled or unwrapped property must not pass for an event.
        "assert_type" => return Err(format!("the property lacks its wrapper; write for example {EXAMPLE}")),
        _ if value.get("assert_type").is_some() => {
            return Err(format!("rename the key `{key}` to `antithesis_assert`"));
        }
        _ if key.starts_with("antithesis_") => Statement::Ignored(key),
        _ => Statement::Event(format!("{key} {value}")),
    }))
}

/// Makes the strings of a line valid Unicode. Programs quote file names that are not UTF-8: as they are, or in Python as lone
/// surrogates, whose escapes become text.
fn to_unicode(line: &[u8]) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let text = String::from_utf8_lossy(line);
    let (mut rest, mut valid) = (text.trim_start_matches('\u{feff}'), String::new());
    while let Some(start) = rest.find('\\') {
        valid += &rest[..start];
        rest = &rest[start..];
        let length = match (unit(rest), rest.get(6..).and_then(unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 12,
            (Some(0xd800..0xe000), _) => {
                valid.push('\\');
                1
            }
            _ if rest.starts_with("\\\\") => 2,
            _ => 1,
        };
        valid += &rest[..length];
        rest = &rest[length..];
    }
    valid + rest
}

/// Parses a line. Two threads that write their line feeds separately can put two objects on one.
fn parse(line: &[u8], is_complete: bool) -> Result<Vec<Statement>, String> {
    let (line, mut statements) = (to_unicode(line), Vec::new());
    for object in serde_json::Deserializer::from_str(&line).into_iter::<Map<String, Value>>() {
        match object {
            Ok(object) => {
                object.into_iter().try_for_each(|entry| statement(entry).map(|it| statements.extend(it)))?
            }
            // A writer may be killed in the middle of a line.
            Err(error) if error.is_eof() && !is_complete => break,
            Err(error) => {
                let column = error.column();
                let why =
                    if error.is_eof() { "it ends early".to_owned() } else { format!("see column {column}") };
                return Err(format!(
                    "it is not a JSON object ({why}); write one per line, such as {EXAMPLE}"
                ));
            }
        }
    }
    Ok(statements)
}

/// Assembles the lines of each open file description.
#[derive(Default)]
pub(super) struct Reader {
    partial: BTreeMap<(Host, usize), Vec<u8>>,
    pending: usize,
    /// The number of lines that each host has written.
    lines: BTreeMap<Host, u64>,
}

impl Reader {
    /// Takes the bytes of a write, or none if the description has been closed. An error names the line, the cause and the fix.
    pub fn add(&mut self, host: Host, description: usize, bytes: &[u8]) -> Result<Vec<Statement>, String> {
        let (mut line, mut statements) =
            (self.partial.remove(&(host, description)).unwrap_or_default(), Vec::new());
        self.pending -= line.len();
        let last = bytes.is_empty().then_some(bytes).filter(|_| !line.is_empty());
        for part in bytes.split_inclusive(|byte| *byte == b'\n').chain(last) {
            line.extend(&part[..part.len().min(LINE_BYTES_MAX + 1)]);
            let is_complete = part.ends_with(b"\n");
            let parsed = match line.len() {
                length if length > LINE_BYTES_MAX || self.pending + length > PENDING_BYTES_MAX => {
                    Err("it exceeds the limit of 1 MiB; shorten its details, and end each line".to_owned())
                }
                _ if is_complete || part.is_empty() => parse(&line, is_complete),
                _ => break,
            };
            let number = self.lines.entry(host).or_default();
            *number += 1;
            let start = || String::from_utf8_lossy(&line[..line.len().min(120)]).trim().to_owned();
            statements
                .extend(parsed.map_err(|why| format!("line {number} of {FILE}, `{}`: {why}", start()))?);
            line.clear();
        }
        self.pending += line.len();
        self.partial.extend((!line.is_empty()).then_some(((host, description), line)));
        Ok(statements)
    }

    /// The descriptions that have an incomplete line.
    pub fn open(&self) -> Vec<(Host, usize)> {
        self.partial.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const LINE: &str = r#"{"antithesis_assert":{"message":"é","assert_type":"always","condition":false,"location":{"file":"a.py","begin_line":3}}}"#;

    #[test]
    #[ignore = "slower"]
    fn reader_joins_the_writes_of_each_description() {
        let (text, mut rng) = (format!("\u{feff}{LINE}\r\n\n{LINE}{LINE}\n{LINE}"), Rng::new(1, "cuts"));
        for _ in 0..200 {
            let (mut reader, mut rests, mut found) = (Reader::default(), [text.as_bytes(); 2], Vec::new());
            while let Some(writer) =
                [rng.below(2) as usize, 0, 1].into_iter().find(|it| !rests[*it].is_empty())
            {
                let (part, rest) = rests[writer].split_at(1 + rng.below(rests[writer].len() as u64) as usize);
                rests[writer] = rest;
                found.extend(reader.add(0, writer, part).unwrap());
            }
            found.extend([0, 1].into_iter().flat_map(|writer| reader.add(0, writer, &[]).unwrap()));
            let (name, location, details) = ("é".to_owned(), "a.py:3".to_owned(), Value::Null);
            let expected =
                Statement::Property { name, claim: Claim::Always, location, is_true: Some(false), details };
            assert!(found.len() == 8 && found.iter().all(|it| *it == expected), "{found:?}");
            assert_eq!(reader.pending, 0);
        }
    }

    #[test]
    #[ignore = "slower"]
    fn reader_accepts_strings_that_are_not_unicode() {
        for (written, read) in [
            (&b"a\xffb"[..], "a\u{fffd}b"),
            (br"a\udcffb", r"a\udcffb"),
            (br"\ud83d\ud83d\ude00\ude00", r"\ud83d😀\ude00"),
            (br"\\udcff\u00e9\n", "\\udcffé\n"),
        ] {
            let line = [br#"{"antithesis_error":{"message":""#, written, b"\"}}\n"].concat();
            let expected = Statement::Diagnostic("antithesis_error".to_owned(), read.to_owned());
            assert_eq!(Reader::default().add(0, 0, &line), Ok(vec![expected]));
        }
    }

    #[test]
    #[ignore = "slower"]
    fn reader_ignores_the_incomplete_line_of_a_killed_writer() {
        let mut reader = Reader::default();
        assert_eq!(
            [&LINE.as_bytes()[..40], &[]].map(|bytes| reader.add(0, 0, bytes)),
            [Ok(vec![]), Ok(vec![])]
        );
    }

    #[test]
    #[ignore = "slower"]
    fn invalid_line_is_reported_with_its_number_and_a_fix() {
        for (from, to, fix) in [
            ("{", "[", "one per line"),
            ("}}}", "", "it ends early"),
            ("always", "allways", "`sometimes`"),
            ("message", "mesage", "missing field `message`"),
            ("condition", "conditon", "has no `condition`"),
            ("false", "\"false\"", "expected a boolean"),
            ("_assert", "_asert", "rename the key"),
            ("é", &"x".repeat(1_001), "1 to 1000 bytes"),
            ("é", &"x".repeat(1 << 20), "1 MiB"),
        ] {
            let text = format!("{LINE}\n{}\n", LINE.replacen(from, to, 1));
            let error = Reader::default().add(0, 0, text.as_bytes()).unwrap_err();
            assert!(error.starts_with("line 2 of") && error.contains(fix) && error.len() < 500, "{error}");
        }
    }

    #[test]
    #[ignore = "slower"]
    fn false_property_with_random_edits_is_never_read_as_true() {
        let (mut rng, mut accepted) = (Rng::new(1, "edits"), 0);
        for _ in 0..5_000 {
            let (at, edit) =
                (rng.below(LINE.len() as u64) as usize, rng.pick(&["", "0", "\"", "{", "\n", "\\", "ü"]));
            let text = [&LINE.as_bytes()[..at], edit.as_bytes(), &LINE.as_bytes()[at + 1..], b"\n"].concat();
            if let Ok(found) = Reader::default().add(0, 0, &text) {
                assert!(matches!(found[..], [Statement::Property { is_true: Some(false), .. }]), "{found:?}");
                accepted += 1;
            }
        }
        assert!((100..4_000).contains(&accepted), "{accepted}");
    }
}
