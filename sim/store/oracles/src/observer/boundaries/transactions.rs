//! Each step of a commit or a lease is justified by the state of the other shards, which the shard that applies it cannot see.
//!
//! The locked keys come from the requests and not from the stored locks, so that a missing lock is noticed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use eraft_base::types::ShardId;
use eraft_machine::kv::USER_PREFIX;
use eraft_proto::txn::{self as pb, Action, Decision, step::Kind};
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::reference::{KEY_RECORDS, LEASES, PENDING};
use eraft_sim_pure::statement;

use super::ledger::{Executed, KeyLedger};
use super::{Ruling, broken};
use crate::observer::transactions::decoded;

/// One attempt to commit.
type AttemptId = (u64, u64);

fn id_of(id: Option<pb::TransactionId>) -> AttemptId {
    let id = id.unwrap_or_default();
    (id.high, id.low)
}

/// The locks of an attempt at one shard.
struct Part {
    written: BTreeSet<Bytes>,
    read: BTreeSet<Bytes>,
    primary: u64,
}

impl Part {
    fn of(prepare: &pb::Prepare) -> Self {
        let mut part = Self { written: BTreeSet::new(), read: BTreeSet::new(), primary: prepare.primary };
        let Some(transaction) = &prepare.part else { return part };
        part.read.extend(transaction.compares.iter().map(|compare| compare.key.clone()));
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            match operation.action() {
                Action::Get => part.read.insert(operation.key.clone()),
                Action::Put | Action::PutKeepTtl | Action::Append | Action::Delete => {
                    part.written.insert(operation.key.clone())
                }
                Action::Attach => continue,
            };
        }
        part
    }

    fn locks(&self, key: &[u8]) -> bool {
        self.written.contains(key) || self.read.contains(key)
    }
}

/// What the primary knows of an attempt.
#[derive(Default)]
struct Primary {
    others: Vec<u64>,
    decision: Option<Decision>,
    /// Whether it was asked for a decision while it had no record. The answer is then an abort.
    was_unprepared: bool,
}

#[derive(Default)]
pub(super) struct Transactions {
    /// The undecided parts, by their shard.
    prepared: BTreeMap<u64, BTreeMap<AttemptId, Part>>,
    primaries: BTreeMap<AttemptId, Primary>,
    /// Whether each existing lease has ended.
    leases: BTreeMap<u64, bool>,
    /// The lease of each key that has one.
    leased: BTreeMap<Bytes, u64>,
}

impl Transactions {
    pub fn applied(&mut self, executed: &Executed<'_>, ledger: &mut KeyLedger) -> Ruling {
        let pending = executed.stored.get(PENDING).map(|pending| decoded::<pb::Pending>(*pending));
        let kind = executed.step().and_then(|step| step.kind.as_ref());
        if let Some(kind) = kind {
            self.check_step(kind, executed, pending.as_ref(), ledger)?;
        }
        self.check_writes(executed)?;
        self.record_leases(executed);
        Ok(())
    }

