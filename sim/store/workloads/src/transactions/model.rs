//! Checks the calls against the applied writes, key by key.
//!
//! For each key of a call, there must be a state that the key had during the call, and in which the reference model gives the
//! call's results and the key's next state. Every applied write must belong to one call. The isolation checker covers the order
//! between different keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use eraft_proto::txn::{self as pb, Action, compare::Expected};
use eraft_sim_oracles::observer::transactions::{Applied, Cause, Change, PREFIX, elements, writer_of};
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::{At, Key, Statement};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{TXN_SERIALIZABLE, VERSION_RISES};
use eraft_sim_pure::reference::transaction::KeyState;
use eraft_sim_pure::statement;

use super::calls::LEASE_OF_LOCK;
use super::inputs::{GUARDED, MUTEX};
use super::{Call, Failure, Outcome, words};

/// The number of a key's states that a violation lists.
const SHOWN_STATES_MAX: usize = 8;

/// Changes, as their keys and numbers.
type Changes = BTreeSet<(Bytes, usize)>;

impl Call {
    pub(super) fn branch(&self, succeeded: bool) -> &[pb::Operation] {
        if succeeded { &self.transaction.then } else { &self.transaction.otherwise }
    }

    /// Whether a loss of entries may have split the call, or let it be executed again.
    pub(super) fn is_affected_by_loss(&self, applied: &Applied) -> bool {
        let ended = self.end.as_ref().map_or(Duration::MAX, |(ended, _)| self.repeated_until.max(*ended));
        let operations = self.branch(true).iter().chain(self.branch(false));
        let keys = operations.map(|it| &it.key).chain(self.transaction.compares.iter().map(|it| &it.key));
        // The idempotency record of a call that has written no key can be lost too.
        let has_lost_record = !self.repeated_until.is_zero() && self.has_lost_record(applied);
        let mut losses = applied.losses.iter().filter(|loss| loss.overlaps(self.begun, ended));
        let is_affected =
            losses.any(|loss| has_lost_record || keys.clone().any(|key| loss.keys.contains(key)));
        Exemption::LostTransactions.applies(is_affected)
    }

    pub(super) fn has_lost_record(&self, applied: &Applied) -> bool {
        self.idempotency_key.as_ref().is_some_and(|key| applied.records.is_lost(key))
    }

    /// Returns the deletions that a call which a loss has affected may have made, each with its key. It deletes a state that the key
    /// had during the call or that a loss has restored, and each loss lets it do so once more.
    fn possible_deletions(&self, applied: &Applied) -> Vec<(Bytes, Vec<usize>)> {
        let operations = self.branch(true).iter().chain(self.branch(false));
        let keys: BTreeSet<_> =
            operations.filter(|it| it.action() == Action::Delete).map(|it| &it.key).collect();
        let ended = self.end.as_ref().map_or(Duration::MAX, |(ended, _)| self.repeated_until.max(*ended));
        let losses: Vec<_> = applied.losses.iter().filter(|loss| loss.overlaps(self.begun, ended)).collect();
        let until = losses.iter().map(|loss| loss.at).fold(ended, Duration::max);
        let of_key = |key: &Bytes| {
            let is_possible = |pair: &[Change]| {
                pair[0].at <= until && pair[1].at >= self.begun && pair[1].written.value.is_none()
            };
            let pairs = (1..).zip(applied.changes(key).windows(2));
            let numbers = pairs.filter(|(_, pair)| is_possible(pair)).map(|(number, _)| number).collect();
            std::iter::repeat_n((key.clone(), numbers), 1 + losses.len())
        };
        keys.into_iter().flat_map(of_key).collect()
    }

