//! Lets a request search for the next leader without exponential backoff once a node's process appears to have died.
//!
//! The followers of a dead leader elect a successor within milliseconds, and hold requests until they know it. The
//! number of quick retries is limited, so a group that stays down is not flooded.

use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The number of retries of one request that do not increase its backoff.
const QUICK_RETRIES: u32 = 12;

/// The wait before a request's next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Immediately,
    /// After the current backoff, which does not grow.
    Soon,
    /// By the usual rules.
    WithBackoff,
}

/// The dead nodes that one request has met.
#[derive(Default)]
pub(super) struct Failover {
    down: BTreeSet<SocketAddr>,
    /// Whether the last attempt has added a node to `down`.
    is_news: bool,
    retries: u32,
}

impl Failover {
    /// Records that the node at `address` has closed or refused the connection. Returns true if that only repeats what
    /// this request found a moment ago.
    pub fn note_down(&mut self, address: SocketAddr) -> bool {
        self.is_news = self.down.insert(address);
        !self.is_news && self.retries < QUICK_RETRIES
    }

    /// Decides on the next retry. `redirect` is the address of the leader that the last node has named, if any.
    pub fn retry(&mut self, redirect: impl FnOnce() -> Option<SocketAddr>) -> Retry {
        if self.down.is_empty() || self.retries == QUICK_RETRIES {
            return Retry::WithBackoff;
        }
        self.retries += 1;
        let is_news = std::mem::take(&mut self.is_news);
        if is_news || redirect().is_some_and(|leader| !self.down.contains(&leader)) {
            Retry::Immediately
        } else {
            Retry::Soon
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_skips_the_backoff_only_after_a_node_is_down_and_only_for_a_while() {
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut failover = Failover::default();
        assert_eq!(failover.retry(|| Some(old)), Retry::WithBackoff);
        assert!(!failover.note_down(old));
        assert_eq!(failover.retry(|| None), Retry::Immediately);
        assert_eq!(failover.retry(|| Some(old)), Retry::Soon);
        assert!(failover.note_down(old));
        assert_eq!(failover.retry(|| None), Retry::Soon);
        for _ in 3..QUICK_RETRIES {
            assert_eq!(failover.retry(|| Some(new)), Retry::Immediately);
        }
        assert_eq!(failover.retry(|| Some(new)), Retry::WithBackoff);
        assert!(!failover.note_down(old));
    }
}
