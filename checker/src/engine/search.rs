//! The general search of a partition. It starts with the frontier search, and interleaves other searches if
//! the frontier grows large.
//!
//! The fastest algorithm cannot be predicted. The frontier search visits every configuration once, whereas
//! the depth-first search or a heuristic search ([`Ledger`] for accounts, [`Beam`] otherwise) may get lucky.
//! They take turns, with a step budget that doubles each round, and the first result wins. Turns are measured
//! in steps, so a given partition always gets the same result from the same search.
//!
//! Append-only lists, increasing counters and queues have dedicated algorithms ([`lists`], [`sums`],
//! [`queues`]).

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::found::{Failure, Found};
use crate::engine::beam::Beam;
use crate::engine::breadth::{Returned, Stop};
use crate::engine::budget::{Budget, Engine, Exhausted};
use crate::engine::depth::{Deep, Script, deep};
use crate::engine::ledger::Ledger;
use crate::engine::numbered::{Hints, StatesOf};
use crate::engine::part::Part;
use crate::engine::reachable::impossible_return;
use crate::engine::states::WrongHint;
use crate::engine::width::Frontier;
use crate::engine::window::NEVER;
use crate::engine::{OperationOf, likely, lists, queues, sums};
use crate::model::Model;

/// The frontier search runs alone for this many steps, and this many more with each return: if it stays narrow, it
/// needs no other search.
const ALONE_STEPS_MIN: u64 = 1 << 8;
const ALONE_STEPS_PER_RETURN: u64 = 16;

/// The first turn after that.
const TURN_STEPS_MIN: u64 = 1 << 10;

/// A turn of the depth-first search is this many times shorter, because that search is of no use where there is no
/// order.
const DEPTH_SHARE: u64 = 4;

/// The search that knows accounts has turns that are so many times longer: all others are poor at them.
const LEDGER_FACTOR: u64 = 16;

/// The beam search has longer turns, too: where it begins, many operations have timed out, and others drown in them.
const BEAM_FACTOR: u64 = 4;

/// It begins when turns are that long: most partitions are decided by then.
const BEAM_TURN_MIN: u64 = 1 << 13;

/// The frontier over the events of a partition.
struct Walk<'p, 'a, M: Model> {
    part: Part<'p, 'a, M>,
    states: StatesOf<M, &'a OperationOf<M>>,
    frontier: Frontier,
    /// The place of the next invocation.
    next: usize,
    /// The returns of what is open: event, place, slot.
    returns: BinaryHeap<Reverse<(usize, u32, u16)>>,
    /// The return that is being handled.
    paused: Option<(usize, u32)>,
    /// How many operations have returned.
    returned: usize,
    /// Whether no other search has had a turn.
    alone: bool,
}

impl<'p, 'a, M: Model> Walk<'p, 'a, M> {
    fn new(part: Part<'p, 'a, M>, states: StatesOf<M, &'a OperationOf<M>>) -> Self {
        Walk {
            part,
            states,
            frontier: Frontier::new(true),
            next: 0,
            returns: BinaryHeap::new(),
            paused: None,
            returned: 0,
            alone: true,
        }
    }

    /// Resumes the search. Returns `None` to yield to another search.
    fn run(&mut self, budget: &mut Budget) -> Result<Option<Found>, Stop> {
        loop {
            let first_return = self.returns.peek().map(|Reverse((event, ..))| *event);
            let next = (self.next < self.part.len()).then(|| self.part.get(self.next));
            let (handled, (event, place)) = match (self.paused.take(), next, first_return) {
                (Some(paused), ..) => (self.frontier.resume(self.states.any(), budget)?, paused),
                (None, Some(operation), returned)
                    if returned.is_none_or(|returned| operation.invoked.event < returned) =>
                {
                    self.invoke(operation, budget)?;
                    continue;
                }
                (None, _, Some(_)) => {
                    let Some(Reverse((event, place, slot))) = self.returns.pop() else { continue };
                    (self.frontier.finish(self.states.any(), slot, budget)?, (event, place))
                }
                (None, _, None) => {
                    let frontier = std::mem::replace(&mut self.frontier, Frontier::new(false));
                    return Ok(Some(Found::Order(frontier.into_order())));
                }
            };
            match handled {
                Returned::Explained => {
                    self.returned += 1;
                    if self.alone {
                        budget.pause_at = budget.pause_at.saturating_add(ALONE_STEPS_PER_RETURN);
                    }
                }
                Returned::Paused => {
                    self.paused = Some((event, place));
                    return Ok(None);
                }
                Returned::DeadEnd => {
                    let (ends, more) = self.frontier.dead_ends();
                    let orders = ends.iter().map(|(_, last)| self.frontier.trail().order(*last)).collect();
                    return Ok(Some(Found::DeadEnd { place, event, orders, more, is_first: true }));
                }
            }
            if budget.is_others_turn() {
                return Ok(None);
            }
        }
    }

