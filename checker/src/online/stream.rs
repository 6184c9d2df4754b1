//! The online search of one partition: event buffering, settling and probing.
//!
//! After an error, a stream's state is undefined and the caller must not use it again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::engine::OperationOf;
use crate::engine::breadth::{Returned, Stop};
use crate::engine::budget::Budget;
use crate::engine::numbered::{Hints, StatesOf};
use crate::engine::width::Frontier;
use crate::engine::window::NEVER;
use crate::evidence::{CONCURRENT_MAX, evidence, impossible};
use crate::history::{Operation, Outcome};
use crate::model::{Class, Model};
use crate::report::{Report, Role, Verdict};
use crate::sorted::by_rank;

/// An operation of a stream.
#[derive(Clone)]
enum Entry<M: Model> {
    Open(Arc<OperationOf<M>>),
    Ended(Arc<OperationOf<M>>),
    Failed,
}

#[derive(Clone, Copy)]
enum Event {
    Invoke(u32),
    Return(u32),
}

/// One partition.
#[derive(Clone)]
pub(super) struct Stream<M: Model> {
    frontier: Frontier,
    states: StatesOf<M, Arc<OperationOf<M>>>,
    /// The operations from the place `first` on.
    entries: VecDeque<Entry<M>>,
    first: u32,
    /// The places of what is open, by the event of the invocation.
    open: BTreeMap<usize, u32>,
    /// The events that are not settled, with their numbers.
    waiting: VecDeque<(usize, Event)>,
    /// What is open in the frontier and will return, with its slots.
    slots: BTreeMap<u32, u16>,
    /// What is open in the frontier and will not.
    left_open: Vec<(u32, Arc<OperationOf<M>>)>,
    /// Returns since the last probe.
    unprobed: usize,
    /// Returns before the last probe.
    probed: usize,
}

/// How far events were handled.
enum Ran {
    /// So many of those that wait.
    To(usize),
    /// Until a return that nothing explains.
    DeadEnd,
}

/// The first return that makes a stream impossible.
pub(super) struct Impossible<M: Model> {
    operation: Arc<OperationOf<M>>,
    /// What made one of the states, or was open at the time.
    others: Vec<(Role, Arc<OperationOf<M>>)>,
    states: Vec<M::State>,
    prefix: usize,
}

impl<M: Model> Stream<M> {
    /// A stream of which `probed` returns are known to be possible, and of no consequence.
    pub(super) fn new(model: &M, probed: usize) -> Self {
        Stream {
            frontier: Frontier::new(false),
            states: StatesOf::new(model.clone(), Hints::Trusted),
            entries: VecDeque::new(),
            first: 0,
            open: BTreeMap::new(),
            waiting: VecDeque::new(),
            slots: BTreeMap::new(),
            left_open: Vec::new(),
            unprobed: 0,
            probed,
        }
    }

    pub(super) fn invoke(&mut self, operation: OperationOf<M>) {
        let place = self.first + self.entries.len() as u32;
        self.waiting.push_back((operation.invoked.event, Event::Invoke(place)));
        self.open.insert(operation.invoked.event, place);
        self.entries.push_back(Entry::Open(Arc::new(operation)));
    }

    /// The number of events that wait.
    pub(super) fn waits(&self) -> usize {
        self.waiting.len()
    }

    fn entry(&self, place: u32) -> &Entry<M> {
        &self.entries[(place - self.first) as usize]
    }

    fn open_entry(&self, place: u32) -> Option<&OperationOf<M>> {
        match self.entry(place) {
            Entry::Open(operation) => Some(operation),
            Entry::Ended(_) | Entry::Failed => None,
        }
    }

    /// The request that was invoked at the event `invoked` and is open.
    pub(super) fn open_op(&self, invoked: usize) -> Option<&M::Op> {
        self.open_entry(*self.open.get(&invoked)?).map(|operation| &operation.op)
    }

    /// What is open.
    pub(super) fn into_open(self) -> Vec<OperationOf<M>> {
        self.open.values().filter_map(|place| self.open_entry(*place).cloned()).collect()
    }

    /// The operation that was invoked at the event `invoked` ends. `outcome` is `None` if it failed.
    pub(super) fn end(&mut self, invoked: usize, outcome: Option<Outcome<M::Ret>>) {
        let Some(place) = self.open.remove(&invoked) else { return };
        let entry = &mut self.entries[(place - self.first) as usize];
        let Entry::Open(mut operation) = std::mem::replace(entry, Entry::Failed) else { return };
        let Some(outcome) = outcome else { return };
        let returned = match &outcome {
            Outcome::Ok { returned, .. } => Some(returned.event),
            Outcome::Unknown => None,
        };
        // A copy if a probe still knows it as one of unknown outcome.
        Arc::make_mut(&mut operation).outcome = outcome;
        *entry = Entry::Ended(operation);
        if let Some(event) = returned {
            self.waiting.push_back((event, Event::Return(place)));
            self.unprobed += 1;
        }
    }

