//! The decisions of the membership core.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::replica::log_version::UPGRADE_PATH;
use eraft_base::types::NodeId;
use eraft_env::timers::Moment;
use eraft_proto::admin::Status;
use eraft_proto::fencing::Relation;
use eraft_proto::raft::{GroupIdentity, Identities};

/// The decision on a node that wants to send Raft messages or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The peer belongs to this node's group. `news` are its identities, if they or its hold add to what this node has stored.
    Admit {
        news: Option<Identities>,
    },
    /// This node has no group yet, so it can neither admit nor reject the peer.
    Wait,
    Reject(Rejection),
}

/// The meaning of the end of a stream to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamEnd {
    /// The error has no code, so it may come from the network.
    Broken,
    Rejected,
    /// The peer has rejected this node as a removed member.
    Removed,
}

/// The reason why a process must exit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Exit {
    /// Holds the text of the last [`Rejection::Duplicate`].
    #[error(
        "{0}. Only one of the two processes may run. If this is the correct one, stop the other and restart this one; the group \
         accepts it after a minute. Otherwise leave this node stopped"
    )]
    Duplicate(String),
    #[error(
        "{node} runs at {address} already, on the same data directory, or on a copy of it. This copy of a sharded cluster would \
         send its clients to the original. To run both, stop all copies and run `eraft data clone` on their directories. If the \
         cluster has moved, stop the node at {address}"
    )]
    CopyOfRunningCluster { node: NodeId, address: String },
}

/// The node must ask these nodes for their status, and then repeat the input with their [`Answers`].
#[derive(Debug)]
pub(crate) struct Ask(pub Vec<Probe>);

/// The result of a rule that needs the status of other nodes.
pub(crate) type Probed<T> = Result<T, Ask>;

/// A status request to the node that is expected at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub node: NodeId,
    pub address: SocketAddr,
}

/// The results of the probes for one input.
#[derive(Debug)]
pub(crate) struct Answers {
    /// `None` means that no answer came in time.
    pub statuses: BTreeMap<Probe, Option<Status>>,
    /// The time at which the last probe ended, or else that of the input.
    pub now: Moment,
}

impl Answers {
    /// No probe has been sent yet for an input that has arrived at `now`.
    pub fn none(now: Moment) -> Self {
        Self { statuses: BTreeMap::new(), now }
    }

    /// The status of `node` at `address`, or the request to ask for it.
    pub(super) fn of(&self, node: NodeId, address: SocketAddr) -> Probed<Option<&Status>> {
        Ok(self.of_all(vec![Probe { node, address }])?.pop())
    }

    /// The statuses that `probes` have returned, or the request to send them concurrently.
    pub(super) fn of_all(&self, probes: Vec<Probe>) -> Probed<Vec<&Status>> {
        if !probes.iter().all(|probe| self.statuses.contains_key(probe)) {
            return Err(Ask(probes));
        }
        Ok(probes.iter().filter_map(|probe| self.statuses[probe].as_ref()).collect())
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
    #[error("{0} runs a release before 0.1.8; {UPGRADE_PATH}")]
    EarlierRelease(NodeId),
    #[error("{0} runs 0.1.8, but its group has not finished the upgrade to that release; {UPGRADE_PATH}")]
    UnfinishedUpgrade(NodeId),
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
    /// Wake the tasks that wait for a change of the members.
    MembersChanged,
}
