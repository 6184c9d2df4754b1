//! Beam search, which extends a few candidate orders in parallel and keeps the most likely ones.
//!
//! When many operations have an unknown outcome, almost any state is reachable at any time, and an exhaustive
//! search blows up. Most candidates, however, differ only in which timed-out operation they use for which
//! purpose. This search compares candidates that have placed the same number of completed operations (a
//! *level*). It prefers those that used few unknown-outcome operations and have few unplaced operations about
//! to return. At a dead end, where some operation can no longer be placed, it backtracks a little and retries
//! with a wider beam.
//!
//! The search is incomplete: the caller verifies any order it finds by replay, and a failure proves nothing.
//!
//! Invariants:
//! - An operation is placed only if every unplaced operation returns after its invocation, which preserves
//!   real-time order.
//! - All completed operations before `next` are placed, except those in `open` and `reads`, which are sorted.
//! - Operations overwritten by a blind write are omitted from the order, and the caller inserts them
//!   ([`complete`](crate::engine::witness::complete)). No operation that returned before their invocation is
//!   placed later.

mod beginning;
mod order;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::engine::OperationOf;
use crate::engine::beam::beginning::is_beginning;
use crate::engine::beam::order::{Change, Config, Known, Leading, Levels, Next, Pool, count};
use crate::engine::breadth::Stop;
use crate::engine::budget::Budget;
use crate::engine::likelihood::{BIT, surprise};
use crate::engine::numbered::{Hints, StatesOf};
use crate::engine::part::Part;
use crate::engine::states::{AnyStates, Kind, KindId, StateId, WrongHint};
use crate::engine::trail::{Record, StepId, Trail};
use crate::engine::window::NEVER;
use crate::model::{Class, Model};

/// The initial beam width: the number of candidates kept per level. Each failure at the same point multiplies
/// it.
const WIDTH_MIN: usize = 4;
const WIDER_BITS: u32 = 2;
const EFFORT_MAX: u32 = 4;

/// How far the search goes back, and how far beyond the spot it stays wide; both double with each failure there.
const BACK_LEVELS: usize = 24;
const BEYOND_LEVELS: usize = 8;

/// A failure more than this many levels beyond the farthest one counts as a new spot.
const SPOT_LEVELS: usize = 20;

/// A mark is left every so many levels; the last ones are kept.
const MARK_LEVELS: usize = 16;
const MARKS_MAX: usize = 64;

/// What an operation of unknown outcome costs, and a change that no read saw.
const UNKNOWN_COST: u32 = 7 * BIT;
const UNSEEN_COST: u32 = 3 * BIT / 4;

/// Reads to come that are looked at for what an operation of unknown outcome may lead to.
const READS_AHEAD: usize = 16;

/// Conversion to frontier search steps: the steps charged per extended candidate, and the number of tried
/// operations that count as one step.
const STEPS_PER_ORDER: usize = 4;
const TRIES_PER_STEP: usize = 16;

pub(crate) struct Beam<'a, M: Model> {
    model: M,
    states: StatesOf<M, &'a OperationOf<M>>,
    known: Vec<Known>,
    pools: Vec<Pool>,
    /// From each state that was met, the pools whose operations change it, and what they leave.
    changes: FxHashMap<StateId, Rc<[(usize, StateId)]>>,
    /// Whether a state is the beginning of what a kind of read shows.
    beginnings: FxHashMap<(StateId, KindId), bool>,
    trail: Trail,
    levels: Levels,
    marks: VecDeque<(usize, Levels)>,
    /// How many orders the marks hold. To count them at each level would take longer than the level.
    marked: usize,
    /// The level that was reached, now and at most.
    reached: usize,
    farthest: usize,
    /// How often the search has failed at this spot, and up to which level it is wide for that.
    effort: u32,
    wide_until: usize,
    /// See [`Beam::with_care`].
    care: u32,
}

