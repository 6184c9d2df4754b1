//! Builds the explanation of a violation: the operations involved and a sentence that states the reason.

use std::collections::BTreeSet;

use memchr::memmem;
use rustc_hash::FxHashSet;

use crate::engine::words::{name, when};
use crate::engine::{Contradiction, OperationOf, Violation};
use crate::history::{Failed, History, Operation, Position};
use crate::model::{Class, Content, Model, Reveal};
use crate::models::register::{RegisterOp, RegisterRet};
use crate::models::store::{Store, StoreHistory};
use crate::report::{Evidence, Report, Role, Verdict, counted};
use crate::sorted::by_rank;
use crate::value::Value;

/// The maximum number of concurrent operations in the evidence. A longer list does not help the reader.
pub(crate) const CONCURRENT_MAX: usize = 16;

/// A violation, found by a fast path or by the search.
pub(crate) enum Found<'a, M: Model> {
    /// Found by a fast path.
    Contradiction(Contradiction<'a, M>),
    /// Found by the search.
    Violation(Violation<'a, M>),
}

/// Adds a violation in the partition `name` to the report.
pub(crate) fn tell<M: Model>(report: &mut Report, model: &M, name: String, found: &Found<'_, M>) {
    match found {
        Found::Contradiction(contradiction) => tell_contradiction(report, model, name, contradiction),
        Found::Violation(violation) => tell_violation(report, model, name, violation),
    }
}

/// Describes `operation` and its role in the violation.
pub(crate) fn evidence<M: Model>(model: &M, role: Role, operation: &OperationOf<M>) -> Evidence {
    Evidence {
        role,
        process: operation.process,
        operation: model.describe(&operation.op, operation.ret()),
        invoked_event: operation.invoked.event,
        invoked_line: operation.invoked.line,
        returned_line: operation.returned().map(|returned| returned.line),
        invoked_ns: operation.invoked.time_ns.get(),
        returned_ns: operation.returned().and_then(|returned| returned.time_ns.get()),
    }
}

fn tell_contradiction<M: Model>(
    report: &mut Report,
    model: &M,
    name: String,
    contradiction: &Contradiction<'_, M>,
) {
    let Contradiction { core, sentence, event, before, .. } = contradiction;
    let unplaceable =
        |operation: &&&OperationOf<M>| operation.returned().is_some_and(|at| at.event == *event);
    let last = core.iter().find(unplaceable).map(|operation| evidence(model, Role::Unplaceable, operation));
    let others = core.iter().filter(|operation| !unplaceable(operation));
    report.core =
        last.into_iter().chain(others.map(|other| evidence(model, Role::Conflict, other))).collect();
    report.verdict = Verdict::Violation;
    report.states = before.iter().map(|(_, state)| model.describe_state(state)).collect();
    let prefix = before.as_ref().map(|(prefix, _)| *prefix);
    let before = match prefix {
        None => String::new(),
        Some(0) => "; no operation had completed earlier".to_owned(),
        Some(1) => "; the history is linearizable up to the first completed operation".to_owned(),
        Some(prefix) => format!("; the first {prefix} completed operations are linearizable"),
    };
    report.reason = Some(format!("{name}: not linearizable: {sentence}{before}"));
    report.prefix = prefix;
    report.partition = Some(name);
}

fn tell_violation<M: Model>(report: &mut Report, model: &M, name: String, violation: &Violation<'_, M>) {
    let evidence = |role: Role, operation: &OperationOf<M>| evidence(model, role, operation);
    let mut core = vec![evidence(Role::Unplaceable, violation.operation)];
    for operation in violation.dead_ends.iter().filter_map(|end| end.made_by) {
        let evidence = evidence(Role::Before, operation);
        if !core.contains(&evidence) {
            core.push(evidence);
        }
    }
    if violation.core.is_empty() {
        // List operations with unknown outcome last, because a linearization may omit them.
        let mut concurrent = violation.concurrent.clone();
        concurrent.retain(|operation| !violation.dead_ends.iter().any(|end| end.made_by == Some(operation)));
        by_rank(&mut concurrent, |operation| {
            [usize::from(operation.ret().is_none()), operation.invoked.event]
        });
        let concurrent = concurrent.iter().take(CONCURRENT_MAX);
        core.extend(concurrent.map(|operation| evidence(Role::Concurrent, operation)));
    } else {
        core.truncate(1);
        let others = violation.core.iter().filter(|operation| **operation != violation.operation);
        core.extend(others.map(|operation| evidence(Role::Conflict, operation)));
    }
    report.verdict = Verdict::Violation;
    report.states = violation.dead_ends.iter().map(|end| model.describe_state(&end.state)).collect();
    report.reason = Some(reason(model, &name, violation, &report.states));
    report.prefix = violation.is_first.then_some(violation.prefix);
    report.partition = Some(name);
    report.core = core;
}

fn reason<M: Model>(model: &M, partition: &str, violation: &Violation<'_, M>, states: &[String]) -> String {
    let others: Vec<_> =
        violation.core.iter().copied().filter(|other| *other != violation.operation).collect();
    let core = match (violation.core.len(), others.len()) {
        (0, _) => String::new(),
        (_, 0) => "; this result is impossible regardless of the other operations".to_owned(),
        (_, few) if few < NAMED_MAX => {
            format!("; it conflicts with {}", listed(model, &others))
        }
        (_, many) => format!("; it conflicts with the {many} other operations listed"),
    };
    if !violation.is_first {
        let before = counted(violation.prefix, "operation");
        let name = name(model, violation.operation);
        return format!(
            "{partition}: not linearizable: no valid order exists for {name} and the {before} that completed earlier{core}"
        );
    }
    let impossible = impossible(model, partition, violation.prefix, violation.operation);
    let more = if violation.more { ", …" } else { "" };
    format!("{impossible} {}{more}{core}", states.join(", "))
}

/// The maximum number of operations that a sentence names. Larger sets appear only in the evidence list.
const NAMED_MAX: usize = 6;

/// Joins operations into an English list.
fn listed<M: Model>(model: &M, operations: &[&OperationOf<M>]) -> String {
    let names: Vec<String> = operations.iter().map(|operation| name(model, operation)).collect();
    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => String::new(),
    }
}

