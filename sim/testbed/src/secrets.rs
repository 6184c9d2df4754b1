//! Keeps the values of variables out of reports, artifacts and results, which CI systems publish.
//!
//! A test gets such values through a Compose file or `pass_env`. Its programs see the real values, and the digest covers them. Each text
//! that leaves a run has `${NAME}` in their place. A process runs only one test file, so the variables are global.
#![cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only test files have variables"))]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;

use crate::lock::lock;

/// A shorter value, such as the `3` of a number of replicas, occurs all over a report.
const VALUE_BYTES_MIN: usize = 4;
/// Any part of a value with this length is hidden too, because quotes are cut off, and output is split into lines and packets.
const PART_BYTES: usize = 12;
/// These describe the machine or the project, and their values are in most paths.
const PUBLIC: [&str; 7] = ["COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME", "HOME", "LANG", "PATH", "PWD", "TZ"];

static SECRETS: Mutex<Secrets> = Mutex::new(Secrets::new());

struct Secrets {
    /// The names of the variables that the test has asked for, and whether each has a value.
    is_set: BTreeMap<String, bool>,
    /// The name for each value, and for each way in which a quote may spell it.
    values: BTreeMap<String, String>,
    spellings: BTreeMap<String, String>,
    parts: BTreeMap<[u8; PART_BYTES], String>,
}

impl Secrets {
    const fn new() -> Self {
        Self {
            is_set: BTreeMap::new(),
            values: BTreeMap::new(),
            spellings: BTreeMap::new(),
            parts: BTreeMap::new(),
        }
    }

    fn add(&mut self, name: &str, value: &str) {
        if PUBLIC.contains(&name) {
            return;
        }
        // CI systems turn a missing secret into an empty variable.
        *self.is_set.entry(name.to_owned()).or_default() |= !value.is_empty();
        if value.len() < VALUE_BYTES_MIN {
            return;
        }
        self.values.insert(value.to_owned(), name.to_owned());
        let json = serde_json::Value::from(value).to_string();
        let spellings = [
            value.split_whitespace().collect::<Vec<_>>().join(" "),
            json[1..json.len() - 1].to_owned(),
            value.escape_debug().to_string(),
            value.as_bytes().escape_ascii().to_string(),
            value.to_owned(),
        ];
        let lines = value.lines().map(|line| line.trim().to_owned());
        let password = password_in(value).map(str::to_owned);
        for spelling in
            spellings.into_iter().chain(lines).chain(password).filter(|it| it.len() >= VALUE_BYTES_MIN)
        {
            self.parts.extend(spelling.as_bytes().array_windows().map(|part| (*part, name.to_owned())));
            self.spellings.insert(spelling, name.to_owned());
        }
    }

    /// The places of `text` that show a value, each with its name and whether the value is whole.
    fn places(&self, text: &str) -> Vec<(Range<usize>, &str, bool)> {
        let mut places = Vec::new();
        let is_digit = |it: char| it.is_ascii_digit();
        for (spelling, name) in &self.spellings {
            for (start, _) in text.match_indices(spelling) {
                let end = start + spelling.len();
                let is_in_number = spelling.chars().all(is_digit)
                    && (text[..start].ends_with(is_digit) || text[end..].starts_with(is_digit));
                places.extend((!is_in_number).then_some((start..end, &**name, true)));
            }
            for (ellipsis, _) in text.match_indices('…') {
                let before = text[..ellipsis].trim_end_matches(' ');
                let is_cut_at = |bytes: &usize| spelling.get(..*bytes).is_some_and(|it| before.ends_with(it));
                let bytes = (VALUE_BYTES_MIN..PART_BYTES).rfind(is_cut_at);
                places.extend(bytes.map(|bytes| (before.len() - bytes..before.len(), &**name, false)));
            }
        }
        for (start, part) in text.as_bytes().array_windows::<PART_BYTES>().enumerate() {
            if let Some(name) = self.parts.get(part) {
                let place = text.floor_char_boundary(start)..text.ceil_char_boundary(start + PART_BYTES);
                places.push((place, &**name, false));
            }
        }
        // A text may be hidden twice, and a value may occur in a name.
        let markers = self.is_set.keys().flat_map(|name| [marker(name, true), marker(name, false)]);
        for marker in markers {
            for (start, _) in text.match_indices(&marker) {
                places.retain(|(place, ..)| place.start < start || place.end > start + marker.len());
            }
        }
        places.sort_by_key(|(place, _, is_whole)| (place.start, std::cmp::Reverse((place.end, *is_whole))));
        places
    }

