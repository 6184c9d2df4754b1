//! Checks FIFO queues with unique elements in near-linear time, except for some histories with many timeouts.
//!
//! Elements are dequeued in the order in which they were enqueued, so it is enough to determine that order
//! ([`Queue::ranked`]). Each enqueue is then placed as late as possible and each dequeue as early as
//! possible, which keeps the queue empty for as long as possible for dequeues that found nothing. The caller
//! verifies the order by replay.
//!
//! Violations are detected by comparing a few event times ([`Queue::is_impossible`]). If all outcomes are
//! known, either an order or a violation is always found. Otherwise the result may be inconclusive, and other
//! searches take over.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rustc_hash::FxHashMap;

use super::found::{Failure, Found};
use crate::engine::OperationOf;
use crate::engine::budget::Budget;
use crate::engine::part::Part;
use crate::engine::window::NEVER;
use crate::model::{Model, Passage};
use crate::sorted;

/// An operation: its place, and the events of its invocation and its return, which may be [`NEVER`].
#[derive(Clone, Copy)]
struct Asked {
    place: u32,
    invoked: usize,
    returned: usize,
}

/// An element: what brought it and, if that is known, what took it.
#[derive(Clone, Copy)]
struct Element {
    came: Asked,
    left: Option<Asked>,
}

impl Element {
    fn left_from(&self) -> usize {
        self.left.map_or(NEVER, |left| left.invoked)
    }

    fn left_by(&self) -> usize {
        self.left.map_or(NEVER, |left| left.returned)
    }
}

/// When an operation takes effect, as a sort key: an event; whether it is after that event and not before; the rank of the
/// element; and last the kind: enqueue, then dequeue, then a dequeue that finds nothing.
type Moment = (usize, bool, usize, u8);

#[derive(Default)]
struct Queue {
    /// In the order in which they were to come.
    elements: Vec<Element>,
    /// The dequeues that found nothing.
    idle: Vec<Asked>,
    /// The dequeues of unknown outcome, in the order of their invocations.
    unseen: Vec<Asked>,
    /// Whether something left twice, or before anything could have brought it.
    is_strange: bool,
}

/// Decides a partition that is a queue of different elements. `None` if it is no such queue, or if no verdict is found.
pub(crate) fn search<M: Model>(
    model: &M,
    part: Part<'_, '_, M>,
    budget: &mut Budget,
) -> Option<Result<Found, Failure>> {
    let queue = Queue::new(model, part)?;
    if let Err(exhausted) = budget.spend(part.len() as u64, part.len() * size_of::<[Element; 2]>()) {
        return Some(Err(Failure::Exhausted { exhausted, returned: 0 }));
    }
    if queue.is_impossible() {
        // The partition is impossible with all answers, so the last return is reported. The caller finds the first such return.
        let returned =
            |(place, operation): (u32, &OperationOf<M>)| Some((operation.returned()?.event, place));
        let (event, place) = (0..).zip(part.iter()).filter_map(returned).max()?;
        return Some(Ok(Found::DeadEnd { place, event, orders: Vec::new(), more: true, is_first: false }));
    }
    queue.order().map(|order| Ok(Found::Order(order)))
}

impl Queue {
    /// `None` if it is no queue, or if two elements are equal.
    fn new<M: Model>(model: &M, part: Part<'_, '_, M>) -> Option<Queue> {
        let mut queue = Queue::default();
        let mut numbers: FxHashMap<&[u8], usize> = FxHashMap::default();
        let mut taken: Vec<(&[u8], Asked)> = Vec::new();
        for (place, operation) in (0..).zip(part.iter()) {
            let operation: &OperationOf<M> = operation;
            let returned = operation.returned().map_or(NEVER, |returned| returned.event);
            let asked = Asked { place, invoked: operation.invoked.event, returned };
            match model.passage(&operation.op, operation.ret())? {
                Passage::Comes(element) => {
                    if numbers.insert(element, queue.elements.len()).is_some() {
                        return None;
                    }
                    queue.elements.push(Element { came: asked, left: None });
                }
                Passage::Leaves(element) => taken.push((element, asked)),
                Passage::MayLeave => queue.unseen.push(asked),
                Passage::Idle => queue.idle.push(asked),
            }
        }
        for (element, asked) in taken {
            match numbers.get(element).map(|number| &mut queue.elements[*number]) {
                Some(element) if element.left.is_none() && element.came.invoked < asked.returned => {
                    element.left = Some(asked);
                }
                _ => queue.is_strange = true,
            }
        }
        Some(queue)
    }

