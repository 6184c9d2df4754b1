//! The rules for terms, votes and pre-votes (Raft, sections 5.1, 5.2 and 5.4.1; dissertation, sections 4.2.3 and 9.6).

use std::cmp::Reverse;

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Body, Effect, Entry, HardState, Input, Message, Payload, Position, Timer};

use super::leader::Leadership;
use super::log::Nodes;
use super::shadow::{RoleKind, Shadow, Transition};
use super::{Checked, LEADER_COMPLETENESS};

/// A message with this term or a later one is malformed.
pub(super) const TERM_LIMIT: Term = Term(1 << 62);

pub(super) const HIGHER_TERM: &str =
    "a node that sees a higher term must adopt it, forget its vote and become a follower";
const UP_TO_DATE: &str = "a node must deny its vote to a candidate whose log is less up to date than its own";

impl Shadow {
    /// Applies the term of a message or snapshot offer. Returns false if the input must not change the node.
    pub fn admit(&mut self, step: &mut Transition<'_>) -> bool {
        let term = match step.input {
            Input::Message { message: Message { term, .. }, .. } | Input::SnapshotOffered { term, .. }
                if *term >= TERM_LIMIT =>
            {
                step.rule = "a node must ignore a message whose term is 2^62 or more";
                return false;
            }
            Input::Message { from, message } => match message.body {
                // These carry a proposed term, which no node has reached yet.
                Body::PreVote { .. } | Body::PreVoteReply { granted: true } => return true,
                Body::Vote { transfer, .. } if self.hears_leader_other_than(*from) => {
                    if !transfer || message.term <= self.hard.term {
                        step.rule = "a node that still hears from a leader must ignore RequestVote, except in a leadership transfer (leader stickiness)";
                        return false;
                    }
                    message.term
                }
                _ => message.term,
            },

            Input::SnapshotOffered { term, .. } => *term,
            Input::Persisted(id) => {
                self.completed = self.completed.max(*id);
                return true;
            }
            _ => return true,
        };
        if term > self.hard.term {
            self.step_down(step);
            self.hard = HardState { term, vote: None };
            step.adopted = Some(term);
            step.rule = HIGHER_TERM;
        }
        step.is_stale = term < self.hard.term;
        if step.is_stale {
            step.rule = "a node must not act on a message from an earlier term, except to reject a request with its current term";
        }
        !step.is_stale
    }

    /// Requires the answer to an input that was not admitted. A stale request gets a reply that carries the current term
    /// and promises nothing.
    pub fn refuse(&self, step: &mut Transition<'_>) {
        match *step.input {
            Input::SnapshotOffered { from, position, .. } => {
                step.required.push(Effect::RefuseSnapshot { from, position });
            }
            Input::Message { from, ref message } if step.is_stale => {
                let body = match message.body {
                    Body::Vote { .. } => Body::VoteReply { granted: false },
                    Body::Append { previous, .. } => Body::AppendRejected {
                        previous: previous.index,
                        conflict: Position { index: self.log.last.index.next(), term: Term(0) },
                    },
                    // The sender may lead the current term by now, and must not count this reply for one of its rounds.
                    Body::Heartbeat { .. } => {
                        step.rule = "a node must answer a heartbeat from an earlier term with its own term and round 0, so that the reply confirms no read";
                        Body::HeartbeatReply { round: 0, lacks_state: self.lacks_state() }
                    }
                    _ => return,
                };
                step.must_send(from, self.hard.term, body);
            }
            _ => {}
        }
    }

    /// Makes the node a follower without a leader. A leader must fail its pending reads and its transfer.
    pub fn step_down(&mut self, step: &mut Transition<'_>) {
        if let Some(leadership) = self.leadership.take() {
            leadership.end(step);
        }
        step.resets_election_timer |= self.role != RoleKind::Follower;
        (self.role, self.leader) = (RoleKind::Follower, None);
    }

    /// Accepts `from` as the leader of the current term, unless the term has another leader.
    pub fn follow(&mut self, from: NodeId, step: &mut Transition<'_>) -> bool {
        if self.hears_leader_other_than(from) {
            step.rule = "a node must ignore a second leader of its current term";
            return false;
        }
        step.rule = "a node that hears from the leader of its term must follow that leader and reset its election timer";
        (self.role, self.leader, self.is_failing_over) = (RoleKind::Follower, Some(from), false);
        step.resets_election_timer = true;
        true
    }

