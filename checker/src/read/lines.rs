//! A line reader that tracks line numbers, and the error type for malformed input.

use std::io::{self, BufRead, BufReader, Read};

use bytesize::ByteSize;

/// The size limit of one line, far above what recorders write.
const LINE_BYTES_MAX: usize = 64 << 20;

/// The size limit of a history, after decompression, in a format whose whole text must be in memory to be parsed.
pub(crate) const TEXT_BYTES_MAX: usize = 2 << 30;

/// The kinds of [`Malformed`] that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Empty,
    NoHeader,
    TooLarge,
    Other,
}

/// An error in a history file. A malformed history never gets a verdict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}:{column}: {message}")]
pub struct Malformed {
    /// The 1-based line number.
    pub line: usize,
    /// The 1-based column, in bytes.
    pub column: usize,
    /// A description of the problem, with control characters escaped.
    pub message: String,
    pub(crate) cause: Cause,
}

impl Malformed {
    pub(crate) fn new(line: usize, column: usize, message: impl Into<String>) -> Malformed {
        Malformed {
            line,
            column: column.max(1),
            message: crate::text::message(&message.into()),
            cause: Cause::Other,
        }
    }

    /// The error for input that has no line, and so no format or model.
    pub(crate) fn empty() -> Malformed {
        Malformed {
            cause: Cause::Empty,
            ..Malformed::new(1, 1, "the input is empty; expected a header or events")
        }
    }

    /// Whether the only problem is that the input has no line.
    pub fn is_empty_input(&self) -> bool {
        self.cause == Cause::Empty
    }

    /// The error for a history that passes the size limit of `limit` bytes at `line`.
    pub(crate) fn too_large(line: usize, limit: usize) -> Malformed {
        let message = format!(
            "the history exceeds the size limit of {} for its format; convert it to JSON Lines, which are read line \
             by line",
            ByteSize(limit as u64)
        );
        Malformed { cause: Cause::TooLarge, ..Malformed::new(line, 1, message) }
    }

    /// Whether the input is past the size limit of its format.
    pub fn is_too_large(&self) -> bool {
        self.cause == Cause::TooLarge
    }
}

/// A line and its number.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) number: usize,
    /// The byte offset of `text` within its line.
    pub(crate) before: usize,
    pub(crate) text: String,
    /// Whether the line ends with a line break. If not, the file may be truncated.
    pub(crate) ended: bool,
}

impl Line {
    /// Creates an error at `column` of `text`.
    pub(crate) fn malformed(&self, column: usize, message: impl Into<String>) -> Malformed {
        Malformed::new(self.number, self.before + column.max(1), message)
    }
}

/// Returns the byte offset of `part`, which must be a subslice of `text`.
pub(crate) fn offset(text: &str, part: &str) -> usize {
    part.as_ptr() as usize - text.as_ptr() as usize
}

/// Iterates over the non-blank lines of a reader.
pub(crate) struct Lines<R> {
    /// Lines to return before reading more input.
    given: std::vec::IntoIter<Line>,
    reader: R,
    number: usize,
    /// The most recent line. Its buffer is reused for the next one.
    last: Line,
    /// Whether `next` will return `last` again.
    peeked: bool,
}

impl<R: Read> Lines<BufReader<R>> {
    /// Whether a complete line is buffered, so that `next` will not block.
    pub(crate) fn has_line(&self) -> bool {
        self.peeked || self.given.len() > 0 || memchr::memchr(b'\n', self.reader.buffer()).is_some()
    }
}