/// Replaces the contradiction's core and sentence with `needed`, unless `needed` is empty or the sentence already names
/// exactly these operations.
pub(crate) fn tell_of<'a, M: Model>(
    contradiction: &mut Contradiction<'a, M>,
    model: &M,
    needed: Vec<&'a OperationOf<M>>,
) {
    if !needed.is_empty() && (needed.len() != contradiction.core.len() || !contradiction.is_told) {
        contradiction.sentence = together(model, &needed);
        contradiction.core = needed;
    }
}

/// Returns a sentence stating that `operations` cannot be linearized.
fn together<M: Model>(model: &M, operations: &[&OperationOf<M>]) -> String {
    match operations.len() {
        1 => format!("no valid order exists for {}", listed(model, operations)),
        few if few <= NAMED_MAX => {
            format!("no valid order exists for these operations: {}", listed(model, operations))
        }
        many => format!("no valid order exists for the {many} operations listed"),
    }
}

/// Returns a sentence stating that a result is impossible after the first `prefix` completions. The caller appends the
/// possible states.
pub(crate) fn impossible<M: Model>(
    model: &M,
    partition: &str,
    prefix: usize,
    operation: &OperationOf<M>,
) -> String {
    let position = match prefix {
        0 => "for the first completed operation".to_owned(),
        1 => "after the first completed operation".to_owned(),
        _ => format!("after the first {prefix} completed operations"),
    };
    let mut name = name(model, operation);
    // Keys and values may contain an arrow too, so the result is located by the length of the request.
    if let Some(request) = model.describe(&operation.op, None).strip_suffix(" -> unknown")
        && let Some(result) = name.strip_prefix(&format!("{request} -> "))
    {
        name = format!("{request} returned {result}");
    }
    format!("{partition}: not linearizable: {name}, which is impossible {position}; possible values include")
}

/// Returns the operation whose result is impossible.
fn unplaceable<'a, M: Model>(
    report: &Report,
    history: &'a History<M::Op, M::Ret>,
) -> Option<&'a OperationOf<M>> {
    let evidence = report.core.first().filter(|evidence| evidence.role == Role::Unplaceable)?;
    evidence.find(&history.operations).map(|number| &history.operations[number])
}

/// Whether an operation invoked at `invoked` could have taken effect before `suspect` returned.
fn asked_in_time<O, R>(suspect: &Operation<O, R>, invoked: Position) -> bool {
    suspect.returned().is_none_or(|returned| invoked.event < returned.event)
}

/// Returns the failed operations on the key of `suspect` that were invoked before `suspect` returned.
fn failed_in_time<'a, M: Model>(
    model: &M,
    history: &'a History<M::Op, M::Ret>,
    suspect: &OperationOf<M>,
) -> impl Iterator<Item = &'a Failed<M::Op>> {
    let key = model.key(&suspect.op);
    let failed = history.failed.iter().filter(|failed| asked_in_time(suspect, failed.invoked));
    failed.filter(move |failed| model.key(&failed.op) == key)
}

