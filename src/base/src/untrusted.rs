//! Helpers for untrusted input: size limits for readers, and escaping for text that is printed.
//!
//! A file, an argument or a server's reply can contain terminal escape sequences, or a line break followed by a GitHub
//! workflow command. The functions that print messages and tables therefore pass all text through [`escaped`].

use std::borrow::Cow;
use std::io::{self, BufRead, ErrorKind, Read};

/// The maximum number of characters that [`excerpt`] keeps.
const EXCERPT_CHARS_MAX: usize = 100;

/// The maximum number of characters that [`message`] keeps.
const MESSAGE_CHARS_MAX: usize = 3000;

/// Whether `character` can move the cursor, start a new line or reorder the text around it.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters, including line breaks and tabs, with escapes such as `\n` and `\u{1b}`.
///
/// Backslashes are left alone, so escaping a text twice changes nothing.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }
    let mut result = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) {
            result.extend(character.escape_default());
        } else {
            result.push(character);
        }
    }
    result.into()
}

/// Like [`escaped`], but keeps line breaks. Use it for text that the program itself has laid out on several lines.
pub fn escaped_lines(text: &str) -> String {
    text.split('\n').map(escaped).collect::<Vec<_>>().join("\n")
}

/// Returns the escaped beginning of a piece of input, for quoting in an error message.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", escaped(&text[..end])),
        None => escaped(text).into_owned(),
    }
}

/// Prepares an error message for printing on one line.
///
/// A library may quote input of any length in its errors. An oversized message loses its middle, because the place is at
/// the start and the cause and the fix are at the end.
pub fn message(text: &str) -> String {
    if text.chars().nth(MESSAGE_CHARS_MAX).is_none() {
        return escaped(text).into_owned();
    }
    let kept = MESSAGE_CHARS_MAX / 6;
    let head = text.char_indices().nth(kept).map_or(0, |(at, _)| at);
    let tail = text.char_indices().nth_back(kept).map_or(head, |(at, _)| at);
    format!("{}[… {} bytes omitted …]{}", escaped(&text[..head]), tail - head, escaped(&text[tail..]))
}

/// Prints an error or a help text of clap. An error that quotes control characters is printed on one escaped line.
#[cfg(feature = "clap")]
pub fn print_usage(error: &clap::Error) -> io::Result<()> {
    use std::io::Write as _;
    let quotes_control = error.context().any(|(_, value)| match value {
        clap::error::ContextValue::String(text) => text.contains(needs_escape),
        _ => false,
    });
    if quotes_control {
        writeln!(io::stderr(), "{}", message(error.to_string().trim_end()))
    } else {
        error.print()
    }
}

/// The error for `what`, such as "the file", when it exceeds `limit` bytes. Its kind is [`ErrorKind::FileTooLarge`].
pub fn too_large(what: &str, limit: usize) -> io::Error {
    let limit = bytesize::ByteSize(limit as u64);
    io::Error::new(ErrorKind::FileTooLarge, format!("{what} exceeds the size limit of {limit:.0}"))
}

/// Reads all of `reader`, or fails as soon as it has yielded more than `limit` bytes. This also bounds pipes and devices,
/// whose size is not known in advance.
pub fn read(reader: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit { Err(too_large("the input", limit)) } else { Ok(bytes) }
}

/// Like [`read`], for UTF-8 text. Other encodings fail with [`ErrorKind::InvalidData`].
pub fn read_text(reader: impl Read, limit: usize) -> io::Result<String> {
    read(reader, limit).and_then(utf8)
}

fn utf8(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error.utf8_error()))
}

/// Like [`BufRead::lines`], but a line of more than `limit` bytes, including its line break, is an error. The iterator ends
/// after the first error.
pub fn lines(mut reader: impl BufRead, limit: usize) -> impl Iterator<Item = io::Result<String>> {
    let mut has_failed = false;
    std::iter::from_fn(move || {
        if has_failed {
            return None;
        }
        let mut bytes = Vec::new();
        let line = match reader.by_ref().take(limit as u64 + 1).read_until(b'\n', &mut bytes) {
            Ok(0) => return None,
            Ok(length) if length > limit => Err(too_large("the line", limit)),
            Ok(_) => utf8(bytes).map(|line| line.lines().next().unwrap_or_default().to_owned()),
            Err(error) => Err(error),
        };
        has_failed = line.is_err();
        Some(line)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_spells_out_control_characters_and_keeps_other_text() {
        assert_eq!(escaped("\u{1b}[2J\r\n\t\u{9b}\u{202e}"), r"\u{1b}[2J\r\n\t\u{9b}\u{202e}");
        assert_eq!(escaped(r#"größe 键 "a\n""#), r#"größe 键 "a\n""#);
        assert_eq!(escaped_lines("a\u{7}\nb\n"), "a\\u{7}\nb\n");
    }

    #[test]
    fn excerpt_cuts_at_a_character_boundary() {
        let longest = "ö".repeat(EXCERPT_CHARS_MAX);
        assert_eq!(excerpt(&longest), longest);
        assert_eq!(excerpt(&format!("{longest}ö")), format!("{longest}…"));
    }

    #[test]
    fn message_keeps_both_ends_of_an_oversized_text() {
        let shown = message(&format!("a.toml:1: `{}` is unknown\n", "ö".repeat(1 << 20)));
        assert!(shown.starts_with("a.toml:1: `ö") && shown.ends_with("ö` is unknown\\n"), "{shown}");
        assert!(shown.contains(" bytes omitted ") && shown.len() < MESSAGE_CHARS_MAX, "{shown}");
    }

    #[test]
    fn read_accepts_the_limit_and_stops_on_endless_input() {
        assert_eq!(read(&b"abc"[..], 3).unwrap(), b"abc");
        let error = read(io::repeat(0), 2048).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "the input exceeds the size limit of 2 KiB");
    }

    #[test]
    fn lines_ends_with_an_error_at_an_endless_line() {
        let input = io::BufReader::new(b"ab\r\n\n".chain(io::repeat(b'x')));
        let lines: Vec<_> = lines(input, 4).map(|line| line.map_err(|error| error.kind())).collect();
        assert_eq!(lines, [Ok("ab".to_owned()), Ok(String::new()), Err(ErrorKind::FileTooLarge)]);
    }
}
