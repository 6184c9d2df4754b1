//! Online checking of a running system, in bounded memory.
//!
//! Events are fed in one at a time. The first return that makes the history non-linearizable is identified
//! exactly, and is reported within [`OnlineOptions::probe_every`] further operations.
//!
//! The checker retains a frontier for each partition, the pending operations, and the operations concurrent
//! with those. Memory does not grow with the history, except for:
//!
//! - Unobserved writes with an unknown outcome, which may take effect at any later time.
//! - Data appended since the last write, which a later read may observe. The checker keeps the most recently
//!   read value and the appends after it.
//! - One add for each element of a set that is read as a whole. These are re-examined only after a read,
//!   which costs no more than parsing that read's list of all elements.
//!
//! # Algorithm
//!
//! While the values written and read identify a partition's operations, the retained operations are rechecked
//! in linear time (`recent`). Otherwise the partition is searched (`stream`).
//!
//! At an invocation, the search needs to know how the operation ends, in order to tell which pending reads
//! are legal and which twin returns first. Events are therefore buffered until every operation invoked before
//! them has ended, at which point they are *settled*. A *probe* checks everything seen so far: it also
//! processes the buffered events, treating pending operations as having unknown outcomes, and then rolls
//! back. If a probe fails, a binary search finds the first offending return. It starts from the events that
//! were settled at the last successful probe, because those do not depend on any later result.
//!
//! A clone of the checker is an independent snapshot that continues from the same state.

mod followed;
mod recent;
mod stream;

use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

use crate::check::MEMORY_BYTES_MAX_DEFAULT;
use crate::engine::breadth::Stop;
use crate::engine::budget::Budget;
use crate::history::{Misfit, Operation, Optional, Outcome, Position};
use crate::model::Model;
use crate::report::{Limit, Report, Verdict};
use followed::{Followed, Lost};

/// Steps between two probes by default.
const STEPS_MAX_DEFAULT: u64 = 5_000_000;

/// Operations of a partition that end between two probes by default.
const PROBE_EVERY_DEFAULT: usize = 64;

/// Events of a partition that may wait, by default, for an operation that does not end.
const WAITING_EVENTS_MAX_DEFAULT: usize = 1 << 16;

/// Resource limits and options for online checking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnlineOptions {
    /// The maximum number of search steps per partition between probes.
    pub steps_max: u64,
    /// The maximum estimated search memory per partition.
    pub memory_bytes_max: usize,
    /// The maximum search time per partition between probes. It is not deterministic, so simulations should
    /// leave it unset.
    pub timeout: Option<Duration>,
    /// The number of finished operations in a partition between checks. 1 reports a violation at the
    /// offending return; larger values are cheaper.
    pub probe_every: usize,
    /// The maximum number of events per partition that may be buffered behind an operation that never ends.
    /// The recorder should give up on such an operation ([`Online::info`]) well before this limit.
    pub waiting_events_max: usize,
    /// Whether to recheck contradictions and the pruned history without the model's `reveal` hints, which
    /// exposes an incorrect hint. See [`Options::confirm`](crate::Options::confirm).
    pub confirm: bool,
}

impl Default for OnlineOptions {
    fn default() -> OnlineOptions {
        OnlineOptions {
            steps_max: STEPS_MAX_DEFAULT,
            memory_bytes_max: MEMORY_BYTES_MAX_DEFAULT,
            timeout: None,
            probe_every: PROBE_EVERY_DEFAULT,
            waiting_events_max: WAITING_EVENTS_MAX_DEFAULT,
            confirm: cfg!(debug_assertions),
        }
    }
}

/// An incremental checker for a history that is still being recorded.
#[derive(Clone)]
pub struct Online<M: Model> {
    model: M,
    options: OnlineOptions,
    streams: Vec<Followed<M>>,
    numbers: FxHashMap<Option<M::Key>, usize>,
    /// What each process has open: the stream, the event of the invocation, and its line.
    open: FxHashMap<u64, (usize, usize, usize)>,
    events: usize,
    /// Whether an operation touches the whole object, and another one a part.
    mixed: bool,
    /// The streams in which something ended since [`Online::probe_all`], each once.
    unprobed: Vec<usize>,
    /// What is known so far.
    report: Report,
}

impl<M: Model> Online<M> {
    /// Creates a checker with an empty history.
    pub fn new(model: M, options: OnlineOptions) -> Self {
        Online {
            model,
            options,
            streams: Vec::new(),
            numbers: FxHashMap::default(),
            open: FxHashMap::default(),
            events: 0,
            mixed: false,
            unprobed: Vec::new(),
            report: Report::linearizable(0, 0, 0, 0),
        }
    }

