//! Searches for a linearization that also keeps the order of each process, in a history where a process's operations overlap.
//!
//! The engine cannot do this, because its reductions exchange any operations that overlap. This depth-first search only places
//! reads eagerly, and tries first the order that the engine found.

use std::time::Instant;

use rustc_hash::{FxHashMap, FxHashSet};

use super::{HistoryOf, Options, linearize};
use crate::engine::OperationOf;
use crate::engine::budget::{Budget, Exhausted};
use crate::engine::words::name;
use crate::evidence::{CONCURRENT_MAX, evidence};
use crate::model::{Class, Content, Model, Reveal};
use crate::partition::Partitions;
use crate::report::{Report, Role, Verdict};

/// Decides `history`, in which the engine has found no violation, and updates the engine's `report`.
pub(crate) fn check<M: Model>(model: &M, history: &HistoryOf<M>, options: &Options, report: &mut Report) {
    let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    // An operation that the engine's order omits is tried last.
    let mut ranks = vec![usize::MAX; history.operations.len()];
    let mut has_orders = false;
    if report.verdict == Verdict::Linearizable
        && let Some(orders) = linearize(model, history, options)
    {
        has_orders = true;
        orders.iter().flatten().enumerate().for_each(|(rank, number)| ranks[*number] = rank);
    }
    report.verdict = Verdict::Linearizable;
    report.reason = None;
    report.limit = None;
    report.partition = None;
    let partitions = Partitions::new(model, &history.operations);
    for number in 0..partitions.len() {
        let part = partitions.part::<M>(number, &history.operations);
        let numbers = (0..part.len()).map(|place| part.number(place));
        let search = Search::new(model, numbers.map(|number| (&history.operations[number], ranks[number])));
        if has_orders && search.ranks_keep_process_order() {
            continue;
        }
        let mut budget = Budget::new(options.steps_max, options.memory_bytes_max, deadline);
        let found = search.run(&mut budget);
        report.steps += budget.steps;
        let key = partitions.key(number);
        let partition = key.map_or_else(|| "the whole history".to_owned(), |key| model.describe_key(key));
        match found {
            Ok(None) => {}
            Ok(Some(furthest)) => {
                report.limit = None;
                return search.tell(model, &furthest, partition, report);
            }
            // Another partition may still have a violation.
            Err(limit) if report.verdict == Verdict::Linearizable => {
                report.verdict = Verdict::Undecided;
                report.limit = limit.limit();
                report.reason = Some(format!(
                    "{partition} is undecided: {limit} in the search for an order of the operations that the clocks cannot order"
                ));
                report.partition = Some(partition);
            }
            Err(_) => {}
        }
    }
}

/// An operation of the partition.
struct Member<'a, M: Model> {
    operation: &'a OperationOf<M>,
    /// Its place in the engine's order.
    rank: usize,
    /// The last operation that its process completed earlier, as an index into [`Search::completed`].
    previous: Option<usize>,
    is_read: bool,
}

/// The operations that have been placed, and the resulting state.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Configuration<S> {
    state: S,
    /// The first completed operation that is not placed.
    first: usize,
    /// Whether each completed operation from `first` on is placed, up to the last one that is.
    window: Vec<bool>,
    /// The placed operations of unknown outcome, sorted.
    unknown: Vec<usize>,
}

impl<S> Configuration<S> {
    fn has(&self, number: usize) -> bool {
        number < self.first || self.window.get(number - self.first) == Some(&true)
    }

    fn place(&mut self, number: usize) {
        self.window.resize(self.window.len().max(number - self.first + 1), false);
        self.window[number - self.first] = true;
        let done = self.window.iter().take_while(|is_placed| **is_placed).count();
        self.window.drain(..done);
        self.first += done;
    }
}

/// An index into [`Search::completed`] or [`Search::unknown`].
#[derive(Clone, Copy)]
enum Choice {
    Completed(usize),
    Unknown(usize),
}

