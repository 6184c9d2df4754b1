//! Merges the calls that have the same idempotency key and request into one operation, because they have one effect.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rustc_hash::FxHashMap;

use super::call::{Call, Executed, Item, Reply, Request, Transaction, Verb, read_by};
use super::deadlines::Clock;
use super::doubt::Doubt;
use crate::value::Value;

/// The store remembers an idempotency key for 10 minutes. A tenth is a margin for clock drift.
const REMEMBERED_NS: u64 = 9 * 60 * 1_000_000_000;

/// A call, or several that were merged.
pub(super) struct Merged<'a> {
    pub(super) call: Cow<'a, Call>,
    /// Why the reply may be that of an execution which the operation does not cover.
    pub(super) doubt: Option<Doubt>,
    /// Whether the call is a repetition that got another result than the first one.
    pub(super) contradicts: bool,
}

impl Merged<'_> {
    /// The result of a transaction that is known to have been executed between the call's invocation and its completion.
    pub(super) fn certain_result(&self) -> Option<&Executed> {
        executed(&self.call).filter(|_| self.doubt.is_none() && !self.contradicts)
    }

    /// The leases that the reply proves to have been alive at some time after the invocation.
    pub(super) fn live_leases(&self) -> Vec<&str> {
        match (&*self.call.op, self.call.ret(), self.certain_result()) {
            (Request::Transact(it), _, Some(result)) => {
                let puts = it.branch(result.succeeded).iter().filter(|step| step.op == Verb::Put);
                puts.filter_map(|step| step.lease.as_deref()).collect()
            }
            (request, Some(Reply::Token(_) | Reply::Lasts { .. }), _) => request.leases(),
            _ => Vec::new(),
        }
    }
}

/// Returns the operations in the order of their invocations. `doubt` applies to a key's first use in the history.
pub(super) fn merge<'a>(calls: &'a [Call], clock: &Clock, doubt: Option<Doubt>) -> Vec<Merged<'a>> {
    let mut merged = Vec::new();
    let mut repeated: FxHashMap<_, Vec<&Call>> = FxHashMap::default();
    for call in calls {
        let write =
            call.op.transaction().filter(|it| it.may_write() && call.ret() != Some(&Reply::LeaseNotFound));
        if let Some(Transaction { compare, then, otherwise, idempotency_key: Some(key), plain, .. }) = write {
            repeated.entry((key, plain, compare, then, otherwise)).or_default().push(call);
        } else {
            merged.push(Merged { call: Cow::Borrowed(call), doubt: None, contradicts: false });
        }
    }
    let reads = reads_by_key(calls, clock);
    let mut unused_process = calls.iter().map(|call| call.process).max().unwrap_or(0);
    let mut repeated: Vec<_> = repeated.into_values().collect();
    repeated.sort_unstable_by_key(|calls| calls[0].invoked.event);
    for mut rest in repeated {
        let doubt =
            doubt.filter(|_| !rest.iter().any(|call| call.op.transaction().is_some_and(|it| it.fresh)));
        let mut earlier: Option<Option<&Executed>> = None;
        while let Some(first) = rest.first().copied() {
            let forgotten = clock.earliest(first.invoked).saturating_add(REMEMBERED_NS);
            let is_remembered = |call: &&Call| {
                call.invoked == first.invoked
                    || call.returned().map_or(clock.earliest(call.invoked), |at| clock.latest(at)) < forgotten
            };
            let same;
            (same, rest) = rest.into_iter().partition::<Vec<_>, _>(is_remembered);
            let answered = same.iter().filter_map(|call| Some((call.returned()?, executed(call)?, *call)));
            let mut call = first.clone();
            let mut doubt = if earlier.is_some() { Some(Doubt::ForgottenKey) } else { doubt };
            let mut is_replay = false;
            let answer = answered.clone().min_by_key(|(returned, ..)| returned.event);
            if let (Some((_, result, answer)), Some(transaction)) = (answer, first.op.transaction()) {
                call.outcome = answer.outcome.clone();
                for (.., other) in answered.filter(|(_, other, _)| !agree(result, other)) {
                    merged.push(Merged { call: Cow::Borrowed(other), doubt: None, contradicts: true });
                }
                // The version of a write shows whether it was executed before.
                let is_old = written_versions(transaction, result).find_map(|(key, version)| match earlier {
                    Some(earlier) => Some(agree(earlier?, result)),
                    None => precedes_recording(reads.get(key)?, version),
                });
                is_replay = is_old == Some(true) && doubt.is_some();
                doubt = doubt.filter(|_| is_old.is_none());
            }
            if same.len() > 1 && clock.has_error() {
                // The call with the first timestamp may not be the one that was executed, so no process's order applies.
                unused_process = unused_process.wrapping_add(1);
                call.process = unused_process;
            }
            if !is_replay {
                merged.push(Merged {
                    doubt: doubt.filter(|_| answer.is_some()),
                    call: Cow::Owned(call),
                    contradicts: false,
                });
            }
            earlier = Some(answer.map(|(_, result, _)| result));
        }
    }
    merged.sort_by_key(|it| it.call.invoked.event);
    merged
}

