//! Lengthens the election timeout while elections keep failing, so that one can finish over slow disks or links.
//!
//! An election has failed if this node's timer expires in a term that has had no leader. An isolated node only sends pre-votes, which
//! raise no term, so its timeout does not grow. The first failure is usually a split vote, and does not count, so that a failover stays
//! as fast as the configured timeout allows.
//!
//! A node that already knows its links to be slow does not wait for failures: while it has no leader, its timeout covers two round trips.
//!
//! A new leader steps down if no majority responds within its timeout. Its followers may still hear of it afterwards, and end their backoff.
//! So a node also counts its own leaderships that committed nothing, and doubles the timeout of its next one.

use std::time::Duration;

use crate::replica::options::Options;
use eraft_base::mutants::mutate;
use eraft_base::types::Term;
use eraft_raft::{Raft, Role};

/// The timeout is doubled at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// The largest factor by which the election timeout grows.
pub(super) const FACTOR_MAX: u64 = 1 << DOUBLINGS_MAX;

/// The elections that have failed since this node last knew a leader.
#[derive(Default)]
pub(super) struct ElectionBackoff {
    /// The last term that has had a leader or was counted as a failure. It begins with the term of the first timeout.
    settled_term: Option<Term>,
    failures: u32,
    has_leader: bool,
    /// The whole election timeouts that fit into two round trips to a majority.
    timeouts_per_vote: u64,
    /// Whether this node leads, and has committed nothing in its term.
    is_new_leader: bool,
    /// The leaderships that have ended in that state since the group last committed an entry.
    failed_leaderships: u32,
}

impl ElectionBackoff {
    /// Ends the backoff once the term has a leader. The leader itself keeps its timeout until a majority has stored its first entry,
    /// because it steps down if no majority responds within that timeout.
    pub fn stepped(&mut self, raft: &Raft) {
        self.has_leader = match raft.role() {
            Role::Leader(leader) => raft.commit() >= leader.opened_at,
            _ => raft.leader().is_some(),
        };
        if self.has_leader {
            self.settled_term = Some(raft.hard().term);
            self.failures = 0;
        }
        let has_failed = self.is_new_leader && !raft.is_leader();
        if mutate!(raft.config().mutants, has_failed, ElectionLeaderTimeoutFixed => false) {
            self.failed_leaderships = self.failed_leaderships.saturating_add(1);
        }
        if self.failed_leaderships > 0 && raft.log().term_at(raft.commit()) == Some(raft.hard().term) {
            self.failed_leaderships = 0;
        }
        self.is_new_leader = raft.is_leader() && !self.has_leader;
    }

    /// Records the sustained round trip to a majority.
    pub fn expect_round_trip(&mut self, round_trip: Duration, options: &Options) {
        let timeouts = 2 * round_trip.as_millis() / u128::from(options.election_timeout_ms.0.max(1));
        self.timeouts_per_vote = u64::try_from(timeouts).unwrap_or(u64::MAX);
    }

    /// Whether a vote's round trips take at least the shortest election timeout.
    pub fn has_slow_links(&self) -> bool {
        self.timeouts_per_vote > 0
    }

    /// Records that the election timer has expired in `term` on a node that does not lead.
    pub fn timed_out(&mut self, term: Term) {
        if self.settled_term.replace(term).is_some_and(|settled| settled < term) {
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// The factor for the next election timeout.
    pub fn factor(&self) -> u64 {
        let for_links = if self.has_leader { 1 } else { self.timeouts_per_vote.saturating_add(1) };
        let for_failures = 1 << self.failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let doublings = if self.is_new_leader { self.failed_leaderships.min(DOUBLINGS_MAX) } else { 0 };
        (for_links.max(for_failures).min(FACTOR_MAX) << doublings).min(FACTOR_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{Index, NodeId};
    use eraft_raft::{Base, Body, Config, HardState, Input, Log, Membership, Message, Position};

    fn factors(backoff: &mut ElectionBackoff, terms: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let factor_after = |term| {
            backoff.timed_out(Term(term));
            backoff.factor()
        };
        terms.into_iter().map(factor_after).collect()
    }

    #[test]
    fn election_backoff_doubles_from_the_second_failure_up_to_its_cap() {
        assert_eq!(factors(&mut ElectionBackoff::default(), 1..=10), [1, 1, 2, 4, 8, 16, 32, 64, 64, 64]);
    }

    #[test]
    fn election_backoff_lengthens_only_the_next_leadership_after_one_that_committed_nothing() {
        let mut backoff = ElectionBackoff { is_new_leader: true, ..ElectionBackoff::default() };
        let log =
            Log::new(Base { position: Position::default(), membership: Membership::of((1..=3).map(NodeId)) });
        let hard = HardState { term: Term(1), vote: None };
        let deposed = Raft::new(Config::new(NodeId(1)), hard, log, Index(0), &mut Vec::new());
        backoff.stepped(&deposed);
        assert_eq!(backoff.factor(), 1, "a follower must start a failover as early as before");
        backoff.is_new_leader = true;
        assert_eq!(backoff.factor(), 2);

        let position = Position { term: Term(2), index: Index(1) };
        let log = Log::new(Base { position, membership: Membership::of((1..=3).map(NodeId)) });
        let hard = HardState { term: Term(2), vote: None };
        backoff.stepped(&Raft::new(Config::new(NodeId(1)), hard, log, Index(1), &mut Vec::new()));
        backoff.is_new_leader = true;
        assert_eq!(backoff.factor(), 1, "a commit in the current term ends the backoff");
    }

    #[test]
    fn election_backoff_does_not_grow_through_pre_votes() {
        assert_eq!(factors(&mut ElectionBackoff::default(), [7; 5]), [1; 5]);
    }

    #[test]
    fn election_backoff_ends_when_a_leader_is_heard() {
        let log =
            Log::new(Base { position: Position::default(), membership: Membership::of((1..=3).map(NodeId)) });
        let mut raft =
            Raft::new(Config::new(NodeId(1)), HardState::default(), log, Index(0), &mut Vec::new());
        let mut backoff = ElectionBackoff::default();
        factors(&mut backoff, 0..=4);
        backoff.stepped(&raft);
        assert_eq!(backoff.factor(), 8);
        let message = Message { term: Term(5), body: Body::Heartbeat { commit: Index(0), round: 0 } };
        raft.step(Input::Message { from: NodeId(2), message }, &mut Vec::new());
        backoff.stepped(&raft);
        assert_eq!(factors(&mut backoff, [5, 6, 7]), [1, 1, 2]);
    }

    #[test]
    fn election_backoff_covers_slow_links_only_without_a_leader() {
        let factor = |round_trip_ms, has_leader| {
            let mut backoff = ElectionBackoff { has_leader, ..ElectionBackoff::default() };
            backoff.expect_round_trip(Duration::from_millis(round_trip_ms), &Options::default());
            backoff.factor()
        };
        assert_eq!([149, 150, 500, 60_000].map(|round_trip_ms| factor(round_trip_ms, false)), [1, 2, 4, 64]);
        assert_eq!(factor(500, true), 1);
    }
}