    /// Applies evidence that the leader of `term` is down, and returns whether it concerns the node's own leader.
    pub fn suspect(&mut self, leader: NodeId, term: Term) -> bool {
        let applies = leader != self.id && (self.leader, self.hard.term) == (Some(leader), term);
        if applies {
            (self.leader, self.is_failing_over) = (None, true);
        }
        applies
    }

    fn hears_leader_other_than(&self, node: NodeId) -> bool {
        self.leader.is_some() && self.leader != Some(node)
    }

    /// Applies the election rules to an admitted input.
    pub fn elect(&mut self, step: &mut Transition<'_>) -> Checked {
        let (from, message) = match step.input {
            Input::Message { from, message } => (*from, message),
            Input::Timeout(Timer::Election) if self.role != RoleKind::Leader => {
                self.time_out(step);
                return Ok(());
            }
            // A candidate's own vote counts once it is durable.
            Input::Persisted(_) if self.role == RoleKind::Candidate => {
                if self.completed >= self.hard_write && !self.granted.has(self.id) {
                    self.count(self.id, true, step);
                }
                return Ok(());
            }
            Input::Removed => {
                self.is_removed = true;
                return Ok(());
            }
            _ => return Ok(()),
        };
        match message.body {
            Body::PreVote { last } => {
                let is_later = message.term > self.hard.term;
                let granted = is_later && !self.hears_leader_other_than(from) && !self.is_ahead_of(last);
                step.rule = if granted {
                    "a node without a leader must grant a PreVote for a later term and an up-to-date log, and keep its own term, vote and timer"
                } else if !is_later {
                    "a node must deny a PreVote for a term that is not later than its own"
                } else if self.is_ahead_of(last) {
                    "a node must deny a PreVote from a node whose log is less up to date than its own"
                } else {
                    "a node that still hears from a leader must deny a PreVote (leader stickiness)"
                };
                let term = if granted { message.term } else { self.hard.term };
                step.must_send(from, term, Body::PreVoteReply { granted });
                // In a failover, only the best of several simultaneous pre-candidates continues.
                let rank = |log: Position, node| (log.term, log.index, Reverse(node));
                let is_outranked = rank(last, from) > rank(self.log.last, self.id);
                if granted && is_outranked && self.is_failing_over && self.role == RoleKind::PreCandidate {
                    step.rule = "in a failover, a pre-candidate must yield to a rival with a more up-to-date log, or with an equal log and a lower ID";
                    self.role = RoleKind::Follower;
                }
            }
            Body::PreVoteReply { granted } if self.role == RoleKind::PreCandidate => {
                let is_for_this_poll = !granted || message.term == self.hard.term.next();
                step.rule = "a pre-candidate must count only pre-votes that were granted for its next term";
                if is_for_this_poll {
                    self.count(from, granted, step);
                }
            }
            Body::Vote { last, .. } => return self.vote(from, last, step),
            Body::VoteReply { granted } if self.role == RoleKind::Candidate => {
                self.count(from, granted, step)
            }
            Body::TimeoutNow => {
                let follows = self.follow(from, step);
                if follows && self.is_eligible(step) {
                    step.rule = "a voter that receives TimeoutNow from its leader must start an election without a pre-vote";
                    self.campaign(true, step);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the node's log is more up to date than one that ends at `last`.
    fn is_ahead_of(&self, last: Position) -> bool {
        let own = self.log.last;
        own.term > last.term || (own.term == last.term && own.index > last.index)
    }

    fn vote(&mut self, from: NodeId, last: Position, step: &mut Transition<'_>) -> Checked {
        let is_free = self.hard.vote.is_none() || self.hard.vote == Some(from);
        require!(
            !(self.is_ahead_of(last) && self.hard.vote != Some(from) && step.raft.hard().vote == Some(from)),
            LEADER_COMPLETENESS,
            "a vote for a candidate whose log is behind",
            UP_TO_DATE,
            "votes for {from}, whose log ends at {last}, although its own log ends at {own}",
            from,
            last,
            own = self.log.last
        );
        let granted = is_free && !self.is_ahead_of(last);
        step.rule = match (granted, is_free) {
            (true, _) => {
                "a node that has not voted for another candidate in this term must grant its vote to one with an up-to-date log"
            }
            (false, true) => UP_TO_DATE,
            (false, false) => "a node must vote for at most one candidate in a term",
        };
        if granted {
            (self.role, self.hard.vote) = (RoleKind::Follower, Some(from));
            step.resets_election_timer = true;
        }
        step.must_send(from, self.hard.term, Body::VoteReply { granted });
        Ok(())
    }

    /// Whether the node may become leader. A voter that is being removed may, until its removal is committed.
    fn is_eligible(&self, step: &mut Transition<'_>) -> bool {
        let raft = step.raft;
        let votes_at = |index: Index| {
            let membership = self.log.membership_at(index).1;
            membership.voters.contains(&self.id) || membership.outgoing.contains(&self.id)
        };
        let is_voter = self.log.quorums.voters.has(self.id)
            || (self.commit.0..self.log.last.index.0).map(Index).any(votes_at);
        let record = self.log.membership().records.get(&self.id);
        let has_recorded_disk =
            raft.store().0 == 0 || record.is_none_or(|record| record.store == raft.store());
        step.rule = if !is_voter {
            "a node that is not a voter must not start an election"
        } else if !has_recorded_disk {
            "a node must not start an election from a disk other than the one that its group has recorded"
        } else if self.is_removed {
            "a node that was removed from its group must not start an election"
        } else if self.lacks_state() {
            "a node that has lost its state machine must not start an election before it has installed a snapshot"
        } else {
            return true;
        };
        false
    }

    fn time_out(&mut self, step: &mut Transition<'_>) {
        step.resets_election_timer = true;
        self.leader = None;
        if self.is_stalled() {
            step.rule = "a node that stepped down because of its stalled disk must not start an election before a write completes";
        } else if self.is_eligible(step) {
            let request = Body::PreVote { last: self.log.last };
            self.poll(RoleKind::PreCandidate, self.hard.term.next(), &request, step);
            self.count(self.id, true, step);
        }
    }

    fn campaign(&mut self, transfer: bool, step: &mut Transition<'_>) {
        self.hard = HardState { term: self.hard.term.next(), vote: Some(self.id) };
        self.leader = None;
        step.resets_election_timer = true;
        self.poll(RoleKind::Candidate, self.hard.term, &Body::Vote { last: self.log.last, transfer }, step);
    }

    /// Starts a vote or pre-vote, in which every other voter must be asked.
    fn poll(&mut self, role: RoleKind, term: Term, request: &Body, step: &mut Transition<'_>) {
        (self.role, self.granted, self.rejected) = (role, Nodes::default(), Nodes::default());
        for voter in self.log.quorums.voters.without(self.id).iter() {
            step.must_send(voter, term, request.clone());
        }
    }

    /// Counts an answer in the current vote or pre-vote. A node's latest answer replaces its earlier ones.
    fn count(&mut self, from: NodeId, granted: bool, step: &mut Transition<'_>) {
        (self.granted, self.rejected) = match granted {
            true => (self.granted.with(from), self.rejected.without(from)),
            false => (self.granted.without(from), self.rejected.with(from)),
        };
        let quorums = self.log.quorums;
        let may_grant = Nodes::of(quorums.voters.iter().filter(|voter| !self.rejected.has(*voter)));
        step.rule = if self.role == RoleKind::PreCandidate {
            "a pre-candidate must ask the voters of its latest membership, and increment its term exactly when a majority of them has granted a pre-vote"
        } else {
            "a candidate must become the leader and append a no-op entry exactly when a majority of the voters of its latest membership has voted for it in this term"
        };
        if !quorums.is_quorum(may_grant) {
            step.rule = "a candidate or pre-candidate must become a follower when too many voters have denied it for a majority to remain";
            self.role = RoleKind::Follower;
        } else if quorums.is_quorum(self.granted) && self.role == RoleKind::PreCandidate {
            self.campaign(false, step);
        } else if quorums.is_quorum(self.granted) {
            let index = self.log.last.index.next();
            (self.role, self.leader, self.is_failing_over) = (RoleKind::Leader, Some(self.id), false);
            self.leadership = Some(Box::new(Leadership::new(index, quorums.members.without(self.id))));
            step.write.append.push(Entry { index, term: self.hard.term, payload: Payload::Noop });
            step.resets_election_timer = true;
        }
    }
}
