//! Describes the bytes of a packet for the timeline.

use std::collections::BTreeSet;

/// Only this much of a packet is shown.
const SHOWN_BYTES_MAX: usize = 600;
/// The types of HTTP/2 frames.
const FRAMES: [&str; 9] =
    ["DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH", "PING", "GOAWAY", "WINDOW_UPDATE"];

/// The name of the protocol of binary data, or `None` for text.
fn protocol(data: &[u8]) -> Option<&'static str> {
    let head = &data[..data.len().min(SHOWN_BYTES_MAX)];
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    match *data {
        _ if head.iter().all(is_text) && head.is_ascii() => None,
        [20..=23, 3, 1..=4, ..] => Some("TLS"),
        [0, high, low, kind @ 0..=8, ..]
            if usize::from(u16::from_be_bytes([high, low])) + 9 <= data.len() =>
        {
            Some(FRAMES[usize::from(kind)])
        }
        _ => Some("binary"),
    }
}

/// Whether a text begins with a length of Redis's protocol, such as `*2` or `$4`.
fn is_redis(text: &[u8]) -> bool {
    matches!(text, [b'*' | b'$', b'0'..=b'9', ..])
}

/// The kind of a message: the first word of text, and the protocol of other data.
pub(crate) fn kind(data: &[u8]) -> &str {
    let text = || std::str::from_utf8(&data[..data.len().min(SHOWN_BYTES_MAX)]).unwrap_or_default();
    let text =
        || if is_redis(data) { text().trim_start_matches(|it: char| !it.is_alphabetic()) } else { text() };
    protocol(data).unwrap_or_else(|| crate::plan::events::message_kind(text()))
}

/// Describes a message, beginning with its kind.
pub(crate) fn describe(data: &[u8]) -> String {
    let head = &data[..data.len().min(SHOWN_BYTES_MAX)];
    if let Some(protocol) = protocol(data) {
        return format!("{protocol}, {} bytes: {}", data.len(), head[..head.len().min(80)].escape_ascii());
    }
    let text = String::from_utf8_lossy(head);
    let mut words: Vec<&str> = text.split_whitespace().collect();
    if is_redis(data) && words.len() > 1 {
        words.retain(|word| !is_redis(word.as_bytes()));
    }
    let text = words.join(" ");
    if head.len() < data.len() { text + " …" } else { text }
}

/// The statements, rows and errors in a segment of PostgreSQL's protocol. Returns `None` unless it consists of whole messages.
fn postgres(mut data: &[u8]) -> Option<String> {
    let strings = |body: &[u8]| {
        body.split(|byte| *byte == 0).map(|it| String::from_utf8_lossy(it).into_owned()).collect::<Vec<_>>()
    };
    let mut parts = Vec::new();
    while let [tag, rest @ ..] = data {
        let (length, rest) = rest.split_first_chunk().filter(|_| tag.is_ascii_alphanumeric())?;
        let (body, rest) = rest.split_at_checked((u32::from_be_bytes(*length) as usize).checked_sub(4)?)?;
        parts.extend(match tag {
            b'Q' | b'C' => strings(body).into_iter().next(),
            b'P' => strings(body).into_iter().nth(1),
            b'E' => {
                strings(body).iter().find_map(|field| Some(format!("ERROR {}", field.strip_prefix('M')?)))
            }
            b'D' => postgres_row(body),
            _ => None,
        });
        data = rest;
    }
    let text = parts.join("; ").split_whitespace().collect::<Vec<_>>().join(" ");
    Some(text.chars().take(SHOWN_BYTES_MAX).collect()).filter(|text: &String| !text.is_empty())
}

fn postgres_row(body: &[u8]) -> Option<String> {
    let (mut rest, mut values) = (body.get(2..)?, Vec::new());
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (value, after) = after.split_at_checked(length.unwrap_or(0))?;
        values.push(length.map_or_else(|| "NULL".into(), |_| String::from_utf8_lossy(value)));
        rest = after;
    }
    (!values.is_empty()).then(|| format!("row ({})", values.join(", ")))
}

/// The kinds of the messages that have been sent. TCP splits a message anywhere, so a segment may begin inside a word.
#[derive(Default)]
pub(crate) struct Kinds(BTreeSet<String>);

impl Kinds {
    /// Returns the kind of a message that is being sent.
    pub fn note_sent<'a>(&mut self, data: &'a [u8]) -> &'a str {
        let kind = kind(data);
        if !self.0.contains(kind) {
            self.0.insert(kind.to_owned());
        }
        kind
    }

    /// The kind of the message that a segment begins, if it begins one.
    pub fn of_segment<'a>(&self, data: &'a [u8]) -> Option<&'a str> {
        Some(kind(data)).filter(|kind| self.0.contains(*kind))
    }

    pub fn describe(&self, segment: &[u8]) -> String {
        let prefix = if self.of_segment(segment).is_some() { "" } else { "fragment: " };
        postgres(segment).unwrap_or_else(|| prefix.to_owned() + &describe(segment))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describe_names_text_and_binary_protocols() {
        assert_eq!(describe(b"GET /a HTTP/1.1\r\nhost: n1\r\n"), "GET /a HTTP/1.1 host: n1");
        let command = b"*2\r\n$3\r\nGET\r\n$1\r\n7\r\n";
        assert_eq!((kind(command), describe(command).as_str()), ("GET", "GET 7"));
        assert!(describe(&[23, 3, 3, 0, 1, 9]).starts_with("TLS, 6 bytes"));
        assert!(describe(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).starts_with("SETTINGS"));
        assert!(describe(&[0xff; 5_000]).starts_with("binary, 5000 bytes"));
    }

    #[test]
    fn postgres_messages_show_statements_and_rows_and_survive_random_edits() {
        let reply = b"D\0\0\0\x0f\0\x02\0\0\0\x017\xff\xff\xff\xffC\0\0\0\x0dSELECT 1\0Z\0\0\0\x05I";
        assert_eq!(postgres(b"Q\0\0\0\x0aBEGIN\0").as_deref(), Some("BEGIN"));
        assert_eq!(postgres(reply).as_deref(), Some("row (7, NULL); SELECT 1"));
        assert_eq!([postgres(&reply[..20]), postgres(b"GET /a HTTP/1.1")], [None, None]);
        let (mut rng, mut accepted) = (crate::rng::Rng::new(1, "edits"), 0);
        for _ in 0..2_000 {
            let mut edited = *reply;
            edited[rng.below(reply.len() as u64) as usize] = rng.bits() as u8;
            accepted += usize::from(postgres(&edited).is_some());
        }
        assert!((200..1_800).contains(&accepted), "{accepted}");
    }

    #[test]
    fn kinds_ignore_a_segment_that_begins_inside_a_message() {
        let (mut kinds, message) = (Kinds::default(), br#"{"Vote":{"leader_id":2}}"#);
        assert_eq!(kinds.note_sent(message), "Vote");
        let (head, tail) = message.split_at(12);
        assert_eq!([head, tail].map(|segment| kinds.of_segment(segment)), [Some("Vote"), None]);
        assert_eq!(kinds.describe(tail), r#"fragment: ader_id":2}}"#);
    }
}