    /// Whether a few instants leave no order, whatever the operations of unknown outcome did:
    /// - an element whose enqueue returned before that of another was invoked leaves first; likewise before a dequeue that
    ///   was invoked later and found nothing. So its own dequeue was invoked before that later dequeue returned; and each such
    ///   element that no answer shows leaving needs a dequeue of unknown outcome of its own;
    /// - at no instant of a dequeue that found nothing was there certainly an element.
    fn is_impossible(&self) -> bool {
        let mut certain: Vec<&Element> =
            self.elements.iter().filter(|element| element.came.returned != NEVER).collect();
        sorted::by_rank(&mut certain, |element| [element.came.returned, 0]);
        let (mut last_left, mut unseen) = (0, 0);
        let mut so_far: Vec<(usize, usize)> = Vec::with_capacity(certain.len());
        for element in &certain {
            match element.left {
                Some(left) => last_left = last_left.max(left.invoked),
                None => unseen += 1,
            }
            so_far.push((last_left, unseen));
        }
        let is_late = |asked: usize, left_by: usize| {
            let before = certain.partition_point(|element| element.came.returned < asked);
            let (last_left, unseen) = before.checked_sub(1).map_or((0, 0), |last| so_far[last]);
            last_left > left_by || unseen > self.unseen.partition_point(|taker| taker.invoked < left_by)
        };
        let passes =
            |element: &Element| element.left.is_some_and(|left| is_late(element.came.invoked, left.returned));
        if self.is_strange
            || self.elements.iter().any(passes)
            || self.idle.iter().any(|idle| is_late(idle.invoked, idle.returned))
        {
            return true;
        }
        // From when to when there was certainly something.
        let first_unseen = self.unseen.first().map_or(NEVER, |taker| taker.invoked);
        let mut filled: Vec<(usize, usize)> = Vec::new();
        for element in &certain {
            let (from, until) =
                (element.came.returned, element.left.map_or(first_unseen, |left| left.invoked));
            match filled.last_mut() {
                Some((_, end)) if from < *end => *end = until.max(*end),
                _ if from < until => filled.push((from, until)),
                _ => {}
            }
        }
        self.idle.iter().any(|idle| {
            let before = filled.partition_point(|(from, _)| *from < idle.invoked);
            before.checked_sub(1).is_some_and(|last| filled[last].1 > idle.returned)
        })
    }

    /// An order of all operations that returned, if the elements have one.
    fn order(mut self) -> Option<Vec<u32>> {
        self.take_unseen()?;
        let ranked = self.ranked()?;
        // Until when each must have come: until it, or one that comes later, has returned or left.
        let mut last = NEVER;
        let mut come_by = vec![NEVER; ranked.len()];
        for (rank, element) in ranked.iter().enumerate().rev() {
            last = last.min(element.came.returned).min(element.left_by());
            come_by[rank] = last;
        }
        let mut moments: Vec<(Moment, u32)> = Vec::new();
        // From when to when there is something.
        let mut filled: Vec<(Moment, Moment)> = Vec::new();
        let mut asked = 0;
        for (rank, (element, come_by)) in ranked.iter().zip(come_by).enumerate() {
            let came: Moment = (come_by, false, rank, 0);
            moments.push((came, element.came.place));
            let mut left: Moment = (NEVER, true, rank, 1);
            if let Some(taker) = element.left {
                asked = asked.max(taker.invoked);
                left = if asked < come_by { (come_by, false, rank, 1) } else { (asked, true, rank, 1) };
                moments.push((left, taker.place));
            }
            match filled.last_mut() {
                Some((_, end)) if came < *end => *end = left,
                _ => filled.push((came, left)),
            }
        }
        for idle in &self.idle {
            let invoked: Moment = (idle.invoked, true, 0, 0);
            let before = filled.partition_point(|(from, _)| *from < invoked);
            let end = before.checked_sub(1).map(|last| filled[last].1).filter(|end| *end > invoked);
            let moment = end.map_or(invoked, |(event, behind, rank, _)| (event, behind, rank, 2));
            if moment > (idle.returned, true, 0, 0) {
                return None;
            }
            moments.push((moment, idle.place));
        }
        moments.sort_unstable();
        Some(moments.into_iter().map(|(_, place)| place).collect())
    }

    /// Assigns dequeues of unknown outcome to the elements that must have left although no answer shows it: a later element
    /// left, or a later dequeue found nothing. Returns `None` if there are too few such dequeues.
    fn take_unseen(&mut self) -> Option<()> {
        let seen = self.elements.iter().filter(|element| element.left.is_some());
        let asked = seen.map(|element| element.came.invoked).chain(self.idle.iter().map(|idle| idle.invoked));
        let last = asked.max().unwrap_or(0);
        let is_missing = |element: &&mut Element| element.left.is_none() && element.came.returned < last;
        let mut missing: Vec<&mut Element> = self.elements.iter_mut().filter(is_missing).collect();
        if missing.len() > self.unseen.len() {
            return None;
        }
        sorted::by_rank(&mut missing, |element| [element.came.returned, 0]);
        for (element, taker) in missing.into_iter().zip(&self.unseen) {
            element.left = Some(*taker);
        }
        Some(())
    }

