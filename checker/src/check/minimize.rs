//! Sound minimization of violations. The result is itself non-linearizable, and any linearization of the full
//! history would also linearize the result, so understanding the result is enough.
//!
//! Each of these removals keeps a linearizable history linearizable:
//! - Everything after some event. Operations pending at that event get an unknown outcome.
//! - Other partitions.
//! - An operation that is [`Class::ReadOnly`] given its result (or lack of one), because it does not change
//!   the state.
//! - An operation's result, because an operation with an unknown outcome can still have the same effect. The
//!   operation itself must stay, since others may depend on it.
//! - If all operations write, read or swap the whole value: every operation that mentions a value from some
//!   set, provided no swap connects that set with another value. A read returns the latest write, and
//!   removing writes cannot put a write between the two. A swap that changed nothing is treated as a read.
//! - An enqueue together with the dequeue of its element, because the other elements keep their order. A
//!   dequeue with an unknown outcome need not have happened.
//!
//! Each removal is tried on halves, quarters and so on, down to single operations, and is kept if the rest is
//! still a violation. A contradiction found by a fast path starts out small: its core, plus the operations
//! that wrote the values involved.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::check::{Options, find_violation};
use crate::engine::budget::{Budget, Wanted};
use crate::engine::fast::begins_with;
use crate::engine::part::Part;
use crate::engine::{OperationOf, decide, known_after};
use crate::evidence::{Found, not_failed};
use crate::history::{History, Operation, Outcome};
use crate::model::{Class, Content, Model, Passage, Reveal, Touch};
use crate::partition::Partitions;
use crate::sorted::by_rank;
use crate::value::Value;

/// Steps of the search that one try may take.
const TRY_STEPS_MAX: u64 = 200_000;

/// Tries at most.
const TRIES_MAX: usize = 2_000;

/// Steps of the search for the core of a report.
const CORE_STEPS_MAX: u64 = 1_000_000;

/// Operations in the core of a report. Many are hard to look through, but what is not proven is worse.
const CORE_MAX: usize = 40;

/// The maximum number of operations whose core is searched if they reveal no values. None of their writes can be removed, so
/// each try is slow.
const OPAQUE_MAX: usize = 60;

/// The maximum number of writes of one key that [`latest_writes`] returns.
const LATEST_MAX: usize = 3;

/// Returns a small, non-linearizable part of `history`, or `None` if no violation is found. Explaining this
/// part is enough to explain the violation.
pub fn minimize<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    options: &Options,
) -> Option<History<M::Op, M::Ret>> {
    let partitions = Partitions::new(model, &history.operations);
    let (number, found) = find_violation(model, history, &partitions, options)?;
    let part = partitions.part::<M>(number, &history.operations);
    let (mut small, event) = match &found {
        Found::Contradiction(contradiction) => {
            let mut members = [&contradiction.core[..], &contradiction.support[..]].concat();
            by_rank(&mut members, |operation| [operation.invoked.event, 0]);
            members.dedup_by_key(|operation| operation.invoked.event);
            (known_after(members.into_iter().cloned(), contradiction.event), contradiction.event)
        }
        Found::Violation(violation) => {
            let event = violation.operation.returned()?.event;
            (known_after(part.iter().cloned(), event), event)
        }
    };
    let deadline = options.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let mut shrinker = Shrinker { model, options, tries: 0, steps_left: u64::MAX, deadline };
    // The search sees a violation one answer ahead, so up to the event alone there may be none.
    if !shrinker.is_violation(&small) {
        small = known_after(part.iter().cloned(), event);
    }
    if !shrinker.is_violation(&small) {
        small = known_after(part.iter().cloned(), usize::MAX);
    }
    shrinker.shrink(&mut small);
    // The failed operation proves nothing, but it explains the violation.
    let suspect = part.iter().find(|operation| operation.returned().is_some_and(|at| at.event == event));
    let failed = suspect.and_then(|suspect| not_failed(model, history, suspect));
    Some(History { operations: small, failed: failed.into_iter().cloned().collect(), notes: Vec::new() })
}