/// Returns the bytes that an operation writes or appends.
fn text_in(made: Reveal<'_>) -> Option<&[u8]> {
    match made {
        Reveal::Appends(new)
        | Reveal::Writes(Content::Bytes(new))
        | Reveal::Swaps { new: Content::Bytes(new), .. } => Some(new),
        _ => None,
    }
}

/// The maximum number of failed operations that are compared with all other operations.
const SUSPECTS_MAX: usize = 100;

/// Finds an operation that was recorded as failed but appears to have taken effect: `suspect` observed a value that no
/// other operation wrote or appended.
pub(crate) fn not_failed<'a, M: Model>(
    model: &M,
    history: &'a History<M::Op, M::Ret>,
    suspect: &OperationOf<M>,
) -> Option<&'a Failed<M::Op>> {
    let changes = |operation: &OperationOf<M>| model.class(&operation.op, operation.ret()) != Class::ReadOnly;
    let content = match model.reveal(&suspect.op, suspect.ret()) {
        Reveal::Reads(content) => content,
        Reveal::Swaps { expected, .. } if changes(suspect) => expected,
        _ => return None,
    };
    let key = model.key(&suspect.op);
    let others = || {
        let others = history.operations.iter().filter(|other| other.invoked != suspect.invoked);
        let others = others.filter(|other| asked_in_time(suspect, other.invoked));
        let others = others.filter(|other| model.key(&other.op) == key && changes(other));
        // Ignore the result, which may hide the written value.
        let made = others.map(|other| model.reveal(&other.op, None));
        made.chain(model.initial().map(Reveal::Writes))
    };
    let left = |made: Reveal<'_>| match made {
        Reveal::Writes(new) | Reveal::Swaps { new, .. } => new == content,
        _ => false,
    };
    // If other operations could have produced the value, the read is merely stale.
    if others().any(left) || matches!(content, Content::Bytes(text) if is_made_of(text, others())) {
        return None;
    }
    let elements: FxHashSet<&[u8]> = match content {
        Content::List(list) => list.iter().map(Value::as_bytes).collect(),
        Content::Set(set) => set.iter().map(Value::as_bytes).collect(),
        _ => FxHashSet::default(),
    };
    let explains = |made: Reveal<'_>| match (made, content) {
        (Reveal::Appends(new), Content::Bytes(text)) => !new.is_empty() && memmem::find(text, new).is_some(),
        (Reveal::Appends(new), _) => elements.contains(new),
        (made, _) => left(made),
    };
    let is_text = matches!(content, Content::Bytes(_));
    let appended = |made: Reveal<'_>, new: &[u8]| match made {
        Reveal::Appends(other) if !is_text => other == new,
        made => text_in(made).is_some_and(|other| memmem::find(other, new).is_some()),
    };
    let is_alone = |failed: &&Failed<M::Op>| match model.reveal(&failed.op, None) {
        Reveal::Appends(new) => !others().any(|made| appended(made, new)),
        _ => true,
    };
    let suspects = failed_in_time(model, history, suspect);
    let mut suspects = suspects.filter(|failed| explains(model.reveal(&failed.op, None))).take(SUSPECTS_MAX);
    suspects.find(is_alone)
}

/// The maximum number of bytes that [`is_made_of`] compares. Beyond that, it returns true.
const COMPARED_BYTES_MAX: usize = 10_000_000;

/// Whether `text` consists of an optional written value followed by appended values from `made`, in any order.
fn is_made_of<'a>(text: &[u8], made: impl Iterator<Item = Reveal<'a>>) -> bool {
    let (mut written, mut appended) = (FxHashSet::default(), FxHashSet::default());
    for made in made {
        match made {
            Reveal::Appends(piece) => appended.insert(piece),
            Reveal::Writes(Content::Bytes(piece)) | Reveal::Swaps { new: Content::Bytes(piece), .. } => {
                written.insert(piece)
            }
            _ => continue,
        };
    }
    let lengths: BTreeSet<usize> = appended.iter().map(|piece: &&[u8]| piece.len()).collect();
    let begins = written.iter().filter(|piece| !piece.is_empty() && text.starts_with(piece));
    // Offsets at which an appended piece may start.
    let mut ends: BTreeSet<usize> = begins.map(|piece| piece.len()).chain([0]).collect();
    let mut compared = 0;
    while let Some(begin) = ends.pop_first().filter(|begin| *begin < text.len()) {
        for length in lengths.range(1..=text.len() - begin) {
            compared += length;
            if appended.contains(&text[begin..begin + length]) {
                ends.insert(begin + length);
            }
        }
        if compared > COMPARED_BYTES_MAX || ends.contains(&text.len()) {
            return true;
        }
    }
    false
}

