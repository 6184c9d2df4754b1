//! Turns for clients that do not enter a lock's queue, but wait until the key is missing and then create it. Those of release 0.1.3
//! do that.
//!
//! A queue has at most one place for all of them. When that place is first and the lock is released, the key stays missing for an
//! *open turn*, which ends when a client creates the key or after [`OPEN_MS`].

use super::edit::{Edit, LOG_VERSION_OPEN_TURNS};
use crate::kv_types::change_hash;
use crate::view::ViewError;
use eraft_base::limits::Limit;
use eraft_base::mutants::mutate;
use eraft_messages::txn::{self as pb, Action, compare::Expected};

/// The place of the open turn in a queue. No lease has this ID.
pub(super) const OPEN: u64 = 0;

/// The length of an open turn. A client needs up to ten round trips to notice it and to create the key.
const OPEN_MS: u64 = 1_000;

/// A waiting client writes nothing, so the shard does not know of one that came before the upgrade or has missed its turn. A lock
/// that is never free therefore gets an open turn after this many handovers, once the time below has passed too.
const HANDOVERS_MAX: u64 = 16;
const FIRST_INTERVAL_MS: u64 = 10_000;
const INTERVAL_MS: u64 = 60_000;

/// A caller that no request for the lock can withdraw.
const ANYONE: u64 = 0;
const CALLERS_MAX: usize = 16;

impl Edit<'_> {
    /// Whether the shard follows the rules of [`LOG_VERSION_OPEN_TURNS`].
    fn has_open_turns(&self) -> bool {
        mutate!(self.context.mutants, self.state.log_version >= LOG_VERSION_OPEN_TURNS, LeaseQueueStarvesOthers => false)
    }

    /// Adds an open turn to each lock that `transaction` has failed to create.
    pub(super) fn note_contenders(&mut self, transaction: &pb::Transaction) -> Result<(), ViewError> {
        let is_supported = self.has_open_turns();
        for compare in transaction.compares.iter().filter(|_| is_supported) {
            let creates = |it: &&pb::Operation| {
                it.action() == Action::Put && it.key == compare.key && (it.lease, it.ttl_ms) != (0, 0)
            };
            if let Some(Expected::Exists(false) | Expected::Version(0) | Expected::Created(0)) =
                compare.expected
                && let Some(put) = transaction.then.iter().find(creates)
                && self.read(&compare.key)?.is_some_and(|stored| stored.record.lease != 0)
            {
                let mut queue = self.queue(&compare.key)?;
                let caller = if put.value.is_empty() { ANYONE } else { change_hash(&put.value) };
                if !queue.callers.contains(&caller) {
                    self.start_counting(&mut queue);
                    reserve(&mut queue, caller);
                    self.save_queue(&compare.key, &queue);
                }
            }
        }
        Ok(())
    }

    /// Counts a handover to a lease of the queue.
    pub(super) fn count_handover(&mut self, queue: &mut pb::Queue) {
        if self.has_open_turns() {
            self.start_counting(queue);
            queue.handovers += 1;
            if queue.handovers >= Limit::LockHandovers.of(HANDOVERS_MAX)
                && queue.next_open_ms <= self.state.clock_ms
            {
                (queue.handovers, queue.next_open_ms) = (0, self.state.clock_ms + INTERVAL_MS);
                reserve(queue, ANYONE);
            }
        }
    }

    fn start_counting(&mut self, queue: &mut pb::Queue) {
        if queue.next_open_ms == 0 {
            queue.next_open_ms = self.state.clock_ms + FIRST_INTERVAL_MS;
            self.state.queues += 1;
        }
    }

    /// Starts or continues the open turn of the missing `key`, if that is first in its queue. Returns whether the key stays missing.
    pub(super) fn keep_open(&mut self, key: &[u8], queue: &mut pb::Queue) -> bool {
        let now_ms = self.state.clock_ms;
        if queue.leases.first() != Some(&OPEN) {
            return false;
        } else if queue.open_until_ms == 0 {
            queue.open_until_ms = now_ms + OPEN_MS;
            self.reschedule_turn(key, 0, queue.open_until_ms);
        }
        if (now_ms..=now_ms + OPEN_MS).contains(&queue.open_until_ms) {
            return true;
        } else if self.is_locked([key].into_iter()) {
            self.mark_overdue(key, 0);
            return true;
        }
        self.end_open_turn(key, queue);
        false
    }

    /// Ends the open turn in which a client has created `key`. Others may have lost that race, so they get another turn.
    pub(super) fn repeat_open_turn(&mut self, key: &[u8], queue: &mut pb::Queue) {
        self.end_open_turn(key, queue);
        reserve(queue, ANYONE);
    }

    fn end_open_turn(&mut self, key: &[u8], queue: &mut pb::Queue) {
        self.reschedule_turn(key, std::mem::take(&mut queue.open_until_ms), 0);
        queue.leases.retain(|lease| *lease != OPEN);
        queue.callers.clear();
    }
}

fn reserve(queue: &mut pb::Queue, caller: u64) {
    if queue.callers.is_empty() {
        queue.leases.push(OPEN);
    }
    match queue.callers.len() < CALLERS_MAX {
        true => queue.callers.push(caller),
        false => queue.callers = vec![ANYONE],
    }
}

/// Forgets the caller with this `value`, which joins the queue. `eraft lock` of release 0.1.4 always tries to create the key first.
pub(super) fn withdraw(queue: &mut pb::Queue, value: &[u8]) {
    if !queue.callers.is_empty() && queue.open_until_ms == 0 {
        let own = change_hash(value);
        queue.callers.retain(|caller| *caller == ANYONE || *caller != own);
        if queue.callers.is_empty() {
            queue.leases.retain(|lease| *lease != OPEN);
        }
    }
}
