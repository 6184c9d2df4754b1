//! The changes of keys, leases and lock queues that one entry may make.

use std::collections::BTreeSet;

use eraft_machine::txn::{keys_of, operations_of};
use eraft_messages::txn::{self as pb, Action, Failure, step::Kind};

use super::stored::{self, Stored};
use super::words;
use super::workload::{KEYS, REMOTE_LEASES};
use crate::diagnosis::Key;
use crate::shards::Broken;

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
    pub fn check_holds(&self, transaction: &pb::Transaction, holds: bool) -> Result<(), Broken> {
        let expected =
            transaction.compares.iter().all(|compare| self.before.key(&compare.key).state.satisfies(compare));
        require!(
            holds == expected,
            "txn.serializable",
            "finds the condition {condition} to be {actual}, but it is {expected}",
            condition = words::condition(transaction),
            actual = holds.to_string(),
            expected = expected.to_string()
        );
        Ok(())
    }

    fn first_failure(&self, branch: Branch<'_>) -> Failure {
        let mut states = std::collections::BTreeMap::new();
        for operation in branch.operations {
            if operation.action() == Action::Attach {
                if !self.before.is_live(operation.lease, self.clock_ms()) {
                    return Failure::LeaseNotFound;
                }
                continue;
            }
            let state = states.entry(&operation.key).or_insert_with(|| self.before.key(&operation.key).state);
            if state.rejects(operation) {
                return Failure::KeyLeased;
            }
            state.execute(operation, branch.version);
        }
        Failure::None
    }

    /// Checks the results of evaluating `branch`.
    pub fn check_outcome(&self, branch: Branch<'_>, outcome: &pb::Outcome) -> Result<(), Broken> {
        let expected = self.first_failure(branch);
        require!(
            outcome.failure() == expected,
            "lease.expires",
            "answers with {actual} instead of {expected}; {cause}",
            actual = words::outcome(outcome.failure()),
            expected = words::outcome(expected),
            cause = match expected {
                Failure::None => "all of its leases are live",
                Failure::KeyLeased => "it keeps the deadline of a key that has a lease",
                _ => "it uses a lease that has expired or never existed",
            }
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
                    "answers the operation {operation} with {actual} instead of {expected}",
                    operation = words::operation(operation),
                    actual = words::item(item),
                    expected = words::key_state(&expected)
                );
            }
        }
        Ok(())
    }

    /// Checks all changes of an entry that has committed `branch`, which may be empty.
    pub fn check(&self, branch: Branch<'_>) -> Result<(), Broken> {
        for key in KEYS {
            self.check_key(key, branch)?;
            self.check_queue(key)?;
        }
        self.check_leases()?;
        self.after.check()
    }

    fn check_key(&self, name: &str, branch: Branch<'_>) -> Result<(), Broken> {
        let key = name.as_bytes();
        let old = self.before.key(key);
        let new = self.after.key(key);
        let is_locked = self.prepared.iter().any(|part| keys_of(part).any(|locked| locked == key));
        require!(
            new == old || !is_locked,
            "txn.serializable",
            "changes key {key} from {expected} to {actual} while a prepared transaction locks the key",
            key = Key(key),
            expected = words::stored_key(&old),
            actual = words::stored_key(&new)
        );
        let has_risen = new == old || new.state.value.is_none() || new.state.version > old.state.version;
        require!(
            has_risen,
            "version.rises",
            "changes key {key} from {old} to {actual} without raising its version",
            key = Key(key),
            old = words::stored_key(&old),
            actual = words::stored_key(&new)
        );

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
        require!(
            is_free,
            oracle,
            "leaves key {key} with {actual} instead of {expected} at {clock_ms} ms",
            key = Key(key),
            actual = words::stored_key(&new),
            expected = words::stored_key(&expected),
            clock_ms = self.clock_ms()
        );
        let next = self.candidates(key).into_iter().find(|lease| self.after.is_live(*lease, self.clock_ms()));
        let is_handed_over = next == Some(new.state.lease) && new.state.created > self.before.state.version;
        require!(
            new.state.value.is_none() || is_handed_over,
            "txn.fairness",
            "sets the free key {key} to {actual}, but only a new lock for the oldest live waiter may take \
             it, and that is {expected}",
            key = Key(key),
            actual = words::stored_key(&new),
            expected = words::leases(next.as_slice())
        );
        Ok(())
    }

    fn is_due(&self, key: &stored::Key) -> bool {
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
    fn check_queue(&self, name: &str) -> Result<(), Broken> {
        let key = name.as_bytes();
        let old = self.before.waiting(key);
        let new = self.after.waiting(key);
        let holder = self.after.key(key).state.lease;
        let must_stay = |lease: &u64| {
            old.contains(lease) && *lease != holder && self.after.is_live(*lease, self.clock_ms())
        };
        let mut expected = self.candidates(key);
        expected.retain(|lease| new.contains(lease) || must_stay(lease));
        require!(
            new == expected,
            "txn.fairness",
            "changes the waiters for lock {key} from {old} to {actual} instead of {expected}; live waiters \
             must keep their order",
            key = Key(key),
            old = words::leases(&old),
            actual = words::leases(&new),
            expected = words::leases(&expected)
        );
        Ok(())
    }

    fn check_leases(&self) -> Result<(), Broken> {
        let clock_ms = self.clock_ms();
        for (id, old) in &self.before.leases {
            let is_revoked = *self.kind == Kind::Revoke(*id);
            let is_renewed = matches!(self.kind, Kind::Renew(list) if list.leases.contains(id))
                && self.before.is_live(*id, clock_ms);
            if let Some(new) = self.after.leases.get(id).filter(|new| !new.has_ended) {
                let deadline_ms = if is_renewed { clock_ms + old.ttl_ms } else { old.deadline_ms };
                require!(
                    !old.has_ended,
                    "lease.expires",
                    "revives lease {id} at {clock_ms} ms, although it had ended"
                );
                require!(!is_revoked, "lease.expires", "keeps lease {id} alive, although it is revoked");
                require!(
                    new.deadline_ms == deadline_ms,
                    "lease.expires",
                    "sets the deadline of lease {id} to {actual} ms instead of {expected} ms; the lease \
                     clock is at {clock_ms} ms, and the lease's TTL is {ttl_ms} ms",
                    actual = new.deadline_ms,
                    expected = deadline_ms,
                    ttl_ms = old.ttl_ms
                );
            } else if !old.has_ended {
                require!(
                    is_revoked || old.deadline_ms < clock_ms,
                    "lease.not_early",
                    "ends lease {id} at {actual} ms, although it is not revoked and is valid through {expected} ms",
                    actual = clock_ms,
                    expected = old.deadline_ms
                );
                let is_needed = self.prepared.iter().any(|part| uses_lease(part, *id));
                require!(
                    !is_needed,
                    "lease.expires",
                    "ends lease {id} while a prepared transaction may still attach a key to it"
                );
            }
        }
        for (key, record) in &self.after.records {
            let has_outlived =
                (1..REMOTE_LEASES).contains(&record.lease) && !self.after.leases.contains_key(&record.lease);
            require!(
                !has_outlived,
                "lease.expires",
                "keeps key {key} although its lease {lease} no longer exists",
                key = Key(key),
                lease = record.lease
            );
        }
        Ok(())
    }
}
