//! Detects a file's compression and encoding from its first bytes, and converts it to UTF-8.
//!
//! Invariant: a file is either decoded completely or rejected with an error that names its type. Only line endings are
//! altered.

use std::io::{BufRead, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;

use crate::read::lines::{Malformed, TEXT_BYTES_MAX};

/// The number of leading bytes that are inspected to detect the encoding and line endings.
const SAMPLE_BYTES_MAX: usize = 1 << 12;

const GZIP: &[u8] = &[0x1f, 0x8b];

/// The signatures of unsupported file types, with their error messages.
const REFUSED: [(&[u8], &str); 5] = [
    (
        b"JEPSEN",
        "this is test.jepsen, Jepsen's binary record of a run; check history.edn in the same directory instead",
    ),
    (b"PK\x03\x04", "this is a zip archive; extract it and check the history inside"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "zstd compression is not supported; decompress the file, or use gzip"),
    (&[0xfd, b'7', b'z', b'X', b'Z'], "xz compression is not supported; decompress the file, or use gzip"),
    (b"BZh", "bzip2 compression is not supported; decompress the file, or use gzip"),
];

/// Returns the input as UTF-8. Accepts UTF-8 and UTF-16 (as written by PowerShell), optionally gzipped.
pub(crate) fn decoded<'r>(reader: &'r mut dyn BufRead) -> Result<Box<dyn BufRead + 'r>, Malformed> {
    let (first, packed) = begun(Box::new(reader))?;
    if !first.starts_with(GZIP) {
        return as_utf8(&first, packed);
    }
    let (first, unpacked) = begun(Box::new(BufReader::new(MultiGzDecoder::new(packed))))?;
    as_utf8(&first, unpacked)
}

/// Returns the leading bytes, and a reader that still yields the whole input.
fn begun<'r>(mut reader: Box<dyn BufRead + 'r>) -> Result<(Vec<u8>, Box<dyn BufRead + 'r>), Malformed> {
    let mut first = Vec::with_capacity(SAMPLE_BYTES_MAX);
    (&mut reader).take(SAMPLE_BYTES_MAX as u64).read_to_end(&mut first).map_err(unreadable)?;
    Ok((first.clone(), Box::new(Cursor::new(first).chain(reader))))
}

/// Reads the whole input, which can be a thousand times the size of its gzip file.
fn read_all(reader: impl Read, limit: usize) -> Result<Vec<u8>, Malformed> {
    let mut bytes = Vec::new();
    reader.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > limit { Err(Malformed::too_large(1, limit)) } else { Ok(bytes) }
}

fn unreadable(error: std::io::Error) -> Malformed {
    Malformed::new(1, 1, format!("cannot read the input: {error}"))
}

fn as_utf8<'r>(first: &[u8], reader: Box<dyn BufRead + 'r>) -> Result<Box<dyn BufRead + 'r>, Malformed> {
    if let Some((_, message)) = REFUSED.iter().find(|(signature, _)| first.starts_with(signature)) {
        return Err(Malformed::new(1, 1, *message));
    }
    // The byte-order mark is optional, because a UTF-8 history never contains a zero byte.
    let unit: fn([u8; 2]) -> u16 = match first {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => u16::from_be_bytes,
        _ => return with_line_feeds(first, reader),
    };
    let bytes = read_all(reader, TEXT_BYTES_MAX)?;
    let mut text = String::with_capacity(bytes.len() / 2);
    let (pairs, rest) = bytes.as_chunks::<2>();
    let wrong = |text: &str| {
        let (line, column) = end_of(text);
        Malformed::new(line, column, "invalid UTF-16: incomplete character")
    };
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(character.map_err(|_| wrong(&text))?);
    }
    if rest.is_empty() { Ok(Box::new(Cursor::new(text.into_bytes()))) } else { Err(wrong(&text)) }
}

/// Converts line endings to line feeds if the input uses only carriage returns.
fn with_line_feeds<'r>(
    first: &[u8],
    reader: Box<dyn BufRead + 'r>,
) -> Result<Box<dyn BufRead + 'r>, Malformed> {
    if first.contains(&b'\n') || !first.contains(&b'\r') {
        return Ok(reader);
    }
    let mut bytes = read_all(reader, TEXT_BYTES_MAX)?;
    if !bytes.contains(&b'\n') {
        bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    Ok(Box::new(Cursor::new(bytes)))
}

/// Returns the line and column just past the end of `text`.
fn end_of(text: &str) -> (usize, usize) {
    let last = text.rfind('\n').map_or(0, |end| end + 1);
    (1 + text.matches('\n').count(), text.len() - last + 1)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn text_of(bytes: &[u8]) -> Result<String, Malformed> {
        let mut bytes = bytes;
        let mut text = String::new();
        decoded(&mut bytes)?.read_to_string(&mut text).unwrap();
        Ok(text)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(bytes).unwrap();
        packed.finish().unwrap()
    }

    #[test]
    fn a_text_is_the_same_however_it_is_stored() {
        let text = "{:f :read} ; ä𝄞\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for (mark, stored) in [
            ("", text.as_bytes().to_vec()),
            ("\u{feff}", [&[0xff, 0xfe], &little[..]].concat()),
            ("", little),
        ]
        .into_iter()
        .chain([("\u{feff}", [&[0xfe, 0xff], &big[..]].concat()), ("", big)])
        {
            let expected = format!("{mark}{text}");
            assert_eq!(text_of(&stored).as_ref(), Ok(&expected));
            assert_eq!(text_of(&gzip(&stored)), Ok(expected));
        }
        for short in ["", "a", "ab"] {
            assert_eq!(text_of(short.as_bytes()).as_deref(), Ok(short));
        }
    }

    #[test]
    fn a_carriage_return_alone_ends_a_line() {
        assert_eq!(text_of(b"a\rb\r").as_deref(), Ok("a\nb\n"));
        let long = "a".repeat(SAMPLE_BYTES_MAX) + "\rb\r\n";
        for text in ["a\r\nb\r\n", "a\rb\n", &long] {
            assert_eq!(text_of(text.as_bytes()).as_deref(), Ok(text));
        }
    }

    #[test]
    fn what_is_not_read_is_named() {
        assert!(text_of(b"JEPSEN\0\0\0\x01").unwrap_err().message.contains("check history.edn"));
        assert!(text_of(b"PK\x03\x04rest").unwrap_err().message.contains("zip archive"));
        let torn = [&[0xff, 0xfe], &b"a\0\n\0b\0"[..], &[0x00, 0xd8, b'c', 0]].concat();
        let error = text_of(&torn).unwrap_err();
        assert_eq!((error.line, error.column), (2, 2), "{error}");
        assert_eq!(text_of(&[&torn[..7], &[0]].concat()).as_deref(), Ok("\u{feff}a\nb"));
        assert!(text_of(&torn[..7]).is_err(), "half of the last character");
    }

    #[test]
    fn read_all_stops_at_the_size_limit() {
        assert_eq!(read_all(&b"abc"[..], 3), Ok(b"abc".to_vec()));
        assert!(read_all(std::io::repeat(b'a'), 1024).unwrap_err().message.contains("size limit of 1 KiB"));
    }
}
