//! The rules for heartbeats and ReadIndex (dissertation, section 6.4).
//!
//! A heartbeat reply proves that its sender was still in the leader's term when it replied. It therefore confirms a read
//! only if it answers a round that was first sent after the read arrived.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_raft::{Body, Effect, Input, Message, Refusal, RequestId, Timer};

use super::leader::{Leadership, refuse_request};
use super::log::Nodes;
use super::shadow::{Shadow, Transition};
use super::{Checked, LIVENESS, READ_INDEX, STATE_MACHINE_SAFETY};

#[derive(Clone, Copy)]
struct Read {
    id: RequestId,
    /// The commit index when the read arrived.
    commit: Index,
    /// The last round that does not count for the read, because it started before the read arrived.
    round_before: u64,
}

/// The reads and heartbeat rounds of one term.
#[derive(Clone, Default)]
pub(super) struct PendingReads {
    /// The pending reads, oldest first.
    reads: Vec<Read>,
    /// The latest round that was sent.
    pub round: u64,
    /// The latest round that each member has answered.
    answered: BTreeMap<NodeId, u64>,
}

impl PendingReads {
    pub fn refuse_all(&self, step: &mut Transition<'_>) {
        let reason = Refusal::NotLeader(None);
        step.required.extend(self.reads.iter().map(|read| Effect::Refused { id: read.id, reason }));
    }

    /// Records a heartbeat. Round numbers may have gaps, because a sole voter starts rounds without sending them.
    fn sent(&mut self, round: u64) {
        if round > self.round {
            let waiting = self.reads.iter_mut().filter(|read| read.round_before == self.round);
            waiting.for_each(|read| read.round_before = round - 1);
            self.round = round;
        }
    }

    fn confirmed_by(&self, read: Read) -> Nodes {
        Nodes::of(
            self.answered.iter().filter(|(_, round)| **round > read.round_before).map(|(node, _)| *node),
        )
    }
}

impl Shadow {
    /// Checks the commit index in each heartbeat, and that the heartbeat timer reaches every member.
    pub fn check_heartbeats(&self, leadership: &mut Leadership, step: &Transition<'_>) -> Checked {
        let mut reached = Nodes::default();
        for effect in step.effects {
            let Effect::Send { to, message: Message { body: Body::Heartbeat { commit, .. }, .. }, .. } =
                effect
            else {
                continue;
            };
            reached = reached.with(*to);
            let expected = leadership.peer(*to).map(|peer| peer.matched.min(self.commit));
            require!(
                Some(*commit) == expected,
                STATE_MACHINE_SAFETY,
                "a heartbeat's commit index is not the committed part of what the member acknowledged",
                "a heartbeat has no consistency check, so its commit index must be the lower of the leader's commit index and the member's match index",
                "sends {to} a heartbeat with commit index {actual}, but must send {expected}",
                to,
                actual = commit,
                expected
            );
        }
        require!(
            !matches!(step.input, Input::Timeout(Timer::Heartbeat))
                || reached == self.log.quorums.members.without(self.id),
            LIVENESS,
            "a member gets no heartbeat",
            "a leader must send a heartbeat to every other member when its heartbeat timer fires",
            "sends heartbeats to {actual}, but must send them to {expected}",
            actual = Vec::from_iter(reached.iter()),
            expected = Vec::from_iter(self.log.quorums.members.without(self.id).iter())
        );
        Ok(())
    }

