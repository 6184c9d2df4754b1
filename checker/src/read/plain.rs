//! A fast path for events that have only a few simple fields, which most lines do. It is several times faster than the
//! general JSON parser.
//!
//! Invariant: any event returned here equals the general parser's result. Escapes, rare fields, duplicate fields and
//! all errors are left to that parser.

use std::borrow::Cow;

use crate::models::event::{Event, EventType};
use crate::value::Value;

/// The operation names that the fast path supports.
const REQUESTS: [&str; 7] = ["read", "write", "get", "put", "append", "cas", "delete"];

/// Parses an event. Returns `None` if the line needs the general parser.
pub(super) fn event(line: &str) -> Option<Event> {
    let mut rest = Rest(line.as_bytes());
    let mut event = Event::new(0, EventType::Invoke);
    let (mut process, mut kind) = (None, None);
    rest.take(b'{')?;
    loop {
        let name = rest.string()?;
        rest.take(b':')?;
        match name {
            b"process" => give(&mut process, rest.number()?),
            b"type" => give(&mut kind, rest.kind()?),
            b"f" => give(&mut event.f, rest.request()?),
            b"key" => give(&mut event.key, Value::new(rest.string()?)),
            b"value" => give(&mut event.value, rest.value()?),
            b"expected" => give(&mut event.expected, rest.value()?),
            b"list" => give(&mut event.list, rest.list()?),
            b"index" => give(&mut event.index, rest.number()?),
            b"time" => give(&mut event.time, rest.number()?),
            _ => None,
        }?;
        if rest.take(b',').is_none() {
            break;
        }
    }
    rest.take(b'}')?;
    (event.process, event.kind) = (process?, kind?);
    if rest.0.is_empty() { Some(event) } else { None }
}

/// Sets a field. Returns `None` if it was already set.
fn give<T>(field: &mut Option<T>, content: T) -> Option<()> {
    field.replace(content).is_none().then_some(())
}

/// The unparsed remainder of a line.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    /// Consumes a punctuation byte and any spaces after it.
    fn take(&mut self, mark: u8) -> Option<()> {
        self.0 = self.0.strip_prefix(&[mark])?;
        while let [b' ', rest @ ..] = self.0 {
            self.0 = rest;
        }
        Some(())
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let string = self.0.strip_prefix(b"\"")?;
        let end = string.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?;
        self.0 = string[end..].strip_prefix(b"\"")?;
        Some(&string[..end])
    }

    fn number(&mut self) -> Option<u64> {
        let end = self.0.iter().position(|byte| !byte.is_ascii_digit())?;
        let (digits, rest) = self.0.split_at(end);
        self.0 = rest;
        // JSON forbids leading zeros.
        if digits.is_empty() || digits.len() > 1 && digits[0] == b'0' {
            return None;
        }
        let add = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
        digits.iter().try_fold(0, add)
    }

    fn kind(&mut self) -> Option<EventType> {
        match self.string()? {
            b"invoke" => Some(EventType::Invoke),
            b"ok" => Some(EventType::Ok),
            b"fail" => Some(EventType::Fail),
            b"info" => Some(EventType::Info),
            _ => None,
        }
    }

    fn request(&mut self) -> Option<Cow<'static, str>> {
        let name = self.string()?;
        REQUESTS.into_iter().find(|request| request.as_bytes() == name).map(Cow::Borrowed)
    }

    /// A value, or `null`.
    fn value(&mut self) -> Option<Option<Value>> {
        if let Some(rest) = self.0.strip_prefix(b"null") {
            self.0 = rest;
            return Some(None);
        }
        self.string().map(|string| Some(Value::new(string)))
    }

    fn list(&mut self) -> Option<Vec<Value>> {
        let mut list = Vec::new();
        self.take(b'[')?;
        while self.take(b']').is_none() {
            if !list.is_empty() {
                self.take(b',')?;
            }
            list.push(Value::new(self.string()?));
        }
        Some(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: [&str; 6] = [
        r#"{"process":17,"type":"invoke","f":"write","key":"a","value":"p0 "}"#,
        r#"{"process": 0, "type": "ok", "f": "get", "value": null, "index": 12, "time": 1200}"#,
        r#"{"process":3,"type":"ok","f":"read","list":["1","","3"],"time":0}"#,
        r#"{"type":"info","process":18446744073709551615}"#,
        r#"{"process":1,"type":"invoke","f":"cas","key":"ä","expected":null,"value":"2"}"#,
        r#"{"process":1,"type":"fail","f":"append","list":[]}"#,
    ];

    #[test]
    fn plain_lines_are_understood() {
        for line in LINES {
            assert_eq!(event(line), Some(serde_json::from_str(line).unwrap()), "{line}");
        }
    }

    /// Mutates each line by deleting or duplicating every substring, and by replacing or inserting bytes.
    #[test]
    fn what_is_understood_is_what_the_parser_says() {
        let (mut plain, mut wrong) = (0, 0);
        let mut compare = |line: &[u8]| {
            let Ok(line) = std::str::from_utf8(line) else { return };
            let parsed = serde_json::from_str::<Event>(line).ok();
            wrong += usize::from(parsed.is_none());
            if let Some(event) = event(line) {
                plain += 1;
                assert_eq!(Some(event), parsed, "{line}");
            }
        };
        for line in LINES.map(str::as_bytes) {
            for from in 0..line.len() {
                for byte in b"\"\\{}[]:,0 \n1.e-n\x7f\x00" {
                    compare(&[&line[..from], &[*byte], &line[from + 1..]].concat());
                    compare(&[&line[..from], &[*byte], &line[from..]].concat());
                }
                for to in from..=line.len() {
                    compare(&[&line[..from], &line[to..]].concat());
                    compare(&[&line[..to], &line[from..]].concat());
                }
            }
        }
        assert!(plain > 1_000 && wrong > 10_000, "{plain}, {wrong}");
    }
}