    /// Returns the states that a key had during the call, with their numbers.
    pub(super) fn states<'a>(
        &self,
        changes: &'a [Change],
    ) -> impl Iterator<Item = (usize, &'a Change)> + use<'a> {
        let first = changes.partition_point(|change| change.at < self.begun).saturating_sub(1);
        let ended = self.end.as_ref().map_or(Duration::MAX, |(ended, _)| *ended);
        changes.iter().enumerate().skip(first).take_while(move |(_, change)| change.at <= ended)
    }

    /// Returns the changes that the call may have made if it has executed the given branch.
    fn explain(
        &self,
        succeeded: bool,
        results: Option<&[KeyState]>,
        applied: &Applied,
    ) -> Result<Changes, Statement> {
        let (compares, branch) = (&self.transaction.compares, self.branch(succeeded));
        if results.is_some_and(|results| results.len() != branch.len()) {
            return Err("that branch has another number of operations".into());
        }
        let keys: BTreeSet<&Bytes> =
            compares.iter().map(|it| &it.key).chain(branch.iter().map(|it| &it.key)).collect();
        let (mut made, mut may_fail) = (Changes::new(), false);
        for key in keys {
            let (changes, mut fits) = (applied.changes(key), false);
            for (number, change) in self.states(changes) {
                let state = change.state();
                let holds = compares.iter().filter(|it| it.key == key).all(|it| state.satisfies(it));
                let next = changes
                    .get(number + 1)
                    .filter(|next| next.cause == Cause::Write)
                    .map(|next| &next.written);
                if let Some(writes) =
                    self.execute(branch, results, key, change, next).filter(|_| holds || !succeeded)
                {
                    (fits, may_fail) = (true, may_fail || !holds);
                    made.extend(writes.then(|| (key.clone(), number + 1)));
                }
            }
            if !fits {
                let next = self.states(changes).last().and_then(|(number, _)| changes.get(number + 1));
                let shown = self.states(changes).map(|(_, change)| change).take(SHOWN_STATES_MAX).chain(next);
                let history = shown.map(|it| {
                    statement!(
                        "From {at}, {key} had {state}.",
                        at = wording::ms(it.at),
                        key = Key(key),
                        state = words::state(&it.state())
                    )
                    .to_string()
                });
                let why = statement!(
                    "no state that {key} had during the call explains that result and the key's next write",
                    key = Key(key)
                );
                return Err(why.evidence(history));
            }
        }
        if succeeded || may_fail { Ok(made) } else { Err("all its comparisons held".into()) }
    }

    /// Executes the operations on `key` in the state `before`. Returns whether they write, or `None` if they contradict the
    /// `results` or the key's `next` state.
    fn execute(
        &self,
        branch: &[pb::Operation],
        results: Option<&[KeyState]>,
        key: &Bytes,
        before: &Change,
        next: Option<&KeyState>,
    ) -> Option<bool> {
        let (stored, mut state) = (next.cloned().unwrap_or_default(), before.state());
        for (place, operation) in branch.iter().enumerate().filter(|(_, it)| it.key == key) {
            if state.rejects(operation) {
                return None;
            }
            let reported = results.map(|results| &results[place]);
            // A value that the same transaction deletes again is never stored, so only its result has its version.
            let version =
                reported.filter(|_| !writes_value(branch, key)).map_or(stored.version, |it| it.version);
            let lease = if operation.lease == LEASE_OF_LOCK { stored.lease } else { operation.lease };
            let result = state.execute(&pb::Operation { lease, ..operation.clone() }, version);
            if reported.is_some_and(|it| if self.is_plain { it.value != result.value } else { *it != result })
            {
                return None;
            }
        }
        let writes = state != before.state();
        (!writes || next == Some(&state)).then_some(writes)
    }
}

/// Whether the last write to `key` leaves a value.
fn writes_value(branch: &[pb::Operation], key: &Bytes) -> bool {
    let last = branch.iter().rfind(|it| it.key == key && it.action() != Action::Get);
    last.is_some_and(|last| last.action() != Action::Delete)
}

