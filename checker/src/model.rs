//! The trait for the sequential specification that a history is checked against.
//!
//! The search requires these properties of every implementation:
//! - `step` is a pure function of its arguments, and `apply` is equivalent to it.
//! - `with_key` sees the same key that `key` returns.
//! - Operations with different keys share no state, which makes partitioning sound.
//! - `focus` changes nothing that an operation in its partition can observe.
//!
//! [`Model::class`], [`Model::reveal`], [`Model::tally`], [`Model::entry`], [`Model::passage`],
//! [`Model::opening`] and [`Model::initial`] are only optimization hints. The search validates classes at
//! every step, and restarts without hints if one is wrong. An order found with the other hints is replayed
//! against `step`. A wrong hint can therefore only cause a false violation. With
//! [`Options::confirm`](crate::Options::confirm), the default in debug builds, each violation is searched
//! again without hints, and is reported as undecided if that takes too long. Debug builds also compare every
//! `apply` with `step`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::Hash;

use crate::value::Value;

/// A classification of an operation and its result, which lets the search prune.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Never changes the state, like a read or a failed compare-and-swap.
    ReadOnly,
    /// Is legal in every state and produces a state that does not depend on the previous one, like a put.
    BlindWrite,
    /// Any other operation. This classification is always safe.
    General,
}