    /// `pending` is the shard's new list of transactions. A step that does not write it was refused or repeated.
    fn check_step(
        &mut self,
        kind: &Kind,
        executed: &Executed<'_>,
        pending: Option<&pb::Pending>,
        ledger: &mut KeyLedger,
    ) -> Ruling {
        let shard = executed.shard;
        let claim_of = |id| pending?.claims.iter().find(|claim| claim.id == id);
        match kind {
            Kind::Prepare(prepare) => {
                prepare.forget.iter().try_for_each(|id| self.check_forgotten(*id))?;
                let is_locked = claim_of(prepare.id).is_some_and(|claim| claim.decision() == Decision::None);
                if is_locked { self.lock(shard, prepare, ledger) } else { Ok(()) }
            }
            Kind::Decide(decide) if !self.is_prepared(shard, id_of(decide.id)) => {
                self.primaries.entry(id_of(decide.id)).or_default().was_unprepared = true;
                Ok(())
            }
            Kind::Decide(decide) if pending.is_some() => {
                // The primary keeps no record of an abort.
                let decision = claim_of(decide.id).map_or(Decision::Abort, pb::Claim::decision);
                self.decide(shard, id_of(decide.id), decision, ledger)
            }
            Kind::Decide(_) => Ok(()),
            Kind::Resolve(resolve) => {
                self.check_resolution(shard, resolve)?;
                if pending.is_some() && claim_of(resolve.id).is_none() {
                    self.unlock(shard, id_of(resolve.id), ledger);
                }
                Ok(())
            }
            Kind::Forget(id) => self.check_forgotten(*id),
            Kind::Release(leases) => leases.leases.iter().try_for_each(|lease| self.check_released(*lease)),
            Kind::Remove(leases) => leases.leases.iter().try_for_each(|lease| self.check_removed(*lease)),
            // These steps need only their own shard's state. `check_writes` keeps them from locked keys, and the oracles of
            // transactions, leases and locks compare their writes with a model.
            Kind::Execute(_)
            | Kind::Grant(_)
            | Kind::Renew(_)
            | Kind::Revoke(_)
            | Kind::Tick(_)
            | Kind::Acquire(_) => Ok(()),
            // These change no key and no lock. watch.events and admin.backup check what they are for.
            Kind::Track(_) | Kind::Untrack(_) | Kind::Hold(_) => Ok(()),
            Kind::Heartbeat(_) => {
                broken("a heartbeat entered the log", "applies a heartbeat, which needs no entry".into())
            }
        }
    }

    fn is_prepared(&self, shard: u64, id: AttemptId) -> bool {
        self.prepared.get(&shard).is_some_and(|parts| parts.contains_key(&id))
    }

    fn lock(&mut self, shard: u64, prepare: &pb::Prepare, ledger: &mut KeyLedger) -> Ruling {
        let id = id_of(prepare.id);
        if self.is_prepared(shard, id) {
            return Ok(());
        }
        let part = Part::of(prepare);
        let parts = self.prepared.entry(shard).or_default();
        for other in parts.values() {
            let mut written_by_one = part.written.iter().chain(&other.written);
            if let Some(key) = written_by_one.find(|key| part.locks(key) && other.locks(key)) {
                let what = statement!(
                    "prepares a transaction on {key}, although another one has locked this key and one of them writes it",
                    key = Key(key)
                );
                return broken("two transactions hold conflicting locks", what);
            }
        }
        if prepare.primary == shard {
            let primary = self.primaries.entry(id).or_default();
            if primary.decision.is_some() {
                let what = "prepares an attempt that it has already decided, so a late message of that decision could end it";
                return broken("a decided attempt was prepared again", what.into());
            }
            primary.others.clone_from(&prepare.others);
        } else {
            part.written.iter().for_each(|key| ledger.set_in_doubt(shard, key, true));
        }
        parts.insert(id, part);
        Ok(())
    }

    fn unlock(&mut self, shard: u64, id: AttemptId, ledger: &mut KeyLedger) {
        let part = self.prepared.get_mut(&shard).and_then(|parts| parts.remove(&id));
        part.iter().flat_map(|part| &part.written).for_each(|key| ledger.set_in_doubt(shard, key, false));
    }

    fn decide(&mut self, shard: u64, id: AttemptId, decision: Decision, ledger: &mut KeyLedger) -> Ruling {
        self.unlock(shard, id, ledger);
        let primary = self.primaries.entry(id).or_default();
        primary.decision = Some(decision);
        let others = primary.others.clone();
        let unprepared = others.into_iter().find(|other| !self.is_prepared(*other, id));
        match (decision, unprepared) {
            (Decision::None, _) => broken(
                "a decision left a transaction open",
                "applies a decision, but leaves its transaction undecided".into(),
            ),
            (Decision::Then | Decision::Otherwise, Some(other)) => {
                let what = statement!(
                    "commits a transaction for which shard {shard} holds no locks",
                    shard = ShardId(other)
                );
                broken("a commit without all votes", what)
            }
            (Decision::Then | Decision::Otherwise | Decision::Abort, _) => Ok(()),
        }
    }

