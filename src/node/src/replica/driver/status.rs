//! Collects a replica's status from the core and the components.

use super::Driver;
use crate::replica::log_version::LogVersion;
use crate::replica::unconfirmed;
use eraft_base::types::{NodeId, StoreId};
use eraft_machine::shardkv::Wait;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{MemberStatus, Notice, Status};
use eraft_proto::status::MemberRole;
use eraft_raft::Role;

impl Driver {
    pub(super) fn status(&self) -> Status {
        let (raft, state, applied) = (&self.raft, self.applier.state(), self.applier.applied().index);
        let store = self.members.state().store_id();
        let run = self.members.state().run_id();
        let notices = self.notices();
        Status {
            node_id: self.context.id.0,
            cluster_id: self.peers.identity().cluster_id.clone(),
            role: raft.role().name().to_owned(),
            term: raft.hard().term.0,
            leader: raft.leader().map_or(0, |node| node.0),
            commit: raft.commit().0,
            applied: applied.0,
            durable_applied: self.applier.flushed_index().0,
            log_first: raft.log().first_index().0,
            log_last: raft.log().last().index.0,
            keys: state.user_keys(),
            bytes: state.now().content.bytes,
            user_bytes: state.user_bytes(),
            replica_hash: self.applier.replica_hash(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            log_version_max: LogVersion::supported_by(&self.context.surroundings).0,
            holds_upgrade: self.members.state().holds_upgrade(),
            log_bytes: raft.log().bytes() as u64,
            log_bytes_max: self.context.options.log_bytes_max as u64,
            snapshot_sent_bytes: self.snapshot_sender.traffic().sent_bytes(),
            snapshot_received_bytes: self.snapshot_sender.traffic().received_bytes(),
            notice: notices.iter().map(|notice| notice.text.as_str()).collect::<Vec<_>>().join("; "),
            notices,
            disk_reserve_bytes: *self.peers.own_condition().disk_reserve(),
            full: self.capacity.full(raft).map(|full| full.why).unwrap_or_default(),
            no_room: self.capacity.low_space().unwrap_or_default(),
            behind: self
                .contradiction()
                .or_else(|| self.consistency.corruption_notice())
                .unwrap_or_else(|| self.catch_up.behind(raft, applied, &self.context)),
            unconfirmed: self.shard_wait() == Some(Wait::Confirmation),
            latency: self.peers.own_condition().told().and_then(|own| own.latency),
            quota_bytes: self.context.options.quota_bytes,
            compared: self.consistency.status(raft.is_leader(), self.peers.conditions()),
            members: raft.membership().members().into_iter().map(|node| self.member_status(node)).collect(),
            store: store.0,
            run,
            identities: Some(self.members.state().identities()),
            ..Status::default()
        }
    }

    /// Describes how this replica's log or state contradicts its leader's. The replica is not ready while it does.
    fn contradiction(&self) -> Option<String> {
        self.contradictions.notice(&self.raft).or_else(|| self.spot_check.notice())
    }

    /// Explains why this replica does not receive the snapshot that it needs. Another leader may since have sent it entries instead.
    fn shortage_notice(&self) -> Option<String> {
        let shortage = (*self.peers.own_condition().shortage())?;
        let is_behind = self.applier.applied().index < shortage.index;
        is_behind.then(|| shortage.notice(shortage.remedy(self.raft.commit())))
    }

    fn shard_wait(&self) -> Option<Wait> {
        self.peers.own_condition().shard_wait(self.raft.is_leader())
    }

    /// Explains why this replica serves none of its shards, if it waits for the controllers.
    fn unconfirmed_notice(&self) -> Option<String> {
        let wait = self.shard_wait()?;
        // A follower gets a missing config from its leader, whose worker reports the obstacles once the controllers have answered.
        let needs_ctrlers = wait == Wait::Confirmation
            || (self.raft.is_leader() && !self.peers.own_condition().gate().is_checked());
        needs_ctrlers.then(|| unconfirmed::explain(wait, &self.members.state().own_address()))
    }

    /// Collects the components' messages for operators.
    pub(super) fn notices(&self) -> Vec<Notice> {
        let is_leader = self.raft.is_leader();
        let [full, low_space] = self.capacity.notices(&self.raft);
        let is_disk = self.capacity.full(&self.raft).is_some_and(|full| full.is_disk);
        let notices = [
            (Cause::NodeList, self.members.state().list_notice()),
            (Cause::Membership, Some(self.members.state().notice(self.context.now()))),
            (Cause::Membership, self.members.liveness().notice(self.raft.membership(), &self.context)),
            (if is_disk { Cause::DiskSpace } else { Cause::Quota }, full),
            (Cause::DiskSpace, low_space),
            (Cause::DiskSpace, self.shortage_notice().or_else(|| self.disk_space.notice(&self.raft))),
            (Cause::Replica, self.consistency.notice(is_leader)),
            (Cause::Replica, self.state_stores.notice()),
            (Cause::Replica, self.state_stores.replaced_notice()),
            (Cause::Replica, self.members.log_regression().notice(&self.raft)),
            (Cause::Contradiction, self.contradiction()),
            (Cause::Unconfirmed, self.unconfirmed_notice()),
            (Cause::Migration, is_leader.then(|| self.peers.own_condition().concern())),
        ];
        let notices =
            notices.into_iter().filter_map(|(cause, text)| Some(Notice { cause: cause.into(), text: text? }));
        notices.filter(|notice| !notice.text.is_empty()).collect()
    }

    /// The status of one member. Only a leader knows the match indexes of the other members.
    fn member_status(&self, node: NodeId) -> MemberStatus {
        let membership = self.raft.membership();
        let record = membership.records.get(&node);
        let is_awaited = record.is_some_and(|record| record.store == StoreId(0));
        let role = match (membership.voters.contains(&node), membership.outgoing.contains(&node)) {
            _ if is_awaited => MemberRole::Awaited,
            (true, false) if !membership.outgoing.is_empty() => MemberRole::Joining,
            (true, _) => MemberRole::Voter,
            (false, true) => MemberRole::Leaving,
            (false, false) => MemberRole::Learner,
        };
        let matched = match self.raft.role() {
            _ if node == self.context.id => self.raft.durable().0,
            Role::Leader(leader) => leader.progress.get(&node).map_or(0, |progress| progress.matched.0),
            _ => 0,
        };
        let closed = match node == self.context.id {
            true => self.peers.own_condition().told().is_some_and(|own| own.closed),
            false => self.peers.conditions().verified(node, &self.raft).is_some_and(|peer| peer.closed),
        };
        MemberStatus {
            id: node.0,
            address: record.map(|record| record.address.clone()).unwrap_or_default(),
            role: role.name().to_owned(),
            matched,
            answers: self.members.liveness().is_reachable(node, &self.context),
            closed,
            slow: self.raft.leader().is_some_and(|leader| self.is_named_slow(leader, node)),
        }
    }
}
