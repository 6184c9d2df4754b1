//! Tracks the resources that a node's process uses, as far as its events show them.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_node::observe::Event;
use eraft_raft::{Effect, Flow, Input, Role};
use eraft_sim_pure::oracles::Violation;

use crate::observer::monitor::{Monitor, Run};

/// The state and the counters of a node since its last start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The number of inputs that the Raft core has processed.
    pub steps: u64,
    /// The last applied index.
    pub applied: Index,
    /// The last applied index that is durable.
    pub flushed: Index,
    /// Whether the node has flushed its state, which is when it compacts its log.
    pub has_flushed: bool,
    /// Whether the node has sent a snapshot, for which it may retain a longer log.
    pub has_sent_snapshot: bool,
    /// Whether the node is switching to a received snapshot.
    pub is_installing: bool,
    /// The reads, the leadership transfer and the snapshot transfers that a leader had pending at its last heartbeat.
    pub pending_reads: usize,
    pub is_transferring: bool,
    pub pending_snapshots: usize,
}

impl Usage {
    /// Returns the size to which the node must compact its log, given the setting `log_bytes_max`.
    pub fn log_bytes_max(&self, setting: usize) -> usize {
        if self.has_sent_snapshot { setting.saturating_mul(2) } else { setting }
    }

    fn update(&mut self, event: &Event<'_>) {
        match event {
            Event::Opened { applied, .. } => {
                *self = Self { applied: applied.index, flushed: applied.index, ..Self::default() };
            }
            Event::Stepped { input, effects, raft } => {
                self.steps += 1;
                for effect in *effects {
                    self.has_sent_snapshot |= matches!(effect, Effect::SendSnapshot { .. });
                    self.is_installing |= matches!(effect, Effect::InstallSnapshot { .. });
                }
                match raft.role() {
                    Role::Leader(leader) if matches!(input, Some(Input::Timeout(_))) => {
                        let snapshots = leader.progress.values().filter(|peer| peer.flow == Flow::Snapshot);
                        self.pending_snapshots = snapshots.count();
                        self.pending_reads = leader.reads.len();
                        self.is_transferring = leader.transfer.is_some();
                    }
                    Role::Leader(_) => {}
                    _ => (self.pending_reads, self.is_transferring, self.pending_snapshots) = (0, false, 0),
                }
            }
            Event::Applied { entry, .. } => self.applied = entry.index,
            Event::Flushed { applied } => {
                (self.flushed, self.has_flushed) = (self.flushed.max(applied.index), true);
            }
            Event::SnapshotInstalled { applied, .. } => {
                (self.applied, self.flushed, self.is_installing) = (applied.index, applied.index, false);
                self.has_flushed = false;
            }
            Event::ReadServed { .. } | Event::Stopped { .. } => {}
        }
    }
}

pub(super) type Usages = BTreeMap<NodeId, Usage>;

impl Monitor for Usages {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        self.entry(node).or_default().update(event);
        Ok(())
    }
}
