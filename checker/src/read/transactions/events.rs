//! Adds the events of a file to a history of transactions. [`quick`] reads the usual spellings, and the general EDN and JSON
//! parsers read everything else and report all errors.

use serde_json::value::RawValue;

use super::quick::{self, Head};
use crate::models::ModelKind;
use crate::models::event::EventType;
use crate::read::edn::{Datum, Form, Place, Reader};
use crate::read::jepsen_edn::each_entry;
use crate::read::jepsen_edn::entry::{Entry, NO_PROCESS, field, micro_operation, transaction_entry, word};
use crate::read::json;
use crate::read::jsonl::{LATE_HEADER, Probe, column_of, parse};
use crate::read::lines::{Line, Malformed};
use crate::transactions::history::NIL;
use crate::transactions::{Error, History, HistoryBuilder, Outcome, Workload};
use crate::value::Value;

/// The fields of a transaction in the native format.
const FIELDS: [&str; 7] = ["process", "type", "f", "value", "time", "index", "error"];

const EXPECTED: &str = "expected a transaction, such as [[:append 1 2] [:r 1 nil]]; in a history of transactions, every \
                        operation of a client must be one";

#[derive(Default)]
pub(super) struct Events {
    builder: HistoryBuilder,
    last_index: Option<u64>,
    /// The largest number of operations in a transaction so far.
    pub(super) longest: usize,
}

impl Events {
    /// See [`HistoryBuilder::citing`].
    pub(super) fn citing(file_lines: &[usize]) -> Events {
        Events { builder: HistoryBuilder::citing(file_lines), ..Events::default() }
    }

    /// Reads Jepsen's EDN or JSON, which starts at `line`.
    pub(super) fn read_text(&mut self, text: &str, line: usize) -> Result<(), Malformed> {
        let is_json = json::recognises(text);
        each_entry(text, line, |reader| {
            let place = reader.place();
            let is_in_order =
                |(head, _): &(Head, usize)| head.index.is_none() || head.index > self.last_index;
            let read = if is_json { quick::event::<true> } else { quick::event::<false> };
            if let Some((head, length)) = read(reader.rest(), &mut self.builder).filter(is_in_order) {
                reader.skip(length);
                self.last_index = head.index.or(self.last_index);
                return self.add(head.kind, head.process, head.time, place);
            }
            let form = if is_json { json_form(reader)? } else { reader.form()? };
            self.add_form(&form)
        })
    }

