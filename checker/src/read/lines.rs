//! Lines of a file, with their numbers, and errors that say where something is wrong.

use std::io::{self, BufRead, BufReader, Read};

use crate::report::sized;

/// The longest line that is read: more than any recorder writes, and less than the machine's memory.
const LINE_BYTES_MAX: usize = 64 << 20;

/// The size limit of a history, after decompression, in a format whose whole text must be in memory to be parsed.
pub(crate) const TEXT_BYTES_MAX: usize = 2 << 30;

/// A history that cannot be read. It never becomes a verdict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}:{column}: {message}")]
pub struct Malformed {
    /// The line, counted from 1.
    pub line: usize,
    /// The column in bytes, counted from 1.
    pub column: usize,
    /// What is wrong and what was expected.
    pub message: String,
}

impl Malformed {
    pub(crate) fn new(line: usize, column: usize, message: impl Into<String>) -> Malformed {
        Malformed { line, column: column.max(1), message: crate::text::message(&message.into()) }
    }

    /// The error for a history that passes the size limit of `limit` bytes at `line`.
    pub(crate) fn too_large(line: usize, limit: usize) -> Malformed {
        let message = format!(
            "the history exceeds the size limit of {} for its format; convert it to UTF-8 JSON Lines, which are read line \
             by line",
            sized(limit)
        );
        Malformed::new(line, 1, message)
    }
}

/// A line and its number.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) number: usize,
    /// What comes before the text on the same line, in bytes.
    pub(crate) before: usize,
    pub(crate) text: String,
    /// Whether the end of the line is there. Otherwise the file ends in it, and some of it may be missing.
    pub(crate) ended: bool,
}

impl Line {
    /// The text is wrong at `column`.
    pub(crate) fn malformed(&self, column: usize, message: impl Into<String>) -> Malformed {
        Malformed::new(self.number, self.before + column.max(1), message)
    }
}

/// Where `part` begins in `text`, of which it is a part, in bytes.
pub(crate) fn offset(text: &str, part: &str) -> usize {
    part.as_ptr() as usize - text.as_ptr() as usize
}

/// A reader that is followed is asked for so much at a time.
const FOLLOWED_BYTES: usize = 1 << 16;

/// The lines of a reader that are not blank.
pub(crate) struct Lines<R> {
    /// What comes before all that the reader has.
    given: std::vec::IntoIter<Line>,
    reader: R,
    number: usize,
    /// The last line that is not blank. The next one takes its memory.
    last: Line,
    /// Whether `next` will return it again.
    peeked: bool,
}

impl<R: Read> Lines<BufReader<R>> {
    /// The lines of a reader that may have to wait for some of them.
    pub(crate) fn followed(reader: R) -> Self {
        Lines::new(BufReader::with_capacity(FOLLOWED_BYTES, reader))
    }

    /// Whether a line is in the buffer already, so that reading it does not wait.
    pub(crate) fn has_line(&self) -> bool {
        self.peeked || self.given.len() > 0 || memchr::memchr(b'\n', self.reader.buffer()).is_some()
    }
}

impl Lines<io::Empty> {
    /// Lines that were read already.
    pub(crate) fn given(lines: Vec<Line>) -> Self {
        Lines { given: lines.into_iter(), ..Lines::new(io::empty()) }
    }
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        let last = Line { number: 0, before: 0, text: String::new(), ended: false };
        Lines { given: Vec::new().into_iter(), reader, number: 0, last, peeked: false }
    }

    /// Goes to the next line of which `is_it` is true, which `next` will return. Says whether there is one.
    pub(crate) fn skip_to(&mut self, mut is_it: impl FnMut(&Line) -> bool) -> Result<bool, Malformed> {
        while let Some(line) = self.peek()? {
            if is_it(line) {
                return Ok(true);
            }
            self.peeked = false;
        }
        Ok(false)
    }

    /// Lines that `next` has returned, all since some line, and will return again.
    pub(crate) fn give_back(&mut self, mut lines: Vec<Line>) {
        lines.extend(self.given.by_ref());
        self.given = lines.into_iter();
    }

    /// The next line, which `next` will return again.
    pub(crate) fn peek(&mut self) -> Result<Option<&Line>, Malformed> {
        self.peeked = self.next()?.is_some();
        Ok(self.peeked.then_some(&self.last))
    }

    /// Everything from the next line on, and the number of that line.
    pub(crate) fn rest(&mut self, limit: usize) -> Result<(String, usize), Malformed> {
        let first = self.peek()?.map_or(1, |line| line.number);
        let (mut text, mut number) = (String::new(), first);
        while let Some(line) = self.next()? {
            if text.len() + (line.number - number) + line.text.len() > limit {
                return Err(Malformed::too_large(line.number, limit));
            }
            // Blank lines were left out, but count.
            text.extend(std::iter::repeat_n('\n', line.number - number));
            number = line.number;
            text.push_str(&line.text);
        }
        Ok((text, first))
    }

    /// Reads up to the end of a line, and with it; or as much as a line may have.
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

    /// The next line, `None` at the end.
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
            self.read_line(&mut bytes)
                .map_err(|error| Malformed::new(number, 1, format!("cannot read the input: {error}")))?;
            if bytes.is_empty() {
                return Ok(None);
            }
            if bytes.len() == LINE_BYTES_MAX && bytes.last() != Some(&b'\n') {
                return Err(Malformed::new(
                    number,
                    1,
                    format!(
                        "the line exceeds the size limit of {}; write one event per line",
                        sized(LINE_BYTES_MAX)
                    ),
                ));
            }
            let mut text = String::from_utf8(bytes).map_err(|error| {
                let column = error.utf8_error().valid_up_to() + 1;
                Malformed::new(
                    number,
                    column,
                    "invalid UTF-8; write binary keys and values as {\"hex\":\"…\"}",
                )
            })?;
            // What some editors put before the text.
            if number == 1 && text.starts_with('\u{feff}') {
                text.drain(..'\u{feff}'.len_utf8());
            }
            let ended = text.ends_with('\n');
            text.truncate(text.trim_end_matches(['\n', '\r']).len());
            self.last = Line { number, before: 0, text, ended };
            if !self.last.text.trim().is_empty() {
                return Ok(Some(&self.last));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_count_but_do_not_show() {
        let mut lines = Lines::new("\u{feff}a\n\n  \r\nb".as_bytes());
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
