//! Records what a node reports to its observer.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use eraft_base::types::NodeId;
use eraft_env::timers::Clock;
use eraft_env::trace::SlowRequest;
use eraft_node::observe::{Event, Measured, Observer};
use eraft_raft::{HardState, Input, Membership, Position, Timer};

/// The state of a node's Raft core.
#[derive(Clone, Default)]
pub struct Core {
    pub term: u64,
    pub leader: Option<u64>,
    pub members: Membership,
    /// The end of the log.
    pub last: Position,
    pub log_bytes: usize,
}

/// The events of one process. Times are those of the node's clock.
#[derive(Default)]
pub struct Events {
    /// The term and vote at the start, and after each rebuild of the state.
    pub opened: Vec<HardState>,
    pub core: Core,
    /// The number of Raft messages that have reached the core.
    pub messages: u64,
    /// The size of the keys and values that the last applied entry wrote.
    pub applied_bytes: usize,
    pub heartbeats: Vec<Duration>,
    pub election_timeouts: Vec<Duration>,
    pub transfers: Vec<(Duration, NodeId)>,
    /// How often the node found that a follower had lost entries.
    pub regressions: usize,
    /// Whether the replica stopped with an error, once it has stopped.
    pub has_failed: Option<bool>,
    pub durations: Vec<(Measured, Duration)>,
    pub slow: Vec<SlowRequest>,
    pub gateway_requests: Vec<(&'static str, &'static str)>,
    pub watches: i64,
}

/// The observer of one process.
pub struct Recorder {
    clock: Clock,
    slow_after: Option<Duration>,
    events: Mutex<Events>,
}

impl Recorder {
    /// With a threshold for slow requests, the recorder also asks for durations. That enables round-trip probes and catch-up tracking.
    pub fn new(clock: Clock, slow_after: Option<Duration>) -> Self {
        Self { clock, slow_after, events: Mutex::default() }
    }

    pub fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock()
    }
}

impl Observer for Recorder {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        let (mut events, now) = (self.events(), self.clock.now().0);
        if let Event::Opened { raft, .. } | Event::Stepped { raft, .. } = event {
            let core = &mut events.core;
            core.term = raft.hard().term.0;
            core.leader = raft.leader().map(|leader| leader.0);
            core.last = raft.log().last();
            core.log_bytes = raft.log().bytes();
            if core.members != *raft.membership() {
                core.members = raft.membership().clone();
            }
        }
        match event {
            Event::Opened { raft, .. } => events.opened.push(raft.hard()),
            Event::Stepped { input: Some(input), .. } => match input {
                Input::Timeout(Timer::Heartbeat) => events.heartbeats.push(now),
                Input::Timeout(Timer::Election) => events.election_timeouts.push(now),
                Input::Transfer { to, .. } => events.transfers.push((now, *to)),
                Input::Message { .. } => events.messages += 1,
                Input::Forgot { .. } => events.regressions += 1,
                _ => {}
            },
            Event::Applied { batch, .. } => events.applied_bytes = batch.bytes(),
            Event::Stopped { unhealthy } => events.has_failed = Some(unhealthy.is_some()),
            _ => {}
        }
    }

    fn wants_inputs(&self) -> bool {
        true
    }

    fn wants_times(&self) -> bool {
        self.slow_after.is_some()
    }

    fn took(&self, _: NodeId, what: Measured, time: Duration) {
        self.events().durations.push((what, time));
    }

    fn slow_after(&self) -> Option<Duration> {
        self.slow_after
    }

    fn slow(&self, _: NodeId, request: &SlowRequest) {
        self.events().slow.push(*request);
    }

    fn gateway_request(&self, _: NodeId, operation: &'static str, code: &'static str, _: Option<Duration>) {
        self.events().gateway_requests.push((operation, code));
    }

    fn gateway_watches(&self, _: NodeId, change: i64) {
        self.events().watches += change;
    }
}