impl<'a, M: Model> Beam<'a, M> {
    pub(crate) fn new(model: &M, part: Part<'_, 'a, M>) -> Result<Self, WrongHint> {
        let mut states = StatesOf::new(model.clone(), Hints::Trusted);
        let (mut known, mut pools) = (Vec::new(), Vec::<Pool>::new());
        let mut numbers: FxHashMap<KindId, usize> = FxHashMap::default();
        for (place, operation) in (0..).zip(part.iter()) {
            if !states.constrains(operation) {
                continue;
            }
            let kind = states.kind_of(&operation)?;
            let invoked = operation.invoked.event;
            if let Some(returned) = operation.returned().map(|returned| returned.event) {
                let &Kind { class, is_total, .. } = states.any().kind(kind);
                let (is_read, is_hideable) = (class == Class::ReadOnly, is_total);
                known.push(Known { place, kind, invoked, returned, is_read, is_hideable });
            } else {
                let number = *numbers.entry(kind).or_insert(pools.len());
                if number == pools.len() {
                    pools.push(Pool { kind, offers: Vec::new() });
                }
                pools[number].offers.push((invoked, place));
            }
        }
        let first = Config {
            state: 0,
            next: 0,
            open: Vec::new(),
            reads: Vec::new(),
            free: Vec::new(),
            first_return: NEVER,
            used: Arc::new(vec![0; pools.len()]),
            cost: 0,
            last: 0,
            late: 0,
            trail: StepId::ROOT,
        };
        let mut beam = Beam {
            model: model.clone(),
            states,
            known,
            pools,
            changes: FxHashMap::default(),
            beginnings: FxHashMap::default(),
            trail: Trail::new(true),
            levels: Levels::new(),
            marks: VecDeque::new(),
            marked: 0,
            reached: 0,
            farthest: 0,
            effort: 0,
            wide_until: 0,
            care: 0,
        };
        let first = Arc::new(beam.settle(first)?);
        let (level, first) = (first.level(), Next::whole(first));
        beam.levels.insert(level, vec![first]);
        Ok(beam)
    }

    /// Returns the same search, but as wide everywhere as it would be at a spot where it has failed `care` times.
    pub(crate) fn with_care(self, care: u32) -> Self {
        Beam { care, ..self }
    }

    /// Resumes the search. Returns the order once found, `Some(None)` on giving up, or `None` to yield to
    /// another search.
    pub(crate) fn run(&mut self, budget: &mut Budget) -> Result<Option<Option<Vec<u32>>>, Stop> {
        while !budget.is_others_turn() {
            let Some(level) = self.levels.keys().next().copied() else {
                if self.go_back() {
                    continue;
                }
                return Ok(Some(None));
            };
            if self.marks.back().is_none_or(|(last, _)| last + MARK_LEVELS <= level) {
                self.mark(level);
            }
            self.reached = level;
            let orders = self.levels.remove(&level).unwrap_or_default();
            if let Some(last) = self.extend(orders, budget)? {
                return Ok(Some(Some(self.trail.order(last))));
            }
        }
        Ok(None)
    }

    /// Whether this is near a spot that the search has not passed yet.
    fn has_failed_here(&self) -> bool {
        self.care > 0 || self.effort > 0 && self.reached <= self.wide_until
    }

    fn width(&self) -> usize {
        let wider = if self.reached <= self.wide_until { self.effort + 1 } else { 0 };
        WIDTH_MIN << (WIDER_BITS * (self.care + wider))
    }

    fn mark(&mut self, level: usize) {
        self.marked += count(&self.levels);
        self.marks.push_back((level, self.levels.clone()));
        if self.marks.len() > MARKS_MAX {
            let first = self.marks.pop_front();
            self.marked -= first.map_or(0, |(_, levels)| count(&levels));
        }
    }

