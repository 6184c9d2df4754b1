//! Membership changes in the driver: starts them, records members' store IDs, and opens and closes peer streams.

use super::super::members::{ChangeError, Plan, plan, without_disk};
use super::super::options::ms;
use super::{Changed, Driver};
use crate::replica::members::Change;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::names;
use eraft_env::timers::Moment;
use eraft_machine::StateMachine;
use eraft_proto::admin::MemberStatus;
use eraft_raft::{Body, Flow, Input, Message, Refusal, Role};

/// An empty data directory may take a member's place once the member has been silent for this long. As long as the old
/// directory is in use, another process under the same id is a mistake.
const REPLACED_AFTER_MS: u64 = 2_000;

/// A member counts as reachable if it was heard within this many of the longest election timeouts.
const HEARD_WITHIN_TIMEOUTS: u64 = 2;

fn given_up(node: NodeId) -> String {
    format!(
        "{node} is running on a data directory that the group has retired, and counts as unavailable; stop \
         it, move that directory aside, and restart it"
    )
}

impl From<Refusal> for ChangeError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotLeader(leader) => ChangeError::NotLeader(leader),
            Refusal::NotVoter => {
                ChangeError::Refused("the change would leave the group without voters".to_owned())
            }
            Refusal::Transferring(_) | Refusal::Overloaded | Refusal::Changing => ChangeError::Busy,
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Begins the change of members that an operator asks for, or refuses it.
    pub(super) fn change_members(&mut self, change: &Change, reply: Changed) {
        if !self.raft.is_leader() {
            let _ = reply.send(Err(ChangeError::NotLeader(self.raft.leader())));
            return;
        }
        if let Some(node) = change.disk_gone {
            let _ = reply.send(self.give_up_disk(node, change));
            return;
        }
        let plan =
            plan(self.raft.membership(), change, |node| self.answers(node), |node| self.needs_state(node));
        match plan {
            Ok(Plan { to: Some(to), added }) => {
                let id = self.request_id();
                self.changing.insert(id, (added, reply));
                self.step(Input::Change { id, to });
            }
            Ok(Plan { to: None, added }) => drop(reply.send(Ok(added))),
            Err(why) => drop(reply.send(Err(ChangeError::Refused(why)))),
        }
    }

    /// Has the group record that the disk of `node` is gone. As long as its data directory may still be in use, or one
    /// that took its place may be about to speak, nothing is done.
    fn give_up_disk(&mut self, node: NodeId, change: &Change) -> Result<Option<NodeId>, ChangeError> {
        let force = change.force;
        if *change != (Change { disk_gone: Some(node), force, ..Change::default() }) {
            let why = "a disk cannot be declared lost together with other membership changes; request them separately";
            return Err(ChangeError::Refused(why.to_owned()));
        }
        let now = self.surroundings.clock.now();
        let is_new = self.let_in.get(&node).is_some_and(|at| now.since(*at) < ms(REPLACED_AFTER_MS));
        if node == self.identity.id || is_new || !self.is_silent(node) {
            return Err(ChangeError::Busy);
        }
        let records = without_disk(self.raft.membership(), node, force, |node| self.answers(node));
        let Some(records) = records.map_err(ChangeError::Refused)? else { return Ok(None) };
        self.step(Input::Identify { records, replaced: Some(node) });
        // The core ignores the request while another change is in progress.
        let is_recorded = self.raft.membership().store_of(node) == Some(StoreId(0));
        if is_recorded { Ok(None) } else { Err(ChangeError::Busy) }
    }

    /// Whether this leader has heard `node` lately.
    pub(super) fn answers(&self, node: NodeId) -> bool {
        node == self.identity.id || self.heard.get(&node).is_some_and(|heard| self.is_lately(*heard))
    }

    fn is_lately(&self, heard: Moment) -> bool {
        let within = ms(HEARD_WITHIN_TIMEOUTS * self.options.election_timeout_ms.1);
        self.surroundings.clock.now().since(heard) <= within
    }

    /// Notes that this leader has heard `node` from the data directory `store`.
    pub(super) fn hears(&mut self, node: NodeId, store: StoreId) {
        let now = self.surroundings.clock.now();
        if self.raft.knows(node, store) {
            self.heard.insert(node, now);
        } else if self.outdated.insert(node, now).is_none() {
            tracing::warn!(target: "eraft::node", node = %self.identity.id, "{}", given_up(node));
        }
    }

    /// Names the members that run, but on a data directory that does not count any more.
    pub(super) fn outdated(&self) -> Option<String> {
        let members = self.raft.membership().members();
        let run = |(node, heard): &(&NodeId, &Moment)| members.contains(node) && self.is_lately(**heard);
        let run: Vec<String> = self.outdated.iter().filter(run).map(|(node, _)| given_up(*node)).collect();
        (!run.is_empty()).then(|| run.join("; "))
    }

    /// Whether `node` can confirm no entry before a snapshot has come.
    fn needs_state(&self, node: NodeId) -> bool {
        let Role::Leader(leader) = self.raft.role() else { return false };
        leader.progress.get(&node).is_some_and(|progress| progress.flow == Flow::Snapshot)
    }

    /// Updates the node's view of its group and its peers after the members in the log have changed, or a change is
    /// committed.
    pub(super) fn follow_members(&mut self) {
        self.membership_state.belongs_as(&self.raft);
        let membership = self.raft.membership();
        for (node, record) in membership.records.iter().filter(|(node, _)| **node != self.identity.id) {
            if !self.membership_state.was_told_of(*node)
                && let Some(address) = names::one_dialable(&record.address)
                && self.identity.nodes.insert(*node, address) != Some(address)
            {
                // Another machine may have had the id before, in an addition that was taken back.
                self.transport.part_with(*node);
            }
            if let Some(address) = self.identity.nodes.get(node) {
                self.transport.reach(*node, *address);
            }
        }
        // Until a removal is committed, the leader may be one of the members that leave, and commits it by this node's answers.
        let committed = self.raft.log().membership_at(self.raft.commit());
        for node in committed.removed.iter().filter(|node| committed.has_lost(**node)) {
            self.identity.nodes.remove(node);
            self.transport.part_with(*node);
        }
    }

    /// Checks whether this node has been removed: other members say so, or the committed part of its own log does.
    pub(super) fn look_whether_removed(&mut self) {
        let is_removed = self.transport.is_removed()
            || self.raft.log().membership_at(self.raft.commit()).has_lost(self.identity.id);
        if is_removed && !self.membership_state.is_removed() {
            self.membership_state.removed();
            let notice = self.membership_state.notice(self.surroundings.clock.now());
            tracing::warn!(target: "eraft::node", node = %self.identity.id, "{notice}");
            self.step(Input::Removed);
        }
        if !is_removed && self.raft.leader().is_none() && self.raft.membership().has_lost(self.identity.id) {
            // The log holds the entry that removes this node, but the leader does not tell it any more whether that is
            // committed. A member that knows refuses the next stream with that answer, so send a request.
            let body = Body::PreVote { last: self.raft.log().last() };
            for node in self.raft.membership().members() {
                self.transport.send(node, Message { term: self.raft.hard().term, body: body.clone() });
            }
        }
    }

    /// Has the group record data directories that it does not know yet: that of a new member, the empty one of a
    /// replaced disk, and those of a group that began before directories were recorded. The last needs an answer from
    /// all members, which shows that all of them understand the record.
    pub(super) fn identify_members(&mut self) {
        if !self.raft.is_leader() {
            return;
        }
        let (now, is_silent) = (self.surroundings.clock.now(), |node| self.is_silent(node));
        if let Some((records, replaced)) =
            self.membership_state.to_record(self.raft.membership(), now, is_silent)
        {
            self.step(Input::Identify { records, replaced });
            if let Some(node) = replaced {
                self.let_in.insert(node, self.surroundings.clock.now());
            }
        }
    }

    /// Whether this leader has heard nothing from the data directory of `node` for so long that another one may take its
    /// place.
    fn is_silent(&self, node: NodeId) -> bool {
        let heard = self.heard.get(&node).copied().unwrap_or(self.leads_since);
        let silence = self.surroundings.clock.now().since(heard);
        silence >= ms(REPLACED_AFTER_MS) && !self.sending.contains_key(&node)
    }

    /// The status of each member. Only a leader knows how much of the log the others hold.
    pub(super) fn members(&self) -> Vec<MemberStatus> {
        let membership = self.raft.membership();
        let member = |node: NodeId| {
            let record = membership.records.get(&node);
            let is_awaited = record.is_some_and(|record| record.store == StoreId(0));
            let role = match (membership.voters.contains(&node), membership.outgoing.contains(&node)) {
                _ if is_awaited => "awaited",
                (true, false) if !membership.outgoing.is_empty() => "joining",
                (true, _) => "voter",
                (false, true) => "leaving",
                (false, false) => "learner",
            };
            let matched = match self.raft.role() {
                _ if node == self.identity.id => self.raft.durable().0,
                Role::Leader(leader) => leader.progress.get(&node).map_or(0, |progress| progress.matched.0),
                _ => 0,
            };
            let condition = self.conditions.get(&node).filter(|(store, _)| self.raft.knows(node, *store));
            let closed = match node == self.identity.id {
                true => self.condition.told().is_some_and(|told| told.closed),
                false => condition.is_some_and(|(_, condition)| condition.closed),
            };
            MemberStatus {
                id: node.0,
                address: record.map(|record| record.address.clone()).unwrap_or_default(),
                role: role.to_owned(),
                matched,
                answers: self.answers(node),
                closed,
            }
        };
        membership.members().into_iter().map(member).collect()
    }
}
