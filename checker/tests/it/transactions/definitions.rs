//! Decides each model by brute force from its definition, without any code of the checker.
//!
//! A history satisfies a model if its committed transactions, and any of those with an unknown outcome, have a commit order
//! in which each transaction meets the model's condition. The conditions are those of Adya (*Weak Consistency*, 1999), and
//! those on sets of visible transactions by Cerone, Bernardi and Gotsman (CONCUR 2015).

use eraft_checker::transactions::Consistency::{self, *};
use eraft_checker::transactions::{MicroOp, Outcome};

use super::database::{Transaction, is_write, key_of};

/// A set of places in the commit order.
type Set = u32;

#[derive(Clone, Copy, PartialEq)]
enum Condition {
    /// Writes do not interleave.
    Uncommitted,
    /// Each read returns a version from earlier in the order.
    Committed,
    /// ... that is no older than the writes of the transactions that were read before.
    Monotonic,
    /// ... that is the latest, if the transaction then writes the key.
    Cursor,
    /// ... that is no older than the writes of the transactions that the reader depends on.
    Consistent,
    /// ... that is the latest.
    Repeatable,
    /// The transaction runs on the writes of some set of earlier transactions.
    Atomic,
    /// ... that contains the sets of its members.
    Causal,
    /// ... and all earlier writers of the keys that the transaction writes.
    Parallel,
    /// ... and that is a prefix of the order.
    Snapshot,
    /// ... and that contains all earlier transactions.
    Serial,
}

type Precedes = fn(&Transaction, &Transaction) -> bool;

const ANY: Precedes = |_, _| false;
const REALTIME: Precedes = |one, other| one.outcome == Outcome::Ok && one.completed < other.invoked;
const SESSION: Precedes = |one, other| one.process == other.process && REALTIME(one, other);

#[derive(Clone, Copy)]
pub struct Definition(pub Consistency, Condition, Precedes);

pub const DEFINITIONS: [Definition; 21] = [
    Definition(ReadUncommitted, Condition::Uncommitted, ANY),
    Definition(StrongSessionReadUncommitted, Condition::Uncommitted, SESSION),
    Definition(StrongReadUncommitted, Condition::Uncommitted, REALTIME),
    Definition(ReadCommitted, Condition::Committed, ANY),
    Definition(StrongSessionReadCommitted, Condition::Committed, SESSION),
    Definition(StrongReadCommitted, Condition::Committed, REALTIME),
    Definition(MonotonicAtomicView, Condition::Monotonic, ANY),
    Definition(CursorStability, Condition::Cursor, ANY),
    Definition(ConsistentView, Condition::Consistent, ANY),
    Definition(RepeatableRead, Condition::Repeatable, ANY),
    Definition(ReadAtomic, Condition::Atomic, ANY),
    Definition(StrongSessionReadAtomic, Condition::Atomic, SESSION),
    Definition(CausalCerone, Condition::Causal, ANY),
    Definition(StrongSessionCausal, Condition::Causal, SESSION),
    Definition(ParallelSnapshotIsolation, Condition::Parallel, ANY),
    Definition(SnapshotIsolation, Condition::Snapshot, ANY),
    Definition(StrongSessionSnapshotIsolation, Condition::Snapshot, SESSION),
    Definition(StrongSnapshotIsolation, Condition::Snapshot, REALTIME),
    Definition(Serializable, Condition::Serial, ANY),
    Definition(StrongSessionSerializable, Condition::Serial, SESSION),
    Definition(StrictSerializable, Condition::Serial, REALTIME),
];

/// The transactions that have committed so far, each with the set that it sees or depends on.
type Order<'a> = [(&'a Transaction, Set)];

/// The values that `op` read or wrote.
fn values(op: &MicroOp) -> &[u64] {
    match op {
        MicroOp::Read(_, value) => value.as_slice(),
        MicroOp::ReadList(_, list) => list,
        MicroOp::Append(_, value) | MicroOp::Write(_, value) => std::slice::from_ref(value),
        _ => unreachable!(),
    }
}

fn writes(ops: &[MicroOp], key: u64) -> impl Iterator<Item = u64> {
    ops.iter().filter(move |op| is_write(op) && key_of(op) == key).map(|op| values(op)[0])
}

/// The reads whose results are known, each with its place in the transaction.
fn reads(transaction: &Transaction) -> impl Iterator<Item = (usize, &MicroOp)> {
    transaction.ops.iter().enumerate().filter(|(_, op)| !is_write(op) && transaction.outcome == Outcome::Ok)
}

fn set_of(order: &Order<'_>, is_member: impl Fn(&Transaction) -> bool) -> Set {
    (0..).zip(order).filter(|(_, (one, _))| is_member(one)).map(|(place, _)| 1 << place).sum()
}

fn writers(order: &Order<'_>, key: u64) -> Set {
    set_of(order, |one| writes(&one.ops, key).next().is_some())
}

/// Adds the sets of the members of `set`.
fn closure(order: &Order<'_>, set: Set) -> Set {
    (0..).zip(order).filter(|(place, _)| set >> place & 1 == 1).fold(set, |set, (_, (_, own))| set | own)
}

/// Whether `read` returns its result after the transactions in `set` and then the operations in `own`.
fn returns(read: &MicroOp, order: &Order<'_>, set: Set, own: &[MicroOp]) -> bool {
    let members = (0..).zip(order).filter(|(place, _)| set >> place & 1 == 1);
    let written =
        members.map(|(_, (one, _))| &one.ops[..]).chain([own]).flat_map(|ops| writes(ops, key_of(read)));
    match read {
        MicroOp::Read(_, value) => written.last() == *value,
        _ => written.eq(values(read).iter().copied()),
    }
}

