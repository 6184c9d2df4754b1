//! The queues of locks. A lock is a key under its holder's lease, and its queue lists the leases that wait for it.
//!
//! Invariant: a key with a queue exists, except during an [open turn](super::open_turns), because the entry that deletes the key
//! also hands it over. Clients that only create a missing key therefore never share the lock.

use prost::Message as _;

use super::edit::{Edit, record_key};
use super::expiry::lease_key;
use super::open_turns::withdraw;
use crate::session::load;
use crate::view::{View, ViewError};
use eraft_base::mutants::mutate;
use eraft_messages::txn::{self as pb, Failure, KeyRecord};

/// The maximum length of a queue. Further waiters retry until there is space.
const WAITERS_MAX: usize = 10_000;

/// The key of the record that exists while `lease` is in a queue.
pub fn waiter_key(lease: u64) -> Vec<u8> {
    [b"tv", &lease.to_be_bytes()[..]].concat()
}

fn queue_key(key: &[u8]) -> Vec<u8> {
    [b"tw", key].concat()
}

/// Returns the fencing token if `lease` holds `key`, and 0 if it waits for it. Otherwise only a log entry can answer.
pub fn token_of(view: &dyn View, key: &[u8], lease: u64) -> Result<Option<u64>, ViewError> {
    if let Some(waiter) = load::<pb::Acquire>(view, &waiter_key(lease))? {
        return Ok((waiter.key == key).then_some(0));
    }
    let is_live = load::<pb::Lease>(view, &lease_key(lease))?.is_some_and(|lease| !lease.has_ended);
    let record = load::<KeyRecord>(view, &record_key(key))?;
    Ok(record.filter(|record| is_live && record.lease == lease).map(|record| record.created))
}

impl Edit<'_> {
    /// Takes a lock or joins its queue. Returns `None` if the caller has to retry.
    pub(super) fn acquire(&mut self, acquire: pb::Acquire) -> Result<Option<pb::StepResult>, ViewError> {
        let (pb::Acquire { key, value, lease, .. }, limits) = (&acquire, self.context.limits);
        let waiter: Option<pb::Acquire> = self.load(&waiter_key(*lease))?;
        let failure = if key.len() > limits.key_bytes_max {
            Failure::KeyTooLarge
        } else if value.len() > limits.value_bytes_max {
            Failure::ValueTooLarge
        } else if self.live_lease(*lease)?.is_none() {
            Failure::LeaseNotFound
        } else if waiter.as_ref().is_some_and(|waiter| waiter.key != key) {
            Failure::LeaseIsWaiting
        } else {
            Failure::None
        };
        let is_open = self.state.queues > 0 && self.queue(key)?.open_until_ms != 0;
        let token = match self.read(key)?.map(|stored| stored.record) {
            _ if failure != Failure::None || waiter.is_some() => 0,
            Some(record) if record.lease == *lease => record.created,
            None if !is_open && self.is_locked([&key[..]].into_iter()) => return Ok(None),
            None if !is_open => self.create_lock(&acquire)?,
            _ => {
                let mut queue = self.queue(key)?;
                if queue.leases.len() >= WAITERS_MAX {
                    return Ok(None);
                }
                withdraw(&mut queue, value);
                mutate!(self.context.mutants, queue.leases.push(*lease),
                    LeaseLastWaiterFirst => queue.leases.insert(is_open.into(), *lease));
                self.unsettled.extend(is_open.then(|| key.to_vec()));
                self.save_queue(key, &queue);
                self.put(waiter_key(*lease), acquire.encode_to_vec());
                self.state.waiters += 1;
                0
            }
        };
        let outcome =
            (failure != Failure::None).then(|| pb::Outcome { failure: failure.into(), ..Default::default() });
        Ok(Some(pb::StepResult { outcome, token, ..Default::default() }))
    }

    /// Advances the queues of the keys that this entry has deleted or created, or whose open turn it has found due.
    pub(super) fn hand_over(&mut self) -> Result<(), ViewError> {
        for key in std::mem::take(&mut self.unsettled) {
            let mut queue = self.queue(&key)?;
            if queue == pb::Queue::default() {
                continue;
            } else if self.read(&key)?.is_none() {
                self.serve(&key, &mut queue)?;
            } else if queue.open_until_ms != 0 {
                self.repeat_open_turn(&key, &mut queue);
            }
            self.save_queue(&key, &queue);
        }
        Ok(())
    }

    /// Creates the missing `key` for its first waiter whose lease is not due, unless an open turn comes before that.
    fn serve(&mut self, key: &[u8], queue: &mut pb::Queue) -> Result<(), ViewError> {
        while !self.keep_open(key, queue) {
            if queue.leases.is_empty() {
                let was_counted = std::mem::take(queue).next_open_ms != 0;
                self.state.queues = self.state.queues.saturating_sub(was_counted.into());
                break;
            }
            let lease = queue.leases.remove(0);
            if let Some(waiter) = self.take_waiter(lease)?
                && self.live_lease(lease)?.is_some()
            {
                self.create_lock(&waiter)?;
                self.count_handover(queue);
                break;
            }
        }
        Ok(())
    }

    /// Removes a lease that has ended from its queue, if it is in one.
    pub(super) fn leave_queue(&mut self, lease: u64) -> Result<(), ViewError> {
        if self.state.waiters > 0
            && let Some(pb::Acquire { key, .. }) = self.take_waiter(lease)?
        {
            let mut queue = self.queue(&key)?;
            queue.leases.retain(|waiter| *waiter != lease);
            self.save_queue(&key, &queue);
        }
        Ok(())
    }

    /// Returns the fencing token.
    fn create_lock(&mut self, pb::Acquire { key, value, lease, .. }: &pb::Acquire) -> Result<u64, ViewError> {
        let version = self.next_version();
        let record = KeyRecord { version, created: version, lease: *lease, ..KeyRecord::default() };
        self.write(key, None, Some((value.to_vec(), record)), version)?;
        self.attach(*lease, self.context.shard).map(|()| version)
    }

    fn take_waiter(&mut self, lease: u64) -> Result<Option<pb::Acquire>, ViewError> {
        let waiter = self.load(&waiter_key(lease))?;
        if waiter.is_some() {
            self.delete(waiter_key(lease));
            self.state.waiters = self.state.waiters.saturating_sub(1);
        }
        Ok(waiter)
    }

    pub(super) fn queue(&self, key: &[u8]) -> Result<pb::Queue, ViewError> {
        Ok(self.load(&queue_key(key))?.unwrap_or_default())
    }

    pub(super) fn save_queue(&mut self, key: &[u8], queue: &pb::Queue) {
        match *queue == pb::Queue::default() {
            true => self.delete(queue_key(key)),
            false => self.put(queue_key(key), queue.encode_to_vec()),
        }
    }
}
