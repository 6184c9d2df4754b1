//! Membership changes using joint consensus (dissertation, sections 4.2 and 4.3).
//!
//! - Changing the voters takes two log entries. Between them the membership is *joint*: every decision needs
//!   a majority of both the old and the new voters, so two disjoint majorities can never decide
//!   independently. Whichever node is leader when the first entry commits appends the second, even if another
//!   leader started the change.
//! - Changing only the learners takes one entry, because quorums are unaffected.
//! - A change may start only after the previous one has completed. A leader cannot know that until it has
//!   committed an entry of its own term.
//! - A leader that the change removes stays leader until the change is committed. It then sends TimeoutNow to
//!   the voter with the highest match index, which starts an election immediately.

use super::effect::{Effect, Refusal, RequestId};
use super::membership::Membership;
use super::message::{Body, Payload};
use super::progress::Progress;
use super::raft::{Raft, Role};
use eraft_base::mutants::mutate;

impl Raft {
    /// Starts changing the membership to `to`, or rejects the request.
    pub(super) fn change(&mut self, id: RequestId, to: Membership, out: &mut Vec<Effect>) {
        let refusal = match &self.role {
            Role::Leader(leader) => match leader.transfer {
                Some(transfer) => Some(Refusal::Transferring(transfer.to)),
                None if !self.is_settled() => Some(Refusal::Changing),
                None => to.voters.is_empty().then_some(Refusal::NotVoter),
            },
            _ => Some(Refusal::NotLeader(self.leader)),
        };
        if let Some(reason) = refusal {
            return out.push(Effect::Refused { id, reason });
        }
        out.push(Effect::Changing { id });
        let next = mutate!(self.config.mutants, self.log.membership().towards(to), MembersInOneStep => to);
        self.reconfigure(next, out);
    }

    /// Whether this node is the leader and knows that no membership change is in progress.
    pub(super) fn is_settled(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_over = self.log.membership_index() <= self.commit && self.log.membership().outgoing.is_empty();
        self.commit >= leader.opened_at
            && mutate!(self.config.mutants, is_over, MembersChangesOverlap => true)
    }

    /// Appends `membership`, which takes effect immediately, and replicates it to its members.
    pub(super) fn reconfigure(&mut self, membership: Membership, out: &mut Vec<Effect>) {
        let (own_id, next) = (self.config.id, self.log.last().index.next());
        if let Role::Leader(leader) = &self.role
            && leader.transfer.is_some_and(|transfer| !membership.is_voter(transfer.to))
        {
            // The transfer target is no longer a voter, so it cannot become leader.
            self.give_up_transfer(out);
        }
        if let Role::Leader(leader) = &mut self.role {
            let members = membership.members();
            leader.progress.retain(|node, _| members.contains(node));
            for node in members.into_iter().filter(|node| *node != own_id) {
                leader
                    .progress
                    .entry(node)
                    .or_insert_with(|| Progress { active: false, ..Progress::new(next) });
            }
        }
        self.append_own(vec![Payload::Membership(membership)], out);
        self.send_appends(out);
    }

    /// Advances a membership change once its latest entry is committed.
    pub(super) fn go_on_with_change(&mut self, out: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let members = self.log.membership();
        let is_committed = mutate!(self.config.mutants, self.log.membership_index() <= self.commit,
            MembersJointLeftEarly => true);
        if self.commit < leader.opened_at || !is_committed {
            return;
        }
        if !members.outgoing.is_empty() {
            self.reconfigure(members.after_change(), out);
        } else if !members.is_voter(self.config.id) {
            let voters = leader.progress.iter().filter(|(node, _)| members.is_voter(**node));
            if let Some((next, _)) = voters.max_by_key(|(_, progress)| progress.matched) {
                self.send(*next, Body::TimeoutNow, out);
            }
            self.become_follower(self.hard.term, None, out);
        }
    }
}