struct Search<'a, M: Model> {
    model: M,
    /// Both lists are in the order of the invocations.
    completed: Vec<Member<'a, M>>,
    unknown: Vec<Member<'a, M>>,
    /// The reads of each value that only one operation can produce.
    readers: FxHashMap<Content<'a>, Vec<usize>>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, ranked: impl Iterator<Item = (&'a OperationOf<M>, usize)>) -> Self {
        let mut completed = Vec::new();
        let mut unknown = Vec::new();
        let mut latest = FxHashMap::default();
        for (operation, rank) in ranked {
            let is_read = model.class(&operation.op, operation.ret()) == Class::ReadOnly;
            let member =
                Member { operation, rank, previous: latest.get(&operation.process).copied(), is_read };
            if operation.ret().is_some() {
                latest.insert(operation.process, completed.len());
                completed.push(member);
            } else if !is_read {
                unknown.push(member);
            }
        }
        let readers = readers_of_unique_values(model, &completed, &unknown);
        let operations = completed.iter().chain(&unknown).map(|member| member.operation);
        let model = model.focus(operations.map(|operation| (&operation.op, operation.ret())));
        Search { model, completed, unknown, readers }
    }

    fn ranks_keep_process_order(&self) -> bool {
        let mut members = self.completed.iter().chain(&self.unknown);
        members
            .all(|member| member.previous.is_none_or(|previous| self.completed[previous].rank < member.rank))
    }

    /// Returns `None` if there is a linearization, and otherwise the configuration that got furthest.
    fn run(&self, budget: &mut Budget) -> Result<Option<Configuration<M::State>>, Exhausted> {
        let mut start =
            Configuration { state: self.model.init(), first: 0, window: Vec::new(), unknown: Vec::new() };
        self.place_reads(&mut start);
        let mut furthest = start.clone();
        let mut seen = FxHashSet::default();
        let mut bytes = 0;
        let mut path = vec![(self.choices(&start), start)];
        while let Some((choices, configuration)) = path.last_mut() {
            if configuration.first == self.completed.len() {
                return Ok(None);
            }
            let Some(choice) = choices.pop() else {
                path.pop();
                continue;
            };
            budget.spend(1, bytes)?;
            let Some(next) = self.after(configuration, choice) else { continue };
            if next.first > furthest.first {
                furthest = next.clone();
            }
            if self.strands_a_read(&next, choice) || !seen.insert(next.clone()) {
                continue;
            }
            let choices = self.choices(&next);
            let size = size_of_val(&next) + next.window.len() + size_of_val(&next.unknown[..]);
            // Both `seen` and `path` hold the configuration.
            bytes += 2 * (size + self.model.state_bytes(&next.state)) + size_of_val(&choices[..]);
            path.push((choices, next));
        }
        Ok(Some(furthest))
    }

    fn member(&self, choice: Choice) -> &Member<'a, M> {
        match choice {
            Choice::Completed(number) => &self.completed[number],
            Choice::Unknown(number) => &self.unknown[number],
        }
    }

    /// The unplaced completed operations that no unplaced one precedes in real time, and the first of their returns.
    fn pending(&self, configuration: &Configuration<M::State>) -> (Vec<usize>, usize) {
        let mut pending = Vec::new();
        let mut first_return = usize::MAX;
        for (number, member) in self.completed.iter().enumerate().skip(configuration.first) {
            if member.operation.invoked.event > first_return {
                break;
            }
            if !configuration.has(number) {
                first_return =
                    first_return.min(member.operation.returned().map_or(usize::MAX, |at| at.event));
                pending.push(number);
            }
        }
        (pending, first_return)
    }

    fn is_next_of_its_process(member: &Member<'a, M>, configuration: &Configuration<M::State>) -> bool {
        member.previous.is_none_or(|previous| configuration.has(previous))
    }

    /// The operations that can change the state next. The most promising one is last.
    fn choices(&self, configuration: &Configuration<M::State>) -> Vec<Choice> {
        let (pending, first_return) = self.pending(configuration);
        let invoked = self.unknown.partition_point(|member| member.operation.invoked.event < first_return);
        let unused = (0..invoked).filter(|number| configuration.unknown.binary_search(number).is_err());
        let mut choices: Vec<Choice> = pending.into_iter().map(Choice::Completed).collect();
        choices.extend(unused.map(Choice::Unknown));
        choices.retain(|choice| {
            let member = self.member(*choice);
            !member.is_read && Self::is_next_of_its_process(member, configuration)
        });
        crate::sorted::by_rank(&mut choices, |choice| [self.member(*choice).rank, 0]);
        choices.reverse();
        choices
    }

    fn after(
        &self,
        configuration: &Configuration<M::State>,
        choice: Choice,
    ) -> Option<Configuration<M::State>> {
        let operation = self.member(choice).operation;
        let mut next = Configuration {
            state: self.model.step(&configuration.state, &operation.op, operation.ret())?,
            first: configuration.first,
            window: configuration.window.clone(),
            unknown: configuration.unknown.clone(),
        };
        match choice {
            Choice::Completed(number) => next.place(number),
            // Omitting the operation has the same effect, and keeps it available.
            Choice::Unknown(_) if next.state == configuration.state => return None,
            Choice::Unknown(number) => {
                next.unknown.insert(next.unknown.partition_point(|placed| *placed < number), number);
            }
        }
        self.place_reads(&mut next);
        Some(next)
    }

    /// Places every read that is legal now. This loses no linearization, because a read changes no state.
    fn place_reads(&self, configuration: &mut Configuration<M::State>) {
        let mut has_placed = true;
        while std::mem::take(&mut has_placed) {
            for number in self.pending(configuration).0 {
                let member = &self.completed[number];
                if member.is_read
                    && Self::is_next_of_its_process(member, configuration)
                    && self.model.apply(
                        &mut configuration.state,
                        &member.operation.op,
                        member.operation.ret(),
                    )
                {
                    configuration.place(number);
                    has_placed = true;
                }
            }
        }
    }

    /// Whether `choice` wrote a unique value that an unplaced read needs. The next choice overwrites that value permanently.
    fn strands_a_read(&self, next: &Configuration<M::State>, choice: Choice) -> bool {
        let operation = self.member(choice).operation;
        let Reveal::Writes(value) = self.model.reveal(&operation.op, operation.ret()) else { return false };
        self.readers.get(&value).is_some_and(|reads| reads.iter().any(|read| !next.has(*read)))
    }

    /// Reports the violation, with the first operation that no order could place.
    fn tell(&self, model: &M, furthest: &Configuration<M::State>, partition: String, report: &mut Report) {
        let stuck = &self.completed[furthest.first];
        let earlier = std::iter::successors(stuck.previous, |previous| self.completed[*previous].previous);
        let overlaps = |number: &usize| {
            self.completed[*number]
                .operation
                .returned()
                .is_some_and(|at| at.event > stuck.operation.invoked.event)
        };
        report.core = vec![evidence(model, Role::Unplaceable, stuck.operation)];
        for number in earlier.take_while(overlaps).take(CONCURRENT_MAX) {
            report.core.push(evidence(model, Role::Before, self.completed[number].operation));
        }
        let others = self.pending(furthest).0.into_iter().filter(|number| *number != furthest.first);
        for number in others.take(CONCURRENT_MAX) {
            report.core.push(evidence(model, Role::Concurrent, self.completed[number].operation));
        }
        report.verdict = Verdict::Violation;
        report.states = vec![model.describe_state(&furthest.state)];
        report.reason = Some(format!(
            "{partition}: not linearizable: no order that keeps each process's own order explains {} together with the \
             operations around it",
            name(model, stuck.operation)
        ));
        report.partition = Some(partition);
    }
}

/// The reads of each value that has one writer. Empty if some operation can produce values that it does not reveal.
fn readers_of_unique_values<'a, M: Model>(
    model: &'a M,
    completed: &[Member<'a, M>],
    unknown: &[Member<'a, M>],
) -> FxHashMap<Content<'a>, Vec<usize>> {
    let mut readers: FxHashMap<Content<'a>, Vec<usize>> = FxHashMap::default();
    let mut writers: FxHashMap<Content<'a>, usize> = FxHashMap::default();
    let Some(initial) = model.initial() else { return readers };
    writers.insert(initial, 1);
    for (number, member) in completed.iter().chain(unknown).enumerate() {
        match model.reveal(&member.operation.op, member.operation.ret()) {
            Reveal::Reads(value) if member.is_read => readers.entry(value).or_default().push(number),
            _ if member.is_read => {}
            Reveal::Writes(value) | Reveal::Swaps { new: value, .. } => {
                *writers.entry(value).or_default() += 1
            }
            _ => return FxHashMap::default(),
        }
    }
    readers.retain(|value, _| writers.get(value) == Some(&1));
    readers
}