    /// Goes back to a mark, to pass the last level with a wider beam. Says `false` if that has been tried enough.
    fn go_back(&mut self) -> bool {
        let is_new = self.reached > self.farthest + SPOT_LEVELS;
        self.effort = if is_new { 0 } else { self.effort + 1 };
        self.farthest = self.farthest.max(self.reached);
        if self.effort > EFFORT_MAX {
            return false;
        }
        let back = self.reached.saturating_sub(BACK_LEVELS << self.effort);
        while self.marks.len() > 1 && self.marks.back().is_some_and(|(level, _)| *level > back) {
            let last = self.marks.pop_back();
            self.marked -= last.map_or(0, |(_, levels)| count(&levels));
        }
        self.wide_until = self.farthest + (BEYOND_LEVELS << self.effort);
        self.levels = self.marks.back().map(|(_, levels)| levels.clone()).unwrap_or_default();
        true
    }

    /// About how much memory it takes.
    pub(crate) fn bytes(&self) -> usize {
        let states: &AnyStates<'_> = &self.states;
        let orders = self.marked + count(&self.levels);
        // Many of them stand on the same order.
        let one = self.levels.values().flatten().next().map_or(0, |next| next.before.bytes() / 4);
        // The steps in `changes` are known to the states, which count them.
        let beginnings = self.beginnings.len() * 2 * size_of::<(StateId, KindId)>();
        orders * (size_of::<Next>() + one) + self.trail.bytes() + states.bytes() + beginnings
    }

    /// Extends the most likely candidates of a level. Returns a candidate's last step if it has placed all
    /// operations.
    fn extend(&mut self, mut orders: Vec<Next>, budget: &mut Budget) -> Result<Option<StepId>, Stop> {
        let (width, bytes) = (self.width(), self.bytes());
        let rank = |(number, next): (usize, &Next)| Reverse((next.rank, number));
        let mut queue: BinaryHeap<_> = orders.iter().enumerate().map(rank).collect();
        let mut seen = FxHashSet::default();
        while let Some(Reverse((_, number))) = queue.pop() {
            let config = match orders[number].change {
                Change::Nothing => Arc::clone(&orders[number].before),
                _ => {
                    let config = self.make(&orders[number])?;
                    budget.spend(1, bytes)?;
                    let (level, next) = (config.level(), Next::whole(Arc::new(config)));
                    if level > self.reached {
                        self.levels.entry(level).or_default().push(next);
                        continue;
                    }
                    if next.rank > orders[number].rank {
                        queue.push(rank((number, &next)));
                        orders[number] = next;
                        continue;
                    }
                    next.before
                }
            };
            if self.reached == self.known.len() {
                return Ok(Some(config.trail));
            }
            if !seen.insert(Leading(Arc::clone(&config))) {
                continue;
            }
            let mut tries = 0;
            self.place_known(&config, &mut tries)?;
            for next in self.place_unneeded(&config, &mut tries)? {
                queue.push(rank((orders.len(), &next)));
                orders.push(next);
            }
            budget.spend((STEPS_PER_ORDER + tries / TRIES_PER_STEP) as u64, bytes)?;
            if seen.len() == width {
                break;
            }
        }
        Ok(None)
    }

    /// Materializes a candidate that was selected for extension.
    fn make(&mut self, next: &Next) -> Result<Config, WrongHint> {
        let mut config = Config { state: next.state, ..Config::clone(&next.before) };
        let (kind, invoked, returned) = match next.change {
            Change::Known(number) | Change::Free(number) => {
                config.open.retain(|other| *other != number);
                config.free.retain(|other| *other != number);
                let Known { place, kind, invoked, returned, .. } = self.known[number as usize];
                config.trail = self.trail.push(config.trail, place);
                (kind, invoked, returned)
            }
            Change::Unknown(number) => {
                let Pool { kind, offers } = &self.pools[number];
                let (invoked, place) = offers[config.used[number] as usize];
                config.trail = self.trail.push(config.trail, place);
                Arc::make_mut(&mut config.used)[number] += 1;
                config.cost += UNKNOWN_COST;
                (*kind, invoked, NEVER)
            }
            Change::Nothing => return self.settle(config),
        };
        config.last = config.last.max(invoked);
        if self.states.any().kind(kind).class == Class::BlindWrite {
            self.hide(&mut config, returned);
        }
        self.settle(config)
    }

