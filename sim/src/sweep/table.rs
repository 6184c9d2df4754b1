//! Writes CSV that a spreadsheet can open without evaluating any of it.

use serde_json::Value;

/// Formats `rows`. A missing value is an empty field.
pub(super) fn csv(rows: impl IntoIterator<Item = Vec<Value>>) -> String {
    let field = |value: Value| match value {
        Value::Null => String::new(),
        Value::String(text) => without_formulas(&text),
        other => other.to_string(),
    };
    let mut bytes = Vec::new();
    let mut writer = csv::WriterBuilder::new().flexible(true).from_writer(&mut bytes);
    for row in rows {
        writer.write_record(row.into_iter().map(field)).expect("writing to memory succeeds");
    }
    drop(writer);
    String::from_utf8_lossy_owned(bytes)
}

/// A spreadsheet evaluates a field that starts like a formula, even in quotes, unless an apostrophe comes first. Some also split
/// fields at semicolons and tabs.
fn without_formulas(text: &str) -> String {
    let guarded = |part: &str| {
        let is_formula =
            part.trim_start().starts_with(['=', '+', '-', '@']) || part.starts_with(['\t', '\r']);
        if is_formula { format!("'{part}") } else { part.to_owned() }
    };
    text.split_inclusive([';', '\t']).map(guarded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_has_no_formula_and_keeps_numbers() {
        let texts = ["-prevote", "=1+1", " @x", "+a,b", "a;=1", "a\t=1", "a-b; c"].map(Value::from);
        assert_eq!(csv([texts.to_vec()]), "'-prevote,'=1+1,' @x,\"'+a,b\",a;'=1,a\t'=1,a-b; c\n");
        assert_eq!(csv([vec![Value::from(-1), Value::Null]]), "-1,\n");
    }
}
