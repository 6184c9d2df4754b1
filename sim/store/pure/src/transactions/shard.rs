//! Turns steps into log entries of one shard, and remembers what their callers have been told.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, Position, Term};
use eraft_machine::StateMachine as _;
use eraft_machine::kv::{KvLimits, KvMachine, KvReply};
use eraft_machine::txn::{events_after, history_for, keys_of, operations_of};
use eraft_messages::kv::{self, RefusedReason, mutation_result::Result as Did};
use eraft_messages::txn::{self as pb, Decision, Failure, step::Kind};
use prost::Message as _;

use super::Counts;
use super::rules::{Applied, Branch, uses_lease, writes};
use super::stored::Stored;
use super::workload::{KEYS, REMOTE_LEASES, Setup, Step, Targets};
use super::{story, words};
use crate::core::story::Story;
use crate::diagnosis::words::count;
use crate::diagnosis::{Key, Value};
use crate::reference::words::reply as reply_words;
use crate::shards::Broken;
use crate::shards::group::{Map, write};
use crate::statement;

/// Enough rounds to expire all leases of a run, even if an entry expires only one.
const SETTLING_ROUNDS_MAX: usize = 200;

/// A transaction that has voted, and holds its locks.
struct Prepared {
    part: pb::Transaction,
    is_primary: bool,
    vote: pb::Vote,
    version: u64,
}

struct Watch {
    prefix: String,
    cursor: pb::Cursor,
    /// The changes under the prefix since the cursor, each as a key and its new value.
    missed: Vec<(Bytes, Option<Bytes>)>,
}

pub(super) struct Shard {
    pub counts: Counts,
    /// Present if the run is being described.
    pub story: Option<Story>,
    machine: KvMachine,
    mutants: Mutants,
    map: Map,
    stored: Stored,
    /// The leader's term and clock.
    stamp: pb::Stamp,
    /// The real time since the last entry that was not rejected.
    waited_ms: u64,
    prepared: BTreeMap<u64, Prepared>,
    /// The decisions that this shard has made as a primary, and must still remember.
    decided: BTreeMap<u64, Decision>,
    released: BTreeSet<u64>,
    watches: Vec<Watch>,
    /// Whether a history may have overflowed or been deleted.
    may_lose_events: bool,
}

fn transaction_id(id: u64) -> pb::TransactionId {
    pb::TransactionId { high: 0, low: id }
}

fn list(lease: u64) -> pb::Leases {
    pb::Leases { leases: vec![lease] }
}

impl Shard {
    pub fn new(
        Setup { log_version, events_max, expired_max, .. }: Setup,
        mutants: Mutants,
    ) -> Result<Self, Broken> {
        let mut shard = Self {
            counts: Counts::default(),
            story: None,
            machine: KvMachine::new(KvLimits::default(), mutants).expect("the default limits are valid"),
            mutants,
            map: Map::new(),
            stored: Stored::default(),
            stamp: pb::Stamp { term: 1, monotonic_ms: 0, log_version },
            waited_ms: 0,
            prepared: BTreeMap::new(),
            decided: BTreeMap::new(),
            released: BTreeSet::new(),
            watches: Vec::new(),
            may_lose_events: events_max != 0,
        };
        shard.enter(Kind::Track(pb::Track { events_max, expired_max, ..Default::default() }))?;
        Ok(shard)
    }

    pub fn targets(&self) -> Targets {
        let Stored { leases, records, state, .. } = &self.stored;
        Targets {
            prepared: self.prepared.keys().copied().collect(),
            live_leases: leases
                .keys()
                .copied()
                .filter(|id| self.stored.is_live(*id, state.clock_ms))
                .collect(),
            owners: records.values().map(|record| record.lease).filter(|lease| *lease != 0).collect(),
        }
    }

    fn narrate(&mut self, describe: impl FnOnce(&mut Story)) {
        if let Some(story) = &mut self.story {
            describe(story);
        }
    }

