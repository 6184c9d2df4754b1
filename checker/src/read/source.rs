//! From a file to a history: the format is recognised, the model is found, and the reader of the format does the rest.
//!
//! Invariant: what a [`Source`] says beside the file never overrules the file; if the two differ, that is an error.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use crate::evidence::hint_at_initial;
use crate::models::ModelKind;
use crate::models::bank::Bank;
use crate::models::controller::Controller;
use crate::models::counter::Counter;
use crate::models::event::{Event, balances, is_solvent};
use crate::models::keyed::Keyed;
use crate::models::kv::Kv;
use crate::models::list::ListAppend;
use crate::models::mixed::{Mixed, Part};
use crate::models::queue::Queue;
use crate::models::register::Register;
use crate::models::set::{Set, WholeSet};
use crate::online::OnlineOptions;
use crate::read::encoding::decoded;
use crate::read::header::{NO_HEADER, Subject, read_header};
use crate::read::lines::{Line, Lines, Malformed, TEXT_BYTES_MAX};
use crate::read::{AnyHistory, Format, jepsen, jepsen_edn, json, jsonl, porcupine};
use crate::report::Report;
use crate::value::Value;

/// A file with a history, and what is known of it beside what it says itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// How it is written.
    pub format: Format,
    /// The model; needed if the file does not tell it.
    pub model: Option<ModelKind>,
    /// What every key or register has at first; of a bank what the accounts have, as in `{"1":10,"2":0}`.
    pub initial: Option<Value>,
}

/// A model that was guessed, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guess {
    /// The model.
    pub model: ModelKind,
    /// What in the file told it, such as the requests.
    pub because: String,
}

/// A history, and the model that was guessed for it if none was named.
type Recognised = (AnyHistory, Option<Guess>);

impl Source {
    /// Reads the history.
    pub fn read(&self, reader: &mut dyn BufRead) -> Result<AnyHistory, Malformed> {
        self.recognise(reader).map(|(history, _)| history)
    }

    /// Reads the history, and says which model it was taken for if neither the file nor [`Source::model`] names one.
    pub fn recognise(&self, reader: &mut dyn BufRead) -> Result<(AnyHistory, Option<Guess>), Malformed> {
        let mut lines = Lines::new(decoded(reader)?);
        let guess = |model: ModelKind, because: &str| {
            self.model.is_none().then(|| Guess { model, because: because.to_owned() })
        };
        match if self.format == Format::Auto { detect(&mut lines)? } else { self.format } {
            Format::Auto | Format::Jsonl => Ok((self.read_jsonl(&mut lines)?, None)),
            Format::JepsenLog => {
                self.agrees(ModelKind::CasRegister)?;
                let model = Register::with_cas().starting_with(self.initial.clone());
                let history = AnyHistory::Register(model, jepsen::read(&mut lines)?);
                Ok((history, guess(ModelKind::CasRegister, "the log format of Jepsen's etcd test")))
            }
            Format::JepsenEdn => {
                let (text, line) = lines.rest(TEXT_BYTES_MAX)?;
                if json::recognises(&text) {
                    self.read_json(&text, line)
                } else {
                    jepsen_edn::read(&text, line, self)
                }
            }
            Format::PorcupineKv => {
                self.agrees(ModelKind::Kv)?;
                let initial = self.initial.clone().unwrap_or_else(|| Value::from(""));
                let history = AnyHistory::Kv(Kv::starting_with(Some(initial)), porcupine::read(&mut lines)?);
                Ok((history, guess(ModelKind::Kv, "the format of Porcupine's test data")))
            }
        }
    }

    /// Reads JSON objects, however they are printed: our own events if there is a header, otherwise Jepsen's operations. Where a
    /// model is named there need not be a header, so then whichever they can be.
    fn read_json(&self, text: &str, line: usize) -> Result<Recognised, Malformed> {
        let objects = json::objects(text, line)?;
        let own = || self.read_jsonl(&mut Lines::given(objects.clone())).map(|history| (history, None));
        if objects.first().is_some_and(is_header) {
            return own();
        }
        match (self.model.map(|_| own()), jepsen_edn::read_json(&objects, self)) {
            (Some(Ok(read)), _) | (_, Ok(read)) => Ok(read),
            // Report the error of the reader that came farther; but a missing header is no error where a model is named.
            (Some(Err(wrong)), Err(other)) if wrong.line >= other.line || other.message == NO_HEADER => {
                Err(wrong)
            }
            (_, Err(wrong)) => Err(wrong),
        }
    }

