//! eraft's store as its clients record it: transactions, versions, times to live, leases, locks and idempotency keys.
//!
//! A recorder only writes down each request and reply (`call`). `resolve` derives from the whole history what the store has
//! promised for each call, and `state` executes the calls. `refute` finds the replies that no state can explain. `doubt` decides between
//! a violation and an undecided verdict.
//!
//! A lock is the creation of a missing key with a lease, and its fencing token is that write's version. A value cannot vanish before
//! its deadline and versions rise, so a lock has one holder at a time and rising tokens.

pub(crate) mod call;
mod deadlines;
mod diagnose;
mod doubt;
pub(crate) mod plain;
mod refute;
mod repeats;
pub(crate) mod resolve;
mod state;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::history::{History, Operation, Outcome};
use crate::model::{Class, Content, Model, Reveal, Touch};
use crate::models::kv::{Kv, KvOp, KvRet};
use crate::value::Value;
use call::{Calls, Executed, Reply, Request};
use deadlines::{Deadline, UNBOUNDED};
use doubt::Doubt;
use refute::Refutation;
use state::{Access, Cell, Change, Condition, Effect, Execution, Waiter, World};

pub(crate) type StoreHistory = History<StoreOp, StoreRet>;

/// The model of one recording, for a `kv` history whose header has `calls` or `initial_from_reads`.
#[derive(Clone, Debug)]
pub struct Store {
    facts: Arc<Facts>,
    /// Merges the values that no call observes.
    kv: Kv,
    /// Whether a value with a doubtful deadline may vanish at any time.
    is_lenient: bool,
}

#[derive(Debug)]
struct Facts {
    calls: Arc<Calls>,
    origin: Origin,
    start_ns: Option<u64>,
    waiters: BTreeMap<Value, Vec<Waiter>>,
}

/// The format from which the calls were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// `has_fresh_keys` is true if no idempotency key was used before the recording.
    Calls { has_fresh_keys: bool },
    /// Operations of the `kv` model, with `initial_from_reads`.
    FirstReads,
}

/// A partition: the keys that transactions connect, or a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Group {
    /// The lowest key, or the lease.
    name: Option<Value>,
    is_lease: bool,
    other_keys: usize,
    has_lock: bool,
    expires: bool,
    /// Whether a state can consist of several possibilities, which a read then narrows down.
    is_ambiguous: bool,
    /// Whether a call may have had no effect despite its reply, so that [`World::started`] is needed.
    has_optional_calls: bool,
}

impl Group {
    fn of_key(key: &Value) -> Group {
        Group { name: Some(key.clone()), ..Group::default() }
    }

    fn of_lease(lease: &Value) -> Group {
        Group { is_lease: true, expires: true, ..Group::of_key(lease) }
    }

    /// Whether a blind write may discard the partition's whole state.
    fn may_forget(&self) -> bool {
        self.other_keys == 0 && !self.has_lock && !self.has_optional_calls
    }

    /// Whether the partition is one key that behaves as in [`Kv`], apart from its versions.
    fn is_plain(&self) -> bool {
        self.other_keys == 0 && !self.expires && !self.is_ambiguous
    }
}

/// A call, with the deadlines that the history gives it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoreOp {
    request: Arc<Request>,
    group: Group,
    action: Action,
    plain: Option<KvOp>,
    /// See [`deadlines::Clock::start`].
    start: u64,
    /// For a call whose reply is ignored, the end by which it took effect, if it did.
    ends_by: Option<u64>,
    /// Why the call may have had no effect, despite its reply.
    doubt: Option<Doubt>,
    /// Set if the recorded reply is impossible in every state.
    refutation: Option<Refutation>,
}

impl StoreOp {
    /// Whether the call only reads.
    pub(crate) fn is_read(&self) -> bool {
        self.request.transaction().is_some_and(|it| !it.may_write())
    }

    /// Whether the reply depends on the values of the keys, unlike that of a put, an append or a first read.
    pub(crate) fn has_result(&self) -> bool {
        let observes = |step: &call::Step| matches!(step.op, call::Verb::Get | call::Verb::Delete);
        self.initial().is_none()
            && self.request.transaction().is_none_or(|it| !it.compare.is_empty() || it.steps().any(observes))
    }

