//! A model of the two-phase commit in `docs/internals/DESIGN_TRANSACTIONS.md`. Unlike the other models, it describes the design
//! and runs no production code.
//!
//! Each shard is an atomic log with one key, which a transaction reads or appends its number to. A transaction stands for one
//! attempt: a retry has a new ID, so it is another transaction. Both branches count as a commit.
//!
//! A message need never be delivered, which covers its loss and the death of its sender. A message in a session takes effect
//! at most once, and any other stays deliverable forever. A late reply is the same as a delay of the messages that it causes.
//! The primary may be asked to abort at any time, which covers the recovery by every leader and the coordinator's cleanup.

mod explain;

use stateright::{Model, Property};

use super::steps::Narrate;
use super::{Brake, Spec};

const SHARDS: usize = 3;
const TRANSACTIONS: usize = 2;

/// A deliberate change to the protocol, which shows that one of its rules is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// The primary answers that a transaction is aborted, but still accepts its commit.
    RollbackNotRecorded,
    /// The primary forgets a commit once any other shard has resolved it.
    CommitForgottenEarly,
    /// A duplicate of a Prepare is executed again.
    PrepareWithoutSession,
    /// A retry of the coordinator's Decide is executed again.
    DecideWithoutSession,
    /// The primary does not answer for a transaction without a record.
    MissingRecordUndecided,
    /// Plain reads do not wait at a locked key.
    ReadsIgnoreLocks,
    /// A backup accepts a snapshot with a lock.
    BackupIgnoresLocks,
    /// A backup does not check for prepares since its snapshots.
    BackupIgnoresPrepares,
    /// A writer does not wait for shared locks.
    WritersIgnoreReadLocks,
    /// Two attempts with one idempotency key share a read lock at their primary.
    RetriesShareLocks,
}

