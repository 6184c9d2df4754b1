//! Checks lists to which the same element may be appended many times.
//!
//! The longest list that was read gives the order of the elements, and the length of any other read gives its
//! position in that order. It remains to match each element with one of several equal appends, which needs no
//! search. Operations are placed only when an unplaced operation returns, and equal appends are used in order
//! of return, with unknown outcomes last. Any other order can be converted to this one by swapping equal
//! appends that are both pending. After every event the list is therefore as short as possible, and the
//! remaining appends return as late as possible, so if this order fails, every order does.
//!
//! Lists of unique elements are left to [`fast`](crate::engine::fast), which explains contradictions in more
//! detail.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use rustc_hash::FxHashMap;

use super::found::{Failure, Found};
use crate::engine::OperationOf;
use crate::engine::budget::{Budget, Exhausted};
use crate::engine::first::first_dead_end;
use crate::engine::part::Part;
use crate::engine::window::NEVER;
use crate::model::{Class, Content, Model, Reveal};
use crate::value::Value;

/// About what an operation costs.
const BYTES_PER_OPERATION: usize = 96;

#[derive(Clone, Copy)]
enum Does<'v> {
    Appends(&'v [u8]),
    Reads(&'v [Value]),
}

struct Entry<'v> {
    place: u32,
    does: Does<'v>,
    invoked: usize,
    returned: usize,
}

/// What was known of a partition at some event.
struct Lists<'v> {
    entries: Vec<Entry<'v>>,
    first: &'v [Value],
    longest: &'v [Value],
}

/// Searches a partition whose content is a list, to which elements are only appended. `None` if it is anything else.
pub(crate) fn search<'v, M: Model>(
    model: &'v M,
    part: Part<'_, 'v, M>,
    budget: &mut Budget,
) -> Option<Result<Found, Failure>> {
    Lists::new(model, part, NEVER)?;
    let wanted = budget.wanted;
    let mut order_until = |limit: usize| -> Result<Option<Vec<u32>>, Exhausted> {
        budget.spend(part.len() as u64, part.len() * BYTES_PER_OPERATION)?;
        Ok(Lists::new(model, part, limit).and_then(|lists| lists.order()))
    };
    let found = order_until(NEVER).map(|order| match order {
        Some(order) => Found::Order(order),
        None => first_dead_end(part, wanted, order_until),
    });
    Some(found.map_err(|exhausted| Failure::Exhausted { exhausted, returned: 0 }))
}

impl<'v> Lists<'v> {
    /// What was known when event `limit` was about to happen.
    fn new<M: Model>(model: &'v M, part: Part<'_, 'v, M>, limit: usize) -> Option<Lists<'v>> {
        let Some(Content::List(first)) = model.initial() else { return None };
        let mut lists = Lists { entries: Vec::new(), first, longest: first };
        for (place, operation) in (0..).zip(part.invoked_before(limit).iter()) {
            let operation: &'v OperationOf<M> = operation;
            let returned = operation.returned().map(|at| at.event).filter(|event| *event < limit);
            let ret = operation.ret().filter(|_| returned.is_some());
            let does = match model.reveal(&operation.op, ret) {
                Reveal::Appends(element) => Does::Appends(element),
                Reveal::Reads(Content::List(list)) => {
                    lists.longest = if list.len() > lists.longest.len() { list } else { lists.longest };
                    Does::Reads(list)
                }
                _ if ret.is_none() && model.class(&operation.op, None) == Class::ReadOnly => continue,
                _ => return None,
            };
            let (invoked, returned) = (operation.invoked.event, returned.unwrap_or(NEVER));
            lists.entries.push(Entry { place, does, invoked, returned });
        }
        Some(lists)
    }

    /// An order that explains everything, by place.
    fn order(&self) -> Option<Vec<u32>> {
        let is_part = |entry: &Entry<'v>| match entry.does {
            Does::Appends(_) => true,
            Does::Reads(list) => list.len() >= self.first.len() && self.longest.starts_with(list),
        };
        if !self.longest.starts_with(self.first) || !self.entries.iter().all(is_part) {
            return None;
        }
        let mut events: Vec<(usize, usize)> = Vec::with_capacity(2 * self.entries.len());
        for (number, entry) in self.entries.iter().enumerate() {
            events.extend([(entry.invoked, number), (entry.returned, number)]);
        }
        events.sort_unstable();
        let mut growing = Growing {
            lists: self,
            length: self.first.len(),
            returning: FxHashMap::default(),
            unknown: FxHashMap::default(),
            reads: BinaryHeap::new(),
            is_placed: vec![false; self.entries.len()],
            order: Vec::with_capacity(self.entries.len()),
        };
        let mut is_possible = |(event, number): (usize, usize)| match event {
            NEVER => true,
            event if event == self.entries[number].invoked => growing.invoke(number),
            _ => growing.finish(number),
        };
        events.into_iter().all(&mut is_possible).then_some(growing.order)
    }
}

/// Operations that are open, by number, the first to return first.
type Returning = BinaryHeap<Reverse<(usize, usize)>>;

