//! Fast paths that need no search, for partitions whose operations all write, append to or read the whole
//! value.
//!
//! # Epochs
//!
//! A write starts an *epoch* that lasts until the next write; the initial value starts one too. If every read
//! identifies the write it descends from and the appends in between, each epoch forms a known *chain*: its
//! root write, then the observed appends in order, with each read directly after the last append it observed.
//! There are three cases:
//!
//! - With unique writes and no appends, chains contain only a root and reads (the *zones* of Gibbons and
//!   Korach; see [`writes`]).
//! - With appends and no writes, there is a single chain, for the initial epoch (a *sweep*).
//! - With both, the general case applies (*blocks*; see [`chains`]).
//!
//! **Checking one chain.** Walk the chain while tracking `t`, the latest invocation so far. If an operation
//! returned before `t`, an operation that must precede it was invoked after it returned. Those two, and the
//! operations that establish their order, form a contradiction. Otherwise, let `f` be the chain's first
//! return and `s` its last invocation. The linearization points `max(f, t)` are in order, and each lies
//! within its operation's interval: `t` is not before the invocation, `t` was checked against the return, and
//! `f` is the earliest return. If `f < s`, the points span exactly `[f, s]` (a *forward zone*). Otherwise,
//! any single point in `[s, f]` serves the whole chain (a *backward zone*).
//!
//! **Combining chains.** Chains are contiguous in any linearization: another write within a chain would end
//! the epoch, and an unobserved append would be visible to the operations after it. An unobserved append is
//! therefore a chain of its own, and can follow any chain, since nothing else of that epoch comes later. A
//! forward zone needs one point at or before `f` and another at or after `s`. Hence two forward zones must
//! not overlap, and a backward zone must not lie entirely within a forward zone. If both conditions hold,
//! every backward zone has a point outside all forward zones, and sorting the chains by their points gives a
//! linearization. The initial epoch has `f` before all events, so it comes first. Unobserved writes and
//! appends with an unknown outcome are omitted.
//!
//! Grow-only sets are handled separately ([`sets`]).
//!
//! # Soundness
//!
//! Every order is replayed against the model before it is returned. A contradiction is reported only if it
//! involved no guess. If a write or append is ambiguous, the best guess is tried, and the partition falls
//! back to the search if that fails. The operations in a contradiction ([`Proof`]) are few, and are
//! non-linearizable regardless of the rest of the history, because removing reads, whole epochs and
//! unobserved appends preserves linearizability.

mod chains;
mod reason;
mod sets;
mod sources;
mod table;
mod writes;
mod zones;

use crate::engine::OperationOf;
use crate::engine::part::Part;
use crate::model::{Class, Content, Model, Reveal};

pub(crate) use crate::engine::fast::reason::Why;
pub(crate) use crate::engine::fast::sources::begins_with;

/// No operation.
const NONE: u32 = u32::MAX;

/// The return of an operation that never returned.
const INFINITY: u32 = u32::MAX;

/// Histories with more events are left to the search.
const INSTANTS_MAX: u32 = u32::MAX / 4;

/// The approximate memory that the fast paths need for each operation.
pub(crate) const BYTES_PER_OPERATION: usize = 64;

/// What the fast paths say about a partition.
pub(crate) enum Fast {
    /// An order, by place in the partition. It has not been replayed.
    Order(Vec<u32>),
    /// The same, but where an operation might have been one of several, a choice was made.
    Guess(Vec<u32>),
    /// A contradiction.
    Illegal(Proof),
    /// The fast paths do not apply.
    Silent,
}

/// A contradiction: operations by place in the partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proof {
    /// What is wrong, which names the few operations that it is about.
    pub(crate) why: Why,
    /// What makes the contents that were read: with these the contradiction stands on its own.
    pub(crate) support: Vec<u32>,
}

/// The fast paths have nothing to say.
struct NotApplicable;

enum Trouble {
    NotApplicable,
    Illegal(Proof),
}

impl From<NotApplicable> for Trouble {
    fn from(_: NotApplicable) -> Trouble {
        Trouble::NotApplicable
    }
}

/// A partition as it was known at some event: operations that return later have an unknown outcome.
pub(crate) struct Known<'v, 'a, M: Model> {
    model: &'v M,
    operations: Part<'v, 'a, M>,
    limit: usize,
}

impl<'v, 'a, M: Model> Known<'v, 'a, M> {
    /// What was known when event `limit` was about to happen.
    pub(crate) fn new(model: &'v M, part: Part<'v, 'a, M>, limit: usize) -> Self {
        Known { model, operations: part.invoked_before(limit), limit }
    }

    fn len(&self) -> usize {
        self.operations.len()
    }

    fn numbers(&self) -> std::ops::Range<u32> {
        0..self.operations.len() as u32
    }

    /// The instants of the invocation and the return; 0 is before all events.
    #[inline(always)]
    fn instants(&self, number: u32) -> (u32, u32) {
        let instant = |event: usize| u32::try_from(event.saturating_add(1)).unwrap_or(INFINITY);
        let operation = self.operations.get(number as usize);
        let back = match operation.returned() {
            Some(returned) if returned.event < self.limit => instant(returned.event),
            _ => INFINITY,
        };
        (instant(operation.invoked.event), back)
    }

