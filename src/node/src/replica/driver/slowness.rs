//! Adapts leadership to slow disks and links. It connects `latencies.rs` and `slow_members.rs` to the core.
//!
//! The driver only decides when the core's election timer fires, and requests leadership transfers. Safety depends on neither.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Driver;
use super::election_backoff::FACTOR_MAX;
use super::latencies::{quorum_latency, slow_link_min};
use super::slow_members::Reports;
use crate::replica::options::ms;
use eraft_base::mutants::mutate;
use eraft_base::types::NodeId;
use eraft_proto::raft as pb;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Flow, Input, Role};

/// A response may need this many log writes at its sender: the one in flight, and its own.
const WRITES_PER_RESPONSE: u32 = 2;

impl Driver {
    /// Once per heartbeat interval, reports this replica's latencies. A leader also names the slow members, and hands over if it is one.
    pub(super) fn watch_latencies(&mut self) {
        if !self.latencies.is_report_due(&self.context) {
            return;
        }
        let now = self.context.now();
        let pending = self.log_writer.writing_since().map_or(Duration::ZERO, |started| now.since(started));
        let mut own = self.latencies.report(pending, &self.raft, &self.peers, &self.context);
        if let Some(round_trip) = own.map(|own| ms(own.link_ms.into())) {
            self.timers.backoff.expect_round_trip(round_trip, &self.context.options);
            if round_trip < slow_link_min(&self.context.options) {
                self.handover_pause.link_is_fast(now);
            }
        }
        let is_paused = self.handover_pause.is_active(now);
        let blames_link = own.is_some_and(|own| own.link_ms > own.disk_ms);
        // A snapshot can fill the link, and every successor would have to send it again from the start.
        let blames_snapshot = blames_link && self.snapshot_sender.is_sending();
        let may_hand_over = !is_paused && !blames_snapshot;
        if is_paused && let Some(own) = &mut own {
            own.peak_ms = u32::MAX;
        }
        let reports = self.reports(own);
        let slow = reports.slow();
        let hands_over = mutate!(self.context.mutants, slow.contains(&self.context.id) && may_hand_over,
            FailoverSlowLeaderStays => false);
        let successor = hands_over.then(|| reports.successor(self.context.id, |node| self.can_lead(node)));
        self.peers.own_condition().tell(|condition| {
            condition.latency = own;
            condition.slow_members = slow.iter().map(|node| node.0).collect();
        });
        if let (Some(to), Some(own)) = (successor.flatten(), own) {
            tracing::warn!(
                target: "eraft::node",
                node = %self.context.id, %to, log_write_ms = own.disk_ms, round_trip_ms = own.link_ms,
                "transferring the leadership, because this node is much slower than a majority of its group"
            );
            self.handover_pause.start(now, blames_link);
            self.hand_over(to);
        }
    }

    /// Starts a leadership transfer that nobody waits for.
    pub(super) fn hand_over(&mut self, to: NodeId) {
        let id = self.request_ids.allocate();
        self.step(Input::Transfer { id, to });
    }

    /// On a leader, collects the latencies of the reachable voters. Other nodes hear too few members to compare them.
    fn reports(&self, own: Option<pb::Latency>) -> Reports<'_> {
        let membership = self.raft.membership();
        let mut latencies = BTreeMap::new();
        if self.raft.is_leader() {
            latencies.extend(self.peer_latencies().chain(own.map(|own| (self.context.id, own))));
            latencies.retain(|node, _| membership.is_voter(*node));
        }
        Reports { latencies, membership, options: &self.context.options, mutants: self.context.mutants }
    }

    fn peer_latencies(&self) -> impl Iterator<Item = (NodeId, pb::Latency)> {
        let conditions = self.peers.conditions().all_verified(&self.raft);
        let reachable =
            conditions.filter(|(node, _)| self.members.liveness().is_reachable(*node, &self.context));
        reachable.filter_map(|(node, condition)| Some((node, condition.latency?)))
    }

    /// Whether `node` could take over from this leader immediately, and clients could use it.
    pub(super) fn can_lead(&self, node: NodeId) -> bool {
        let Role::Leader(leader) = self.raft.role() else { return false };
        let is_current = leader.progress.get(&node).is_some_and(|progress| {
            progress.flow != Flow::Snapshot && progress.matched >= self.raft.applying()
        });
        let is_sound = self.peers.conditions().verified(node, &self.raft).is_some_and(|condition| {
            !condition.closed
                && !condition.log_full
                && condition.no_room.is_empty()
                && condition.differs_at == 0
        });
        leader.transfer.is_none() && is_current && is_sound && !self.snapshot_sender.is_sending_to(node)
    }

    /// Whether `leader` has named `node` as much slower than a majority.
    pub(super) fn is_named_slow(&self, leader: NodeId, node: NodeId) -> bool {
        let names = |condition: &pb::Condition| condition.slow_members.contains(&node.0);
        match leader == self.context.id {
            true => self.peers.own_condition().told().as_ref().is_some_and(names),
            false => self.peers.conditions().reported(leader).is_some_and(names),
        }
    }

    /// Called when the election timer has expired. Returns true if the core must not learn of that yet.
    pub(super) fn postpones_election_timeout(&mut self) -> bool {
        match self.raft.leader() {
            // A slow node stops following its leader, so that it grants its vote, but lets the faster members campaign first. Over
            // slow links, the pre-votes of all followers cross, so they need the tie-break of a fast failover.
            Some(leader) if leader != self.context.id => {
                let is_slow = self.is_named_slow(leader, self.context.id);
                if is_slow || self.timers.backoff.has_slow_links() {
                    self.raft.suspect_leader(leader, self.raft.hard().term);
                    self.context.observer.leader_suspected(self.context.id, leader);
                }
                is_slow
            }
            Some(_) => self.is_majority_still_responding(),
            None => {
                mutate!(self.context.mutants, self.is_vote_still_in_flight(), ElectionTimeoutFixed => false)
            }
        }
    }

    /// The time that a response may take if a log write takes `write`. The limit bounds the wait after one long stall.
    fn response_time(&self, write: Duration) -> Duration {
        (write * WRITES_PER_RESPONSE).min(self.context.election_timeouts(FACTOR_MAX))
    }

    /// Whether this node's own vote is not yet durable, or voters with equally slow disks cannot have responded yet. Another election
    /// would only discard their votes.
    fn is_vote_still_in_flight(&self) -> bool {
        let is_recent = |(ended, took)| self.context.now().since(ended) < self.response_time(took);
        self.log_writer.is_writing() || self.log_writer.last_write().is_some_and(is_recent)
    }

    /// Whether this leader hears from a majority that has not had the time to store an entry since the timer was started. The core
    /// counts timeouts to abort a transfer and to detect a stalled disk, and neither may happen only because the whole group is slow.
    fn is_majority_still_responding(&self) -> bool {
        let now = self.context.now();
        let own_id = self.context.id;
        let membership = self.raft.membership();
        let writes = self.peer_latencies().map(|(node, latency)| (node, ms(latency.last_write_ms.into())));
        let write = quorum_latency(membership, own_id, &writes.collect()).unwrap_or_default();
        let own = self.peers.own_condition().told().and_then(|condition| condition.latency);
        let round_trip = ms(own.map_or(0, |own| own.link_ms.into()));
        let timeout = ms(self.context.options.election_timeout_ms.0);
        let is_heard = |node| node == own_id || self.members.liveness().silence(node, now) < timeout;
        now.since(self.timers.election_started()) < self.response_time(write + round_trip)
            && is_quorum(membership, is_heard)
    }
}
