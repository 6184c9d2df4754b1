//! Tracks the snapshots that a leader streams to its followers (InstallSnapshot).
//!
//! The last snapshot is retained for a while after a failed stream, so that the follower can resume the transfer.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::context::Context;
use super::inbox::Inbox;
use super::peers::Peers;
use super::timers::{Alarm, Timers};
use crate::replica::context::Travelled;
use crate::replica::event::{Event, SendError};
use crate::replica::options::{Options, ms};
use crate::replica::snapshots::{self, Load, Sending};
use crate::replica::stores::state::{Snapshot, State};
use eraft_base::types::{Index, NodeId, Term};
use eraft_env::buggify::Point;
use eraft_raft::Log;
use eraft_storage::{BoxFuture, StorageError};

/// While a snapshot is being sent or retained, the log may grow to this multiple of its size limit.
const SNAPSHOT_LOG_FACTOR: usize = 2;

/// The size up to which the log keeps the entries that follow a snapshot.
pub(super) fn log_bytes_max_with_snapshot(options: &Options) -> usize {
    SNAPSHOT_LOG_FACTOR * options.log_bytes_max
}

/// A snapshot stream to one follower.
struct Stream {
    /// The last index that the snapshot covers.
    index: Index,
    /// Notified when the follower reopens its message stream to this node.
    reopened: Arc<Notify>,
    task: JoinHandle<()>,
}

/// The outgoing snapshots of a replica: at most one stream per follower.
pub(super) struct SnapshotSender {
    streams: BTreeMap<NodeId, Stream>,
    /// The most recently sent snapshot, which the next stream reuses.
    retained: Option<Arc<Snapshot>>,
    traffic: Arc<Travelled>,
    /// The client load, by which the streams throttle themselves.
    load: Arc<Load>,
}

impl SnapshotSender {
    pub fn new(traffic: Arc<Travelled>) -> Self {
        Self { streams: BTreeMap::new(), retained: None, traffic, load: Arc::default() }
    }

    /// The counters of snapshot bytes that this node has sent and received.
    pub fn traffic(&self) -> &Travelled {
        &self.traffic
    }

    pub fn is_sending(&self) -> bool {
        !self.streams.is_empty()
    }

    pub fn is_sending_to(&self, node: NodeId) -> bool {
        self.streams.contains_key(&node)
    }

    /// Returns the snapshot for a new stream. A follower may already have a part of the retained snapshot, so that one
    /// is reused as long as the log continues from it.
    pub fn select(
        &mut self,
        state: &State,
        log: &Log,
        timers: &mut Timers,
    ) -> Result<Arc<Snapshot>, StorageError> {
        let snapshot = match self.retained.take() {
            Some(retained) if retained.summary.base.position.index.next() >= log.first_index() => retained,
            _ => Arc::new(state.snapshot()?),
        };
        self.retained = Some(snapshot.clone());
        timers.disarm(Alarm::ReleaseSnapshot);
        Ok(snapshot)
    }

    /// Streams `snapshot` to the follower `to` in a background task, which ends with [`Event::SnapshotSent`].
    pub fn start(
        &mut self,
        to: NodeId,
        term: Term,
        snapshot: Arc<Snapshot>,
        peers: &Peers,
        inbox: &Inbox,
        context: &Context,
    ) {
        let index = snapshot.summary.base.position.index;
        let reopened = Arc::<Notify>::default();
        let sending = Sending {
            to,
            term,
            snapshot,
            travelled: self.traffic.clone(),
            load: self.load.clone(),
            membership_state: peers.membership_state().clone(),
            reopened: reopened.clone(),
            mutants: context.mutants,
        };
        let stream: BoxFuture<Result<bool, SendError>> = Box::pin(snapshots::send(
            sending,
            peers.identity().clone(),
            context.options.clone(),
            context.surroundings.clone(),
        ));
        let stream = context.surroundings.buggify.park_after(stream, Point::ParkSnapshotSent);
        let task = inbox.spawn(async move {
            let result = stream.await;
            if let Err(error) = &result {
                tracing::debug!(
                    target: "eraft::replica::driver::snapshot_sender",
                    %to, %error,
                    "snapshot not delivered"
                );
            }
            Event::SnapshotSent { to, index, result }
        });
        self.streams.insert(to, Stream { index, reopened, task });
    }

    /// Tells the stream to `node`, if any, to stop waiting for a confirmation, because the node may have restarted.
    pub fn stop_waiting_for(&self, node: NodeId) {
        if let Some(stream) = self.streams.get(&node) {
            stream.reopened.notify_waiters();
        }
    }

    /// Tells the streams how many requests have arrived so far, and by how many bytes the log may still grow.
    pub fn report_load(&self, requests: u64, log: &Log, options: &Options) {
        if !self.streams.is_empty() {
            let headroom = log_bytes_max_with_snapshot(options).saturating_sub(log.bytes());
            self.load.tell(requests, headroom as u64);
        }
    }

    /// Records the end of the stream to `to`. Returns false if the stream was aborted, so that `result` is obsolete.
    pub fn stream_ended(
        &mut self,
        to: NodeId,
        result: &Result<bool, SendError>,
        timers: &mut Timers,
        context: &Context,
    ) -> bool {
        if self.streams.remove(&to).is_none() {
            return false;
        }
        match result {
            // The follower has installed the snapshot, or has rejected it and needs a later one.
            Ok(_) => self.release_if_unused(),
            Err(SendError::Stream(_)) if self.streams.is_empty() => {
                timers.arm(Alarm::ReleaseSnapshot, ms(context.options.snapshot_hold_ms), context);
            }
            Err(SendError::Stream(_)) => {}
            // After one failed read, a view fails all later ones.
            Err(SendError::Unreadable(error)) => {
                tracing::warn!(target: "eraft::node", node = %context.id, %to, "cannot read a snapshot: {error}");
                self.release();
            }
        }
        true
    }

    /// The last index of the oldest snapshot that is being sent or retained. Its receiver needs the log after it.
    pub fn oldest_index(&self) -> Option<Index> {
        let retained = self.retained.iter().map(|retained| retained.summary.base.position.index);
        self.streams.values().map(|stream| stream.index).chain(retained).min()
    }

    pub fn release_if_unused(&mut self) {
        if self.streams.is_empty() {
            self.release();
        }
    }

    /// Stops retaining the snapshot. Streams in progress keep their own reference to it.
    pub fn release(&mut self) {
        self.retained = None;
    }

    /// Aborts all streams, because the state that they send is being discarded.
    pub fn abort(&mut self) {
        for stream in std::mem::take(&mut self.streams).into_values() {
            stream.task.abort();
        }
    }
}