    /// A blind write that returns at `returned` was placed: what is open may just as well have its place right before it. That
    /// puts the write off until all this was invoked, when it is too late for what had returned. So where the search has
    /// failed, it hides only what puts off nothing.
    fn hide(&self, config: &mut Config, returned: usize) {
        let Config { open, free, last, .. } = config;
        let invoked_until = if self.has_failed_here() { (*last + 1).min(returned) } else { returned };
        open.retain(|number| {
            let Known { is_hideable, invoked, .. } = self.known[*number as usize];
            let is_hidden = is_hideable && invoked < invoked_until;
            if is_hidden {
                free.push(*number);
                *last = (*last).max(invoked);
            }
            !is_hidden
        });
        free.retain(|number| self.known[*number as usize].returned > *last);
    }

    /// Returns the candidate that results from applying `change` to `before`, and a lower bound on its level,
    /// counting the reads that become legal immediately.
    fn behind(
        &mut self,
        before: &Arc<Config>,
        change: Change,
        state: StateId,
    ) -> Result<(usize, Next), WrongHint> {
        let mut shown = 0;
        for read in &before.reads {
            let kind = self.known[*read as usize].kind;
            shown += usize::from(self.states.any().step(state, kind)?.is_some());
        }
        let (placed, cost) = match change {
            Change::Unknown(_) => (shown, UNKNOWN_COST),
            Change::Free(_) => (shown, 0),
            Change::Known(_) | Change::Nothing => (shown + 1, 0),
        };
        let cost = before.rank().0 + cost + if shown == 0 { UNSEEN_COST } else { 0 };
        let rank = (cost, before.reads.len() - shown);
        Ok((before.level() + placed, Next { before: Arc::clone(before), change, state, rank }))
    }

    /// Places each open change next.
    fn place_known(&mut self, config: &Arc<Config>, tries: &mut usize) -> Result<(), WrongHint> {
        let mut tried: Vec<KindId> = Vec::new();
        let mut open = config.open.clone();
        // Of equal ones the one that returns first.
        open.sort_unstable_by_key(|number| self.known[*number as usize].returned);
        for number in open {
            let kind = self.known[number as usize].kind;
            if tried.contains(&kind) {
                continue;
            }
            tried.push(kind);
            *tries += 1;
            let Some(state) = self.states.any().step(config.state, kind)? else { continue };
            let (level, next) = self.behind(config, Change::Known(number), state)?;
            self.levels.entry(level).or_default().push(next);
        }
        Ok(())
    }

    /// Places an operation next that needs no place: each free one, and one of each pool. What stays on the same level is
    /// returned.
    fn place_unneeded(&mut self, config: &Arc<Config>, tries: &mut usize) -> Result<Vec<Next>, WrongHint> {
        let mut same = Vec::new();
        let mut led_to: FxHashSet<StateId> = FxHashSet::default();
        // Where the search has failed, it may be about more than reads.
        let is_free = self.has_failed_here();
        for &number in &config.free {
            let Known { kind, returned, .. } = self.known[number as usize];
            if returned <= config.last {
                continue;
            }
            *tries += 1;
            let state = self.states.any().step(config.state, kind)?;
            let Some(state) = state.filter(|state| *state != config.state) else { continue };
            if (is_free || self.leads_to_a_read(config, kind, state)) && led_to.insert(state) {
                let (level, next) = self.behind(config, Change::Free(number), state)?;
                if level == self.reached {
                    same.push(next);
                } else {
                    self.levels.entry(level).or_default().push(next);
                }
            }
        }
        for &(pool, state) in self.changes_from(config.state, tries)?.iter() {
            let Pool { kind, offers } = &self.pools[pool];
            let kind = *kind;
            let offer = offers.get(config.used[pool] as usize);
            if offer.is_none_or(|(invoked, _)| *invoked >= config.first_return) {
                continue;
            }
            *tries += 1;
            let is_useful = is_free || self.leads_to_a_read(config, kind, state);
            // Of several operations that lead to the same state, only the first would be extended.
            if !is_useful || !led_to.insert(state) {
                continue;
            }
            let (level, next) = self.behind(config, Change::Unknown(pool), state)?;
            if level == self.reached {
                same.push(next);
            } else {
                self.levels.entry(level).or_default().push(next);
            }
        }
        Ok(same)
    }