    fn doubts(&self) -> impl Iterator<Item = Doubt> {
        self.action.deadlines().filter_map(|deadline| deadline.doubt).chain(self.doubt)
    }

    fn initial(&self) -> Option<&Option<call::Item>> {
        self.action.accesses().first()?.initial.as_ref().map(|(item, _)| item)
    }

    /// Whether the call is a blind write, which discards what is known of its key's versions.
    fn forgets(&self, ret: Option<&StoreRet>) -> bool {
        let has_version = |ret: &StoreRet| ret.executed.results.iter().flatten().any(|item| item.version > 0);
        let is_blind = match &self.plain {
            Some(KvOp::Append { .. }) => self.group.is_plain(),
            Some(KvOp::Put { .. }) => !self.action.accesses()[0].effects(true).any(Effect::extends),
            Some(KvOp::Delete { .. }) => ret.is_none_or(|ret| ret.executed.results.is_empty()),
            _ => false,
        };
        is_blind && self.group.may_forget() && self.refutation.is_none() && !ret.is_some_and(has_version)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// Executes a transaction, or acquires a lock.
    Executes(Vec<Access>),
    /// Waits for a lock without a result. Its [`Waiter`] stands for its effects.
    Waits,
    /// Is rejected because this lease has ended.
    FindsEnded(Value, Deadline),
    /// Renews this lease. Only a refuted renewal is an operation.
    Renews(Value),
    /// Repeats a call that got a different result.
    Contradicts,
}

impl Action {
    fn accesses(&self) -> &[Access] {
        if let Action::Executes(accesses) = self { accesses } else { &[] }
    }

    fn deadlines(&self) -> impl Iterator<Item = Deadline> {
        let effects = self.accesses().iter().flat_map(|it| it.effects(false).chain(it.effects(true)));
        let written =
            effects.filter_map(|it| if let Effect::Put(_, deadline) = it { *deadline } else { None });
        let initial = self.accesses().iter().filter_map(|access| Some(access.initial.as_ref()?.1));
        let ended = if let Action::FindsEnded(_, deadline) = self { Some(*deadline) } else { None };
        written.chain(initial).chain(ended)
    }
}

/// The result of a call, with the time of its completion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoreRet {
    executed: Executed,
    plain: Option<KvRet>,
    /// See [`deadlines::Clock::latest`] and [`deadlines::Clock::end`].
    latest: u64,
    end: u64,
}

/// The possible states of a partition, without duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoreState(Vec<World>);

impl Store {
    /// Resolves the calls again, for events that are ordered by clocks which differ by up to `error_ns`.
    #[cfg(feature = "cli")]
    pub(crate) fn with_clock_error(&self, error_ns: u64) -> (Store, StoreHistory) {
        resolve::resolve(self.facts.calls.clone(), self.facts.origin, Some(error_ns))
    }

