//! Disk replacement: a node restarts with an empty disk and rejoins its group.
//!
//! This module stands in for `eraft_node::replica`. The node polls its peers, the leader records the new store ID
//! in place of the old one, and the node participates again once that entry is committed.

use eraft_base::types::{NodeId, StoreId};
use eraft_raft::bootstrap::{Bootstrap, BootstrapReply};
use eraft_raft::{Input, MemberRecord, Raft};

use super::node::{Disk, Node};
use super::steps::Event;
use super::world::{Packet, RaftWorld};
use crate::assumptions::Quorums;
use crate::oracles::Violation;

impl Packet {
    /// Whether the packet belongs to a snapshot stream whose receiver is `node`.
    pub(super) fn is_of_snapshot_to(&self, node: NodeId) -> bool {
        match self {
            Packet::Message { .. } => false,
            Packet::Offer { to, .. } | Packet::State { to, .. } => *to == node,
            Packet::Ended { peer, .. } => *peer == node,
        }
    }
}

impl RaftWorld {
    /// Replaces the disk of `node` by an empty one. Does nothing if a majority of voters would then have lost their
    /// disks, because a group cannot recover from that.
    pub(super) fn replace_disk(&mut self, node: usize) -> Result<(), Violation> {
        if self.wipe_disk(node) { self.enter(node) } else { Ok(()) }
    }

    /// Stops `node` and gives it an empty disk, if the group can tolerate that. Returns whether it did.
    pub(super) fn wipe_disk(&mut self, node: usize) -> bool {
        let members = &self.swarm.membership;
        let is_gone =
            |voter: NodeId| voter.0 as usize - 1 == node || self.nodes[voter.0 as usize - 1].is_outside;
        let is_tolerated = Quorums::default().tolerate_loss(members, is_gone);
        if !members.outgoing.is_empty() || !is_tolerated || !self.others_have_state(node) {
            return false;
        }
        let (id, old) = (NodeId(node as u64 + 1), &self.nodes[node]);
        // No two nodes ever have the same disk.
        let store = StoreId(old.store.0 + self.nodes.len() as u64);
        let incarnation = old.incarnation + 1;
        self.nodes[node] = Node::with_disk(members, store);
        (self.nodes[node].incarnation, self.nodes[node].is_outside) = (incarnation, true);
        self.suite.disk_is_new(id);
        self.note_event(node, Event::ReplaceDisk);
        true
    }

    /// Asks another node for the place of `node`, which has an empty disk, and starts it once it has one.
    pub(super) fn enter(&mut self, node: usize) -> Result<(), Violation> {
        if let Some(leader) = self.a_leader() {
            self.record(leader, node)?;
        }
        let asked = self.dice.below(self.nodes.len());
        self.rejoin(node, asked)
    }

    /// Starts `node`, which has an empty disk, if the answer of node `asked` admits it.
    pub(super) fn rejoin(&mut self, node: usize, asked: usize) -> Result<(), Violation> {
        let (id, store) = (NodeId(node as u64 + 1), self.nodes[node].store);
        let list = self.swarm.membership.members().into_iter().map(|node| (node, String::new())).collect();
        let mut founding = Bootstrap::new(id, store, list, self.config.mutants);
        let from = NodeId(asked as u64 + 1);
        if !self.reaches(id, from) {
            return Ok(());
        }
        let Some(raft) = &self.nodes[asked].raft else { return Ok(()) };
        let standing = BootstrapReply::Member {
            store: self.nodes[asked].store,
            membership: raft.log().membership_at(raft.commit()).clone(),
            term: raft.hard().term,
        };
        self.note_event(node, Event::Rejoin { asks: from });
        let Some(place) = founding.answered(from, standing) else { return Ok(()) };
        self.nodes[node].disk = Disk::of_newcomer(place);
        self.nodes[node].is_outside = false;
        self.start(node)
    }

    /// Asks `leader` to record the new disk of `node`, unless a snapshot is in flight to the old disk.
    pub(super) fn record(&mut self, leader: usize, node: usize) -> Result<(), Violation> {
        let (id, store) = (NodeId(node as u64 + 1), self.nodes[node].store);
        let is_stream = |packet: &Packet| packet.is_of_snapshot_to(id);
        let members = self.nodes[leader].raft.as_ref().map(Raft::membership);
        let Some(mut records) = members.map(|members| members.records.clone()) else { return Ok(()) };
        if records.get(&id).is_none_or(|record| record.store == store) || self.packets.iter().any(is_stream) {
            return Ok(());
        }
        records.insert(id, MemberRecord { store, address: String::new() });
        self.step(leader, Input::Identify { records, replaced: Some(id) }, None)
    }
}
