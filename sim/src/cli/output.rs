//! Prints results as tables, plain text or JSON. Tables and plain text have their control characters escaped.

use std::io::{self, ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use eraft::untrusted::escaped;
use serde::Serialize;

use super::Failure;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// An aligned table, for terminals.
    Table,
    /// Plain lines, for pipes.
    Plain,
    /// JSON with stable fields.
    Json,
}

impl Output {
    /// Returns the requested format. The default is a table on a terminal, and plain lines elsewhere.
    pub(super) fn or_default(asked: Option<Output>) -> Output {
        asked.unwrap_or_else(|| if std::io::stdout().is_terminal() { Output::Table } else { Output::Plain })
    }
}

/// A stream that ignores a closed pipe, as with `| head`. The remaining output is discarded, but the command still
/// finishes, writes its files and returns its usual exit code.
#[derive(Debug)]
pub(super) struct Stream<W>(pub(super) W);

impl<W: Write> Write for Stream<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        heard_or(bytes.len(), self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        heard_or((), self.0.flush())
    }
}

fn heard_or<T>(unheard: T, result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(unheard),
        result => result,
    }
}

/// Prints one line of JSON.
pub(super) fn json(out: &mut impl Write, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(|error| Failure::internal(error.to_string()))?;
    writeln!(out, "{text}")?;
    Ok(())
}

/// Prints one line that may contain input, with control characters escaped.
pub(super) fn line(out: &mut impl Write, text: impl std::fmt::Display) -> Result<(), Failure> {
    Ok(writeln!(out, "{}", escaped(&text.to_string()))?)
}

/// Prints rows as a table, or as tab-separated columns.
pub(super) fn rows(
    out: &mut impl Write,
    output: Output,
    header: &[&str],
    rows: &[Vec<String>],
) -> Result<(), Failure> {
    let rows = rows.iter().map(|row| row.iter().map(|cell| escaped(cell)).collect::<Vec<_>>());
    if output == Output::Table {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_header(header);
        for row in rows {
            table.add_row(row);
        }
        writeln!(out, "{table}")?;
    } else {
        for row in rows {
            writeln!(out, "{}", row.join("\t"))?;
        }
    }
    Ok(())
}

/// Prints aligned `name  value` lines.
pub(super) fn facts(out: &mut impl Write, facts: &[(&str, String)]) -> Result<(), Failure> {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, value) in facts {
        writeln!(out, "{name:<width$}  {}", escaped(value))?;
    }
    Ok(())
}

/// Formats counts by ID, as in `id 3, id 4`.
pub(super) fn counts<'a>(counts: impl IntoIterator<Item = (&'a String, &'a u64)>) -> String {
    let words: Vec<String> = counts.into_iter().map(|(id, count)| format!("{id} {count}")).collect();
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printers_escape_control_characters() {
        let (mut out, text) = (Vec::new(), "a\u{1b}\t\nb".to_owned());
        line(&mut out, &text).unwrap();
        facts(&mut out, &[("scenario", text.clone())]).unwrap();
        for output in [Output::Plain, Output::Table] {
            rows(&mut out, output, &["name"], &[vec![text.clone()]]).unwrap();
        }
        let out = String::from_utf8(out).unwrap();
        assert_eq!(out.matches(r"a\u{1b}\t\nb").count(), 4, "{out}");
    }
}
