//! Detects reads of balances that are out of bounds, whichever operations took effect.
//!
//! When a read returns, a group of accounts holds at most its initial balance, plus everything that may have
//! come in by then, minus everything that had definitely gone out before the read was invoked. The lower
//! bound is symmetric. Transfers within the group cancel out, so a group often reveals a violation that no
//! single account does. With few accounts, all groups are checked.

use crate::engine::budget::{Budget, Exhausted};
use crate::engine::ledger::book::{Act, Book, Event, Item, Kind};

/// With more accounts than this, only single accounts are checked.
const GROUPED_ACCOUNTS_MAX: usize = 6;

/// This many events cost as much as placing an operation.
const EVENTS_PER_STEP: usize = 64;

/// Some accounts.
#[derive(Clone, Copy)]
enum Group {
    One(u32),
    /// Those whose bit is set.
    Several(u32),
}

impl Group {
    fn has(self, account: Option<u32>) -> bool {
        account.is_some_and(|account| match self {
            Group::One(one) => one == account,
            Group::Several(bits) => bits >> account & 1 == 1,
        })
    }

    fn all_of(accounts: usize) -> Vec<Group> {
        if accounts <= GROUPED_ACCOUNTS_MAX {
            (1..1 << accounts).map(Group::Several).collect()
        } else {
            (0..accounts as u32).map(Group::One).collect()
        }
    }

    fn sum(self, held: &[i64]) -> i128 {
        let own = (0..).zip(held).filter(|(account, _)| self.has(Some(*account)));
        own.map(|(_, held)| i128::from(*held)).sum()
    }

    /// What a change brings into the group, and what it takes out.
    fn flow(self, kind: &Kind) -> (i64, i64) {
        match (self.has(kind.from), self.has(kind.to)) {
            (false, true) => (kind.amount, 0),
            (true, false) => (0, kind.amount),
            _ => (0, 0),
        }
    }
}

/// The totals that have come in and gone out. They are 128 bits wide, because a sum of amounts may not fit into 64.
#[derive(Clone, Copy, Default)]
struct Flow {
    into: i128,
    out: i128,
}

impl Flow {
    fn add(&mut self, (into, out): (i64, i64)) {
        (self.into, self.out) = (self.into + i128::from(into), self.out + i128::from(out));
    }
}

/// A read that shows what its accounts cannot hold.
pub(super) fn impossible_read<'b>(
    book: &'b Book,
    budget: &mut Budget,
) -> Result<Option<&'b Item>, Exhausted> {
    // What had certainly happened when each item was invoked.
    let mut certain_at = vec![Flow::default(); book.items.len()];
    for group in Group::all_of(book.opening.len()) {
        budget.spend(1 + (book.events.len() / EVENTS_PER_STEP) as u64, book.bytes())?;
        let opening = group.sum(&book.opening);
        let (mut possible, mut certain) = (Flow::default(), Flow::default());
        for event in &book.events {
            match *event {
                Event::Offered(kind) => possible.add(group.flow(book.kind_at(kind))),
                Event::Invoked(number) => match book.item(number).act {
                    Act::Change(kind) => possible.add(group.flow(book.kind_at(kind))),
                    Act::Shows { .. } => certain_at[number as usize] = certain,
                    Act::Lacks { .. } => {}
                },
                Event::Returned(number) => match book.item(number).act {
                    Act::Change(kind) => certain.add(group.flow(book.kind_at(kind))),
                    Act::Shows { at, .. } => {
                        let (shown, before) = (group.sum(book.shown_at(at)), certain_at[number as usize]);
                        let (least, most) =
                            (opening + before.into - possible.out, opening + possible.into - before.out);
                        if !(least..=most).contains(&shown) {
                            return Ok(Some(book.item(number)));
                        }
                    }
                    Act::Lacks { .. } => {}
                },
            }
        }
    }
    Ok(None)
}