    /// The elements in the order in which they come: first those that leave, then those that stay. `None` if there is none.
    ///
    /// One has to be behind another if it was to come only after the other had come or left, or was to leave only after the
    /// other had left. So the next one is any that has to be behind none of those that are not ranked yet.
    fn ranked(&self) -> Option<Vec<Element>> {
        let leaving: Vec<Element> =
            self.elements.iter().copied().filter(|element| element.left.is_some()).collect();
        let sorted_by = |end: fn(&Element) -> usize| {
            let mut numbers: Vec<usize> = (0..leaving.len()).collect();
            sorted::by_rank(&mut numbers, |number| [end(&leaving[*number]), 0]);
            numbers.into_iter().peekable()
        };
        let (mut coming, mut going) =
            (sorted_by(|element| element.came.returned), sorted_by(Element::left_by));
        let mut is_ranked = vec![false; leaving.len()];
        let mut open = BinaryHeap::new();
        let mut next = 0;
        let mut ranked = Vec::with_capacity(self.elements.len());
        while ranked.len() < leaving.len() {
            while coming.next_if(|number| is_ranked[*number]).is_some() {}
            while going.next_if(|number| is_ranked[*number]).is_some() {}
            let come_by = leaving[*coming.peek()?].came.returned;
            let left_by = leaving[*going.peek()?].left_by();
            while next < leaving.len() && leaving[next].came.invoked < come_by.min(left_by) {
                open.push(Reverse((leaving[next].left_from(), next)));
                next += 1;
            }
            let Reverse((left_from, number)) = open.pop()?;
            if left_from > left_by {
                return None;
            }
            is_ranked[number] = true;
            ranked.push(leaving[number]);
        }
        let stays = |element: &&Element| element.left.is_none() && element.came.returned != NEVER;
        ranked.extend(self.elements.iter().filter(stays));
        Some(ranked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Engine, Options, check_by};
    use crate::generate::{Shape, generate_model};
    use crate::models::ModelKind;
    use crate::read::AnyHistory;
    use crate::report::Verdict;

    fn found(history: &AnyHistory) -> Option<Verdict> {
        let AnyHistory::Queue(model, history) = history else { unreachable!("a queue was asked for") };
        let part = Part::<crate::models::queue::Queue>::whole(&history.operations);
        match search(model, part, &mut Budget::new(u64::MAX, usize::MAX, None))?.ok()? {
            Found::Order(order) => {
                assert!(crate::engine::witness::replay(model, part, &order).is_ok(), "{history:#?}");
                Some(Verdict::Linearizable)
            }
            Found::DeadEnd { .. } => Some(Verdict::Violation),
        }
    }

    #[test]
    fn what_is_found_is_what_a_search_finds() {
        let (mut linearizable, mut violations, mut silent) = (0, 0, 0);
        for seed in 0..1_500 {
            let shape = Shape {
                operations: 4 + seed as usize % 9,
                clients: 1 + seed / 7 % 7,
                keys: 1,
                reads: [30, 50, 65][seed as usize % 3],
                unknown_permille: [0, 100, 300][seed as usize / 3 % 3],
                stale: seed % 2 == 0,
                ..Shape::default()
            };
            let history = generate_model(ModelKind::Queue, &shape, seed);
            let AnyHistory::Queue(model, operations) = &history else {
                unreachable!("a queue was asked for")
            };
            let options = Options { confirm: false, ..Options::default() };
            let searched = check_by(Engine::Search, model, operations, &options).verdict;
            let verdict = found(&history);
            assert!(verdict.is_none_or(|verdict| verdict == searched), "seed {seed}: {history:#?}");
            assert!(verdict.is_some() || shape.unknown_permille > 0, "seed {seed}: {history:#?}");
            match verdict {
                Some(Verdict::Linearizable) => linearizable += 1,
                Some(_) => violations += 1,
                None => silent += 1,
            }
        }
        assert!(
            linearizable > 500 && violations > 200 && silent < 30,
            "{linearizable}, {violations}, {silent}"
        );
    }

    #[test]
    fn long_queues_are_decided() {
        for seed in 0..12 {
            let shape = Shape {
                operations: 2_000,
                clients: 5 + 3 * seed,
                keys: 1,
                unknown_permille: 50 * seed,
                ..Shape::default()
            };
            let history = generate_model(ModelKind::Queue, &shape, seed);
            assert_eq!(found(&history), Some(Verdict::Linearizable), "seed {seed}");
            let stale = generate_model(ModelKind::Queue, &Shape { stale: true, ..shape }, seed);
            assert!(found(&stale).is_some(), "seed {seed}");
        }
    }
}
