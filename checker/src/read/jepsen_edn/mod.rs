//! Reads Jepsen's `history.edn`, or its JSON equivalent: a sequence of maps, optionally inside one vector.
//!
//! An event is `{:type :invoke, :f :write, :process 0, :value 3, :time 123, :index 0}`, with an optional record tag, or
//! `[0 :invoke :write 3]`. The supported workloads are registers, key-value stores, sets, counters, queues, banks,
//! locks, and list-append with single-operation transactions. See [`meaning`] for how values are interpreted.
//!
//! Invariants:
//! - As in Jepsen, `:fail` means that the operation did not take effect. This includes `:cas`.
//! - Events of a non-numeric process, such as the nemesis, become notes. One that could be a client's is an error.

pub(super) mod entry;
mod meaning;

use std::collections::BTreeMap;

use crate::history::{History, HistoryBuilder, Misfit};
use crate::models::ModelKind;
use crate::models::bank::Bank;
use crate::models::counter::Counter;
use crate::models::event::{Event, EventType, FieldError, Wire, is_solvent};
use crate::models::keyed::Keyed;
use crate::models::kv::Kv;
use crate::models::list::ListAppend;
use crate::models::queue::Queue;
use crate::models::register::Register;
use crate::models::set::WholeSet;
use crate::read::edn::{Datum, Reader};
use crate::read::header::NO_HEADER;
use crate::read::jepsen_edn::entry::{Entry, Places, Told, entry, field};
use crate::read::jepsen_edn::meaning::{FREE, LOCK_REQUESTS, Meaning, Tuples, balances};
use crate::read::lines::{Cause, Line, Malformed};
use crate::read::source::{Guess, Source};
use crate::read::{AnyHistory, json};

/// Operations that only a key-value store has.
const STORE_REQUESTS: [&str; 4] = ["get", "put", "append", "delete"];

/// The operations of the other workloads.
const OTHER_REQUESTS: [&str; 9] =
    ["read", "write", "cas", "acquire", "release", "add", "transfer", "enqueue", "dequeue"];

/// Whether a first line looks like EDN.
pub(crate) fn recognises(text: &str) -> bool {
    let text = text.trim_start();
    // A vector or a list may have its first map on a later line.
    let sequence = text.strip_prefix(['[', '(']).map(str::trim_start);
    let is_sequence =
        |rest: &str| rest.is_empty() || is_entry(rest) || is_tuple(rest.trim_start_matches('['));
    is_entry(text) || sequence.is_some_and(is_sequence)
}

/// Whether `text` looks like the inside of a tuple such as `[0 :invoke :read nil]`.
fn is_tuple(text: &str) -> bool {
    let kind = text.split([' ', ',', '\t']).filter(|word| !word.is_empty()).nth(1);
    matches!(kind, Some(":invoke" | ":ok" | ":fail" | ":info"))
}

/// Whether a text begins like a map, a record or a comment.
fn is_entry(text: &str) -> bool {
    // A pretty-printed map may have its brace alone on a line. JSON Lines always has complete objects.
    let map = text.strip_prefix('{').map(str::trim_start);
    let map = map.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'));
    let record = text.starts_with('#') && text.contains('{');
    map || record || text.starts_with(';')
}

/// Fields that exist only in the native format. This reader would silently drop them.
const OWN_FIELDS: [&str; 12] = [
    "expected", "swapped", "deleted", "changed", "found", "elements", "moved", "balances", "sum", "list",
    "config", "refused",
];

/// Reads a history from EDN text that starts at `line`. The model comes from `source`, or is inferred from the
/// operations.
#[cfg_attr(not(feature = "cli"), inline)]
pub(crate) fn read(
    text: &str,
    line: usize,
    source: &Source,
) -> Result<(AnyHistory, Option<Guess>), Malformed> {
    let mut entries = Vec::new();
    let mut last_index = None;
    each_entry(text, line, |reader| {
        entries.push(entry(&reader.form()?, &mut last_index)?);
        Ok(())
    })?;
    history_of(entries, source)
}

