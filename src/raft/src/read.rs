//! Batched linearizable reads using ReadIndex (dissertation, section 6.4).
//!
//! A read waits for two conditions. The leader must have committed an entry of its own term, so that its
//! commit index is current. A quorum must also have acknowledged a heartbeat sent after the read arrived,
//! which proves that the node was still the leader at that time. Reads that arrive during a heartbeat round
//! share the next round.

use std::collections::{BTreeMap, VecDeque};

use super::effect::{Effect, Refusal, RequestId};
#[cfg(feature = "mutants")]
use super::mutated;
use super::quorum;
use super::raft::{Raft, Role};
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId};

/// Reads that are waiting for a quorum to confirm the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Reads {
    /// The number of the latest heartbeat round.
    round: u64,
    /// The reads that wait for the latest round, each with its read index.
    in_round: Vec<(RequestId, Index)>,
    /// Reads for the next round.
    waiting: VecDeque<RequestId>,
    /// The latest round that each peer has acknowledged.
    answered: BTreeMap<NodeId, u64>,
}

impl Reads {
    /// The latest heartbeat round.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// The number of pending reads.
    pub fn len(&self) -> usize {
        self.in_round.len() + self.waiting.len()
    }

    /// True if no reads are pending.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn answered(&mut self, from: NodeId, round: u64) {
        // Earlier versions answer a heartbeat of an old term with its round. A round that this leader has not
        // started yet must be such an answer.
        if round <= self.round {
            let latest = self.answered.entry(from).or_default();
            *latest = (*latest).max(round);
        }
    }

    pub(super) fn refuse_all(&mut self, leader: Option<NodeId>, out: &mut Vec<Effect>) {
        let in_round = self.in_round.drain(..).map(|(id, _)| id);
        for id in in_round.chain(self.waiting.drain(..)) {
            out.push(Effect::Refused { id, reason: Refusal::NotLeader(leader) });
        }
    }
}

impl Raft {
    pub(super) fn read(&mut self, id: RequestId, out: &mut Vec<Effect>) {
        let reads_max = self.config.reads_max;
        let hint = self.leader;
        let Role::Leader(leader) = &mut self.role else {
            return out.push(Effect::Refused { id, reason: Refusal::NotLeader(hint) });
        };
        if leader.reads.len() >= reads_max {
            return out.push(Effect::Refused { id, reason: Refusal::Overloaded });
        }
        mutate!(self.config.mutants, leader.reads.waiting.push_back(id),
            KvReadJoinsRound if !leader.reads.in_round.is_empty() =>
                leader.reads.in_round.push((id, self.commit)),
            KvReadWithoutBarrier => return out.push(Effect::ReadReady { id, index: self.applying }),
            KvReadByLease if mutated::has_lease(leader, self.config.id, &self.log, self.commit) =>
                return out.push(Effect::ReadReady { id, index: self.commit }));
        self.advance_reads(out);
    }

    /// Completes the reads of a round that a quorum has acknowledged, then starts the next round.
    pub(super) fn advance_reads(&mut self, out: &mut Vec<Effect>) {
        loop {
            let own_id = self.config.id;
            let commit = self.commit;
            let membership = self.log.membership();
            let Role::Leader(leader) = &mut self.role else { return };
            let opened = mutate!(self.config.mutants, commit >= leader.opened_at,
                KvReadIndexBeforeOwnTermCommit => true);
            let reads = &mut leader.reads;
            let is_over = quorum::is_quorum(membership, |node| {
                node == own_id || reads.answered.get(&node).copied().unwrap_or_default() >= reads.round
            });
            if is_over {
                let ready = reads.in_round.drain(..);
                out.extend(ready.map(|(id, index)| Effect::ReadReady { id, index }));
            }
            if !reads.in_round.is_empty() || reads.waiting.is_empty() || !opened {
                return;
            }
            reads.round += 1;
            reads.in_round = reads.waiting.drain(..).map(|id| (id, commit)).collect();
            self.ask_voters(out);
        }
    }
}