impl Lines<io::Empty> {
    /// Creates a reader over lines that were already read.
    pub(crate) fn given(lines: Vec<Line>) -> Self {
        Lines { given: lines.into_iter(), ..Lines::new(io::empty()) }
    }
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        let last = Line { number: 0, before: 0, text: String::new(), ended: false };
        Lines { given: Vec::new().into_iter(), reader, number: 0, last, peeked: false }
    }

    /// Skips lines until `is_it` matches, leaving that line for `next`. Returns false at the end of the input.
    pub(crate) fn skip_to(&mut self, mut is_it: impl FnMut(&Line) -> bool) -> Result<bool, Malformed> {
        while let Some(line) = self.peek()? {
            if is_it(line) {
                return Ok(true);
            }
            self.peeked = false;
        }
        Ok(false)
    }

    /// Pushes back the most recently read lines, so that `next` returns them again.
    pub(crate) fn give_back(&mut self, mut lines: Vec<Line>) {
        lines.extend(self.given.by_ref());
        self.given = lines.into_iter();
    }

    /// Returns the next line without consuming it.
    pub(crate) fn peek(&mut self) -> Result<Option<&Line>, Malformed> {
        self.peeked = self.next()?.is_some();
        Ok(self.peeked.then_some(&self.last))
    }

    /// Returns the remaining text and the number of its first line, or an error if the text exceeds `limit` bytes.
    pub(crate) fn rest(&mut self, limit: usize) -> Result<(String, usize), Malformed> {
        let first = self.peek()?.map_or(1, |line| line.number);
        let (mut text, mut number) = (String::new(), first);
        while let Some(line) = self.next()? {
            if text.len() + (line.number - number) + line.text.len() > limit {
                return Err(Malformed::too_large(line.number, limit));
            }
            // Restore skipped blank lines to preserve line numbers.
            text.extend(std::iter::repeat_n('\n', line.number - number));
            number = line.number;
            text.push_str(&line.text);
        }
        Ok((text, first))
    }

    /// Reads through the next line break, or until the size limit of a line.
    fn read_line(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        while bytes.len() < LINE_BYTES_MAX && bytes.last() != Some(&b'\n') {
            let found = match self.reader.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                found => found?,
            };
            if found.is_empty() {
                break;
            }
            let found = &found[..found.len().min(LINE_BYTES_MAX - bytes.len())];
            let count = memchr::memchr(b'\n', found).map_or(found.len(), |end| end + 1);
            bytes.extend_from_slice(&found[..count]);
            self.reader.consume(count);
        }
        Ok(())
    }

    /// Returns the next line, or `None` at the end of the input.
    pub(crate) fn next(&mut self) -> Result<Option<&Line>, Malformed> {
        if std::mem::take(&mut self.peeked) {
            return Ok(Some(&self.last));
        }
        if let Some(line) = self.given.next() {
            self.last = line;
            return Ok(Some(&self.last));
        }
        loop {
            let mut bytes = std::mem::take(&mut self.last.text).into_bytes();
            bytes.clear();
            self.number += 1;
            let number = self.number;
            self.read_line(&mut bytes).map_err(|error| {
                Malformed::new(number, bytes.len() + 1, format!("cannot read the input: {error}"))
            })?;
            if bytes.is_empty() {
                return Ok(None);
            }
            if number == 1 {
                check_first_line(&bytes)?;
            }
            if bytes.len() == LINE_BYTES_MAX && bytes.last() != Some(&b'\n') {
                return Err(Malformed::new(
                    number,
                    1,
                    format!(
                        "the line exceeds the size limit of {}; write one event per line",
                        ByteSize(LINE_BYTES_MAX as u64)
                    ),
                ));
            }
            let mut text = String::from_utf8(bytes).map_err(|error| {
                let column = error.utf8_error().valid_up_to() + 1;
                let message = "invalid UTF-8; the history must be UTF-8 text, uncompressed or gzipped, with binary keys and \
                               values written as {\"hex\":\"…\"}";
                Malformed::new(number, column, message)
            })?;
            let ended = text.ends_with('\n');
            text.truncate(text.trim_end_matches(['\n', '\r']).len());
            self.last = Line { number, before: 0, text, ended };
            if !self.last.text.trim().is_empty() {
                return Ok(Some(&self.last));
            }
        }
    }
}

/// Rejects a file that is not text with supported line endings.
fn check_first_line(line: &[u8]) -> Result<(), Malformed> {
    if let Some(at) = memchr::memchr(0, line) {
        let message = "a zero byte, so this is not a text file; pass a history such as history.edn, uncompressed or gzipped, in \
                       UTF-8 or in UTF-16 with a byte order mark";
        return Err(Malformed::new(1, at + 1, message));
    }
    // The whole file would count as one line, and a comment in EDN would hide all later operations.
    if !line.ends_with(b"\n")
        && let Some(at) = memchr::memchr(b'\r', line.trim_ascii_end())
    {
        let message =
            "the lines end with a carriage return only; convert them to LF or CRLF, as with `tr '\\r' '\\n'`";
        return Err(Malformed::new(1, at + 1, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_count_but_do_not_show() {
        let mut lines = Lines::new("a\n\n  \r\nb".as_bytes());
        assert_eq!(lines.peek().unwrap().unwrap().text, "a");
        let first = lines.next().unwrap().unwrap();
        assert_eq!((first.number, first.text.as_str(), first.ended), (1, "a", true));
        let last = lines.next().unwrap().unwrap();
        assert_eq!((last.number, last.text.as_str(), last.ended), (4, "b", false));
        assert!(lines.next().unwrap().is_none());
    }

    #[test]
    fn the_rest_keeps_its_line_numbers() {
        let mut lines = Lines::new("\na\n\nb\nc\n".as_bytes());
        assert_eq!(lines.rest(TEXT_BYTES_MAX), Ok(("a\n\nb\nc".to_owned(), 2)));
        assert_eq!(lines.rest(TEXT_BYTES_MAX), Ok((String::new(), 1)));
    }

    #[test]
    fn broken_text_is_located() {
        let error = Lines::new(&b"a\nbc\xff"[..]);
        let mut lines = error;
        lines.next().unwrap();
        let error = lines.next().unwrap_err();
        assert_eq!((error.line, error.column), (2, 3));
    }

    #[test]
    fn rest_stops_at_the_size_limit() {
        let rest = |limit| Lines::new("ab\n\ncd\n".as_bytes()).rest(limit);
        assert!(rest(6).is_ok());
        assert_eq!(rest(5), Err(Malformed::too_large(3, 5)));
    }
}