/// Reads a Jepsen history from JSON objects.
#[cfg_attr(not(feature = "cli"), inline)]
pub(crate) fn read_json(objects: &[Line], source: &Source) -> Result<(AnyHistory, Option<Guess>), Malformed> {
    let mut last_index = None;
    let entry = |object: &Line| {
        let form = json::form(object)?;
        if let Datum::Map(fields) = &form.datum {
            for name in OWN_FIELDS {
                if field(fields, name)?.is_some() {
                    return Err(Malformed { cause: Cause::NoHeader, ..object.malformed(1, NO_HEADER) });
                }
            }
        }
        entry(&form, &mut last_index)
    };
    let entries: Result<Vec<Entry>, Malformed> = objects.iter().map(entry).collect();
    history_of(entries?, source)
}

#[cfg_attr(not(feature = "cli"), inline)]
fn history_of(entries: Vec<Entry>, source: &Source) -> Result<(AnyHistory, Option<Guess>), Malformed> {
    let tuples = Tuples::of(events(&entries));
    let guess = match source.model {
        Some(_) => None,
        None => {
            is_known(&entries)?;
            Some(model_of(&entries, tuples))
        }
    };
    let kind = source.model.or(guess.as_ref().map(|guess| guess.model)).unwrap_or(ModelKind::CasRegister);
    let initial = if kind == ModelKind::Bank { None } else { source.initial_value(kind)? };
    let is_lock = events(&entries).any(|told| told.asks(&LOCK_REQUESTS));
    let initial = initial.or_else(|| is_lock.then(|| FREE.into()));
    let meaning = Meaning::new(tuples, kind);
    let history = match kind {
        ModelKind::Kv => {
            let model = Kv::starting_with(initial);
            let history = build(&model, meaning, entries)?;
            AnyHistory::Kv(model, history)
        }
        ModelKind::Register | ModelKind::CasRegister => {
            let model = if kind == ModelKind::Register { Register::plain() } else { Register::with_cas() };
            let model = model.starting_with(initial);
            let history = build(&model, meaning, entries)?;
            AnyHistory::Register(model, history)
        }
        ModelKind::Counter if tuples.keyed => {
            AnyHistory::KeyedCounter(Keyed(Counter), build(&Keyed(Counter), meaning, entries)?)
        }
        ModelKind::Counter => AnyHistory::Counter(Counter, build(&Counter, meaning, entries)?),
        ModelKind::ListAppend => {
            let model = ListAppend::new();
            let history = build(&model, meaning, entries)?;
            AnyHistory::List(model, history)
        }
        ModelKind::WholeSet if tuples.keyed => {
            AnyHistory::KeyedWholeSet(Keyed(WholeSet), build(&Keyed(WholeSet), meaning, entries)?)
        }
        ModelKind::WholeSet => AnyHistory::WholeSet(WholeSet, build(&WholeSet, meaning, entries)?),
        ModelKind::Queue => {
            let model = Queue::new();
            let history = build(&model, meaning, entries)?;
            AnyHistory::Queue(model, history)
        }
        ModelKind::Bank => {
            let accounts = match source.accounts()? {
                Some(accounts) => accounts,
                None => balances_at_first(&entries)?,
            };
            let model = Bank::new(accounts);
            let history = build(&model, meaning, entries)?;
            AnyHistory::Bank(model, history)
        }
        ModelKind::Set | ModelKind::Ctrler => {
            let message = format!("model {} is not supported for Jepsen histories", kind.name());
            return Err(Malformed::new(1, 1, message));
        }
    };
    Ok((history, guess))
}

/// Returns the client events, without notes.
fn events(entries: &[Entry]) -> impl Iterator<Item = &Told> + Clone {
    entries.iter().filter_map(|entry| match entry {
        Entry::Event(told) => Some(told),
        Entry::Note { .. } => None,
    })
}

/// Rejects a workload that has no matching model.
fn is_known(entries: &[Entry]) -> Result<(), Malformed> {
    let is_strange =
        |told: &&Told| told.request.is_some() && !told.asks(&STORE_REQUESTS) && !told.asks(&OTHER_REQUESTS);
    match events(entries).find(is_strange) {
        Some(Told { request: Some(request), places, .. }) if request == "drain" => {
            let message = ":drain is not supported, because it is not atomic; record one :dequeue for each element";
            Err(places.request.malformed(message))
        }
        Some(Told { request: Some(request), places, .. }) => Err(places.request.malformed(format!(
            "unsupported operation :{request}; the supported workloads are registers, stores, sets, counters, queues, \
             banks, lists and locks"
        ))),
        _ => Ok(()),
    }
}

