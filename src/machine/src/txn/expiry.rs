//! Leases, and the queue through which leases and keys expire.
//!
//! Invariants:
//! - Every lease and every key with a deadline is overdue or has exactly one entry in the queue. Unless the entry waits for a lock,
//!   it is not later than the deadline.
//! - Something expires only once the lease clock is past its deadline. Stamps are rounded down, so reaching it is not enough.
//! - A lease does not end while a prepared transaction may attach a key to it, and is removed only after all its keys.

use prost::Message as _;

use super::clock::{LOOKAHEAD_MS, TICK_MS, tick_interval_ms};
use super::edit::{Edit, record_key};
use super::{EXPIRED_MAX, EXPIRING_MAX};
use crate::view::{KeyRange, PageLimit, ViewError, collect};
use eraft_messages::txn::{self as pb, Failure, KeyRecord};

/// The delay for a key or lease that is due but locked.
const LOCKED_MS: u64 = 20;

/// The time after which the cleanup of an ended lease is repeated.
const CLEANUP_MS: u64 = 1_000;

/// The size of the keys, and of the values, at which one entry stops deleting.
const EXPIRED_BYTES_MAX: usize = 4 << 20;

const KEY: u8 = b'k';
const LEASE: u8 = b'l';
const OPEN_TURN: u8 = b'w';

fn queue_start(time_ms: u64) -> Vec<u8> {
    [b"td", &time_ms.to_be_bytes()[..]].concat()
}

fn queue_key(time_ms: u64, kind: u8, name: &[u8]) -> Vec<u8> {
    [b"td", &time_ms.to_be_bytes()[..], &[kind], name].concat()
}

/// The inverse of [`queue_key`].
fn queued(key: &[u8]) -> Option<(u64, u8, &[u8])> {
    let (time_ms, rest) = key.get(2..)?.split_first_chunk()?;
    let (kind, name) = rest.split_first()?;
    Some((u64::from_be_bytes(*time_ms), *kind, name))
}

pub(super) fn lease_key(id: u64) -> Vec<u8> {
    [b"tl", &id.to_be_bytes()[..]].concat()
}

