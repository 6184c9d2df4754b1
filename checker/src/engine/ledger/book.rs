//! A model-independent representation of a partition as changes to account balances.
//!
//! Invariants:
//! - A point in time is an index into [`Book::events`].
//! - Equal balances have equal hash keys, and the key of a change is the amount it adds to the key of the
//!   balances. Collisions are rare unless amounts are multiples of a large power of two, but balances with
//!   equal keys are always compared.

use rustc_hash::FxHashMap;

use crate::engine::part::Part;
use crate::history::Outcome;
use crate::model::{Entry, Model, Tally};
use crate::sorted;

/// The number of a kind of change.
pub(super) type KindId = u32;

/// Equal changes.
pub(super) struct Kind {
    /// The account that gives, and the one that gets.
    pub(super) from: Option<u32>,
    pub(super) to: Option<u32>,
    pub(super) amount: i64,
    pub(super) key: i64,
    /// Those of unknown outcome: the instant of each invocation, and its place in the partition.
    pub(super) offers: Vec<(u32, u32)>,
}

impl Kind {
    /// Whether it changes what accounts hold.
    fn moves(&self) -> bool {
        self.from != self.to && self.amount != 0
    }

    fn does_the_same(&self, other: &Kind) -> bool {
        (self.from, self.to, self.amount) == (other.from, other.to, other.amount)
    }
}

/// What an operation does that returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    Change(KindId),
    /// All accounts hold what stands from here on in [`Book::shown`], which has this key.
    Shows {
        key: i64,
        at: u32,
    },
    /// The account holds less than this.
    Lacks {
        account: u32,
        amount: i64,
    },
}

/// An operation that returned.
pub(super) struct Item {
    pub(super) act: Act,
    pub(super) invoked: u32,
    pub(super) returned: u32,
    /// Its place in the partition, and the event of its return in the history.
    pub(super) place: u32,
    pub(super) event: usize,
}

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// The item with this number is invoked.
    Invoked(u32),
    Returned(u32),
    /// A change of this kind is invoked, which never returns.
    Offered(KindId),
}

pub(super) struct Book {
    /// What the accounts hold at first.
    pub(super) opening: Box<[i64]>,
    /// Whether no account gives what it does not have.
    pub(super) is_covered: bool,
    pub(super) kinds: Vec<Kind>,
    pub(super) kind_of_key: FxHashMap<i64, KindId>,
    pub(super) items: Vec<Item>,
    pub(super) shown: Vec<i64>,
    pub(super) events: Vec<Event>,
}

