//! Parses one entry of a Jepsen history: a client event, or a note from another process such as the nemesis. Values are
//! interpreted later, because the model is known only after all entries have been read.

use std::borrow::Cow;

use super::{OTHER_REQUESTS, STORE_REQUESTS};
use crate::models::event::EventType;
use crate::read::edn::{Datum, Form, Place};
use crate::read::lines::Malformed;

/// One entry of the history.
pub(crate) enum Entry {
    Event(Told),
    Note { content: serde_json::Value, line: usize },
}

/// A client event whose value has not been interpreted yet.
pub(crate) struct Told {
    pub(crate) kind: EventType,
    /// The operation name. `None` refers to the pending operation, and occurs only in `:fail` and `:info` events.
    pub(crate) request: Option<String>,
    pub(crate) process: u64,
    pub(crate) key: Option<Form>,
    pub(crate) value: Option<Form>,
    pub(crate) is_transaction: bool,
    pub(crate) time: Option<u64>,
    pub(crate) places: Places,
}

/// The positions of an event's fields, for error messages.
#[derive(Clone, Copy)]
pub(crate) struct Places {
    pub(crate) whole: Place,
    pub(crate) request: Place,
    pub(crate) process: Place,
    pub(crate) value: Place,
}

impl Told {
    /// Whether the operation name is one of `requests`.
    pub(crate) fn asks(&self, requests: &[&str]) -> bool {
        self.request.as_deref().is_some_and(|request| requests.contains(&request))
    }
}

/// The fields of a tuple event, `[process type f value]`, as used in older Knossos tests.
const TUPLE: [&str; 4] = ["process", "type", "f", "value"];

/// The error for a map that holds checker results.
const RESULT: &str =
    "this file contains checker results, not a history; check history.edn in the same directory instead";

/// The error for a Porcupine `Operation` serialized as JSON.
const OPERATION: &str = "this is a Porcupine Operation, whose Input and Output are specific to your model; convert each \
     to an invoke and an ok event, ordered by Call and Return (see docs/check/HISTORIES.md)";

/// The process of a transaction that names none.
pub(crate) const NO_PROCESS: u64 = u64::MAX;

/// Parses a map or a tuple. `last_index` is the `:index` of the previous entry.
pub(crate) fn entry(form: &Form, last_index: &mut Option<u64>) -> Result<Entry, Malformed> {
    parse(form, last_index, false)
}

/// Like [`entry`], for a history of transactions: the value stays whole, and `:f` and `:process` are optional.
pub(crate) fn transaction_entry(form: &Form, last_index: &mut Option<u64>) -> Result<Entry, Malformed> {
    parse(form, last_index, true)
}

