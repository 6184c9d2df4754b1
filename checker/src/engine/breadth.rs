//! The frontier (breadth-first) search, which processes events in order and tracks every possible
//! configuration.
//!
//! Operations are linearized *just in time*. At each return, every configuration is extended by all sequences
//! of pending operations that end with the returning one. If no configuration survives, the events so far are
//! not linearizable. The crate documentation explains why the reductions lose no linearization.
//!
//! The search is incremental, so it serves both offline and online checking. Its memory use depends on the
//! number of pending operations, not on the length of the history.
//!
//! # Pruning operations that never return
//!
//! After a return, an unknown-outcome operation that is placed in *every* configuration of the frontier is
//! dropped, and its slot is freed ([`Breadth::finish`]). This does not affect later events. All later
//! configurations descend from the current ones and would have it placed too, and no rule of the search
//! depends on a placed operation that never returns:
//!
//! - It is not a candidate for placement. Among its twins the candidate is the first *unplaced* one, which
//!   stays the same.
//! - A blind write frees only unplaced operations.
//! - Dominance compares its status in two configurations, which is identical.
//! - It cannot falsify the test that all operations that can observe the state are placed
//!   ([`Window::goes_on`]).
//! - No return event refers to it.
//!
//! The slot can be reused because no current configuration has its bit set and no earlier one is revisited:
//! the visited set is cleared at the next return, and a rollback mark keeps its own list of pending
//! operations.
//!
//! # Invariants
//!
//! - Between events, no member of `frontier` dominates another.
//! - Interned states and kinds are discarded only between events, and never while a rollback mark exists.

use crate::engine::budget::{Budget, Exhausted};
use crate::engine::config::{Antichain, Config};
use crate::engine::slots::Slots;
use crate::engine::states::{AnyStates, Kind, KindId, StateId, WrongHint};
use crate::engine::trail::{StepId, Trail};
use crate::engine::window::{Open, Window};
use crate::model::Class;

/// This many comparisons of configurations cost as much as placing an operation.
pub(crate) const COMPARISONS_PER_STEP: usize = 8;

/// The states before an impossible return that are told; there may be more.
pub(crate) const DEAD_ENDS_MAX: usize = 4;

/// Why a search stopped before the end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    Exhausted(Exhausted),
    WrongHint,
    /// There are more open operations than slots.
    Full,
}

impl From<Exhausted> for Stop {
    fn from(exhausted: Exhausted) -> Stop {
        Stop::Exhausted(exhausted)
    }
}

impl From<WrongHint> for Stop {
    fn from(_: WrongHint) -> Stop {
        Stop::WrongHint
    }
}

/// What became of a return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Returned {
    /// Some configuration explains it.
    Explained,
    /// No configuration explains it.
    DeadEnd,
    /// It is another search's turn; see [`Breadth::resume`].
    Paused,
}

/// A return that is being handled.
#[derive(Clone)]
struct Placing<const WORDS: usize> {
    open: Open,
    waves: Waves<WORDS>,
    /// All of the wave before this place are done.
    at: usize,
}

/// The configurations that are met while a return is handled. Between returns they are empty, and keep their room.
#[derive(Clone, Default)]
struct Waves<const WORDS: usize> {
    survivors: Vec<Config<WORDS>>,
    /// The configurations to extend next, and whether they end with something that no read saw; see [`Window::advance`].
    wave: Vec<(Config<WORDS>, bool)>,
    next_wave: Vec<(Config<WORDS>, bool)>,
}

impl<const WORDS: usize> Waves<WORDS> {
    fn clear(&mut self) {
        self.survivors.clear();
        self.wave.clear();
        self.next_wave.clear();
    }
}

/// What a frontier is at some event, to go back to.
#[derive(Clone, Default)]
struct Mark<const WORDS: usize> {
    frontier: Vec<Config<WORDS>>,
    window: Window<WORDS>,
    open_at: Vec<Option<Open>>,
    vacant: Vec<u16>,
}

