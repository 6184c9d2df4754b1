//! Decides which requests conflict. The state machine enforces these rules, and the leader's wait queue anticipates them.
//!
//! A [`pb::Claim`] describes the locks of a prepared transaction, and also the keys that a request wants. Only a prepare has an ID.

use super::edit::Edit;
use super::{keys_of, transaction_of, written_keys};
use crate::kv_types::change_hash;
use eraft_messages::txn::{self as pb, step::Kind};

fn sorted_hashes<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Vec<u64> {
    let mut hashes: Vec<u64> = keys.map(change_hash).collect();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

/// Returns the claim of a plain write to `keys`.
pub fn claim_of_keys<'k>(keys: impl Iterator<Item = &'k [u8]>) -> pb::Claim {
    pb::Claim { written: sorted_hashes(keys), ..Default::default() }
}

/// Returns the claim of the transaction in `step`. Other steps have an empty one.
pub fn claim_of_step(step: &pb::Step) -> pb::Claim {
    let Some(transaction) = transaction_of(step) else { return pb::Claim::default() };
    let mut claim = claim_of_keys(written_keys(transaction));
    claim.read = sorted_hashes(keys_of(transaction));
    claim.read.retain(|hash| !claim.written.contains(hash));
    if let Some(Kind::Prepare(prepare)) = &step.kind {
        (claim.id, claim.primary, claim.others) = (prepare.id, prepare.primary, prepare.others.clone());
    }
    claim
}

/// Whether `wanted` has to wait for `held`. Readers share a key. A request that takes no locks may also read a key that an
/// undecided transaction writes at its primary, because the entry that commits the transaction also writes that key.
pub fn conflicts(held: &pb::Claim, wanted: &pb::Claim) -> bool {
    let overlap = |held: &[u64], wanted: &[u64]| held.iter().any(|hash| wanted.binary_search(hash).is_ok());
    overlap(&held.written, &wanted.written)
        || overlap(&held.read, &wanted.written)
        || (overlap(&held.written, &wanted.read) && (wanted.id.is_some() || held.others.is_empty()))
}

/// Whether `wanted` has to wait for a lock, or would keep an overdue key locked.
pub fn must_wait(pending: &pb::Pending, wanted: &pb::Claim) -> bool {
    pending.claims.iter().any(|held| conflicts(held, wanted))
        || (wanted.id.is_some()
            && pending.overdue.iter().any(|overdue| is_locked(std::slice::from_ref(wanted), &overdue.key)))
}

/// Whether one of the `claims` has a lock of either kind on `key`.
pub fn is_locked(claims: &[pb::Claim], key: &[u8]) -> bool {
    !claims.is_empty() && has_hash(claims, change_hash(key))
}

pub(super) fn has_hash(claims: &[pb::Claim], hash: u64) -> bool {
    claims.iter().any(|claim| claim.written.contains(&hash) || claim.read.contains(&hash))
}

impl Edit<'_> {
    /// Whether a prepared transaction has locked one of `keys`.
    pub fn is_locked<'k>(&self, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        keys.any(|key| is_locked(&self.pending.claims, key))
    }

    /// Like [`must_wait`]. Before log version 8, all locks are exclusive.
    pub(super) fn must_wait(&self, wanted: &pb::Claim) -> bool {
        if self.has_queues() {
            return must_wait(&self.pending, wanted);
        }
        wanted.written.iter().chain(&wanted.read).any(|hash| has_hash(&self.pending.claims, *hash))
    }
}
