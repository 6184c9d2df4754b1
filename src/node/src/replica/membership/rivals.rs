//! What a node remembers of other processes and groups that claim a member. `peers/copies.rs` and `peers/claims.rs` have the checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use eraft_base::types::NodeId;
use eraft_env::timers::Moment;

/// A member that answered within this time may only be restarting.
const RESTARTS_WITHIN: Duration = Duration::from_secs(60);

/// The members that a second process has claimed to be, and when each original process last responded.
#[derive(Default)]
pub(crate) struct Copies(Mutex<BTreeMap<NodeId, Moment>>);

impl Copies {
    /// Notes that `node` answers `now`, while another process speaks for it.
    pub fn note(&self, node: NodeId, now: Moment) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node, now);
    }

    /// Whether the other process has to wait, because `node` answered a short while before `now`.
    pub fn must_wait(&self, node: NodeId, now: Moment) -> bool {
        let copies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        copies.get(&node).is_some_and(|answered| now.since(*answered) < RESTARTS_WITHIN)
    }
}

/// Tracks peers that reject this process because another process is acting as the same member.
#[derive(Default)]
pub(crate) struct TurnedAway {
    /// The first and the last time in a row.
    row: Mutex<Option<(Moment, Moment)>>,
    is_for_good: AtomicBool,
    why: Mutex<String>,
}

impl TurnedAway {
    /// Records that a member rejected this process at `now`. The process must exit once the rejections have lasted for
    /// `limit`. A shorter period may only mean that the other process was still shutting down.
    pub fn note(&self, why: &str, now: Moment, limit: Duration) {
        let mut row = self.row.lock().unwrap_or_else(PoisonError::into_inner);
        let first = row.filter(|(_, last)| now.since(*last) <= limit).map_or(now, |(first, _)| first);
        *row = Some((first, now));
        if now.since(first) >= limit {
            why.clone_into(&mut self.why.lock().unwrap_or_else(PoisonError::into_inner));
            self.is_for_good.store(true, Ordering::Release);
        }
    }

    /// The reason why this process must exit, or `None` if it may continue.
    pub fn for_good(&self) -> Option<String> {
        if !self.is_for_good.load(Ordering::Acquire) {
            return None;
        }
        let why = self.why.lock().unwrap_or_else(PoisonError::into_inner);
        Some(format!(
            "{why}. Only one of the two processes may run. If this is the correct one, stop the other and \
             restart this one; the group accepts it after a minute. Otherwise leave this node stopped"
        ))
    }
}

/// The claims on a node that has no group yet.
#[derive(Default)]
pub(crate) struct Claims {
    claimants: Mutex<BTreeMap<NodeId, Claimant>>,
    /// Notified when a claim has been checked.
    pub checked: Notify,
}

#[derive(Clone, Copy)]
pub(crate) struct Claimant {
    pub address: SocketAddr,
    /// Whether its group has recorded this node's address. Until that is known, the claim only delays the bootstrap.
    pub is_confirmed: bool,
}

impl Claims {
    pub fn claimants(&self) -> MutexGuard<'_, BTreeMap<NodeId, Claimant>> {
        self.claimants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
