//! The interface for client operations and the check of their history.

use std::fmt::Debug;

use eraft_checker::transactions::{self, Consistency, MicroOp};
use eraft_checker::{AnyHistory, HistoryBuilder, Interval, Model, Options, Report, Role, Verdict};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::plan::RequestId;
use crate::rng::Rng;

/// The step budget of a check. A history that needs more is reported as undecided.
const STEPS_MAX: u64 = 2_000_000;

/// Generates the operation with an ID, as JSON. Returns `None` if the workload has no operations.
pub(crate) type Generate = fn(&mut Rng, u64) -> Option<serde_json::Value>;

/// The operations that clients send. [`workloads`](crate::workloads) has some that are ready to use.
pub trait Workload: Sized + 'static {
    /// A request. Artifacts store it as JSON.
    type Op: Clone + Debug + Send + Serialize + DeserializeOwned;
    /// A result.
    type Ret: Clone + Debug + Send;

    /// Generates an operation, or `None` to leave it out. `id` is unique within a run, so it makes a good value to write.
    fn generate(rng: &mut Rng, id: RequestId) -> Option<Self::Op>;

    /// Checks the history at the end of a run, usually with [`History::linearizable`] or [`History::isolated`]. By default,
    /// nothing is checked.
    fn check(_history: &History<Self>) -> Option<Checked> {
        None
    }

    /// The text of a request in messages and timelines. The default is its `Debug` form.
    fn describe_request(op: &Self::Op) -> String {
        format!("{op:?}")
    }

    /// The text of a result in messages and timelines. The default is its `Debug` form.
    fn describe_result(_op: &Self::Op, ret: &Self::Ret) -> String {
        format!("{ret:?}")
    }
}

/// An event of a history.
#[derive(Debug)]
pub(crate) enum Event<W: Workload> {
    Invoke(W::Op),
    Ok(W::Op, W::Ret),
    /// The operation has had no effect.
    Fail,
}

/// The operations of a run with their results. An operation without a result may take effect at any later time.
pub struct History<W: Workload> {
    /// The operation, the time in nanoseconds, and the event.
    pub(crate) events: Vec<(RequestId, u64, Event<W>)>,
    /// Whether the run is being drawn.
    pub(crate) wants_intervals: bool,
    /// The model that the test requires of transactions, in place of their workload's.
    pub(crate) consistency: Option<Consistency>,
}

/// The result of checking a history.
#[derive(Debug)]
pub struct Checked {
    pub(crate) findings: Findings,
    pub(crate) intervals: Vec<Interval>,
}

#[derive(Debug)]
pub(crate) enum Findings {
    Linearizability(Report),
    Isolation(transactions::Report),
    /// The operations do not form a history of transactions, because of this one if it is known.
    Malformed(Option<RequestId>, transactions::Error),
    /// A workload's own check has failed: the oracle, the message, and the operations that show it.
    #[cfg(feature = "programs")]
    Violation(&'static str, String, Vec<RequestId>),
}

/// The interval that marks an operation as part of an anomaly.
fn conflict(process: RequestId, text: String) -> Interval {
    let (partition, invoked_ns, returned_ns, place, state) = Default::default();
    Interval { process, partition, text, invoked_ns, returned_ns, place, state, role: Some(Role::Conflict) }
}

#[cfg(feature = "programs")]
impl Checked {
    pub(crate) fn violation(oracle: &'static str, message: String, requests: Vec<RequestId>) -> Self {
        let intervals = requests.iter().map(|id| conflict(*id, String::new())).collect();
        Self { findings: Findings::Violation(oracle, message, requests), intervals }
    }
}

fn options() -> Options {
    Options { steps_max: STEPS_MAX, confirm: false, ..Options::default() }
}

impl<W: Workload> History<W> {
    /// Checks linearizability with any of the [checker's models](crate::checker::models), or your own. `op` and `ret`
    /// convert requests and results to the model's types.
    pub fn linearizable<M: Model>(
        &self,
        model: &M,
        op: impl Fn(&W::Op) -> M::Op,
        ret: impl Fn(&W::Op, &W::Ret) -> M::Ret,
    ) -> Checked {
        let (history, options) = (self.converted(op, ret), options());
        let report = eraft_checker::check(model, &history, &options);
        let intervals = match self.needs_intervals(&report) {
            true => eraft_checker::intervals(model, &history, &report, &options),
            false => Vec::new(),
        };
        Checked { findings: Findings::Linearizability(report), intervals }
    }

    /// Like [`Self::linearizable`], for the checker's less common models, which share one compilation of its engine.
    pub(crate) fn linearizable_as<M, O, R>(
        &self,
        kind: fn(M, eraft_checker::History<O, R>) -> AnyHistory,
        model: M,
        op: impl Fn(&W::Op) -> O,
        ret: impl Fn(&W::Op, &W::Ret) -> R,
    ) -> Checked {
        let history = kind(model, self.converted(op, ret));
        let (report, intervals) = eraft_checker::internal::check_mixed(&history, &options(), &|report| {
            self.needs_intervals(report)
        });
        Checked { findings: Findings::Linearizability(report), intervals }
    }

    fn needs_intervals(&self, report: &Report) -> bool {
        self.wants_intervals || report.verdict == Verdict::Violation
    }

    fn converted<O, R>(
        &self,
        op: impl Fn(&W::Op) -> O,
        ret: impl Fn(&W::Op, &W::Ret) -> R,
    ) -> eraft_checker::History<O, R> {
        let mut builder = HistoryBuilder::new();
        for (id, at, event) in &self.events {
            let added = match event {
                Event::Invoke(request) => builder.invoke(*id, op(request), 0, Some(*at)),
                Event::Ok(request, result) => builder.ok(*id, ret(request, result), None, 0, Some(*at)),
                Event::Fail => builder.fail(*id, 0, Some(*at)),
            };
            added.expect("each operation is its own process, which starts once and ends at most once");
        }
        builder.finish()
    }

    /// Checks that the operations, as [transactions](crate::checker::transactions), satisfy `model`. `op` converts a request
    /// to its reads and writes, and `ret` converts a result to the same list with the values that were read.
    ///
    /// The operations of a client can overlap, so each counts as a session of its own. A run in which no transaction depends
    /// on another does not fail.
    pub fn isolated<T: Serialize>(
        &self,
        model: Consistency,
        op: impl Fn(&W::Op) -> Vec<MicroOp<T>>,
        ret: impl Fn(&W::Op, &W::Ret) -> Vec<MicroOp<T>>,
    ) -> Checked {
        let mut builder = transactions::HistoryBuilder::new();
        let added = self.events.iter().try_for_each(|(id, at, event)| {
            let added = match event {
                Event::Invoke(request) => builder.invoke(*id, &op(request), 0, Some(*at)),
                Event::Ok(request, result) => builder.ok(*id, &ret(request, result), 0, Some(*at)),
                Event::Fail => builder.fail(*id, 0, Some(*at)),
            };
            added.map_err(|error| (Some(*id), error))
        });
        let report = match added.and_then(|()| builder.finish().map_err(|error| (None, error))) {
            Ok(history) => history.check(&[model], &Options { steps_max: STEPS_MAX, ..Options::default() }),
            Err((id, error)) => {
                return Checked { findings: Findings::Malformed(id, error), intervals: Vec::new() };
            }
        };
        let interval = |member: &transactions::Member| conflict(member.process, member.operations.clone());
        let intervals =
            report.anomalies.iter().take(1).flat_map(|first| &first.transactions).map(interval).collect();
        Checked { findings: Findings::Isolation(report), intervals }
    }
}
