//! Decompresses and decodes a history, so that the parsers see only UTF-8.
//!
//! Invariant: no character is altered. Invalid UTF-8 passes through, and [`Lines`](super::lines::Lines) reports its position.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

use crate::read::lines::Malformed;

const GZIP: &[u8] = &[0x1f, 0x8b];
const BUFFER_BYTES: usize = 1 << 16;

/// A buffered reader of UTF-8.
pub(crate) type Text<'r> = BufReader<Box<dyn Read + 'r>>;

/// Returns the input as UTF-8. Accepts UTF-8, and UTF-16 with a byte order mark (as written by PowerShell), optionally gzipped.
pub(crate) fn decoded<'r>(mut reader: impl Read + 'r) -> Result<Text<'r>, Malformed> {
    let head = read_head(&mut reader)?;
    let is_gzip = head == GZIP;
    let input = Cursor::new(head).chain(reader);
    if is_gzip {
        as_utf8(MultiGzDecoder::new(BufReader::with_capacity(BUFFER_BYTES, input)))
    } else {
        as_utf8(input)
    }
}

fn as_utf8<'r>(mut reader: impl Read + 'r) -> Result<Text<'r>, Malformed> {
    let head = read_head(&mut reader)?;
    let is_utf16 = matches!(head[..], [0xff, 0xfe] | [0xfe, 0xff]);
    let input = Cursor::new(head).chain(reader);
    let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
    let text: Box<dyn Read> =
        if is_utf16 { Box::new(Lossless(BufReader::new(text))) } else { Box::new(text) };
    Ok(BufReader::with_capacity(BUFFER_BYTES, text))
}

/// Reads the first two bytes, or fewer at the end of the input.
fn read_head(reader: &mut dyn Read) -> Result<Vec<u8>, Malformed> {
    let mut head = Vec::new();
    let read = reader.take(2).read_to_end(&mut head);
    read.map(|_| head).map_err(|error| Malformed::new(1, 1, format!("cannot read the input: {error}")))
}

/// Fails at U+FFFD, which the decoder substitutes for invalid UTF-16. The decoder fills the buffer with whole characters.
struct Lossless<R>(BufReader<R>);

impl<R: Read> Read for Lossless<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let text = self.0.fill_buf()?;
        let count = match memchr::memmem::find(text, "\u{fffd}".as_bytes()) {
            Some(0) => {
                return Err(io::Error::other(
                    "invalid UTF-16, or the replacement character U+FFFD; record the history as UTF-8",
                ));
            }
            end => (&text[..end.unwrap_or(text.len())]).read(buffer)?,
        };
        self.0.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::read::lines::{Lines, TEXT_BYTES_MAX};

    fn text_of(bytes: &[u8]) -> Result<String, Malformed> {
        Lines::new(decoded(bytes)?).rest(TEXT_BYTES_MAX).map(|(text, _)| text)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(bytes).unwrap();
        packed.finish().unwrap()
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn decoded_gives_the_same_text_for_every_supported_encoding() {
        for text in ["", "a", "ab", "{:f :read} ; ä𝄞\n{:f :write}", &"ä𝄞".repeat(10_000)] {
            let marked = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
            let (little, big) = (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for stored in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                assert_eq!(text_of(stored).as_deref(), Ok(text));
                assert_eq!(text_of(&gzip(stored)).as_deref(), Ok(text));
            }
        }
        assert_eq!(text_of("\u{feff}\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }

    #[test]
    fn decoded_rejects_invalid_text_at_its_position() {
        let start = utf16("\u{feff}a\nb", u16::to_le_bytes);
        for (bytes, cause) in [
            ([&start[..], b"\x00\xd8c\0"].concat(), "invalid UTF-16"),
            ([&start[..], b"\x00\xd8"].concat(), "invalid UTF-16"),
            ([&start[..], b"c"].concat(), "invalid UTF-16"),
            (b"\xef\xbb\xbfa\nb\xe9".to_vec(), "invalid UTF-8"),
        ] {
            let error = text_of(&bytes).unwrap_err();
            assert!((error.line, error.column) == (2, 2) && error.message.contains(cause), "{error}");
        }
    }

    #[test]
    fn unsupported_files_are_rejected_with_the_fix() {
        for (bytes, fix) in [
            (utf16("{:f :read}\n", u16::to_le_bytes), "byte order mark"),
            (utf16("{:f :read}\n", u16::to_be_bytes), "byte order mark"),
            (b"JEPSEN\0\0\0\x01".to_vec(), "history.edn"),
            (b"PK\x03\x04\x14\0".to_vec(), "uncompressed or gzipped"),
            (b"\x28\xb5\x2f\xfd\n".to_vec(), "uncompressed or gzipped"),
            (b"{:f :read} ; comment\r{:f :write}\r".to_vec(), "LF or CRLF"),
        ] {
            let error = text_of(&bytes).unwrap_err();
            assert!(error.message.contains(fix), "{error}");
        }
    }
}
