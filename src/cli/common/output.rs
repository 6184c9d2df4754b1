//! Prints command output: stable JSON, tables for terminals, and plain text for pipes. Messages and table cells have
//! their control characters escaped. Data that is printed as bytes or JSON is exact.

use std::io::{ErrorKind, Write as _};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::cli::common::failure::{Code, Failure};
use eraft_base::untrusted::{escaped, escaped_lines};
pub(crate) use eraft_ops::text::command_line;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    // A table on a terminal, and the same as plain elsewhere. (These are not doc comments, because clap would list them
    // in the help of every command.)
    Table,
    // One JSON object, or one per line. The fields are stable.
    Json,
    // Tab-separated columns.
    Plain,
}

/// Prints a diagnostic line to standard error, with control characters escaped.
pub(crate) fn note(text: &str) {
    #[cfg(feature = "mutants")]
    if crate::cli::common::embedded::capture(|ended| ended.stderr.extend(text.bytes().chain(*b"\n"))) {
        return;
    }
    // There is nowhere to report a failure to write to standard error.
    let _ = writeln!(std::io::stderr(), "{}", escaped(text));
}

/// Prints to standard output in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub format: Format,
    /// Whether standard output is a terminal.
    pub terminal: bool,
}

impl Output {
    pub(crate) fn new(asked: Option<Format>, terminal: bool) -> Self {
        let format = match asked {
            Some(Format::Table) | None if terminal => Format::Table,
            Some(Format::Json) => Format::Json,
            _ => Format::Plain,
        };
        Self { format, terminal }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    /// Prints one JSON object on one line.
    pub(crate) fn json(self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string(value)
            .map_err(|error| Failure::new(Code::Internal, format!("cannot encode JSON: {error}")))?;
        self.bytes(format!("{text}\n").as_bytes())
    }

    /// Prints one line. Control characters in `text`, including line breaks, are escaped.
    pub(crate) fn line(self, text: &str) -> Result<(), Failure> {
        self.bytes(format!("{}\n", escaped(text)).as_bytes())
    }

    /// Prints text that has several lines. The caller must pass any input in `text` through [`escaped`] first.
    pub(crate) fn lines(self, text: &str) -> Result<(), Failure> {
        self.bytes(format!("{}\n", escaped_lines(text)).as_bytes())
    }

    /// Prints bytes unchanged. A closed pipe (`eraft … | head -1`) is not an error.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        self.part(bytes).map(drop)
    }

    /// Prints the next part of a longer output, unchanged. Returns false if the pipe was closed.
    pub(crate) fn part(self, bytes: &[u8]) -> Result<bool, Failure> {
        #[cfg(feature = "mutants")]
        if crate::cli::common::embedded::capture(|ended| ended.stdout.extend(bytes)) {
            return Ok(true);
        }
        let mut stdout = std::io::stdout().lock();
        match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(Failure::new(Code::Unhealthy, format!("writing to standard output: {error}"))),
        }
    }

    /// Prints rows under a header: as a table on a terminal, and as tab-separated columns otherwise.
    pub(crate) fn rows(self, header: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
        let rows =
            rows.into_iter().map(|row| row.iter().map(|cell| escaped(cell).into_owned()).collect::<Vec<_>>());
        if self.format != Format::Table {
            let header = header.iter().map(|name| (*name).to_owned()).collect();
            let lines = std::iter::once(header).chain(rows).map(|row: Vec<String>| row.join("\t") + "\n");
            return self.bytes(lines.collect::<String>().as_bytes());
        }
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(header);
        table.add_rows(rows);
        self.lines(&table.trim_fmt())
    }
}