/// Two conflicting transactions, and either a reader or a backup.
#[derive(Clone, Debug)]
pub(super) struct Commits {
    pub name: &'static str,
    about: &'static str,
    /// The shards of each transaction. The first one is its primary.
    parts: [&'static [usize]; TRANSACTIONS],
    /// The shards at which each transaction only reads, and so takes a shared lock.
    reads: [&'static [usize]; TRANSACTIONS],
    /// Whether both transactions are attempts with one idempotency key.
    is_retry: bool,
    has_backup: bool,
    /// The maximum number of steps in one execution; 0 means unlimited.
    pub depth: u8,
    pub flaw: Option<Flaw>,
    pub brake: Brake,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    Abort,
    Commit,
}

/// A set of shards or of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Set(u8);

impl Set {
    fn of(members: &[usize]) -> Self {
        Self(members.iter().fold(0, |bits, member| bits | 1 << member))
    }

    fn has(self, member: usize) -> bool {
        self.0 & 1 << member != 0
    }

    fn add(&mut self, member: usize) {
        self.0 |= 1 << member;
    }

    fn remove(&mut self, member: usize) {
        self.0 &= !(1 << member);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Shard {
    /// The prepared transactions.
    locks: Set,
    /// The commits that the shard has applied. Those that write are the key's value.
    value: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Coordinator {
    /// Has the votes of these shards.
    Preparing(Set),
    Deciding,
    /// Has told its caller the decision, or that the outcome is unknown.
    Answered(Option<Decision>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Transaction {
    coordinator: Coordinator,
    /// The shards at which a Prepare can still take effect.
    prepares: Set,
    /// Whether the coordinator's Decide can still take effect.
    decide: bool,
    /// Whether the primary has the record of a commit.
    record: bool,
    /// The decisions that the primary has replied with. A Resolve with each of them is in flight to all other shards.
    replied: Set,
    /// The other shards that have acknowledged a Resolve with a commit.
    resolved: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Backup {
    /// The value in each shard's snapshot.
    snapshots: [Option<Set>; SHARDS],
    /// The shards that have passed the final check.
    checked: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    shards: [Shard; SHARDS],
    transactions: [Transaction; TRANSACTIONS],
    /// `None` if there is no backup, or if it can no longer pass its check.
    backup: Option<Backup>,
    /// Ghost state: the transactions whose writes a read has returned.
    seen: Set,
    /// Ghost state: the transactions that a conflict has ordered before the other one.
    first: Set,
    /// The property that the last step has violated.
    broken: Option<&'static str>,
}

/// A step. The first number is that of a transaction, if there is one, and the second that of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Prepare(usize, usize),
    Decide { id: usize, is_reply_lost: bool },
    TimeOut(usize),
    Recover(usize),
    Resolve(usize, usize, Decision),
    Forget(usize),
    Read(usize),
    Snapshot(usize),
    Check(usize),
}

const ATOMIC: &str = "txn.atomic";
const ANSWER: &str = "txn.answer";
const READS: &str = "txn.reads";
const BACKUP: &str = "txn.backup";
const SERIALIZABLE: &str = "txn.serializable";
const LOCKS_END: &str = "txn.locks_end";

type Holds = fn(&Commits, &State) -> bool;

/// The name of each property, its condition, and its rule.
const ORACLES: [(&str, Holds, &str); 6] = [
    (
        ATOMIC,
        Commits::is_atomic,
        "a transaction must be applied once, in commit order, and at all of its shards or none",
    ),
    (
        ANSWER,
        Commits::answers_are_true,
        "a coordinator's answer must be the decision that the primary has applied",
    ),
    (
        READS,
        |_, state| state.broken != Some(READS),
        "a read must see every write that was acknowledged or read before",
    ),
    (
        BACKUP,
        Commits::backup_is_whole,
        "a backup that passes its check must have all of a transaction or none of it",
    ),
    (
        LOCKS_END,
        Commits::locks_can_end,
        "recovery by the leaders alone must remove every lock and commit record",
    ),
    (
        SERIALIZABLE,
        Commits::is_serializable,
        "committed transactions must have a serial order, and at most one attempt of each may commit",
    ),
];

impl State {
    fn is_locked_by(&self, id: usize, shard: usize) -> bool {
        self.shards[shard].locks.has(id)
    }

    /// Ends the transaction's lock at `shard`, if it has one.
    fn unlock(&mut self, id: usize, shard: usize, decision: Decision) {
        if !self.is_locked_by(id, shard) {
            return;
        }
        self.shards[shard].locks.remove(id);
        if decision == Decision::Commit {
            if self.shards[shard].value.has(id) {
                self.broken = Some(ATOMIC);
            }
            self.shards[shard].value.add(id);
        }
    }
}

impl Commits {
    fn is(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn primary(&self, id: usize) -> usize {
        self.parts[id][0]
    }

    fn others(&self, id: usize) -> &'static [usize] {
        &self.parts[id][1..]
    }

    fn is_committed(&self, state: &State, id: usize) -> bool {
        state.shards[self.primary(id)].value.has(id)
    }

    fn writes(&self, id: usize, shard: usize) -> bool {
        self.parts[id].contains(&shard) && !self.reads[id].contains(&shard)
    }

    fn is_serializable(&self, state: &State) -> bool {
        !((0..TRANSACTIONS).all(|id| self.is_committed(state, id))
            && (self.is_retry || state.first == Set(3)))
    }

    fn prepare(&self, state: &mut State, id: usize, shard: usize) {
        let (other, is_keyed) = (1 - id, self.is_retry && shard == self.primary(id));
        let is_exclusive = self.writes(other, shard)
            || (self.writes(id, shard) && !self.is(Flaw::WritersIgnoreReadLocks))
            || (is_keyed && !self.is(Flaw::RetriesShareLocks));
        // A recorded result ends an attempt just as a conflict does.
        let has_vote = !(state.is_locked_by(id, shard)
            || (is_exclusive && state.is_locked_by(other, shard))
            || (is_keyed && self.is_committed(state, other)));
        if has_vote {
            state.shards[shard].locks.add(id);
            // The shard's count of prepares now differs from its snapshot's, so a check that is still to come fails.
            let is_noticed = |it: &mut Backup| it.snapshots[shard].is_some() && !it.checked.has(shard);
            state.backup.take_if(|backup| is_noticed(backup) && !self.is(Flaw::BackupIgnoresPrepares));
        }
        let transaction = &mut state.transactions[id];
        if !self.is(Flaw::PrepareWithoutSession) {
            transaction.prepares.remove(shard);
        }
        let Coordinator::Preparing(mut votes) = transaction.coordinator else { return };
        if votes.has(shard) {
            return;
        }
        // To wait for the lock instead is the same as to deliver the Prepare later.
        if !has_vote {
            transaction.coordinator = Coordinator::Answered(Some(Decision::Abort));
            return;
        }
        votes.add(shard);
        if self.writes(other, shard) {
            state.first.add(if state.shards[shard].value.has(other) { other } else { id });
        }
        if shard == self.primary(id) {
            self.others(id).iter().for_each(|other| transaction.prepares.add(*other));
        }
        transaction.decide = votes == Set::of(self.parts[id]);
        transaction.coordinator =
            if transaction.decide { Coordinator::Deciding } else { Coordinator::Preparing(votes) };
    }

    /// Applies a Decide at the primary, and returns its reply.
    fn decide(&self, state: &mut State, id: usize, wanted: Decision) -> Option<Decision> {
        if state.transactions[id].record {
            return Some(Decision::Commit);
        }
        if !state.is_locked_by(id, self.primary(id)) {
            return (!self.is(Flaw::MissingRecordUndecided)).then_some(Decision::Abort);
        }
        // The flaw concerns only a commit that is in flight, or it would show as a lock that never ends.
        if wanted == Decision::Commit
            || !(self.is(Flaw::RollbackNotRecorded) && state.transactions[id].decide)
        {
            state.unlock(id, self.primary(id), wanted);
        }
        if wanted == Decision::Commit {
            state.transactions[id].record = true;
            // The commit has all its locks, so every shard applies conflicting transactions in the order of their commits.
            if !self.others(id).iter().all(|other| state.is_locked_by(id, *other)) {
                state.broken = Some(ATOMIC);
            }
        }
        Some(wanted)
    }

    fn may_forget(&self, state: &State, id: usize) -> bool {
        let resolved = state.transactions[id].resolved;
        resolved == Set::of(self.others(id))
            || (self.is(Flaw::CommitForgottenEarly) && resolved != Set::default())
    }

    /// Every other shard has applied a transaction only if the primary has, and otherwise still has its lock.
    fn is_atomic(&self, state: &State) -> bool {
        let agrees = |id: usize, shard: usize| match self.is_committed(state, id) {
            true => state.shards[shard].value.has(id) || state.is_locked_by(id, shard),
            false => !state.shards[shard].value.has(id),
        };
        state.broken != Some(ATOMIC)
            && (0..TRANSACTIONS).all(|id| self.others(id).iter().all(|shard| agrees(id, *shard)))
    }

    fn answers_are_true(&self, state: &State) -> bool {
        (0..TRANSACTIONS).all(|id| match state.transactions[id].coordinator {
            Coordinator::Answered(Some(answer)) => {
                (answer == Decision::Commit) == self.is_committed(state, id)
            }
            _ => true,
        })
    }

    /// The values of a backup that has passed its check.
    fn saved(&self, state: &State) -> Option<[Set; SHARDS]> {
        let backup = state.backup.filter(|backup| backup.checked == self.shards())?;
        Some(backup.snapshots.map(Option::unwrap_or_default))
    }

    fn shards(&self) -> Set {
        Set(Set::of(self.parts[0]).0 | Set::of(self.parts[1]).0)
    }

    fn backup_is_whole(&self, state: &State) -> bool {
        let Some(values) = self.saved(state) else { return true };
        let agrees = |id: usize, shard: usize| values[shard].has(id) == values[self.primary(id)].has(id);
        (0..TRANSACTIONS).all(|id| self.others(id).iter().all(|shard| agrees(id, *shard)))
    }

    /// Whether the leaders remove all locks and records if both coordinators die now. Each acts only on its shard's own claims.
    fn locks_can_end(&self, state: &State) -> bool {
        let mut state = *state;
        for id in 0..TRANSACTIONS {
            state.transactions[id].decide = false;
            for &shard in self.parts[id] {
                let is_primary = shard == self.primary(id);
                let has_claim =
                    state.is_locked_by(id, shard) || (is_primary && state.transactions[id].record);
                if has_claim && let Some(decision) = self.decide(&mut state, id, Decision::Abort) {
                    let resolved = if is_primary { self.others(id) } else { std::slice::from_ref(&shard) };
                    resolved.iter().for_each(|shard| state.unlock(id, *shard, decision));
                    state.transactions[id].record &= !is_primary;
                }
            }
        }
        state.shards.iter().all(|shard| shard.locks == Set::default())
            && state.transactions.iter().all(|it| !it.record)
    }
}

impl Model for Commits {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let transaction = |parts: &[usize]| Transaction {
            coordinator: Coordinator::Preparing(Set::default()),
            prepares: Set::of(&parts[..1]),
            decide: false,
            record: false,
            replied: Set::default(),
            resolved: Set::default(),
        };
        vec![State {
            shards: Default::default(),
            transactions: self.parts.map(transaction),
            backup: self.has_backup.then(Backup::default),
            seen: Set::default(),
            first: Set::default(),
            broken: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.brake.is_on() {
            return;
        }
        for (id, transaction) in state.transactions.iter().enumerate() {
            actions.extend(
                (0..SHARDS).filter(|it| transaction.prepares.has(*it)).map(|it| Action::Prepare(id, it)),
            );
            if transaction.decide {
                actions.push(Action::Decide { id, is_reply_lost: false });
                // In a session, the retry gets the first reply.
                actions.extend(
                    self.is(Flaw::DecideWithoutSession).then_some(Action::Decide { id, is_reply_lost: true }),
                );
            }
            if !matches!(transaction.coordinator, Coordinator::Answered(_)) {
                actions.push(Action::TimeOut(id));
            }
            if transaction.coordinator != Coordinator::Preparing(Set::default()) {
                actions.push(Action::Recover(id));
            }
            for decision in [Decision::Abort, Decision::Commit] {
                if transaction.replied.has(decision as usize) {
                    actions.extend(self.others(id).iter().map(|shard| Action::Resolve(id, *shard, decision)));
                }
            }
            if transaction.record && self.may_forget(state, id) {
                actions.push(Action::Forget(id));
            }
        }
        let all = self.shards();
        let shards = (0..SHARDS).filter(|shard| all.has(*shard));
        match state.backup {
            Some(backup) if shards.clone().all(|shard| backup.snapshots[shard].is_some()) => {
                actions.extend(shards.filter(|shard| !backup.checked.has(*shard)).map(Action::Check));
            }
            Some(backup) => actions
                .extend(shards.filter(|shard| backup.snapshots[*shard].is_none()).map(Action::Snapshot)),
            None if self.has_backup => {}
            None => {
                let is_in_doubt = |id, shard| {
                    state.is_locked_by(id, shard) && self.writes(id, shard) && shard != self.primary(id)
                };
                let is_readable = |shard: &usize| {
                    !(0..TRANSACTIONS).any(|id| is_in_doubt(id, *shard)) || self.is(Flaw::ReadsIgnoreLocks)
                };
                actions.extend(shards.filter(is_readable).map(Action::Read));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        match action {
            Action::Prepare(id, shard) => self.prepare(&mut state, id, shard),
            Action::Decide { id, is_reply_lost } => {
                let decision = self.decide(&mut state, id, Decision::Commit)?;
                let transaction = &mut state.transactions[id];
                transaction.decide = self.is(Flaw::DecideWithoutSession);
                if transaction.coordinator == Coordinator::Deciding && !is_reply_lost {
                    transaction.coordinator = Coordinator::Answered(Some(decision));
                    transaction.replied.add(decision as usize);
                }
            }
            Action::TimeOut(id) => {
                let coordinator = &mut state.transactions[id].coordinator;
                *coordinator =
                    Coordinator::Answered((*coordinator != Coordinator::Deciding).then_some(Decision::Abort));
            }
            Action::Recover(id) => {
                let decision = self.decide(&mut state, id, Decision::Abort)?;
                state.transactions[id].replied.add(decision as usize);
            }
            Action::Resolve(id, shard, decision) => {
                state.unlock(id, shard, decision);
                if decision == Decision::Commit {
                    state.transactions[id].resolved.add(shard);
                }
            }
            Action::Forget(id) => state.transactions[id].record = false,
            Action::Read(shard) => {
                let value = state.shards[shard].value;
                let is_known = |id: usize| {
                    last.seen.has(id)
                        || last.transactions[id].coordinator == Coordinator::Answered(Some(Decision::Commit))
                };
                if (0..TRANSACTIONS).any(|id| is_known(id) && self.writes(id, shard) && !value.has(id)) {
                    state.broken = Some(READS);
                }
                (0..TRANSACTIONS)
                    .filter(|id| value.has(*id) && self.writes(*id, shard))
                    .for_each(|id| state.seen.add(id));
            }
            Action::Snapshot(shard) => {
                let Shard { locks, value } = state.shards[shard];
                state.backup.as_mut()?.snapshots[shard] = Some(value);
                state.backup.take_if(|_| locks != Set::default() && !self.is(Flaw::BackupIgnoresLocks));
            }
            Action::Check(shard) => state.backup.as_mut()?.checked.add(shard),
        }
        // After a failed backup, the other model covers the rest of the execution.
        (state != *last && state.backup.is_some() == self.has_backup).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties: Vec<_> =
            ORACLES.iter().map(|(name, holds, _)| Property::always(name, *holds)).collect();
        properties.push(Property::sometimes(
            "a commit is forgotten, and a late recovery is told abort",
            |model, state| {
                Commits::is_committed(model, state, 0)
                    && state.transactions[0].replied.has(Decision::Abort as usize)
            },
        ));
        properties.push(match self.has_backup {
            true => Property::sometimes("a backup has one of two commits", |model, state| {
                Commits::saved(model, state).is_some_and(|values| values[1] == Set(1))
                    && state.shards[1].value == Set(3)
            }),
            false if self.is_retry => {
                Property::sometimes("the retry commits", |_, state: &State| state.seen.has(1))
            }
            false if !self.reads[0].is_empty() => {
                Property::sometimes("a lock is shared", |_, state: &State| state.shards[0].locks == Set(3))
            }
            false => {
                Property::sometimes("a reader sees both commits", |_, state: &State| state.seen == Set(3))
            }
        });
        properties
    }

    fn format_action(&self, action: &Action) -> String {
        match *action {
            Action::Prepare(id, shard) => format!("shard {shard} receives the Prepare of t{id}"),
            Action::Decide { id, is_reply_lost } => {
                let fate = if is_reply_lost { ", and its reply is lost" } else { "" };
                format!("the primary receives the coordinator's commit of t{id}{fate}")
            }
            Action::TimeOut(id) => format!("the coordinator of t{id} times out"),
            Action::Recover(id) => format!("the primary is asked to abort t{id}"),
            Action::Resolve(id, shard, decision) => {
                let decision = if decision == Decision::Commit { "commit" } else { "abort" };
                format!("shard {shard} receives the decision to {decision} t{id}")
            }
            Action::Forget(id) => format!("the primary forgets t{id}"),
            Action::Read(shard) => format!("a client reads the key of shard {shard}"),
            Action::Snapshot(shard) => format!("the backup opens a snapshot of shard {shard}"),
            Action::Check(shard) => format!("the backup finds that shard {shard} has prepared nothing since"),
        }
    }
}

impl Narrate for Commits {}

pub(super) fn spec(model: Commits) -> Spec<Commits> {
    let bounds = [
        ("shards", model.shards().0.count_ones().into()),
        ("transactions", TRANSACTIONS as u64),
        ("depth", model.depth.into()),
    ];
    let explain = |model: &Commits, state: &State| {
        let violated = ORACLES.iter().find(|(_, holds, _)| !holds(model, state));
        violated.map(|(oracle, _, rule)| model.explain(state, oracle).rule(*rule)).unwrap_or_default()
    };
    let bounds = bounds.map(|(name, bound)| (name.to_owned(), bound)).into();
    Spec { name: model.name, about: model.about, bounds, depth_max: model.depth.into(), explain, model }
}

pub(super) fn all() -> [Commits; 4] {
    let reads = Commits {
        name: "commit.reads",
        about: "two transactions with different primaries conflict on three shards, while a client reads",
        parts: [&[0, 1, 2], &[1, 2]],
        reads: [&[], &[]],
        is_retry: false,
        has_backup: false,
        depth: 0,
        flaw: None,
        brake: Brake::default(),
    };
    let backup = Commits {
        name: "commit.backup",
        about: "two transactions conflict on two shards, while a backup opens and checks its snapshots",
        parts: [&[0, 1], &[0, 1]],
        has_backup: true,
        ..reads.clone()
    };
    let shared = Commits {
        name: "commit.shared",
        about: "two transactions share a guard, and each reads the key that the other writes",
        parts: [&[0, 1, 2], &[0, 1, 2]],
        reads: [&[0, 1], &[0, 2]],
        ..reads.clone()
    };
    let retry = Commits {
        name: "commit.retry",
        about: "two attempts with one idempotency key only read at their primary",
        parts: [&[0, 1], &[0, 1]],
        reads: [&[0], &[0]],
        is_retry: true,
        ..reads.clone()
    };
    [reads, backup, shared, retry]
}
