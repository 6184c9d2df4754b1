//! Prints the results of commands. Text that may come from a file or from the tested code has its control characters escaped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};

use eraft_checker::internal::text::escaped;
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

/// The longest value of a [`facts`] line that fits a terminal of 100 columns.
const VALUE_WIDTH: usize = 80;

/// Formats the highest `counts`, as many as fit on one line. With `details`, formats all of them as [`counts`] does.
pub fn top_counts(all: &BTreeMap<String, u64>, details: bool) -> String {
    let whole = counts(all);
    if details || whole.len() <= VALUE_WIDTH {
        return whole;
    }
    let mut sorted: Vec<_> = all.iter().collect();
    sorted.sort_by_key(|(_, count)| Reverse(**count));
    shortened("", &sorted.iter().map(|(id, count)| format!("{id} {count}")).collect::<Vec<_>>(), false)
}

/// Lists `items` after `intro`. Without `details`, the list ends with the number of those that do not fit on the line.
pub fn shortened(intro: &str, items: &[String], details: bool) -> String {
    let line = |shown: usize| match (shown, items.len() - shown) {
        (_, 0) => format!("{intro}{}", items.join(", ")),
        (0, more) => format!("{intro}{more} (--details)"),
        (_, more) => format!("{intro}{} and {more} more (--details)", items[..shown].join(", ")),
    };
    let most = if details { items.len() } else { items.len().min(VALUE_WIDTH) };
    let fits = |line: &String| details || line.chars().count() <= VALUE_WIDTH;
    (0..=most).rev().map(line).find(fits).unwrap_or_else(|| line(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_counts_fit_one_line_unless_details_are_requested() {
        let all: BTreeMap<String, u64> =
            (1..=30).map(|number| (format!("net.fault{number}"), number)).collect();
        assert_eq!(
            top_counts(&all, false),
            "net.fault30 30, net.fault29 29, net.fault28 28 and 27 more (--details)"
        );
        assert_eq!(top_counts(&all, true), counts(&all));
        assert_eq!(top_counts(&BTreeMap::new(), false), "none");
        assert_eq!(shortened("never: ", &["x".repeat(90)], false), "never: 1 (--details)");
    }
}
