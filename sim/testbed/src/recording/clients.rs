//! The clients of a run: the state of each operation, retries, and the checks of the history.

use std::collections::{BTreeMap, BTreeSet};

use eraft_checker::transactions::{self, Finding};
use eraft_checker::{Report, Role, Verdict};
use eraft_testbed_core::timeline::Asked;

use crate::description::config::{Config, ReadBack};
use crate::description::workload::{Event, Findings, History, Workload};
use crate::plan::{MS, NodeId, Operation, Plan, RequestId};
use crate::recording::observer::{Observer, WORLD};
use crate::warnings::{Excuse, Id};

/// A client with retries tries each node this many times.
const ROUNDS: usize = 2;
/// The first ID of the operations of a script.
const SCRIPTED_IDS: RequestId = 1_000_001;
/// The pause before a rejected operation is retried, in nanoseconds.
pub(crate) const BACKOFF: u64 = 20 * MS;
/// The pause between the attempts of a final read grows to this multiple of [`BACKOFF`].
#[cfg(feature = "tokio")]
const PAUSES_MAX: usize = 25;

struct Call<W: Workload> {
    planned: Operation,
    op: W::Op,
    began: Option<u64>,
    attempts: usize,
    /// The number of attempts that were rejected, and so have had no effect.
    rejections: usize,
    /// The time of the end, with the result, or `None` if all attempts were rejected.
    ended: Option<(u64, Option<W::Ret>)>,
    first_node: NodeId,
    answered_by: Option<NodeId>,
    has_given_up: bool,
    /// Whether a script has made it, so that it gets only one attempt.
    is_scripted: bool,
    /// Whether it is a final read of something that was written, and so is repeated until it succeeds.
    reads_back: bool,
}

pub(crate) struct Clients<W: Workload> {
    calls: BTreeMap<RequestId, Call<W>>,
    history: History<W>,
    nodes: Vec<NodeId>,
    retries: bool,
    /// Whether the clients are programs. Those also report errors that leave an outcome unknown.
    are_programs: bool,
    /// The end of the fault phase, once the plan has begun.
    faults_end: u64,
    /// How much later than planned the final operations start, in nanoseconds. It is known when the faults have ended.
    #[cfg(feature = "tokio")]
    pub final_delay: u64,
    /// The period of the recovery check, in nanoseconds.
    recovery: Option<u64>,
    read_back: Option<ReadBack>,
    /// The reads of all that the successful operations have written, as JSON.
    written: BTreeSet<String>,
    /// The number of final operations that have neither ended nor been given up.
    open_final: usize,
    /// The client, the ID and the start time of each planned operation.
    #[cfg(feature = "tokio")]
    starts: Vec<(u64, RequestId, u64)>,
}

/// The start time of an operation, in nanoseconds since the start of the plan.
pub(crate) fn start_time(config: &Config, plan: &Plan, operation: &Operation) -> u64 {
    let offset = if operation.is_final { calm_end(config, plan) } else { 0 };
    offset + operation.at_us * 1_000
}

/// The name of an operation's variant. All operations of a workload that is not an enum have the same kind.
fn kind_of(op: &serde_json::Value) -> String {
    let variant = op.as_object().filter(|fields| fields.len() == 1).and_then(|fields| fields.keys().next());
    let tag = ["f", "type", "op"].iter().find_map(|tag| op.get(tag)?.as_str());
    let name = tag.or(variant.map(String::as_str)).or(op.as_str());
    name.filter(|name| name.chars().all(|it| it.is_alphabetic() || it == '_'))
        .unwrap_or("request")
        .to_lowercase()
}

/// The end of the calm phase, in nanoseconds since the start of the plan.
pub(crate) fn calm_end(config: &Config, plan: &Plan) -> u64 {
    plan.fault_phase_ms * MS + config.calm_phase().as_nanos() as u64
}

/// Unlike `collect`, this compiles no sort, which generic code would get again for each workload.
fn map_of<V>(entries: impl Iterator<Item = (RequestId, V)>) -> BTreeMap<RequestId, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

#[cfg(feature = "tokio")]
fn schedule(starts: &[(u64, RequestId, u64)], client: u64) -> Vec<(RequestId, u64)> {
    let own = starts.iter().filter(|(other, ..)| *other == client);
    let mut operations: Vec<_> = own.map(|(_, id, start)| (*id, *start)).collect();
    operations.sort_by_key(|(_, start)| *start);
    operations
}

