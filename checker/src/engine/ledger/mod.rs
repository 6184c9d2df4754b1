//! A heuristic search over account balances, for banks and for counters that can decrease.
//!
//! In these models a read may only be explained by a combination of several pending operations, which a
//! search that places one operation at a time rarely finds. This search knows its target
//! ([`Model::entry`](crate::Model::entry)): for each pending read, it looks for a set of changes that
//! produces the observed balances ([`sets`]).
//!
//! It keeps only a few of the most likely orders ([`order`]), assuming that an operation takes effect at a
//! random point between its invocation and return, and that few timed-out operations take effect at all. At a
//! dead end, it backtracks a little and retries with more orders and larger sets.
//!
//! Operations are placed only when an unplaced operation returns, which preserves real-time order. The caller
//! verifies any resulting order by replay. A failure proves nothing, but bounds on the balances detect many
//! violations before the search starts ([`bounds`]).

mod book;
mod bounds;
mod order;
mod sets;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use crate::engine::budget::{Budget, Exhausted};
use crate::engine::ledger::book::{Act, Book, Event, KindId};
use crate::engine::ledger::order::{Order, Scene};
use crate::engine::ledger::sets::{Set, Sets};
use crate::engine::part::Part;
use crate::engine::trail::Trail;
use crate::model::Model;

/// Orders that are kept. Each failure at the same spot multiplies them.
const WIDTH_MIN: usize = 4;
const WIDER_BITS: u32 = 2;
const EFFORT_MAX: u32 = 5;

/// Ways that are followed from one order to a return, which double with each failure, and how many sets of changes one
/// way may have. To a sum lead fewer ways that differ than to what several accounts hold.
const WAYS_MAX: usize = 4;
const WAYS_OF_SUM_MAX: usize = 2;
const SETS_MAX: usize = 8;

/// So many more changes in a set cost as much as placing one.
const CHANGES_PER_STEP: usize = 4;

/// How many events the search goes back, and how many beyond the spot it stays wide; both double with each failure there.
const BACK_EVENTS: u32 = 24;
const BEYOND_EVENTS: u32 = 8;

/// Reads that return so soon are looked at with care where the search has failed; this doubles, too.
const SOON_EVENTS: u32 = 6;

/// Where the search has failed so often, it looks for larger sets even if there are small ones: these may use up changes
/// of unknown outcome for what several that returned have done.
const THOROUGH_EFFORT: u32 = 3;

/// A failure more than this many events beyond the farthest one counts as a new spot.
const SPOT_EVENTS: u32 = 40;

/// A mark is left every so many returns; the last ones are kept.
const MARK_RETURNS: usize = 16;
const MARKS_MAX: usize = 64;

pub(crate) struct Ledger {
    book: Book,
    trail: Trail,
    orders: Vec<Order>,
    /// The number of the next event.
    next: u32,
    returned: usize,
    marks: VecDeque<(u32, Vec<Order>)>,
    /// The farthest event at which the search has failed, how often it has failed there, and up to which event it is
    /// wide for that.
    farthest: u32,
    effort: u32,
    wide_until: u32,
    /// The search is as wide everywhere as if it had failed there this many times.
    care: u32,
    sets: Sets,
}

impl Ledger {
    /// `None` if the content of the partition is anything else than accounts.
    pub(crate) fn new<M: Model>(model: &M, part: Part<'_, '_, M>) -> Option<Ledger> {
        Book::new(model, part).map(Ledger::of)
    }

    fn of(book: Book) -> Ledger {
        let orders = vec![Order::new(&book)];
        Ledger {
            book,
            trail: Trail::new(true),
            orders,
            next: 0,
            returned: 0,
            marks: VecDeque::new(),
            farthest: 0,
            effort: 0,
            wide_until: 0,
            care: 0,
            sets: Sets::default(),
        }
    }

    /// Returns the same search, but as wide everywhere as it would be at a spot where it has failed `care` times.
    pub(crate) fn with_care(self, care: u32) -> Ledger {
        Ledger { care, ..self }
    }

    /// A return that has no place in any order, by place and event, if the bounds of the accounts tell one.
    pub(crate) fn impossible_return(&self, budget: &mut Budget) -> Result<Option<(u32, usize)>, Exhausted> {
        Ok(bounds::impossible_read(&self.book, budget)?.map(|item| (item.place, item.event)))
    }

