//! Turns recorded calls into operations, each of which carries what the whole history says about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Number;

use super::call::{Call, Calls, Compare, Executed, Item, Reply, Request, Step, Transaction, Verb, read_by};
use super::deadlines::{Clock, Deadline, Deadlines, NEVER};
use super::doubt::Doubt;
use super::refute::{Refutation, refutations};
use super::repeats::{self, Merged};
use super::state::{Access, Condition, Effect, Sequence, Waiter};
use super::{Action, Facts, Group, Origin, Store, StoreHistory, StoreOp, StoreRet};
use crate::history::{Failed, History, Operation, Outcome, Position};
use crate::models::kv::{Kv, KvOp};
use crate::value::Value;

/// Returns the model and the history of `calls`. `clock_error` is set if the events are ordered by their times.
pub(crate) fn resolve(calls: Arc<Calls>, origin: Origin, clock_error: Option<u64>) -> (Store, StoreHistory) {
    let clock = Clock::new(&calls, clock_error);
    let doubt = match origin {
        Origin::Calls { has_fresh_keys } => (!has_fresh_keys).then_some(Doubt::UsedKey),
        Origin::FirstReads => Some(Doubt::OldRecording),
    };
    let merged = repeats::merge(&calls.operations, &clock, doubt);
    let refutations = refutations(&merged, &clock);
    // A lease that is alive after its revocation is a violation of its own, and prolongs no lock.
    let possible = merged.iter().filter(|it| !refutations.contains_key(&it.call.invoked.event));
    let deadlines = Deadlines::new(&calls, possible, clock);
    let mut by_key: BTreeMap<&Value, Vec<&Call>> = BTreeMap::new();
    for call in &calls.operations {
        call.op.keys().into_iter().for_each(|key| by_key.entry(key).or_default().push(call));
    }
    let resolver = Resolver {
        values: values_by_version(&calls),
        refutations,
        first_reads: by_key.values().flat_map(|calls| first_reads(calls, &deadlines.clock)).collect(),
        deadlines,
    };
    let waiters = by_key.iter().map(|(key, calls)| ((*key).clone(), resolver.waiters(key, calls)));
    let waiters: BTreeMap<_, _> = waiters.filter(|(_, waiters)| !waiters.is_empty()).collect();
    let actions: Vec<_> = merged.iter().filter_map(|it| Some((it, resolver.action(it)?))).collect();
    let groups = groups(&actions, &waiters);
    let group_of = |request: &Request, action: &Action| match (action, request.keys().first()) {
        (Action::FindsEnded(lease, _) | Action::Renews(lease), _) => Group::of_lease(lease),
        (_, Some(key)) => groups.get(key).cloned().unwrap_or_else(|| Group::of_key(key)),
        (_, None) => Group::default(),
    };
    let operations = actions.iter().map(|(merged, action)| {
        let group = group_of(&merged.call.op, action);
        resolver.operation(merged, action.clone(), group)
    });
    let failed = calls.failed.iter().filter_map(|Failed { process, op, invoked, returned }| {
        let action = Action::Executes(resolver.accesses(op, *invoked, None)?);
        let op = StoreOp::new(op.clone(), group_of(op, &action), action);
        Some(Failed { process: *process, op, invoked: *invoked, returned: *returned })
    });
    let mut operations: Vec<_> = operations.collect();
    order_by_version(&mut operations, &resolver.deadlines.clock);
    let history = History { operations, failed: failed.collect(), notes: calls.notes.clone() };
    let facts =
        Arc::new(Facts { calls: calls.clone(), origin, start_ns: resolver.deadlines.clock.origin, waiters });
    (Store { facts, kv: Kv::new(), is_lenient: false }, history)
}

struct Resolver<'a> {
    deadlines: Deadlines<'a>,
    /// The value that a read has returned with each version of a key.
    values: BTreeMap<(&'a Value, u64), &'a Value>,
    /// The invocation events of the reads that may give a key's initial value.
    first_reads: BTreeSet<usize>,
    refutations: BTreeMap<usize, Refutation>,
}