/// The part of txn.serializable that needs no order between keys.
pub(super) fn check_calls(calls: &[Call], applied: &Applied) -> Result<(), Failure> {
    let (mut explained, mut deletions) = (Changes::new(), Vec::new());
    let name = |number: usize| calls.get(number).map(|call| words::call(number, call));
    let is_affected = |call: usize| calls.get(call).is_some_and(|call| call.is_affected_by_loss(applied));
    for (number, call) in calls.iter().enumerate() {
        match &call.end {
            // A deletion does not name its call.
            _ if is_affected(number) => deletions.extend(call.possible_deletions(applied)),
            Some((_, outcome @ Outcome::Executed { succeeded, results })) => {
                explained.extend(call.explain(*succeeded, Some(results), applied).map_err(|why| {
                    // The key that contradicts the result comes before the call's other keys.
                    let message = statement!(
                        "{call} returned {actual}, but {why}",
                        why,
                        call = words::call(number, call),
                        actual = words::outcome(outcome)
                    );
                    (TXN_SERIALIZABLE, message)
                })?);
            }
            Some(_) => {}
            None => explained
                .extend([true, false].into_iter().flat_map(|it| call.explain(it, None, applied)).flatten()),
        }
    }
    // Each deletion goes to the call whose last chance comes first.
    deletions.sort_by_key(|(_, numbers)| numbers.last().copied());
    for (key, numbers) in deletions {
        let is_open = |number: &usize| {
            applied.changes(&key)[*number].cause == Cause::Write
                && applied.restored_by(&key, *number).is_none()
                && !explained.contains(&(key.clone(), *number))
        };
        let first = numbers.into_iter().find(is_open);
        explained.extend(first.map(|number| (key, number)));
    }
    for (key, changes) in &applied.keys {
        if let Some(Change { written, at, .. }) = changes.iter().find(|change| change.was_locked) {
            let message = statement!(
                "{key} was set to {actual} at {at} while another transaction had locked it, between that \
                 transaction's prepare and its decision",
                key = Key(key),
                actual = words::state(written),
                at = At(*at)
            );
            return Err((TXN_SERIALIZABLE, message));
        }
        // kv.linearizable checks the values of the other clients' keys.
        if !key.starts_with(PREFIX.as_bytes()) {
            continue;
        }
        let mut writers = BTreeSet::new();
        for (number, change) in changes.iter().enumerate().skip(1).filter(|(_, it)| it.cause == Cause::Write)
        {
            let what = match last_writer(change) {
                writer if writer.is_some_and(is_affected) || applied.restored_by(key, number).is_some() => {
                    continue;
                }
                // A waiter tries again with a new lease after an unknown outcome.
                Some(call) if !writers.insert((call, (key == MUTEX).then_some(change.written.lease))) => {
                    statement!("because {call} was executed a second time", call = name(call))
                }
                _ if explained.contains(&(key.clone(), number)) => continue,
                Some(call) => statement!(
                    "although {call} was rejected, or was not executed as a whole",
                    call = name(call)
                ),
                None => "which no call explains".into(),
            };
            let message = statement!(
                "{key} was set to {actual} at {at}, {what}",
                key = Key(key),
                actual = words::state(&change.written),
                at = At(change.at),
                what
            );
            return Err((TXN_SERIALIZABLE, message));
        }
    }
    check_tokens(calls, applied)
}

/// Checks that the fencing tokens of the guarded writes rise.
fn check_tokens(calls: &[Call], applied: &Applied) -> Result<(), Failure> {
    let token = |change| {
        let call = calls.get(last_writer(change)?).filter(|call| !call.is_affected_by_loss(applied))?;
        let Some(Expected::Created(token)) = call.transaction.compares.first()?.expected else { return None };
        // A loss can bring back an earlier holder of the lock.
        let losses =
            applied.losses.iter().filter(|it| it.at <= call.begun && it.keys.contains(MUTEX.as_bytes()));
        Some((losses.count(), token))
    };
    let changes = applied.changes(GUARDED.as_bytes()).iter().enumerate();
    let written = changes.filter(|(number, _)| applied.restored_by(&GUARDED.into(), *number).is_none());
    let tokens: Vec<_> = written.filter_map(|(_, change)| token(change)).collect();
    if tokens.is_sorted() {
        Exemption::LostToken.applies(!tokens.is_sorted_by_key(|(_, token)| *token));
        return Ok(());
    }
    let descent = tokens.windows(2).find(|pair| pair[0] > pair[1]).expect("the tokens are not sorted");
    let message = statement!(
        "a guarded write to {key} was executed with the fencing token {actual}, after one with the higher \
         token {higher}",
        key = Key(GUARDED),
        actual = descent[1].1,
        higher = descent[0].1
    );
    Err((TXN_SERIALIZABLE, message))
}

