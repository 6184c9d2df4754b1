//! Reads histories in several formats, which are detected from the start of the input.
//!
//! Invariant: input that cannot be understood is an error with a line and column. Nothing is skipped or repaired,
//! because losing one line can turn a violation into a pass, or the reverse.
//!
//! The generic functions here only forward a reader or writer to non-generic code. With the feature `cli`, the readers
//! and the search engine are therefore compiled once in this crate, and not again in each dependent crate. They are most of
//! its machine code, which users such as the testbed never call. Without `cli`, every non-generic function that
//! leads to them is `inline`, so that only a crate that calls it compiles it.

mod accounts;
mod calls;
mod edn;
mod encoding;
mod header;
mod jepsen;
mod jepsen_edn;
mod json;
pub(crate) mod jsonl;
pub(crate) mod lines;
mod plain;
mod porcupine;
mod source;
pub(crate) mod transactions;
pub(crate) mod witness;

use std::io::{self, BufRead, Read, Write};

use crate::check::minimize::minimize;
use crate::check::{Options, check, linearize};
use crate::evidence::{explain_nil_read, name_promise, suspect_failed, suspect_initial};
use crate::history::History;
use crate::models::ModelKind;
use crate::models::bank::{Bank, BankOp, BankRet};
use crate::models::controller::{Controller, ControllerOp, ControllerRet};
use crate::models::counter::{Counter, CounterOp};
use crate::models::expiring::{ExpiringKv, ExpiringOp};
use crate::models::keyed::Keyed;
use crate::models::kv::{Kv, KvOp, KvRet};
use crate::models::list::{ListAppend, ListOp};
use crate::models::mixed::{Mixed, MixedHistory, Part, borrowed, owned};
use crate::models::queue::{Queue, QueueOp, QueueRet};
use crate::models::register::{Register, RegisterOp, RegisterRet};
use crate::models::set::{Set, SetOp, WholeSet, WholeSetOp, WholeSetRet};
use crate::models::store::{Store, StoreOp, StoreRet};
use crate::online::OnlineOptions;
use crate::picture::{Caption, Interval, intervals, picture};
use crate::read::jsonl::write_jsonl;
use crate::read::lines::Malformed;
pub use crate::read::source::{Guess, Source};
use crate::report::{Report, Verdict};
use crate::start::{Start, spans};
use crate::value::Value;
use crate::verify::{Flaw, verify};

/// The file format of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum Format {
    /// Detect the format from the first line.
    #[default]
    Auto,
    /// JSON Lines, as described in docs/check/HISTORIES.md.
    Jsonl,
    /// The log of Jepsen's etcd test, with the cas-register model.
    JepsenLog,
    /// Jepsen's history.edn, for any of its common workloads.
    JepsenEdn,
    /// The format of Porcupine's key-value test data.
    PorcupineKv,
}

/// A history together with its model.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum AnyHistory {
    /// A history of a key-value store.
    Kv(Kv, History<KvOp, KvRet>),
    /// A history of registers.
    Register(Register, History<RegisterOp, RegisterRet>),
    /// A history of a counter.
    Counter(Counter, History<CounterOp, Option<i64>>),
    /// A history of append-only lists.
    List(ListAppend, History<ListOp, Option<Vec<Value>>>),
    /// A history of a set.
    Set(Set, History<SetOp, Option<bool>>),
    /// A history of a set that is read as a whole.
    WholeSet(WholeSet, History<WholeSetOp, WholeSetRet>),
    /// A history of queues.
    Queue(Queue, History<QueueOp, QueueRet>),
    /// A history of a bank.
    Bank(Bank, History<BankOp, BankRet>),
    /// A history of a shard controller.
    Controller(Controller, History<ControllerOp, ControllerRet>),
    /// A history of one counter per key.
    KeyedCounter(Keyed<Counter>, History<(Value, CounterOp), Option<i64>>),
    /// A history of one set per key, each read as a whole.
    KeyedWholeSet(Keyed<WholeSet>, History<(Value, WholeSetOp), WholeSetRet>),
    /// A history of a key-value store whose values may expire.
    ExpiringKv(ExpiringKv, History<ExpiringOp, KvRet>),
    /// A history of the calls of eraft's clients, or of a key-value store whose keys may already have values.
    Store(Store, History<StoreOp, StoreRet>),
}

