//! The results log of a campaign, from which the campaign can resume after a kill, and its parts can be merged.
//!
//! A log is a JSON Lines file: a header that identifies the campaign, then the results in the order of their seeds, and a last
//! line that marks a finished campaign. Each simulator has its own types for the header and the results.

mod lock;

use std::fmt::Display;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

pub use lock::{claim, is_written};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;

/// The size limit of one line, which usually has a few KB.
const LINE_BYTES_MAX: u64 = 64 << 20;
/// The last line of a campaign that was not interrupted.
const OVER: &[u8] = br#"{"campaign":"over"}"#;

/// Why a log cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {cause}")]
pub struct LogError {
    /// The file, and perhaps the number of a line.
    place: String,
    cause: String,
}

impl LogError {
    fn new(place: impl Display, cause: impl Display) -> Self {
        Self { place: place.to_string(), cause: cause.to_string() }
    }
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Self {
        Self::usage(error.to_string())
    }
}

/// Reads a log line by line, because a campaign may have millions of runs.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    /// The number of the current line, and its text without the line break.
    number: u64,
    line: Vec<u8>,
    is_over: bool,
}

impl Reader {
    /// Opens a log, and reads its header.
    pub fn open<Head: DeserializeOwned>(path: &Path) -> Result<(Head, Self), LogError> {
        let file = BufReader::new(File::open(path).map_err(|error| LogError::new(path.display(), error))?);
        let mut reader = Self::on(path, file);
        if !reader.advance()? {
            return Err(reader.error("empty"));
        }
        let head = serde_json::from_slice(&reader.line)
            .map_err(|error| reader.error(format!("not a campaign results file: {error}")))?;
        Ok((head, reader))
    }

    fn on(path: &Path, file: BufReader<File>) -> Self {
        Self { path: path.to_owned(), file, number: 0, line: Vec::new(), is_over: false }
    }

    /// Returns the next result, or `None` at the end. A last line that a crash has truncated is ignored.
    pub fn read<Line: DeserializeOwned>(&mut self) -> Result<Option<Line>, LogError> {
        while self.advance()? {
            match serde_json::from_slice(&self.line) {
                _ if self.is_over => {}
                Ok(line) => return Ok(Some(line)),
                Err(_) if self.file.fill_buf().is_ok_and(<[u8]>::is_empty) => break,
                Err(error) => return Err(self.error(error)),
            }
        }
        Ok(None)
    }

    /// Whether the campaign has finished. This is known once [`read`](Self::read) has returned `None`.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Moves to the next line. Returns false at the end of the file.
    fn advance(&mut self) -> Result<bool, LogError> {
        self.line.clear();
        self.number += 1;
        match self.file.by_ref().take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut self.line) {
            Ok(0) => return Ok(false),
            Ok(length) if length as u64 > LINE_BYTES_MAX => {
                return Err(self.error("the line exceeds the size limit of 64 MiB"));
            }
            Ok(_) => self.line.truncate(self.line.trim_ascii_end().len()),
            Err(error) => return Err(self.error(error)),
        }
        self.is_over = self.line == OVER;
        Ok(true)
    }

    fn error(&self, cause: impl Display) -> LogError {
        LogError::new(format_args!("{}:{}", self.path.display(), self.number), cause)
    }
}

/// Appends to a log while the campaign runs, and holds its lock.
#[derive(Debug)]
pub struct Writer {
    path: PathBuf,
    file: File,
}

impl Writer {
    /// Creates a log that contains `lines`, and its directory. The log replaces an existing file only once it is fully written, so
    /// neither a kill nor a full disk destroys the old results.
    pub fn create(
        path: &Path,
        head: &impl Serialize,
        lines: impl IntoIterator<Item = impl Serialize>,
    ) -> Result<Self, LogError> {
        let named = |error| LogError::new(path.display(), error);
        path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(named)?;
        // Containers that share a volume have the same process IDs.
        let beside = path.with_extension(format!("{:016x}.new", RandomState::new().hash_one(path)));
        let mut writer = Self::on(path, File::create(&beside).map_err(named)?);
        claim(&writer.file);
        let written = writer.line(head).and_then(|()| lines.into_iter().try_for_each(|it| writer.line(&it)));
        let placed = written.and_then(|()| std::fs::rename(&beside, path).map_err(named));
        if placed.is_err() {
            let _ = std::fs::remove_file(&beside);
        }
        placed.map(|()| writer)
    }