    pub fn take(&mut self, step: &Step) -> Result<(), Broken> {
        self.narrate(|story| story::step(story, step));
        let kind = match step.clone() {
            // The lease's own shard would have made the transaction fail.
            Step::Execute(part) | Step::Prepare { part, .. }
                if operations_of(&part)
                    .any(|it| it.lease >= REMOTE_LEASES && self.released.contains(&it.lease)) =>
            {
                return Ok(());
            }
            Step::Execute(transaction) => Kind::Execute(transaction),
            Step::Prepare { id, is_primary, part } => Kind::Prepare(pb::Prepare {
                id: Some(transaction_id(id)),
                part: Some(part),
                primary: u64::from(!is_primary),
                others: if is_primary { vec![1] } else { Vec::new() },
                ..Default::default()
            }),
            Step::Decide { id, decision } => return self.decide(id, decision),
            Step::Forget(id) => {
                self.decided.remove(&id);
                Kind::Forget(transaction_id(id))
            }
            Step::Grant { lease, ttl_ms } => Kind::Grant(pb::Grant { lease, ttl_ms }),
            Step::Renew(lease) => Kind::Renew(list(lease)),
            Step::Revoke(lease @ REMOTE_LEASES..) => return self.release(lease),
            Step::Revoke(lease) => Kind::Revoke(lease),
            Step::Release(lease) => return self.release(lease),
            Step::Acquire { key, lease } => Kind::Acquire(pb::Acquire {
                key: key.into(),
                value: format!("lease {lease}").into(),
                lease,
                wait_ms: 0,
            }),
            Step::Wait(ms) => {
                self.stamp.monotonic_ms += ms;
                self.waited_ms += ms;
                return Ok(());
            }
            Step::Tick => Kind::Tick(pb::Tick::default()),
            Step::Failover => {
                // The new leader's clock is alternately ahead and behind.
                self.stamp.term += 1;
                self.stamp.monotonic_ms = if self.stamp.term.is_multiple_of(2) { 1_000_000 } else { 0 };
                return Ok(());
            }
            Step::Watch(prefix) => return self.watch(prefix),
            Step::Poll => return self.poll(),
            Step::Settle => return self.settle(),
            Step::Untrack(slot) => {
                self.may_lose_events = true;
                Kind::Untrack(slot)
            }
        };
        self.enter(kind).map(drop)
    }

    /// Finishes all transactions and lets time pass. Everything with a lease or a deadline must then disappear.
    fn settle(&mut self) -> Result<(), Broken> {
        for id in Vec::from_iter(self.prepared.keys().copied()) {
            self.take(&Step::Decide { id, decision: Decision::Then })?;
        }
        for _ in 0..SETTLING_ROUNDS_MAX {
            if !self.watches.is_empty() {
                self.take(&Step::Poll)?;
            }
            let pb::State { leases, leased_keys, expiring_keys, waiters, .. } = self.stored.state;
            if leases + leased_keys + expiring_keys + waiters == 0 && self.stored.pending.overdue.is_empty() {
                return Ok(());
            }
            self.take(&Step::Tick)?;
            self.take(&Step::Wait(1_500))?;
            let of_keys = self.stored.records.values().map(|record| record.lease);
            for lease in BTreeSet::from_iter(of_keys.chain(self.stored.leases.keys().copied())) {
                self.take(&Step::Release(lease))?;
            }
        }
        let Stored { records, leases, pending, .. } = &self.stored;
        let expiring = records.iter().filter(|(_, record)| record.lease != 0 || record.deadline_ms != 0);
        let keys = expiring.map(|(key, _)| statement!("the expiring key {key}", key = Key(key)));
        let leases = leases.keys().map(|id| statement!("lease {id}"));
        let overdue = pending
            .overdue
            .iter()
            .map(|it| statement!("the overdue deletion of key {key}", key = Key(&it.key)));
        let undecided = pending.claims.iter().filter(|claim| claim.decision() == Decision::None);
        let locks = undecided
            .map(|claim| statement!("the locks of transaction {id}", id = claim.id.unwrap_or_default().low));
        let leftover = statement!(
            "still has {actual}, minutes after all transactions were decided and all deadlines have passed",
            actual = words::list(locks.chain(leases).chain(keys).chain(overdue), "waiters for a lock")
        );
        Err(("lease.expires", leftover))
    }

    fn decide(&mut self, id: u64, wanted: Decision) -> Result<(), Broken> {
        let succeeds =
            |outcome: &Option<pb::Outcome>| outcome.as_ref().is_some_and(|it| it.failure() == Failure::None);
        let prepared = self.prepared.get(&id);
        // A coordinator commits only a branch that the vote allows.
        let asked = match (prepared.map(|prepared| &prepared.vote), wanted) {
            (Some(vote), Decision::Then) if !vote.holds || !succeeds(&vote.then) => Decision::Abort,
            (Some(vote), Decision::Otherwise) if !succeeds(&vote.otherwise) => Decision::Abort,
            _ => wanted,
        };
        let decide = pb::Decide { id: Some(transaction_id(id)), decision: asked.into(), outcome: None };
        match prepared.map(|prepared| prepared.is_primary) {
            Some(false) => return self.enter(Kind::Resolve(decide)).map(drop),
            Some(true) => _ = self.decided.insert(id, asked),
            None => {}
        }
        let expected = self.decided.get(&id).copied().unwrap_or(Decision::Abort);
        let decision = self.enter(Kind::Decide(decide))?.decision();
        require!(
            decision == expected,
            "txn.serializable",
            "reports {actual} for transaction {id} instead of {expected}, {cause}",
            actual = words::decision(decision),
            expected = words::decision(expected),
            cause = match self.decided.contains_key(&id) {
                true => "which it has decided as the primary",
                false => "which is the outcome of a transaction that the primary does not know",
            }
        );
        Ok(())
    }

