//! Notices a replica that has applied other entries than its leader.
//!
//! Raft takes two entries with the same index and term to be equal. That fails if a group is restored from disk snapshots of
//! different times, because the members with the older ones can use a term again. Each state has a running hash, so the leader
//! announces its own with every heartbeat, and a follower compares it whenever it has applied exactly as much.
//!
//! A difference does not show which of the two is wrong. It therefore only starts a consistency check, in which the majority decides.

use std::sync::Arc;

use super::peers::PeerConditions;
use crate::replica::condition::Condition;
use eraft_base::types::Index;
use eraft_proto::raft::Sum;
use eraft_raft::{Body, Message, Raft};

/// A state's applied index and its hash.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub applied: Index,
    pub hash: u64,
}

pub(super) struct SpotCheck {
    condition: Arc<Condition>,
    /// The first of the consecutive samples that differed from the leader's.
    differs_at: Option<Index>,
    /// A committed entry that the leader lacks. It counts as a difference too, although no hashes can be compared.
    contradicted_at: Option<Index>,
}

impl SpotCheck {
    pub fn new(condition: Arc<Condition>) -> Self {
        Self { condition, differs_at: None, contradicted_at: None }
    }

    /// On a leader, adds its `own` sample to outgoing messages.
    pub fn announce(&self, own: Sample) {
        let state = Sum { index: own.applied.0, hash: own.hash, ..Sum::default() };
        self.condition.tell(|condition| condition.state = Some(state));
    }

    /// Compares this replica's `own` sample with the one that its leader has `announced`. Returns true if they are equal.
    pub fn compare(&mut self, own: Sample, announced: Sum) -> bool {
        if own.applied == Index(0) || own.applied.0 != announced.index {
            return false;
        }
        // The index stays the same while the difference lasts, so that one difference causes one consistency check.
        self.publish(self.differs_at.or(Some(own.applied)).filter(|_| own.hash != announced.hash));
        own.hash == announced.hash
    }

    /// Forgets a difference, because the state is being rebuilt or this replica now leads.
    pub fn reset(&mut self) {
        self.publish(None);
    }

    fn publish(&mut self, differs_at: Option<Index>) {
        if std::mem::replace(&mut self.differs_at, differs_at) != differs_at {
            self.tell_peers();
        }
    }

    pub fn set_contradicted(&mut self, index: Option<Index>) {
        if std::mem::replace(&mut self.contradicted_at, index) != index {
            self.tell_peers();
        }
    }

    fn tell_peers(&self) {
        self.condition.tell(|condition| condition.differs_at = self.difference().map_or(0, |index| index.0));
    }

    /// The index at which this replica's history is known to differ from its last leader's.
    pub fn difference(&self) -> Option<Index> {
        self.differs_at.or(self.contradicted_at)
    }

    /// Whether `message` helps a replica to lead although it differs from its last leader. Replicas that differ vote for each other, so
    /// a majority of them can still replace a leader that was wrong.
    pub fn would_elect_minority(&self, message: &Message, sender_differs: bool) -> bool {
        match message.body {
            Body::PreVote { .. } | Body::Vote { .. } => sender_differs && self.difference().is_none(),
            Body::TimeoutNow => self.difference().is_some(),
            _ => false,
        }
    }

    /// The highest index at which a follower has reported a difference.
    pub fn reported(raft: &Raft, peers: &PeerConditions) -> Index {
        Index(peers.all_verified(raft).map(|(_, condition)| condition.differs_at).max().unwrap_or(0))
    }

    /// Tells operators of an unresolved difference.
    pub fn notice(&self) -> Option<String> {
        self.differs_at.map(|index| {
            format!(
                "this node's state differs from its leader's at entry {index}; a consistency check repairs the replica that differs \
                 from the majority, so start all members, and run `eraft compare` if this persists"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spot_check_reports_the_first_difference_until_the_hashes_agree() {
        let mut check = SpotCheck::new(Arc::default());
        let mut reported = |(applied, hash), (index, announced)| {
            let own = Sample { applied: Index(applied), hash };
            check.compare(own, Sum { index, hash: announced, ..Sum::default() });
            check.condition.told().unwrap_or_default().differs_at
        };
        assert_eq!(reported((4, 1), (5, 2)), 0, "the indexes differ");
        assert_eq!(reported((5, 1), (5, 2)), 5);
        assert_eq!(reported((6, 3), (6, 4)), 5);
        assert_eq!(reported((7, 5), (7, 5)), 0);
    }

    #[test]
    fn replica_that_differs_gets_votes_only_from_others_that_differ() {
        let message = |body| Message { term: Default::default(), body };
        let (request, transfer) =
            (message(Body::PreVote { last: Default::default() }), message(Body::TimeoutNow));
        let mut check = SpotCheck::new(Arc::default());
        assert!(check.would_elect_minority(&request, true));
        assert!(
            !check.would_elect_minority(&request, false) && !check.would_elect_minority(&transfer, false)
        );
        check.publish(Some(Index(5)));
        assert!(!check.would_elect_minority(&request, true) && check.would_elect_minority(&transfer, false));
    }
}