impl Resolver<'_> {
    /// Returns `None` for a call that only matters for the deadlines.
    fn action(&self, Merged { call, contradicts, .. }: &Merged<'_>) -> Option<Action> {
        Some(match (&*call.op, call.ret(), contradicts) {
            (_, _, true) => Action::Contradicts,
            (request, Some(Reply::LeaseNotFound), _) => {
                let known = |lease: &str| Some((lease.into(), self.deadlines.of_recorded_lease(lease)?));
                let leases: Vec<(Value, Deadline)> =
                    request.leases().into_iter().map(known).collect::<Option<_>>()?;
                let (lease, deadline) = leases.into_iter().min_by_key(|(_, deadline)| deadline.at)?;
                Action::FindsEnded(lease, deadline)
            }
            (Request::Renew { lease }, ..) if self.refutations.contains_key(&call.invoked.event) => {
                Action::Renews(lease.as_str().into())
            }
            (Request::Lock { .. }, None, _) => Action::Waits,
            (request, reply, _) => Action::Executes(self.accesses(request, call.invoked, reply)?),
        })
    }

    fn operation(&self, merged: &Merged<'_>, action: Action, group: Group) -> Operation<StoreOp, StoreRet> {
        let call = &merged.call;
        let clock = &self.deadlines.clock;
        let outcome = match &call.outcome {
            Outcome::Unknown => Outcome::Unknown,
            Outcome::Ok { ret, returned } => {
                let executed = match ret {
                    Reply::Executed(executed) => executed.clone(),
                    Reply::Token(token) => {
                        let item = Item { version: *token, created: *token, ..Item::default() };
                        Executed { succeeded: true, results: vec![Some(item)] }
                    }
                    _ => Executed { succeeded: false, results: Vec::new() },
                };
                let latest = clock.latest(*returned);
                let end = clock.end(Some(*returned));
                let plain = call.op.transaction().and_then(|it| super::plain::ret(it, &executed));
                Outcome::Ok { ret: StoreRet { executed, plain, latest, end }, returned: *returned }
            }
        };
        let start = clock.start(call.invoked);
        let refutation = self.refutations.get(&call.invoked.event).cloned();
        let op = StoreOp {
            start,
            doubt: merged.doubt,
            refutation,
            ..StoreOp::new(call.op.clone(), group, action)
        };
        Operation { process: call.process, op, invoked: call.invoked, outcome, index: call.index }
    }

    /// Splits a request by key. Returns `None` if it has no key.
    fn accesses(&self, request: &Request, invoked: Position, reply: Option<&Reply>) -> Option<Vec<Access>> {
        let creation;
        let transaction = match request {
            Request::Lock { key, value, lease } => {
                let put = Step {
                    lease: Some(lease.clone()),
                    ..Step::new(Verb::Put, key.clone(), Some(value.clone()))
                };
                let compare = vec![Compare::has_value(key.clone(), None)];
                creation = Transaction { compare, then: vec![put], ..Transaction::default() };
                &creation
            }
            request => request.transaction()?,
        };
        let initial = match reply {
            Some(Reply::Executed(executed)) if self.first_reads.contains(&invoked.event) => {
                let item = &executed.results[0];
                let deadline =
                    item.as_ref().map_or(Deadline::NEVER, |it| self.deadlines.of_initial(it, invoked));
                Some((item.clone(), deadline))
            }
            _ => None,
        };
        let effect = |step: &Step| match step.op {
            Verb::Get => Effect::Get,
            Verb::Put => Effect::Put(step.written(), self.deadlines.of_put(step, invoked)),
            Verb::Append => Effect::Append(step.written()),
            Verb::Delete => Effect::Delete,
        };
        let access = |key: &Value| {
            let compares = transaction.compare.iter().filter(|compare| compare.key == *key);
            let branches = [false, true].map(|succeeded| {
                let steps = transaction.branch(succeeded).iter().enumerate();
                steps.filter(|(_, step)| step.key == *key).map(|(at, step)| (at, effect(step))).collect()
            });
            let conditions = compares.flat_map(|compare| self.conditions(compare)).collect();
            Access { key: key.clone(), conditions, branches, initial: initial.clone(), sequence: None }
        };
        Some(request.keys().into_iter().map(access).collect::<Vec<_>>()).filter(|all| !all.is_empty())
    }

    fn conditions(&self, compare: &Compare) -> impl Iterator<Item = Condition> + use<> {
        let missing = || Condition::Value(None);
        let number = |number: &Option<Number>| number.as_ref().and_then(Number::as_u64);
        let version = number(&compare.version).map(|version| match version {
            0 => missing(),
            _ => Condition::Version(version, self.values.get(&(&compare.key, version)).copied().cloned()),
        });
        let created =
            number(&compare.created).map(|it| if it == 0 { missing() } else { Condition::Created(it) });
        let exists = compare.exists.map(|exists| if exists { Condition::Exists } else { missing() });
        let value = compare.value.clone().map(|value| Condition::Value(Some(value)));
        [value, exists, version, created].into_iter().flatten()
    }

    /// Returns the lock calls, among the `calls` of `key`, that may have held the key without learning of it.
    fn waiters(&self, key: &Value, calls: &[&Call]) -> Vec<Waiter> {
        let clock = &self.deadlines.clock;
        let span = |call: &Call| (clock.start(call.invoked), clock.end(call.returned()));
        let writes_key = |it: &Transaction| it.steps().any(|step| step.op != Verb::Get && step.key == *key);
        let writes = calls.iter().filter(|call| call.op.transaction().is_some_and(writes_key));
        // Each write's start, with the latest end of the writes up to it.
        let mut writes: Vec<_> = writes.map(|call| span(call)).collect();
        writes.sort_unstable();
        for later in 1..writes.len() {
            writes[later].1 = writes[later].1.max(writes[later - 1].1);
        }
        let waiter = |call: &&Call| {
            let Request::Lock { value, lease, .. } = &*call.op else { return None };
            let (start, end) = span(call);
            let earlier = &writes[..writes.partition_point(|write| write.0 <= end)];
            let is_overlapped = earlier.last().is_some_and(|write| write.1 >= start);
            let deadline = self.deadlines.of_lease(lease);
            (call.ret().is_none() || is_overlapped).then(|| Waiter {
                value: value.clone(),
                deadline,
                start,
                end,
            })
        };
        calls.iter().filter_map(waiter).collect()
    }
}