    /// Deletes keys of `lease` if it may have ended, and removes it once the shard reports that none is left.
    fn release(&mut self, lease: u64) -> Result<(), Broken> {
        if lease < REMOTE_LEASES && !self.stored.leases.get(&lease).is_some_and(|lease| lease.has_ended) {
            return Ok(());
        }
        self.released.insert(lease);
        if self.enter(Kind::Release(list(lease)))?.has_more {
            return Ok(());
        }
        let has_key = self.stored.records.values().any(|record| record.lease == lease);
        let may_get_key = self.prepared.values().any(|prepared| uses_lease(&prepared.part, lease));
        require!(
            !has_key && !may_get_key,
            "lease.expires",
            "reports that all keys of the ended lease {lease} are deleted, although {cause}",
            cause =
                if has_key { "it still stores one" } else { "a prepared transaction may still write one" }
        );
        self.enter(Kind::Remove(list(lease))).map(drop)
    }

    fn watch(&mut self, prefix: String) -> Result<(), Broken> {
        self.enter(Kind::Track(pb::Track { prefix: Some(prefix.clone().into()), ..Default::default() }))?;
        let cursor = history_for(&self.stored.state, prefix.as_bytes(), self.mutants)
            .and_then(|history| history.next_event);
        let cursor = cursor.ok_or_else(|| {
            ("watch.events", statement!("keeps no events for a new watch of the prefix {prefix:?}"))
        })?;
        self.watches.push(Watch { prefix, cursor, missed: Vec::new() });
        Ok(())
    }

