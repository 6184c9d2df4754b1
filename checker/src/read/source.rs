//! Detects a file's format and model, and dispatches to the reader for that format.
//!
//! Invariant: the options in a [`Source`] never override the file. A conflict between the two is an error.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{BufRead, Read};

use serde::de::DeserializeOwned;

use crate::evidence::hint_at_initial;
use crate::models::ModelKind;
use crate::models::bank::Bank;
use crate::models::controller::Controller;
use crate::models::counter::Counter;
use crate::models::event::{Event, balances, is_solvent};
use crate::models::expiring::ExpiringKv;
use crate::models::keyed::Keyed;
use crate::models::kv::Kv;
use crate::models::list::ListAppend;
use crate::models::mixed::{Mixed, Part};
use crate::models::queue::Queue;
use crate::models::register::Register;
use crate::models::set::{Set, WholeSet};
use crate::online::OnlineOptions;
use crate::read::accounts::parse_named;
use crate::read::encoding::decoded;
use crate::read::header::{Subject, read_header};
use crate::read::lines::{Cause, Line, Lines, Malformed, TEXT_BYTES_MAX};
use crate::read::transactions::first_transaction;
use crate::read::{AnyHistory, Format, calls, jepsen, jepsen_edn, json, jsonl, porcupine};
use crate::report::Report;
use crate::survey::{Demand, Survey};
use crate::value::Value;

/// Options for reading a history, which supplement what the file itself specifies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The file format.
    pub format: Format,
    /// The model. Required if it cannot be determined from the file.
    pub model: Option<ModelKind>,
    /// The initial value of every key or register. For a bank, the initial balances, such as `{"1":10,"2":0}`.
    pub initial: Option<Value>,
}

/// A model that was inferred from a file's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guess {
    /// The model.
    pub model: ModelKind,
    /// The evidence for the inference, such as the operation names.
    pub because: String,
}

/// A history, and its inferred model if none was specified.
type Recognised = (AnyHistory, Option<Guess>);