impl Edit<'_> {
    /// The work of one entry.
    pub(super) fn budget(&self) -> PageLimit {
        let lower =
            usize::try_from(self.state.expired_max).ok().filter(|pairs| (1..EXPIRED_MAX).contains(pairs));
        PageLimit { pairs_max: lower.unwrap_or(EXPIRED_MAX), bytes_max: EXPIRED_BYTES_MAX }
    }

    /// Moves an entry of the queue. The time 0 stands for no entry.
    fn requeue(&mut self, kind: u8, name: &[u8], from_ms: u64, to_ms: u64) {
        if from_ms != 0 {
            self.delete(queue_key(from_ms, kind, name));
        }
        if to_ms != 0 {
            self.put(queue_key(to_ms, kind, name), Vec::new());
            self.state.due_ms = self.state.due_ms.min(to_ms);
            if self.has_queues() {
                let now_ms = self.state.clock_ms;
                self.state.due_ms =
                    self.state.due_ms.min(now_ms + tick_interval_ms(to_ms.saturating_sub(now_ms)));
            }
        }
    }

    /// Updates the queue for a key whose deadline becomes `deadline_ms`. Returns the time of its entry.
    pub(super) fn reschedule_key(&mut self, key: &[u8], old: &KeyRecord, deadline_ms: u64) -> u64 {
        let expiring = self.state.expiring_keys + u64::from(deadline_ms != 0);
        self.state.expiring_keys = expiring.saturating_sub(u64::from(old.deadline_ms != 0));
        if deadline_ms == old.deadline_ms || (1..=deadline_ms).contains(&old.queued_ms) {
            return old.queued_ms;
        }
        self.requeue(KEY, key, old.queued_ms, deadline_ms);
        deadline_ms
    }

    /// Moves the entry at which the open turn of the lock `key` ends.
    pub(super) fn reschedule_turn(&mut self, key: &[u8], from_ms: u64, to_ms: u64) {
        self.requeue(OPEN_TURN, key, from_ms, to_ms);
    }

    /// Stores `lease` with its entry at `queued_ms`, or removes it if that is 0.
    fn save_lease(&mut self, lease: &mut pb::Lease, queued_ms: u64) {
        if queued_ms != lease.queued_ms {
            self.requeue(
                LEASE,
                &lease.id.to_be_bytes(),
                std::mem::replace(&mut lease.queued_ms, queued_ms),
                queued_ms,
            );
        }
        if queued_ms == 0 {
            self.delete(lease_key(lease.id));
            self.state.leases = self.state.leases.saturating_sub(1);
        } else {
            self.put(lease_key(lease.id), lease.encode_to_vec());
        }
    }

    fn lease(&self, id: u64) -> Result<Option<pb::Lease>, ViewError> {
        self.load(&lease_key(id))
    }

    /// Returns the lease unless it has ended or is due. Otherwise a stream of attachments could keep it from ending.
    pub(super) fn live_lease(&self, id: u64) -> Result<Option<pb::Lease>, ViewError> {
        Ok(self.lease(id)?.filter(|lease| !lease.has_ended && lease.deadline_ms >= self.state.clock_ms))
    }

    pub(super) fn grant(
        &mut self,
        pb::Grant { lease: id, ttl_ms }: pb::Grant,
    ) -> Result<pb::StepResult, ViewError> {
        let mut result = pb::StepResult::default();
        let failure = if self.state.leases + self.state.expiring_keys >= EXPIRING_MAX {
            Failure::TooManyLeases
        } else if id == 0 || self.lease(id)?.is_some() {
            Failure::LeaseNotFound
        } else {
            let deadline_ms = self.state.clock_ms + ttl_ms;
            let mut lease = pb::Lease { id, ttl_ms, deadline_ms, ..Default::default() };
            self.state.leases += 1;
            self.save_lease(&mut lease, deadline_ms);
            result.leases.push(lease);
            return Ok(result);
        };
        result.outcome = Some(pb::Outcome { failure: failure.into(), ..Default::default() });
        Ok(result)
    }

    pub(super) fn renew(&mut self, id: u64) -> Result<Option<pb::Lease>, ViewError> {
        let Some(mut lease) = self.live_lease(id)? else { return Ok(None) };
        lease.deadline_ms = self.state.clock_ms + lease.ttl_ms;
        self.put(lease_key(id), lease.encode_to_vec());
        Ok(Some(lease))
    }

    pub(super) fn attach(&mut self, id: u64, shard: u64) -> Result<(), ViewError> {
        if let Some(mut lease) = self.lease(id)?.filter(|lease| !lease.shards.contains(&shard)) {
            lease.shards.push(shard);
            self.put(lease_key(id), lease.encode_to_vec());
        }
        Ok(())
    }

    /// Ends a lease. Returns it if its keys still have to be released.
    pub(super) fn revoke(&mut self, id: u64) -> Result<Option<pb::Lease>, ViewError> {
        let Some(mut lease) = self.lease(id)? else { return Ok(None) };
        self.leave_queue(id)?;
        let own = self.context.shard;
        if self.has_queues() && lease.shards.contains(&own) && !self.release(&[id])? {
            lease.shards.retain(|shard| *shard != own);
        }
        let has_keys = !lease.shards.is_empty();
        lease.has_ended = true;
        self.save_lease(&mut lease, if has_keys { self.state.clock_ms + CLEANUP_MS } else { 0 });
        Ok(has_keys.then_some(lease))
    }

    pub(super) fn remove(&mut self, leases: &[u64]) -> Result<(), ViewError> {
        for id in leases {
            if let Some(mut lease) = self.lease(*id)?.filter(|lease| lease.has_ended) {
                self.save_lease(&mut lease, 0);
            }
        }
        Ok(())
    }

    /// Handles the entries of the queue that are due.
    pub(super) fn expire(&mut self) -> Result<pb::StepResult, ViewError> {
        let (now_ms, version) = (self.state.clock_ms, self.next_version());
        self.delete_overdue(version)?;
        // The start skips the tombstones of earlier entries, and the end those of later ones.
        let range =
            KeyRange { start: queue_start(self.state.due_ms), end: Some(queue_start(now_ms + TICK_MS)) };
        let (entries, is_all) = collect(self.view, range, self.budget())?;
        let last = entries.last().filter(|_| !is_all).and_then(|(key, _)| queued(key));
        self.state.due_ms = last.map_or(now_ms + TICK_MS, |(time_ms, ..)| time_ms);
        if entries.is_empty() && self.has_queues() {
            let later = KeyRange {
                start: queue_start(now_ms + TICK_MS),
                end: Some(queue_start(now_ms + LOOKAHEAD_MS)),
            };
            let next = self.view.page(&later, PageLimit { pairs_max: 1, bytes_max: usize::MAX })?;
            let left_ms = next
                .first()
                .and_then(|(key, _)| queued(key))
                .map_or(LOOKAHEAD_MS, |(at_ms, ..)| at_ms - now_ms);
            self.state.due_ms = now_ms + tick_interval_ms(left_ms);
        }
        let (mut result, mut bytes) = (pb::StepResult::default(), 0);
        for (time_ms, kind, name) in entries.iter().filter_map(|(key, _)| queued(key)) {
            if time_ms >= now_ms || bytes >= EXPIRED_BYTES_MAX {
                self.state.due_ms = self.state.due_ms.min(time_ms);
                break;
            }
            self.delete(queue_key(time_ms, kind, name));
            match name.try_into() {
                Ok(id) if kind == LEASE => result.leases.extend(self.expire_lease(u64::from_be_bytes(id))?),
                _ if kind == OPEN_TURN => self.unsettled.push(name.to_vec()),
                _ => bytes += self.expire_key(name, time_ms, version)?,
            }
        }
        result.has_more = self.state.due_ms < now_ms;
        Ok(result)
    }

    /// Deletes a key, or queues it again. Returns the size of its value.
    fn expire_key(&mut self, key: &[u8], queued_ms: u64, version: u64) -> Result<usize, ViewError> {
        let stored = self.read(key)?.filter(|stored| stored.record.queued_ms == queued_ms);
        let Some((size, record)) = stored.map(|stored| (stored.value.len(), stored.record)) else {
            return Ok(0);
        };
        match self.postponed(record.deadline_ms, self.is_locked([key].into_iter())) {
            Some(later_ms) => {
                let is_overdue = record.deadline_ms < self.state.clock_ms && self.mark_overdue(key, 0);
                let queued_ms = if is_overdue { 0 } else { later_ms };
                self.requeue(KEY, key, 0, queued_ms);
                self.put(record_key(key), KeyRecord { queued_ms, ..record }.encode_to_vec());
            }
            None => self.write(key, Some(record), None, version)?,
        }
        Ok(size)
    }

    /// Ends a lease, or queues it again. Returns it if its keys have to be released.
    fn expire_lease(&mut self, id: u64) -> Result<Option<pb::Lease>, ViewError> {
        let Some(mut lease) = self.lease(id)? else { return Ok(None) };
        match self.postponed(lease.deadline_ms, self.is_attaching(id)).filter(|_| !lease.has_ended) {
            Some(queued_ms) => self.save_lease(&mut lease, queued_ms),
            None => return self.revoke(id),
        }
        Ok(None)
    }

    /// Returns when to look again at something that must not expire now.
    fn postponed(&self, deadline_ms: u64, is_locked: bool) -> Option<u64> {
        let now_ms = self.state.clock_ms;
        if deadline_ms >= now_ms { Some(deadline_ms) } else { is_locked.then_some(now_ms + LOCKED_MS) }
    }
}
