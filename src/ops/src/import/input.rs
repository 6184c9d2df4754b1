//! Decodes the input for the JSON parser, and rejects input that is not JSON text.
//!
//! Invariant: no character is altered. Invalid UTF-8 passes through, and the parser reports its position.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

use super::Format;

/// The number of leading bytes that are checked before parsing starts.
const HEAD_BYTES: u64 = 1024;

const NOT_JSON: &str = "this is not JSON text; import reads JSON Lines such as {\"key\":\"k\",\"value\":\"v\"}, or with --from, \
                        the output of `etcdctl get -w json` or of a Redis dump tool. The input must be uncompressed, and in \
                        UTF-8, or in UTF-16 with a byte order mark; docs/operate/BACKUP.md shows how to convert other files";

/// Returns `input` as UTF-8, or an error if it is not JSON in the given form. Suggested commands refer to it as `file`.
pub(super) fn open<'a>(
    mut input: impl Read + 'a,
    form: Format,
    file: &str,
) -> Result<Box<dyn Read + 'a>, String> {
    let (mut head, mut start) = (Vec::new(), Vec::new());
    (&mut input).take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| error.to_string())?;
    decoded(&head[..]).read_to_end(&mut start).map_err(|error| error.to_string())?;
    check_start(&String::from_utf8_lossy(start.trim_ascii_start()), form, file)?;

    let is_utf16 = matches!(head[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    let text = decoded(Cursor::new(head).chain(input));
    Ok(if is_utf16 { Box::new(Lossless(BufReader::new(text))) } else { Box::new(text) })
}

fn decoded(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Rejects text that is not JSON, and JSON that the parser for `form` would misread.
fn check_start(text: &str, form: Format, file: &str) -> Result<(), String> {
    // In UTF-16 without a byte order mark, a zero byte can follow the first bracket.
    if !matches!(text.as_bytes(), [] | [b'{' | b'['] | [b'{' | b'[', 1..=u8::MAX, ..]) {
        return Err(NOT_JSON.to_owned());
    }
    // In the output of redis-rdb-tools, each key starts a new line. Any other array of objects would be misread as
    // databases whose keys are the field names.
    let is_rdbtools = text.starts_with("[{\r") || text.starts_with("[{\n");
    let compact: String = text.split_whitespace().collect();
    let has = |field: &str| compact.contains(&format!("\"{field}\":"));
    let is_records = compact.starts_with("[{\"db\":") || compact.starts_with("[{\"key\":");
    if form == Format::Rdbtools && !is_rdbtools && is_records && has("key") && (has("type") || has("value")) {
        let form = if has("type") { Format::Redis } else { Format::Eraft };
        return Err(format!(
            "this is an array of records, not output of redis-rdb-tools; run: eraft import {file}{}",
            form.flag()
        ));
    }
    Ok(())
}

/// Fails at U+FFFD, which the decoder substitutes for invalid UTF-16. The decoder fills the buffer with whole characters.
struct Lossless<R>(BufReader<R>);

impl<R: Read> Read for Lossless<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let text = self.0.fill_buf()?;
        let count = match memchr::memmem::find(text, "\u{fffd}".as_bytes()) {
            Some(0) => {
                return Err(io::Error::other(
                    "invalid UTF-16, or the replacement character U+FFFD; export the data again as UTF-8",
                ));
            }
            end => (&text[..end.unwrap_or(text.len())]).read(buffer)?,
        };
        self.0.consume(count);
        Ok(count)
    }
}