    /// Each watch must get all changes since its cursor, or learn that they are gone.
    fn poll(&mut self) -> Result<(), Broken> {
        for Watch { prefix, mut cursor, mut missed } in std::mem::take(&mut self.watches) {
            loop {
                let page = events_after(&self.map, &self.stored.state, cursor, self.mutants);
                let page =
                    page.map_err(|error| ("watch.events", statement!("cannot read its events: {error}")))?;
                self.narrate(|story| story::polled(story, &prefix, &page));
                let pb::Events { events, next } = page;
                let Some(next) = next else {
                    require!(
                        self.may_lose_events,
                        "watch.events",
                        "tells a watch of the prefix {prefix:?} that its events are gone, although no \
                         history has overflowed or been deleted"
                    );
                    break;
                };
                for event in &events {
                    // A handover deletes and creates a lock in one entry, so not every event is a change between entries.
                    let oldest = missed.iter().position(|(key, _)| *key == event.key);
                    if let Some(at) = oldest.filter(|at| missed[*at].1 == event.value) {
                        missed.remove(at);
                    }
                }
                if next.number <= cursor.number {
                    require!(
                        missed.is_empty(),
                        "watch.events",
                        "gives a watch of the prefix {prefix:?} no event for {changes}, and does not report a gap",
                        changes = Vec::from_iter(missed.iter().map(|(key, value)| statement!(
                            "the change of key {key} to {value}",
                            key = Key(key),
                            value = Value(value.as_ref())
                        )))
                    );
                    self.watches.push(Watch { prefix, cursor: next, missed });
                    break;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    /// Applies and checks one entry. Its result is empty if it has to wait for a lock.
    fn enter(&mut self, kind: Kind) -> Result<pb::StepResult, Broken> {
        self.apply(&kind).map_err(|(oracle, predicate)| {
            (oracle, statement!("applies {entry} and {predicate}", entry = words::entry(&kind), predicate))
        })
    }

    fn apply(&mut self, kind: &Kind) -> Result<pb::StepResult, Broken> {
        self.counts.entries += 1;
        let step = pb::Step { stamp: Some(self.stamp), idempotency: None, kind: Some(kind.clone()) };
        let command = kv::Command {
            time_ms: 0,
            limits: None,
            operation: Some(kv::command::Operation::Step(Box::new(step))),
        };
        let at = Position { index: Index(self.counts.entries), term: Term(self.stamp.term) };
        let applied = self.machine.apply(&self.map, at, &command.encode_to_vec());
        let (batch, reply) =
            applied.map_err(|error| ("txn.serializable", statement!("cannot read its state: {error}")))?;
        let result = match reply {
            KvReply::Mutation(kv::MutationResult { result: Some(Did::Step(result)), .. }) => *result,
            KvReply::Refused { reason: RefusedReason::RefusedLocked, .. }
                if batch.is_empty() && !self.prepared.is_empty() =>
            {
                self.narrate(|story| story.effect(story::SHARD, "it has to wait for a lock".to_owned()));
                return Ok(pb::StepResult::default());
            }
            other => {
                let unexpected = statement!(
                    "answers with {actual}, while it has {prepared}",
                    actual = reply_words(&other),
                    prepared = count(self.prepared.len(), "prepared transaction")
                );
                return Err(("txn.locks_end", unexpected));
            }
        };
        write(&mut self.map, batch);
        let before = std::mem::replace(&mut self.stored, Stored::of(&self.map));
        if let Some(story) = &mut self.story {
            story::applied(story, &result, &self.map, &self.stored);
        }

        let from_ms = before.state.clock_ms;
        let to_ms = self.stored.state.clock_ms;
        let waited_ms = std::mem::take(&mut self.waited_ms);
        require!(
            (from_ms..=from_ms + waited_ms).contains(&to_ms),
            "lease.not_early",
            "moves its lease clock from {from_ms} ms to {actual} ms while {waited_ms} ms pass; the clock must neither go \
             back nor exceed {expected} ms",
            actual = to_ms,
            expected = from_ms + waited_ms
        );
        self.check_entry(kind, &result, &before)?;
        for key in KEYS {
            let value = self.stored.key(key.as_bytes()).state.value;
            if value != before.key(key.as_bytes()).state.value {
                let watches = self.watches.iter_mut().filter(|watch| key.starts_with(&watch.prefix));
                watches.for_each(|watch| watch.missed.push((key.into(), value.clone())));
            }
        }
        Ok(result)
    }

    fn check_entry(&mut self, kind: &Kind, result: &pb::StepResult, before: &Stored) -> Result<(), Broken> {
        let finished = match kind {
            Kind::Decide(decide) | Kind::Resolve(decide) => self
                .prepared
                .remove(&decide.id.unwrap_or_default().low)
                .map(|prepared| (prepared, decide.decision())),
            _ => None,
        };
        let prepared = self.prepared.values().map(|prepared| &prepared.part).collect();
        let applied = Applied { kind, before, after: &self.stored, prepared, released: &self.released };
        // The wall clock stays at 0, so versions are consecutive.
        let version = before.state.version + 1;
        let mut committed = Branch::default();
        if let Some((Prepared { part, version, .. }, decision @ (Decision::Then | Decision::Otherwise))) =
            &finished
        {
            let operations = if *decision == Decision::Then { &part.then } else { &part.otherwise };
            committed = Branch { operations, version: *version };
        }
        if let (Kind::Execute(transaction), Some(outcome)) = (kind, &result.outcome) {
            // A transaction commits at its primary, so only there is it safe to read a key that it will write.
            let in_doubt = self.prepared.values().filter(|prepared| !prepared.is_primary);
            check_unlocked(transaction, in_doubt)?;
            applied.check_holds(transaction, outcome.succeeded)?;
            let operations = if outcome.succeeded { &transaction.then } else { &transaction.otherwise };
            applied.check_outcome(Branch { operations, version }, outcome)?;
            if outcome.failure() == Failure::None {
                committed = Branch { operations, version };
            }
        }
        applied.check(committed)?;
        if let (Kind::Prepare(pb::Prepare { id: Some(id), part: Some(part), others, .. }), Some(vote)) =
            (kind, &result.vote)
        {
            check_unlocked(part, self.prepared.values())?;
            applied.check_holds(part, vote.holds)?;
            for (operations, outcome) in [(&part.then, &vote.then), (&part.otherwise, &vote.otherwise)] {
                applied
                    .check_outcome(Branch { operations, version }, &outcome.clone().unwrap_or_default())?;
            }
            self.counts.prepares += 1;
            self.prepared.insert(
                id.low,
                Prepared { part: part.clone(), is_primary: !others.is_empty(), vote: vote.clone(), version },
            );
        }
        Ok(())
    }
}

/// Checks that `transaction` shares only keys with the `holders` that neither side writes.
fn check_unlocked<'a>(
    transaction: &pb::Transaction,
    holders: impl Iterator<Item = &'a Prepared>,
) -> Result<(), Broken> {
    for Prepared { part, .. } in holders {
        let mut shared = keys_of(transaction).filter(|key| keys_of(part).any(|locked| locked == *key));
        if let Some(key) = shared.find(|key| writes(transaction, key) || writes(part, key)) {
            let conflict = statement!(
                "lets the transaction use key {key}, although a prepared transaction has a conflicting lock on that key",
                key = Key(key)
            );
            return Err(("txn.serializable", conflict));
        }
    }
    Ok(())
}