fn last_writer(change: &Change) -> Option<usize> {
    Some(writer_of(elements(change.written.value.as_ref()?).last()?)?.0)
}

/// Whether change `number` of `key` directly follows a loss, and equals a change that this loss has undone.
fn is_redone(applied: &Applied, key: &Bytes, number: usize) -> bool {
    let changes = applied.changes(key);
    let Some(loss) = number.checked_sub(1).and_then(|before| applied.restored_by(key, before)) else {
        return false;
    };
    let is_same = |earlier: &Change| earlier.at >= loss.since && earlier.written == changes[number].written;
    loss.kept.0 != 0 && changes[..number - 1].iter().any(is_same)
}

/// version.rises. The model has compared these versions with those that clients got.
pub(super) fn check_versions(applied: &Applied, had_wrong_clock: bool) -> Result<(), Failure> {
    for (key, changes) in &applied.keys {
        let mut highest = 0;
        for (number, version) in changes.iter().map(|it| it.state().version).enumerate() {
            match applied.restored_by(key, number) {
                // The version floor covers only clocks that are less than its margin ahead.
                Some(loss) if Exemption::LostVersions.applies(loss.kept.0 == 0 && had_wrong_clock) => {
                    highest = 0
                }
                // A prepared transaction has reserved its version. If its commit was lost, it writes the same state again.
                None if Exemption::RedoneWrite.applies(is_redone(applied, key, number)) => {}
                None if (1..=highest).contains(&version) => {
                    let at = changes[number].at;
                    let has_lost = applied.losses.iter().any(|loss| loss.at <= at);
                    let when = if has_lost { ", after a forced recovery or a loss of disks" } else { "" };
                    let message = statement!(
                        "{key} had version {highest}, and got version {actual} at {at}{when}; versions \
                         must only rise",
                        key = Key(key),
                        actual = version,
                        at = wording::ms(at)
                    );
                    return Err((VERSION_RISES, message));
                }
                _ => highest = highest.max(version),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::inputs::{fill_values, only, operation};
    use super::*;

    /// Violates txn.serializable.
    #[test]
    fn check_calls_rejects_partial_repeated_and_refused_writes() {
        let mut transaction = only([operation(Action::Append, "t/l0"), operation(Action::Append, "t/l1")]);
        fill_values(&mut transaction, 0);
        let check = |end: Option<Outcome>, appends: [usize; 2]| {
            let mut applied = Applied::default();
            for (operation, appends) in transaction.then.iter().zip(appends) {
                let (mut state, mut changes) = (KeyState::default(), vec![Change::default()]);
                for version in 1..=appends as u64 {
                    state.execute(operation, version);
                    changes.push(Change {
                        written: state.clone(),
                        at: Duration::from_secs(1),
                        ..Change::default()
                    });
                }
                applied.keys.insert(operation.key.clone(), changes);
            }
            let end = end.map(|outcome| (Duration::from_secs(2), outcome));
            check_calls(&[Call { transaction: transaction.clone(), end, ..Call::default() }], &applied)
                .is_ok()
        };
        assert!(check(None, [0, 0]) && check(None, [1, 1]) && check(Some(Outcome::NotExecuted), [0, 0]));
        assert!(!check(None, [1, 0]) && !check(None, [2, 2]) && !check(Some(Outcome::NotExecuted), [1, 1]));
    }
}

#[cfg(test)]
#[path = "model_loss_tests.rs"]
mod loss_tests;