/// The whole value of a partition, as written or observed by an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Content<'a> {
    /// No value, such as a missing key or `nil`.
    Absent,
    /// A number.
    Number(u64),
    /// Bytes, to which bytes can be appended.
    Bytes(&'a [u8]),
    /// A list, to which elements can be appended.
    List(&'a [Value]),
    /// A set, to which elements can be added.
    Set(&'a BTreeSet<Value>),
}

/// The relation between an operation, with its result, and the partition's value. The fast paths depend on
/// this hint: a partition needs no search if all its operations write, append to or read the whole value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reveal<'a> {
    /// No information. This hint is always safe.
    Nothing,
    /// Is legal in every state and sets this value.
    Writes(Content<'a>),
    /// Is legal in every state and appends these bytes to a byte string, or adds them as an element to a list
    /// or set. An absent value becomes these bytes.
    Appends(&'a [u8]),
    /// Is legal exactly when the value equals this one, and changes nothing.
    Reads(Content<'a>),
    /// Sets the value to `new` if it equals `expected`, and otherwise changes nothing. The result may
    /// indicate which happened.
    Swaps {
        /// The expected value.
        expected: Content<'a>,
        /// The new value.
        new: Content<'a>,
    },
}

/// The relation between an operation, with its result, and a partition whose whole state is a sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// Is legal in every state and adds this amount.
    Adds(i64),
    /// Adds this amount if the balance is sufficient. Otherwise it is illegal, or has no effect if its
    /// outcome is unknown. Use [`Model::entry`] to describe transfers between accounts; with this hint alone,
    /// the partition gets the general search.
    Moves(i64),
    /// Is legal exactly when the sum equals this value, and changes nothing.
    Shows(i64),
    /// Is legal in some states and changes nothing. A read with an unknown outcome is legal in all states.
    Checks,
}

/// The relation between an operation, with its result, and a partition whose whole state is a set of account
/// balances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// Transfers an amount between accounts if the balance is sufficient. Otherwise it is illegal, or has no
    /// effect if its outcome is unknown.
    Moves {
        /// The source account.
        from: u32,
        /// The destination account.
        to: u32,
        /// The amount.
        amount: u64,
    },
    /// Is legal exactly when the account's balance is less than the amount, and changes nothing.
    Lacks {
        /// The account.
        account: u32,
        /// The amount that exceeds the balance.
        amount: u64,
    },
    /// Is legal exactly when all accounts have these balances, and changes nothing.
    Shows(&'a BTreeMap<u32, i64>),
    /// Is legal in every state and changes nothing, like a read with an unknown outcome.
    Nothing,
}

/// The relation between an operation, with its result, and a partition whose whole state is a FIFO queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage<'a> {
    /// Is legal in every state and enqueues this element.
    Comes(&'a [u8]),
    /// Is legal exactly when this element is at the head of the queue, and dequeues it.
    Leaves(&'a [u8]),
    /// Is legal in every state and dequeues the head, if any. This is a dequeue with an unknown outcome.
    MayLeave,
    /// Is legal exactly when the queue is empty, and changes nothing.
    Idle,
}

/// What an operation does to one of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Touch {
    /// Reads or compares the value.
    Reads,
    /// Writes a value that depends on the previous one, like an append.
    Extends,
    /// Writes a value that is independent of the previous one, or deletes the key.
    Replaces,
}

/// A sequential specification.
pub trait Model: Clone + Send + Sync {
    /// The state of one partition.
    type State: Clone + Eq + Hash + Debug + Send + Sync;
    /// An operation's request.
    type Op: Clone + Eq + Hash + Debug + Send + Sync;
    /// An operation's result.
    type Ret: Clone + Eq + Hash + Debug + Send + Sync;
    /// The key that identifies a partition.
    type Key: Clone + Ord + Hash + Debug + Send + Sync;

    /// The state before the first operation.
    fn init(&self) -> Self::State;

    /// Returns the state after `op` returns `ret` in `state`, or `None` if that result is impossible. If
    /// `ret` is `None`, the result is unknown, and this returns the state after `op` takes effect with any
    /// result.
    fn step(&self, state: &Self::State, op: &Self::Op, ret: Option<&Self::Ret>) -> Option<Self::State>;

    /// An in-place version of `step`, for states that are expensive to copy. Returns `false` and leaves
    /// `state` unchanged if the result is impossible.
    fn apply(&self, state: &mut Self::State, op: &Self::Op, ret: Option<&Self::Ret>) -> bool {
        let next = self.step(state, op, ret);
        let possible = next.is_some();
        if let Some(next) = next {
            *state = next;
        }
        possible
    }

    /// Returns the key of the partition that `op` touches. Partitions are checked independently. `None` means
    /// the whole object, and one such operation puts the entire history into a single partition.
    fn key(&self, _op: &Self::Op) -> Option<Self::Key> {
        None
    }

    /// Calls `look` with a reference to the key of `op`. This is called for every operation, so override it
    /// if keys are expensive to copy.
    fn with_key<L>(&self, op: &Self::Op, look: impl FnOnce(Option<&Self::Key>) -> L) -> L {
        look(self.key(op).as_ref())
    }

    /// Hint: the operation's class.
    fn class(&self, _op: &Self::Op, _ret: Option<&Self::Ret>) -> Class {
        Class::General
    }

    /// Hint: how the operation writes or observes its partition's value.
    fn reveal<'a>(&self, _op: &'a Self::Op, _ret: Option<&'a Self::Ret>) -> Reveal<'a> {
        Reveal::Nothing
    }

    /// Hint: the operation's effect, if a partition is a 64-bit sum that starts at 0. Several numbers can be
    /// encoded as one wrapping sum by giving each its own weight. Return `None` if the state is not a sum.
    fn tally(&self, _op: &Self::Op, _ret: Option<&Self::Ret>) -> Option<Tally> {
        None
    }

    /// Hint: the initial balances, if a partition consists only of accounts. Return `None` otherwise.
    fn opening(&self) -> Option<&BTreeMap<u32, i64>> {
        None
    }

    /// Hint: the operation's effect on the accounts, or `None` if it is not an account operation.
    fn entry<'a>(&self, _op: &'a Self::Op, _ret: Option<&'a Self::Ret>) -> Option<Entry<'a>> {
        None
    }

    /// Hint: the operation's effect, if a partition is an initially empty queue. Return `None` otherwise.
    fn passage<'a>(&self, _op: &'a Self::Op, _ret: Option<&'a Self::Ret>) -> Option<Passage<'a>> {
        None
    }

    /// Hint: the initial value of every partition. `None` means unknown, which makes the `reveal` hints
    /// unusable.
    fn initial(&self) -> Option<Content<'_>> {
        None
    }

    /// The keys of the operation. They select the evidence for a violation where [`Model::reveal`] says nothing, and affect no
    /// verdict.
    fn touches<'a>(&self, _op: &'a Self::Op, _ret: Option<&Self::Ret>) -> Vec<(&'a Value, Touch)> {
        Vec::new()
    }

    /// Returns the same model for one partition, with `state` as its initial state. The online checker uses
    /// this to discard old appends. Return `None` if the model cannot start from `state`.
    fn starting_at(&self, _state: &Self::State) -> Option<Self> {
        None
    }

    /// Returns a model specialized for one partition. It may merge states that none of the partition's
    /// operations can distinguish, now or after further steps. Returning `self` unchanged is always correct.
    fn focus<'a>(&self, _operations: impl Iterator<Item = (&'a Self::Op, Option<&'a Self::Ret>)>) -> Self
    where
        Self: 'a,
    {
        self.clone()
    }

    /// The time of the recording's first event, if that may belong to no operation. Displayed times count from it.
    fn start_ns(&self) -> Option<u64> {
        None
    }

    /// Formats an operation and its result for display.
    fn describe(&self, op: &Self::Op, ret: Option<&Self::Ret>) -> String {
        match ret {
            Some(ret) => format!("{op:?} -> {ret:?}"),
            None => format!("{op:?} -> unknown"),
        }
    }

    /// Formats a state for display.
    fn describe_state(&self, state: &Self::State) -> String {
        format!("{state:?}")
    }

    /// Formats a key for display.
    fn describe_key(&self, key: &Self::Key) -> String {
        format!("{key:?}")
    }

    /// The approximate memory size of `state`, for the memory budget.
    fn state_bytes(&self, _state: &Self::State) -> usize {
        size_of::<Self::State>()
    }
}