    fn read_jsonl<R: BufRead>(&self, lines: &mut Lines<R>) -> Result<AnyHistory, Malformed> {
        let Subject { model, shards, initial, accounts } = read_header(lines, self)?;
        let register = |model: Register, lines: &mut Lines<R>| {
            let history = jsonl::read_events(&model, lines)?;
            Ok(AnyHistory::Register(model, history))
        };
        match model {
            ModelKind::Kv => {
                let model = Kv::starting_with(initial);
                let history = jsonl::read_events(&model, lines)?;
                Ok(AnyHistory::Kv(model, history))
            }
            ModelKind::Register => register(Register::plain().starting_with(initial), lines),
            ModelKind::CasRegister => register(Register::with_cas().starting_with(initial), lines),
            ModelKind::Counter if is_keyed(lines)? => {
                Ok(AnyHistory::KeyedCounter(Keyed(Counter), jsonl::read_events(&Keyed(Counter), lines)?))
            }
            ModelKind::Counter => Ok(AnyHistory::Counter(Counter, jsonl::read_events(&Counter, lines)?)),
            ModelKind::ListAppend => {
                let model = ListAppend::new();
                let history = jsonl::read_events(&model, lines)?;
                Ok(AnyHistory::List(model, history))
            }
            ModelKind::Set => Ok(AnyHistory::Set(Set, jsonl::read_events(&Set, lines)?)),
            ModelKind::WholeSet if is_keyed(lines)? => {
                Ok(AnyHistory::KeyedWholeSet(Keyed(WholeSet), jsonl::read_events(&Keyed(WholeSet), lines)?))
            }
            ModelKind::WholeSet => Ok(AnyHistory::WholeSet(WholeSet, jsonl::read_events(&WholeSet, lines)?)),
            ModelKind::Queue => {
                let model = Queue::new();
                let history = jsonl::read_events(&model, lines)?;
                Ok(AnyHistory::Queue(model, history))
            }
            ModelKind::Bank => {
                let model = Bank::new(accounts);
                let history = jsonl::read_events(&model, lines)?;
                Ok(AnyHistory::Bank(model, history))
            }
            ModelKind::Ctrler => {
                let model = Controller::new(shards);
                Ok(AnyHistory::Controller(model, jsonl::read_events(&model, lines)?))
            }
        }
    }

    /// Follows the history as it is written, in the JSON Lines format and in bounded memory, up to the first violation;
    /// see [`Online`](crate::Online). A violation is told at the very return, as soon as nothing more is there to be read.
    pub fn follow(&self, reader: &mut dyn Read, options: OnlineOptions) -> Result<Report, Malformed> {
        let mut lines = Lines::followed(reader);
        let lines = &mut lines;
        if let Some(first) = lines.peek()?
            && other_format(&first.text).is_some()
        {
            return Err(first.malformed(
                1,
                "--follow supports only the JSON Lines format; check this file without --follow",
            ));
        }
        let Subject { model, shards, initial, accounts } = read_header(lines, self)?;
        let begins_empty = has_initial_value(model) && initial.is_none();
        let mixed = |model: Mixed<'static>, lines: &mut Lines<_>| jsonl::follow(model, lines, options);
        let followed = match model {
            ModelKind::Kv => jsonl::follow(Kv::starting_with(initial), lines, options),
            ModelKind::Register => jsonl::follow(Register::plain().starting_with(initial), lines, options),
            ModelKind::CasRegister => {
                jsonl::follow(Register::with_cas().starting_with(initial), lines, options)
            }
            ModelKind::Counter if is_keyed(lines)? => mixed(Keyed(Counter).mixed(), lines),
            ModelKind::Counter => mixed(Counter.mixed(), lines),
            ModelKind::ListAppend => mixed(ListAppend::new().mixed(), lines),
            ModelKind::Set => mixed(Set.mixed(), lines),
            ModelKind::WholeSet if is_keyed(lines)? => mixed(Keyed(WholeSet).mixed(), lines),
            ModelKind::WholeSet => mixed(WholeSet.mixed(), lines),
            ModelKind::Queue => mixed(Queue::new().mixed(), lines),
            ModelKind::Bank => mixed(Bank::new(accounts).mixed(), lines),
            ModelKind::Ctrler => mixed(Controller::new(shards).mixed(), lines),
        };
        let mut report = followed?;
        // What failed is not kept: it may be what an answer shows.
        if begins_empty && report.prefix == Some(0) && report.failed == 0 {
            hint_at_initial(&mut report);
        }
        Ok(report)
    }