impl<W: Workload> Clients<W> {
    pub fn new(config: &Config, plan: &Plan) -> Self {
        let call = |planned: &Operation| {
            let op =
                serde_json::from_value(planned.op.clone()).expect("operations are validated before a run");
            (planned.id, Call::new(planned.clone(), op))
        };
        Self {
            calls: map_of(plan.operations.iter().map(call)),
            history: History {
                events: Vec::new(),
                wants_intervals: false,
                consistency: config.checks.consistency,
            },
            nodes: plan.servers(),
            retries: config.retries,
            are_programs: config.kind.programs().is_some(),
            faults_end: u64::MAX,
            #[cfg(feature = "tokio")]
            final_delay: 0,
            recovery: config.checks.recovery.map(|limit| limit.as_nanos() as u64),
            read_back: config.read_back,
            written: BTreeSet::new(),
            open_final: plan.operations.iter().filter(|operation| operation.is_final).count(),
            #[cfg(feature = "tokio")]
            starts: plan
                .operations
                .iter()
                .map(|it| (it.client, it.id, start_time(config, plan, it)))
                .collect(),
        }
    }

    /// Notes that the plan's times count from `origin`.
    pub fn begin_plan(&mut self, plan: &Plan, origin: u64) {
        self.faults_end = origin + plan.fault_phase_ms * MS;
    }

    /// Notes that the fault phase and the final operations are `delay` later than planned so far.
    #[cfg(feature = "programs")]
    pub fn postpone(&mut self, delay: u64) {
        self.faults_end += delay;
        self.final_delay += delay;
    }

    /// Adds an operation of a script, which the first client sends to `node`. Its ID does not depend on the plan.
    pub fn add(&mut self, node: NodeId, op: W::Op) -> RequestId {
        let id = SCRIPTED_IDS + self.calls.range(SCRIPTED_IDS..).count() as u64;
        let planned =
            Operation { id, at_us: 0, is_final: false, client: 1, node, op: serde_json::Value::Null };
        self.calls.insert(id, Call { is_scripted: true, ..Call::new(planned, op) });
        id
    }

    pub fn result(&self, id: RequestId) -> Option<W::Ret> {
        self.calls.get(&id)?.ended.as_ref()?.1.clone()
    }

    /// Whether the client of an operation has stopped waiting.
    pub fn is_over(&self, id: RequestId) -> bool {
        self.calls.get(&id).is_none_or(|call| call.ended.is_some() || call.has_given_up)
    }

    /// Leaves the run undecided if operations have succeeded, but none of the final ones, which no oracle has required.
    fn doubt_recovery(&self, observer: &mut Observer) {
        let has_succeeded = |call: &Call<W>| call.answered_by.is_some();
        let finals = || self.calls.values().filter(|call| call.planned.is_final);
        if !self.calls.values().any(has_succeeded) || finals().next().is_none() || finals().any(has_succeeded)
        {
            return;
        }
        let was_asked = |node: &NodeId| {
            finals().any(|call| call.first_node == *node || call.attempts >= self.nodes.len())
        };
        let edit = if self.are_programs {
            "set `recovers_within` to the time that the programs may need, such as \"30s\""
        } else if self.nodes.iter().all(was_asked) {
            "add `.check(oracles::recovers_within(…))` with the time that the nodes may need"
        } else {
            // A protocol's clients may have missed the only node that serves requests.
            return;
        };
        let text = "no operation has succeeded after the faults, so the data may be unreadable";
        observer.doubt(WORLD, "", Id::NoSuccess.with(text), edit);
    }

    /// Whether all final operations are over.
    pub fn are_done(&self) -> bool {
        self.open_final == 0
    }

    #[cfg(feature = "tokio")]
    pub fn is_final(&self, id: RequestId) -> bool {
        self.calls.get(&id).is_some_and(|call| call.planned.is_final)
    }

    /// The operations of a client in the order of their start times, which are nanoseconds since the start of the plan.
    #[cfg(feature = "tokio")]
    pub fn schedule(&self, client: u64) -> Vec<(RequestId, u64)> {
        schedule(&self.starts, client)
    }

