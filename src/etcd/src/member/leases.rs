//! The timers of leases. Every member has them, but only the leader proposes expiries.
//!
//! A timer starts when its member applies a renewal, which is after the client has sent it. No lease therefore ends early, whichever
//! member's timer is used.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::proto::internal::Lease;

pub struct Timers {
    /// The start of the current term, at which every lease got its full TTL again.
    restarted: Instant,
    term: u64,
    /// The leases that have changed since the state was opened. The leader adds all others.
    leases: BTreeMap<i64, (Lease, Instant)>,
    by_deadline: BTreeSet<(Instant, i64)>,
}

impl Default for Timers {
    fn default() -> Self {
        Self { restarted: Instant::now(), term: 0, leases: BTreeMap::new(), by_deadline: BTreeSet::new() }
    }
}

fn ttl(lease: &Lease) -> Duration {
    Duration::from_secs(lease.ttl.max(0) as u64)
}

impl Timers {
    pub fn restart_in(&mut self, term: u64) {
        if self.term != term {
            (self.term, self.restarted) = (term, Instant::now());
        }
    }

    /// Records that the lease `id` has been granted or renewed, or has ended.
    pub fn set(&mut self, id: i64, lease: Option<Lease>) {
        self.schedule(id, lease.map(|lease| (lease, Instant::now() + ttl(&lease))));
    }

    /// Adds a stored lease, unless it has changed since it was read.
    pub fn add(&mut self, lease: Lease) {
        if !self.leases.contains_key(&lease.id) {
            self.schedule(lease.id, Some((lease, self.deadline(&lease))));
        }
    }

    /// Removes the timer of a lease that has turned out not to exist.
    pub fn forget(&mut self, lease: &Lease) {
        if self.leases.get(&lease.id).is_some_and(|(known, _)| known == lease) {
            self.schedule(lease.id, None);
        }
    }

    fn schedule(&mut self, id: i64, timer: Option<(Lease, Instant)>) {
        if let Some((_, deadline)) = self.leases.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
        if let Some((lease, deadline)) = timer {
            self.leases.insert(id, (lease, deadline));
            self.by_deadline.insert((deadline, id));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub fn deadline(&self, lease: &Lease) -> Instant {
        let restarted = self.restarted + ttl(lease);
        self.leases.get(&lease.id).map_or(restarted, |(_, deadline)| restarted.max(*deadline))
    }

    /// Returns up to `count` leases whose time is over. They stay until their expiry is applied.
    pub fn expired(&mut self, count: usize) -> Vec<Lease> {
        let now = Instant::now();
        let due = self.by_deadline.range(..(now, i64::MAX)).take(count);
        let mut due: Vec<Lease> = due.map(|(_, id)| self.leases[id].0).collect();
        due.retain(|lease| {
            let deadline = self.deadline(lease);
            self.schedule(lease.id, Some((*lease, deadline)));
            deadline <= now
        });
        due
    }
}