/// Tells each write with a known version which one it follows, so that the search need not try the other orders.
fn order_by_version(operations: &mut [Operation<StoreOp, StoreRet>], clock: &Clock) {
    let mut writes = Vec::new();
    for operation in operations.iter_mut() {
        let start = clock.start(operation.invoked);
        let end = clock.end(operation.returned());
        let Outcome::Ok { ret, .. } = &operation.outcome else { continue };
        let op = &mut operation.op;
        let Action::Executes(accesses) = &mut op.action else { continue };
        if op.doubt.is_some() || op.group.may_forget() {
            continue;
        }
        for access in accesses {
            let steps = access.branches[usize::from(ret.executed.succeeded)].iter();
            let written = steps.filter(|(_, effect)| matches!(effect, Effect::Put(..) | Effect::Append(_)));
            let version =
                written.filter_map(|(at, _)| Some(ret.executed.results.get(*at)?.as_ref()?.version)).min();
            writes
                .extend(version.filter(|version| *version > 0).map(|version| (access, version, start, end)));
        }
    }
    writes.sort_by(|one, other| (&one.0.key, one.1).cmp(&(&other.0.key, other.1)));
    let mut previous = None;
    for (access, version, start, end) in writes {
        // Versions that contradict the real time are a violation that the evidence should show directly.
        let earlier = previous
            .take()
            .filter(|(key, lower, from)| *key == access.key && *lower < version && *from <= end);
        access.sequence = Some(Sequence { follows: earlier.map_or(0, |(_, lower, _)| lower), version });
        previous = Some((access.key.clone(), version, start));
    }
}

