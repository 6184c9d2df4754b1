//! Formats operations for the text of a report.

use super::OperationOf;
use crate::history::Position;
use crate::model::Model;

/// Describes an operation by its request, result, process and times.
pub(crate) fn name<M: Model>(model: &M, operation: &OperationOf<M>) -> String {
    let what = model.describe(&operation.op, operation.ret());
    format!("{what} (process {}{})", operation.process, when(operation.invoked, operation.returned()))
}

/// The lines and the times of an operation, as far as they are known.
pub(crate) fn when(invoked: Position, returned: Option<Position>) -> String {
    let mut text = String::new();
    if invoked.line > 0 {
        match returned {
            Some(returned) => text += &format!(", lines {}-{}", invoked.line, returned.line),
            None => text += &format!(", line {}", invoked.line),
        }
    }
    if let Some(from) = invoked.time_ns.get() {
        let milliseconds = |time_ns: u64| time_ns as f64 / 1e6;
        match returned.and_then(|returned| returned.time_ns.get()) {
            Some(to) => text += &format!(", {:.3}-{:.3} ms", milliseconds(from), milliseconds(to)),
            None => text += &format!(", from {:.3} ms", milliseconds(from)),
        }
    }
    text
}