#[derive(Clone)]
pub(crate) struct Breadth<const WORDS: usize> {
    trail: Trail,
    frontier: Vec<Config<WORDS>>,
    window: Window<WORDS>,
    /// The open operation in each slot that was ever taken: as few as were open at a time, because marks copy them.
    open_at: Vec<Option<Open>>,
    /// The slots among these that are free again.
    vacant: Vec<u16>,
    /// The configurations met while one return is handled.
    visited: Antichain<WORDS>,
    placing: Option<Placing<WORDS>>,
    waves: Waves<WORDS>,
    candidates: Vec<Open>,
    /// The first `marked` are in use, and the last of these is gone back to; the others keep their room.
    marks: Vec<Mark<WORDS>>,
    marked: usize,
}

impl<const WORDS: usize> Mark<WORDS> {
    fn widen<const MORE: usize>(self) -> Mark<MORE> {
        let frontier = self.frontier.iter().map(Config::widen).collect();
        Mark { frontier, window: self.window.widen(), open_at: self.open_at, vacant: self.vacant }
    }
}

impl<const WORDS: usize> Breadth<WORDS> {
    /// A search before all events. `keep_order` says whether the order that explains everything will be needed.
    pub(crate) fn new(keep_order: bool) -> Self {
        let root = Config { state: 0, used: Slots::EMPTY, free: Slots::EMPTY, trail: StepId::ROOT };
        Breadth {
            trail: Trail::new(keep_order),
            frontier: vec![root],
            window: Window::default(),
            open_at: Vec::new(),
            vacant: Vec::new(),
            visited: Antichain::default(),
            placing: None,
            waves: Waves::default(),
            candidates: Vec::new(),
            marks: Vec::new(),
            marked: 0,
        }
    }

    /// The same search with room for more open operations.
    pub(crate) fn widen<const MORE: usize>(self) -> Breadth<MORE> {
        debug_assert!(self.placing.is_none(), "only between events");
        let now =
            Mark { frontier: self.frontier, window: self.window, open_at: self.open_at, vacant: self.vacant };
        let Mark { frontier, window, open_at, vacant } = now.widen();
        Breadth {
            trail: self.trail,
            frontier,
            window,
            open_at,
            vacant,
            visited: Antichain::default(),
            placing: None,
            waves: Waves::default(),
            candidates: self.candidates,
            marks: self.marks.into_iter().map(Mark::widen).collect(),
            marked: self.marked,
        }
    }

