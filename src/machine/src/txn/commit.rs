//! A shard's side of the two-phase commit.
//!
//! Invariants:
//! - Only its own decision changes a locked key, so a branch has the same effect when it is applied as when it was evaluated.
//! - The primary decides once, and keeps a commit until it is told that all other shards have applied it.

use std::collections::BTreeSet;

use prost::Message as _;

use super::edit::Edit;
use super::evaluate::outcome;
use super::{PREPARED_MAX, claims, operations_of, read};
use crate::kv_types::change_hash;
use crate::view::ViewError;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_messages::txn::{self as pb, Decision};

/// Slots are reused, so that transactions leave no trail of deleted keys.
pub(super) fn prepared_key(slot: u32) -> Vec<u8> {
    [b"tp", &slot.to_be_bytes()[..]].concat()
}

impl Edit<'_> {
    /// Locks the keys of a part and returns the shard's vote, or returns `None` if the transaction has to wait.
    pub(super) fn prepare(
        &mut self,
        prepare: pb::Prepare,
        mut claim: pb::Claim,
        idempotency: Option<&pb::Idempotency>,
    ) -> Result<Option<pb::Vote>, ViewError> {
        let pb::Prepare { part, forget, yields, .. } = prepare;
        forget.into_iter().for_each(|earlier| self.forget(earlier));
        let (part, claims) = (part.unwrap_or_default(), &self.pending.claims);
        // A hold lets the transactions finish that their primary has already admitted.
        let is_held = self.state.hold != 0 && !claim.others.is_empty();
        if is_held || claims.len() >= Limit::PreparedTransactions.of(PREPARED_MAX) || self.must_wait(&claim) {
            return Ok(None);
        }
        if self.has_queues() {
            // Shared locks do not keep two attempts with one idempotency key apart, so that key is locked too.
            let keyed = idempotency.map(|it| change_hash(&[&it.scope[..], &it.key].concat()));
            let keyed = mutate!(self.context.mutants, keyed, TxnRetrySharesLocks => None);
            if yields
                || claims.iter().any(|held| held.id == claim.id)
                || keyed.is_some_and(|hash| claims::has_hash(claims, hash))
            {
                return Ok(None);
            }
            claim.written.extend(keyed);
        }
        // The claims are sorted by slot.
        let place = claims.iter().zip(0..).take_while(|(claim, slot)| claim.slot == *slot).count();
        let (slot, version) = (place as u32, self.next_version());
        let vote = pb::Vote {
            holds: self.holds(&part.compares)?,
            then: Some(outcome(true, &mut self.evaluate(&part.then, version, true)?)),
            otherwise: Some(outcome(false, &mut self.evaluate(&part.otherwise, version, true)?)),
        };
        if !vote.holds {
            self.note_contenders(&part)?;
        }
        let leases: BTreeSet<u64> =
            operations_of(&part).map(|it| it.lease).filter(|lease| *lease != 0).collect();
        self.pending.claims.insert(place, pb::Claim { slot, leases: Vec::from_iter(leases), ..claim });
        self.put(prepared_key(slot), pb::Prepared { part: Some(part), version }.encode_to_vec());
        self.state.prepares += 1;
        self.is_pending_changed = true;
        Ok(Some(vote))
    }

    /// Returns the primary's decision, and whether this step has made it.
    pub(super) fn decide(&mut self, decide: &pb::Decide) -> Result<(Decision, bool), ViewError> {
        let Some(place) = self.claim(decide.id, true) else {
            return Ok((
                mutate!(self.context.mutants, Decision::Abort, TxnLatePrepareKept => Decision::None),
                false,
            ));
        };
        let decision = match (self.pending.claims[place].decision(), decide.decision()) {
            (Decision::None, Decision::None) => Decision::Abort,
            (Decision::None, asked) => asked,
            (earlier, _) => return Ok((earlier, false)),
        };
        mutate!(self.context.mutants, (),
            TxnRollbackForgotten if decision == Decision::Abort => return Ok((decision, self.forget_rollback(place))));
        let claim = self.unlock(place, decision)?;
        if mutate!(self.context.mutants, decision != Decision::Abort, TxnCommitRemovedEarly => false) {
            let pb::Claim { id, slot, primary, others, .. } = claim;
            let decided =
                pb::Claim { id, slot, primary, others, decision: decision.into(), ..Default::default() };
            self.pending.claims.insert(place, decided);
        }
        Ok((decision, true))
    }

    /// Applies the primary's decision at another shard.
    pub(super) fn resolve(&mut self, decide: &pb::Decide) -> Result<(), ViewError> {
        match self.claim(decide.id, false).filter(|_| decide.decision() != Decision::None) {
            Some(place) => self.unlock(place, decide.decision()).map(drop),
            None => Ok(()),
        }
    }

    pub(super) fn forget(&mut self, id: pb::TransactionId) {
        self.pending.claims.retain(|claim| claim.id != Some(id) || claim.decision() == Decision::None);
        self.is_pending_changed = true;
    }

    pub(super) fn hold(&mut self, hold: pb::Hold) -> pb::Activity {
        if !hold.ends {
            self.state.hold = hold.id;
        } else if self.state.hold == hold.id {
            self.state.hold = 0;
        }
        read::activity_of(&self.state, &self.pending)
    }

    /// Whether a prepared transaction may attach a key to `lease`.
    pub(super) fn is_attaching(&self, lease: u64) -> bool {
        self.pending.claims.iter().any(|claim| claim.leases.contains(&lease))
    }

    fn claim(&self, id: Option<pb::TransactionId>, is_primary: bool) -> Option<usize> {
        self.pending.claims.iter().position(|claim| claim.id == id && claim.others.is_empty() != is_primary)
    }

    /// Removes a claim, and applies the branch that was decided.
    fn unlock(&mut self, place: usize, decision: Decision) -> Result<pb::Claim, ViewError> {
        let claim = self.pending.claims.remove(place);
        self.is_pending_changed = true;
        let pb::Prepared { part, version } = self.load(&prepared_key(claim.slot))?.unwrap_or_default();
        self.delete(prepared_key(claim.slot));
        let part = part.unwrap_or_default();
        let branch = match decision {
            Decision::Then => &part.then[..],
            Decision::Otherwise => &part.otherwise,
            Decision::Abort | Decision::None => &[],
        };
        let effect = self.evaluate(branch, version, false)?;
        self.commit(effect.unwrap_or_default(), version)?;
        Ok(claim)
    }

    /// `txn.rollback_forgotten`: releases the locks of an aborted transaction, but leaves it undecided.
    #[cfg(feature = "mutants")]
    fn forget_rollback(&mut self, place: usize) -> bool {
        let claim = &mut self.pending.claims[place];
        if claim.written.is_empty() && claim.read.is_empty() {
            self.pending.claims.remove(place);
        } else {
            (claim.written, claim.read) = Default::default();
        }
        self.is_pending_changed = true;
        true
    }
}
