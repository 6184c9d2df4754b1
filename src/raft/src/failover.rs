//! Fast failover: a follower stops waiting for a leader that it has reason to believe is down.
//!
//! - The shell reports the suspicion. The core only forgets its leader, as it does at an election timeout, and
//!   from then on grants pre-votes and votes by the usual rules. A false suspicion is therefore safe.
//! - The suspicion is never sent to other nodes. A candidate needs a majority in which each voter has lost the
//!   leader itself, so one follower's bad link cannot depose a healthy leader.
//! - The shell starts the election by firing the election timer early.
//! - All followers learn of a dead process at about the same time, so their pre-votes may cross. To avoid a split
//!   vote, a pre-candidate withdraws in favor of a rival with a more up-to-date log, or with an equal log and a
//!   lower ID.

use super::raft::{Raft, Role};
use eraft_base::types::{NodeId, Position, Term};

impl Raft {
    /// Reports that `leader`, the leader of `term`, appears to be down. Returns false, and changes nothing, unless
    /// this node is following that leader in that term.
    ///
    /// The node stops rejecting other candidates until it hears from a leader again. It does not campaign before the
    /// next [`Timer::Election`](crate::Timer::Election), which the caller may fire early. Safety does not depend on
    /// the report being true.
    pub fn suspect_leader(&mut self, leader: NodeId, term: Term) -> bool {
        let is_following = !self.is_leader() && self.leader == Some(leader) && self.hard.term == term;
        if is_following {
            self.leader = None;
            self.is_failing_over = true;
        }
        is_following
    }

    /// Abandons this node's own pre-vote if `rival` takes precedence. The node has just granted a pre-vote to
    /// `rival`, whose log ends at `last` and is therefore not behind.
    pub(super) fn yield_to(&mut self, rival: NodeId, last: Position) {
        let takes_precedence = last != self.log.last() || rival < self.config.id;
        if self.is_failing_over && takes_precedence && matches!(self.role, Role::PreCandidate { .. }) {
            self.role = Role::Follower;
        }
    }
}
