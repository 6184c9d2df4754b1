//! Observes the replica for the worker, which sleeps as long as no shard keeps versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::Notify;

use super::signals::Signals;
use super::waits::Waits;
use crate::observe::{Event, Observer};
use crate::replica::TxnMonitor;
use eraft_base::types::{NodeId, ShardId};
use eraft_env::timers::Moment;
use eraft_machine::shardkv::{data_of_key, shard_of_tenures_key};
use eraft_machine::txn::{PENDING_KEY, STATE_KEY};
use eraft_proto::txn as pb;

/// For how long the status reports the lag of a poll.
const LAG_KEPT: Duration = Duration::from_secs(60);

/// What a node knows about the shards that keep versions.
#[derive(Default)]
pub(crate) struct Monitor {
    /// Whether the group has, or has had, such a shard.
    is_in_use: AtomicBool,
    marked: Notify,
    known: Mutex<Known>,
    pub(super) waits: Arc<Waits>,
    pub(super) signals: Arc<Signals>,
}

#[derive(Default)]
pub(super) struct Known {
    /// The shards that the worker has to look at.
    marked: BTreeSet<Option<ShardId>>,
    /// The status of each shard that this node serves as the leader.
    pub shards: BTreeMap<Option<ShardId>, pb::Status>,
    /// The log version in the state of each of those shards.
    pub log_versions: BTreeMap<Option<ShardId>, u32>,
    /// For each shard and slot, when the leader last issued a cursor of that history, and the highest number that any cursor has.
    pub cursors: BTreeMap<Option<ShardId>, BTreeMap<u32, (Moment, u64)>>,
    /// The greatest recent lag of a poll, and its time.
    lag: (u64, Moment),
    gaps: u64,
}

impl Monitor {
    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    /// The log version in the state of `shard`, or 0 if this node does not know it.
    pub(crate) fn log_version_of(&self, shard: ShardId) -> u32 {
        self.lock().log_versions.get(&Some(shard)).copied().unwrap_or_default()
    }

    /// Makes the worker look at a shard that keeps versions, or that may do so.
    pub(super) fn mark(&self, shard: Option<ShardId>) {
        self.is_in_use.store(true, Ordering::Release);
        if self.lock().marked.insert(shard) {
            self.marked.notify_one();
        }
    }

    /// Waits until a shard is marked. Cancel safe.
    pub(super) async fn wait(&self) {
        while self.lock().marked.is_empty() {
            self.marked.notified().await;
        }
    }

    pub(super) fn take_marked(&self) -> BTreeSet<Option<ShardId>> {
        std::mem::take(&mut self.lock().marked)
    }

    /// Records that a watch uses `history`.
    pub(super) fn watched(&self, shard: Option<ShardId>, history: &pb::History, now: Moment) {
        let end = history.next_event.unwrap_or_default().number;
        self.lock().cursors.entry(shard).or_default().insert(history.slot, (now, end));
    }

    /// Records a poll that was `lag` events behind, or whose events were gone.
    pub(super) fn polled(&self, lag: Option<u64>, now: Moment) {
        let known = &mut *self.lock();
        match lag {
            Some(lag) if lag >= known.lag.0 || now.since(known.lag.1) > LAG_KEPT => known.lag = (lag, now),
            Some(_) => {}
            None => known.gaps += 1,
        }
    }
}

impl TxnMonitor for Monitor {
    fn status(&self, now: Moment) -> Option<pb::Status> {
        let Known { shards, lag: (lag, lagged), gaps, .. } = &*self.lock();
        let watch_lag = if now.since(*lagged) > LAG_KEPT { 0 } else { *lag };
        let add = |total: pb::Status, shard: &pb::Status| pb::Status {
            prepared: total.prepared + shard.prepared,
            oldest_prepared_ms: total.oldest_prepared_ms.max(shard.oldest_prepared_ms),
            leases: total.leases + shard.leases,
            expiring_keys: total.expiring_keys + shard.expiring_keys,
            events: total.events + shard.events,
            ..total
        };
        let of_node = pb::Status { watch_lag, watch_gaps: *gaps, ..pb::Status::default() };
        self.is_in_use().then(|| shards.values().fold(of_node, add))
    }
}

impl Observer for Monitor {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        let Event::Applied { batch, .. } = event else { return };
        for (key, value) in &batch.writes {
            let (shard, record) =
                data_of_key(key).map_or((None, &key[..]), |(shard, _, record)| (Some(shard), record));
            self.signals.written(shard, record);
            if record == STATE_KEY {
                self.mark(shard);
            } else if record == PENDING_KEY && self.waits.is_leading() {
                // The worker corrects this if the record belongs to a copy that the group does not serve.
                self.waits.set_pending(
                    shard,
                    pb::Pending::decode(value.as_deref().unwrap_or_default()).unwrap_or_default(),
                );
                self.mark(shard);
            } else if self.is_in_use()
                && let Some(shard) = shard_of_tenures_key(key)
            {
                // The group may have started or stopped serving the shard.
                self.mark(Some(shard));
            }
        }
    }
}