    /// Returns an error if the source names another model than `format`, the only one that the file's format can hold.
    fn agrees(&self, format: ModelKind) -> Result<(), Malformed> {
        match self.model {
            Some(asked) if asked != format => {
                let message = format!(
                    "this format requires model {}, but {} was specified",
                    format.name(),
                    asked.name()
                );
                Err(Malformed::new(1, 1, message))
            }
            _ => Ok(()),
        }
    }

    /// What everything has at first; an error if that is given for a `model` that always begins in the same way.
    pub(crate) fn initial_value(&self, model: ModelKind) -> Result<Option<Value>, Malformed> {
        match &self.initial {
            Some(_) if !has_initial_value(model) => {
                let message = format!(
                    "--initial is not supported for model {}, which always starts empty",
                    model.name()
                );
                Err(Malformed::new(1, 1, message))
            }
            initial => Ok(initial.clone()),
        }
    }

    /// What the accounts of a bank have at first.
    pub(crate) fn accounts(&self) -> Result<Option<BTreeMap<u32, i64>>, Malformed> {
        let Some(initial) = &self.initial else { return Ok(None) };
        let mut json = serde_json::Deserializer::from_slice(initial.as_bytes());
        let accounts = balances(&mut json).and_then(|accounts| json.end().map(|()| accounts));
        accounts.ok().filter(|accounts| accounts.as_ref().is_none_or(is_solvent)).ok_or_else(|| {
            let message =
                "--initial: expected the initial balance of every account, such as {\"1\":10,\"2\":0}";
            Malformed::new(1, 1, message)
        })
    }
}

/// Whether a header or an option may say what everything has at first.
pub(crate) fn has_initial_value(model: ModelKind) -> bool {
    matches!(model, ModelKind::Kv | ModelKind::Register | ModelKind::CasRegister)
}

/// The format of a first line that is not JSON, if it is known.
fn other_format(first: &str) -> Option<Format> {
    if porcupine::recognises(first) {
        Some(Format::PorcupineKv)
    } else if jepsen::recognises(first) {
        Some(Format::JepsenLog)
    } else if jepsen_edn::recognises(first) {
        Some(Format::JepsenEdn)
    } else {
        None
    }
}

/// Whether an object is the header of our own format.
fn is_header(first: &Line) -> bool {
    jsonl::parse::<jsonl::Probe>(first).is_ok_and(|probe| probe.format.is_some())
}

/// So many notes may come before the first event.
const NOTES_MAX: usize = 1024;

/// Whether the first event names a key, although the model is of one object: then there is one for each key.
fn is_keyed<R: BufRead>(lines: &mut Lines<R>) -> Result<bool, Malformed> {
    let (mut seen, mut is_keyed) = (Vec::new(), false);
    while seen.len() <= NOTES_MAX
        && let Some(line) = lines.next()?
    {
        seen.push(line.clone());
        if let Ok(event) = jsonl::parse::<Event>(line) {
            is_keyed = event.key.is_some();
            break;
        }
    }
    lines.give_back(seen);
    Ok(is_keyed)
}

fn detect<R: BufRead>(lines: &mut Lines<R>) -> Result<Format, Malformed> {
    let Some(first) = lines.peek()?.cloned() else {
        let message = "the input is empty; if this is expected, specify the format with --format";
        return Err(Malformed::new(1, 1, message));
    };
    if let Some(format) = other_format(&first.text) {
        return Ok(format);
    }
    if first.text.trim_start().starts_with(['{', '[']) {
        // Whatever else is in braces must be seen as a whole.
        return Ok(if is_header(&first) { Format::Jsonl } else { Format::JepsenEdn });
    }
    if jepsen::is_for_people(&first.text) {
        let message =
            "this is one of Jepsen's human-readable files; check history.edn in the same directory instead";
        return Err(first.malformed(1, message));
    }
    // What runs a test prints something before its log.
    let mut part = None;
    let is_log = lines.skip_to(|line| {
        let is_event = jepsen::recognises(&line.text);
        if part.is_none() && !is_event && !jepsen::is_prose(&line.text) {
            part = Some(line.malformed(1, jepsen::PART));
        }
        is_event
    })?;
    if is_log {
        return part.map_or(Ok(Format::JepsenLog), Err);
    }
    let message = "unrecognized format: expected JSON objects, EDN maps or log lines (see docs/HISTORIES.md for examples)";
    Err(first.malformed(1, message))
}