/// A number for each account, so that different holdings hardly ever add up to the same.
fn weight(account: u32) -> i64 {
    let mixed = (u64::from(account) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    ((mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9) ^ (mixed >> 32)) as i64
}

/// The key of what accounts hold.
pub(super) fn key_of(held: &[i64]) -> i64 {
    let weighed = (0..).zip(held).map(|(account, held)| weight(account).wrapping_mul(*held));
    weighed.fold(0, i64::wrapping_add)
}

/// What an operation is, before it is put into the book.
enum Line {
    Change { from: Option<u32>, to: Option<u32>, amount: i64 },
    Shows(Vec<i64>),
    Lacks { account: u32, amount: i64 },
    Nothing,
}

impl Book {
    /// `None` if the content is anything else than accounts, or nothing can be said of them.
    pub(super) fn new<M: Model>(model: &M, part: Part<'_, '_, M>) -> Option<Book> {
        let accounts = model.opening();
        let numbers: FxHashMap<u32, u32> =
            accounts.into_iter().flat_map(|all| all.keys().copied().zip(0..)).collect();
        let opening: Box<[i64]> = accounts.map_or_else(|| [0].into(), |all| all.values().copied().collect());
        let mut total = opening.iter().try_fold(0_i64, |total, held| total.checked_add(*held))?;
        let mut book = Book {
            is_covered: accounts.is_some(),
            opening,
            kinds: Vec::new(),
            kind_of_key: FxHashMap::default(),
            items: Vec::new(),
            shown: Vec::new(),
            events: Vec::new(),
        };
        let mut events: Vec<(usize, Event)> = Vec::with_capacity(2 * part.len());
        for (place, operation) in (0..).zip(part.iter()) {
            let line = match accounts {
                Some(_) => entry(model.entry(&operation.op, operation.ret())?, &numbers)?,
                None => tally(model.tally(&operation.op, operation.ret())?)?,
            };
            let act = match line {
                Line::Nothing if operation.ret().is_none() => continue,
                Line::Nothing => return None,
                Line::Lacks { account, amount } => Act::Lacks { account, amount },
                Line::Shows(held) => {
                    let at = u32::try_from(book.shown.len()).ok()?;
                    book.shown.extend_from_slice(&held);
                    Act::Shows { key: key_of(&held), at }
                }
                Line::Change { from, to, amount } => {
                    if !book.is_covered {
                        total = total.checked_add(amount)?;
                    }
                    Act::Change(book.kind(from, to, amount))
                }
            };
            let invoked = operation.invoked.event;
            match (&operation.outcome, act) {
                (Outcome::Ok { returned, .. }, _) => {
                    let number = book.items.len() as u32;
                    events.push((invoked, Event::Invoked(number)));
                    events.push((returned.event, Event::Returned(number)));
                    book.items.push(Item { act, invoked: 0, returned: 0, place, event: returned.event });
                }
                (Outcome::Unknown, Act::Change(kind)) if book.kinds[kind as usize].moves() => {
                    events.push((invoked, Event::Offered(kind)));
                    book.kinds[kind as usize].offers.push((0, place));
                }
                (Outcome::Unknown, _) => {}
            }
        }
        book.put_in_order(events)?;
        Some(book)
    }

    fn kind(&mut self, from: Option<u32>, to: Option<u32>, amount: i64) -> KindId {
        let part = |account: Option<u32>| account.map_or(0, weight).wrapping_mul(amount);
        let key = part(to).wrapping_sub(part(from));
        let kind = Kind { from, to, amount, key, offers: Vec::new() };
        let next = self.kinds.len() as KindId;
        // Changes that move nothing are not merged: they all have the key 0, but it matters which account must hold the amount.
        if kind.moves() {
            let known = *self.kind_of_key.entry(key).or_insert(next);
            if known != next && self.kinds[known as usize].does_the_same(&kind) {
                return known;
            }
        }
        self.kinds.push(kind);
        next
    }

    fn put_in_order(&mut self, mut events: Vec<(usize, Event)>) -> Option<()> {
        sorted::by_rank(&mut events, |(event, _)| [*event, 0]);
        let mut offered = vec![0; self.kinds.len()];
        for (instant, (_, event)) in events.iter().enumerate() {
            let instant = u32::try_from(instant).ok()?;
            match *event {
                Event::Invoked(item) => self.items[item as usize].invoked = instant,
                Event::Returned(item) => self.items[item as usize].returned = instant,
                Event::Offered(kind) => {
                    self.kinds[kind as usize].offers[offered[kind as usize]].0 = instant;
                    offered[kind as usize] += 1;
                }
            }
        }
        self.events = events.into_iter().map(|(_, event)| event).collect();
        Some(())
    }

    pub(super) fn item(&self, number: u32) -> &Item {
        &self.items[number as usize]
    }

    pub(super) fn kind_at(&self, number: KindId) -> &Kind {
        &self.kinds[number as usize]
    }

    /// What a read shows whose answer stands at `at`.
    pub(super) fn shown_at(&self, at: u32) -> &[i64] {
        &self.shown[at as usize..][..self.opening.len()]
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        self.items.len() * size_of::<Item>()
            + self.events.len() * size_of::<Event>()
            + self.shown.len() * size_of::<i64>()
            + self.kinds.len() * (size_of::<Kind>() + size_of::<(i64, KindId)>())
    }
}

fn entry(entry: Entry<'_>, numbers: &FxHashMap<u32, u32>) -> Option<Line> {
    let number = |account: u32| numbers.get(&account).copied();
    Some(match entry {
        Entry::Nothing => Line::Nothing,
        Entry::Lacks { account, amount } => {
            Line::Lacks { account: number(account)?, amount: i64::try_from(amount).ok()? }
        }
        Entry::Moves { from, to, amount } => {
            let (from, to) = (Some(number(from)?), Some(number(to)?));
            Line::Change { from, to, amount: i64::try_from(amount).ok()? }
        }
        Entry::Shows(held) => {
            let is_same =
                held.len() == numbers.len() && held.keys().all(|account| numbers.contains_key(account));
            is_same.then(|| Line::Shows(held.values().copied().collect()))?
        }
    })
}

/// A sum is one account.
fn tally(tally: Tally) -> Option<Line> {
    Some(match tally {
        Tally::Adds(amount) if amount < 0 => {
            Line::Change { from: Some(0), to: None, amount: amount.checked_neg()? }
        }
        Tally::Adds(amount) => Line::Change { from: None, to: Some(0), amount },
        Tally::Shows(sum) => Line::Shows(vec![sum]),
        Tally::Checks => Line::Nothing,
        Tally::Moves(_) => return None,
    })
}