    /// The number of attempts that an operation has started.
    pub fn attempts(&self, id: RequestId) -> usize {
        self.calls.get(&id).map_or(0, |call| call.attempts)
    }

    /// Starts the next attempt of an operation, and returns its node and request. Returns `None` if the operation has ended or
    /// its client gives up.
    pub fn attempt(&mut self, id: RequestId, observer: &mut Observer) -> Option<(NodeId, W::Op)> {
        let call = self.calls.get_mut(&id).filter(|call| call.ended.is_none() && !call.has_given_up)?;
        // No retry starts in the calm phase, so that the nodes can converge.
        let is_late = call.began.is_some() && !call.planned.is_final && observer.now >= self.faults_end;
        let attempts_max = if self.retries && !call.is_scripted { ROUNDS * self.nodes.len() } else { 1 };
        // A rejected attempt has had no effect, so it can be repeated even if the system does not detect duplicates.
        let can_repeat = self.retries || call.rejections == call.attempts;
        call.reads_back |= call.planned.is_final
            && !self.written.is_empty()
            && self.written.contains(&call.planned.op.to_string());
        let limit =
            self.recovery.or(self.read_back.filter(|_| call.reads_back).map(|it| it.limit.as_nanos() as u64));
        let period = limit.filter(|_| call.planned.is_final && (can_repeat || call.reads_back));
        let persists = period.zip(call.began).is_some_and(|(period, began)| observer.now < began + period);
        if (call.attempts >= attempts_max && !persists) || is_late {
            call.has_given_up = true;
            if call.rejections == call.attempts {
                call.ended = Some((observer.now, None));
                self.history.events.push((id, observer.now, Event::Fail));
            }
            self.open_final -= usize::from(call.planned.is_final);
            if call.planned.is_final && limit.is_some() {
                let (op, node) = (W::describe_request(&call.op), observer.name(call.first_node));
                let how = if call.ended.is_some() { "was rejected" } else { "got no answer" };
                let after = call.began.unwrap_or(0).saturating_sub(self.faults_end) as f64 / 1e9;
                let attempts = eraft_testbed_core::plural::count(call.attempts as u64, "attempt");
                let errors = if self.are_programs && call.ended.is_none() { " or only an error" } else { "" };
                let lost = if call.reads_back { "written data cannot be read: " } else { "" };
                let message = format!(
                    "{lost}request {id}, {op}, {how}{errors} in {attempts}; it was sent to {node} {after:.1} s after the faults had ended"
                );
                if let Some(drawing) = &mut observer.drawing {
                    drawing.cause = call.began;
                }
                observer.violate(call.first_node, "recovery", how, message);
            }
            return None;
        }
        if call.began.is_none() {
            call.began = Some(observer.now);
            self.history.events.push((id, observer.now, Event::Invoke(call.op.clone())));
        }
        let first = self.nodes.iter().position(|node| *node == call.planned.node).unwrap_or(0);
        let turns = self.nodes[first..].iter().chain(&self.nodes[..first]);
        let turns = turns.filter(|node| !call.planned.is_final || !observer.unavailable.contains(node));
        let node = turns.cycle().nth(call.attempts).copied().filter(|_| !call.is_scripted);
        let node = node.unwrap_or(call.planned.node);
        if call.attempts == 0 {
            call.first_node = node;
        }
        call.attempts += 1;
        let shown = || format!("request {id}: {}", W::describe_request(&call.op));
        observer.event_shown_as(node, "request", format_args!("request {id}: {:?}", call.op), shown);
        Some((node, call.op.clone()))
    }

    /// Adds a new final operation in place of `id`, which has failed, if the run would otherwise end without a final answer.
    ///
    /// A client's pool may hold connections to a host that has lost power since, and each of them fails one request.
    #[cfg(feature = "tokio")]
    pub fn replace_final(&mut self, id: RequestId) -> Option<RequestId> {
        let failed = self.calls.get(&id).filter(|call| call.planned.is_final)?.planned.clone();
        let has_answer = self.calls.values().any(|call| call.planned.is_final && call.answered_by.is_some());
        if has_answer || !self.are_done() || self.recovery.is_some() || self.are_programs {
            return None;
        }
        let id = self.calls.range(..SCRIPTED_IDS).next_back()?.0 + 1;
        let op = W::generate(&mut crate::rng::Rng::new(id, "replacement"), id)?;
        self.calls.insert(id, Call::new(Operation { id, op: serde_json::to_value(&op).ok()?, ..failed }, op));
        self.open_final += 1;
        Some(id)
    }

