//! Deletes the keys of ended leases, and the keys that were locked when they had to expire.

use std::borrow::Cow;

use bytes::Bytes;

use super::edit::{Edit, member_key};
use crate::view::{KeyRange, ViewError, collect};
use eraft_base::mutants::mutate;
use eraft_messages::txn::{self as pb, KeyRecord};

impl Edit<'_> {
    /// Deletes keys of the ended `leases`. Returns whether any are left, or may still be attached.
    pub(super) fn release(&mut self, leases: &[u64]) -> Result<bool, ViewError> {
        let version = self.next_version();
        leases.iter().try_fold(false, |has_more, lease| Ok(self.release_one(*lease, version)? || has_more))
    }

    fn may_release(&self) -> bool {
        self.budget().has_room(self.released.0, self.released.1)
    }

    fn release_one(&mut self, lease: u64, version: u64) -> Result<bool, ViewError> {
        if self.has_queues() && !self.may_release() {
            return Ok(true);
        }
        let mut has_more =
            mutate!(self.context.mutants, self.is_attaching(lease), LeaseCleanupMissesKey => false);
        // Starting from the first key each time would read the tombstones of all earlier entries.
        let (prefix, progress) = (member_key(lease, b""), [b"tr", &lease.to_be_bytes()[..]].concat());
        let resumed = self.peek(&progress)?.map(Cow::into_owned);
        let range = KeyRange::prefix(&prefix).after(resumed.as_deref().unwrap_or_default());
        let (members, is_all) = collect(self.view, range, self.budget())?;
        for (member, _) in &members {
            let key = &member[prefix.len()..];
            if !self.may_release() {
                return Ok(true);
            } else if self.is_locked([key].into_iter()) {
                self.mark_overdue(key, lease);
                has_more = true;
                continue;
            }
            let (size, old) = self.read(key)?.map(|stored| (stored.value.len(), stored.record)).unzip();
            self.released = (self.released.0 + 1, self.released.1 + size.unwrap_or_default());
            let is_member = |old: &KeyRecord| mutate!(self.context.mutants, old.lease == lease, LeaseDeletesNewOwner => true);
            let old = old.filter(is_member);
            self.write(key, old, None, version)?;
            self.delete(member.clone());
        }
        match members.last() {
            Some((last, _)) if !is_all && self.has_queues() => self.put(progress, last.clone()),
            // One more pass finds the keys that were locked or attached meanwhile.
            _ if resumed.is_some() => self.delete(progress),
            _ => return Ok(has_more || !is_all),
        }
        Ok(true)
    }

    /// Keeps further transactions from locking `key`, so that they cannot postpone its expiry. Returns false before log version 8.
    pub(super) fn mark_overdue(&mut self, key: &[u8], lease: u64) -> bool {
        let overdue = pb::Overdue { key: Bytes::copy_from_slice(key), lease };
        let is_supported =
            mutate!(self.context.mutants, self.has_queues(), LeaseGuardsPostponeExpiry => false);
        if is_supported && !self.pending.overdue.contains(&overdue) {
            self.pending.overdue.push(overdue);
            self.is_pending_changed = true;
        }
        is_supported
    }

    /// Deletes the overdue keys that are free now, unless they have been replaced.
    pub(super) fn delete_overdue(&mut self, version: u64) -> Result<(), ViewError> {
        for overdue in std::mem::take(&mut self.pending.overdue) {
            if self.is_locked([&overdue.key[..]].into_iter()) {
                self.pending.overdue.push(overdue);
                continue;
            }
            let is_due = |record: &KeyRecord| match overdue.lease {
                0 => (1..self.state.clock_ms).contains(&record.deadline_ms),
                lease => record.lease == lease,
            };
            let old = self.read(&overdue.key)?.map(|stored| stored.record).filter(is_due);
            self.write(&overdue.key, old, None, version)?;
            if self.state.queues > 0 {
                self.unsettled.push(overdue.key.to_vec());
            }
            self.is_pending_changed = true;
        }
        Ok(())
    }
}