    /// Appends to an open file, which errors call `path`.
    pub fn on(path: &Path, file: File) -> Self {
        Self { path: path.to_owned(), file }
    }

    /// Writes a line without buffering, because the process may be killed at any time.
    pub fn line(&mut self, value: &impl Serialize) -> Result<(), LogError> {
        let text = serde_json::to_vec(value).map_err(|error| LogError::new(self.path.display(), error))?;
        self.text(&text)
    }

    /// Marks the campaign as finished.
    pub fn end(&mut self) -> Result<(), LogError> {
        self.text(OVER)
    }

    fn text(&mut self, line: &[u8]) -> Result<(), LogError> {
        self.file
            .write_all(&[line, b"\n"].concat())
            .map_err(|error| LogError::new(self.path.display(), error))
    }
}

/// Renames the log of an interrupted or running campaign, so that a new one does not overwrite it. Returns the new path, if a
/// file was renamed. The log of a finished campaign may be overwritten, for example by a nightly job.
pub fn keep_interrupted(path: &Path) -> Result<Option<PathBuf>, LogError> {
    let Ok(file) = File::open(path) else { return Ok(None) };
    let (mut reader, mut lines) = (Reader::on(path, BufReader::new(file)), 0);
    while reader.advance().unwrap_or(false) {
        lines += 1;
    }
    // A single line is just the header. A running campaign keeps writing to its file after the rename.
    if !is_written(path) && (lines <= 1 || reader.is_over) {
        return Ok(None);
    }
    // The number comes last, so that `merge` does not take the file for a part of the new campaign.
    let numbered = |number: u64| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{number}"));
        PathBuf::from(name)
    };
    let Some(kept) = (1..).map(numbered).find(|kept| !kept.exists()) else { return Ok(None) };
    match std::fs::rename(path, &kept) {
        // Another process has just moved the file.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LogError::new(kept.display(), error)),
        Ok(()) => Ok(Some(kept)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &Path) -> Result<(Vec<String>, bool), LogError> {
        let (_, mut reader) = Reader::open::<[u8; 1]>(path)?;
        let lines = std::iter::from_fn(|| reader.read().transpose()).collect::<Result<_, _>>()?;
        Ok((lines, reader.is_over()))
    }

    #[test]
    fn log_cut_at_any_byte_keeps_its_complete_lines() {
        let directory = tempfile::tempdir().unwrap();
        let (path, lines) = (directory.path().join("new/log"), ["one", "größe 键", "a\nb"]);
        Writer::create(&path, &[7], lines).unwrap().end().unwrap();
        let bytes = std::fs::read(&path).unwrap();
        for length in 0..=bytes.len() {
            std::fs::write(&path, &bytes[..length]).unwrap();
            // A line is complete without its line break.
            let complete = bytes.iter().take(length + 1).filter(|byte| **byte == b'\n').count();
            let expected = complete.checked_sub(1).map(|count| {
                (lines.iter().take(count).map(|it| (*it).to_owned()).collect(), count > lines.len())
            });
            assert_eq!(read(&path).ok(), expected, "{length}");
        }
    }

    #[test]
    fn log_with_a_corrupt_line_in_the_middle_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"[7]\n\"one\"\n\"\xff\n\"three\"\n").unwrap();
        assert_eq!(read(file.path()).unwrap_err().place, format!("{}:3", file.path().display()));
    }

    #[test]
    fn keep_interrupted_moves_running_and_unfinished_logs_only() {
        let directory = tempfile::tempdir().unwrap();
        let (path, kept) = (directory.path().join("a.log"), |name| Ok(Some(directory.path().join(name))));
        let running = Writer::create(&path, &[7], [""; 0]).unwrap();
        assert!(is_written(&path));
        assert_eq!(keep_interrupted(&path), kept("a.log.1"));
        drop((running, Writer::create(&path, &[7], ["one"]).unwrap()));
        assert!(!is_written(&path));
        assert_eq!(keep_interrupted(&path), kept("a.log.2"));
        Writer::create(&path, &[7], ["one"]).unwrap().end().unwrap();
        assert_eq!(keep_interrupted(&path), Ok(None));
    }
}