    fn hide(&self, text: &str) -> String {
        if self.spellings.is_empty() {
            return text.to_owned();
        }
        let (mut hidden, mut end) = (String::new(), 0);
        for (place, name, is_whole) in self.places(text) {
            if place.start >= end {
                hidden += &text[end..place.start];
                hidden += &marker(name, is_whole);
            }
            end = end.max(place.end);
        }
        hidden + &text[end..]
    }
}

/// A program may print the password of a URL alone.
fn password_in(url: &str) -> Option<&str> {
    let (credentials, _) = url.split_once("://")?.1.rsplit_once('@')?;
    Some(credentials.split_once(':')?.1)
}

fn marker(name: &str, is_whole: bool) -> String {
    if is_whole { format!("${{{name}}}") } else { format!("${{part of {name}}}") }
}

/// Notes a variable that the test uses. Its value is empty if it is not set.
pub(crate) fn add(name: &str, value: &str) {
    lock(&SECRETS).add(name, value);
}

/// The variables that have a value.
pub(crate) fn names() -> BTreeSet<String> {
    lock(&SECRETS).is_set.iter().filter(|(_, is_set)| **is_set).map(|(name, _)| name.clone()).collect()
}

/// Whether the test uses the variable, but it has no value.
pub(crate) fn is_missing(name: &str) -> bool {
    lock(&SECRETS).is_set.get(name) == Some(&false)
}

pub(crate) fn hidden(text: &str) -> String {
    lock(&SECRETS).hide(text)
}

pub(crate) fn hide(text: &mut String) {
    *text = hidden(text);
}

/// Hides only whole values in a path or the name of an image, so that [`revealed_name`] can undo it.
pub(crate) fn hidden_name(name: &str) -> String {
    let replace = |text: String, (value, name): (&String, &String)| text.replace(value, &marker(name, true));
    let hidden = lock(&SECRETS).values.iter().rev().fold(name.to_owned(), replace);
    // A value may occur in the name of a variable.
    if revealed_name(&hidden) == name { hidden } else { self::hidden(name) }
}

pub(crate) fn revealed_name(name: &str) -> String {
    let replace = |text: String, (value, name): (&String, &String)| text.replace(&marker(name, true), value);
    lock(&SECRETS).values.iter().fold(name.to_owned(), replace)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hide(value: &str, text: &str) -> String {
        let mut secrets = Secrets::new();
        secrets.add("TOKEN", value);
        let hidden = secrets.hide(text);
        assert_eq!(secrets.hide(&hidden), hidden);
        hidden
    }

    #[test]
    fn hide_replaces_whole_cut_and_escaped_values() {
        for (value, text, expected) in [
            ("hunter2", "mysql -phunter2 hunter2", "mysql -p${TOKEN} ${TOKEN}"),
            ("0123456789abcdef", "a 0123456789abcdef.", "a ${TOKEN}."),
            ("0123456789abcdef", "a 23456789abcde.", "a ${part of TOKEN}."),
            ("0123456789abcdef", "`a 01234…`", "`a ${part of TOKEN}…`"),
            ("a\"b  c", r#"a"b c, "a\"b  c""#, r#"${TOKEN}, "${TOKEN}""#),
            ("first\nsecond", "n1: second", "n1: ${TOKEN}"),
            ("ééééééééé", "èéééééé.", "è${part of TOKEN}."),
            ("postgres://app:hunter2@db/shop", "app has hunter2", "app has ${TOKEN}"),
            ("TOKEN", "a TOKEN", "a ${TOKEN}"),
        ] {
            assert_eq!(hide(value, text), expected);
        }
    }

    #[test]
    fn hide_leaves_short_values_and_other_numbers() {
        assert_eq!(hide("3", "3 of 30"), "3 of 30");
        assert_eq!(hide("5432", "port 5432 after 154321 ms"), "port ${TOKEN} after 154321 ms");
    }
}