fn values_by_version(calls: &Calls) -> BTreeMap<(&Value, u64), &Value> {
    let mut values = BTreeMap::new();
    for call in &calls.operations {
        let (Some(transaction), Some(Reply::Executed(executed))) = (call.op.transaction(), call.ret()) else {
            continue;
        };
        // A transaction that writes a key twice may show two values with one version.
        let steps = transaction.branch(executed.succeeded).iter().zip(&executed.results);
        for (step, item) in steps.take_while(|(step, _)| step.op == Verb::Get) {
            if let Some(Item { value: Some(value), version: version @ 1.., .. }) = item {
                values.insert((&step.key, *version), value);
            }
        }
    }
    values
}

/// Returns the invocation events of the reads, among the `calls` of one key, that may have been its first call.
///
/// Of several such reads with the same result, one is enough, because it can move to the front of any order.
fn first_reads(calls: &[&Call], clock: &Clock) -> Vec<usize> {
    let first_end = calls.iter().map(|call| clock.end(call.returned())).min().unwrap_or(0);
    let mut processes = BTreeSet::new();
    let early = calls.iter().filter(|call| clock.start(call.invoked) <= first_end);
    let may_write = |call: &&&Call| call.op.transaction().is_none_or(Transaction::may_write);
    let is_contested = early.clone().any(|call| may_write(&call));
    let early = early.filter(|call| call.returned().is_some() && processes.insert(call.process));
    let mut reads: Vec<_> = early.filter_map(|call| Some((call, read_by(call)?))).collect();
    reads.sort_by_key(|(call, _)| clock.end(call.returned()));
    let mut chosen: Vec<(&&Call, &Option<Item>)> = Vec::new();
    for (call, item) in reads {
        // Without an early write, the first result can differ from the initial value only through an expiry.
        let expires = item.as_ref().is_some_and(|item| item.lease.is_some() || item.ttl_ms.is_some());
        if chosen.is_empty() || (is_contested || expires) && chosen.iter().all(|(_, other)| *other != item) {
            chosen.push((call, item));
        }
    }
    chosen.into_iter().map(|(call, _)| call.invoked.event).collect()
}

/// Returns the partition of each key. The keys of one transaction share a partition, which makes it atomic.
fn groups<'a>(
    actions: &'a [(&Merged<'_>, Action)],
    waiters: &BTreeMap<Value, Vec<Waiter>>,
) -> BTreeMap<&'a Value, Group> {
    let mut calls_of: BTreeMap<&Value, Vec<usize>> = BTreeMap::new();
    for (number, (merged, _)) in actions.iter().enumerate() {
        merged.call.op.keys().into_iter().for_each(|key| calls_of.entry(key).or_default().push(number));
    }
    let mut groups = BTreeMap::new();
    while let Some((first, mut pending)) = calls_of.pop_first() {
        let mut keys = vec![first];
        let mut group = Group::of_key(first);
        let mut extends = false;
        let mut compares_several = false;
        while let Some(number) = pending.pop() {
            let (merged, action) = &actions[number];
            for key in merged.call.op.keys() {
                if let Some(more) = calls_of.remove(key) {
                    keys.push(key);
                    pending.extend(more);
                }
            }
            group.has_lock |= matches!(*merged.call.op, Request::Lock { .. });
            group.expires |=
                group.has_lock || action.deadlines().any(|it| it.at != NEVER || it.doubt.is_some());
            for access in action.accesses() {
                let is_compared = matches!(access.conditions[..], [Condition::Value(_), ..]);
                extends |= access.effects(true).any(Effect::extends) && !is_compared;
                group.is_ambiguous |= access.writes(false);
            }
            compares_several |= action.accesses().iter().filter(|it| !it.conditions.is_empty()).count() > 1;
        }
        group.is_ambiguous |= group.expires && (extends || compares_several);
        group.is_ambiguous |= keys.iter().any(|key| waiters.contains_key(*key));
        group.other_keys = keys.len() - 1;
        groups.extend(keys.into_iter().map(|key| (key, group.clone())));
    }
    groups
}

impl StoreOp {
    fn new(request: Arc<Request>, group: Group, action: Action) -> StoreOp {
        let plain: Option<KvOp> = request.transaction().and_then(super::plain::op);
        let plain = plain.filter(|_| matches!(action, Action::Executes(_)));
        StoreOp { request, group, action, plain, start: 0, ends_by: None, doubt: None, refutation: None }
    }
}
