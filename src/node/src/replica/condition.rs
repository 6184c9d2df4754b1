//! The status that a replica piggybacks on each batch of Raft messages to its peers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::round_trips::RoundTrips;
use super::space::{Shortage, SpareSpace, margin};
use eraft_base::types::NodeId;
use eraft_env::timers::Moment;
use eraft_machine::shardkv::{HandoverGate, Wait};
use eraft_proto::raft as pb;

/// The reason why a group rejects all writes except those that free space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Full {
    /// A human-readable reason, for clients and operators.
    pub why: String,
    /// True if disks are low on space. Otherwise the state has reached its quota, which applies only to client writes.
    pub is_disk: bool,
}

/// The Raft messages that a replica has exchanged with one peer, without snapshots.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct PeerTraffic {
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// The streams that could not be opened or have broken.
    pub failures: u64,
}

/// What the node knows about the group's use of versions, transactions, leases and events.
pub(crate) trait TxnMonitor: Send + Sync {
    /// Returns `None` unless they are in use.
    fn status(&self, now: Moment) -> Option<eraft_proto::txn::Status>;
}

/// The reasons why a node is low on disk space.
#[derive(Default)]
pub(super) struct LowSpace {
    /// The driver's own finding.
    pub measured: Option<String>,
    /// The finding of the node's process.
    pub reported: Option<String>,
}

/// The condition of one replica, shared by its driver, streams and handles.
#[derive(Default)]
pub(super) struct Condition {
    told: Mutex<pb::Condition>,
    /// Why this replica's group takes only what frees room, as of the last time that it led.
    full: Mutex<Option<Full>>,
    /// Describes stalled leader work on this replica's node; empty if nothing is stalled.
    concern: Mutex<String>,
    /// Whether the replica may still be replaying old shard configs after a loss of data.
    pub is_replaying: AtomicBool,
    /// Whether the replica belongs to a shard group that follows controllers. Otherwise `gate` is unused.
    pub follows_ctrlers: AtomicBool,
    gate: Mutex<HandoverGate>,
    /// Whether the controllers have recorded this group's identity, if this node has asked them.
    pub is_registered: Mutex<Option<bool>>,
    /// Whether a leader tells its followers of each commit immediately.
    pub announces_commits: AtomicBool,
    traffic: Mutex<BTreeMap<NodeId, PeerTraffic>>,
    /// The free space that the node keeps on its disk, if its process monitors that.
    disk_reserve: Mutex<Option<u64>>,
    /// The part of the reserve that a compaction of the stores may need.
    pub compaction_bytes: AtomicU64,
    /// Whether the disk has used half of its reserve of inodes.
    pub lacks_inodes: AtomicBool,
    low_space: Mutex<LowSpace>,
    /// The group's disk space for migrating shards, as of the last time that this replica led.
    spare_space: Mutex<Option<SpareSpace>>,
    /// The last snapshot that did not fit, until another one is admitted.
    shortage: Mutex<Option<Shortage>>,
    pub txn_monitor: OnceLock<Arc<dyn TxnMonitor>>,
    /// The probes for the round-trip times, which are piggybacked on the same batches.
    pub round_trips: RoundTrips,
}

impl Condition {
    pub fn traffic(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerTraffic>> {
        self.traffic.lock()
    }

    pub fn new(round_trips: RoundTrips) -> Self {
        Self { round_trips, ..Self::default() }
    }

    /// The condition to report to peers, or `None` if there is nothing to report.
    pub fn told(&self) -> Option<pb::Condition> {
        let told = self.told.lock();
        (*told != pb::Condition::default()).then(|| told.clone())
    }

    /// Updates the condition that is reported to peers.
    pub fn tell(&self, change: impl FnOnce(&mut pb::Condition)) {
        change(&mut self.told.lock());
    }

    pub fn full(&self) -> Option<Full> {
        self.full.lock().clone()
    }

    pub fn set_full(&self, full: Option<Full>) {
        *self.full.lock() = full;
    }

    pub fn disk_reserve(&self) -> MutexGuard<'_, Option<u64>> {
        self.disk_reserve.lock()
    }

    /// The free space that neither a snapshot nor the log may take. It exceeds the usual [`margin`] if a large write buffer needs that.
    pub fn disk_margin(&self) -> u64 {
        margin(self.disk_reserve().unwrap_or(0)).max(self.compaction_bytes.load(Ordering::Relaxed) / 2)
    }

    /// Changes the reasons why the node is low on disk space, and reports one of them to the peers.
    pub fn set_low_space(&self, change: impl FnOnce(&mut LowSpace)) {
        let mut low = self.low_space.lock();
        change(&mut low);
        self.tell(|own| {
            own.no_room = low.measured.as_ref().or(low.reported.as_ref()).cloned().unwrap_or_default()
        });
    }

    pub fn follows_ctrlers(&self) -> bool {
        self.follows_ctrlers.load(Ordering::Acquire)
    }

    pub fn gate(&self) -> impl std::ops::Deref<Target = HandoverGate> {
        self.gate.lock()
    }

    /// Changes the gate, and reports to the peers whether this replica confirms them.
    pub fn update_gate<T>(&self, change: impl FnOnce(&mut HandoverGate) -> T) -> T {
        let mut gate = self.gate.lock();
        let result = change(&mut gate);
        self.tell(|own| own.confirmed_config = gate.announcement().map(|config| config.0));
        result
    }

    /// Returns why this replica, which `leads` or not, serves none of its shards.
    pub fn shard_wait(&self, leads: bool) -> Option<Wait> {
        self.follows_ctrlers().then(|| self.gate().wait(leads))?
    }

    pub fn spare_space(&self) -> MutexGuard<'_, Option<SpareSpace>> {
        self.spare_space.lock()
    }

    pub fn shortage(&self) -> MutexGuard<'_, Option<Shortage>> {
        self.shortage.lock()
    }

    pub fn concern(&self) -> String {
        self.concern.lock().clone()
    }

    pub fn set_concern(&self, concern: String) {
        *self.concern.lock() = concern;
    }
}
