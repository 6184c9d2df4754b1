//! Describes the state in which a node broke a rule.

use eraft_base::types::{Index, NodeId};
use eraft_raft::{HardState, Position};

use super::shadow::{RoleKind, Shadow};
use crate::statement;
use crate::words;

/// The main facts of a [`Shadow`]. Every step copies them, in case it breaks a rule.
#[derive(Clone, Copy)]
pub(super) struct Overview {
    pub role: RoleKind,
    pub hard: HardState,
    leader: Option<NodeId>,
    last: Position,
    commit: Index,
    applied: Index,
}

/// `a follower of n1 with term 2 and no vote, last entry 3@2, commit index 3 and applied index 2`.
impl std::fmt::Display for Overview {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { role, hard, commit, applied, .. } = self;
        write!(f, "a {}", role.name())?;
        if let Some(leader) = self.leader.filter(|_| *role == RoleKind::Follower) {
            write!(f, " of {leader}")?;
        }
        let last = words::position(self.last);
        write!(f, " with {hard}, last entry {last}, commit index {commit} and applied index {applied}")
    }
}

impl Shadow {
    pub fn overview(&self) -> Overview {
        let Self { role, hard, leader, commit, applied, .. } = *self;
        Overview { role, hard, leader, last: self.log.last, commit, applied }
    }

    /// Sentences about a step that began in the state `before`. The first one describes that state.
    pub fn evidence(&self, before: Overview) -> Vec<String> {
        let node = self.id;
        let mut sentences = vec![
            format!("before this input, {node} is {before}"),
            format!(
                "the latest membership in the log of {node} has {}",
                words::members(self.log.membership())
            ),
        ];
        if let Some(leadership) = &self.leadership {
            let own = format!("{node} has fsynced up to index {}", self.log.durable(self.completed));
            let peers = leadership.peers.iter();
            let acknowledged =
                peers.map(|peer| format!(", {} has acknowledged index {}", peer.id, peer.matched));
            sentences.push(own + &acknowledged.collect::<String>());
        } else if matches!(self.role, RoleKind::PreCandidate | RoleKind::Candidate) {
            let ballot = if self.role == RoleKind::Candidate { "vote" } else { "pre-vote" };
            let granted = Vec::from_iter(self.granted.iter());
            sentences.push(
                statement!("the nodes that have granted this {ballot}: {granted}", granted).to_string(),
            );
        }
        if self.lacks_state() {
            let base = self.log.base.index;
            sentences
                .push(format!("{node} has lost its state machine, and its log starts after index {base}"));
        }
        sentences
    }
}