    /// Resumes the search. Returns the order once found, `Some(None)` on giving up, or `None` to yield to
    /// another search.
    pub(crate) fn run(&mut self, budget: &mut Budget) -> Result<Option<Option<Vec<u32>>>, Exhausted> {
        while let Some(event) = self.book.events.get(self.next as usize).copied() {
            match event {
                Event::Offered(_) => {}
                Event::Invoked(item) => {
                    let mut scene = Scene { book: &self.book, trail: &mut self.trail, now: self.next };
                    self.orders.iter_mut().for_each(|order| order.invoke(item, &mut scene));
                }
                Event::Returned(item) => {
                    if budget.is_others_turn() {
                        return Ok(None);
                    }
                    if !self.finish(item, budget)? {
                        if !self.go_back() {
                            return Ok(Some(None));
                        }
                        continue;
                    }
                }
            }
            self.next += 1;
        }
        Ok(Some(self.orders.first().map(|order| self.trail.order(order.trail))))
    }

    /// How often the search has failed here, or takes that for granted.
    fn effort_now(&self) -> u32 {
        let failed = if self.next <= self.wide_until { self.effort } else { 0 };
        self.care + failed
    }

    /// About how much memory it takes.
    pub(crate) fn bytes(&self) -> usize {
        let marked: usize = self.marks.iter().map(|(_, orders)| orders.len()).sum();
        let one = self.orders.first().map_or(0, Order::bytes);
        self.book.bytes() + self.trail.bytes() + self.sets.bytes() + (marked + self.orders.len()) * one
    }

    fn mark(&mut self) {
        if self.returned.is_multiple_of(MARK_RETURNS)
            && self.marks.back().is_none_or(|(last, _)| *last < self.next)
        {
            self.marks.push_back((self.next, self.orders.clone()));
            if self.marks.len() > MARKS_MAX {
                self.marks.pop_front();
            }
        }
        self.returned += 1;
        if self.trail.wants_pruning() {
            let marked = self.marks.iter_mut().flat_map(|(_, orders)| orders);
            let mut lasts: Vec<_> = marked.chain(&mut self.orders).map(|order| &mut order.trail).collect();
            self.trail.prune(&mut lasts);
        }
    }

    /// Goes back to a mark, to pass the last event with more orders. Says `false` if that has been tried enough.
    fn go_back(&mut self) -> bool {
        let is_new = self.next > self.farthest + SPOT_EVENTS;
        self.effort = if is_new { 1 } else { self.effort + 1 };
        self.farthest = self.farthest.max(self.next);
        if self.effort > EFFORT_MAX {
            return false;
        }
        let back = self.next.saturating_sub(BACK_EVENTS << self.effort);
        while self.marks.len() > 1 && self.marks.back().is_some_and(|(event, _)| *event > back) {
            self.marks.pop_back();
        }
        self.wide_until = self.farthest + (BEYOND_EVENTS << self.effort);
        let Some((event, orders)) = self.marks.back() else { return false };
        (self.next, self.orders) = (*event, orders.clone());
        true
    }

    /// An item returns. Says `false` if no order that is followed has a place for it.
    fn finish(&mut self, item: u32, budget: &mut Budget) -> Result<bool, Exhausted> {
        self.mark();
        let effort = self.effort_now();
        let (width, bytes) = (WIDTH_MIN << (WIDER_BITS * effort), self.bytes());
        let scene = &mut Scene { book: &self.book, trail: &mut self.trail, now: self.next };
        let mut explaining = Explaining { scene, sets: &mut self.sets, effort, returning: item, bytes };
        let mut found = Vec::new();
        for order in std::mem::take(&mut self.orders) {
            if order.has_place(item) {
                found.push((order.rank(explaining.scene), order));
            } else {
                explaining.explain(order, &mut found, budget)?;
            }
        }
        found.sort_by_key(|(rank, _)| *rank);
        for (_, order) in found {
            if self.orders.len() < width && !self.orders.iter().any(|other| other.is_same(&order)) {
                self.orders.push(order);
            }
        }
        Ok(!self.orders.is_empty())
    }
}

/// An order and how unlikely it is.
type Ranked = (u32, Order);

/// What finds a place for an item that returns.
struct Explaining<'s, 'b> {
    scene: &'s mut Scene<'b>,
    sets: &'s mut Sets,
    effort: u32,
    returning: u32,
    bytes: usize,
}