    /// Returns the calls that are needed to read `history` again, which may be a part of the recording. These are its own calls,
    /// their repetitions, the reads that come before them, and the calls of their leases and of their locks' other waiters.
    pub(crate) fn calls_of(&self, history: &StoreHistory) -> (Calls, Origin) {
        let all = &self.facts.calls;
        let requests = || history.operations.iter().map(|operation| &operation.op.request);
        let has_result = |it: &Operation<StoreOp, StoreRet>| {
            it.ret().is_some() || it.op.action.accesses().iter().any(|access| access.sequence.is_some())
        };
        let has_result: BTreeMap<_, _> =
            history.operations.iter().map(|it| (Arc::as_ptr(&it.op.request), has_result(it))).collect();
        let keys: BTreeSet<_> = requests().flat_map(|request| request.keys()).collect();
        let used: BTreeSet<_> =
            requests().filter_map(|it| it.transaction()?.idempotency_key.as_ref()).collect();
        let chosen = all.operations.iter().filter_map(|call| call.op.transaction().filter(|it| !it.fresh));
        let repeated: BTreeSet<_> =
            chosen.filter_map(|it| it.idempotency_key.as_ref()).filter(|key| used.contains(key)).collect();
        let (_, whole) = resolve::resolve(all.clone(), self.facts.origin, None);
        let complete = self.complete_keys(history, &whole);
        let needed = whole.operations.iter().map(|operation| &operation.op).filter(|op| {
            (op.initial().is_some() || op.action == Action::Waits) && keys.contains(op.request.keys()[0])
        });
        let context: BTreeSet<_> = needed.map(|op| Arc::as_ptr(&op.request)).collect();
        let is_context = |request: &Arc<Request>| {
            let key = request.transaction().and_then(|it| it.idempotency_key.as_ref());
            context.contains(&Arc::as_ptr(request))
                || request.keys().iter().any(|key| complete.contains(key))
                || key.is_some_and(|key| repeated.contains(key))
        };
        let is_kept =
            |request: &Arc<Request>| is_context(request) || has_result.contains_key(&Arc::as_ptr(request));
        let kept = || all.operations.iter().filter(|call| is_kept(&call.op));
        let found = kept().filter_map(|call| call::read_by(call)?.as_ref()?.lease.as_deref());
        let leases: BTreeSet<_> = kept().flat_map(|call| call.op.leases()).chain(found).collect();
        let mut calls = Calls::clone(all);
        calls.operations.retain_mut(|call| {
            if has_result.get(&Arc::as_ptr(&call.op)) == Some(&false) && !is_context(&call.op) {
                call.outcome = Outcome::Unknown;
            }
            match (&*call.op, call.ret()) {
                (_, Some(Reply::Lasts { lease, .. })) | (Request::Revoke { lease }, _) => {
                    leases.contains(&**lease)
                }
                _ => is_kept(&call.op),
            }
        });
        let failed: BTreeSet<_> =
            history.failed.iter().map(|failed| Arc::as_ptr(&failed.op.request)).collect();
        calls.failed.retain(|call| failed.contains(&Arc::as_ptr(&call.op)));
        calls.notes.truncate(history.notes.len());
        (calls, self.facts.origin)
    }

