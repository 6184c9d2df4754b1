//! Reads the header, the optional first line of a JSON Lines history.
//!
//! Invariant: an unknown field is an error. Ignoring a misspelled `initial` would cause a false violation.

use std::collections::BTreeMap;
use std::io::BufRead;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::models::ModelKind;
use crate::models::controller::SHARDS_DEFAULT;
use crate::models::event::{balances, is_solvent};
use crate::read::jsonl::{FORMAT_NAME, FORMAT_VERSION, Probe, column_of, parse};
use crate::read::lines::{Line, Lines, Malformed};
use crate::read::source::{Source, has_initial_value};
use crate::value::Value;

/// The maximum number of shards. Each shard costs memory in every search state.
const SHARDS_MAX: usize = 1 << 16;

pub(crate) const NO_HEADER: &str = "no header, so the model is unknown; specify --model, or start the file with \
                         {\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}";

/// The error for a bank history without initial balances.
const BANK_HEADER: &str = "model bank requires the initial balances; give them in a header such as \
                           {\"format\":\"eraft-history\",\"version\":1,\"model\":\"bank\",\"accounts\":{\"1\":10,\"2\":0}}, \
                           or with --initial '{\"1\":10,\"2\":0}'";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Header {
    #[serde(rename = "format")]
    _format: IgnoredAny,
    #[serde(rename = "version")]
    _version: IgnoredAny,
    model: Option<ModelKind>,
    /// The number of shards of a controller.
    shards: Option<usize>,
    /// The initial value for a key-value store or registers.
    initial: Option<Value>,
    /// Whether the first read of each key gives its initial value.
    initial_from_reads: bool,
    /// Whether values may expire.
    expiry: bool,
    /// Whether the events are the calls of eraft's clients.
    calls: bool,
    /// Whether no idempotency key of these calls was used before the recording.
    fresh_idempotency_keys: bool,
    /// The initial balances of a bank.
    #[serde(deserialize_with = "balances")]
    accounts: Option<BTreeMap<String, i64>>,
    /// This field and the next two are informational: they record the history's origin.
    #[serde(rename = "seed")]
    _seed: IgnoredAny,
    #[serde(rename = "scenario")]
    _scenario: IgnoredAny,
    #[serde(rename = "about")]
    _about: IgnoredAny,
}

/// The model of a history and its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    pub(crate) model: ModelKind,
    /// The number of shards of a controller.
    pub(crate) shards: usize,
    /// The initial value of every key or register, or `None` if they start out missing.
    pub(crate) initial: Option<Value>,
    /// Whether the first read of each key gives its initial value.
    pub(crate) initial_from_reads: bool,
    /// Whether values may expire.
    pub(crate) expiry: bool,
    /// Whether the events are the calls of eraft's clients.
    pub(crate) calls: bool,
    /// Whether no idempotency key of these calls was used before the recording.
    pub(crate) fresh_idempotency_keys: bool,
    /// The initial balances of all accounts of a bank.
    pub(crate) accounts: BTreeMap<String, i64>,
}

/// Reads the optional header and combines it with the options in `source`.
pub(crate) fn read_header<R: BufRead>(lines: &mut Lines<R>, source: &Source) -> Result<Subject, Malformed> {
    let first = lines.peek()?.cloned();
    let found = first.as_ref().map(header).transpose()?.flatten();
    if found.is_some() {
        lines.next()?;
    }
    let wrong = |field: &str, message: String| match &first {
        Some(first) => first.malformed(column_of(&first.text, field), message),
        None => Malformed::new(1, 1, message),
    };
    let no_model = match (&first, &found) {
        (None, _) => Malformed::empty(),
        (_, None) => wrong("", NO_HEADER.to_owned()),
        _ => wrong("", "the header has no model; specify --model".to_owned()),
    };
    let header = found.unwrap_or_default();
    let model = match (header.model, source.model) {
        (Some(said), Some(asked)) if said != asked => {
            let message =
                format!("the header specifies model {}, but {} was requested", said.name(), asked.name());
            return Err(wrong("model", message));
        }
        (said, asked) => said.or(asked).ok_or(no_model)?,
    };
    if header.initial.is_some() && !has_initial_value(model) {
        let message = format!("model {} does not support an initial value", model.name());
        return Err(wrong("initial", message));
    }
    if header.shards.is_some_and(|shards| shards > SHARDS_MAX) {
        return Err(wrong("shards", format!("expected at most {SHARDS_MAX} shards")));
    }
    if header.accounts.as_ref().is_some_and(|accounts| !is_solvent(accounts)) {
        return Err(wrong("accounts", "initial balances must not be negative".to_owned()));
    }
    let differs = |field: &str| wrong(field, "--initial conflicts with the header".to_owned());
    let (initial, accounts) = if model == ModelKind::Bank {
        let accounts = one_of(header.accounts, source.accounts()?).ok_or_else(|| differs("accounts"))?;
        (None, accounts.ok_or_else(|| wrong("accounts", BANK_HEADER.to_owned()))?)
    } else if header.accounts.is_some() {
        return Err(wrong("accounts", "\"accounts\" is allowed only for model bank".to_owned()));
    } else {
        let initial = one_of(header.initial, source.initial_value(model)?);
        (initial.ok_or_else(|| differs("initial"))?, BTreeMap::new())
    };
    let initial_from_reads = header.initial_from_reads;
    if initial_from_reads && (model != ModelKind::Kv || initial.is_some()) {
        let message =
            "\"initial_from_reads\" is allowed only for model kv, and without another initial value";
        return Err(wrong("initial_from_reads", message.to_owned()));
    }
    if header.expiry && model != ModelKind::Kv {
        return Err(wrong("expiry", "\"expiry\" is allowed only for model kv".to_owned()));
    }
    if header.calls && (model != ModelKind::Kv || initial.is_some() || initial_from_reads || header.expiry) {
        let message = "\"calls\" is allowed only for model kv, and without an initial value, \"initial_from_reads\" or \"expiry\"";
        return Err(wrong("calls", message.to_owned()));
    }
    if header.fresh_idempotency_keys && !header.calls {
        return Err(wrong(
            "fresh_idempotency_keys",
            "\"fresh_idempotency_keys\" requires \"calls\"".to_owned(),
        ));
    }
    Ok(Subject {
        model,
        shards: header.shards.unwrap_or(SHARDS_DEFAULT),
        initial,
        initial_from_reads,
        expiry: header.expiry,
        calls: header.calls,
        fresh_idempotency_keys: header.fresh_idempotency_keys,
        accounts,
    })
}

/// Merges two optional values. Returns `None` if both are given and differ.
fn one_of<T: PartialEq>(said: Option<T>, asked: Option<T>) -> Option<Option<T>> {
    match (said, asked) {
        (Some(said), Some(asked)) if said != asked => None,
        (said, asked) => Some(said.or(asked)),
    }
}

/// Parses `first` as a header. Returns `None` if it has no `format` field.
fn header(first: &Line) -> Result<Option<Header>, Malformed> {
    let Probe { format: Some(format), version, .. } = parse(first)? else { return Ok(None) };
    let version = version.unwrap_or_default();
    if format != FORMAT_NAME || version != FORMAT_VERSION {
        let message = format!(
            "unsupported format {format} version {version}, expected {FORMAT_NAME:?} version {FORMAT_VERSION}"
        );
        return Err(first.malformed(column_of(&first.text, "format"), message));
    }
    parse(first).map(Some)
}
