//! The relaxed counter check, which splits each addition into increments of one that share its time interval.
//!
//! The relaxation leaves no choices. Operations are placed only when an unplaced operation returns, and
//! increments are placed in order of return. Any other order can be converted to this one, because two
//! increments that are out of order are both pending and can be swapped. After every event the sum is
//! therefore minimal, and the remaining increments return as late as possible, so if this order fails, every
//! order does.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::engine::sums::tape::{Event, Tape};

struct Ones<'t> {
    tape: &'t Tape,
    sum: i64,
    /// What is left of each addition that returns.
    left: Vec<i64>,
    /// The additions that are open, by their returns.
    open: BinaryHeap<Reverse<(usize, u32)>>,
    /// What is left of the additions of unknown outcome.
    spare: i64,
    /// The open reads without a place, by what they show.
    reads: BinaryHeap<Reverse<i64>>,
}

/// Whether there is an order if additions can be taken apart into ones.
pub(super) fn is_possible(tape: &Tape) -> bool {
    let mut ones = Ones {
        tape,
        sum: 0,
        left: vec![0; tape.items.len()],
        open: BinaryHeap::new(),
        spare: 0,
        reads: BinaryHeap::new(),
    };
    let ceilings = tape.ceilings();
    let handle = |(at, (_, event)): (usize, &(usize, Event))| ones.handle(*event, ceilings[at + 1]);
    tape.events.iter().enumerate().all(handle)
}

impl Ones<'_> {
    /// Handles an event behind which the sum is at most `ceiling`. Says whether that is possible.
    fn handle(&mut self, event: Event, ceiling: i64) -> bool {
        match event {
            Event::Offered(pool) => self.spare += self.tape.pools[pool as usize].amount,
            Event::Invoked(number) => {
                let item = self.tape.item(number);
                if !item.is_read {
                    self.left[number as usize] = item.value;
                    self.open.push(Reverse((item.returned, number)));
                } else if item.value < self.sum {
                    return false;
                } else if item.value > self.sum {
                    self.reads.push(Reverse(item.value));
                }
            }
            Event::Returned(number) if self.tape.item(number).is_read => {
                let shown = self.tape.item(number).value;
                while let Some(next) = self.next_read().filter(|next| *next <= shown) {
                    if next > ceiling || !self.rise_to(next) {
                        return false;
                    }
                }
            }
            Event::Returned(number) => {
                while self.left[number as usize] > 0 {
                    let whole = self.sum + self.left[number as usize];
                    let next = self.next_read().map_or(whole, |next| next.min(whole));
                    if next > ceiling || !self.rise_to(next) {
                        return false;
                    }
                }
            }
        }
        true
    }

    /// The least sum that an open read without a place shows.
    fn next_read(&self) -> Option<i64> {
        self.reads.peek().map(|Reverse(shown)| *shown)
    }

    /// Places ones up to a sum, and the reads that show it. Says whether there are enough.
    fn rise_to(&mut self, sum: i64) -> bool {
        let mut missing = sum - self.sum;
        while missing > 0 {
            let Some(Reverse((_, number))) = self.open.peek() else { break };
            let left = &mut self.left[*number as usize];
            let taken = missing.min(*left);
            (*left, missing) = (*left - taken, missing - taken);
            if *left == 0 {
                self.open.pop();
            }
        }
        self.spare -= missing;
        self.sum = sum;
        while self.next_read() == Some(sum) {
            self.reads.pop();
        }
        self.spare >= 0
    }
}
