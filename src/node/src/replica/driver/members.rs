//! Decides on membership changes: those that operators request, and updates of the members' store IDs and addresses.
//!
//! The methods that decide return the input with which the driver must step the core.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use super::inbox::RequestIds;
use super::liveness::Liveness;
use super::log_regression::LogRegression;
use super::peers::Peers;
use super::quorum_check::{self, QuorumCheck, plan_on};
use super::snapshot_sender::SnapshotSender;
use crate::replica::event::ChangeReply;
use crate::replica::members::{Change, ChangeError, Plan, without_disk};
use crate::replica::membership::core::inputs;
use crate::replica::membership::membership_state::MembershipState;
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, StoreId};
use eraft_env::timers::Moment;
use eraft_raft::{Body, Input, Message, Raft, Refusal, RequestId};

/// An empty data directory may replace a member's directory once the member has been silent for this long. While the
/// old directory is in use, a second process with the same ID is an operator error.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(2);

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

/// The pending membership changes of a replica, and its observations of the members as their leader.
pub(super) struct Members {
    state: Arc<MembershipState>,
    liveness: Liveness,
    log_regression: LogRegression,
    /// The time at which this node last proposed an empty data directory as the replacement for each member's.
    replaced_at: BTreeMap<NodeId, Moment>,
    /// The changes that the core has yet to accept or reject, each with the ID of the node that it adds.
    pending: BTreeMap<RequestId, (Option<NodeId>, ChangeReply)>,
    quorum_check: Option<QuorumCheck>,
}

impl Members {
    pub fn new(state: Arc<MembershipState>, log_regression: LogRegression) -> Self {
        Self {
            state,
            liveness: Liveness::default(),
            log_regression,
            replaced_at: BTreeMap::new(),
            pending: BTreeMap::new(),
            quorum_check: None,
        }
    }

    /// The membership state that the driver shares with the node's other tasks.
    pub fn state(&self) -> &MembershipState {
        &self.state
    }

    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// Discards the observations from earlier terms.
    pub fn became_leader(&mut self, now: Moment) {
        self.liveness = Liveness::new(now);
        self.log_regression.became_leader();
    }

    /// On a leader, records that `node` is alive and running on the data directory `store`.
    pub fn heard_from(&mut self, node: NodeId, store: StoreId, raft: &Raft, context: &Context) {
        if raft.is_leader() {
            self.liveness.record(node, store, raft, context);
        }
    }

    pub fn log_regression(&self) -> &LogRegression {
        &self.log_regression
    }

    pub fn log_regression_mut(&mut self) -> &mut LogRegression {
        &mut self.log_regression
    }

    /// On a leader, plans an operator's `change`. Replies immediately if the change is invalid or has no effect.
    pub fn begin_change(
        &mut self,
        change: &Change,
        reply: ChangeReply,
        raft: &Raft,
        ids: &mut RequestIds,
        context: &Context,
    ) -> Option<Input> {
        if self.quorum_check.is_some() {
            return self.submit(Err(ChangeError::Busy), reply, ids);
        }
        let planned = plan_on(raft, change, |node| self.liveness.is_reachable(node, context));
        let changes_voters =
            matches!(&planned, Ok(Plan { to: Some(to), .. }) if to.voters != raft.membership().voters);
        if mutate!(context.mutants, !changes_voters || change.force, MembersQuorumUnchecked => true) {
            return self.submit(planned, reply, ids);
        }
        if !raft.membership().outgoing.is_empty() {
            return self.submit(Err(ChangeError::Busy), reply, ids);
        }
        let id = ids.allocate();
        self.quorum_check = Some(QuorumCheck {
            change: change.clone(),
            reply,
            id,
            term: raft.hard().term,
            index: raft.log().last().index.next(),
            since: context.now(),
        });
        Some(Input::Propose(vec![(id, quorum_check::COMMAND.into())]))
    }

    /// Starts or refuses the change that waits for its quorum check, once that has a result.
    pub fn continue_change(&mut self, raft: &Raft, ids: &mut RequestIds, context: &Context) -> Option<Input> {
        let planned = self.quorum_check.as_ref()?.result(raft, &self.liveness, context)?;
        let reply = self.quorum_check.take()?.reply;
        self.submit(planned, reply, ids)
    }

    /// Passes a plan on to the core, or replies if it leaves nothing to do.
    fn submit(
        &mut self,
        planned: Result<Plan, ChangeError>,
        reply: ChangeReply,
        ids: &mut RequestIds,
    ) -> Option<Input> {
        let result = match planned {
            Ok(Plan { to: Some(to), added }) => {
                let id = ids.allocate();
                self.pending.insert(id, (added, reply));
                return Some(Input::Change { id, to });
            }
            Ok(Plan { to: None, added }) => Ok(added),
            Err(error) => Err(error),
        };
        let _ = reply.send(result);
        None
    }

