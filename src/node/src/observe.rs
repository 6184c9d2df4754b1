//! The hook through which metrics, logs, the simulator's trace and its invariants observe a node.
//!
//! Events are reported in the order in which they happened on the node. An observer must not block or affect the node's
//! behavior.

use std::sync::Arc;
use std::time::Duration;

use eraft_base::types::{NodeId, ShardId};
use eraft_env::trace::SlowRequest;
#[doc(inline)]
pub use eraft_events::Event;
use eraft_proto::admin::Status;
use eraft_raft::Position;

/// An action whose duration is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Measured {
    /// A client's request, from its arrival to its answer.
    Request {
        /// The operation: `get`, `put`, ….
        operation: &'static str,
        /// The outcome: `ok`, `unknown`, or the reason of a refusal.
        code: &'static str,
    },
    /// A write to the Raft log, including its fsync.
    LogSync,
    /// A flush of the applied state, including its fsync.
    Flush,
    /// A round trip over the network to another member of the group, without that member's processing time.
    PeerRoundTrip {
        /// The other member.
        peer: NodeId,
    },
}

/// Receives the events of nodes.
pub trait Observer: Send + Sync + 'static {
    /// Called for each `event` on `node`.
    fn observe(&self, node: NodeId, event: &Event<'_>);

    /// Whether the observer needs the input of each step. If so, the input is cloned before the core consumes it.
    fn wants_inputs(&self) -> bool {
        false
    }

    /// Whether the observer needs durations. If not, the node does not read the clock to measure them.
    fn wants_times(&self) -> bool {
        false
    }

    /// Called when `what` has taken `time` on `node`.
    fn took(&self, _node: NodeId, _what: Measured, _time: Duration) {}

    /// Called when `node` has served a request that counts as load on `shard`. `operation` is its name, as in [`Measured::Request`].
    fn served(&self, _node: NodeId, _shard: ShardId, _operation: &'static str) {}

    /// Called when `node` has evidence that its `leader` is down, and starts a fast failover.
    fn leader_suspected(&self, _node: NodeId, _leader: NodeId) {}

    /// Called before `node` deletes its state up to `applied`, to make space for a snapshot.
    fn state_discarded(&self, _node: NodeId, _applied: Position) {}

    /// Adds the observer's statistics to its node's status.
    fn describe(&self, _status: &mut Status) {}

    /// The latency at which this observer considers a request slow.
    fn slow_after(&self) -> Option<Duration> {
        None
    }

    /// Called when a request on `node` reaches the latency returned by [`Observer::slow_after`].
    fn slow(&self, _node: NodeId, _request: &SlowRequest) {}

    /// Called when an HTTP or typed gRPC request to `node` ends with the result `code`, if the observer
    /// [wants durations](Observer::wants_times). Watches, and requests that were not admitted, have no `latency`.
    fn gateway_request(
        &self,
        _node: NodeId,
        _operation: &'static str,
        _code: &'static str,
        _latency: Option<Duration>,
    ) {
    }

    /// Called when the number of watches that wait on `node` changes by `change`, under the same condition.
    fn gateway_watches(&self, _node: NodeId, _change: i64) {}
}

impl<O: Observer + ?Sized> Observer for Arc<O> {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        (**self).observe(node, event);
    }

    fn wants_inputs(&self) -> bool {
        (**self).wants_inputs()
    }

    fn wants_times(&self) -> bool {
        (**self).wants_times()
    }

    fn took(&self, node: NodeId, what: Measured, time: Duration) {
        (**self).took(node, what, time);
    }

    fn served(&self, node: NodeId, shard: ShardId, operation: &'static str) {
        (**self).served(node, shard, operation);
    }

    fn leader_suspected(&self, node: NodeId, leader: NodeId) {
        (**self).leader_suspected(node, leader);
    }

    fn state_discarded(&self, node: NodeId, applied: Position) {
        (**self).state_discarded(node, applied);
    }

    fn describe(&self, status: &mut Status) {
        (**self).describe(status);
    }

    fn slow_after(&self) -> Option<Duration> {
        (**self).slow_after()
    }

    fn slow(&self, node: NodeId, request: &SlowRequest) {
        (**self).slow(node, request);
    }

    fn gateway_request(
        &self,
        node: NodeId,
        operation: &'static str,
        code: &'static str,
        latency: Option<Duration>,
    ) {
        (**self).gateway_request(node, operation, code, latency);
    }

    fn gateway_watches(&self, node: NodeId, change: i64) {
        (**self).gateway_watches(node, change);
    }
}

/// Forwards events to two observers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Both<A, B>(pub A, pub B);

impl<A: Observer, B: Observer> Observer for Both<A, B> {
    fn observe(&self, node: NodeId, event: &Event<'_>) {
        self.0.observe(node, event);
        self.1.observe(node, event);
    }

    fn wants_inputs(&self) -> bool {
        self.0.wants_inputs() || self.1.wants_inputs()
    }

    fn wants_times(&self) -> bool {
        self.0.wants_times() || self.1.wants_times()
    }

    fn took(&self, node: NodeId, what: Measured, time: Duration) {
        self.0.took(node, what, time);
        self.1.took(node, what, time);
    }

    fn served(&self, node: NodeId, shard: ShardId, operation: &'static str) {
        self.0.served(node, shard, operation);
        self.1.served(node, shard, operation);
    }

    fn leader_suspected(&self, node: NodeId, leader: NodeId) {
        self.0.leader_suspected(node, leader);
        self.1.leader_suspected(node, leader);
    }

    fn state_discarded(&self, node: NodeId, applied: Position) {
        self.0.state_discarded(node, applied);
        self.1.state_discarded(node, applied);
    }

    fn describe(&self, status: &mut Status) {
        self.0.describe(status);
        self.1.describe(status);
    }

    fn slow_after(&self) -> Option<Duration> {
        self.0.slow_after().into_iter().chain(self.1.slow_after()).min()
    }

    fn slow(&self, node: NodeId, request: &SlowRequest) {
        let is_slow = |after: Option<Duration>| after.is_some_and(|after| request.total >= after);
        if is_slow(self.0.slow_after()) {
            self.0.slow(node, request);
        }
        if is_slow(self.1.slow_after()) {
            self.1.slow(node, request);
        }
    }

    fn gateway_request(
        &self,
        node: NodeId,
        operation: &'static str,
        code: &'static str,
        latency: Option<Duration>,
    ) {
        self.0.gateway_request(node, operation, code, latency);
        self.1.gateway_request(node, operation, code, latency);
    }

    fn gateway_watches(&self, node: NodeId, change: i64) {
        self.0.gateway_watches(node, change);
        self.1.gateway_watches(node, change);
    }
}

/// An observer that ignores all events.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn observe(&self, _: NodeId, _: &Event<'_>) {}
}