    /// Adds the invocation of `op` by `process`; see [`HistoryBuilder::invoke`](crate::HistoryBuilder::invoke).
    pub fn invoke(
        &mut self,
        process: u64,
        op: M::Op,
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<(), Misfit> {
        if let Some((.., line)) = self.open.get(&process) {
            return Err(Misfit::StillOpen { process, line: *line });
        }
        let key = self.model.key(&op);
        let number = match self.numbers.get(&key) {
            Some(number) => *number,
            None => self.add_stream(key),
        };
        let invoked = Position { event: self.next_event(), line, time_ns: time_ns.into() };
        self.streams[number].invoke(Operation {
            process,
            op,
            invoked,
            outcome: Outcome::Unknown,
            index: Optional::NONE,
        });
        self.open.insert(process, (number, invoked.event, line));
        self.report.operations += 1;
        self.report.unknown += 1;
        Ok(())
    }

    /// Completes the open operation of `process` with the result `ret`. Returns a report of the first
    /// violation, if one has been found; it concerns this result or a recent one.
    pub fn ok(
        &mut self,
        process: u64,
        ret: M::Ret,
        line: usize,
        time_ns: Option<u64>,
    ) -> Result<Option<&Report>, Misfit> {
        let (number, invoked, _) = self.open.remove(&process).ok_or(Misfit::NothingOpen { process })?;
        let returned = Position { event: self.next_event(), line, time_ns: time_ns.into() };
        self.report.unknown -= 1;
        self.streams[number].end(invoked, Some(Outcome::Ok { ret, returned }));
        self.probe_if_due(number);
        Ok(self.violation())
    }

    /// Records that the open operation of `process` definitely did not take effect. This can cause a
    /// violation, if the operation was the only explanation for another result.
    pub fn fail(&mut self, process: u64) -> Result<(), Misfit> {
        self.end(process, None)?;
        self.report.unknown -= 1;
        self.report.operations -= 1;
        self.report.failed += 1;
        Ok(())
    }

    /// Records that the open operation of `process` has an unknown outcome. The process may then invoke
    /// another operation.
    pub fn info(&mut self, process: u64) -> Result<(), Misfit> {
        self.end(process, Some(Outcome::Unknown))
    }

    fn end(&mut self, process: u64, outcome: Option<Outcome<M::Ret>>) -> Result<(), Misfit> {
        let (number, invoked, _) = self.open.remove(&process).ok_or(Misfit::NothingOpen { process })?;
        self.next_event();
        self.streams[number].end(invoked, outcome);
        self.probe_if_due(number);
        Ok(())
    }

    fn probe_if_due(&mut self, number: usize) {
        if !std::mem::replace(&mut self.streams[number].queued, true) {
            self.unprobed.push(number);
        }
        if self.streams[number].is_due(self.options.probe_every) {
            self.probe(number);
        }
    }

    /// The open operation of `process`.
    pub fn open(&self, process: u64) -> Result<&M::Op, Misfit> {
        let (number, invoked, _) = self.open.get(&process).ok_or(Misfit::NothingOpen { process })?;
        self.streams[*number].open_op(*invoked).ok_or(Misfit::NothingOpen { process })
    }

    /// The violation, if one was found.
    pub fn violation(&self) -> Option<&Report> {
        Some(&self.report).filter(|report| report.verdict == Verdict::Violation)
    }

    /// Checks all events so far and returns the report. Open operations are treated as having an unknown
    /// outcome.
    pub fn report(&mut self) -> &Report {
        for number in 0..self.streams.len() {
            self.probe(number);
        }
        &self.report
    }

    /// Checks all events so far without waiting for the next probe, and returns the violation, if any.
    pub fn probe_all(&mut self) -> Option<&Report> {
        while let Some(number) = self.unprobed.pop() {
            let stream = &mut self.streams[number];
            stream.queued = false;
            if stream.is_due(1) {
                self.probe(number);
            }
        }
        self.violation()
    }

    fn next_event(&mut self) -> usize {
        self.events += 1;
        self.events - 1
    }

    fn add_stream(&mut self, key: Option<M::Key>) -> usize {
        let name =
            key.as_ref().map_or_else(|| "the whole history".to_owned(), |key| self.model.describe_key(key));
        if !self.numbers.is_empty() && (key.is_none() || self.numbers.contains_key(&None)) {
            self.give_up(
                &name,
                "online checking cannot mix operations on the whole object with operations on one key; check the \
                 complete history instead",
                None,
            );
            self.mixed = true;
        }
        self.streams.push(Followed::new(name, self.model.clone()));
        if self.mixed {
            // Partitions that share state cannot be checked independently.
            self.streams.iter_mut().for_each(Followed::give_up);
        }
        self.numbers.insert(key, self.streams.len() - 1);
        self.report.partitions += 1;
        self.streams.len() - 1
    }

    fn give_up(&mut self, name: &str, reason: &str, limit: Option<Limit>) {
        if self.report.verdict == Verdict::Linearizable {
            self.report.verdict = Verdict::Undecided;
            self.report.limit = limit;
            self.report.partition = Some(name.to_owned());
            self.report.reason = Some(format!("{name} is undecided: {reason}"));
        }
    }

    /// Finds out whether the events of a stream are possible. If that takes too much, the stream is given up; what is
    /// known of the others stays certain.
    fn probe(&mut self, number: usize) {
        if self.report.verdict == Verdict::Violation {
            return;
        }
        let deadline = self.options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut budget = Budget::new(self.options.steps_max, self.options.memory_bytes_max, deadline);
        let stream = &mut self.streams[number];
        let probed = stream.probe(&self.model, &mut budget, &self.options, &mut self.report);
        self.report.steps += budget.steps;
        let Err(lost) = probed else { return };
        let name = stream.name.clone();
        let (reason, limit) = match lost {
            Lost::Waiting(events) => (
                format!("{events} events are buffered behind an operation that has not completed"),
                Some(Limit::Pending),
            ),
            Lost::Stopped(Stop::Exhausted(exhausted)) => (exhausted.to_string(), exhausted.limit()),
            Lost::Stopped(Stop::WrongHint | Stop::Full) => {
                ("the model gave an incorrect hint; check the complete history instead".to_owned(), None)
            }
        };
        self.give_up(&name, &reason, limit);
    }
}