impl Explaining<'_, '_> {
    /// Finds a few ways to give the item a place.
    fn explain(
        &mut self,
        start: Order,
        found: &mut Vec<Ranked>,
        budget: &mut Budget,
    ) -> Result<(), Exhausted> {
        let is_sum = self.scene.book.opening.len() == 1;
        let ways_first = if is_sum { WAYS_OF_SUM_MAX } else { WAYS_MAX };
        let ways_max = ways_first << self.effort;
        let enough = found.len() + ways_max;
        let mut ways = vec![(0, start)];
        for _ in 0..SETS_MAX {
            ways.sort_by_key(|(rank, _)| *rank);
            ways.truncate(ways_max);
            let mut longer = Vec::new();
            for (_, order) in ways {
                let sets = self.candidates(&order);
                let changes: usize = sets.iter().map(|set| 1 + set.len() / CHANGES_PER_STEP).sum();
                budget.spend(1 + changes as u64 + self.sets.take_steps(), self.bytes)?;
                let mut placed: Vec<Ranked> = Vec::with_capacity(sets.len());
                for set in &sets {
                    if let Some(next) = order.place(set, self.scene) {
                        placed.push((next.rank(self.scene), next));
                    }
                }
                placed.sort_by_key(|(rank, _)| *rank);
                for next in placed.into_iter().take(2 * ways_max) {
                    let ways = if next.1.has_place(self.returning) { &mut *found } else { &mut longer };
                    ways.push(next);
                }
            }
            if found.len() >= enough || longer.is_empty() {
                break;
            }
            ways = longer;
        }
        Ok(())
    }

    /// The changes that may be placed together next: the one that returns, or some that lead to an open read.
    fn candidates(&mut self, order: &Order) -> Vec<Set> {
        let book = self.scene.book;
        let own = book.item(self.returning).act;
        let mut found = Vec::new();
        if let Act::Change(kind) = own {
            if order.covers(kind, book) {
                found.push(vec![kind]);
            } else {
                self.cover(order, kind, &mut found);
            }
        }
        let mut seen: Vec<i64> = Vec::new();
        for number in &order.waiting {
            let item = book.item(*number);
            let soon = self.scene.now + (SOON_EVENTS << self.effort);
            let is_wanted = *number == self.returning || self.effort > 0 && item.returned < soon;
            match item.act {
                Act::Shows { key, .. } if seen.contains(&key) => {}
                Act::Shows { key, at } => {
                    seen.push(key);
                    let before = found.len();
                    let is_wanted = is_wanted || matches!(own, Act::Shows { key: shown, .. } if shown == key);
                    self.sets.small(order, key, is_wanted, self.scene, &mut found);
                    if is_wanted && (found.len() == before || self.effort >= THOROUGH_EFFORT) {
                        found.extend(self.sets.large(order, book.shown_at(at), self.effort, self.scene));
                    }
                }
                Act::Lacks { account, amount } if is_wanted => self.empty(order, account, amount, &mut found),
                Act::Lacks { .. } | Act::Change(_) => {}
            }
        }
        found
    }

    /// Kinds that are available.
    fn available(&mut self, order: &Order, is_wanted: impl Fn(&book::Kind) -> bool) -> Vec<KindId> {
        let scene = &*self.scene;
        self.sets.walked(scene.book.kinds.len());
        let kinds =
            (0..).zip(&scene.book.kinds).filter(|(_, kind)| is_wanted(kind)).map(|(number, _)| number);
        kinds.filter(|kind| order.available(*kind, scene) > 0).collect()
    }

    /// Brings in what a change needs: with one other change if that is enough.
    fn cover(&mut self, order: &Order, kind: KindId, found: &mut Vec<Set>) {
        let book = self.scene.book;
        let needed = book.kind_at(kind);
        let Some(from) = needed.from else { return };
        let missing = needed.amount - order.held[from as usize];
        let enough = self.available(order, |other| other.to == Some(from) && other.amount >= missing);
        if enough.is_empty() {
            found.extend(
                self.available(order, |other| other.to == Some(from)).into_iter().map(|other| vec![other]),
            );
        } else {
            found.extend(enough.into_iter().map(|other| vec![other, kind]));
        }
    }

    /// Takes away so much that an account has less than an amount: with one change if that is enough.
    fn empty(&mut self, order: &Order, account: u32, amount: i64, found: &mut Vec<Set>) {
        let too_much = order.held[account as usize] - amount;
        let enough = self.available(order, |kind| kind.from == Some(account) && kind.amount > too_much);
        let taken =
            if enough.is_empty() { self.available(order, |kind| kind.from == Some(account)) } else { enough };
        found.extend(taken.into_iter().map(|kind| vec![kind]));
    }
}