/// Evaluates `$body` for any model. The engine is compiled only for [`Kv`], [`Register`] and [`Mixed`], so `$body`
/// receives one of these.
macro_rules! each {
    ($any:expr, $model:ident, $history:ident => $body:expr) => {
        match $any {
            AnyHistory::Kv($model, $history) => $body,
            AnyHistory::Register($model, $history) => $body,
            other => {
                let ($model, $history) = other.mixed();
                let ($model, $history) = (&$model, &$history);
                $body
            }
        }
    };
}

// This module uses the macro above.
#[cfg(feature = "cli")]
pub mod merge;

impl AnyHistory {
    /// Converts the history to the [`Mixed`] model.
    ///
    /// # Panics
    ///
    /// Panics for [`Kv`] and [`Register`], which have their own engine instances.
    #[cfg_attr(not(feature = "cli"), inline)]
    fn mixed(&self) -> (Mixed<'_>, MixedHistory<'_>) {
        fn of<'h, M: Part>(model: &M, history: &'h History<M::Op, M::Ret>) -> (Mixed<'h>, MixedHistory<'h>) {
            (model.clone().mixed(), borrowed::<M>(history))
        }
        match self {
            AnyHistory::Kv(..) | AnyHistory::Register(..) => {
                unreachable!("these have an engine of their own")
            }
            AnyHistory::Counter(model, history) => of(model, history),
            AnyHistory::List(model, history) => of(model, history),
            AnyHistory::Set(model, history) => of(model, history),
            AnyHistory::WholeSet(model, history) => of(model, history),
            AnyHistory::Queue(model, history) => of(model, history),
            AnyHistory::Bank(model, history) => of(model, history),
            AnyHistory::Controller(model, history) => of(model, history),
            AnyHistory::KeyedCounter(model, history) => of(model, history),
            AnyHistory::KeyedWholeSet(model, history) => of(model, history),
            AnyHistory::ExpiringKv(model, history) => of(model, history),
            AnyHistory::Store(model, history) => of(model, history),
        }
    }

    /// Checks the history for linearizability.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn check(&self, options: &Options) -> Report {
        self.check_with_doubts(&|history| history.check_strictly(options))
    }

    /// Runs `check`. A violation is undecided if facts that a recording of calls lacks would let `check` pass.
    #[cfg_attr(not(feature = "cli"), inline)]
    fn check_with_doubts(&self, check: &dyn Fn(&AnyHistory) -> Report) -> Report {
        let mut report = check(self);
        if let (AnyHistory::Store(model, history), Verdict::Violation) = (self, report.verdict)
            && let Some((lenient, relaxed)) = model.lenient(history)
        {
            let second = check(&AnyHistory::Store(lenient, relaxed));
            match second.verdict {
                Verdict::Linearizable => model.leave_undecided(history, &mut report),
                _ => report = Report { unknown: report.unknown, ..second },
            }
        }
        if let (AnyHistory::Store(model, history), Verdict::Violation) = (self, report.verdict) {
            name_promise(&mut report, model, history);
        }
        if let Some(reason) = &mut report.reason {
            *reason = each!(self, model, history => Start::of(model, history).reason(reason, spans(history)));
        }
        report
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    fn check_strictly(&self, options: &Options) -> Report {
        let accepts_initial = matches!(self, AnyHistory::Kv(..) | AnyHistory::Register(..));
        let mut report = each!(self, model, history => {
            let mut report = check(model, history, options);
            let is_explained = suspect_failed(&mut report, model, history);
            if !is_explained && accepts_initial {
                suspect_initial(&mut report, model, history);
            }
            report
        });
        if let AnyHistory::Register(_, history) = self {
            explain_nil_read(&mut report, history);
        }
        report
    }

    /// Renders the history and `report` as an HTML timeline; see [`picture()`].
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn picture(&self, report: &Report, caption: impl Into<Caption>, options: &Options) -> String {
        each!(self, model, history => picture(model, history, report, caption, options))
    }

    /// Returns the operations as intervals, annotated with `report`; see [`Interval`].
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn intervals(&self, report: &Report, options: &Options) -> Vec<Interval> {
        each!(self, model, history => intervals(model, history, report, options))
    }

    /// Returns a minimal sub-history that is still a violation, or `None` if no violation is found.
    #[cfg_attr(not(feature = "cli"), inline)]
    pub fn minimize(&self, options: &Options) -> Option<AnyHistory> {
        match self {
            AnyHistory::Kv(model, history) => {
                return Some(AnyHistory::Kv(model.clone(), minimize(model, history, options)?));
            }
            AnyHistory::Register(model, history) => {
                return Some(AnyHistory::Register(model.clone(), minimize(model, history, options)?));
            }
            AnyHistory::Store(model, history) => {
                let lenient = model.lenient(history);
                let (lenient, history) = lenient.as_ref().map_or((model, history), |it| (&it.0, &it.1));
                let small = minimize(&lenient.clone().mixed(), &borrowed::<Store>(history), options)?;
                return Some(AnyHistory::Store(lenient.clone(), owned::<Store>(small)));
            }
            _ => {}
        }
        let (mixed, history) = self.mixed();
        let small = minimize(&mixed, &history, options)?;
        Some(match self {
            AnyHistory::Kv(..) | AnyHistory::Register(..) | AnyHistory::Store(..) => return None,
            AnyHistory::Counter(model, _) => AnyHistory::Counter(*model, owned::<Counter>(small)),
            AnyHistory::List(model, _) => AnyHistory::List(model.clone(), owned::<ListAppend>(small)),
            AnyHistory::Set(model, _) => AnyHistory::Set(*model, owned::<Set>(small)),
            AnyHistory::WholeSet(model, _) => AnyHistory::WholeSet(*model, owned::<WholeSet>(small)),
            AnyHistory::Queue(model, _) => AnyHistory::Queue(model.clone(), owned::<Queue>(small)),
            AnyHistory::Bank(model, _) => AnyHistory::Bank(model.clone(), owned::<Bank>(small)),
            AnyHistory::Controller(model, _) => AnyHistory::Controller(*model, owned::<Controller>(small)),
            AnyHistory::ExpiringKv(model, _) => {
                AnyHistory::ExpiringKv(model.clone(), owned::<ExpiringKv>(small))
            }
            AnyHistory::KeyedCounter(model, _) => {
                AnyHistory::KeyedCounter(*model, owned::<Keyed<Counter>>(small))
            }
            AnyHistory::KeyedWholeSet(model, _) => {
                AnyHistory::KeyedWholeSet(*model, owned::<Keyed<WholeSet>>(small))
            }
        })
    }

    /// Writes a witness, which is a valid linearization. Returns false if none was found.
    pub fn write_witness(&self, options: &Options, out: &mut impl Write) -> io::Result<bool> {
        self.linearize(options).map_or(Ok(false), |orders| witness::write(&orders, out).map(|()| true))
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    fn linearize(&self, options: &Options) -> Option<Vec<Vec<usize>>> {
        each!(self, model, history => linearize(model, history, options))
    }

    /// Verifies a witness written by [`AnyHistory::write_witness`]. The error describes the first flaw.
    pub fn verify_witness(&self, reader: impl BufRead) -> Result<(), String> {
        let orders = witness::read(reader).map_err(|malformed| malformed.to_string())?;
        self.verify(&orders).map_err(|flaw| flaw.to_string())
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    fn verify(&self, orders: &[Vec<usize>]) -> Result<(), Flaw> {
        each!(self, model, history => verify(model, history, orders))
    }

    /// Writes the history as JSON Lines.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        self.write_to(out)
    }

    #[cfg_attr(not(feature = "cli"), inline)]
    fn write_to(&self, mut out: &mut dyn Write) -> io::Result<()> {
        let out = &mut out;
        match self {
            AnyHistory::Kv(model, history) => {
                jsonl::write_header(ModelKind::Kv, &initial_field(model.initial_value())?, out)?;
                jsonl::write_events(model, history, out)
            }
            AnyHistory::ExpiringKv(model, history) => {
                let fields = initial_field(model.initial_value())? + ",\"expiry\":true";
                jsonl::write_header(ModelKind::Kv, &fields, out)?;
                jsonl::write_events(model, history, out)
            }
            AnyHistory::Store(model, history) => calls::write(model, history, out),
            AnyHistory::Register(model, history) => {
                let kind = if model.has_cas() { ModelKind::CasRegister } else { ModelKind::Register };
                jsonl::write_header(kind, &initial_field(model.initial_value())?, out)?;
                jsonl::write_events(model, history, out)
            }
            AnyHistory::Counter(model, history) => write_jsonl(model, ModelKind::Counter, history, out),
            AnyHistory::List(model, history) => write_jsonl(model, ModelKind::ListAppend, history, out),
            AnyHistory::Set(model, history) => write_jsonl(model, ModelKind::Set, history, out),
            AnyHistory::WholeSet(model, history) => write_jsonl(model, ModelKind::WholeSet, history, out),
            AnyHistory::Queue(model, history) => write_jsonl(model, ModelKind::Queue, history, out),
            AnyHistory::Bank(model, history) => {
                let accounts = match model.has_names() {
                    true => serde_json::to_string(&model.by_name(model.accounts()))?,
                    false => serde_json::to_string(model.accounts())?,
                };
                jsonl::write_header(ModelKind::Bank, &format!(",\"accounts\":{accounts}"), out)?;
                jsonl::write_events_with(model, history, &|event| accounts::named(model, event), out)
            }
            AnyHistory::KeyedCounter(model, history) => write_jsonl(model, ModelKind::Counter, history, out),
            AnyHistory::KeyedWholeSet(model, history) => {
                write_jsonl(model, ModelKind::WholeSet, history, out)
            }
            AnyHistory::Controller(model, history) => {
                let shards = format!(",\"shards\":{}", model.shards());
                jsonl::write_header(ModelKind::Ctrler, &shards, out)?;
                jsonl::write_events(model, history, out)
            }
        }
    }
}

/// Like [`check()`], but all models share one instance of the engine. Also returns the intervals if the report needs them.
///
/// # Panics
///
/// Panics for [`Kv`] and [`Register`].
#[cfg_attr(not(feature = "cli"), inline)]
pub fn check_mixed(
    history: &AnyHistory,
    options: &Options,
    needs_intervals: &dyn Fn(&Report) -> bool,
) -> (Report, Vec<Interval>) {
    let (model, history) = history.mixed();
    let report = check(&model, &history, options);
    let intervals = needs_intervals(&report).then(|| intervals(&model, &history, &report, options));
    (report, intervals.unwrap_or_default())
}

/// Formats the header's `initial` field with a leading comma. Empty if there is no initial value.
fn initial_field(initial: Option<&Value>) -> io::Result<String> {
    let json = initial.map(serde_json::to_string).transpose()?;
    Ok(json.map(|json| format!(",\"initial\":{json}")).unwrap_or_default())
}

/// Reads a history in the given format. `model` is required if the file does not specify one, and must match if it
/// does. Use [`Source`] to set an initial value.
pub fn read_history(
    mut reader: impl BufRead,
    format: Format,
    model: Option<ModelKind>,
) -> Result<AnyHistory, Malformed> {
    Source { format, model, initial: None }.read(&mut reader)
}

/// Reads a history in the JSON Lines format and checks it.
pub fn check_jsonl(
    reader: impl BufRead,
    model: Option<ModelKind>,
    options: &Options,
) -> Result<Report, Malformed> {
    Ok(read_history(reader, Format::Jsonl, model)?.check(options))
}

/// Checks a JSON Lines history while it is being written, and stops at the first violation; see [`Source::follow`].
pub fn follow_jsonl(
    mut reader: impl Read,
    model: Option<ModelKind>,
    options: OnlineOptions,
) -> Result<Report, Malformed> {
    Source { format: Format::Jsonl, model, initial: None }.follow(&mut reader, options)
}