    fn invoke(&mut self, operation: &'a OperationOf<M>, budget: &mut Budget) -> Result<(), Stop> {
        let place = self.next as u32;
        self.next += 1;
        let returned = operation.returned().map_or(NEVER, |returned| returned.event);
        let slot = self.frontier.invoke(&mut self.states, (place, &operation), returned, budget)?;
        if let Some(slot) = slot.filter(|_| returned != NEVER) {
            self.returns.push(Reverse((returned, place, slot)));
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        self.frontier.bytes(&self.states)
    }
}

/// A depth-first search with its own states.
type DeepSearch<'a, M> = (Box<dyn Deep>, StatesOf<M, &'a OperationOf<M>>);

/// Searches a partition.
pub(crate) fn search<'a, M: Model + 'a>(
    part: Part<'_, 'a, M>,
    focused: &M,
    hints: Hints,
    budget: &mut Budget,
) -> Result<Found, Failure> {
    if let Engine::Likely(failed) = budget.engine {
        return likely::search(part, focused, hints, failed, budget);
    }
    let is_whole = budget.engine == Engine::Portfolio && hints == Hints::Trusted;
    if is_whole && let Some(found) = sums::search(focused, part, budget) {
        return found;
    }
    if is_whole && let Some(found) = lists::search(focused, part, budget) {
        return found;
    }
    if is_whole && let Some(found) = queues::search(focused, part, budget) {
        return found;
    }
    let walk = || Walk::new(part, StatesOf::new(focused.clone(), hints));
    let mut walk = (budget.engine != Engine::Depth).then(walk);
    let mut deep_search: Option<DeepSearch<'a, M>> = None;
    let mut deep_is_over = budget.engine == Engine::Breadth;
    let mut ledger: Option<Ledger> = None;
    let mut beam: Option<Beam<'a, M>> = None;
    // The beam search is for operations that timed out, in which other searches drown. Without any, it would only cost time.
    let mut beam_is_over = !is_whole || (0..part.len()).all(|place| part.get(place).returned().is_some());
    let mut returned = 0;
    let mut turn = ALONE_STEPS_MIN;
    let answer = loop {
        let turn_of = |budget: &mut Budget, steps: u64, waiting_bytes: usize| {
            budget.pause_at = budget.steps.saturating_add(steps);
            budget.waiting_bytes = waiting_bytes;
        };
        if let Some(frontier) = &mut walk {
            let deep_bytes = deep_search.as_ref().map_or(0, |(deep, states)| deep.bytes(states));
            let ledger_bytes = ledger.as_ref().map_or(0, Ledger::bytes);
            turn_of(budget, turn, deep_bytes + ledger_bytes + beam.as_ref().map_or(0, Beam::bytes));
            let result = frontier.run(budget);
            (returned, frontier.alone) = (frontier.returned, false);
            match result {
                Ok(Some(found)) => break Ok(found),
                Ok(None) => {}
                // If the frontier search runs out of memory, the depth-first search continues alone.
                Err(Stop::Exhausted(Exhausted::Memory(_))) if !deep_is_over => walk = None,
                Err(stop) => break Err(stop),
            }
        }
        turn = turn.max(TURN_STEPS_MIN);
        if deep_search.is_none() && !deep_is_over {
            let is_asked = budget.engine == Engine::Portfolio;
            if let Some((place, event)) = is_asked.then(|| impossible_return(focused, part)).flatten() {
                let (orders, more) = (Vec::new(), true);
                break Ok(Found::DeadEnd { place, event, orders, more, is_first: false });
            }
            ledger = if is_whole { Ledger::new(focused, part) } else { None };
            if let Some(accounts) = &ledger {
                beam_is_over = true;
                match accounts.impossible_return(budget) {
                    Ok(Some((place, event))) => {
                        let (orders, more) = (Vec::new(), true);
                        break Ok(Found::DeadEnd { place, event, orders, more, is_first: false });
                    }
                    Ok(None) => {}
                    Err(Exhausted::Memory(_)) => ledger = None,
                    Err(exhausted) => break Err(exhausted.into()),
                }
            }
            let mut states = StatesOf::new(focused.clone(), hints);
            match Script::new(part, &mut states) {
                Ok(script) => deep_search = Some((deep(script), states)),
                Err(stop) => break Err(stop),
            }
        }
        let walk_bytes = walk.as_ref().map_or(0, Walk::bytes);
        if let Some(accounts) = &mut ledger {
            let deep_bytes = deep_search.as_ref().map_or(0, |(deep, states)| deep.bytes(states));
            turn_of(budget, turn.saturating_mul(LEDGER_FACTOR), walk_bytes + deep_bytes);
            match accounts.run(budget) {
                Ok(Some(Some(order))) => break Ok(Found::Order(order)),
                Ok(None) => {}
                Ok(Some(None)) | Err(Exhausted::Memory(_)) => ledger = None,
                Err(exhausted) => break Err(exhausted.into()),
            }
        }
        if beam.is_none() && !beam_is_over && turn >= BEAM_TURN_MIN {
            match Beam::new(focused, part) {
                Ok(first) => beam = Some(first),
                Err(WrongHint) => break Err(Stop::WrongHint),
            }
        }
        if let Some(orders) = &mut beam {
            let deep_bytes = deep_search.as_ref().map_or(0, |(deep, states)| deep.bytes(states));
            turn_of(budget, turn.saturating_mul(BEAM_FACTOR), walk_bytes + deep_bytes);
            match orders.run(budget) {
                Ok(Some(Some(order))) => break Ok(Found::Order(order)),
                Ok(None) => {}
                Ok(Some(None)) | Err(Stop::Exhausted(Exhausted::Memory(_))) => {
                    (beam, beam_is_over) = (None, true);
                }
                Err(stop) => break Err(stop),
            }
        }
        if let Some((deep, states)) = &mut deep_search {
            let beam_bytes = beam.as_ref().map_or(0, Beam::bytes);
            let ledger_bytes = ledger.as_ref().map_or(0, Ledger::bytes);
            turn_of(budget, turn / DEPTH_SHARE, walk_bytes + beam_bytes + ledger_bytes);
            match deep.run(states.any(), budget) {
                Ok(Some(found)) => break Ok(found),
                Ok(None) => {}
                Err(Stop::Exhausted(Exhausted::Memory(_))) if walk.is_some() => {
                    (deep_search, deep_is_over) = (None, true);
                }
                Err(stop) => break Err(stop),
            }
        }
        turn = turn.saturating_mul(2);
    };
    (budget.pause_at, budget.waiting_bytes) = (u64::MAX, 0);
    answer.map_err(|stop| match stop {
        Stop::Exhausted(exhausted) => Failure::Exhausted { exhausted, returned },
        Stop::WrongHint => Failure::WrongHint,
        Stop::Full => unreachable!("sets grow when they are full"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::{Rng, Shape, generate};
    use crate::history::Outcome;
    use crate::models::register::{Register, RegisterRet};
    use crate::read::AnyHistory;

    const HISTORIES: u64 = 600;

    /// Registers with few values, so that the fast paths would have nothing to say; some of them not linearizable.
    fn sample(seed: u64) -> Vec<OperationOf<Register>> {
        let mut rng = Rng(seed);
        let shape = Shape {
            operations: 5 + rng.below(60) as usize,
            clients: 1 + rng.below(6),
            keys: 0,
            values: 1 + rng.below(4),
            cas: [0, 25][rng.below(2) as usize],
            unknown_permille: [0, 150][rng.below(2) as usize],
            ..Shape::default()
        };
        let AnyHistory::Register(_, history) = generate(&shape, seed) else { unreachable!("keys: 0") };
        let mut operations = history.operations;
        for _ in 0..rng.below(12) {
            let (one, other) = (rng.below(shape.operations as u64), rng.below(shape.operations as u64));
            let read = operations[other as usize].ret().cloned();
            if let (
                Some(read @ RegisterRet::Value(_)),
                Outcome::Ok { ret: ret @ RegisterRet::Value(_), .. },
            ) = (read, &mut operations[one as usize].outcome)
            {
                *ret = read;
            }
        }
        operations
    }

    /// What was found, in a form that can be compared. Any order is as good as another.
    fn told(found: &Found) -> Option<(u32, usize)> {
        match found {
            Found::Order(_) => None,
            Found::DeadEnd { place, event, .. } => Some((*place, *event)),
        }
    }

    fn endless() -> Budget {
        Budget::new(u64::MAX, usize::MAX, None)
    }

    #[test]
    fn both_searches_find_the_same() {
        let (mut illegal, mut states_told) = (0, 0);
        for seed in 0..HISTORIES {
            let operations = sample(seed);
            let model = Register::with_cas();
            let part = Part::<Register>::whole(&operations);
            let mut states = StatesOf::new(model.clone(), Hints::Trusted);
            let script = Script::new(part, &mut states).ok().unwrap();
            let found = deep(script).run(states.any(), &mut endless()).ok().flatten().unwrap();
            let wide = Walk::new(part, StatesOf::new(model.clone(), Hints::Trusted)).run(&mut endless());
            let wide = wide.ok().flatten().unwrap();
            assert_eq!(told(&found), told(&wide), "seed {seed}: {operations:#?}");
            match (found, wide) {
                (Found::Order(order), _) => {
                    let blind = |operation: &OperationOf<Register>| {
                        model.class(&operation.op, operation.ret()) == crate::model::Class::BlindWrite
                    };
                    let order = crate::engine::witness::complete(part, order, blind).unwrap();
                    assert!(crate::engine::witness::replay(&model, part, &order).is_ok(), "seed {seed}");
                }
                (Found::DeadEnd { orders, .. }, Found::DeadEnd { orders: wide, .. }) => {
                    illegal += 1;
                    states_told += usize::from(orders.len() == wide.len());
                }
                _ => unreachable!("they are equal"),
            }
        }
        assert!(illegal > 60 && illegal < HISTORIES - 60, "{illegal}");
        assert!(states_told * 10 > illegal as usize * 9, "{states_told} of {illegal}");
    }

    /// An answer that no state allows has no order either.
    #[test]
    fn what_no_state_allows_is_a_violation() {
        // Values that nothing has written, and the one at first, which nothing writes again.
        let mut found = [0; 2];
        for seed in 0..HISTORIES {
            let mut operations = sample(seed);
            let is_written = seed % 3 > 0;
            // The answer becomes a value that some operation writes at some time.
            for operation in operations.iter_mut().rev().take(2) {
                if let Outcome::Ok { ret: ret @ RegisterRet::Value(_), .. } = &mut operation.outcome {
                    *ret = RegisterRet::Value(is_written.then(|| (seed % 5).to_string().as_str().into()));
                }
            }
            let (model, part) = (Register::with_cas(), Part::<Register>::whole(&operations));
            let Some((place, event)) = impossible_return(&model, part) else { continue };
            found[usize::from(is_written)] += 1;
            assert_eq!(operations[place as usize].returned().map(|returned| returned.event), Some(event));
            let whole = Walk::new(part, StatesOf::new(model.clone(), Hints::Trusted)).run(&mut endless());
            let whole = whole.ok().flatten().unwrap();
            assert!(matches!(whole, Found::DeadEnd { .. }), "seed {seed}: {operations:#?}");
        }
        assert!(found.iter().all(|count| *count > 30), "{found:?}");
    }

    /// With turns of one step each, the answer is the same as without turns.
    #[test]
    fn a_search_can_be_interrupted_anywhere() {
        for seed in 0..HISTORIES / 4 {
            let operations = sample(seed);
            let part = Part::<Register>::whole(&operations);
            let model = Register::with_cas();
            let mut walk = Walk::new(part, StatesOf::new(model.clone(), Hints::Trusted));
            walk.alone = false;
            let mut states = StatesOf::new(model.clone(), Hints::Trusted);
            let mut depth = deep(Script::new(part, &mut states).ok().unwrap());
            let (mut one, mut other) = (endless(), endless());
            let (mut wide, mut deep, mut turns) = (None, None, 0);
            while wide.is_none() || deep.is_none() {
                (one.pause_at, other.pause_at) = (one.steps + 1, other.steps + 1);
                wide = wide.or_else(|| walk.run(&mut one).ok().unwrap());
                deep = deep.or_else(|| depth.run(states.any(), &mut other).ok().unwrap());
                turns += 1;
            }
            assert!(turns > 3, "seed {seed}");
            let whole = Walk::new(part, StatesOf::new(model.clone(), Hints::Trusted)).run(&mut endless());
            let whole = whole.ok().flatten().unwrap();
            for found in [wide.unwrap(), deep.unwrap()] {
                assert_eq!(told(&found), told(&whole), "seed {seed}");
            }
        }
    }
}
