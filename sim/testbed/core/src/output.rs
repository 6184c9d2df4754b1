//! Prints the results of commands. Text that may come from a file or from the tested code has its control characters escaped.

use std::io::{self, ErrorKind, Write};

use eraft_checker::text::escaped;
use serde::Serialize;

use crate::failure::Failure;

/// A stream that ignores a closed pipe, as with `| head`. The remaining output is discarded, but the command still
/// finishes, writes its files and returns its usual exit code.
#[derive(Debug)]
pub struct Stream<W>(pub W);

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
pub fn json(out: &mut impl Write, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(|error| Failure::internal(error.to_string()))?;
    writeln!(out, "{text}")?;
    Ok(())
}

/// Prints one line that may contain input, with control characters escaped.
pub fn line(out: &mut impl Write, text: impl std::fmt::Display) -> Result<(), Failure> {
    Ok(writeln!(out, "{}", escaped(&text.to_string()))?)
}

/// Prints aligned `name  value` lines.
pub fn facts(out: &mut impl Write, facts: &[(&str, String)]) -> Result<(), Failure> {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, value) in facts {
        writeln!(out, "{name:<width$}  {}", escaped(value))?;
    }
    Ok(())
}

/// Formats counts by ID, as in `id 3, id 4`.
pub fn counts<'a>(counts: impl IntoIterator<Item = (&'a String, &'a u64)>) -> String {
    let words: Vec<String> = counts.into_iter().map(|(id, count)| format!("{id} {count}")).collect();
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}