/// Infers the model from the operations.
fn model_of(entries: &[Entry], tuples: Tuples) -> Guess {
    let events = || events(entries);
    let asks = |requests: &[&str]| events().any(|told| told.asks(requests));
    let reads = |is_it: fn(&Datum) -> bool| {
        let answers = events().filter(|told| told.kind == EventType::Ok && told.asks(&["read"]));
        answers.filter_map(|told| tuples.content(told)).any(|content| is_it(&content.datum))
    };
    let reads_number = || reads(|datum| matches!(datum, Datum::Atom(_)));
    let guess = |model, because: &str| Guess { model, because: because.to_owned() };
    if events().any(|told| told.is_transaction) {
        let is_register = asks(&["write"]) || reads_number();
        return if is_register {
            guess(ModelKind::Register, "transactions of one :r or :w")
        } else {
            guess(ModelKind::ListAppend, "transactions of one :r or :append")
        };
    }
    if asks(&["transfer"]) {
        guess(ModelKind::Bank, ":transfer")
    } else if asks(&["enqueue", "dequeue"]) {
        guess(ModelKind::Queue, if asks(&["dequeue"]) { ":enqueue, :dequeue" } else { ":enqueue" })
    } else if asks(&["add"]) {
        if reads_number() {
            guess(ModelKind::Counter, ":add and a :read of a number")
        } else {
            guess(ModelKind::WholeSet, if asks(&["read"]) { ":add and :read" } else { ":add" })
        }
    } else if asks(&STORE_REQUESTS) || asks(&["write", "cas"]) || asks(&LOCK_REQUESTS) {
        let model = if asks(&STORE_REQUESTS) { ModelKind::Kv } else { ModelKind::CasRegister };
        let all = STORE_REQUESTS.iter().chain(&OTHER_REQUESTS).filter(|request| asks(&[request]));
        let names: Vec<String> = all.map(|request| format!(":{request}")).collect();
        guess(model, &names.join(", "))
    } else if reads(|datum| matches!(datum, Datum::Map(_))) {
        guess(ModelKind::Bank, "a :read of balances")
    } else if reads(|datum| matches!(datum, Datum::Set(_))) {
        guess(ModelKind::WholeSet, "a :read of a set")
    } else {
        guess(ModelKind::CasRegister, ":read")
    }
}

/// Infers a bank's initial balances from a read that completed before any transfer was invoked. Failed transfers are
/// ignored.
fn balances_at_first(entries: &[Entry]) -> Result<BTreeMap<u32, i64>, Malformed> {
    let events = || events(entries).enumerate();
    let mut ends = BTreeMap::new();
    let mut first_transfer = None;
    for (number, told) in events().collect::<Vec<_>>().into_iter().rev() {
        if told.kind != EventType::Invoke {
            ends.insert(told.process, told.kind);
        } else if ends.remove(&told.process) != Some(EventType::Fail) && told.asks(&["transfer"]) {
            first_transfer = Some((number, told.places.whole));
        }
    }
    let is_read = |(_, told): &(usize, &Told)| told.kind == EventType::Ok && told.asks(&["read"]);
    match (events().find(is_read), first_transfer) {
        (read, Some((transfer, place))) if read.is_none_or(|(read, _)| transfer < read) => {
            let message = "the initial balances are unknown, because this transfer starts before the first read \
                 completes; specify them, for example with --initial '{\"0\":10,\"1\":0}'";
            Err(place.malformed(message))
        }
        (Some((_, Told { value: Some(value), .. })), _) => {
            let accounts = balances(value)?;
            let message = "the first read has a negative balance; specify the initial balances, for example with \
                           --initial '{\"0\":10,\"1\":0}'";
            is_solvent(&accounts).then_some(accounts).ok_or_else(|| value.place.malformed(message))
        }
        _ => Ok(BTreeMap::new()),
    }
}