    /// What an operation that returned at `back` reveals.
    #[inline(always)]
    fn reveal_until(&self, number: u32, back: u32) -> Reveal<'v>
    where
        'a: 'v,
    {
        let operation: &'v OperationOf<M> = self.operations.get(number as usize);
        let ret = operation.ret().filter(|_| back != INFINITY);
        self.model.reveal(&operation.op, ret)
    }

    #[inline(always)]
    fn reveal(&self, number: u32) -> Reveal<'v>
    where
        'a: 'v,
    {
        self.reveal_until(number, self.instants(number).1)
    }

    /// Whether the operation is a read without a known answer, which constrains nothing.
    fn is_idle(&self, number: u32) -> bool {
        let operation = self.operations.get(number as usize);
        self.instants(number).1 == INFINITY && self.model.class(&operation.op, None) == Class::ReadOnly
    }

    /// Decides the partition by the fast path that applies to it.
    pub(crate) fn decide(&self) -> Fast {
        let last = self.operations.len().checked_sub(1);
        if last.is_some_and(|last| self.instants(last as u32).0 >= INSTANTS_MAX) {
            return Fast::Silent;
        }
        let decided = if let Some(Content::Set(first)) = self.model.initial() {
            // Others are left to the search.
            if first.is_empty() { sets::decide(self) } else { Err(Trouble::NotApplicable) }
        } else if let Some(decided) = writes::decide(self) {
            decided.map(Fast::Order)
        } else {
            chains::decide(&View::new(self))
        };
        match decided {
            Ok(ordered) => ordered,
            Err(Trouble::NotApplicable) => Fast::Silent,
            Err(Trouble::Illegal(proof)) => Fast::Illegal(proof),
        }
    }

    /// The last event of what a contradiction is about.
    fn last_return(&self, proof: &Proof) -> usize {
        let returns = proof.why.core().into_iter().map(|number| self.instants(number).1);
        returns.filter(|back| *back != INFINITY).max().map_or(0, |back| back as usize - 1)
    }

    /// The contradiction at the first return that makes the partition impossible, and the number of that event. `proof`
    /// is a contradiction in all that is known.
    ///
    /// A contradiction stays one when more is known, so the first return can be found by halving. Most often it is the last
    /// return that a contradiction is about, or close to it, so that is where the search looks first; it may be a later one,
    /// since a deletion whose answer is still to come could have been what a read saw. Where the fast paths are silent,
    /// `is_impossible` tells whether what is known after an event is.
    pub(crate) fn first_violation(
        &self,
        mut proof: Proof,
        is_impossible: impl Fn(usize) -> bool,
    ) -> (Proof, usize) {
        let mut returns: Vec<usize> =
            self.operations.iter().filter_map(|operation| operation.returned()).map(|at| at.event).collect();
        returns.sort_unstable();
        let place_of = |event: usize| returns.partition_point(|other| *other < event);
        // Before the return with the number `low` there is no contradiction; up to and with `high` there is one.
        let (mut low, mut high) = (0, place_of(self.limit).saturating_sub(1));
        let (mut stride, mut galloping) = (1, true);
        let mut likely = place_of(self.last_return(&proof));
        while low < high {
            let probe = likely.clamp(low, high - 1);
            let event = returns[probe];
            let known = Known::new(self.model, self.operations, event + 1);
            match known.decide() {
                Fast::Illegal(found) => {
                    high = probe;
                    likely = place_of(known.last_return(&found));
                    proof = found;
                }
                Fast::Silent if self.last_return(&proof) <= event && is_impossible(event) => high = probe,
                Fast::Order(_) | Fast::Guess(_) | Fast::Silent => {
                    low = probe + 1;
                    galloping = false;
                }
            }
            if !galloping {
                likely = low.midpoint(high);
            } else if likely >= high {
                likely = high.saturating_sub(stride);
                stride *= 2;
            }
        }
        (proof, returns.get(high).copied().unwrap_or(0))
    }
}

/// The same with the instants of all operations close together in memory, for functions that read them repeatedly.
struct View<'k, 'v, 'a, M: Model> {
    known: &'k Known<'v, 'a, M>,
    times: Vec<(u32, u32)>,
}

impl<'k, 'v, 'a, M: Model> View<'k, 'v, 'a, M> {
    fn new(known: &'k Known<'v, 'a, M>) -> Self {
        View { known, times: known.numbers().map(|number| known.instants(number)).collect() }
    }

    /// The instant of the invocation.
    fn call(&self, number: u32) -> u32 {
        self.times[number as usize].0
    }

    /// The instant of the return.
    fn back(&self, number: u32) -> u32 {
        self.times[number as usize].1
    }

    #[inline(always)]
    fn reveal(&self, number: u32) -> Reveal<'v>
    where
        'a: 'v,
    {
        self.known.reveal_until(number, self.back(number))
    }
}
