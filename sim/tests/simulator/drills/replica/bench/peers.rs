//! The two scripted peers of the node under test. They are attached to its network, so they get its frames without any delay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{Index, NodeId, Term};
use eraft_env::timers::Clock;
use eraft_proto::admin::Status;
use eraft_proto::raft as pb;
use eraft_raft::{Body, Entry};
use tokio::sync::Notify;

use super::directory::GROUP;
use super::{N2, N3, store_of};
use crate::drills::rig::{Network, Outgoing, Peer, Received, Rig, Script};

/// Clones share the peers.
#[derive(Clone)]
pub struct Peers(BTreeMap<NodeId, Peer>);

impl Peers {
    /// Starts the peers' servers.
    pub(super) fn start(rig: &Rig, clock: &Clock) -> Self {
        let peers = BTreeMap::from([N2, N3].map(|id| (id, Peer::new(clock.clone()))));
        for (id, peer) in &peers {
            eraft_env::spawn(peer.clone().serve(rig.peer_address(id.0)));
        }
        Self(peers)
    }

    /// Resets the peers for a new process, and returns its network. A status request waits for `fence`, and then reports a later epoch.
    pub(super) fn reset(&self, fence: &Arc<Notify>) -> Network {
        let network = Network::default();
        for (id, peer) in &self.0 {
            let status = Status {
                store: store_of(*id).0,
                identities: Some(pb::Identities::default()),
                fenced_by: Some(pb::GroupIdentity { epoch: 1, nonce: 1, ..GROUP }),
                ..Default::default()
            };
            *peer.script() =
                Script { status: Some(status), status_gate: Some(fence.clone()), ..Script::default() };
            network.attach(*id, peer);
        }
        network
    }

    pub(super) fn get(&self, id: NodeId) -> &Peer {
        &self.0[&id]
    }

    /// Changes the behavior of one peer.
    pub fn script(&self, peer: NodeId, change: impl FnOnce(&mut Script)) {
        change(&mut self.get(peer).script());
    }

    /// Changes the behavior of both peers.
    pub fn script_both(&self, change: impl Fn(&mut Script)) {
        self.0.values().for_each(|peer| change(&mut peer.script()));
    }

    /// The highest term so far.
    pub fn term(&self) -> Term {
        self.0.values().map(|peer| peer.script().term).max().unwrap_or_default()
    }

    /// Records that a new term begins, in which the node or a peer is the leader.
    pub(super) fn begin_term(&self, term: Term, is_led_by_node: bool) {
        self.script_both(|script| {
            script.term = term;
            script.receives_snapshots = is_led_by_node;
        });
    }

    /// Sends a message in the current term.
    pub fn send(&self, from: NodeId, body: Body) {
        self.send_in(self.term(), from, body);
    }

    pub fn send_in(&self, term: Term, from: NodeId, body: Body) {
        self.get(from).send(term, vec![body]);
    }

    /// Sends a batch without messages, which carries the peer's condition and `timing`.
    pub fn report(&self, from: NodeId, timing: Option<pb::Timing>) {
        self.get(from).report(timing);
    }

    /// Makes both peers acknowledge the entries up to `index`.
    pub fn acknowledge(&self, index: u64) {
        self.script_both(|script| script.last = index);
        for peer in [N2, N3] {
            self.send(peer, Body::AppendAccepted { matched: Index(index) });
        }
    }

    /// Returns the batches that `peer` has received since the last call.
    pub fn take_received(&self, peer: NodeId) -> Vec<Received> {
        std::mem::take(&mut self.get(peer).script().received)
    }

    /// Like [`Self::take_received`], but returns only the messages.
    pub fn take_bodies(&self, peer: NodeId) -> Vec<Body> {
        self.take_received(peer).into_iter().flat_map(|batch| batch.bodies).collect()
    }

    /// Like [`Self::take_received`], but returns the entries of each AppendEntries request that has any.
    pub fn take_appends(&self, peer: NodeId) -> Vec<Vec<Entry>> {
        let entries = |body| if let Body::Append { entries, .. } = body { entries } else { Vec::new() };
        self.take_bodies(peer).into_iter().map(entries).filter(|entries| !entries.is_empty()).collect()
    }

    pub(super) fn has_received(&self, peer: NodeId) -> bool {
        !self.get(peer).script().received.is_empty()
    }

    /// The condition that the node last reported to `peer`.
    pub fn condition_at(&self, peer: NodeId) -> pb::Condition {
        self.get(peer).script().node_condition.clone()
    }

    /// The times at which the node has tried to open a stream to `peer`.
    pub fn dials(&self, peer: NodeId) -> Vec<Duration> {
        self.get(peer).script().dials.clone()
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.0.values().any(|peer| !peer.script().snapshots.is_empty())
    }

    pub(super) fn take_snapshot(&self) -> Option<Outgoing> {
        self.0.values().find_map(|peer| peer.script().snapshots.pop_front())
    }
}