/// The operations of `core` without those that are not needed to leave no order, whatever the others and `support` did by event
/// `event`; `None` if all of them leave one. With `keep_changes` only reads are left out: what made a content explains it, even
/// where its answer is not needed.
pub(crate) fn needed<'a, M: Model>(
    model: &M,
    core: &[&'a OperationOf<M>],
    support: &[&'a OperationOf<M>],
    event: usize,
    keep_changes: bool,
) -> Option<Vec<&'a OperationOf<M>>> {
    let mut members = [core, support].concat();
    by_rank(&mut members, |operation| [operation.invoked.event, 0]);
    members.dedup_by_key(|operation| operation.invoked.event);
    let members = known_after(members.into_iter().cloned(), event);
    let is_enough = |answers: &[&OperationOf<M>]| {
        let mut operations = members.clone();
        for operation in &mut operations {
            if !answers.iter().any(|answered| answered.invoked == operation.invoked) {
                operation.outcome = Outcome::Unknown;
            }
        }
        let mut budget = Budget::new(TRY_STEPS_MAX, usize::MAX, None);
        budget.wanted = Wanted::Verdict;
        decide(model, Part::whole(&operations), &mut budget).is_violation()
    };
    let mut needed = core.to_vec();
    if !is_enough(&needed) {
        return None;
    }
    let is_kept = |operation: &&&OperationOf<M>| {
        keep_changes && model.class(&operation.op, operation.ret()) != Class::ReadOnly
    };
    for operation in core.iter().filter(|operation| !is_kept(operation)) {
        let fewer: Vec<_> =
            needed.iter().copied().filter(|other| other.invoked != operation.invoked).collect();
        if is_enough(&fewer) {
            needed = fewer;
        }
    }
    Some(needed)
}

/// Returns a few operations of the partition that explain its violation. They include `last`, the first operation whose result
/// cannot be linearized. Returns an empty list if no small set is found.
pub(crate) fn core_of<'a, M: Model>(
    model: &M,
    part: Part<'_, 'a, M>,
    last: &OperationOf<M>,
    deadline: Option<Instant>,
    options: &Options,
) -> Vec<&'a OperationOf<M>> {
    let Some(event) = last.returned().map(|returned| returned.event) else {
        return Vec::new();
    };
    let mut shrinker = Shrinker { model, options, tries: 0, steps_left: CORE_STEPS_MAX, deadline };
    let mut small = known_after(part.iter().cloned(), event);
    let is_opaque = |operation: &OperationOf<M>| {
        model.reveal(&operation.op, None) == Reveal::Nothing && !is_read(model, operation)
    };
    if small.len() > OPAQUE_MAX && !model.touches(&last.op, None).is_empty() && small.iter().any(is_opaque) {
        return latest_writes(model, part, last);
    }
    if !shrinker.is_violation(&small) {
        return Vec::new();
    }
    shrinker.shrink(&mut small);
    let answered = || small.iter().filter(|operation| operation.ret().is_some());
    let is_shown = |new: Content<'_>| {
        answered().any(|operation| match model.reveal(&operation.op, operation.ret()) {
            Reveal::Reads(shown) | Reveal::Swaps { expected: shown, .. } => {
                shown == new || new != Content::Absent && begins_with(shown, new)
            }
            _ => false,
        })
    };
    let is_taken = |element: &[u8]| {
        answered().any(|operation| {
            matches!(model.passage(&operation.op, operation.ret()), Some(Passage::Leaves(taken)) if taken == element)
        })
    };
    // Without an answer an operation forbids nothing, and was only left because others may need it. What had returned by then
    // may well explain them; of what had not, only what an answer shows.
    let is_told = |whole: &&'a OperationOf<M>| {
        let had_returned = whole.returned().is_some_and(|returned| returned.event <= event);
        let made = || match (model.reveal(&whole.op, None), model.passage(&whole.op, None)) {
            (Reveal::Writes(new) | Reveal::Swaps { new, .. }, _) => is_shown(new),
            (_, Some(Passage::Comes(element))) => is_taken(element),
            _ => false,
        };
        had_returned || made()
    };
    let whole: BTreeMap<_, _> = part.iter().map(|operation| (operation.invoked.event, operation)).collect();
    let mut told: Vec<_> = small.iter().map(|small| whole[&small.invoked.event]).filter(is_told).collect();
    let replaced = last_replacements(model, told.iter().copied().filter(|it| precedes(it, last)));
    told.retain(|operation| {
        let mut written = model.touches(&operation.op, operation.ret());
        written.retain(|(_, touch)| *touch != Touch::Reads);
        let is_replaced = |key| replaced.get(key).is_some_and(|later| precedes(operation, later));
        let is_read_back = match model.reveal(&operation.op, None) {
            Reveal::Writes(new) | Reveal::Swaps { new, .. } => new != Content::Absent && is_shown(new),
            _ => false,
        };
        written.is_empty() || is_read_back || !written.iter().all(|(key, _)| is_replaced(*key))
    });
    if told.len() > CORE_MAX { Vec::new() } else { told }
}