    /// Checks the reads that the step confirms, and that the other reads make progress.
    pub fn check_reads(
        &self,
        leadership: &mut Leadership,
        has_committed: bool,
        step: &mut Transition<'_>,
    ) -> Checked {
        let (first_index, pending, quorums) =
            (leadership.first_index, &mut leadership.reads, self.log.quorums);
        let mut must_advance = has_committed;
        match *step.input {
            Input::Read(_) if pending.reads.len() >= step.raft.config().reads_max => {
                refuse_request(Refusal::Overloaded, step);
            }
            Input::Read(id) => {
                pending.reads.push(Read { id, commit: self.commit, round_before: pending.round });
                must_advance = true;
            }
            // A reply to a round that was never sent in this term answers a heartbeat of another term.
            Input::Message { from, message: Message { body: Body::HeartbeatReply { round, .. }, .. } }
                if quorums.members.has(from) && round <= pending.round =>
            {
                let latest = pending.answered.entry(from).or_default();
                *latest = round.max(*latest);
                must_advance = true;
            }
            _ => {}
        }
        let (round_before, mut asked) = (pending.round, Nodes::default().with(self.id));
        for effect in step.effects {
            match *effect {
                Effect::Send { to, message: Message { body: Body::Heartbeat { round, .. }, .. }, .. } => {
                    require!(
                        round >= pending.round,
                        READ_INDEX,
                        "a heartbeat repeats an outdated round",
                        "a leader's heartbeat rounds must not decrease within a term",
                        "sends {to} a heartbeat of round {actual}, although it has already sent round {expected}",
                        to,
                        actual = round,
                        expected = pending.round
                    );
                    pending.sent(round);
                    asked = asked.with(to);
                }
                Effect::ReadReady { id, index } => self.check_confirmed(pending, first_index, id, index)?,
                _ => {}
            }
        }
        require!(
            pending.round == round_before || quorums.voters.iter().all(|voter| asked.has(voter)),
            LIVENESS,
            "a heartbeat round omits a voter",
            "a leader must send each new heartbeat round to every voter",
            "starts heartbeat round {round} without sending it to {omitted}",
            round = pending.round,
            omitted = Vec::from_iter(quorums.voters.iter().filter(|voter| !asked.has(*voter)))
        );
        if let Some(oldest) = pending.reads.first().filter(|_| must_advance && self.commit >= first_index) {
            let is_confirmed = quorums.is_quorum(pending.confirmed_by(*oldest).with(self.id));
            require!(
                !is_confirmed,
                LIVENESS,
                "a confirmed read is not answered",
                "a leader must serve a read as soon as a majority has confirmed its leadership and an entry of its term is committed",
                "does not serve read {id}, although a majority has answered a heartbeat that was sent after the read arrived",
                id = oldest.id.0
            );
            let has_round = pending.round > oldest.round_before;
            require!(
                has_round,
                LIVENESS,
                "no heartbeat round was started for a read",
                "a leader must confirm each read with a heartbeat round that starts after the read arrived",
                "leaves read {id} waiting, but must start a new heartbeat round for it",
                id = oldest.id.0
            );
        }
        Ok(())
    }

    fn check_confirmed(
        &self,
        pending: &mut PendingReads,
        first_index: Index,
        id: RequestId,
        index: Index,
    ) -> Checked {
        let at = pending.reads.iter().position(|read| read.id == id);
        require!(
            at.is_some(),
            READ_INDEX,
            "a read that is not pending was answered",
            "a leader must serve each read once, in the term in which the read arrived",
            "serves read {id}, which is not pending",
            id = id.0
        );
        let read = pending.reads.remove(at.unwrap_or_default());
        let confirmed_by = pending.confirmed_by(read).with(self.id);
        require!(
            self.log.quorums.is_quorum(confirmed_by),
            READ_INDEX,
            "a read was answered before a quorum confirmed the leader",
            "a leader must serve a read only after a majority has answered a heartbeat that was sent after the read arrived (ReadIndex)",
            "serves read {id}, which arrived after heartbeat round {round} was sent, although no majority has answered a later round: it is confirmed only by {confirmed}",
            id = id.0,
            round = read.round_before,
            confirmed = Vec::from_iter(confirmed_by.iter())
        );
        require!(
            (read.commit.max(first_index)..=self.commit).contains(&index),
            READ_INDEX,
            "a read index is outdated or not committed",
            "a read index must be committed, and must cover both the commit index at the read's arrival and the first entry of the leader's term",
            "serves read {id} at index {actual} with commit index {commit}, but the read index must be committed and at least {expected}: its term starts at index {first_index}",
            id = id.0,
            actual = index,
            commit = self.commit,
            expected = read.commit.max(first_index),
            first_index
        );
        Ok(())
    }
}
