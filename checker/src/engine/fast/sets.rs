//! The fast path for grow-only sets that are read as a whole.
//!
//! Because the set only grows, one of any two reads must be a superset of the other, so the reads form a
//! chain. An add comes after every read that lacks its element, and at least one add of an element comes
//! before every read that contains it. If any add can be that one, the earliest-invoked can, so no guessing
//! is needed.
//!
//! These rules order some pairs of operations, and real time orders others. If the constraints contain a
//! cycle, they contain one of two operations. (Given two pairs ordered by real time, the first operation of
//! one pair returned before the second of the other was invoked, so any longer cycle can be shortened.) It is
//! therefore enough to walk the chain and compare each operation with the latest invocation before it.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;

use crate::engine::fast::reason::Why;
use crate::engine::fast::{Fast, INFINITY, Known, NONE, Proof, Trouble};
use crate::model::{Content, Model, Reveal};
use crate::sorted::by_rank;
use crate::value::Value;

/// The additions of an element.
#[derive(Default)]
struct Additions {
    /// The one that was invoked first.
    first: Option<u32>,
    /// The others that have returned.
    others: Vec<u32>,
    shown: bool,
}

/// The order as far as it is made.
struct Order<'k, 'v, 'a, M: Model> {
    known: &'k Known<'v, 'a, M>,
    sequence: Vec<u32>,
    /// The latest invocation, and the operation that it belongs to.
    last_call: (u32, u32),
    /// The last read: it shows the additions before it, and misses what comes next.
    last_read: u32,
}

impl<'v, 'a: 'v, M: Model> Order<'_, 'v, 'a, M> {
    /// Operations that come next, in any order among themselves.
    fn add(&mut self, mut together: Vec<u32>) -> Result<(), Trouble> {
        together.iter().try_for_each(|number| self.compare(*number))?;
        together.sort_unstable();
        let last = together.last().map(|last| (self.known.instants(*last).0, *last));
        self.last_call = self.last_call.max(last.unwrap_or_default());
        self.sequence.append(&mut together);
        Ok(())
    }

    /// Whether an operation can come after all that are in order already.
    fn compare(&self, number: u32) -> Result<(), Trouble> {
        let (last_call, before) = self.last_call;
        if self.known.instants(number).1 >= last_call {
            return Ok(());
        }
        // Of two additions only a read can tell which came first.
        let shown = if self.is_addition(before) && self.is_addition(number) { self.last_read } else { NONE };
        let why = Why::Backwards { before, after: number, shown };
        Err(Trouble::Illegal(Proof { why, support: self.writes() }))
    }

    /// All additions: they make what the reads show.
    fn writes(&self) -> Vec<u32> {
        self.known.numbers().filter(|number| self.is_addition(*number)).collect()
    }

    fn is_addition(&self, number: u32) -> bool {
        matches!(self.known.reveal(number), Reveal::Appends(_))
    }

    /// The whole order, with the additions that change nothing: each right before the first operation that was invoked after it
    /// had returned. None before that one was, and none behind it had returned when the addition was invoked, or it would
    /// contradict that one.
    fn with_idle(self, idle: Vec<u32>) -> Vec<u32> {
        let mut last_call = 0;
        let last_calls = self.sequence.iter().map(|number| {
            last_call = self.known.instants(*number).0.max(last_call);
            last_call
        });
        let last_calls: Vec<u32> = last_calls.collect();
        let place = |number: u32| {
            let back = self.known.instants(number).1;
            (last_calls.partition_point(|call| *call <= back), number)
        };
        let mut idle: Vec<(usize, u32)> = idle.into_iter().map(place).collect();
        idle.sort_unstable();
        let mut idle = idle.into_iter().peekable();
        let mut order = Vec::with_capacity(self.sequence.len() + idle.len());
        for (at, number) in self.sequence.into_iter().enumerate() {
            while let Some((_, before)) = idle.next_if(|(place, _)| *place <= at) {
                order.push(before);
            }
            order.push(number);
        }
        order.extend(idle.map(|(_, number)| number));
        order
    }
}

/// An order of the operations, or why there is none.
pub(super) fn decide<'v, 'a: 'v, M: Model>(known: &Known<'v, 'a, M>) -> Result<Fast, Trouble> {
    let mut additions: FxHashMap<&[u8], Additions> = FxHashMap::default();
    let mut reads: Vec<(u32, &BTreeSet<Value>)> = Vec::new();
    for number in known.numbers() {
        let back = known.instants(number).1;
        match known.reveal(number) {
            Reveal::Appends(element) => {
                let additions = additions.entry(element).or_default();
                match additions.first {
                    None => additions.first = Some(number),
                    Some(_) if back != INFINITY => additions.others.push(number),
                    Some(_) => {}
                }
            }
            Reveal::Reads(Content::Set(set)) => reads.push((number, set)),
            // A set is never absent, so a read cannot have this answer.
            Reveal::Reads(Content::Absent) => {
                let why = Why::NeverWritten { read: number };
                return Err(Trouble::Illegal(Proof { why, support: Vec::new() }));
            }
            Reveal::Nothing if known.is_idle(number) => {}
            _ => return Err(Trouble::NotApplicable),
        }
    }
    by_rank(&mut reads, |(number, set)| [set.len(), *number as usize]);
    let mut order = Order { known, sequence: Vec::new(), last_call: (0, NONE), last_read: NONE };
    let nothing = BTreeSet::new();
    let mut last = &nothing;
    // Additions of elements that were in the set already.
    let mut idle = Vec::new();
    for same in reads.chunk_by(|one, other| one.1 == other.1) {
        let (read, set) = same[0];
        let new: Vec<&Value> = set.difference(last).collect();
        if new.len() != set.len() - last.len() {
            let why = Why::Apart { one: read, other: order.last_read };
            return Err(Trouble::Illegal(Proof { why, support: order.writes() }));
        }
        let mut added = Vec::with_capacity(new.len());
        for element in new {
            let never = || Trouble::Illegal(Proof { why: Why::NeverWritten { read }, support: Vec::new() });
            let additions = additions.get_mut(element.as_bytes()).ok_or_else(never)?;
            additions.shown = true;
            added.extend(additions.first);
            for other in &additions.others {
                order.compare(*other)?;
                idle.push(*other);
            }
        }
        order.add(added)?;
        order.add(same.iter().map(|(read, _)| *read).collect())?;
        (last, order.last_read) = (set, read);
    }
    let unseen = additions.into_values().filter(|additions| !additions.shown);
    let unseen = unseen.flat_map(|additions| additions.first.into_iter().chain(additions.others));
    order.add(unseen.filter(|number| known.instants(*number).1 != INFINITY).collect())?;
    Ok(Fast::Order(order.with_idle(idle)))
}
