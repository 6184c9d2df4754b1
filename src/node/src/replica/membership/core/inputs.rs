//! The events that change the membership core. Each has its own type of decision, so a caller sees only the cases that can occur.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::decision::{Admission, Answers, Ask, Effect, Exit, Fence, Probed, Rejection, StreamEnd};
use super::discovery::{LeaveOutError, NewGroup, Reply};
use super::{Known, MembershipCore, Phase, Step};
use crate::replica::log_version::LogVersion;
use eraft_base::types::{Index, NodeId};
use eraft_env::timers::Moment;
use eraft_proto::admin::Status;
use eraft_proto::raft::{GroupIdentity, GroupRecord, Hello};
use eraft_raft::Raft;
use eraft_raft::bootstrap::{BootstrapReply, Place, UninitializedNode};

/// An event on which the core decides immediately.
pub(crate) trait Input {
    type Decision;

    /// Only [`MembershipCore::step`] can call this, because no other code can create a [`Step`].
    fn apply(self, core: &mut MembershipCore, step: Step) -> Self::Decision;
}

/// An event whose decision may depend on the status of other nodes. It is given to the core inside [`WithAnswers`].
pub(crate) trait ProbingInput: Copy {
    type Decision;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, step: Step) -> Probed<Self::Decision>;
}

/// A [`ProbingInput`], and the answers to the probes that earlier steps have requested for it.
pub(crate) struct WithAnswers<'a, I>(pub I, pub &'a Answers);

impl<I: ProbingInput> Input for WithAnswers<'_, I> {
    type Decision = Result<I::Decision, Ask>;

    fn apply(self, core: &mut MembershipCore, step: Step) -> Self::Decision {
        self.0.apply(core, self.1, step)
    }
}

// ---- The node's own state ----

/// The node is about to run, with a log that ends at `last`. It does so, possibly fenced, unless it must exit.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    pub last: Index,
}

impl ProbingInput for Start {
    type Decision = Option<Exit>;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, _: Step) -> Probed<Option<Exit>> {
        if let Some(exit) = core.check_is_no_cluster_copy(answers)? {
            return Ok(Some(exit));
        }
        let fence = core.check_learners(self.last, answers)?;
        core.record_fence(fence);
        Ok(None)
    }
}

/// The membership in the node's log or its commit index may have changed.
pub(crate) struct MembersChanged(pub(super) Known);

impl MembersChanged {
    pub fn of(raft: &Raft) -> Self {
        Self(Known::of(raft))
    }
}

impl Input for MembersChanged {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.phase = Phase::Member(self.0);
        core.effects.push(Effect::MembersChanged);
    }
}

/// The identities and the hold in this record are now on disk.
pub(crate) struct RecordStored(pub GroupRecord);

impl Input for RecordStored {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.identities = self.0.identities.unwrap_or_default();
        core.stored_hold = LogVersion(self.0.held_version);
    }
}

/// An operator has given these addresses to members, in place of any earlier ones.
pub(crate) struct AddressesAssigned(pub BTreeMap<NodeId, SocketAddr>);

impl Input for AddressesAssigned {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.addresses.assign(self.0);
    }
}

/// The group has committed this node's removal.
pub(crate) struct Removed;

impl Input for Removed {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.is_removed = true;
    }
}

// ---- Streams from other nodes ----

/// A node has opened a stream. It is not authenticated yet, so its hello can only cause a notice.
pub(crate) struct Contact<'a>(pub &'a Hello);

impl Input for Contact<'_> {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.note_returned(self.0);
    }
}

/// An authenticated node of any group has opened a stream, and its hello may prove that this node has lost data.
#[derive(Clone, Copy)]
pub(crate) struct Claim<'a>(pub &'a Hello);

impl ProbingInput for Claim<'_> {
    type Decision = Option<Fence>;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, _: Step) -> Probed<Option<Fence>> {
        let fence = core.check_claim(self.0, answers)?;
        Ok(core.record_fence(fence))
    }
}

/// A node wants to send Raft messages or a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct PeerHello<'a>(pub &'a Hello);

impl ProbingInput for PeerHello<'_> {
    type Decision = Admission;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, _: Step) -> Probed<Admission> {
        let admission = match core.check_is_alone(self.0, answers)? {
            Some(rejection) => Err(rejection),
            None => core.admit(self.0),
        };
        Ok(admission.unwrap_or_else(Admission::Reject))
    }
}

// ---- Streams to other nodes ----