/// Adds to the reason the failed operation that would explain the observed value. Returns false if there is none.
pub(crate) fn suspect_failed<M: Model>(
    report: &mut Report,
    model: &M,
    history: &History<M::Op, M::Ret>,
) -> bool {
    let suspect = unplaceable::<M>(report, history);
    let failed = suspect.and_then(|suspect| not_failed(model, history, suspect));
    let (Some(failed), Some(reason)) = (failed, &mut report.reason) else { return false };
    let request = model.describe(&failed.op, None);
    let request = request.strip_suffix(" -> unknown").unwrap_or(&request);
    let when = when(failed.invoked, Some(failed.returned));
    reason.push_str(&format!(
        "; the value matches a request of process {} that was recorded as failed: {request}{when}",
        failed.process
    ));
    true
}

/// Suggests `--initial` if an unspecified initial value could explain the violation. This requires that the impossible
/// operation observed a value, that no operation on its key completed before it was invoked, and that no failed
/// operation tried to write any part of the value.
pub(crate) fn suspect_initial<M: Model>(report: &mut Report, model: &M, history: &History<M::Op, M::Ret>) {
    let Some(suspect) = unplaceable::<M>(report, history) else { return };
    let (Reveal::Reads(Content::Bytes(shown)) | Reveal::Swaps { expected: Content::Bytes(shown), .. }) =
        model.reveal(&suspect.op, suspect.ret())
    else {
        return;
    };
    let key = model.key(&suspect.op);
    let is_earlier = |operation: &OperationOf<M>| {
        operation.returned().is_some_and(|returned| returned.event < suspect.invoked.event)
            && model.key(&operation.op) == key
    };
    // A failed write may have taken effect anyway, and suggesting `--initial` would hide that bug.
    let may_have_left_it = |failed: &Failed<M::Op>| {
        text_in(model.reveal(&failed.op, None))
            .is_some_and(|new| new.is_empty() == shown.is_empty() && memmem::find(shown, new).is_some())
    };
    let begins_empty = matches!(model.initial(), Some(Content::Absent));
    let is_first = !history.operations.iter().any(is_earlier)
        && !failed_in_time(model, history, suspect).any(may_have_left_it);
    if begins_empty && is_first {
        hint_at_initial(report);
    }
}

/// Appends the `--initial` suggestion to the reason.
pub(crate) fn hint_at_initial(report: &mut Report) {
    if let Some(reason) = &mut report.reason {
        reason.push_str("; if this is the initial value, specify it with --initial");
    }
}

/// Explains why Knossos may accept this history, if the violation involves a register read that returned nil.
pub(crate) fn explain_nil_read(report: &mut Report, history: &History<RegisterOp, RegisterRet>) {
    let involved =
        report.core.iter().filter(|evidence| matches!(evidence.role, Role::Unplaceable | Role::Conflict));
    let mut involved = involved.filter_map(|evidence| evidence.find(&history.operations));
    let has_nil_read =
        involved.any(|number| history.operations[number].ret() == Some(&RegisterRet::Value(None)));
    if let Some(reason) = report.reason.as_mut().filter(|_| has_nil_read) {
        reason.push_str(
            "; note: here a read of nil means that the register was never written, whereas Knossos treats nil as an unknown \
             result and accepts it in any state; if the result is unknown, record the read as :info or :fail",
        );
    }
}

/// Names the store's promise that a violation breaks, if it is more specific than linearizability.
pub(crate) fn name_promise(report: &mut Report, model: &Store, history: &StoreHistory) {
    let Some(suspect) = unplaceable::<Store>(report, history) else { return };
    let core: Vec<_> = report.core.iter().filter_map(|evidence| evidence.find(&history.operations)).collect();
    let (Some(diagnosis), Some(partition), Some(reason)) =
        (model.diagnose(history, &core), &report.partition, &mut report.reason)
    else {
        return;
    };
    let start = format!("{partition}: not linearizable: ");
    let others: Vec<_> = diagnosis.proof.iter().map(|number| &history.operations[*number]).collect();
    let mut details = reason.strip_prefix(&start).unwrap_or(reason).to_owned();
    if diagnosis.is_complete {
        details = name(model, suspect);
        report.core.truncate(1);
    }
    let is_new =
        |other: &&OperationOf<Store>| report.core.iter().all(|it| it.invoked_event != other.invoked.event);
    let others: Vec<_> = others.into_iter().filter(is_new).collect();
    if !others.is_empty() {
        let also = if diagnosis.is_complete { "" } else { "also " };
        details += &format!("; it {also}conflicts with {}", listed(model, &others));
    }
    *reason = format!("{start}{}: {details}", diagnosis.sentence);
    report.core.extend(others.into_iter().map(|other| evidence(model, Role::Conflict, other)));
}