impl Source {
    /// Reads the history.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn read(&self, reader: &mut dyn BufRead) -> Result<AnyHistory, Malformed> {
        self.recognise(reader).map(|(history, _)| history)
    }

    /// Reads the history. Also returns the inferred model if neither the file nor [`Source::model`] specifies one.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn recognise(&self, reader: &mut dyn BufRead) -> Result<(AnyHistory, Option<Guess>), Malformed> {
        let mut lines = Lines::new(decoded(reader)?);
        self.read_as(self.format_of(&mut lines)?, &mut lines)
    }

    /// The format that the caller specified, or else the one that the input has.
    pub(super) fn format_of<R: BufRead>(&self, lines: &mut Lines<R>) -> Result<Format, Malformed> {
        if self.format == Format::Auto { detect(lines) } else { Ok(self.format) }
    }

    pub(super) fn read_as<R: BufRead>(
        &self,
        format: Format,
        lines: &mut Lines<R>,
    ) -> Result<Recognised, Malformed> {
        let guess = |model: ModelKind, because: &str| {
            self.model.is_none().then(|| Guess { model, because: because.to_owned() })
        };
        match format {
            Format::Auto | Format::Jsonl => Ok((self.read_jsonl(lines)?, None)),
            Format::JepsenLog => {
                self.agrees(ModelKind::CasRegister)?;
                let model = Register::with_cas().starting_with(self.initial.clone());
                let history = AnyHistory::Register(model, jepsen::read(lines)?);
                Ok((history, guess(ModelKind::CasRegister, "the log format of Jepsen's etcd test")))
            }
            Format::JepsenEdn => {
                let (text, line) = lines.rest(TEXT_BYTES_MAX)?;
                self.read_text(&text, line)
            }
            Format::PorcupineKv => {
                self.agrees(ModelKind::Kv)?;
                let initial = self.initial.clone().unwrap_or_else(|| Value::from(""));
                let history = AnyHistory::Kv(Kv::starting_with(Some(initial)), porcupine::read(lines)?);
                Ok((history, guess(ModelKind::Kv, "the format of Porcupine's test data")))
            }
        }
    }

    /// Reads EDN or JSON that starts at `line`.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub(super) fn read_text(&self, text: &str, line: usize) -> Result<Recognised, Malformed> {
        if json::recognises(text) { self.read_json(text, line) } else { jepsen_edn::read(text, line, self) }
    }

    /// Reads JSON objects in any layout. They are native events if there is a header, and Jepsen operations otherwise.
    /// If the caller specified a model, the header is optional, so both readers are tried.
    #[cfg_attr(not(feature = "cli"), inline)]
    fn read_json(&self, text: &str, line: usize) -> Result<Recognised, Malformed> {
        let objects = json::objects(text, line)?;
        let own = || self.read_jsonl(&mut Lines::given(objects.clone())).map(|history| (history, None));
        if objects.first().is_some_and(is_header) {
            return own();
        }
        match (self.model.map(|_| own()), jepsen_edn::read_json(&objects, self)) {
            (Some(Ok(read)), _) | (_, Ok(read)) => Ok(read),
            // Report the error of the reader that got further. A missing header is not an error when a model is
            // specified.
            (Some(Err(wrong)), Err(other)) if wrong.line >= other.line || other.cause == Cause::NoHeader => {
                Err(wrong)
            }
            (_, Err(wrong)) => Err(wrong),
        }
    }

    fn read_jsonl<R: BufRead>(&self, lines: &mut Lines<R>) -> Result<AnyHistory, Malformed> {
        let subject = read_header(lines, self)?;
        if let Some(line) = first_transaction(lines)? {
            let message = "transactions cannot be checked for linearizability; check the history's isolation with \
                           --consistency, or with Source::read_transactions";
            return Err(Malformed::new(line, 1, message));
        }
        Source::read_events(subject, lines)
    }

    /// Reads the single operations that follow the header of the native format.
    pub(super) fn read_events<R: BufRead>(
        subject: Subject,
        lines: &mut Lines<R>,
    ) -> Result<AnyHistory, Malformed> {
        if subject.calls || subject.initial_from_reads {
            return calls::read(&subject, lines).map(|(model, history)| AnyHistory::Store(model, history));
        }
        let Subject { model, shards, initial, expiry, accounts, .. } = subject;
        let register = |model: Register, lines: &mut Lines<R>| {
            let history = jsonl::read_events(&model, lines)?;
            Ok(AnyHistory::Register(model, history))
        };
        match model {
            ModelKind::Kv if expiry => {
                let model = ExpiringKv::new(Kv::starting_with(initial));
                let history = jsonl::read_events(&model, lines)?;
                Ok(AnyHistory::ExpiringKv(model.for_history(&history), history))
            }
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
                let model = Bank::named(accounts);
                let history = jsonl::read_events_with(&model, lines, &mut |line| parse_named(&model, line))?;
                Ok(AnyHistory::Bank(model, history))
            }
            ModelKind::Ctrler => {
                let model = Controller::new(shards);
                Ok(AnyHistory::Controller(model, jsonl::read_events(&model, lines)?))
            }
        }
    }

    /// Checks a JSON Lines history while it is being written, in bounded memory; see [`Online`](crate::Online). Returns
    /// the first violation as soon as the available input has been consumed.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn follow(&self, reader: &mut dyn Read, options: OnlineOptions) -> Result<Report, Malformed> {
        self.follow_and_survey(reader, options).map(|(report, _)| report)
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    pub(crate) fn follow_and_survey(
        &self,
        reader: &mut dyn Read,
        options: OnlineOptions,
    ) -> Result<(Report, Survey), Malformed> {
        let mut lines = Lines::new(decoded(reader)?);
        let lines = &mut lines;
        if let Some(first) = lines.peek()?
            && other_format(&first.text).is_some()
        {
            return Err(first.malformed(
                1,
                "--follow supports only the JSON Lines format; check this file without --follow",
            ));
        }
        let subject = read_header(lines, self)?;
        if let Some(line) = first_transaction(lines)? {
            return Err(Malformed::new(
                line,
                1,
                "--follow cannot check transactions; check this file without --follow",
            ));
        }
        if subject.calls || subject.initial_from_reads {
            return calls::follow(&subject, lines, options);
        }
        let Subject { model, shards, initial, expiry, accounts, .. } = subject;
        let begins_empty = has_initial_value(model) && initial.is_none();
        let demand = match model {
            ModelKind::WholeSet => Demand::ReadOfEachKey,
            _ if expiry => Demand::ResultAfterWrite,
            _ => Demand::AnyResult,
        };
        let bank = Bank::named(accounts);
        let parser = &mut |line: &Line| match model {
            ModelKind::Bank => parse_named(&bank, line),
            _ => jsonl::parse_event(line),
        };
        let mut mixed = |model: Mixed<'static>, lines: &mut Lines<_>| {
            jsonl::follow(model, lines, parser, options, demand)
        };
        let followed = match model {
            ModelKind::Kv if expiry => mixed(ExpiringKv::new(Kv::starting_with(initial)).mixed(), lines),
            ModelKind::Kv => jsonl::follow(Kv::starting_with(initial), lines, parser, options, demand),
            ModelKind::Register => {
                jsonl::follow(Register::plain().starting_with(initial), lines, parser, options, demand)
            }
            ModelKind::CasRegister => {
                jsonl::follow(Register::with_cas().starting_with(initial), lines, parser, options, demand)
            }
            ModelKind::Counter if is_keyed(lines)? => mixed(Keyed(Counter).mixed(), lines),
            ModelKind::Counter => mixed(Counter.mixed(), lines),
            ModelKind::ListAppend => mixed(ListAppend::new().mixed(), lines),
            ModelKind::Set => mixed(Set.mixed(), lines),
            ModelKind::WholeSet if is_keyed(lines)? => mixed(Keyed(WholeSet).mixed(), lines),
            ModelKind::WholeSet => mixed(WholeSet.mixed(), lines),
            ModelKind::Queue => mixed(Queue::new().mixed(), lines),
            ModelKind::Bank => mixed(bank.clone().mixed(), lines),
            ModelKind::Ctrler => mixed(Controller::new(shards).mixed(), lines),
        };
        let (mut report, survey) = followed?;
        // Failed operations are not retained, so one of them could have written the observed value.
        if begins_empty && report.prefix == Some(0) && report.failed == 0 {
            hint_at_initial(&mut report);
        }
        Ok((report, survey))
    }

    /// Returns an error if the caller specified a model other than `format`, the only model that the file format
    /// supports.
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

    /// Returns the initial value, or an error if one is given and `model` does not support it.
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

    /// Parses the initial balances of a bank.
    pub(crate) fn accounts<A: DeserializeOwned + Ord + Display>(
        &self,
    ) -> Result<Option<BTreeMap<A, i64>>, Malformed> {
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

/// Whether `model` supports an initial value.
pub(crate) fn has_initial_value(model: ModelKind) -> bool {
    matches!(model, ModelKind::Kv | ModelKind::Register | ModelKind::CasRegister)
}

/// Detects a non-JSON format from the first line.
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

/// Whether an object is the header of the native format.
fn is_header(first: &Line) -> bool {
    jsonl::parse::<jsonl::Probe>(first).is_ok_and(|probe| probe.format.is_some())
}

/// The maximum number of notes that [`first_event`] skips.
const NOTES_MAX: usize = 1024;

/// Whether the first event has a key. For a single-object model, this means that there is one object per key.
fn is_keyed<R: BufRead>(lines: &mut Lines<R>) -> Result<bool, Malformed> {
    let found = first_event(lines, |line| jsonl::parse::<Event>(line).ok().map(|event| event.key.is_some()));
    found.map(|is_keyed| is_keyed == Some(true))
}

/// Returns the result of `inspect` for the first line for which it has one, without consuming any line.
pub(super) fn first_event<R: BufRead, T>(
    lines: &mut Lines<R>,
    inspect: impl Fn(&Line) -> Option<T>,
) -> Result<Option<T>, Malformed> {
    let (mut seen, mut found) = (Vec::new(), None);
    while found.is_none()
        && seen.len() <= NOTES_MAX
        && let Some(line) = lines.next()?
    {
        seen.push(line.clone());
        found = inspect(line);
    }
    lines.give_back(seen);
    Ok(found)
}

fn detect<R: BufRead>(lines: &mut Lines<R>) -> Result<Format, Malformed> {
    let Some(first) = lines.peek()?.cloned() else {
        return Err(Malformed::empty());
    };
    if let Some(format) = other_format(&first.text) {
        return Ok(format);
    }
    if first.text.trim_start().starts_with(['{', '[']) {
        // Any other JSON or EDN must be parsed as a whole.
        return Ok(if is_header(&first) { Format::Jsonl } else { Format::JepsenEdn });
    }
    if jepsen::is_for_people(&first.text) {
        let message =
            "this is one of Jepsen's human-readable files; check history.edn in the same directory instead";
        return Err(first.malformed(1, message));
    }
    // The test runner prints other output before the log.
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
    let message = "unrecognized format: expected JSON objects, EDN maps or log lines (see docs/check/HISTORIES.md for examples)";
    Err(first.malformed(1, message))
}