    /// The pause before the next attempt of an operation that has failed, in nanoseconds.
    #[cfg(feature = "tokio")]
    pub fn pause(&self, id: RequestId) -> u64 {
        // A read may be repeated for a minute, and each attempt costs real time.
        BACKOFF
            * self
                .calls
                .get(&id)
                .filter(|call| call.reads_back)
                .map_or(1, |call| call.attempts.min(PAUSES_MAX) as u64)
    }

    /// Records a result. It also counts if it arrives after the timeout.
    pub fn answer(&mut self, id: RequestId, node: NodeId, ret: W::Ret, observer: &mut Observer) {
        let Some(call) = self.calls.get_mut(&id).filter(|call| call.ended.is_none()) else { return };
        let shown = || format!("answer {id}: {}", W::describe_result(&call.op, &ret));
        observer.event_shown_as(node, "answer", format_args!("answer {id}: {ret:?}"), shown);
        self.open_final -= usize::from(call.planned.is_final && !call.has_given_up);
        self.history.events.push((id, observer.now, Event::Ok(call.op.clone(), ret.clone())));
        let reads = self.read_back.iter().flat_map(|it| (it.reads)(&call.planned.op));
        self.written.extend(reads.map(|read| read.to_string()));
        (call.ended, call.answered_by) = (Some((observer.now, Some(ret))), Some(node));
    }

    /// Records that one attempt has had no effect and never will.
    pub fn reject(&mut self, id: RequestId, node: NodeId, observer: &mut Observer) {
        observer.event(node, "answer", format_args!("reject {id}"));
        if let Some(call) = self.calls.get_mut(&id) {
            call.rejections += 1;
        }
    }

    /// Checks the history unless the run has already failed, and reports the operations to the observer.
    pub fn finish(&mut self, observer: &mut Observer) {
        self.history.wants_intervals = observer.drawing.is_some();
        // The checker accepts such an operation with and without its effect.
        let unknown = self.calls.values().filter(|call| call.began.is_some() && call.ended.is_none());
        unknown.for_each(|_| observer.excuse(Excuse::NoResult));
        let has_passed = observer.outcome.violation.is_none();
        let checked = (has_passed || self.history.wants_intervals).then(|| W::check(&self.history)).flatten();
        if let Some(checked) = &checked {
            self.report(&checked.findings, observer);
        }
        if !observer.has_failed() {
            self.doubt_recovery(observer);
        }
        let begun = || self.calls.iter().filter_map(|(id, call)| Some((*id, call.began?, call)));
        let succeeded = begun().filter(|(.., call)| matches!(call.ended, Some((_, Some(_)))));
        observer.outcome.operations = (begun().count() as u64, succeeded.count() as u64);
        for (.., call) in begun().filter(|(.., call)| !call.is_scripted) {
            let counts = observer.outcome.operation_kinds.entry(kind_of(&call.planned.op)).or_default();
            *counts = (counts.0 + 1, counts.1 + u64::from(matches!(call.ended, Some((_, Some(_))))));
        }
        if observer.has_finding() || self.history.wants_intervals {
            observer.outcome.calls =
                begun().map(|(_, began, call)| (began / 1_000, call.describe(observer))).collect();
        }
        let Some(drawing) = &mut observer.drawing else { return };
        let intervals = checked.iter().flat_map(|checked| &checked.intervals);
        let intervals = map_of(intervals.map(|interval| (interval.process, interval)));
        for ((id, began, call), (_, text)) in begun().zip(&observer.outcome.calls) {
            let interval = intervals.get(&id);
            let placed = interval.filter(|interval| interval.role != Some(Role::Unplaceable));
            drawing.operations.push(Asked {
                lane: drawing.scene.lane(&format!("c{}", call.planned.client)),
                begin: began / 1_000,
                end: call.ended.as_ref().map(|(at, _)| at / 1_000),
                text: text.clone(),
                is_judged: interval.is_some(),
                partition: interval.map(|interval| interval.partition.clone()).unwrap_or_default(),
                place: placed.and_then(|interval| interval.place),
                state: placed.and_then(|interval| interval.state.clone()),
                role: interval.and_then(|interval| interval.role),
            });
        }
    }