/// This node wants to connect to `peer`. The decision is the address to use.
#[derive(Clone, Copy)]
pub(crate) struct Dial {
    pub peer: NodeId,
    /// The address with which the connection to the peer was set up.
    pub configured: SocketAddr,
    /// The address whose turn it is, from [`MembershipCore::way_to`].
    pub next: SocketAddr,
}

impl ProbingInput for Dial {
    type Decision = Result<SocketAddr, Rejection>;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, _: Step) -> Probed<Self::Decision> {
        core.choose_address(self, answers)
    }
}

/// The attempt to reach this peer has failed, so the next one uses its other address.
pub(crate) struct Unreachable(pub NodeId);

impl Input for Unreachable {
    type Decision = ();

    fn apply(self, core: &mut MembershipCore, _: Step) {
        core.addresses.alternate(self.0);
    }
}

/// A stream to a peer has ended, or could not be opened. [`MembershipCore::exit`] then says whether this process must exit.
pub(crate) struct StreamEnded<'a> {
    /// The error. Peers send only its text.
    pub reason: &'a str,
    pub now: Moment,
    /// The time for which a process may be rejected as a duplicate, because the other process may still be shutting down.
    pub patience: Duration,
}

impl Input for StreamEnded<'_> {
    type Decision = StreamEnd;

    fn apply(self, core: &mut MembershipCore, _: Step) -> StreamEnd {
        core.classify_end(&self)
    }
}

/// A peer has not answered yet, so it may have been recovered without this node.
#[derive(Clone, Copy)]
pub(crate) struct Silence {
    pub peer: NodeId,
    pub address: SocketAddr,
}

impl ProbingInput for Silence {
    type Decision = Option<Fence>;

    fn apply(self, core: &mut MembershipCore, answers: &Answers, _: Step) -> Probed<Option<Fence>> {
        let fence = core.check_epoch_of(self.peer, self.address, answers)?;
        Ok(core.record_fence(fence))
    }
}

// ---- The controllers ----

/// The controllers have recorded this identity for the node's shard group.
pub(crate) struct Registered(pub GroupIdentity);

impl Input for Registered {
    type Decision = Option<Fence>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Option<Fence> {
        let fence = core.check_registration(self.0);
        core.record_fence(fence)
    }
}

/// The controllers have no record of this node's shard group, and a node of a group that they record has reported its status.
pub(crate) struct Unrecorded<'a> {
    pub own: &'a Status,
    pub other: &'a Status,
}

impl Input for Unrecorded<'_> {
    type Decision = Option<Fence>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Option<Fence> {
        let fence = core.check_second_owner(self.own, self.other);
        core.record_fence(fence)
    }
}

// ---- Discovery ----

/// A node without a group has opened a stream for a [`DiscoveryRequest`]. The decision is the sender's ID, if it may ask.
pub(crate) struct DiscoveryHello<'a>(pub &'a Hello);

impl Input for DiscoveryHello<'_> {
    type Decision = Result<NodeId, Rejection>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Self::Decision {
        core.admit_to_discovery(self.0)
    }
}

/// A node asks for this node's group. The decision is the answer, or `None` if the sender should retry.
pub(crate) struct DiscoveryRequest<'a> {
    pub from: NodeId,
    pub question: &'a UninitializedNode,
    /// The sender's advertised address.
    pub address: &'a str,
    pub now: Moment,
}

impl Input for DiscoveryRequest<'_> {
    type Decision = Option<BootstrapReply>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Option<BootstrapReply> {
        core.answer(&self)
    }
}

/// This node's discovery request has ended. The decision is the node's initial state, if it must now join that peer's group.
pub(crate) struct DiscoveryReply {
    pub from: NodeId,
    pub reply: Reply,
}

impl Input for DiscoveryReply {
    type Decision = Option<Place>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Option<Place> {
        core.take_reply(self.from, self.reply)
    }
}

/// Discovery is ready to write a group's first record. The decision is the group, if this node must now bootstrap one.
pub(crate) struct TryBootstrap;

impl Input for TryBootstrap {
    type Decision = Option<NewGroup>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Option<NewGroup> {
        core.try_bootstrap()
    }
}

/// An operator wants the group to be bootstrapped without these nodes.
pub(crate) struct LeaveOut<'a>(pub &'a BTreeSet<NodeId>);

impl Input for LeaveOut<'_> {
    type Decision = Result<(), LeaveOutError>;

    fn apply(self, core: &mut MembershipCore, _: Step) -> Self::Decision {
        core.leave_out(self.0)
    }
}
