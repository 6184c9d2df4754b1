//! Reads Porcupine's key-value test data: `{:process 2, :type :invoke, :f :append, :key "1", :value "x 2 0 y"}`.
//!
//! Every key starts as the empty string. Strings have no escapes and cannot contain quotes.

use std::io::BufRead;

use crate::history::{History, HistoryBuilder};
use crate::models::kv::{KvOp, KvRet};
use crate::read::lines::{Line, Lines, Malformed, offset};
use crate::value::Value;

/// Whether a line has exactly this format. EDN with additional fields does not match.
pub(crate) fn recognises(text: &str) -> bool {
    fields(text).is_ok()
}

struct Fields<'a> {
    process: u64,
    kind: &'a str,
    request: &'a str,
    key: Value,
    /// `None` for `nil`.
    value: Option<Value>,
}

pub(crate) fn read<R: BufRead>(lines: &mut Lines<R>) -> Result<History<KvOp, KvRet>, Malformed> {
    let mut builder = HistoryBuilder::new();
    while let Some(line) = lines.next()? {
        add(&mut builder, line)?;
    }
    Ok(builder.finish())
}

fn add(builder: &mut HistoryBuilder<KvOp, KvRet>, line: &Line) -> Result<(), Malformed> {
    let malformed = |(column, message): Unexpected| line.malformed(column, message);
    let Fields { process, kind, request, key, value } = fields(&line.text).map_err(malformed)?;
    let misfit = |misfit: crate::history::Misfit| line.malformed(1, misfit.to_string());
    let must = |value: Option<Value>| {
        let message = ":value must not be nil, because every key starts as \"\" in this format; if nil means a missing \
             key, use --format jepsen-edn";
        value.ok_or_else(|| line.malformed(1, message))
    };
    match kind {
        ":invoke" => {
            let op = match request {
                ":get" => KvOp::Get { key },
                ":put" => KvOp::Put { key, value: must(value)? },
                _ => KvOp::Append { key, value: must(value)? },
            };
            builder.invoke(process, op, line.number, None).map_err(misfit)
        }
        ":ok" => {
            let (ret, fits) = match builder.open(process).map_err(misfit)? {
                KvOp::Get { key: asked } => {
                    (KvRet::Value(Some(must(value)?)), request == ":get" && *asked == key)
                }
                KvOp::Put { key: asked, .. } => (KvRet::Done, request == ":put" && *asked == key),
                KvOp::Append { key: asked, .. } => (KvRet::Done, request == ":append" && *asked == key),
                _ => (KvRet::Done, false),
            };
            if !fits {
                return Err(line.malformed(
                    1,
                    format!("the completion does not match the invocation of process {process}"),
                ));
            }
            builder.ok(process, ret, None, line.number, None).map_err(misfit)
        }
        ":fail" => builder.fail(process, line.number, None).map_err(misfit),
        _ => builder.info(process).map_err(misfit),
    }
}

/// The column of a syntax error, and what was expected there.
type Unexpected = (usize, String);

fn fields(line: &str) -> Result<Fields<'_>, Unexpected> {
    let mut rest = line.trim_end();
    let mut until = |before: &str, after: &str| {
        let field = rest.strip_prefix(before).and_then(|start| start.split_once(after));
        let (field, next) =
            field.ok_or_else(|| (offset(line, rest) + 1, format!("expected {before}…{after}")))?;
        rest = next;
        Ok(field)
    };
    let must = |field: &str, is_known: bool, what: &str| {
        let message =
            || format!("expected {what}; if this is EDN with other fields, use --format jepsen-edn");
        if is_known { Ok(()) } else { Err((offset(line, field) + 1, message())) }
    };
    let process = until("{:process ", ", :type ")?;
    let kind = until("", ", :f ")?;
    must(kind, matches!(kind, ":invoke" | ":ok" | ":fail" | ":info"), ":invoke, :ok, :fail or :info")?;
    let request = until("", ", :key \"")?;
    must(request, matches!(request, ":get" | ":put" | ":append"), ":get, :put or :append")?;
    let key = until("", "\", :value ")?;
    must(key, !key.contains('"'), "a key that contains no quotes")?;
    let column = offset(line, rest) + 1;
    let value = rest.strip_suffix('}').ok_or_else(|| (column, "expected a value and }".to_owned()))?;
    let value = match value.strip_prefix('"').and_then(|value| value.strip_suffix('"')) {
        Some(text) if !text.contains('"') => Some(Value::from(text)),
        None if value == "nil" => None,
        _ => {
            let message = "expected only nil or a string that contains no quotes; if this is EDN, use --format jepsen-edn";
            return Err((column, message.to_owned()));
        }
    };
    let process = process.parse().map_err(|_| (11, "expected a process number".to_owned()))?;
    Ok(Fields { process, kind, request, key: Value::from(key), value })
}
