//! The changes of keys, leases and lock queues that one entry may make.

use std::collections::BTreeSet;

use eraft_machine::txn::{keys_of, operations_of};
use eraft_proto::txn::{self as pb, Action, Failure, step::Kind};

use super::stored::{Key, Stored};
use super::workload::{KEYS, REMOTE_LEASES};
use crate::shards::clients::Wrong;

pub(super) fn writes(transaction: &pb::Transaction, key: &[u8]) -> bool {
    operations_of(transaction).any(|it| it.key == key && !matches!(it.action(), Action::Get | Action::Attach))
}

pub(super) fn uses_lease(transaction: &pb::Transaction, lease: u64) -> bool {
    operations_of(transaction).any(|operation| operation.lease == lease)
}

/// A branch of a transaction, and the version of its writes.
#[derive(Clone, Copy, Default)]
pub(super) struct Branch<'a> {
    pub operations: &'a [pb::Operation],
    pub version: u64,
}

/// One applied entry.
pub(super) struct Applied<'a> {
    pub kind: &'a Kind,
    pub before: &'a Stored,
    pub after: &'a Stored,
    /// The transactions that still hold their locks.
    pub prepared: Vec<&'a pb::Transaction>,
    /// The leases whose keys have been asked to be deleted.
    pub released: &'a BTreeSet<u64>,
}

