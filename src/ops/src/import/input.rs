//! Prepares the input for the JSON parser: converts UTF-16 to UTF-8 and recognizes files of the wrong kind.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use super::Format;

/// The number of leading bytes that are examined to identify a file.
const HEAD_BYTES: u64 = 512;

/// The UTF-8 byte order mark.
pub(super) const BOM: &[u8] = b"\xef\xbb\xbf";

/// Returns `input` as UTF-8, or an error if it is not JSON in the given form. Suggested commands refer to it as `file`.
pub(super) fn open<'a>(
    mut input: impl Read + 'a,
    form: Format,
    file: &str,
) -> Result<Box<dyn Read + 'a>, String> {
    let head = read_head(&mut input)?;
    if let Some(problem) = identify_binary(&head, form, file) {
        return Err(problem);
    }
    // JSON starts with an ASCII character, so a zero byte reveals UTF-16 even without a byte order mark.
    let unit: Option<fn([u8; 2]) -> u16> = match head[..] {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    };
    let input = Cursor::new(head).chain(input);
    let mut text: Box<dyn Read> = match unit {
        Some(unit) => {
            Box::new(Utf16 { input: BufReader::new(input), unit, decoded: Cursor::default(), error: None })
        }
        None => Box::new(input),
    };
    let head = read_head(&mut text)?;
    match identify_text(head.strip_prefix(BOM).unwrap_or(&head).trim_ascii_start(), form, file) {
        Some(problem) => Err(problem),
        None => Ok(Box::new(Cursor::new(head).chain(text))),
    }
}

fn read_head(input: &mut impl Read) -> Result<Vec<u8>, String> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| error.to_string())?;
    Ok(head)
}

/// Recognizes a binary file by its signature, and explains how to import its contents.
fn identify_binary(head: &[u8], form: Format, file: &str) -> Option<String> {
    let import = format!("eraft import -{}", form.flag());
    let convert = |kind: &str, tool: &str| Some(format!("this is {kind}; run: {tool} {file} | {import}"));
    match head {
        [0x1f, 0x8b, ..] => convert("a gzip file", "gzip -dc"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => convert("a zstd file", "zstd -dc"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => convert("an xz file", "xz -dc"),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => convert("a bzip2 file", "bzip2 -dc"),
        [b'P', b'K', 3, 4, ..] => convert("a zip archive", "unzip -p"),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => convert("UTF-32 text", "iconv -f UTF-32 -t UTF-8"),
        _ if head.get(257..263) == Some(b"ustar\0") || head.get(257..265) == Some(b"ustar  \0") => {
            convert("a tar archive", "tar -xOf")
        }
        _ if head.starts_with(b"ERAFTBK") => {
            Some(format!("this is an eraft backup; run: eraft backup restore {file}"))
        }
        _ if head.starts_with(b"REDIS0") => Some(format!(
            "this is a Redis RDB file; convert it with redis-rdb-tools: rdb --command json --escape raw --db 0 {file} | \
             eraft import - --from rdbtools --escape raw"
        )),
        // An etcd snapshot is a bbolt database, whose magic number follows a 16-byte page header.
        _ if head.get(16..20) == Some(&0xed0c_daed_u32.to_le_bytes()) => Some(format!(
            "this is an etcd snapshot; restore it with `etcdutl snapshot restore {file}`, start etcd on the result, and \
             run: etcdctl get --prefix '' -w json | eraft import - --from etcd"
        )),
        _ => None,
    }
}

/// Recognizes text that is not JSON, or JSON that the parser for `form` would misread.
fn identify_text(head: &[u8], form: Format, file: &str) -> Option<String> {
    let text = String::from_utf8_lossy(head);
    if text.is_empty() || text.starts_with(['{', '[']) {
        // In the output of redis-rdb-tools, each key starts a new line. Any other array of objects would be misread as
        // databases whose keys are the field names.
        let is_rdbtools = text.starts_with("[{\r") || text.starts_with("[{\n");
        let compact: String = text.split_whitespace().collect();
        let has = |field: &str| compact.contains(&format!("\"{field}\":"));
        let is_records = compact.starts_with("[{\"db\":") || compact.starts_with("[{\"key\":");
        if form == Format::Rdbtools
            && !is_rdbtools
            && is_records
            && has("key")
            && (has("type") || has("value"))
        {
            let form = if has("type") { Format::Redis } else { Format::Eraft };
            return Some(format!(
                "this is an array of records, not output of redis-rdb-tools; run: eraft import {file}{}",
                form.flag()
            ));
        }
        return None;
    }
    let first_line = text.lines().next().unwrap_or_default();
    if first_line.strip_prefix('*').is_some_and(|count| count.parse::<u32>().is_ok()) {
        return Some(
            "this is a Redis append-only file or protocol dump; load it into Redis and run: redis-dump -d 0 | eraft import \
             - --from redis"
                .to_owned(),
        );
    }
    let tables = [('\t', "TSV", "--itsv"), (';', "CSV", "--icsv --ifs ';'"), (',', "CSV", "--icsv")];
    let is_text = !text.contains('\0');
    Some(match tables.into_iter().find(|(separator, ..)| is_text && first_line.contains(*separator)) {
        Some((_, kind, flags)) => format!(
            "this looks like {kind}, but import reads JSON Lines; if the header names the columns key and value, convert it \
             with Miller: mlr {flags} --ojsonl --infer-none cat {file} | eraft import -"
        ),
        None => "this is not JSON; import reads JSON Lines such as {\"key\":\"k\",\"value\":\"v\"}, or with --from, the \
                 output of `etcdctl get -w json` or of a Redis dump tool"
            .to_owned(),
    })
}

/// Converts UTF-16 to UTF-8. Malformed input is an error, because replacing it would alter the data.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    decoded: Cursor<Vec<u8>>,
    /// An error to return once the text before it has been read.
    error: Option<io::Error>,
}

impl<R: BufRead> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<u16> {
        let mut bytes = [0; 2];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::other("the UTF-16 text ends in the middle of a character")
            }
            _ => error,
        })?;
        Ok((self.unit)(bytes))
    }

    /// Decodes up to a few KiB into `text`.
    fn decode(&mut self, text: &mut String) -> io::Result<()> {
        while text.len() < 4096 && !self.input.fill_buf()?.is_empty() {
            let first = self.next_unit()?;
            let second = if (0xd800..0xdc00).contains(&first) { Some(self.next_unit()?) } else { None };
            for character in char::decode_utf16([first].into_iter().chain(second)) {
                text.push(character.map_err(|error| io::Error::other(format!("invalid UTF-16: {error}")))?);
            }
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() && self.error.is_none() {
            let mut text = String::new();
            self.error = self.decode(&mut text).err();
            self.decoded = Cursor::new(text.into_bytes());
        }
        match self.decoded.read(buffer)? {
            0 => self.error.take().map_or(Ok(0), Err),
            read => Ok(read),
        }
    }
}