fn parse(form: &Form, last_index: &mut Option<u64>, has_transactions: bool) -> Result<Entry, Malformed> {
    let place = form.place;
    let named;
    let fields = match &form.datum {
        Datum::Map(fields) => fields,
        Datum::Vector(parts) if is_tuple(parts) => {
            let name = |name: &&str| Form { place, datum: Datum::Keyword((*name).to_owned()) };
            named = TUPLE.iter().zip(parts).flat_map(|(part, form)| [name(part), form.clone()]).collect();
            &named
        }
        Datum::Tagged(_, inner) => match &inner.datum {
            Datum::Map(fields) => fields,
            _ => return Err(place.malformed("expected a map after the tag")),
        },
        _ => {
            return Err(
                place.malformed("expected a map, such as {:type :invoke, :f :read, :process 0, :value nil}")
            );
        }
    };
    let field = |name: &str| field(fields, name);
    let (is_result, is_operation) = (field("valid?")?.is_some(), field("Call")?.is_some());
    let absent = |name: &str| match (is_result, is_operation) {
        (true, _) => RESULT.to_owned(),
        (_, true) => OPERATION.to_owned(),
        _ => format!("the map has no :{name}"),
    };
    let must = |name: &str| field(name)?.ok_or_else(|| place.malformed(absent(name)));
    if let Some(index) = field("index")? {
        let number = natural(index)
            .ok_or_else(|| index.place.malformed("expected a non-negative integer for :index"))?;
        if last_index.is_some_and(|last| number <= last) {
            let message = format!(
                ":index {number} is not greater than the previous one; events must be in order, or pass --order-by-time to check logs that were joined"
            );
            return Err(index.place.malformed(message));
        }
        *last_index = Some(number);
    }
    let kind = must("type")?;
    let no_kind =
        || kind.place.malformed(format!("expected :invoke, :ok, :fail or :info, found {}", shown(kind)));
    let kind_of = kind_of(kind).ok_or_else(no_kind)?;
    let anonymous;
    let process = if has_transactions && field("process")?.is_none_or(|process| process.datum == Datum::Nil) {
        anonymous = Form { place, datum: Datum::Atom(NO_PROCESS.to_string()) };
        &anonymous
    } else {
        must("process")?
    };
    let value = field("value")?;
    // Elle does not need :f, so its histories often omit it. A :fail or :info may omit the transaction too.
    let named_request = field("f")?.filter(|request| request.datum != Datum::Nil);
    let implied = Form { place, datum: Datum::Keyword("txn".to_owned()) };
    let unnamed = Form { place, datum: Datum::Text(String::new()) };
    let request = match named_request {
        Some(request) => request,
        None if value.is_some_and(has_micro_operations) => &implied,
        None if matches!(kind_of, EventType::Fail | EventType::Info) => &unnamed,
        None if has_transactions => &implied,
        None => must("f")?,
    };
    let time = match field("time")?.filter(|time| time.datum != Datum::Nil) {
        // A negative time counts as none, because handwritten histories may use -1.
        Some(time) => {
            let nanoseconds: f64 =
                number(time).ok_or_else(|| time.place.malformed("expected a time in nanoseconds"))?;
            number(time).or((nanoseconds >= 0.0).then_some(nanoseconds as u64))
        }
        None => None,
    };
    let number = match &process.datum {
        Datum::Keyword(name) | Datum::Text(name)
            if name.parse::<u64>().is_err() && is_note(name, kind_of, request) =>
        {
            return Ok(note(name, request, value, time, place));
        }
        Datum::Text(name) => name.parse().ok(),
        _ => natural(process),
    };
    let message =
        || format!("expected a process number, found {}; give every client a number", shown(process));
    let number = number.ok_or_else(|| process.place.malformed(message()))?;
    let name =
        word(request).ok_or_else(|| request.place.malformed("expected an operation name, such as :read"))?;
    let places = Places {
        whole: place,
        request: request.place,
        process: process.place,
        value: value.map_or(place, |value| value.place),
    };
    let is_transaction = name == "txn";
    let mut told = Told {
        kind: kind_of,
        request: Some(name.to_owned()),
        process: number,
        key: None,
        value: None,
        is_transaction,
        time,
        places,
    };
    // The value of a failed or indeterminate operation is at most an error description.
    match kind_of {
        _ if has_transactions => told.value = value.cloned(),
        EventType::Fail | EventType::Info if is_transaction || named_request.is_none() => told.request = None,
        EventType::Fail | EventType::Info => {}
        EventType::Invoke | EventType::Ok if is_transaction => {
            let (request, key, value) = only_operation(value, places)?;
            (told.request, told.key, told.value) = (Some(request.to_owned()), Some(key), Some(value));
        }
        EventType::Invoke | EventType::Ok => {
            (told.key, told.value) = (field("key")?.cloned(), value.cloned());
        }
    }
    Ok(Entry::Event(told))
}

/// Whether an event of the process `name` is certainly not a client's. A client's operation cannot start with `:info`, unless it
/// is a transaction in a history without invocations.
fn is_note(name: &str, kind: EventType, request: &Form) -> bool {
    let request = word(request).unwrap_or_default();
    let is_client_request = STORE_REQUESTS.contains(&request) || OTHER_REQUESTS.contains(&request);
    request != "txn" && (kind == EventType::Info || name == "nemesis" && !is_client_request)
}

/// Returns the name, the key and the value of a micro-operation. A read may omit its value, which is then `nil`.
pub(crate) fn micro_operation(parts: &[Form]) -> Option<(&Form, &Form, Cow<'_, Form>)> {
    match parts {
        [name, key, value] => Some((name, key, Cow::Borrowed(value))),
        [name, key] if matches!(word(name), Some("r" | "read")) => {
            Some((name, key, Cow::Owned(Form { place: key.place, datum: Datum::Nil })))
        }
        _ => None,
    }
}

/// Whether `value` is a list of micro-operations, such as `[[:append 1 2] [:r 1 nil]]`.
fn has_micro_operations(value: &Form) -> bool {
    let is_micro_operation = |form: &Form| match &form.datum {
        Datum::Vector(parts) => micro_operation(parts).is_some_and(|(name, ..)| word(name).is_some()),
        _ => false,
    };
    matches!(&value.datum, Datum::Vector(operations) if operations.iter().all(is_micro_operation))
}