    /// Handles events that wait, from the one with the number `from` on, up to event `limit`. `settled`: stops at an
    /// operation that has not ended; otherwise that is taken for one of unknown outcome.
    fn run(&mut self, from: usize, limit: usize, settled: bool, budget: &mut Budget) -> Result<Ran, Stop> {
        for number in from..self.waiting.len() {
            let (event, what) = self.waiting[number];
            if event > limit {
                return Ok(Ran::To(number));
            }
            match what {
                Event::Return(place) => {
                    let returned = match self.slots.remove(&place) {
                        Some(slot) => self.frontier.finish(self.states.any(), slot, budget),
                        None => Ok(Returned::Explained),
                    };
                    if returned? == Returned::DeadEnd {
                        return Ok(Ran::DeadEnd);
                    }
                }
                Event::Invoke(place) => {
                    let operation = match &self.entries[(place - self.first) as usize] {
                        Entry::Failed => continue,
                        Entry::Open(_) if settled => return Ok(Ran::To(number)),
                        Entry::Ended(operation) if has_answer_after(operation, limit) => {
                            let unknown =
                                Operation { outcome: Outcome::Unknown, ..operation.as_ref().clone() };
                            Arc::new(unknown)
                        }
                        Entry::Open(operation) | Entry::Ended(operation) => Arc::clone(operation),
                    };
                    let returned = operation.returned().map_or(NEVER, |returned| returned.event);
                    let slot =
                        self.frontier.invoke(&mut self.states, (place, &operation), returned, budget)?;
                    match slot {
                        Some(slot) if returned != NEVER => {
                            self.slots.insert(place, slot);
                        }
                        Some(_) => self.left_open.push((place, operation)),
                        None => {}
                    }
                }
            }
        }
        Ok(Ran::To(self.waiting.len()))
    }

    fn push_mark(&mut self) -> (BTreeMap<u32, u16>, usize) {
        self.frontier.push_mark();
        (self.slots.clone(), self.left_open.len())
    }

    fn go_back(&mut self, (slots, left_open): (BTreeMap<u32, u16>, usize)) {
        self.frontier.pop_mark(true);
        self.slots = slots;
        self.left_open.truncate(left_open);
    }

    /// Says what is impossible, or settles what can be settled.
    pub(super) fn probe(&mut self, budget: &mut Budget) -> Result<Option<Impossible<M>>, Stop> {
        // If nothing can be settled, what is known now is known afterwards.
        let base = self.settles().then(|| self.push_mark());
        let mut dead = true;
        if let Ran::To(settled) = self.run(0, usize::MAX, true, budget)? {
            let middle = self.push_mark();
            dead = matches!(self.run(settled, usize::MAX, false, budget)?, Ran::DeadEnd);
            self.go_back(middle);
            if !dead {
                if base.is_some() {
                    self.frontier.pop_mark(false);
                }
                self.frontier.tidy(self.states.any())?;
                self.settle(settled);
            }
        }
        if !dead {
            return Ok(None);
        }
        if let Some(base) = base {
            self.go_back(base);
        }
        Ok(Some(self.first_impossible(budget)))
    }

    /// Whether the first event that waits can be settled.
    fn settles(&self) -> bool {
        let open = |place: u32| matches!(self.entry(place), Entry::Open(_));
        match self.waiting.front() {
            None => false,
            Some((_, Event::Invoke(place))) => !open(*place),
            Some((_, Event::Return(_))) => true,
        }
    }

    /// Commits the events before number `settled`, which will not be rolled back.
    fn settle(&mut self, settled: usize) {
        self.waiting.drain(..settled);
        self.probed += std::mem::take(&mut self.unprobed);
        if !self.left_open.is_empty() {
            let open = self.frontier.open_changes();
            if self.left_open.len() > 2 * open.len() {
                let mut places: Vec<u32> = open.iter().map(|open| open.place).collect();
                places.sort_unstable();
                self.left_open.retain(|(place, _)| places.binary_search(place).is_ok());
            }
        }
        // Those before the first that waits for anything are not needed any more.
        let needed = self.waiting.iter().map(|(_, event)| match event {
            Event::Invoke(place) | Event::Return(place) => *place,
        });
        let end = self.first + self.entries.len() as u32;
        let needed = needed.min().unwrap_or(end);
        self.forget_ended(needed);
    }