    /// Returns the keys whose calls must all be kept with `history`, which is a part of `whole`. Their partitions prove that one of
    /// its leases outlived the invocation of a revocation, or that one of its versions is too low.
    fn complete_keys<'a>(&self, history: &StoreHistory, whole: &'a StoreHistory) -> BTreeSet<&'a Value> {
        let ops = || history.operations.iter().map(|operation| &operation.op);
        let found = ops().filter_map(|op| op.initial()?.as_ref()?.lease.as_deref());
        let leases: BTreeSet<_> = ops().flat_map(|op| op.request.leases()).chain(found).collect();
        let mut revoked = BTreeMap::new();
        for call in &self.facts.calls.operations {
            if let Request::Revoke { lease } = &*call.op
                && leases.contains(&**lease)
            {
                revoked.entry(&**lease).or_insert(call.invoked.event);
            }
        }
        let proofs = whole.operations.iter().filter(|it| {
            let is_outlived =
                |lease: &&str| revoked.get(lease).is_some_and(|event| *event < it.invoked.event);
            it.ret().is_some() && it.op.refutation.is_none() && it.op.request.leases().iter().any(is_outlived)
        });
        let fallen = ops().filter(|op| matches!(op.refutation, Some(Refutation::Version { .. })));
        let groups: BTreeSet<_> = proofs.map(|it| &it.op).chain(fallen).map(|op| &op.group).collect();
        whole
            .operations
            .iter()
            .filter(|it| groups.contains(&it.op.group))
            .flat_map(|it| it.op.request.keys())
            .collect()
    }

    /// The line of the first write, if no write has succeeded and the reads of each key all return one value.
    pub(crate) fn first_futile_write(&self) -> Option<usize> {
        let calls = &self.facts.calls;
        let is_write = |request: &Request| {
            matches!(request, Request::Lock { .. }) || request.transaction().is_some_and(|it| it.may_write())
        };
        let mut values = BTreeMap::new();
        for call in &calls.operations {
            match (call.op.transaction(), call.ret()) {
                (Some(reads), Some(Reply::Executed(executed)))
                    if !reads.may_write() && reads.compare.is_empty() =>
                {
                    for (step, item) in reads.branch(executed.succeeded).iter().zip(&executed.results) {
                        let value = item.as_ref().map(|item| (&item.value, item.version));
                        (*values.entry(&step.key).or_insert(value) == value).then_some(())?;
                    }
                }
                (_, Some(Reply::Executed(_) | Reply::Token(_))) => return None,
                _ => {}
            }
        }
        let executed = calls.operations.iter().map(|call| (&call.op, call.invoked));
        let attempts = executed.chain(calls.failed.iter().map(|call| (&call.op, call.invoked)));
        attempts
            .filter(|(request, _)| is_write(request))
            .min_by_key(|(_, at)| at.event)
            .map(|(_, at)| at.line)
    }

    fn earliest(&self, deadline: Deadline) -> u64 {
        if self.is_lenient && deadline.doubt.is_some() { 0 } else { deadline.at }
    }

    /// Returns the possible effects of a call that executes. Without a result, a branch that only reads is left out, because the
    /// engine may omit the whole call.
    fn changes<'a>(&'a self, world: &World, op: &'a StoreOp, ret: Option<&'a StoreRet>) -> Vec<Change<'a>> {
        let accesses = op.action.accesses();
        let is_possible = |succeeded: &bool| match ret {
            _ if op.ends_by.is_some_and(|end| end < world.started) => false,
            Some(ret) => op.refutation.is_none() && ret.executed.succeeded == *succeeded,
            None => accesses.iter().any(|it| it.writes(*succeeded) || *succeeded && it.initial.is_some()),
        };
        let changes = |succeeded| {
            let execution = Execution {
                model: self,
                accesses,
                succeeded,
                executed: ret.map(|ret| &ret.executed),
                latest: ret.map_or(UNBOUNDED, |ret| ret.latest),
                start: op.start,
                end: ret.map_or(UNBOUNDED, |ret| ret.end),
                forgets: op.forgets(ret),
                counts_start: op.group.has_optional_calls,
            };
            execution.changes(world)
        };
        [true, false].into_iter().filter(is_possible).flat_map(changes).collect()
    }
}

impl Model for Store {
    type State = StoreState;
    type Op = StoreOp;
    type Ret = StoreRet;
    type Key = Group;

    fn init(&self) -> StoreState {
        StoreState(vec![World::default()])
    }

    fn step(&self, state: &StoreState, op: &StoreOp, ret: Option<&StoreRet>) -> Option<StoreState> {
        if let (Action::FindsEnded(_, deadline), Some(ret)) = (&op.action, ret) {
            return (self.earliest(*deadline) <= ret.latest).then(|| state.clone());
        }
        if op.action == Action::Contradicts && ret.is_some() {
            return None;
        }
        let mut worlds: Vec<World> = Vec::new();
        for world in &state.0 {
            for change in self.changes(world, op, ret) {
                let mut next = world.clone();
                next.commit(change);
                match worlds.iter_mut().find(|other| other.cells == next.cells) {
                    Some(other) => other.now = other.now.min(next.now),
                    None => worlds.push(next),
                }
            }
        }
        if worlds.is_empty() { ret.is_none().then(|| state.clone()) } else { Some(StoreState(worlds)) }
    }

    fn apply(&self, state: &mut StoreState, op: &StoreOp, ret: Option<&StoreRet>) -> bool {
        // A partition may have many keys, which need no copy if the call has one possible effect.
        if let ([world], Action::Executes(_)) = (&mut state.0[..], &op.action) {
            let mut changes = self.changes(world, op, ret);
            if changes.len() <= 1 {
                return changes.pop().map(|change| world.commit(change)).is_some() || ret.is_none();
            }
        }
        self.step(state, op, ret).map(|next| *state = next).is_some()
    }

    fn key(&self, op: &StoreOp) -> Option<Group> {
        Some(op.group.clone())
    }

