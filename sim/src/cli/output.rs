//! Prints results as tables, plain text or JSON. Tables and plain text have their control characters escaped.

use std::io::Write;

use comfy_table::{ContentArrangement, Table, presets};
use eraft_base::untrusted::escaped;
pub(super) use eraft_sim_schedulers::output::Output;
pub(super) use eraft_testbed_core::output::{Stream, counts, facts, json, line, shortened, top_counts};

use super::Failure;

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