    fn forget_ended(&mut self, before: u32) {
        while self.first < before && !matches!(self.entries.front(), None | Some(Entry::Open(_))) {
            self.entries.pop_front();
            self.first += 1;
        }
    }

    /// All that waits is impossible together: finds the first return that makes it so. If that is too much, it is one a little
    /// later: each try may cost as much as was left for the probe.
    fn first_impossible(&mut self, budget: &Budget) -> Impossible<M> {
        let returns: Vec<(usize, u32)> = self
            .waiting
            .iter()
            .filter_map(|(event, what)| match what {
                Event::Return(place) => Some((*event, *place)),
                Event::Invoke(_) => None,
            })
            .collect();
        let (mut low, mut high) = (0, returns.len() - 1);
        while low < high {
            let middle = low + (high - low) / 2;
            let base = self.push_mark();
            let ran = self.run(0, returns[middle].0, false, &mut budget.again());
            self.go_back(base);
            match ran {
                Ok(Ran::DeadEnd) => high = middle,
                Ok(Ran::To(_)) => low = middle + 1,
                Err(_) => break,
            }
        }
        let (event, place) = returns[high];
        // Run up to that return once more, so that the frontier stands there for the description.
        let ran = self.run(0, event, false, &mut budget.again());
        self.describe(event, place, returns.len() - high, matches!(ran, Ok(Ran::DeadEnd)))
    }

    /// `arrived`: whether the frontier stands at the return.
    fn describe(&self, event: usize, place: u32, returns_left: usize, arrived: bool) -> Impossible<M> {
        let of = |place: u32| {
            let left = self.left_open.iter().find(|(other, _)| *other == place);
            let entry = || match self.entry(place) {
                Entry::Open(operation) | Entry::Ended(operation) => Some(Arc::clone(operation)),
                Entry::Failed => None,
            };
            left.map(|(_, operation)| Arc::clone(operation)).or_else(|| (place >= self.first).then(entry)?)
        };
        let mut impossible = Impossible {
            operation: of(place).expect("what has just returned is there"),
            others: Vec::new(),
            states: Vec::new(),
            prefix: self.probed + self.unprobed - returns_left,
        };
        if arrived {
            let (ends, _) = self.frontier.dead_ends();
            impossible.states = ends.iter().map(|(state, _)| self.states.state(*state).clone()).collect();
            let changes =
                |place: &u32| of(*place).is_none_or(|made| self.states.class_of(&made) != Class::ReadOnly);
            let made = ends.iter().filter_map(|(_, last)| {
                self.frontier.trail().recent(*last).into_iter().rev().find(|place| changes(place))
            });
            let open = self.frontier.open_changes();
            let mut places: BTreeMap<u32, Role> = BTreeMap::new();
            places.extend(open.iter().map(|open| (open.place, Role::Concurrent)));
            places.extend(made.map(|place| (place, Role::Before)));
            places.remove(&place);
            let others = places.into_iter().filter_map(|(place, role)| Some((role, of(place)?)));
            impossible.others = others.collect();
        }
        let ended_by_then = |operation: &OperationOf<M>| !has_answer_after(operation, event);
        let rank = |(role, operation): &(Role, Arc<OperationOf<M>>)| {
            let before_others = 2 * usize::from(*role != Role::Before);
            [before_others + usize::from(!ended_by_then(operation)), operation.invoked.event]
        };
        by_rank(&mut impossible.others, rank);
        impossible
    }
}

fn has_answer_after<O, R>(operation: &Operation<O, R>, limit: usize) -> bool {
    operation.returned().is_some_and(|returned| returned.event > limit)
}

impl<M: Model> Impossible<M> {
    /// An operation that is impossible whatever else happened, behind `prefix` returns that leave one of `states`.
    pub(super) fn alone(operation: OperationOf<M>, states: Vec<M::State>, prefix: usize) -> Self {
        Impossible { operation: Arc::new(operation), others: Vec::new(), states, prefix }
    }

    pub(super) fn tell(&self, report: &mut Report, model: &M, name: &str) {
        let unplaceable = evidence(model, Role::Unplaceable, &self.operation);
        report.states = self.states.iter().map(|state| model.describe_state(state)).collect();
        let impossible = impossible(model, name, self.prefix, &self.operation);
        report.reason = Some(format!("{impossible} {}", report.states.join(", ")));
        let others = self.others.iter().take(CONCURRENT_MAX);
        report.core = std::iter::once(unplaceable)
            .chain(others.map(|(role, operation)| evidence(model, *role, operation)))
            .collect();
        report.prefix = Some(self.prefix);
        report.verdict = Verdict::Violation;
        report.limit = None;
        report.partition = Some(name.to_owned());
    }
}
