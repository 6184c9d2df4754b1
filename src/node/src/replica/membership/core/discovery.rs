//! Decides whether a node with an empty data directory joins a group, bootstraps one, or waits.
//!
//! [`eraft_raft::founding`] has the protocol among the nodes of one list. This module adds what that protocol cannot know: claims,
//! members outside the list, and log versions.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::inputs::DiscoveryRequest;
use super::strangers::Stranger;
use super::{Effect, Known, MembershipCore, Phase, Rejection, notices};
use crate::replica::log_version::LogVersion;
use eraft_base::types::NodeId;
use eraft_env::names::one_dialable;
use eraft_proto::raft::Hello;
use eraft_raft::Membership;
use eraft_raft::bootstrap::{Bootstrap, BootstrapReply, Place};

/// The result of a discovery request.
pub(crate) enum Reply {
    Answered(BootstrapReply),
    /// The peer runs, and rejects this node.
    Refused,
    Silent,
}

/// A group that this node must bootstrap.
pub(crate) struct NewGroup {
    pub place: Place,
    /// The log version that all members can apply.
    pub log_version: LogVersion,
}

/// The reason why a bootstrap cannot continue without some nodes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaveOutError {
    #[error("{0} was added to an existing group, and never bootstraps one")]
    Joins(NodeId),
    #[error("{0} already belongs to a group")]
    HasGroup(NodeId),
    /// One of the nodes runs, or may hold data.
    #[error("{0}")]
    Needed(String),
}

impl MembershipCore {
    /// The bootstrap state, until discovery has finished.
    pub fn founding(&self) -> Option<&Bootstrap> {
        if let Phase::Discovering(founding) = &self.phase { Some(founding) } else { None }
    }

    /// The members of the last group that this node discovered before it became a member.
    pub fn found(&self) -> Membership {
        self.found.clone()
    }

    /// The nodes that discovery must ask. A node may occur twice.
    pub fn discovery_peers(&self) -> Vec<NodeId> {
        let listed = self.founding().into_iter().flat_map(Bootstrap::others);
        // Only the leader admits an empty directory, and it may have been added after this node got its list.
        let mut members = self.found.members();
        if !members.contains(&self.id()) {
            members.clear();
        }
        let claimants = self.claimants.iter().filter(|(_, claimant)| claimant.is_confirmed);
        let others = members.into_iter().chain(claimants.map(|(node, _)| *node));
        listed.chain(others.filter(|node| !self.identity.nodes.contains_key(node))).collect()
    }

    /// The address at which discovery asks `node`.
    pub fn discovery_address(&self, node: NodeId) -> Option<SocketAddr> {
        let claimed = || Some(self.claimants.get(&node)?.address);
        let recorded = || one_dialable(&self.found.records.get(&node)?.address);
        self.identity.nodes.get(&node).copied().or_else(claimed).or_else(recorded)
    }

    /// Returns the sender of `hello`, unless this node must not help it to join or to bootstrap a group.
    pub(super) fn admit_to_discovery(&mut self, hello: &Hello) -> Result<NodeId, Rejection> {
        let from = self.identity.check_group(hello).map_err(Rejection::Misaddressed)?;
        self.check_not_fenced()?;
        self.check_version(hello)?;
        self.note_bootstrap_version(hello);
        Ok(from)
    }

    /// Answers a discovery request. `None` means that the sender should retry.
    pub(super) fn answer(&mut self, request: &DiscoveryRequest<'_>) -> Option<BootstrapReply> {
        let DiscoveryRequest { from, question, address, now } = *request;
        match &self.phase {
            Phase::Discovering(founding) => {
                let own = founding.newcomer();
                if own.list.contains(&from) && own.met.get(&from) != Some(&question.store) {
                    self.effects.push(Effect::PeerAppeared);
                }
                Some(BootstrapReply::Uninitialized(own.clone()))
            }
            Phase::Entering => None,
            Phase::Member(Known { members, committed: (membership, term) }) => {
                let stranger = Stranger { store: question.store, address: address.to_owned() };
                let is_known = members.store_of(from) == Some(question.store);
                let may_be_member =
                    members.members().contains(&from) && stranger.may_be(members.records.get(&from));
                if may_be_member && !is_known && self.strangers.note(from, stranger, now) {
                    self.effects.push(Effect::Warn(notices::empty_directory_notice(from, membership)));
                }
                Some(BootstrapReply::Member {
                    store: self.store,
                    membership: membership.clone(),
                    term: *term,
                })
            }
        }
    }

    /// Ends discovery and returns this node's initial state, if the `reply` admits it to a group.
    pub(super) fn take_reply(&mut self, from: NodeId, reply: Reply) -> Option<Place> {
        let Phase::Discovering(founding) = &mut self.phase else { return None };
        match reply {
            Reply::Refused => founding.refused(from),
            Reply::Silent => founding.silent(from),
            Reply::Answered(standing) => {
                if let BootstrapReply::Member { membership, .. } = &standing {
                    self.found.clone_from(membership);
                }
                let place = founding.answered(from, standing)?;
                self.phase = Phase::Entering;
                return Some(place);
            }
        }
        None
    }

    /// Ends discovery and returns the new group, if all nodes of the list agree on it and no other group expects this node.
    pub(super) fn try_bootstrap(&mut self) -> Option<NewGroup> {
        if self.joins || !self.claimants.is_empty() {
            return None;
        }
        let place = self.founding()?.founds()?;
        let log_version = self.common_log_version(&place.membership)?;
        self.phase = Phase::Entering;
        Some(NewGroup { place, log_version })
    }

    /// Removes `nodes` from the list of the bootstrap.
    pub(super) fn leave_out(&mut self, nodes: &BTreeSet<NodeId>) -> Result<(), LeaveOutError> {
        let id = self.id();
        match &mut self.phase {
            _ if self.joins => Err(LeaveOutError::Joins(id)),
            Phase::Discovering(founding) => founding.leave_out(nodes).map_err(LeaveOutError::Needed),
            Phase::Entering | Phase::Member(_) => Err(LeaveOutError::HasGroup(id)),
        }
    }
}
