//! Names the promise that a violation breaks. This affects no verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use memchr::memmem;

use super::call::{Request, Step, Verb};
use super::refute::Refutation;
use super::{Store, StoreHistory, StoreOp, StoreRet, text};
use crate::history::Operation;
use crate::value::Value;

type StoreOperation = Operation<StoreOp, StoreRet>;

/// A broken promise.
pub(crate) struct Diagnosis {
    pub(crate) sentence: String,
    /// The operations that show it together with the impossible one.
    pub(crate) proof: Vec<usize>,
    /// Whether the search's evidence is unnecessary.
    pub(crate) is_complete: bool,
}

impl Store {
    /// `core` has the numbers of the operations in the evidence, and starts with the impossible one.
    pub(crate) fn diagnose(&self, history: &StoreHistory, core: &[usize]) -> Option<Diagnosis> {
        let operation = &history.operations[*core.first()?];
        let Some(refutation) = &operation.op.refutation else {
            let mut others = core[1..].iter().rev().copied().chain(previous_holder(history, operation));
            return others
                .find_map(|other| self.lock_conflict(history, operation, other))
                .or_else(|| self.repeated_write(history, operation));
        };
        match refutation {
            Refutation::Revoked { lease, by } => {
                let by = if *by == 0 { String::new() } else { format!(" by {}", text::time(*by)) };
                let sentence =
                    format!("lease {lease} was alive again after its revocation had been acknowledged{by}");
                Some(Diagnosis { sentence, proof: Vec::new(), is_complete: true })
            }
            Refutation::Version { key, version, floor } => {
                let is_lock = matches!(*operation.op.request, Request::Lock { .. });
                let noun = if is_lock { "fencing token" } else { "version" };
                let sentence = no_rise(noun, key, floor.version, *version);
                let number =
                    |request| history.operations.iter().position(|it| Arc::ptr_eq(&it.op.request, request));
                let proof =
                    [&floor.shown_by].into_iter().chain(&floor.raised_by).filter_map(number).collect();
                Some(Diagnosis { sentence, proof, is_complete: true })
            }
        }
    }

    /// Compares an impossible acquisition of a lock with the earlier one that has this `number`.
    fn lock_conflict(
        &self,
        history: &StoreHistory,
        later: &StoreOperation,
        number: usize,
    ) -> Option<Diagnosis> {
        let earlier = &history.operations[number];
        let ((key, token), (other_key, other_token)) = (acquisition(later)?, acquisition(earlier)?);
        let deadline = earlier.op.action.deadlines().next().filter(|_| key == other_key)?;
        let sentence = match self.earliest(deadline) > later.ret()?.latest {
            true => format!("lock {key} has two holders, with the fencing tokens {other_token} and {token}"),
            false => (token <= other_token).then(|| no_rise("fencing token", key, other_token, token))?,
        };
        Some(Diagnosis { sentence, proof: vec![number], is_complete: false })
    }

    /// Finds the latest write that was sent several times with one idempotency key, and whose second effect `read` may show.
    fn repeated_write(&self, history: &StoreHistory, read: &StoreOperation) -> Option<Diagnosis> {
        let (executed, returned) = (&read.ret()?.executed, read.returned()?);
        let steps = read.op.request.transaction()?.branch(executed.succeeded).iter().zip(&executed.results);
        let found: BTreeMap<_, _> =
            steps.filter(|(step, _)| step.op == Verb::Get).map(|(step, item)| (&step.key, item)).collect();
        let is_shown = |step: &Step| {
            let Some(item) = found.get(&step.key) else { return false };
            let written = step.written();
            match (step.op, item.as_ref().and_then(|item| item.value.as_ref())) {
                (Verb::Append, Some(value)) => {
                    !written.as_bytes().is_empty()
                        && memmem::find_iter(value.as_bytes(), written.as_bytes()).count() > 1
                }
                (Verb::Put, Some(value)) => *value == written,
                (verb, value) => verb == Verb::Delete && value.is_none(),
            }
        };
        let mut sent = BTreeMap::new();
        let calls = self.facts.calls.operations.iter().filter_map(|call| call.op.transaction());
        calls.filter_map(|it| it.idempotency_key.as_ref()).for_each(|key| *sent.entry(key).or_insert(0) += 1);
        history.operations.iter().enumerate().rev().find_map(|(number, it)| {
            let write = it.op.request.transaction().filter(|_| it.invoked.event < returned.event)?;
            let key = write.idempotency_key.as_ref().filter(|key| sent[key] > 1)?;
            write.steps().any(is_shown).then(|| Diagnosis {
                sentence: format!("a write that was sent {} times with the idempotency key {key:?} may have taken effect twice", sent[key]),
                proof: vec![number], is_complete: false,
            })
        })
    }
}

/// The key and the fencing token of a lock that was acquired.
fn acquisition(operation: &StoreOperation) -> Option<(&Value, u64)> {
    let Request::Lock { key, .. } = &*operation.op.request else { return None };
    Some((key, operation.ret()?.executed.results.first()?.as_ref()?.created))
}

/// The number of the acquisition with the next lower fencing token. The evidence lacks it if it has returned only after `later`.
fn previous_holder(history: &StoreHistory, later: &StoreOperation) -> Option<usize> {
    let (key, token) = acquisition(later)?;
    let all =
        history.operations.iter().enumerate().filter_map(|(number, it)| Some((acquisition(it)?, number)));
    let lower = all.filter(|((other_key, other_token), _)| *other_key == key && *other_token < token);
    lower.max().map(|(_, number)| number)
}

fn no_rise(noun: &str, key: &Value, earlier: u64, later: u64) -> String {
    match later < earlier {
        true => format!("the {noun} of {key} fell from {earlier} to {later}"),
        false => format!("the {noun} of {key} did not rise with each write, from {earlier} to {later}"),
    }
}