/// Whether `parts` is a tuple event. The value is optional.
fn is_tuple(parts: &[Form]) -> bool {
    matches!(parts.len(), 3 | 4) && kind_of(&parts[1]).is_some()
}

fn kind_of(form: &Form) -> Option<EventType> {
    match word(form)? {
        "invoke" => Some(EventType::Invoke),
        "ok" => Some(EventType::Ok),
        "fail" => Some(EventType::Fail),
        "info" => Some(EventType::Info),
        _ => None,
    }
}

/// Returns the text of a keyword, or of a string, which is its JSON equivalent.
pub(crate) fn word(form: &Form) -> Option<&str> {
    match &form.datum {
        Datum::Keyword(name) | Datum::Text(name) => Some(name),
        _ => None,
    }
}

/// Extracts the operation name, key and value from a single-operation transaction such as `[[:append 1 2]]`.
fn only_operation(value: Option<&Form>, places: Places) -> Result<(&'static str, Form, Form), Malformed> {
    let wrong = |message: &str| places.value.malformed(message);
    let expected = "expected a transaction, such as [[:append 1 2]] or [[:r 1 nil]]";
    let Some(Datum::Vector(operations)) = value.map(|value| &value.datum) else {
        return Err(wrong(expected));
    };
    let [operation] = &operations[..] else {
        let message = format!(
            "found a transaction of {} operations, which cannot be checked for linearizability; check the \
             history's isolation with --consistency, or with Source::read_transactions",
            operations.len()
        );
        return Err(wrong(&message));
    };
    let Datum::Vector(parts) = &operation.datum else { return Err(wrong(expected)) };
    let (function, key, value) = micro_operation(parts).ok_or_else(|| wrong(expected))?;
    let request = match word(function) {
        Some("append") => "append",
        Some("r" | "read") => "read",
        Some("w" | "write") => "write",
        _ => return Err(function.place.malformed("expected :append, :r or :w")),
    };
    Ok((request, key.clone(), value.into_owned()))
}

/// Looks up a keyword in a map. A duplicate key is an error.
pub(crate) fn field<'a>(fields: &'a [Form], name: &str) -> Result<Option<&'a Form>, Malformed> {
    let is_it = |pair: &&[Form; 2]| matches!(&pair[0].datum, Datum::Keyword(keyword) if keyword == name);
    let mut pairs = fields.as_chunks().0.iter().filter(is_it);
    let found = pairs.next();
    match pairs.next() {
        Some(again) => Err(again[0].place.malformed(format!("duplicate key :{name} in the map"))),
        None => Ok(found.map(|pair| &pair[1])),
    }
}

/// Parses a number, with or without the `N` suffix.
pub(crate) fn number<N: std::str::FromStr>(form: &Form) -> Option<N> {
    match &form.datum {
        Datum::Atom(atom) => atom.strip_suffix('N').unwrap_or(atom).parse().ok(),
        _ => None,
    }
}

fn natural(form: &Form) -> Option<u64> {
    number(form)
}

fn note(process: &str, request: &Form, value: Option<&Form>, time: Option<u64>, place: Place) -> Entry {
    let mut text = shown(request);
    if let Some(value) = value.filter(|value| value.datum != Datum::Nil) {
        text = format!("{text} {}", shown(value)).trim_start().to_owned();
    }
    let mut content = serde_json::json!({ "type": "note", "lane": process, "text": text });
    if let Some(time) = time {
        content["time"] = time.into();
    }
    Entry::Note { content, line: place.line }
}

/// Formats a form for notes and messages.
fn shown(form: &Form) -> String {
    let all = |forms: &[Form]| forms.iter().map(shown).collect::<Vec<_>>().join(" ");
    match &form.datum {
        Datum::Nil => "nil".to_owned(),
        Datum::Text(text) => text.clone(),
        Datum::Keyword(name) => name.clone(),
        Datum::Atom(atom) => atom.clone(),
        Datum::Vector(forms) => format!("[{}]", all(forms)),
        Datum::List(forms) => format!("({})", all(forms)),
        Datum::Set(forms) => format!("#{{{}}}", all(forms)),
        Datum::Map(forms) => format!("{{{}}}", all(forms)),
        Datum::Tagged(tag, inner) => format!("#{tag} {}", shown(inner)),
    }
}