/// Checks that each read of `next` returns its own last write, or else a committed version. Returns each read's place, the
/// transactions whose writes it returned, and those that wrote a later version.
fn committed_reads(order: &Order<'_>, next: &Transaction) -> Option<Vec<(usize, Set, Set)>> {
    let check = |(place, read): (usize, &MicroOp)| {
        let key = key_of(read);
        let seen = set_of(order, |one| writes(&one.ops, key).any(|value| values(read).contains(&value)));
        if writes(&next.ops[..place], key).next().is_some() {
            return returns(read, order, Set::MAX, &next.ops[..place]).then_some((place, seen, 0));
        }
        let prefix = (seen + 1).next_power_of_two() - 1;
        returns(read, order, prefix, &[]).then(|| (place, seen, writers(order, key) & !prefix))
    };
    reads(next).map(check).collect()
}

impl Definition {
    /// Returns `None` where read uncommitted is undefined, because the reads of a list imply no order of its versions.
    pub fn holds(self, history: &[Transaction]) -> Option<bool> {
        let all_reads = || history.iter().flat_map(reads).map(|(_, read)| read);
        if self.1 == Condition::Uncommitted {
            let is_legal = |read: &MicroOp| {
                values(read).iter().enumerate().all(|(place, value)| {
                    let is_author =
                        |one: &Transaction| writes(&one.ops, key_of(read)).any(|own| own == *value);
                    history.iter().any(is_author) && !values(read)[..place].contains(value)
                })
            };
            if !all_reads().all(is_legal) {
                return Some(false);
            }
            let lists = || all_reads().filter(|read| matches!(read, MicroOp::ReadList(..)));
            let diverges = |one: &MicroOp, other: &MicroOp| {
                key_of(one) == key_of(other) && values(one).iter().zip(values(other)).any(|(a, b)| a != b)
            };
            if lists().any(|one| lists().any(|other| diverges(one, other))) {
                return None;
            }
        }
        let left: Vec<_> = history.iter().filter(|one| one.outcome != Outcome::Fail).collect();
        Some(self.can_extend(history, &[], &left))
    }

    fn can_extend(self, history: &[Transaction], order: &Order<'_>, left: &[&Transaction]) -> bool {
        let Definition(_, condition, precedes) = self;
        // A dirty read does not show that its writer committed, but the checker documents that it assumes so.
        let is_required = |one: &&Transaction| {
            let is_read = |(_, read): (usize, &MicroOp)| {
                writes(&one.ops, key_of(read)).any(|value| values(read).contains(&value))
            };
            one.outcome == Outcome::Ok
                || (condition == Condition::Uncommitted && history.iter().flat_map(reads).any(is_read))
        };
        let can_be_next = |(place, next): (usize, &&Transaction)| {
            let rest = [&left[..place], &left[place + 1..]].concat();
            !rest.iter().any(|other| precedes(other, next))
                && (self.set(history, order, next))
                    .is_some_and(|set| self.can_extend(history, &[order, &[(next, set)]].concat(), &rest))
        };
        !left.iter().any(is_required) || left.iter().enumerate().any(can_be_next)
    }

    /// The smallest set with which `next` can follow `order`. A larger one would only restrict later transactions.
    fn set(self, history: &[Transaction], order: &Order<'_>, next: &Transaction) -> Option<Set> {
        let Definition(_, condition, precedes) = self;
        let written = || next.ops.iter().filter(|op| is_write(op));
        if condition == Condition::Uncommitted {
            // No list has an append of `next` unless all appends of earlier transactions come before it.
            let is_in_order = |append: &MicroOp, read: &MicroOp| {
                let place = values(read).iter().position(|value| *value == values(append)[0]);
                let mut earlier = order.iter().flat_map(|(one, _)| writes(&one.ops, key_of(append)));
                place.is_none_or(|place| earlier.all(|value| values(read)[..place].contains(&value)))
            };
            let mut lists =
                history.iter().flat_map(reads).filter(|(_, read)| matches!(read, MicroOp::ReadList(..)));
            let is_possible = lists.all(|(_, read)| written().all(|append| is_in_order(append, read)));
            return is_possible.then_some(0);
        }
        let results = committed_reads(order, next)?;
        let all: Set = (1 << order.len()) - 1;
        let conflicting = written().fold(0, |set, op| set | writers(order, key_of(op)));
        let seen_before = |end| results.iter().filter(|one| one.0 < end).fold(0, |set, one| set | one.1);
        let dependencies = closure(order, conflicting | seen_before(usize::MAX));
        let must_see = |place: usize| match condition {
            Condition::Monotonic => seen_before(place),
            Condition::Cursor if writes(&next.ops[place..], key_of(&next.ops[place])).next().is_some() => all,
            Condition::Consistent => dependencies,
            Condition::Repeatable => all,
            _ => 0,
        };
        if results.iter().any(|(place, _, missed)| missed & must_see(*place) != 0) {
            return None;
        }
        let contains = |set: Set, part: Set| set & part == part;
        let is_allowed = |set: &Set| match condition {
            Condition::Atomic => true,
            Condition::Causal => closure(order, *set) == *set,
            Condition::Parallel => closure(order, *set) == *set && contains(*set, conflicting),
            Condition::Snapshot => (set + 1).is_power_of_two() && contains(*set, conflicting),
            _ => *set == all,
        };
        let predecessors = set_of(order, |one| precedes(one, next));
        let explains =
            |set: &Set| reads(next).all(|(place, read)| returns(read, order, *set, &next.ops[..place]));
        match condition {
            Condition::Committed
            | Condition::Monotonic
            | Condition::Cursor
            | Condition::Consistent
            | Condition::Repeatable => Some(dependencies),
            _ => (0..=all).filter(|set| contains(*set, predecessors)).filter(is_allowed).find(explains),
        }
    }
}
