//! The candidate orders of the ledger search.

use std::sync::Arc;

use crate::engine::ledger::book::{Act, Book, Item, KindId};
use crate::engine::likelihood::{self, BIT};
use crate::engine::trail::{Record, StepId, Trail};

/// What an operation of unknown outcome costs, and a change that no read saw.
const UNKNOWN_COST: u32 = 7 * BIT;
const UNSEEN_COST: u32 = BIT / 2;

/// Where the search is.
pub(super) struct Scene<'s> {
    pub(super) book: &'s Book,
    pub(super) trail: &'s mut Trail,
    /// The instant of the return that is explained.
    pub(super) now: u32,
}

/// An order.
#[derive(Clone)]
pub(super) struct Order {
    /// What the accounts hold behind it, and its key.
    pub(super) held: Box<[i64]>,
    pub(super) key: i64,
    /// The changes that return and have no place.
    pub(super) open: Vec<u32>,
    /// The same for what changes nothing.
    pub(super) waiting: Vec<u32>,
    /// How many operations of unknown outcome have a place, by kind.
    used: Arc<Vec<u32>>,
    cost: u32,
    pub(super) trail: StepId,
}

/// How unlikely it is that an item took effect within `part` of its instants. It is halved: the instants of different
/// items have to do with each other.
fn surprise(part: u32, item: &Item) -> u32 {
    likelihood::surprise(part as usize, (item.returned - item.invoked) as usize) / 2
}

impl Order {
    /// Nothing has a place.
    pub(super) fn new(book: &Book) -> Order {
        Order {
            held: book.opening.clone(),
            key: super::book::key_of(&book.opening),
            open: Vec::new(),
            waiting: Vec::new(),
            used: Arc::new(vec![0; book.kinds.len()]),
            cost: 0,
            trail: StepId::ROOT,
        }
    }

    pub(super) fn has_place(&self, item: u32) -> bool {
        !self.open.contains(&item) && !self.waiting.contains(&item)
    }

    pub(super) fn is_same(&self, other: &Order) -> bool {
        self.key == other.key
            && self.open == other.open
            && self.waiting == other.waiting
            && self.held == other.held
    }

    /// How unlikely it is, with what has no place as yet.
    pub(super) fn rank(&self, scene: &Scene<'_>) -> u32 {
        let item = |number: &u32| scene.book.item(*number);
        let late = |item: &Item| surprise(item.returned.saturating_sub(scene.now), item);
        self.cost + self.open.iter().chain(&self.waiting).map(item).map(late).sum::<u32>()
    }

    pub(super) fn bytes(&self) -> usize {
        let numbers = self.open.len() + self.waiting.len() + self.used.len();
        size_of::<Order>() + self.held.len() * size_of::<i64>() + numbers * size_of::<u32>()
    }

    /// An item is invoked.
    pub(super) fn invoke(&mut self, number: u32, scene: &mut Scene<'_>) {
        if let Act::Change(_) = scene.book.item(number).act {
            self.open.push(number);
        } else {
            self.waiting.push(number);
            self.settle(scene);
        }
    }

    /// How many open changes of this kind return.
    pub(super) fn returning(&self, kind: KindId, book: &Book) -> usize {
        self.open.iter().filter(|number| book.item(**number).act == Act::Change(kind)).count()
    }

    /// How many changes of this kind may be placed next. Those of unknown outcome are all counted: a read may show a sum
    /// that only many of them together lead to.
    pub(super) fn available(&self, kind: KindId, scene: &Scene<'_>) -> usize {
        let offered = scene.book.kind_at(kind).offers.partition_point(|(instant, _)| *instant < scene.now);
        self.returning(kind, scene.book) + offered - self.used[kind as usize] as usize
    }

    /// Whether the accounts have enough.
    pub(super) fn covers(&self, kind: KindId, book: &Book) -> bool {
        let kind = book.kind_at(kind);
        !book.is_covered || kind.from.is_none_or(|from| self.held[from as usize] >= kind.amount)
    }

    /// Places changes of these kinds next, in an order that is possible. `None` if there is none.
    pub(super) fn place(&self, set: &[KindId], scene: &mut Scene<'_>) -> Option<Order> {
        let mut next = self.clone();
        let mut left = set.to_vec();
        while !left.is_empty() {
            let at = next.choose(&left, scene.book)?;
            next.place_one(left.swap_remove(at), scene)?;
        }
        Some(next)
    }

    /// Chooses the change to place first: the one that explains the most open refusals, by leaving an account too little.
    fn choose(&self, left: &[KindId], book: &Book) -> Option<usize> {
        let refused = |kind: KindId| {
            let kind = book.kind_at(kind);
            let is_refused = |number: &&u32| match book.item(**number).act {
                Act::Lacks { account, amount } if Some(account) == kind.from => {
                    self.held[account as usize] - kind.amount < amount
                }
                _ => false,
            };
            self.waiting.iter().filter(is_refused).count()
        };
        let possible = (0..left.len()).filter(|at| self.covers(left[*at], book));
        if left.len() == 1 || !book.is_covered {
            return possible.min();
        }
        possible.max_by_key(|at| (refused(left[*at]), std::cmp::Reverse(*at)))
    }

    fn place_one(&mut self, kind: KindId, scene: &mut Scene<'_>) -> Option<()> {
        let book = scene.book;
        let open = (0..self.open.len()).filter(|at| book.item(self.open[*at]).act == Act::Change(kind));
        // Of equal ones the one that returns first.
        let place = if let Some(at) = open.min_by_key(|at| book.item(self.open[*at]).returned) {
            let item = book.item(self.open.remove(at));
            self.cost += surprise(scene.now - item.invoked, item);
            item.place
        } else {
            let used = &mut Arc::make_mut(&mut self.used)[kind as usize];
            let offer = book.kind_at(kind).offers.get(*used as usize);
            let (_, place) = offer.filter(|(instant, _)| *instant < scene.now)?;
            *used += 1;
            self.cost += UNKNOWN_COST;
            *place
        };
        let kind = book.kind_at(kind);
        if let Some(from) = kind.from {
            self.held[from as usize] -= kind.amount;
        }
        if let Some(to) = kind.to {
            self.held[to as usize] += kind.amount;
        }
        self.key = self.key.wrapping_add(kind.key);
        self.trail = scene.trail.push(self.trail, place);
        if !self.settle(scene) {
            self.cost += UNSEEN_COST;
        }
        Some(())
    }

    /// Places what changes nothing and is possible now. Says whether there was any.
    fn settle(&mut self, scene: &mut Scene<'_>) -> bool {
        let (before, key, held) = (self.waiting.len(), self.key, &self.held);
        let (cost, trail) = (&mut self.cost, &mut self.trail);
        self.waiting.retain(|number| {
            let item = scene.book.item(*number);
            let is_possible = match item.act {
                Act::Shows { key: shown, at } => shown == key && *scene.book.shown_at(at) == held[..],
                Act::Lacks { account, amount } => held[account as usize] < amount,
                Act::Change(_) => false,
            };
            if is_possible {
                *cost += surprise(scene.now - item.invoked, item);
                *trail = scene.trail.push(*trail, item.place);
            }
            !is_possible
        });
        self.waiting.len() < before
    }
}
