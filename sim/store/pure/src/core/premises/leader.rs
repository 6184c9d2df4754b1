//! The leader's rules for commitment, CheckQuorum, proposals, membership changes and leadership transfer (Raft, section
//! 5.4.2; dissertation, sections 3.10, 4.2, 4.3 and 6.2).

use std::collections::BTreeSet;

use eraft_base::types::{Index, NodeId};
use eraft_raft::{
    Body, Config, Effect, Entry, Input, Membership, Payload, Position, Refusal, RequestId, Timer,
};

use super::flow::Peer;
use super::log::{Nodes, Quorums};
use super::reads::PendingReads;
use super::shadow::{Shadow, Transition};
use super::{ACK_DURABLE, COMMIT_CURRENT_TERM, Checked, LIVENESS, MEMBERSHIP};

/// The number of quorum checks after which a leader whose disk is behind a quorum must step down.
pub(super) const STALL_CHECKS: u32 = 7;

/// The state of one term's leader.
#[derive(Clone)]
pub(super) struct Leadership {
    /// The index of the term's first entry.
    pub first_index: Index,
    pub peers: Vec<Peer>,
    pub reads: PendingReads,
    /// The request and the target of the transfer in progress.
    pub transfer: Option<(RequestId, NodeId)>,
}

impl Leadership {
    /// A new leader has just heard from its voters, so it passes its first quorum check.
    pub fn new(first_index: Index, peers: Nodes) -> Self {
        let peers = peers.iter().map(|id| Peer::new(id, first_index, true)).collect();
        Self { first_index, peers, reads: PendingReads::default(), transfer: None }
    }

    /// Requires an answer to every pending request of a leader that steps down.
    pub fn end(mut self, step: &mut Transition<'_>) {
        self.reads.refuse_all(step);
        self.end_transfer(false, step);
    }

    fn end_transfer(&mut self, given_up: bool, step: &mut Transition<'_>) {
        if let Some((id, _)) = self.transfer.take() {
            step.required.push(Effect::TransferEnded { id, given_up });
        }
    }

    pub fn peer(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    fn peers_that(&self, holds: impl Fn(&Peer) -> bool) -> Nodes {
        let add = |nodes: Nodes, peer: &Peer| if holds(peer) { nodes.with(peer.id) } else { nodes };
        self.peers.iter().fold(Nodes::default(), add)
    }
}

impl Shadow {
    /// Applies the leader's rules to an admitted input.
    pub fn lead(&mut self, step: &mut Transition<'_>) -> Checked {
        let Some(mut leadership) = self.leadership.take() else {
            refuse_request(Refusal::NotLeader(self.leader), step);
            return Ok(());
        };
        step.led = true;
        let keeps_leading = self.lead_with(&mut leadership, step);
        self.leadership = Some(leadership);
        if !keeps_leading? {
            self.step_down(step);
        }
        Ok(())
    }

    /// Returns whether the node remains the leader.
    fn lead_with(
        &mut self,
        leadership: &mut Leadership,
        step: &mut Transition<'_>,
    ) -> Result<bool, Box<super::Broken>> {
        let before = self.commit;
        let has_news = self.track_peers(leadership, step.input);
        if has_news || matches!(step.input, Input::Persisted(_)) {
            self.advance_commit(leadership);
        }
        self.check_leader_commit(step)?;
        let has_committed = self.commit > before;
        self.check_heartbeats(leadership, step)?;
        self.check_reads(leadership, has_committed, step)?;
        if *step.input == Input::Timeout(Timer::Election) {
            return Ok(self.check_quorum(leadership, step));
        }
        self.take_request(leadership, step);
        if has_committed && !self.continue_change(leadership, step) {
            return Ok(false);
        }
        self.prompt_transfer_target(leadership, step);
        Ok(true)
    }

    /// Commits the last entry that is durable on a quorum, if it is of the current term.
    fn advance_commit(&mut self, leadership: &Leadership) {
        let own = self.log.durable(self.completed);
        for index in leadership.peers.iter().map(|peer| peer.matched).chain([own]) {
            if index > self.commit && index >= leadership.first_index {
                let peers = leadership.peers_that(|peer| peer.matched >= index);
                if self.log.quorums.is_quorum(if own >= index { peers.with(self.id) } else { peers }) {
                    self.commit = index;
                }
            }
        }
    }

    fn check_leader_commit(&self, step: &Transition<'_>) -> Checked {
        let (found, expected) = (step.raft.commit(), self.commit);
        require!(
            found <= expected || self.log.term_at(found).is_none_or(|term| term == self.hard.term),
            COMMIT_CURRENT_TERM,
            "an entry of an earlier term was committed by counting replicas",
            "a leader must commit by counting replicas only entries of its own term",
            "advances its commit index to {actual} by counting the replicas of an entry of term {old}, but must leave it at {expected} in term {term}",
            actual = found,
            old = self.log.term_at(found),
            expected,
            term = self.hard.term
        );
        require!(
            found <= expected,
            ACK_DURABLE,
            "an entry was committed without the acknowledgements of a quorum",
            "a leader must commit an entry only when a majority of the voters has fsynced it, in joint consensus a majority of both sets",
            "advances its commit index to {actual}, although no majority of the voters has fsynced that entry, so it must be {expected}",
            actual = found,
            expected
        );
        require!(
            found == expected,
            LIVENESS,
            "an entry that a quorum acknowledged was not committed",
            "a leader must commit an entry of its own term as soon as a majority of the voters has fsynced it",
            "leaves its commit index at {actual}, although a majority of the voters has fsynced up to index {expected}",
            actual = found,
            expected
        );
        Ok(())
    }