fn executed(call: &Call) -> Option<&Executed> {
    if let Reply::Executed(executed) = call.ret()? { Some(executed) } else { None }
}

/// Whether two replies can describe one execution. The remaining time to live may differ.
fn agree(one: &Executed, other: &Executed) -> bool {
    fn essence(result: &Option<Item>) -> Option<(&Option<Value>, u64)> {
        result.as_ref().map(|item| (&item.value, item.version))
    }
    one.succeeded == other.succeeded
        && one.results.iter().zip(&other.results).all(|(one, other)| essence(one) == essence(other))
}

fn written_versions<'a>(
    transaction: &'a Transaction,
    executed: &'a Executed,
) -> impl Iterator<Item = (&'a Value, u64)> {
    let steps = transaction.branch(executed.succeeded).iter().zip(&executed.results);
    let writes = steps.filter(|(step, _)| matches!(step.op, Verb::Put | Verb::Append));
    writes.filter_map(|(step, item)| Some((&step.key, item.as_ref()?.version))).filter(|it| it.1 > 0)
}

/// Whether the write of a key with `version` precedes the recording, given the key's reads. `None` if they do not tell.
fn precedes_recording(reads: &Reads<'_>, version: u64) -> Option<bool> {
    let (lowest, found_by, _) = reads.found?;
    // If the key had that value from the start, it had the lowest version then.
    let has_existed = reads.differs_from.is_none_or(|start| start > found_by);
    if version > lowest { Some(false) } else { has_existed.then_some(true) }
}

/// What the reads of a key show of its initial version.
#[derive(Default)]
struct Reads<'a> {
    /// The lowest version that a read has returned, the end of the first such read, and its value.
    found: Option<(u64, u64, &'a Option<Value>)>,
    /// The start of the first read that has found the key missing, or another value without a version.
    differs_from: Option<u64>,
}

fn reads_by_key<'a>(calls: &'a [Call], clock: &Clock) -> BTreeMap<&'a Value, Reads<'a>> {
    let mut reads: BTreeMap<&Value, Reads<'_>> = BTreeMap::new();
    let results = calls.iter().filter_map(|call| Some((call, read_by(call)?.as_ref())));
    for (call, result) in results.clone() {
        if let Some(item @ Item { version: 1.., .. }) = result {
            let known = reads.entry(call.op.keys()[0]).or_default();
            let read = (item.version, clock.end(call.returned()), &item.value);
            known.found = Some(known.found.map_or(read, |found| found.min(read)));
        }
    }
    for (call, result) in results {
        if let Some(Reads { found: Some((.., value)), differs_from }) = reads.get_mut(call.op.keys()[0])
            && result.is_none_or(|item| item.version == 0 && item.value != **value)
        {
            differs_from.get_or_insert(clock.start(call.invoked));
        }
    }
    reads
}