/// Returns `last`, and the writes that had most recently given its keys their values when it returned.
fn latest_writes<'a, M: Model>(
    model: &M,
    part: Part<'_, 'a, M>,
    last: &OperationOf<M>,
) -> Vec<&'a OperationOf<M>> {
    let returned = |operation: &OperationOf<M>| operation.returned().map_or(usize::MAX, |at| at.event);
    let mut earlier: Vec<_> = part.iter().filter(|operation| returned(operation) <= returned(last)).collect();
    by_rank(&mut earlier, |operation| [returned(operation), 0]);
    let mut core = Vec::from_iter(earlier.pop());
    for (key, _) in model.touches(&last.op, last.ret()) {
        let write = |operation: &&'a OperationOf<M>| {
            let mut touches = model.touches(&operation.op, operation.ret()).into_iter();
            touches.find(|it| it.0 == key && it.1 != Touch::Reads).map(|(_, touch)| (*operation, touch))
        };
        for (operation, touch) in earlier.iter().rev().filter_map(write).take(LATEST_MAX) {
            core.push(operation);
            if touch == Touch::Replaces {
                break;
            }
        }
    }
    by_rank(&mut core, |operation| [operation.invoked.event, 0]);
    core.dedup_by_key(|operation| operation.invoked.event);
    if (2..=CORE_MAX).contains(&core.len()) { core } else { Vec::new() }
}

/// A controller's query counts as a read too, although its answer may settle where shards are.
fn is_read<M: Model>(model: &M, operation: &OperationOf<M>) -> bool {
    [operation.ret(), None].into_iter().any(|ret| model.class(&operation.op, ret) == Class::ReadOnly)
}

fn precedes<O, R>(earlier: &Operation<O, R>, later: &Operation<O, R>) -> bool {
    earlier.returned().is_some_and(|returned| returned.event < later.invoked.event)
}

/// For each key, the last of `operations` to be invoked that replaces its value.
fn last_replacements<'a, M: Model>(
    model: &M,
    operations: impl Iterator<Item = &'a OperationOf<M>>,
) -> BTreeMap<&'a Value, &'a OperationOf<M>> {
    let mut last = BTreeMap::new();
    for operation in operations {
        let touches = model.touches(&operation.op, operation.ret());
        last.extend(
            touches.into_iter().filter(|it| it.1 == Touch::Replaces).map(|(key, _)| (key, operation)),
        );
    }
    last
}

struct Shrinker<'m, M: Model> {
    model: &'m M,
    options: &'m Options,
    tries: usize,
    steps_left: u64,
    deadline: Option<Instant>,
}