    /// An operation of this kind, at `place` of the partition, is invoked; it will return at event `returned`. Returns
    /// its slot.
    pub(crate) fn invoke(
        &mut self,
        states: &mut AnyStates<'_>,
        (place, kind): (u32, KindId),
        returned: usize,
        budget: &mut Budget,
    ) -> Result<u16, Stop> {
        if self.vacant.is_empty() && self.open_at.len() == Slots::<WORDS>::CAPACITY {
            return Err(Stop::Full);
        }
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.open_at.push(None);
            self.open_at.len() as u16 - 1
        });
        let &Kind { class, twin, is_total, .. } = states.kind(kind);
        let open = Open { place, kind, twin, class, is_total, slot, returned };
        self.window.open(open);
        self.open_at[usize::from(slot)] = Some(open);
        for config in &mut self.frontier {
            self.window.enter(states, &mut self.trail, config, &open)?;
        }
        budget.spend(self.frontier.len() as u64, self.bytes(states, 0))?;
        Ok(slot)
    }

    /// The operation in `slot` returns.
    pub(crate) fn finish(
        &mut self,
        states: &mut AnyStates<'_>,
        slot: u16,
        budget: &mut Budget,
    ) -> Result<Returned, Stop> {
        let open = self.open_at[usize::from(slot)].take().expect("what returns was invoked");
        self.visited.clear();
        let mut waves = std::mem::take(&mut self.waves);
        for config in self.frontier.drain(..) {
            if open.has_place(&config) {
                waves.survivors.push(config);
            }
            if !open.is_used(&config) {
                waves.wave.push((config, false));
            }
        }
        self.placing = Some(Placing { open, waves, at: 0 });
        self.resume(states, budget)
    }

    /// Resumes processing a return. Finds all configurations in which the operation is placed or need not be,
    /// placing no more operations than necessary.
    pub(crate) fn resume(
        &mut self,
        states: &mut AnyStates<'_>,
        budget: &mut Budget,
    ) -> Result<Returned, Stop> {
        let Some(mut placing) = self.placing.take() else { return Ok(Returned::Explained) };
        loop {
            if placing.at == placing.waves.wave.len() {
                placing.waves.wave.clear();
                placing.at = 0;
                if placing.waves.next_wave.is_empty() {
                    break;
                }
                std::mem::swap(&mut placing.waves.wave, &mut placing.waves.next_wave);
            }
            if budget.is_others_turn() {
                self.placing = Some(placing);
                return Ok(Returned::Paused);
            }
            self.extend(states, &mut placing, budget)?;
        }
        self.waves = placing.waves;
        if self.waves.survivors.is_empty() {
            return Ok(Returned::DeadEnd);
        }
        self.retire(states, &placing.open, budget)?;
        self.tidy(states)?;
        Ok(Returned::Explained)
    }

    /// Forgets, between events, states and kinds that no configuration needs. Does nothing if that is not worth the
    /// time, or if there is a mark to go back to.
    pub(crate) fn tidy(&mut self, states: &mut AnyStates<'_>) -> Result<(), WrongHint> {
        if self.marked > 0 {
            return Ok(());
        }
        if self.trail.wants_pruning() {
            let mut lasts: Vec<&mut StepId> =
                self.frontier.iter_mut().map(|config| &mut config.trail).collect();
            self.trail.prune(&mut lasts);
            self.visited.clear();
        }
        if states.wants_forgetting() { self.forget(states) } else { Ok(()) }
    }

    /// Extends the next configuration of the wave by every operation that is worth it.
    fn extend(
        &mut self,
        states: &mut AnyStates<'_>,
        placing: &mut Placing<WORDS>,
        budget: &mut Budget,
    ) -> Result<(), Stop> {
        let Waves { survivors, wave, next_wave } = &mut placing.waves;
        let (config, unseen) = wave[placing.at];
        placing.at += 1;
        let (new, compared) = self.visited.insert(config, &self.window.read_slots);
        let waiting = survivors.len() + wave.len() + next_wave.len();
        budget.spend((1 + compared / COMPARISONS_PER_STEP) as u64, self.bytes(states, waiting))?;
        if !new {
            return Ok(());
        }
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.clear();
        self.window.find_candidates(&config, unseen, &mut candidates);
        for open in &candidates {
            let advanced = self.window.advance(states, &mut self.trail, &config, open)?;
            let Some((next, unseen)) = advanced else { continue };
            if placing.open.has_place(&next) {
                survivors.push(next);
            }
            if !placing.open.is_used(&next) && self.window.goes_on(&next, unseen) {
                next_wave.push((next, unseen));
            }
        }
        self.candidates = candidates;
        Ok(())
    }

    /// Forgets `open`, which has returned, and keeps the configurations that no other one dominates.
    fn retire(&mut self, states: &AnyStates<'_>, open: &Open, budget: &mut Budget) -> Result<(), Stop> {
        let slot = usize::from(open.slot);
        self.window.close(open);
        self.vacant.push(open.slot);
        let mut survivors = std::mem::take(&mut self.waves.survivors);
        for config in &mut survivors {
            config.used.remove(slot);
            config.free.remove(slot);
        }
        if survivors.len() > 1 {
            self.visited.clear();
            for config in &survivors {
                let (_, compared) = self.visited.insert(*config, &self.window.read_slots);
                budget.spend((compared / COMPARISONS_PER_STEP) as u64, self.bytes(states, 0))?;
            }
            survivors.retain(|config| self.visited.contains(config));
        }
        self.waves.survivors = std::mem::replace(&mut self.frontier, survivors);
        self.settle_unknown();
        Ok(())
    }

    /// Closes operations that never return but certainly took effect, because every configuration has placed them.
    fn settle_unknown(&mut self) {
        let everywhere = self.frontier.iter().map(|config| config.used);
        let settled = everywhere.fold(self.window.unknown_slots, |all, used| all.intersection(&used));
        for slot in settled.iter() {
            if let Some(open) = self.open_at[slot].take() {
                self.window.close(&open);
                self.vacant.push(open.slot);
                self.frontier.iter_mut().for_each(|config| config.used.remove(slot));
            }
        }
    }

    /// Forgets the states and kinds that no configuration needs.
    fn forget(&mut self, states: &mut AnyStates<'_>) -> Result<(), WrongHint> {
        let mut kept: Vec<_> = self.frontier.iter_mut().map(|config| &mut config.state).collect();
        let open = self.open_at.iter_mut().flatten();
        let mut kinds: Vec<_> = open.map(|open| &mut open.kind).collect();
        states.forget(&mut kept, &mut kinds)?;
        for open in self.open_at.iter_mut().flatten() {
            open.twin = states.kind(open.kind).twin;
        }
        let open_at = &self.open_at;
        self.window.renumber(|open| {
            if let Some(renumbered) = &open_at[usize::from(open.slot)] {
                *open = *renumbered;
            }
        });
        self.visited = Antichain::default();
        Ok(())
    }

    /// Right after a dead end: the last configurations that were tried, each with a different state, and whether there
    /// were more.
    pub(crate) fn dead_ends(&self) -> (Vec<(StateId, StepId)>, bool) {
        let mut ends = self.visited.members();
        ends.sort_unstable_by_key(|config| config.trail);
        let mut states = Vec::new();
        ends.retain(|config| {
            let new = !states.contains(&config.state);
            states.push(config.state);
            new
        });
        let more = ends.len() > DEAD_ENDS_MAX;
        ends.truncate(DEAD_ENDS_MAX);
        (ends.into_iter().map(|config| (config.state, config.trail)).collect(), more)
    }

    /// The order that explains everything so far. Free operations are not in it.
    pub(crate) fn into_order(self) -> Vec<u32> {
        // Every configuration that is left explains everything, so the first one will do.
        let last = self.frontier[0].trail;
        self.trail.into_order(last)
    }

    pub(crate) fn trail(&self) -> &Trail {
        &self.trail
    }

    /// The operations that are open and may change the state.
    pub(crate) fn open_changes(&self) -> impl Iterator<Item = &Open> {
        let changes = |open: &&Open| open.class != Class::ReadOnly;
        self.open_at.iter().flatten().filter(changes)
    }

    /// Remembers the present frontier, to go back to it.
    pub(crate) fn push_mark(&mut self) {
        if self.marked == self.marks.len() {
            self.marks.push(Mark::default());
        }
        let mark = &mut self.marks[self.marked];
        self.marked += 1;
        mark.frontier.clone_from(&self.frontier);
        mark.window.copy(&self.window);
        mark.open_at.clone_from(&self.open_at);
        mark.vacant.clone_from(&self.vacant);
    }

    /// Forgets the last mark; with `go_back`, the frontier becomes the one that it remembers.
    pub(crate) fn pop_mark(&mut self, go_back: bool) {
        self.marked -= 1;
        if go_back {
            let mark = &mut self.marks[self.marked];
            std::mem::swap(&mut self.frontier, &mut mark.frontier);
            std::mem::swap(&mut self.window, &mut mark.window);
            std::mem::swap(&mut self.open_at, &mut mark.open_at);
            std::mem::swap(&mut self.vacant, &mut mark.vacant);
            self.placing = None;
            self.waves.clear();
        }
    }

    fn bytes(&self, states: &AnyStates<'_>, waiting: usize) -> usize {
        let configs = self.frontier.len() + self.visited.len() + waiting;
        states.bytes() + self.trail.bytes() + configs * size_of::<Config<WORDS>>()
    }

    /// The approximate memory of the search and its states.
    pub(crate) fn bytes_in_use(&self, states: &AnyStates<'_>) -> usize {
        let placing = self.placing.as_ref();
        self.bytes(
            states,
            placing.map_or(0, |placing| placing.waves.wave.len() + placing.waves.next_wave.len()),
        )
    }
}