impl Applied<'_> {
    fn clock_ms(&self) -> u64 {
        self.after.state.clock_ms
    }

    /// Checks the result of evaluating the comparisons of `transaction`.
    pub fn check_holds(&self, transaction: &pb::Transaction, holds: bool) -> Result<(), Wrong> {
        let expected =
            transaction.compares.iter().all(|compare| self.before.key(&compare.key).state.satisfies(compare));
        require!(holds == expected, "txn.serializable", "the comparison is {holds}, but must be {expected}");
        Ok(())
    }

    /// Checks the results of evaluating `branch`.
    pub fn check_outcome(&self, branch: Branch<'_>, outcome: &pb::Outcome) -> Result<(), Wrong> {
        let mut attachments =
            branch.operations.iter().filter(|operation| operation.action() == Action::Attach);
        let has_leases = attachments.all(|attachment| self.before.is_live(attachment.lease, self.clock_ms()));
        let expected = if has_leases { Failure::None } else { Failure::LeaseNotFound };
        require!(
            outcome.failure() == expected,
            "lease.expires",
            "a branch fails with {:?}, expected {expected:?}",
            outcome.failure()
        );
        for key in KEYS {
            let mut state = self.before.key(key.as_bytes()).state;
            for (operation, item) in
                branch.operations.iter().zip(&outcome.results).filter(|(it, _)| it.key == key)
            {
                let expected = state.execute(operation, branch.version);
                let is_same = (item.version, item.created, item.lease)
                    == (expected.version, expected.created, expected.lease)
                    && item.value == expected.value.clone().unwrap_or_default();
                require!(
                    is_same,
                    "txn.serializable",
                    "{:?} {key} returns {item:?}, expected {expected:?}",
                    operation.action()
                );
            }
        }
        Ok(())
    }

    /// Checks all changes of an entry that has committed `branch`, which may be empty.
    pub fn check(&self, branch: Branch<'_>) -> Result<(), Wrong> {
        for key in KEYS {
            self.check_key(key, branch)?;
            self.check_queue(key)?;
        }
        self.check_leases()?;
        self.after.check()
    }

    fn check_key(&self, name: &str, branch: Branch<'_>) -> Result<(), Wrong> {
        let key = name.as_bytes();
        let old = self.before.key(key);
        let new = self.after.key(key);
        let is_locked = self.prepared.iter().any(|part| keys_of(part).any(|locked| locked == key));
        require!(
            new == old || !is_locked,
            "txn.serializable",
            "{name} changes from {old:?} to {new:?} while a prepared transaction locks it"
        );
        let has_risen = new == old || new.state.value.is_none() || new.state.version > old.state.version;
        require!(has_risen, "version.rises", "{name} changes from {old:?} to {new:?}");

        let mut expected = old;
        for operation in branch.operations.iter().filter(|operation| operation.key == key) {
            expected.state.execute(operation, branch.version);
            if !expected.state.has_ttl {
                expected.deadline_ms = 0;
            } else if operation.action() == Action::Put {
                expected.deadline_ms = self.clock_ms() + operation.ttl_ms;
            }
        }
        if new == expected {
            return Ok(());
        }
        // Any other change is an expiry, a new holder of a free lock, or both.
        let oracle = if branch.operations.is_empty() { "lease.not_early" } else { "txn.serializable" };
        let is_free = expected.state.value.is_none() || self.is_due(&expected);
        require!(is_free, oracle, "at {} ms, {name} is {new:?}, expected {expected:?}", self.clock_ms());
        let next = self.candidates(key).into_iter().find(|lease| self.after.is_live(*lease, self.clock_ms()));
        let is_handed_over = next == Some(new.state.lease) && new.state.created > self.before.state.version;
        require!(
            new.state.value.is_none() || is_handed_over,
            "txn.fairness",
            "the free lock {name} becomes {new:?}, but its next waiter is {next:?}"
        );
        Ok(())
    }

    fn is_due(&self, key: &Key) -> bool {
        match key.state.lease {
            0 => (1..self.clock_ms()).contains(&key.deadline_ms),
            lease @ REMOTE_LEASES.. => self.released.contains(&lease),
            lease => self.after.leases.get(&lease).is_none_or(|lease| lease.has_ended),
        }
    }

    /// The leases that wanted the lock `key` before this entry or in it, oldest first.
    fn candidates(&self, key: &[u8]) -> Vec<u64> {
        let mut leases = self.before.waiting(key);
        if let Kind::Acquire(acquire) = self.kind
            && acquire.key == key
            && !leases.contains(&acquire.lease)
        {
            leases.push(acquire.lease);
        }
        leases
    }

    /// Waiters keep their order, and leave the queue only with the lock or without a lease.
    fn check_queue(&self, name: &str) -> Result<(), Wrong> {
        let key = name.as_bytes();
        let old = self.before.waiting(key);
        let new = self.after.waiting(key);
        let holder = self.after.key(key).state.lease;
        let must_stay = |lease: &u64| {
            old.contains(lease) && *lease != holder && self.after.is_live(*lease, self.clock_ms())
        };
        let mut expected = self.candidates(key);
        expected.retain(|lease| new.contains(lease) || must_stay(lease));
        require!(new == expected, "txn.fairness", "the queue of {name} changes from {old:?} to {new:?}");
        Ok(())
    }

    fn check_leases(&self) -> Result<(), Wrong> {
        let clock_ms = self.clock_ms();
        for (id, old) in &self.before.leases {
            let is_revoked = *self.kind == Kind::Revoke(*id);
            let is_renewed = matches!(self.kind, Kind::Renew(list) if list.leases.contains(id))
                && self.before.is_live(*id, clock_ms);
            if let Some(new) = self.after.leases.get(id).filter(|new| !new.has_ended) {
                let deadline_ms = if is_renewed { clock_ms + old.ttl_ms } else { old.deadline_ms };
                let is_right = new.deadline_ms == deadline_ms && !old.has_ended && !is_revoked;
                require!(is_right, "lease.expires", "at {clock_ms} ms, {old:?} becomes {new:?}");
            } else if !old.has_ended {
                require!(
                    is_revoked || old.deadline_ms < clock_ms,
                    "lease.not_early",
                    "{old:?} ends at {clock_ms} ms"
                );
                let is_needed = self.prepared.iter().any(|part| uses_lease(part, *id));
                require!(
                    !is_needed,
                    "lease.expires",
                    "lease {id} ends while a prepared transaction may give it a key"
                );
            }
        }
        for (key, record) in &self.after.records {
            let has_outlived =
                (1..REMOTE_LEASES).contains(&record.lease) && !self.after.leases.contains_key(&record.lease);
            require!(!has_outlived, "lease.expires", "{key:?} outlives its lease {}", record.lease);
        }
        Ok(())
    }
}
