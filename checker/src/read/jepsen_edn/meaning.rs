//! Interprets the value of an event according to the model.
//!
//! Invariant: the use of keys and the use of strings must be consistent across the history. Otherwise a value could be
//! mistaken for a `[key value]` tuple, or `1` for `"1"`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::models::ModelKind;
use crate::models::event::{Event, EventType};
use crate::read::edn::{Datum, Form, Place};
use crate::read::jepsen_edn::entry::{Told, field, number};
use crate::read::lines::Malformed;
use crate::value::Value;

/// The tuples that wrap a history's values. They are inferred from invocations, because results can be ambiguous.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tuples {
    /// `[key value]`.
    pub(super) keyed: bool,
    /// `[version value]`, nested inside the key tuple if there is one. Invocations have a `nil` version.
    versioned: bool,
}

impl Tuples {
    pub(super) fn of<'a>(events: impl Iterator<Item = &'a Told> + Clone) -> Tuples {
        let asked = events.filter(|told| told.kind == EventType::Invoke && !told.is_transaction);
        if let Some(keyed) = asked.clone().filter(|told| told.asks(&VERSIONED)).find_map(is_versioned) {
            return Tuples { keyed, versioned: true };
        }
        // A read invocation may be filled in with its result, which can look like a tuple. Use reads only if there are
        // no other operations.
        let is_read = |told: &&Told| told.asks(&["read"]);
        let only_reads = asked.clone().all(|told| is_read(&told));
        let mut telling = asked.filter(|told| only_reads || !is_read(told));
        let keyed = telling.any(|told| told.key.is_some() || told.value.as_ref().and_then(pair).is_some());
        Tuples { keyed, versioned: false }
    }

    /// Returns the event's value without its key and version.
    pub(super) fn content(self, told: &Told) -> Option<Form> {
        let inner = |held: bool, value: Form| match pair(&value) {
            Some((_, inner)) if held => inner,
            _ => value,
        };
        let value = inner(self.keyed && told.key.is_none(), told.value.clone()?);
        Some(inner(self.versioned, value))
    }
}

/// The operations of a lock, which is modelled as a register: `acquire` succeeds only if the register is free.
pub(super) const LOCK_REQUESTS: [&str; 2] = ["acquire", "release"];

/// The values of a lock's register: unlocked (the initial value) and locked.
pub(super) const FREE: &str = "free";
const HELD: &str = "held";

/// Returns the expected and the new value for a lock operation, or `None` for other operations.
fn lock_change(request: &str) -> Option<[&'static str; 2]> {
    match request {
        "acquire" => Some([FREE, HELD]),
        "release" => Some([HELD, FREE]),
        _ => None,
    }
}

/// The operations whose values may have versions.
const VERSIONED: [&str; 5] = ["read", "write", "cas", "get", "put"];

/// Returns whether a key precedes the version in an invocation's value, or `None` if there is no version.
fn is_versioned(told: &Told) -> Option<bool> {
    // A cas may expect nil, so its value counts as versioned only if a pair follows the version.
    let holds = |(version, value): &(Form, Form)| {
        version.datum == Datum::Nil && (!told.asks(&["cas"]) || pair(value).is_some())
    };
    let outer = pair(told.value.as_ref()?)?;
    if holds(&outer) { Some(false) } else { pair(&outer.1).filter(holds).map(|_| true) }
}

/// Converts events, and tracks the properties that must be consistent across the history.
pub(super) struct Meaning {
    model: ModelKind,
    tuples: Tuples,
    values_are_text: Option<bool>,
    keys_are_text: Option<bool>,
    keyed: Option<bool>,
}

impl Meaning {
    pub(super) fn new(tuples: Tuples, model: ModelKind) -> Meaning {
        Meaning { model, tuples, values_are_text: None, keys_are_text: None, keyed: None }
    }