    /// Returns whether the leader passes a quorum check. It must pass if a quorum responded and its disk has not stalled.
    fn check_quorum(&mut self, leadership: &mut Leadership, step: &mut Transition<'_>) -> bool {
        let (quorums, last) = (self.log.quorums, self.log.last.index);
        let unwritten = self.log.durable(self.completed).next().min(last);
        let ahead = leadership.peers_that(|peer| peer.responded && peer.matched >= unwritten);
        self.stall = match self.stall {
            _ if self.issued == self.completed || !quorums.is_quorum(ahead) => None,
            Some((completed, checks)) if completed == self.completed => Some((completed, checks + 1)),
            _ => Some((self.completed, 0)),
        };
        step.rule = if self.is_stalled() {
            "a leader must step down when its disk stalls behind a majority of followers for several election timeouts"
        } else {
            "at an election timeout, a leader must step down exactly if no majority has replied since the last one (CheckQuorum), and otherwise abort any leadership transfer"
        };
        if self.is_stalled() || !quorums.is_quorum(leadership.peers_that(|peer| peer.responded).with(self.id))
        {
            return false;
        }
        leadership.peers.iter_mut().for_each(|peer| peer.responded = false);
        leadership.end_transfer(true, step);
        step.resets_election_timer = true;
        true
    }

    /// Whether the node gave up its leadership because of a write that is still pending.
    pub fn is_stalled(&self) -> bool {
        self.stall.is_some_and(|(completed, checks)| completed == self.completed && checks >= STALL_CHECKS)
    }

    /// Whether the leader knows that no membership change is in progress.
    fn is_settled(&self, leadership: &Leadership) -> bool {
        self.commit >= leadership.first_index.max(self.log.membership_index) && !self.log.quorums.is_joint()
    }

    /// Whether the unapplied entries of this term have reached a limit.
    fn is_overloaded(&self, leadership: &Leadership, config: &Config) -> bool {
        let done = self.applied.max(Index(leadership.first_index.0 - 1));
        self.log.last.index.0 - done.0 >= config.uncommitted_entries_max
            || self.log.after(done).map(Entry::bytes).sum::<usize>() >= config.uncommitted_bytes_max
    }

    fn take_request(&self, leadership: &mut Leadership, step: &mut Transition<'_>) {
        match (step.input, leadership.transfer) {
            (Input::Propose(_) | Input::Change { .. } | Input::Transfer { .. }, Some((_, target))) => {
                refuse_request(Refusal::Transferring(target), step);
            }
            (Input::Propose(_), _) if self.is_overloaded(leadership, step.raft.config()) => {
                refuse_request(Refusal::Overloaded, step);
            }
            (Input::Propose(commands), _) => {
                step.rule = "a leader that is neither overloaded nor transferring its leadership must append each proposal to its log";
                for (id, command) in commands {
                    let position = self.must_append(Payload::Command(command.clone()), step);
                    step.required.push(Effect::Proposed { id: *id, position });
                }
            }
            (Input::Transfer { to, .. }, _) if !self.log.quorums.voters.has(*to) => {
                refuse_request(Refusal::NotVoter, step);
            }
            (Input::Transfer { id, to }, _) if *to == self.id => {
                step.rule = "a leader must complete a leadership transfer to itself immediately";
                step.required.push(Effect::TransferEnded { id: *id, given_up: false });
            }
            (Input::Transfer { id, to }, _) => {
                leadership.transfer = Some((*id, *to));
                step.resets_election_timer = true;
            }
            (Input::Change { .. }, _) if !self.is_settled(leadership) => {
                refuse_request(Refusal::Changing, step);
            }
            (Input::Change { to, .. }, _) if to.voters.is_empty() => refuse_request(Refusal::NotVoter, step),
            (Input::Change { id, to }, _) => {
                step.rule = "a leader must start a membership change with one entry, which is a joint configuration if the voters change";
                let (current, mut next) = (self.log.membership(), to.clone());
                if next.voters != current.voters {
                    next.outgoing.clone_from(&current.voters);
                    for (node, record) in &current.records {
                        next.records.entry(*node).or_insert_with(|| record.clone());
                    }
                }
                step.required.push(Effect::Changing { id: *id });
                self.reconfigure(leadership, next, step);
            }
            (Input::Identify { records, replaced }, _) => {
                step.rule = "a leader must record new disks exactly if it has a record for every member and no membership change is in progress";
                let current = self.log.membership();
                let is_complete = self.log.quorums.members.iter().all(|node| records.contains_key(&node));
                if self.is_settled(leadership) && is_complete && *records != current.records {
                    // The acknowledgements of a replaced disk say nothing about its successor.
                    if let Some(peer) = replaced.and_then(|node| leadership.peer(node)) {
                        peer.reset(self.log.last.index.next());
                    }
                    self.reconfigure(
                        leadership,
                        Membership { records: records.clone(), ..current.clone() },
                        step,
                    );
                }
            }
            _ => {}
        }
    }