/// Lets `take` consume each top-level form, or each element if the file is a single vector or list.
pub(super) fn each_entry(
    text: &str,
    line: usize,
    mut take: impl FnMut(&mut Reader<'_>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut reader = Reader::new(text, line);
    reader.skip_blank()?;
    let opened = reader.place();
    let first = reader.clone();
    let mut end = if reader.accept(b'[') {
        Some(b']')
    } else if reader.accept(b'(') {
        Some(b')')
    } else {
        None
    };
    // A vector that starts with a process is a tuple event, not a collection of events.
    if end == Some(b']') && reader.skip_blank()?.is_some_and(|next| next == b':' || next.is_ascii_digit()) {
        (reader, end) = (first, None);
    }
    loop {
        match (reader.skip_blank()?, end) {
            (Some(byte), Some(end)) if byte == end => {
                reader.accept(end);
                return match reader.skip_blank()? {
                    None => Ok(()),
                    Some(_) => Err(reader.place().malformed("unexpected text after the end of the history")),
                };
            }
            (Some(_), _) => take(&mut reader)?,
            (None, Some(end)) => {
                let message = format!(
                    "unexpected end of file: expected {:?} to close the collection at line {}",
                    end as char, opened.line
                );
                return Err(reader.place().malformed(message));
            }
            (None, None) => return Ok(()),
        }
    }
}

fn build<M: Wire>(
    model: &M,
    mut meaning: Meaning,
    entries: Vec<Entry>,
) -> Result<History<M::Op, M::Ret>, Malformed> {
    let mut builder = HistoryBuilder::new();
    for entry in entries {
        match entry {
            Entry::Note { content, line } => builder.note(line, content),
            Entry::Event(told) => {
                let (places, time) = (told.places, told.time);
                let event = meaning.event(told)?;
                if event.kind == EventType::Invoke {
                    meaning.keyed(event.key.is_some(), places.value)?;
                }
                add(model, &mut builder, event, time, places)?;
            }
        }
    }
    Ok(builder.finish())
}

fn add<M: Wire>(
    model: &M,
    builder: &mut HistoryBuilder<M::Op, M::Ret>,
    mut event: Event,
    time: Option<u64>,
    places: Places,
) -> Result<(), Malformed> {
    let (process, line) = (event.process, places.whole.line);
    let misfit = |misfit: Misfit| places.process.malformed(misfit.to_string());
    let misfield = |error: FieldError| {
        let place = match error.field {
            "f" => places.request,
            "key" => places.whole,
            _ => places.value,
        };
        place.malformed(error.message)
    };
    if event.kind == EventType::Invoke {
        let op = model.decode_op(&event).map_err(misfield)?;
        return builder.invoke(process, op, line, time).map_err(misfit);
    }
    let op = builder.open(process).map_err(misfit)?;
    same_request(model, op, &mut event, places)?;
    match event.kind {
        EventType::Fail => builder.fail(process, line, time).map_err(misfit),
        EventType::Info => builder.info(process).map_err(misfit),
        EventType::Ok | EventType::Invoke => {
            let ret = model.decode_ret(op, &event).map_err(misfield)?;
            builder.ok(process, ret, event.index, line, time).map_err(misfit)
        }
    }
}

/// Checks that a completion matches the pending operation in every field that it repeats.
fn same_request<M: Wire>(model: &M, op: &M::Op, event: &mut Event, places: Places) -> Result<(), Malformed> {
    let mut asked = Event::new(event.process, EventType::Invoke);
    model.encode_op(op, &mut asked);
    let name = asked.f.unwrap_or_default();
    if event.f.as_ref().is_some_and(|repeated| *repeated != name) {
        let message = format!("the pending operation of process {} is :{name}", event.process);
        return Err(places.request.malformed(message));
    }
    if event.key.is_some() && event.key != asked.key {
        let key = asked.key.map_or_else(|| "without a key".to_owned(), |key| format!("on key {key}"));
        let message = format!("the pending operation of process {} is {key}", event.process);
        return Err(places.value.malformed(message));
    }
    // Remove these fields, because the model rejects them in a native completion.
    let repeated = (event.from.take(), event.to.take(), event.amount.take());
    if repeated != (None, None, None) && repeated != (asked.from, asked.to, asked.amount) {
        let asked = model.describe(op, None);
        let asked = asked.split(" -> ").next().unwrap_or_default();
        let message = format!("the completion does not match its invocation, which is `{asked}`");
        return Err(places.value.malformed(message));
    }
    Ok(())
}