    /// Converts a Jepsen event to the model's native event.
    pub(super) fn event(&mut self, told: Told) -> Result<Event, Malformed> {
        let model = self.model;
        let Told { kind, process, places, .. } = told;
        let lock = told.request.as_deref().and_then(lock_change);
        let mut event = Event::new(process, kind);
        event.f = told.request.map(|request| name_in(model, request));
        if !matches!(kind, EventType::Invoke | EventType::Ok) {
            return Ok(event);
        }
        let name = event.f.clone().unwrap_or_default();
        let is_answer = kind == EventType::Ok;
        // Jepsen records an unsuccessful cas or transfer as :fail, so :ok means success.
        event.swapped = (is_answer && name == "cas").then_some(true);
        event.moved = (is_answer && name == "transfer").then_some(true);
        let has_key = match model {
            ModelKind::Kv | ModelKind::Register | ModelKind::CasRegister | ModelKind::ListAppend => {
                self.tuples.keyed || !self.tuples.versioned
            }
            ModelKind::Counter | ModelKind::WholeSet | ModelKind::Queue => self.tuples.keyed,
            _ => false,
        };
        let (key, mut value) = if has_key {
            split(name == "cas" && lock.is_none(), told.key, told.value)
        } else if model == ModelKind::Bank && !is_answer && told.value.as_ref().and_then(pair).is_some() {
            let message = format!(
                "the value has a key, but model {} does not support keys; split the history into one file per key",
                model.name()
            );
            return Err(places.value.malformed(message));
        } else {
            (told.key, told.value)
        };
        event.key = key.map(|key| self.key(&key)).transpose()?;
        if let Some(change) = lock {
            let [expected, new] = change.map(|state| Some(Some(Value::from(state))));
            (event.expected, event.value) = (expected, new);
            return Ok(event);
        }
        // The result of a read is taken from its completion only, even if the invocation has been filled in with it.
        if !is_answer && matches!(&name[..], "read" | "get" | "dequeue") {
            return Ok(event);
        }
        if self.tuples.versioned
            && let Some(tuple) = value.take()
        {
            let expected = || {
                tuple.place.malformed("expected [version value], as in the other operations of this history")
            };
            let (version, held) = pair(&tuple).ok_or_else(expected)?;
            // Versions increase with every write, so they order operations like a log index. An unwritten register has
            // no version.
            let is_first = version.datum == Datum::Nil && held.datum == Datum::Nil;
            event.index = if is_first { Some(0) } else { number(&version) }.filter(|_| is_answer);
            value = Some(held);
        }
        let Some(value) = value else { return Ok(event) };
        let is_nil = value.datum == Datum::Nil;
        match (model, &name[..]) {
            // A delete has no value.
            (_, "delete") if is_nil => {}
            (ModelKind::Counter, "add") => event.amount = Some(whole(&value)?),
            // A counter or set that is stored under a key reads as nil until the first add creates the key.
            (ModelKind::Counter, "read") if is_nil => event.sum = Some(0),
            (ModelKind::WholeSet, "read") if is_nil => event.elements = Some(Vec::new()),
            (ModelKind::Counter, "read") => event.sum = Some(whole(&value)?),
            (ModelKind::WholeSet, "read") => event.elements = Some(self.elements(&value)?),
            (ModelKind::ListAppend, "read") if is_nil => event.list = Some(Vec::new()),
            (ModelKind::ListAppend, "read") => event.list = Some(self.elements(&value)?),
            (ModelKind::Bank, "read") => event.balances = Some(balances(&value)?),
            (ModelKind::Bank, "transfer") => {
                let (from, to, amount) = transfer(&value)?;
                (event.from, event.to, event.amount) = (Some(from), Some(to), Some(amount));
            }
            _ => match pair(&value).filter(|_| name == "cas") {
                Some((expected, new)) => {
                    event.expected = Some(self.value(&expected)?);
                    event.value = Some(self.value(&new)?);
                }
                None => event.value = Some(self.value(&value)?),
            },
        }
        Ok(event)
    }

    /// Checks that either all operations have keys or none do.
    pub(super) fn keyed(&mut self, keyed: bool, place: Place) -> Result<(), Malformed> {
        match self.keyed.replace(keyed) {
            Some(before) if before != keyed => {
                let (this, others) = if keyed { ("a", "have none") } else { ("no", "have one") };
                Err(place
                    .malformed(format!("this operation has {this} key, but earlier operations {others}")))
            }
            _ => Ok(()),
        }
    }

    fn key(&mut self, form: &Form) -> Result<Value, Malformed> {
        let key = scalar(form, &mut self.keys_are_text, "keys")?;
        key.ok_or_else(|| form.place.malformed("a key must not be nil"))
    }

    fn value(&mut self, form: &Form) -> Result<Option<Value>, Malformed> {
        scalar(form, &mut self.values_are_text, "values")
    }

