//! Measures the round-trip time to each peer with the batches that are sent anyway.
//!
//! About once a second, a batch of Raft messages carries a probe. The peer's next batch echoes the probe and says how long the peer
//! has held it. As in NTP, subtracting that time leaves the two one-way delays, without the peer's event loop and fsync. Older
//! versions ignore probes. The samples go to the metrics, and to the driver's search for slow members.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::observe::{Measured, Observer};
use eraft_base::types::NodeId;
use eraft_env::timers::{Clock, Moment};
use eraft_proto::raft as pb;

/// The minimum time between two probes to the same peer.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of unanswered probes that are remembered for each peer.
const OUTSTANDING_MAX: usize = 16;

/// The longest hold time that gives a sample. Over a longer time, the drift between the two clocks would distort the result.
const HELD_MAX: Duration = Duration::from_secs(2);

/// The probes of one replica, shared by its incoming and outgoing streams.
#[derive(Default)]
pub(super) struct RoundTrips {
    /// The node and its observer; `None` if the observer measures no durations.
    observer: Option<(NodeId, Arc<dyn Observer>)>,
    peers: Mutex<BTreeMap<NodeId, Probes>>,
}

impl RoundTrips {
    pub fn new(node: NodeId, observer: &Arc<dyn Observer>) -> Self {
        Self { observer: observer.wants_times().then(|| (node, observer.clone())), ..Self::default() }
    }

    /// Whether the node's observer measures durations.
    pub fn is_measuring(&self) -> bool {
        self.observer.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Probes>> {
        self.peers.lock()
    }

    /// Returns the last sample of each peer that has a new one.
    pub fn take_samples(&self) -> Vec<(NodeId, Duration)> {
        self.lock().iter_mut().filter_map(|(peer, probes)| Some((*peer, probes.sample.take()?))).collect()
    }

    /// Returns the probe and the echo for a batch that is about to be sent to `peer`, if either is due.
    pub fn sending(&self, peer: NodeId, clock: &Clock) -> Option<pb::Timing> {
        self.lock().entry(peer).or_default().sending(clock.now())
    }

    /// Handles the probe and the echo of a batch that has just arrived from `peer`.
    pub fn received(&self, peer: NodeId, timing: pb::Timing, clock: &Clock) {
        let sample = self.lock().entry(peer).or_default().received(timing, clock.now());
        if let Some((time, (node, observer))) = sample.zip(self.observer.as_ref()) {
            observer.took(*node, Measured::PeerRoundTrip { peer }, time);
        }
    }

    /// When `peer` has last echoed a probe, which shows that the stream to it works.
    pub fn echoed_at(&self, peer: NodeId) -> Moment {
        self.lock().get(&peer).map(|probes| probes.echoed_at).unwrap_or_default()
    }

    /// Whether `peer` waits for an echo.
    pub fn holds_probe(&self, peer: NodeId) -> bool {
        self.lock().get(&peer).is_some_and(|probes| probes.held.is_some())
    }

    /// Discards the probes of a peer that has left.
    pub fn forget(&self, peer: NodeId) {
        self.lock().remove(&peer);
    }
}

/// The probes to and from one peer.
#[derive(Default)]
struct Probes {
    next_due: Moment,
    /// The times at which the unanswered probes were sent, oldest first.
    outstanding: VecDeque<Moment>,
    /// The peer's probe that has not been echoed yet, and its arrival time.
    held: Option<(u64, Moment)>,
    /// The last round-trip time, until the driver takes it.
    sample: Option<Duration>,
    echoed_at: Moment,
}

/// The ID of the probe that was sent at `sent`. It is never 0, and an earlier run of this node is unlikely to have used it.
fn probe_id(sent: Moment) -> u64 {
    (sent.0.as_nanos() as u64).max(1)
}

impl Probes {
    fn sending(&mut self, now: Moment) -> Option<pb::Timing> {
        let mut timing = pb::Timing::default();
        if now >= self.next_due {
            self.next_due = now.after(PROBE_INTERVAL);
            if self.outstanding.len() == OUTSTANDING_MAX {
                self.outstanding.pop_front();
            }
            self.outstanding.push_back(now);
            timing.probe = probe_id(now);
        }
        if let Some((probe, arrived)) = self.held.take() {
            timing.echo = probe;
            timing.held_us = u64::try_from(now.since(arrived).as_micros()).unwrap_or(u64::MAX);
        }
        (timing != pb::Timing::default()).then_some(timing)
    }

    /// Returns the round-trip time if `timing` echoes an outstanding probe.
    fn received(&mut self, timing: pb::Timing, now: Moment) -> Option<Duration> {
        if timing.probe != 0 {
            self.held = Some((timing.probe, now));
        }
        let position = self.outstanding.iter().position(|sent| probe_id(*sent) == timing.echo)?;
        let sent = self.outstanding.drain(..=position).next_back()?;
        self.echoed_at = now;
        let held = Duration::from_micros(timing.held_us);
        self.sample = (held <= HELD_MAX).then(|| now.since(sent).saturating_sub(held));
        self.sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(Duration::from_millis(ms))
    }

    #[test]
    fn round_trip_excludes_the_hold_time_and_the_clock_offset() {
        let (mut leader, mut follower) = (Probes::default(), Probes::default());
        let probe = leader.sending(at(10)).unwrap();
        assert_eq!(follower.received(probe, at(70_013)), None);
        let echo = follower.sending(at(70_513)).unwrap();
        assert_eq!(leader.received(echo, at(517)), Some(Duration::from_millis(7)));
        assert_eq!(leader.received(echo, at(518)), None, "a duplicate is not a sample");
        let echo = leader.sending(at(560)).unwrap();
        assert_eq!(follower.received(echo, at(70_563)), Some(Duration::from_millis(8)));
    }

    #[test]
    fn probes_are_rare_and_bounded_if_the_peer_never_echoes() {
        let mut probes = Probes::default();
        let sent = (0..100_000).step_by(50).filter_map(|ms| probes.sending(at(ms))).count();
        assert_eq!((sent, probes.outstanding.len()), (100, OUTSTANDING_MAX));
    }

    #[test]
    fn round_trip_may_exceed_the_probe_interval() {
        let mut probes = Probes::default();
        let [first, ..] = [1, 1001, 2001].map(|ms| probes.sending(at(ms)).unwrap());
        let echo = pb::Timing { probe: 0, echo: first.probe, held_us: 0 };
        assert_eq!(probes.received(echo, at(2501)), Some(Duration::from_millis(2500)));
    }

    #[test]
    fn echo_gives_no_sample_if_it_is_unknown_or_was_held_too_long() {
        let mut probes = Probes::default();
        let probe = probes.sending(at(1)).unwrap().probe;
        for (echo, held_us) in [(0, 0), (probe + 1, 0), (probe, u64::MAX)] {
            assert_eq!(probes.received(pb::Timing { probe: 0, echo, held_us }, at(5)), None);
        }
    }
}