    fn must_append(&self, payload: Payload, step: &mut Transition<'_>) -> Position {
        let (index, term) =
            (Index(self.log.last.index.0 + 1 + step.write.append.len() as u64), self.hard.term);
        step.write.append.push(Entry { index, term, payload });
        Position { index, term }
    }

    /// Requires a membership entry, which takes effect immediately. A new member has not responded yet.
    fn reconfigure(&self, leadership: &mut Leadership, next: Membership, step: &mut Transition<'_>) {
        let quorums = Quorums::of(&next);
        let index = self.must_append(Payload::Membership(next), step).index;
        if leadership.transfer.is_some_and(|(_, target)| !quorums.voters.has(target)) {
            leadership.end_transfer(true, step);
        }
        leadership.peers.retain(|peer| quorums.members.has(peer.id));
        let added = quorums.members.without(self.id).iter().filter(|id| !self.log.quorums.members.has(*id));
        leadership.peers.extend(added.map(|id| Peer::new(id, index, false)));
    }

    /// Once the latest membership is committed, the leader leaves joint consensus, or hands over to the most advanced voter
    /// if it was removed. Returns whether it remains the leader.
    fn continue_change(&self, leadership: &mut Leadership, step: &mut Transition<'_>) -> bool {
        let quorums = self.log.quorums;
        if quorums.is_joint() {
            step.rule =
                "a leader must leave joint consensus exactly when the joint configuration is committed";
        } else if !quorums.voters.has(self.id) {
            step.rule = "a leader that is no longer a voter must step down and send TimeoutNow to the most advanced voter exactly when its removal is committed";
        }
        if self.log.membership_index > self.commit || (!quorums.is_joint() && quorums.voters.has(self.id)) {
            return true;
        }
        step.oracle = MEMBERSHIP;
        if quorums.is_joint() {
            let mut next = Membership { outgoing: BTreeSet::new(), ..self.log.membership().clone() };
            let members = Quorums::of(&next).members;
            next.records.retain(|node, _| members.has(*node));
            self.reconfigure(leadership, next, step);
            return true;
        }
        let chosen = step.effects.iter().find_map(|effect| match effect {
            Effect::Send { to, message, .. } if message.body == Body::TimeoutNow => Some(*to),
            _ => None,
        });
        let voters = leadership.peers.iter().filter(|peer| quorums.voters.has(peer.id));
        // The leader may choose among voters with the same match index.
        if let Some(successor) = voters.max_by_key(|peer| (peer.matched, Some(peer.id) == chosen)) {
            step.must_send(successor.id, self.hard.term, Body::TimeoutNow);
        }
        false
    }

    /// Requires TimeoutNow when a transfer starts and after each reply from its target, if the target has the whole log.
    fn prompt_transfer_target(&self, leadership: &mut Leadership, step: &mut Transition<'_>) {
        let Some((request, target)) = leadership.transfer else { return };
        let last = step.write.append.last().map_or(self.log.last.index, |entry| entry.index);
        let is_due = match step.input {
            Input::Transfer { id, .. } => *id == request,
            Input::Message { from, message } if *from == target => match message.body {
                Body::AppendAccepted { matched } => matched <= last,
                Body::HeartbeatReply { .. } => true,
                _ => false,
            },
            _ => false,
        };
        if is_due {
            step.rule = "in a leadership transfer, the leader must send TimeoutNow exactly when the target has acknowledged its whole log";
        }
        if is_due && leadership.peer(target).is_some_and(|peer| peer.matched == last) {
            step.must_send(target, self.hard.term, Body::TimeoutNow);
        }
    }
}

/// Requires the refusal of the input, if it is a request.
pub(super) fn refuse_request(reason: Refusal, step: &mut Transition<'_>) {
    match step.input {
        Input::Propose(commands) => {
            step.required.extend(commands.iter().map(|(id, _)| Effect::Refused { id: *id, reason }));
        }
        Input::Read(id) | Input::Transfer { id, .. } | Input::Change { id, .. } => {
            step.required.push(Effect::Refused { id: *id, reason });
        }
        _ => return,
    }
    step.rule = match reason {
        Refusal::NotLeader(_) => {
            "a node that is not the leader must reject every request, and name the leader that it knows"
        }
        Refusal::Overloaded => {
            "a leader must reject a request when its unapplied entries or pending reads have reached their limit"
        }
        Refusal::Transferring(_) => {
            "a leader must reject proposals, membership changes and transfers during a leadership transfer"
        }
        Refusal::NotVoter => {
            "a leader must reject a transfer to a non-voter, and a membership without voters"
        }
        Refusal::Changing => {
            "a leader must reject a membership change until the previous one and an entry of its own term are committed"
        }
    };
}