    fn class(&self, op: &StoreOp, ret: Option<&StoreRet>) -> Class {
        let accesses = op.action.accesses();
        let writes = |succeeded| accesses.iter().any(|access| access.writes(succeeded));
        let plain_ret = ret.and_then(|ret| ret.plain.as_ref());
        let is_read = match ret {
            _ if op.initial().is_some() => false,
            _ if accesses.is_empty() => true,
            None => !writes(false) && !writes(true),
            Some(StoreRet { executed, .. }) => {
                // A missing key or a comparison can show that a value has expired.
                let finds_values = executed.results.iter().all(Option::is_some)
                    && accesses.iter().all(|access| access.conditions.is_empty());
                (!writes(executed.succeeded) || plain_ret == Some(&KvRet::Deleted(false)))
                    && !op.group.is_ambiguous
                    && (!op.group.expires || finds_values)
            }
        };
        match &op.plain {
            _ if is_read => Class::ReadOnly,
            Some(plain) if op.forgets(ret) => self.kv.class(plain, plain_ret),
            _ => Class::General,
        }
    }

    /// These hints ignore versions, and take a first read for a write. Both only allow more orders, and the engine replays each order.
    fn reveal<'a>(&self, op: &'a StoreOp, ret: Option<&'a StoreRet>) -> Reveal<'a> {
        match (op.initial(), &op.plain, ret.map(|ret| &ret.plain)) {
            _ if !op.group.is_plain() => Reveal::Nothing,
            (Some(item), ..) => {
                let value = item.as_ref().and_then(|item| item.value.as_ref());
                Reveal::Writes(value.map_or(Content::Absent, |value| Content::Bytes(value.as_bytes())))
            }
            (_, None, _) | (_, _, Some(None)) => Reveal::Nothing,
            (_, Some(plain), ret) => self.kv.reveal(plain, ret.and_then(Option::as_ref)),
        }
    }

    fn initial(&self) -> Option<Content<'_>> {
        Some(Content::Absent)
    }

    fn touches<'a>(&self, op: &'a StoreOp, ret: Option<&StoreRet>) -> Vec<(&'a Value, Touch)> {
        let succeeded = ret.is_none_or(|ret| ret.executed.succeeded);
        let replaces = |effect: &Effect| matches!(effect, Effect::Put(_, Some(_)) | Effect::Delete);
        let touch = |access: &Access| match () {
            () if access.effects(succeeded).any(replaces) => Touch::Replaces,
            // A first read stands for the write of the initial value.
            () if access.writes(succeeded) || access.initial.is_some() => Touch::Extends,
            () => Touch::Reads,
        };
        op.action.accesses().iter().map(|access| (&access.key, touch(access))).collect()
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a StoreOp, Option<&'a StoreRet>)>) -> Store {
        let mut observed = Vec::new();
        for (op, ret) in operations {
            let items = ret.iter().flat_map(|ret| ret.executed.results.iter().flatten());
            observed.extend(items.filter_map(|item| item.value.clone()));
            for condition in op.action.accesses().iter().flat_map(|access| &access.conditions) {
                if let Condition::Value(value) | Condition::Version(_, value) = condition {
                    observed.extend(value.clone());
                }
            }
        }
        Store { kv: self.kv.observing(observed), ..self.clone() }
    }

    fn start_ns(&self) -> Option<u64> {
        self.facts.start_ns
    }

    fn describe(&self, op: &StoreOp, ret: Option<&StoreRet>) -> String {
        text::call(self, op, ret)
    }

    fn describe_state(&self, state: &StoreState) -> String {
        text::state(self, state)
    }

    fn describe_key(&self, group: &Group) -> String {
        text::group(group)
    }

    fn state_bytes(&self, state: &StoreState) -> usize {
        // A map allocates memory for 11 entries at a time.
        let map_bytes = |world: &World| world.cells.len().next_multiple_of(11) * size_of::<(Value, Cell)>();
        let values = state.0.iter().flat_map(|world| world.cells.values());
        state.0.iter().map(map_bytes).sum::<usize>()
            + values.map(|it| self.kv.state_bytes(&it.value)).sum::<usize>()
    }
}