    /// The pools whose operations change a state, and what they leave.
    fn changes_from(
        &mut self,
        before: StateId,
        tries: &mut usize,
    ) -> Result<Rc<[(usize, StateId)]>, WrongHint> {
        if let Some(changes) = self.changes.get(&before) {
            return Ok(Rc::clone(changes));
        }
        let mut changes = Vec::new();
        *tries += self.pools.len();
        for (number, pool) in self.pools.iter().enumerate() {
            let after = self.states.any().step(before, pool.kind)?;
            changes.extend(after.filter(|after| *after != before).map(|after| (number, after)));
        }
        let changes: Rc<[(usize, StateId)]> = changes.into();
        self.changes.insert(before, Rc::clone(&changes));
        Ok(changes)
    }

    /// Whether what an operation leaves is the beginning of what a read shows that is open or comes soon.
    fn leads_to_a_read(&mut self, config: &Config, kind: KindId, state: StateId) -> bool {
        let soon = config.next..self.known.len().min(config.next + READS_AHEAD);
        let waiting = config.open.iter().chain(&config.reads).map(|number| *number as usize);
        waiting.chain(soon).any(|number| {
            let read = self.known[number].kind;
            if let Some(is_beginning) = self.beginnings.get(&(state, read)) {
                return *is_beginning;
            }
            let (made, shown) = (self.states.example(kind), self.states.example(read));
            let is_beginning = is_beginning(&self.model, made, self.states.state(state), shown);
            self.beginnings.insert((state, read), is_beginning);
            is_beginning
        })
    }

    /// Places all reads that are possible now.
    fn settle(&mut self, mut config: Config) -> Result<Config, WrongHint> {
        let mut tested = 0;
        let mut is_seen = false;
        loop {
            let mut at = tested;
            while let Some(number) = config.reads.get(at) {
                let Known { place, kind, invoked, .. } = self.known[*number as usize];
                if self.states.any().step(config.state, kind)?.is_some() {
                    config.reads.remove(at);
                    config.last = config.last.max(invoked);
                    config.trail = self.trail.push(config.trail, place);
                    is_seen = true;
                } else {
                    at += 1;
                }
            }
            tested = config.reads.len();
            if !self.admit(&mut config) {
                break;
            }
        }
        config.cost += if is_seen { 0 } else { UNSEEN_COST };
        let late = |number: &u32| {
            let Known { invoked, returned, .. } = self.known[*number as usize];
            surprise(returned.saturating_sub(config.last), returned - invoked)
        };
        config.late = config.open.iter().chain(&config.reads).map(late).sum();
        Ok(config)
    }

    /// Looks at the operations that may be placed now. Says `false` if there is no new one.
    fn admit(&self, config: &mut Config) -> bool {
        let returned = |number: &u32| self.known[*number as usize].returned;
        config.first_return = config.open.iter().chain(&config.reads).map(returned).min().unwrap_or(NEVER);
        let before = config.next;
        while let Some(known) = self.known.get(config.next).filter(|next| next.invoked < config.first_return)
        {
            let waiting = if known.is_read { &mut config.reads } else { &mut config.open };
            waiting.push(config.next as u32);
            config.first_return = config.first_return.min(known.returned);
            config.next += 1;
        }
        config.next != before
    }
}