    /// Returns the elements of a set, vector or list.
    fn elements(&mut self, form: &Form) -> Result<Vec<Value>, Malformed> {
        match &form.datum {
            Datum::Set(forms) | Datum::Vector(forms) | Datum::List(forms) => {
                let element = |form: &Form| {
                    self.value(form)?.ok_or_else(|| form.place.malformed("an element must not be nil"))
                };
                forms.iter().map(element).collect()
            }
            Datum::Tagged(_, inner) => self.elements(inner),
            _ => Err(form.place.malformed("expected a collection of elements, such as #{1 2} or [1 2]")),
        }
    }
}

/// Translates a Jepsen operation name to the one that `model` uses.
fn name_in(model: ModelKind, request: String) -> Cow<'static, str> {
    match (model, &request[..]) {
        (ModelKind::Kv, "read") => "get".into(),
        (ModelKind::Kv, "write") => "put".into(),
        (_, "acquire" | "release") => "cas".into(),
        _ => request.into(),
    }
}

/// Splits an operation's key from its value. A keyed cas is `[key [expected new]]` or `[key expected new]`.
fn split(is_cas: bool, key: Option<Form>, value: Option<Form>) -> (Option<Form>, Option<Form>) {
    let Some(tuple) = value.as_ref().filter(|_| key.is_none()) else { return (key, value) };
    match (pair(tuple), &tuple.datum) {
        (Some((first, second)), _) if !is_cas || pair(&second).is_some() => (Some(first), Some(second)),
        (None, Datum::Vector(parts)) if is_cas && parts.len() == 3 => {
            let values = Form { place: parts[1].place, datum: Datum::Vector(parts[1..].to_vec()) };
            (Some(parts[0].clone()), Some(values))
        }
        _ => (key, value),
    }
}

fn pair(form: &Form) -> Option<(Form, Form)> {
    match &form.datum {
        Datum::Vector(forms) if forms.len() == 2 => Some((forms[0].clone(), forms[1].clone())),
        Datum::Tagged(_, inner) => pair(inner),
        _ => None,
    }
}

fn scalar(form: &Form, are_text: &mut Option<bool>, what: &str) -> Result<Option<Value>, Malformed> {
    let (text, is_text) = match &form.datum {
        Datum::Nil => return Ok(None),
        Datum::Text(text) => (text.clone(), true),
        Datum::Keyword(name) => (format!(":{name}"), false),
        Datum::Atom(atom) => (atom.strip_suffix('N').unwrap_or(atom).to_owned(), false),
        _ => {
            let pair = pair(form).map_or("", |_| {
                " (a [version value] pair requires invocations of the form [nil value], and a [key value] pair requires \
                 a key in every operation)"
            });
            return Err(form.place.malformed(format!("expected nil, a number, a string or a keyword{pair}")));
        }
    };
    if are_text.replace(is_text).is_some_and(|before| before != is_text) {
        let message = format!(
            "the history mixes string and non-string {what}, which the checker cannot distinguish; use only one type"
        );
        return Err(form.place.malformed(message));
    }
    Ok(Some(Value::from(text.as_str())))
}

fn whole(form: &Form) -> Result<i64, Malformed> {
    number(form).ok_or_else(|| form.place.malformed("expected an integer"))
}

/// Parses a transfer into its source, destination and amount.
fn transfer(form: &Form) -> Result<(u32, u32, i64), Malformed> {
    let expected = || form.place.malformed("expected a transfer, such as {:from 0, :to 1, :amount 5}");
    let Datum::Map(fields) = &form.datum else { return Err(expected()) };
    let part = |name: &str| field(fields, name)?.ok_or_else(expected);
    let account = |name: &str| number(part(name)?).ok_or_else(expected);
    Ok((account("from")?, account("to")?, whole(part("amount")?)?))
}

/// Parses a map of account balances.
pub(super) fn balances(form: &Form) -> Result<BTreeMap<u32, i64>, Malformed> {
    let expected =
        |form: &Form| form.place.malformed("expected a map of account balances, such as {0 10, 1 0}");
    let Datum::Map(fields) = &form.datum else { return Err(expected(form)) };
    let mut balances = BTreeMap::new();
    for pair in fields.as_chunks::<2>().0 {
        let account: u32 = number(&pair[0]).ok_or_else(|| expected(&pair[0]))?;
        let balance = number(&pair[1]).ok_or_else(|| expected(&pair[1]))?;
        if balances.insert(account, balance).is_some() {
            return Err(pair[0].place.malformed(format!("duplicate account {account}")));
        }
    }
    Ok(balances)
}