    fn check_resolution(&self, shard: u64, resolve: &pb::Decide) -> Ruling {
        let id = id_of(resolve.id);
        // Without locks, the step has no effect. It may come from a primary that has rightly forgotten its commit.
        let Some(part) = self.prepared.get(&shard).and_then(|parts| parts.get(&id)) else { return Ok(()) };
        let decided = self
            .primaries
            .get(&id)
            .and_then(|it| it.decision.or(it.was_unprepared.then_some(Decision::Abort)));
        if decided == Some(resolve.decision()) {
            return Ok(());
        }
        let name = |decision| match decision {
            Some(Decision::Then) => "a commit",
            Some(Decision::Otherwise) => "a commit of the else branch",
            Some(Decision::Abort) => "an abort",
            Some(Decision::None) | None => "no decision",
        };
        let what = statement!(
            "resolves a transaction in shard {shard} with {actual}, but its primary shard {primary} has recorded {expected}",
            shard = ShardId(shard),
            primary = ShardId(part.primary),
            actual = name(Some(resolve.decision())),
            expected = name(decided)
        );
        broken("a resolution differs from the decision", what)
    }

    fn check_forgotten(&self, id: pb::TransactionId) -> Ruling {
        let id = id_of(Some(id));
        let committed =
            self.primaries.get(&id).filter(|it| it.decision.is_some_and(|it| it != Decision::Abort));
        let mut others = committed.iter().flat_map(|primary| &primary.others);
        let Some(other) = others.find(|other| self.is_prepared(**other, id)) else { return Ok(()) };
        let what = statement!(
            "is told to forget a commit that shard {shard} has not applied",
            shard = ShardId(*other)
        );
        broken("a commit was forgotten early", what)
    }

    /// A decision unlocks its own keys first, so any key that is still locked belongs to another transaction.
    fn check_writes(&self, executed: &Executed<'_>) -> Ruling {
        let Some(parts) = self.prepared.get(&executed.shard) else { return Ok(()) };
        let mut written = executed.under(USER_PREFIX).map(|(key, _)| key);
        let Some(key) = written.find(|key| parts.values().any(|part| part.locks(key))) else { return Ok(()) };
        let what = statement!(
            "writes {key} in entry {index}, although a prepared transaction reads or writes this key",
            key = Key(key),
            index = executed.index
        );
        broken("a write passed a lock", what)
    }

    fn check_released(&self, lease: u64) -> Ruling {
        if self.leases.get(&lease) != Some(&false) {
            return Ok(());
        }
        broken(
            "a live lease was released",
            format!("is told to delete the keys of lease {lease:016x}, which has not ended").into(),
        )
    }

    fn check_removed(&self, lease: u64) -> Ruling {
        let Some((key, _)) = self.leased.iter().find(|(_, owner)| **owner == lease) else { return Ok(()) };
        let what =
            statement!("is told to remove lease {lease:016x}, whose key {key} still exists", key = Key(key));
        broken("a lease was removed before its keys", what)
    }

    fn record_leases(&mut self, executed: &Executed<'_>) {
        for (id, record) in executed.under(LEASES) {
            let Ok(id) = id.try_into().map(u64::from_be_bytes) else { continue };
            match record {
                Some(_) => self.leases.insert(id, decoded::<pb::Lease>(record).has_ended),
                None => self.leases.remove(&id),
            };
        }
        for (key, record) in executed.under(KEY_RECORDS) {
            match decoded::<pb::KeyRecord>(record).lease {
                0 => self.leased.remove(key),
                lease => self.leased.insert(Bytes::copy_from_slice(key), lease),
            };
        }
    }
}