impl<M: Model> Shrinker<'_, M> {
    fn is_violation(&mut self, operations: &[OperationOf<M>]) -> bool {
        self.tries += 1;
        let steps_max = self.options.steps_max.min(TRY_STEPS_MAX);
        let mut budget =
            Budget::new(steps_max.min(self.steps_left), self.options.memory_bytes_max, self.deadline);
        budget.wanted = Wanted::Verdict;
        let is_violation = decide(self.model, Part::whole(operations), &mut budget).is_violation();
        self.steps_left = self.steps_left.saturating_sub(budget.steps);
        is_violation
    }

    fn shrink(&mut self, operations: &mut Vec<OperationOf<M>>) {
        let reads = operations.iter().filter(|operation| is_read(self.model, operation));
        let reads: Vec<usize> = reads.map(|operation| operation.invoked.event).collect();
        self.without(operations, reads.iter().map(|read| vec![*read]).collect(), false);
        let mentions = self.mentions(operations);
        self.without(operations, mentions, false);
        let answers = operations.iter().filter(|operation| operation.ret().is_some());
        let answers = answers.map(|operation| vec![operation.invoked.event]).collect();
        self.without(operations, answers, true);
        let mentions = self.mentions(operations);
        self.without(operations, mentions, false);
    }

    /// Takes away whole groups, or their answers, as long as a violation is left. Operations by their first event.
    fn without(&mut self, operations: &mut Vec<OperationOf<M>>, mut groups: Vec<Vec<usize>>, answers: bool) {
        let mut size = groups.len();
        while size > 0 {
            let mut start = 0;
            while start < groups.len() {
                if self.tries >= TRIES_MAX || self.steps_left == 0 {
                    return;
                }
                let end = (start + size).min(groups.len());
                let mut chosen: Vec<usize> = groups[start..end].concat();
                chosen.sort_unstable();
                let is_chosen =
                    |operation: &OperationOf<M>| chosen.binary_search(&operation.invoked.event).is_ok();
                let mut fewer = operations.clone();
                if answers {
                    let taken = fewer.iter_mut().filter(|operation| is_chosen(operation));
                    taken.for_each(|operation| operation.outcome = Outcome::Unknown);
                } else {
                    fewer.retain(|operation| !is_chosen(operation));
                }
                if self.is_violation(&fewer) {
                    *operations = fewer;
                    groups.drain(start..end);
                } else {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    /// The operations that bring or take each element; `None` if this is no queue.
    fn passages(&self, operations: &[OperationOf<M>]) -> Option<Vec<Vec<usize>>> {
        let mut groups: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
        for operation in operations {
            match self.model.passage(&operation.op, operation.ret())? {
                Passage::Comes(element) | Passage::Leaves(element) => {
                    groups.entry(element).or_default().push(operation.invoked.event);
                }
                Passage::MayLeave | Passage::Idle => {}
            }
        }
        Some(groups.into_values().collect())
    }

    /// The operations that mention each group of contents that no swap connects with others, or each element of a queue. Empty
    /// if something else happens.
    fn mentions(&self, operations: &[OperationOf<M>]) -> Vec<Vec<usize>> {
        if let Some(elements) = self.passages(operations) {
            return elements;
        }
        let mut numbers: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
        let mut leader: Vec<usize> = Vec::new();
        let mut mentioned: Vec<(usize, usize)> = Vec::new();
        for operation in operations {
            let is_read = self.model.class(&operation.op, operation.ret()) == Class::ReadOnly;
            let contents = match self.model.reveal(&operation.op, operation.ret()) {
                Reveal::Writes(content) | Reveal::Reads(content) => vec![content],
                Reveal::Swaps { expected, new } if !is_read => vec![expected, new],
                _ => return Vec::new(),
            };
            let mut joined = None;
            for content in contents {
                let fresh = leader.len();
                let number = *numbers.entry(name_of(content)).or_insert(fresh);
                if number == fresh {
                    leader.push(fresh);
                }
                let root = root_of(&leader, number);
                leader[root] = *joined.get_or_insert(root);
            }
            mentioned.push((joined.unwrap_or(0), operation.invoked.event));
        }
        let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (number, event) in mentioned {
            groups.entry(root_of(&leader, number)).or_default().push(event);
        }
        groups.into_values().collect()
    }
}

fn root_of(leader: &[usize], mut number: usize) -> usize {
    while leader[number] != number {
        number = leader[number];
    }
    number
}

/// Contents as bytes that differ if the contents do.
fn name_of(content: Content<'_>) -> Vec<u8> {
    match content {
        Content::Absent => vec![0],
        Content::Number(number) => [&[1][..], &number.to_be_bytes()].concat(),
        Content::Bytes(bytes) => [&[2], bytes].concat(),
        Content::List(list) => [&[3][..], &joined(list.iter())].concat(),
        Content::Set(set) => [&[4][..], &joined(set.iter())].concat(),
    }
}

fn joined<'a>(values: impl Iterator<Item = &'a Value>) -> Vec<u8> {
    let named = |value: &Value| [&value.as_bytes().len().to_be_bytes(), value.as_bytes()].concat();
    values.flat_map(named).collect()
}