    /// Fails the run if the checker found a violation in its history, or could not decide.
    fn report(&self, findings: &Findings, observer: &mut Observer) {
        let request = |id: RequestId| {
            let call = self.calls.get(&id).map(|call| call.describe(observer));
            format!("request {id}, {}", call.unwrap_or_default())
        };
        let (oracle, message, is_undecided) = match findings {
            Findings::Linearizability(report) if report.verdict == Verdict::Linearizable => return,
            Findings::Linearizability(report) => {
                ("linearizability", self.explain(report, observer), report.verdict == Verdict::Undecided)
            }
            Findings::Isolation(report) => match report.anomalies.first() {
                Some(Finding {
                    anomaly, definition, transactions, cycle, constraints, conclusion, ..
                }) => {
                    let proof = cycle
                        .iter()
                        .map(ToString::to_string)
                        .chain(constraints.iter().chain([conclusion]).cloned());
                    let names =
                        transactions.iter().map(|one| format!("{} is {}", one.name, request(one.process)));
                    let sentences = proof.chain(names).collect::<Vec<_>>().join("; ");
                    ("isolation", format!("{anomaly} ({definition}): {sentences}"), false)
                }
                // Such runs are common, so the campaign counts them in one line.
                None if report.is_unproved() => {
                    let text = "no anomaly was found, but the isolation level is not proved";
                    return observer.warn(Id::Unproved.with(text));
                }
                None if report.verdict == transactions::Verdict::Valid || report.dependencies == 0 => return,
                None => ("isolation", report.reason.clone(), true),
            },
            Findings::Malformed(Some(id), error) => {
                ("isolation", format!("{}: {error}", request(*id)), false)
            }
            #[cfg(feature = "programs")]
            Findings::Violation(oracle, message, ids) => (
                *oracle,
                ids.iter().fold(message.clone(), |text, id| format!("{text}; {}", request(*id))),
                false,
            ),
            Findings::Malformed(None, error) => ("isolation", error.to_string(), false),
        };
        observer.violate_history(oracle, message, is_undecided);
    }

    /// Describes a violation of linearizability in terms of the workload's own operations.
    fn explain(&self, report: &Report, observer: &Observer) -> String {
        let with = |wanted: fn(Role) -> bool| {
            let evidence = report.core.iter().filter(|evidence| wanted(evidence.role));
            evidence
                .filter_map(|evidence| self.calls.get(&evidence.process))
                .map(|call| call.describe(observer))
                .collect::<Vec<_>>()
        };
        let (impossible, others) =
            (with(|role| role == Role::Unplaceable), with(|role| role != Role::Unplaceable));
        match (impossible.first(), &others[..others.len().min(3)]) {
            (None, _) => report.reason.clone().unwrap_or_default(),
            (Some(call), []) => format!("no order of the operations explains {call}"),
            (Some(call), others) => {
                format!("no order of the operations explains {call}, given {}", others.join(" and "))
            }
        }
    }
}

impl<W: Workload> Call<W> {
    fn new(planned: Operation, op: W::Op) -> Self {
        let (began, attempts, rejections, ended, answered_by, has_given_up, is_scripted) = Default::default();
        let first_node = planned.node;
        Self {
            planned,
            op,
            began,
            attempts,
            rejections,
            ended,
            first_node,
            answered_by,
            has_given_up,
            is_scripted,
            reads_back: false,
        }
    }

    fn describe(&self, observer: &Observer) -> String {
        let result = match &self.ended {
            Some((_, Some(ret))) => W::describe_result(&self.op, ret),
            Some((_, None)) => "rejected".to_owned(),
            None => "no answer".to_owned(),
        };
        let retried =
            if self.attempts > 1 { format!(" ({} attempts)", self.attempts) } else { String::new() };
        format!(
            "{} at {}{retried} -> {result}",
            W::describe_request(&self.op),
            observer.name(self.answered_by.unwrap_or(self.first_node))
        )
    }
}