    /// Replies with the core's decision on the change `id`. Does nothing if `id` is not a membership change.
    pub fn change_decided(&mut self, id: RequestId, decision: Result<(), Refusal>) {
        if let Some((added, reply)) = self.pending.remove(&id) {
            let _ = reply.send(decision.map(|()| added).map_err(ChangeError::from));
        } else if let Err(refusal) = decision
            && let Some(check) = self.quorum_check.take_if(|check| check.id == id)
        {
            let _ = check.reply.send(Err(refusal.into()));
        }
    }

    /// Drops the pending changes, because the core is being replaced. It is unknown whether they have started.
    pub fn abort(&mut self) {
        self.pending.clear();
        self.quorum_check = None;
    }

    /// On a leader, plans to record that the disk of `node` is lost. Returns `None` if that is already recorded. Fails
    /// while the member's data directory may still be in use, or a replacement may be about to send its first message.
    pub fn retire_store(
        &self,
        node: NodeId,
        change: &Change,
        raft: &Raft,
        snapshots: &SnapshotSender,
        context: &Context,
    ) -> Result<Option<Input>, ChangeError> {
        let force = change.force;
        if *change != (Change { disk_gone: Some(node), force, ..Change::default() }) {
            let why = "a disk cannot be declared lost together with other membership changes; request them separately";
            return Err(ChangeError::Refused(why.to_owned()));
        }
        let now = context.now();
        let was_just_replaced =
            self.replaced_at.get(&node).is_some_and(|at| now.since(*at) < REPLACEABLE_AFTER);
        if node == context.id || was_just_replaced || !self.is_replaceable(node, snapshots, context) {
            return Err(ChangeError::Busy);
        }
        let is_reachable = |node| self.liveness.is_reachable(node, context);
        let records =
            without_disk(raft.membership(), node, force, is_reachable).map_err(ChangeError::Refused)?;
        Ok(records.map(|records| Input::Identify { records, replaced: Some(node) }))
    }

    /// On a leader, plans to record the data directories that the group does not know yet: that of a new member, the
    /// empty one on a replaced disk, and those of a group that was bootstrapped before directories were recorded. The
    /// last case needs a response from every member, which shows that all of them understand the record.
    pub fn update_records(
        &mut self,
        raft: &Raft,
        snapshots: &SnapshotSender,
        context: &Context,
    ) -> Option<Input> {
        if !raft.is_leader() {
            return None;
        }
        // A snapshot stream would wait a minute for the confirmation, and the member is not replaceable until then.
        for node in self.state.displaced(raft.membership(), context.now()) {
            mutate!(context.mutants, snapshots.stop_waiting_for(node), FoundingSnapshotAwaited => ());
        }
        let is_replaceable = |node| self.is_replaceable(node, snapshots, context);
        let (records, replaced) =
            self.state.updated_records(raft.membership(), context.now(), is_replaceable)?;
        if let Some(node) = replaced {
            self.replaced_at.insert(node, context.now());
        }
        Some(Input::Identify { records, replaced })
    }

    /// Whether the data directory of `node` has been silent for so long that another directory may replace it.
    fn is_replaceable(&self, node: NodeId, snapshots: &SnapshotSender, context: &Context) -> bool {
        self.liveness.silence(node, context.now()) >= REPLACEABLE_AFTER && !snapshots.is_sending_to(node)
    }

    /// Checks whether this node has been removed, according to a peer or to the committed part of its own log.
    pub fn check_removed(&self, raft: &Raft, peers: &Peers, context: &Context) -> Option<Input> {
        let is_removed =
            peers.has_removal_notice() || raft.log().membership_at(raft.commit()).has_lost(context.id);
        if is_removed && !self.state.is_removed() {
            self.state.step(inputs::Removed);
            let notice = self.state.notice(context.now());
            tracing::warn!(target: "eraft::node", node = %context.id, "{notice}");
            return Some(Input::Removed);
        }
        // The log holds this node's removal, but the leader no longer tells it whether the entry is committed. A
        // request opens a stream, which a member that has committed the removal rejects with a removal notice.
        let membership = raft.membership();
        let may_be_removed = raft.leader().is_none() && membership.has_lost(context.id);
        // A learner ticks only without heartbeats. It never campaigns, but nobody else can claim an only voter that has lost its data.
        let misses_only_voter = membership.voters.len() == 1 && membership.learners.contains(&context.id);
        if !is_removed && (may_be_removed || misses_only_voter) {
            let body = Body::PreVote { last: raft.log().last() };
            for node in raft.membership().members() {
                peers.send(node, Message { term: raft.hard().term, body: body.clone() });
            }
        }
        None
    }
}