    /// Reads a line of the native format.
    pub(super) fn read_line(&mut self, line: &Line) -> Result<(), Malformed> {
        let is_whole = |(head, length): &(Head, usize)| *length == line.text.len() && !head.has_other_fields;
        if let Some((head, _)) = quick::event::<true>(&line.text, &mut self.builder).filter(is_whole) {
            return self.add(
                head.kind,
                head.process,
                head.time,
                Place { line: line.number, column: line.before + 1 },
            );
        }
        if parse::<Probe>(line)?.kind.is_some_and(|kind| kind == "note") {
            self.builder.note(line.number, parse(line)?);
            return Ok(());
        }
        let fields: serde_json::Map<String, serde_json::Value> = parse(line)?;
        if fields.contains_key("format") {
            return Err(line.malformed(column_of(&line.text, "format"), LATE_HEADER));
        }
        if let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
            let message =
                format!("unknown field {name:?} in a transaction, expected one of {}", FIELDS.join(", "));
            return Err(line.malformed(column_of(&line.text, name), message));
        }
        // In this format, an index is a position in the log and need not increase.
        self.last_index = None;
        self.add_form(&json::form(line)?)
    }

    /// Returns the history. `model` and `initial` come from the header or the caller.
    pub(super) fn finish(
        mut self,
        model: Option<ModelKind>,
        initial: Option<Value>,
    ) -> Result<Box<History>, Malformed> {
        let named = match model {
            Some(ModelKind::ListAppend) => Some(Workload::ListAppend),
            Some(ModelKind::Register | ModelKind::CasRegister) => Some(Workload::RwRegister),
            _ => None,
        };
        let workload = *self.builder.workload.get_or_insert(named.unwrap_or(Workload::ListAppend));
        if let Some(model) = model.filter(|_| named != Some(workload)) {
            let message = format!(
                "the transactions require model {}, but {} was specified",
                workload.name(),
                model.name()
            );
            return Err(Malformed::new(1, 1, message));
        }
        if initial.is_some() && workload == Workload::ListAppend {
            return Err(Malformed::new(
                1,
                1,
                "--initial is not supported for model list-append, which always starts empty",
            ));
        }
        initial
            .map_or(Ok(()), |initial| self.builder.set_initial(initial))
            .map_err(|error| located(1, 1, &error))?;
        self.builder.finish().map(Box::new).map_err(|error| located(1, 1, &error))
    }

    fn add(
        &mut self,
        kind: EventType,
        process: Option<u64>,
        time: Option<u64>,
        place: Place,
    ) -> Result<(), Malformed> {
        let outcome = match kind {
            EventType::Invoke => None,
            EventType::Ok => Some(Outcome::Ok),
            EventType::Fail => Some(Outcome::Fail),
            EventType::Info => Some(Outcome::Info),
        };
        if matches!(kind, EventType::Invoke | EventType::Ok) || !self.builder.is_pending(process) {
            self.longest = self.longest.max(self.builder.draft.len());
        }
        self.builder
            .add(outcome, process, place.line, time)
            .map_err(|error| located(place.line, place.column, &error))
    }

    fn add_form(&mut self, form: &Form) -> Result<(), Malformed> {
        let told = match transaction_entry(form, &mut self.last_index)? {
            Entry::Event(told) => told,
            Entry::Note { content, line } => {
                self.builder.note(line, content);
                return Ok(());
            }
        };
        let process = Some(told.process).filter(|process| *process != NO_PROCESS);
        let has_ended = matches!(told.kind, EventType::Fail | EventType::Info);
        self.builder.draft.clear();
        match told.value.as_ref().filter(|value| value.datum != Datum::Nil) {
            // The value of a failed or unknown transaction may be a description of the error.
            _ if has_ended && self.builder.is_pending(process) => {}
            // An operation such as :init, which accesses no key.
            None if has_ended || !told.is_transaction => {}
            value => {
                let ops = value.and_then(sequence).ok_or_else(|| told.places.value.malformed(EXPECTED))?;
                if told.is_transaction && !has_ended {
                    self.longest = self.longest.max(ops.len());
                }
                ops.iter().try_for_each(|op| self.add_op(op))?;
            }
        }
        self.add(told.kind, process, told.time, told.places.whole)
    }

    fn add_op(&mut self, op: &Form) -> Result<(), Malformed> {
        let (name, key, value) =
            sequence(op).and_then(micro_operation).ok_or_else(|| op.place.malformed(EXPECTED))?;
        let value = value.as_ref();
        let key = self.builder.names.token(&spelling(key)?);
        let workload = match word(name) {
            Some("append") => Some(Workload::ListAppend),
            Some("w" | "write") => Some(Workload::RwRegister),
            Some("r" | "read") => None,
            _ => return Err(name.place.malformed("expected :append, :r or :w")),
        };
        let HistoryBuilder { names, draft, .. } = &mut self.builder;
        match (workload, sequence(value)) {
            (Some(_), Some(_)) => {
                return Err(value.place.malformed("expected a single value to write, not a list"));
            }
            (Some(workload), None) => draft.write(workload, key, names.token(&spelling(value)?)),
            (None, None) if value.datum == Datum::Nil => draft.read(key, NIL),
            (None, None) => draft.read(key, names.token(&spelling(value)?)),
            (None, Some(list)) => {
                let start = draft.elements.len();
                for element in list {
                    draft.elements.push(names.token(&spelling(element)?));
                }
                draft.read_list(key, start);
            }
        }
        Ok(())
    }
}

/// Places `error` at the event that was being added, unless it concerns another line.
pub(super) fn located(line: usize, column: usize, error: &Error) -> Malformed {
    match error {
        Error::RepeatedValue { line, .. } | Error::MissingInvocation { line } => {
            Malformed::new(*line, 1, error.to_string())
        }
        _ => Malformed::new(line, column, error.to_string()),
    }
}

/// Parses the JSON value at the position of `reader`.
fn json_form(reader: &mut Reader<'_>) -> Result<Form, Malformed> {
    let Place { line, column } = reader.place();
    let mut values = serde_json::Deserializer::from_str(reader.rest()).into_iter::<&RawValue>();
    let text = match values.next().transpose() {
        Ok(value) => value.map_or("", RawValue::get),
        Err(error) => return Err(json::syntax_error(line, column - 1, &error)),
    };
    reader.skip(text.len());
    json::form(&Line { number: line, before: column - 1, text: text.to_owned(), ended: true })
}

fn sequence(form: &Form) -> Option<&[Form]> {
    match &form.datum {
        Datum::Vector(forms) | Datum::List(forms) => Some(forms),
        _ => None,
    }
}

/// Spells a key or a value so that equal ones have the same spelling.
fn spelling(form: &Form) -> Result<String, Malformed> {
    let expected =
        || form.place.malformed("expected a number, a string or a keyword; only a read can return nil");
    Ok(match &form.datum {
        Datum::Text(text) => serde_json::json!(text).to_string(),
        Datum::Keyword(name) => format!(":{name}"),
        Datum::Atom(atom) => {
            atom.strip_suffix('N').filter(|digits| digits.parse::<f64>().is_ok()).unwrap_or(atom).to_owned()
        }
        Datum::Vector(parts) | Datum::List(parts) => {
            format!("[{}]", parts.iter().map(spelling).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        Datum::Tagged(tag, inner) => format!("#{tag} {}", spelling(inner)?),
        Datum::Map(fields) if fields.len() == 2 => {
            let digits = field(fields, "hex")?.and_then(word).ok_or_else(expected)?;
            let value = serde_json::from_value::<Value>(serde_json::json!({ "hex": digits }));
            serde_json::json!(value.map_err(|error| form.place.malformed(error.to_string()))?).to_string()
        }
        Datum::Nil | Datum::Set(_) | Datum::Map(_) => return Err(expected()),
    })
}