/// The list as far as it must have grown by some event. Operations by number.
struct Growing<'l, 'v> {
    lists: &'l Lists<'v>,
    length: usize,
    /// The open appends of each element, by their returns.
    returning: FxHashMap<&'v [u8], Returning>,
    /// Those of unknown outcome, in the order of their invocations.
    unknown: FxHashMap<&'v [u8], VecDeque<usize>>,
    /// The open reads that show more, by the length of what they show.
    reads: BinaryHeap<Reverse<(usize, usize)>>,
    is_placed: Vec<bool>,
    order: Vec<u32>,
}

impl Growing<'_, '_> {
    fn place(&mut self, number: usize) {
        self.is_placed[number] = true;
        self.order.push(self.lists.entries[number].place);
    }

    /// An operation is invoked. Says whether that is possible.
    fn invoke(&mut self, number: usize) -> bool {
        let Entry { does, returned, .. } = self.lists.entries[number];
        match does {
            Does::Appends(element) if returned == NEVER => {
                self.unknown.entry(element).or_default().push_back(number);
            }
            Does::Appends(element) => {
                self.returning.entry(element).or_default().push(Reverse((returned, number)));
            }
            Does::Reads(list) if list.len() < self.length => return false,
            Does::Reads(list) if list.len() == self.length => self.place(number),
            Does::Reads(list) => self.reads.push(Reverse((list.len(), number))),
        }
        true
    }

    /// An operation returns, so it must have a place. Says whether that is possible.
    fn finish(&mut self, number: usize) -> bool {
        while !self.is_placed[number] {
            let Some(next) = self.lists.longest.get(self.length) else {
                // It is behind all that is ever read.
                self.length = self.lists.longest.len() + 1;
                self.place(number);
                return true;
            };
            let returning = self.returning.get_mut(next.as_bytes()).and_then(BinaryHeap::pop);
            let append = match returning {
                Some(Reverse((_, append))) => Some(append),
                None => self.unknown.get_mut(next.as_bytes()).and_then(VecDeque::pop_front),
            };
            let Some(append) = append else { return false };
            self.place(append);
            self.length += 1;
            while let Some(Reverse((_, read))) =
                self.reads.peek().copied().filter(|next| next.0.0 == self.length)
            {
                self.reads.pop();
                self.place(read);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Engine, Options, check_by};
    use crate::engine::{known_after, witness};
    use crate::generate::{Rng, Shape, generate_model};
    use crate::history::Outcome;
    use crate::models::ModelKind;
    use crate::models::list::ListAppend;
    use crate::read::AnyHistory;
    use crate::report::Verdict;

    const HISTORIES: u64 = 2_000;

    /// One list of few different elements, with many timeouts; perhaps one read shows something else.
    fn sample(seed: u64) -> Vec<OperationOf<ListAppend>> {
        let mut rng = Rng(seed);
        let shape = Shape {
            operations: 3 + rng.below(14) as usize,
            clients: 1 + rng.below(5),
            keys: 1,
            values: 1 + rng.below(3),
            reads: 40,
            unknown_permille: [0, 200, 400][rng.below(3) as usize],
            ..Shape::default()
        };
        let AnyHistory::List(_, history) = generate_model(ModelKind::ListAppend, &shape, seed) else {
            unreachable!("lists were asked for")
        };
        let mut operations = history.operations;
        let chosen = rng.below(shape.operations as u64) as usize;
        if let Outcome::Ok { ret: Some(list), .. } = &mut operations[chosen].outcome {
            match rng.below(4) {
                0 => drop(list.pop()),
                1 => list.push(Value::from("0")),
                2 => list.reverse(),
                _ => {}
            }
        }
        operations
    }

    /// The frontier search tries everything.
    fn is_possible(operations: &[OperationOf<ListAppend>]) -> bool {
        let history = crate::history::History {
            operations: operations.to_vec(),
            failed: Vec::new(),
            notes: Vec::new(),
        };
        let options = Options { confirm: false, ..Options::default() };
        check_by(Engine::Breadth, &ListAppend::new(), &history, &options).verdict == Verdict::Linearizable
    }

    #[test]
    fn lists_with_equal_elements_need_no_search() {
        let mut seen = [0; 2];
        for seed in 0..HISTORIES {
            let operations = sample(seed);
            let (model, part) = (ListAppend::new(), Part::<ListAppend>::whole(&operations));
            let mut budget = Budget::new(u64::MAX, usize::MAX, None);
            let found = search(&model, part, &mut budget).and_then(Result::ok);
            let expected = is_possible(&operations);
            seen[usize::from(expected)] += 1;
            match found {
                Some(Found::Order(order)) => {
                    assert!(
                        expected && witness::replay(&model, part, &order).is_ok(),
                        "seed {seed}: {operations:#?}"
                    );
                }
                Some(Found::DeadEnd { event, is_first: true, .. }) => {
                    let known = |event: usize| known_after(operations.iter().cloned(), event);
                    assert!(!expected && !is_possible(&known(event)), "seed {seed}: {operations:#?}");
                    assert!(is_possible(&known(event - 1)), "seed {seed}, event {event}: {operations:#?}");
                }
                _ => panic!("seed {seed}: nothing was found"),
            }
        }
        assert!(seen.iter().all(|count| *count > 100), "{seen:?}");
    }
}
