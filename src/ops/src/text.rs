//! Parses and formats the values that occur in messages, settings and input files.

use std::str::FromStr as _;

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use eraft_base::types::ShardId;
use eraft_base::untrusted::excerpt;
use shlex::try_quote;

/// Parses a size such as `1048576`, `64KiB` or `1MiB`.
pub fn byte_count(text: &str) -> Result<usize, String> {
    let size = bytesize::ByteSize::from_str(text).map_err(|_| "expected a size such as 4096 or 1MiB")?;
    usize::try_from(size.as_u64()).map_err(|_| "too large".to_owned())
}

/// Parses pairs of hexadecimal digits.
pub fn parse_hex(text: &str) -> Result<Bytes, String> {
    let text = text.trim();
    if !text.len().is_multiple_of(2) {
        return Err(format!("{} hexadecimal digits; the count must be even", text.len()));
    }
    let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes());
    bytes.map(Bytes::from).map_err(|_| format!("\"{}\" is not hexadecimal", excerpt(text)))
}

/// Formats bytes as hexadecimal digits.
pub fn to_hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Formats bytes on one line. Printable text is unchanged, and anything else is escaped.
pub fn on_a_line(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control()) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// The maximum number of characters of a key that a message shows.
const SHOWN_MAX: usize = 200;

/// Formats a key for a message.
pub fn shown(key: &[u8]) -> String {
    let text = on_a_line(key);
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("\"{}…\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

/// Joins arguments into a shell command, quoting them as needed.
pub fn command_line<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/:,=".contains(&byte);
    let quoted = words.into_iter().map(|word| match !word.is_empty() && word.bytes().all(is_plain) {
        true => word.into(),
        false => try_quote(word).unwrap_or_default(), // fails for a zero byte, which no argument can have
    });
    quoted.collect::<Vec<_>>().join(" ")
}

/// Formats shards as ranges, such as `0-4,7`, or `-` if there are none. They must be in ascending order.
pub fn ranges(shards: impl IntoIterator<Item = ShardId>) -> String {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for ShardId(shard) in shards {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == shard => *last = shard,
            _ => runs.push((shard, shard)),
        }
    }
    let shown = runs.iter().map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    let shown: Vec<_> = shown.collect();
    if shown.is_empty() { "-".to_owned() } else { shown.join(",") }
}

/// Formats a list for a sentence: `a`, `a and b`, `a, b and c`.
pub(crate) fn listed(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    match (names.pop(), names.is_empty()) {
        (None, _) => String::new(),
        (Some(last), true) => last,
        (Some(last), false) => format!("{} and {last}", names.join(", ")),
    }
}

/// Formats shards as `shard 3` or `shards 3-5`. They must be in ascending order.
pub(crate) fn shard_list(shards: impl IntoIterator<Item = ShardId>) -> String {
    let shards: Vec<ShardId> = shards.into_iter().collect();
    format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, ranges(shards))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_goes_both_ways() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(parse_hex(&to_hex(&bytes)).unwrap(), bytes);
        assert_eq!(parse_hex("").unwrap(), "");
        for bad in ["0", "0g", "+1", "é"] {
            assert!(parse_hex(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_key_is_shown_on_one_line_whatever_is_in_it() {
        assert_eq!(on_a_line("größe".as_bytes()), "größe");
        assert_eq!(on_a_line(b"a\tb\n"), "a\\tb\\n");
        assert_eq!(on_a_line(b"\xff"), "\\xff");
        assert_eq!(shown("größe".as_bytes()), "\"größe\"");
        assert_eq!(shown("ö".repeat(SHOWN_MAX + 1).as_bytes()), format!("\"{}…\"", "ö".repeat(SHOWN_MAX)));
    }

    #[test]
    fn texts_from_elsewhere_are_one_word_of_a_command() {
        assert_eq!(command_line(["eraft", "--cluster", "a:1,2=b:1"]), "eraft --cluster a:1,2=b:1");
        assert_eq!(
            command_line(["eraft", "--cluster-id", "$(reboot) it's"]),
            r#"eraft --cluster-id '$(reboot) it'"'s""#
        );
    }

    #[test]
    fn neighbours_are_shown_as_ranges() {
        let of = |shards: &[u64]| ranges(shards.iter().copied().map(ShardId));
        assert_eq!([of(&[]), of(&[3]), of(&[0, 1]), of(&[0, 1, 2, 4, 6, 7])], ["-", "3", "0-1", "0-2,4,6-7"]);
    }
}
