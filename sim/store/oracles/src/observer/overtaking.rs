//! Wakes parked tasks when the event that they wait for has happened, and counts which events have overtaken which steps.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::NodeId;
use eraft_env::buggify::Point;
use eraft_env::link::Party;
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_raft::{Effect, Input, Payload};
use eraft_sim_pure::oracles::overtaking_key;
use eraft_sim_pure::oracles::shards::DataKey;
use eraft_sim_pure::reference::{LEASES, PENDING};
use tokio::sync::oneshot;

use super::{NodeView, Watcher};

/// A kind of event that can overtake a parked task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overtaker {
    /// A client's key was written or deleted.
    Write,
    /// A transaction was prepared, decided, resolved or forgotten.
    Transaction,
    /// A lease was granted, renewed, ended or removed.
    Lease,
    /// A node has learned of another term or leader.
    Leadership,
    /// A change of the members was applied.
    Membership,
    /// A shard group has adopted a config, or has taken a step of a migration.
    Placement,
    /// The applied state has become durable.
    Flush,
    /// The start of the log was deleted.
    Compaction,
    /// A snapshot was offered or installed.
    Snapshot,
    /// A replica was opened, after a restart or for a rebuild.
    Restart,
}

impl Overtaker {
    /// Every kind.
    pub const ALL: [Self; 10] = [
        Self::Write,
        Self::Transaction,
        Self::Lease,
        Self::Leadership,
        Self::Membership,
        Self::Placement,
        Self::Flush,
        Self::Compaction,
        Self::Snapshot,
        Self::Restart,
    ];

    /// Its name in traces and summaries.
    pub fn id(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Transaction => "transaction",
            Self::Lease => "lease",
            Self::Leadership => "leadership",
            Self::Membership => "membership",
            Self::Placement => "placement",
            Self::Flush => "flush",
            Self::Compaction => "compaction",
            Self::Snapshot => "snapshot",
            Self::Restart => "restart",
        }
    }

    /// Returns the kinds of `event`, on a node that was like `before`.
    fn of(event: &Event<'_>, before: &NodeView) -> Vec<Self> {
        match event {
            Event::Opened { .. } => vec![Self::Restart],
            Event::Flushed { .. } => vec![Self::Flush],
            Event::SnapshotInstalled { .. } => vec![Self::Snapshot],
            Event::Applied { entry, .. } if matches!(entry.payload, Payload::Membership(_)) => {
                vec![Self::Membership]
            }
            Event::Applied { batch, .. } => Self::of_writes(batch),
            Event::Stepped { input, effects, raft } => {
                let is_compaction =
                    |effect: &Effect| matches!(effect, Effect::Persist(persist) if persist.base.is_some());
                let kinds = [
                    (Self::Leadership, (raft.hard().term, raft.leader()) != (before.term, before.leader)),
                    (Self::Compaction, effects.iter().any(is_compaction)),
                    (Self::Snapshot, matches!(input, Some(Input::SnapshotOffered { .. }))),
                ];
                kinds.into_iter().filter_map(|(kind, has_happened)| has_happened.then_some(kind)).collect()
            }
            Event::ReadServed { .. } | Event::Stopped { .. } => Vec::new(),
        }
    }

    fn of_writes(batch: &Batch) -> Vec<Self> {
        /// The adopted config, and the tenures of a shard.
        const PLACEMENT: [&[u8]; 2] = [b"n", b"h/"];
        let kind_of = |(key, _): &(Vec<u8>, _)| match DataKey::of(key).map_or(&key[..], |data| data.key) {
            key if key.starts_with(USER_PREFIX) => Some(Self::Write),
            key if key.starts_with(PENDING) => Some(Self::Transaction),
            key if key.starts_with(LEASES) => Some(Self::Lease),
            _ => PLACEMENT.iter().any(|prefix| key.starts_with(prefix)).then_some(Self::Placement),
        };
        batch.writes.iter().filter_map(kind_of).collect()
    }
}

struct Parked {
    party: Party,
    point: Point,
    awaited: Overtaker,
    overtaken_by: BTreeSet<Overtaker>,
    /// Closed if the task has stopped waiting, or has ended.
    wake: oneshot::Sender<()>,
}

/// The parked tasks of a run.
#[derive(Default)]
pub(super) struct Overtaking {
    parked: Vec<Parked>,
    /// The number of parked tasks that each kind of event has overtaken.
    pairs: BTreeMap<(Point, Overtaker), u64>,
}

impl Overtaking {
    pub fn observe(&mut self, node: NodeId, event: &Event<'_>, before: &NodeView) {
        self.parked.retain(|parked| !parked.wake.is_closed());
        if self.parked.is_empty() {
            return;
        }
        // A client has no events of its own, so those of all nodes count.
        let concerns =
            |parked: &Parked| parked.party == Party::Node(node) || matches!(parked.party, Party::Client(_));
        for kind in Overtaker::of(event, before) {
            for parked in self.parked.iter_mut().filter(|parked| concerns(parked)) {
                if parked.overtaken_by.insert(kind) {
                    *self.pairs.entry((parked.point, kind)).or_default() += 1;
                }
            }
        }
        for parked in self.parked.extract_if(.., |parked| parked.overtaken_by.contains(&parked.awaited)) {
            let _ = parked.wake.send(());
        }
    }

    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        self.pairs.iter().map(|((point, kind), count)| (overtaking_key(point.id(), kind.id()), *count))
    }
}

impl Watcher {
    /// Resolves once an `awaited` event has overtaken the task that `party` has parked at `point`, or [`Self::wake_parked`] is called.
    pub fn park(&self, party: Party, point: Point, awaited: Overtaker) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.lock().overtaking.parked.push(Parked {
            party,
            point,
            awaited,
            overtaken_by: BTreeSet::new(),
            wake,
        });
        woken
    }

    pub fn wake_parked(&self) {
        let parked = std::mem::take(&mut self.lock().overtaking.parked);
        drop(parked);
    }
}
