//! The inputs of the membership core, and its decisions.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use eraft_base::types::{Index, NodeId};
use eraft_proto::admin::Status;
use eraft_proto::fencing::Relation;
use eraft_proto::raft::{GroupIdentity, Hello};

/// An event on which the core decides.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Input<'a> {
    /// The node is about to run, with a log that ends at `last`.
    Start { last: Index },
    /// An authenticated node of any group has opened a stream, and its hello may prove that this node has lost data.
    Claim(&'a Hello),
    /// A node wants to send Raft messages or a snapshot.
    Hello(&'a Hello),
    /// This node wants to connect to a peer at an address that is not in its own list.
    Dial(SocketAddr),
    /// A peer has not answered yet, so it may have been recovered without this node.
    Silence { peer: NodeId, address: SocketAddr },
    /// The controllers have recorded this identity for the node's shard group.
    Registration(GroupIdentity),
    /// The controllers have no record of this node's shard group, and a node of a group that they record has reported its status.
    Unrecorded { own: &'a Status, other: &'a Status },
}

/// What the node has to do about an [`Input`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Nothing speaks against it.
    Admit,
    /// Ask these nodes for their status, and then repeat the input with their [`Answers`].
    Ask(Vec<Probe>),
    /// The node has no group yet, so it can neither admit nor reject the peer.
    Wait,
    Reject(Rejection),
    /// The node must stop serving, durably.
    Fence(Fence),
}

/// The result of a rule. A rule that decides anything but [`Decision::Admit`] ends the evaluation.
pub(super) type Ruling<T = ()> = Result<T, Decision>;

impl From<Rejection> for Decision {
    fn from(rejection: Rejection) -> Self {
        Self::Reject(rejection)
    }
}

/// A status request to the node that is expected at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub node: NodeId,
    pub address: SocketAddr,
}

/// The results of the probes for one input. `None` means that no answer came in time.
#[derive(Debug, Default)]
pub(crate) struct Answers(pub BTreeMap<Probe, Option<Status>>);

impl Answers {
    /// The status of `node` at `address`, or the decision to ask for it.
    pub(super) fn of(&self, node: NodeId, address: SocketAddr) -> Ruling<Option<&Status>> {
        Ok(self.of_all(vec![Probe { node, address }])?.pop())
    }

    /// The statuses that `probes` have returned, or the decision to send them concurrently.
    pub(super) fn of_all(&self, probes: Vec<Probe>) -> Ruling<Vec<&Status>> {
        if !probes.iter().all(|probe| self.0.contains_key(probe)) {
            return Err(Decision::Ask(probes));
        }
        Ok(probes.iter().filter_map(|probe| self.0[probe].as_ref()).collect())
    }
}

/// The reason for a rejection. Peers of all releases derive error codes from these texts, so they must not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    /// The hello names another format, cluster, service or receiver.
    #[error("{0}")]
    Misaddressed(String),
    #[error("{from} expects {own} to have a different data directory (store ID mismatch)")]
    OtherStore { from: NodeId, own: NodeId },
    #[error("this node is fenced: group {0} has superseded its group")]
    Fenced(GroupIdentity),
    #[error("{from} belongs to group {theirs}, but this node belongs to group {own}")]
    OtherIdentity { from: NodeId, theirs: GroupIdentity, own: GroupIdentity },
    #[error("{0} runs an earlier version that does not check group identities; upgrade it")]
    EarlierVersion(NodeId),
    #[error("{0} runs an earlier version than the rest of its group, and cannot apply its log; upgrade it")]
    Downgraded(NodeId),
    #[error("{0} is no member of the group any more")]
    Removed(NodeId),
    #[error("{0} is not a member of this group")]
    NotMember(NodeId),
    #[error("{node} runs at {address} already, on the same data directory, or on a copy of it")]
    Duplicate { node: NodeId, address: String },
    #[error(
        "rejecting {node} at its new address for now: a process recently answered as {node} at the recorded address {address} \
         and may be restarting. If that process stays down, the new address is accepted within a minute"
    )]
    OriginalMayRestart { node: NodeId, address: String },
    #[error("all addresses in this node's list are new, so it does not connect to the former address {0}")]
    FormerAddress(String),
    #[error(
        "{node} runs at {address} already, on the same data directory, or on a copy of it. This copy of a sharded cluster would \
         send its clients to the original. To run both, stop all copies and run `eraft data clone` on their directories. If the \
         cluster has moved, stop the node at {address}"
    )]
    CopyOfRunningCluster { node: NodeId, address: String },
}

/// The reason why a node is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// The group's only voter runs on an old copy of its directory.
    OldCopy,
    /// The node has bootstrapped a group on an empty directory, although it is a member of this group.
    SecondCluster(GroupIdentity),
    /// A forced recovery has started this later epoch.
    Superseded(GroupIdentity),
    /// The rest of the cluster was restored to a time before this shard group joined.
    RolledBack,
}

impl Fence {
    /// The identity that stands for the reason in the file `group` and in the status of a member of `own`.
    pub fn encode(self, own: GroupIdentity) -> GroupIdentity {
        match self {
            Self::OldCopy => own,
            Self::RolledBack => own.rollback_mark(),
            Self::SecondCluster(by) | Self::Superseded(by) => by,
        }
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(own: GroupIdentity, by: GroupIdentity) -> Self {
        match by.relation_to(own) {
            _ if by == own => Self::OldCopy,
            _ if by == own.rollback_mark() => Self::RolledBack,
            Relation::Foreign => Self::SecondCluster(by),
            _ => Self::Superseded(by),
        }
    }
}

/// Work for the node that is not the decision on an input.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Effect {
    /// Log this warning.
    Warn(String),
    /// Wake discovery, because a claim has been confirmed or dismissed.
    ClaimChecked,
    /// Wake discovery, because a node that it has not reached yet has asked for this node's group.
    PeerAppeared,
}
