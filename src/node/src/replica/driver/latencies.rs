//! Measures how fast this replica could commit as the leader, and reports that to its peers. `slow_members.rs` compares the reports.
//!
//! A leader needs its own log write, and a round trip to a majority. Followers normally exchange messages only with their leader, so
//! they cannot tell whether a slow round trip is due to the leader's link or to their own. While it is slow, they therefore send each
//! other empty batches, which carry the probes of `round_trips.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use super::gauge::Gauge;
use super::peers::Peers;
use crate::replica::options::{Options, ms};
use eraft_base::types::NodeId;
use eraft_env::timers::Moment;
use eraft_proto::raft as pb;
use eraft_raft::quorum::is_quorum;
use eraft_raft::{Membership, Raft};

/// The pause between two empty batches to the same follower.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// A link is no longer known once it has given no sample for this long. Its probes are a second apart.
const LINK_KNOWN_FOR: Duration = Duration::from_secs(4);

/// An idle group writes nothing that would show that a disk has recovered, so the measurements are dropped after this time.
const DISK_KNOWN_FOR: Duration = Duration::from_secs(300);

/// A link that has carried more than this between two samples may be slow because of its own queue. Another leader would have the same
/// load, so such a sample counts as fast. Less traffic can fill a thin link too, which only a handover shows (`slow_members.rs`).
const BUSY_LINK_BYTES: u64 = 8 << 20;

/// The shortest round trip that counts as slow. A group that spans regions has a longer election timeout, so its leader stays where the
/// operator has put it.
pub(super) fn slow_link_min(options: &Options) -> Duration {
    ms(options.election_timeout_ms.0) / 2
}

/// The smallest of `latencies` within which `own` and the nodes that have one form a quorum.
pub(super) fn quorum_latency(
    membership: &Membership,
    own: NodeId,
    latencies: &BTreeMap<NodeId, Duration>,
) -> Option<Duration> {
    let is_enough = |limit: &Duration| {
        is_quorum(membership, |node| node == own || latencies.get(&node).is_some_and(|it| it <= limit))
    };
    std::iter::once(Duration::ZERO).chain(latencies.values().copied()).filter(is_enough).min()
}

#[derive(Default)]
struct Link {
    gauge: Gauge,
    /// The bytes that had been exchanged with the peer at the last sample.
    bytes: u64,
}

/// The latencies of this replica's disk and links.
#[derive(Default)]
pub(super) struct Latencies {
    disk: Gauge,
    links: BTreeMap<NodeId, Link>,
    next_report: Moment,
    next_probe: Moment,
}

impl Latencies {
    pub fn log_written(&mut self, took: Duration, now: Moment) {
        self.disk.record(took, now);
    }

    /// Returns true once per heartbeat interval. The caller must then call [`Self::report`].
    pub fn is_report_due(&mut self, context: &Context) -> bool {
        let now = context.now();
        let is_due = now >= self.next_report;
        if is_due {
            self.next_report = now.after(ms(context.options.heartbeat_ms));
        }
        is_due
    }

    /// Returns this replica's latencies, unless it has measured no link. `pending` is the age of the log write in flight.
    pub fn report(
        &mut self,
        pending: Duration,
        raft: &Raft,
        peers: &Peers,
        context: &Context,
    ) -> Option<pb::Latency> {
        let now = context.now();
        self.collect_round_trips(peers, now);
        self.probe_followers(raft, peers, context);
        if self.disk.is_older_than(DISK_KNOWN_FOR, now) {
            self.disk = Gauge::default();
        }
        let last_write = self.disk.latest().max(pending);
        let [link, link_peak] = [Gauge::sustained, Gauge::peak].map(|value| self.link(value, raft));
        Some(pb::Latency {
            disk_ms: millis(self.disk.sustained()),
            link_ms: millis(link?),
            peak_ms: millis(self.disk.peak().max(pending) + link_peak?),
            last_write_ms: millis(last_write),
        })
    }

    fn collect_round_trips(&mut self, peers: &Peers, now: Moment) {
        let condition = peers.own_condition();
        for (peer, round_trip) in condition.round_trips.take_samples() {
            let traffic = condition.traffic().get(&peer).copied().unwrap_or_default();
            let bytes = traffic.sent_bytes + traffic.received_bytes;
            let link = self.links.entry(peer).or_insert_with(|| Link { bytes, ..Link::default() });
            let is_busy = bytes.saturating_sub(link.bytes) > BUSY_LINK_BYTES;
            link.bytes = bytes;
            link.gauge.record(if is_busy { Duration::ZERO } else { round_trip }, now);
        }
        self.links.retain(|_, link| !link.gauge.is_older_than(LINK_KNOWN_FOR, now));
    }

    /// On a follower whose round trip to the leader is slow, measures the round trips to the other voters.
    fn probe_followers(&mut self, raft: &Raft, peers: &Peers, context: &Context) {
        let Some(leader) = raft.leader() else { return };
        let is_slow = |link: &Link| link.gauge.peak() >= slow_link_min(&context.options);
        if self.links.get(&leader).is_some_and(is_slow) && context.now() >= self.next_probe {
            self.next_probe = context.now().after(PROBE_PAUSE);
            let others = raft.membership().voters.iter().filter(|node| ![leader, context.id].contains(node));
            others.for_each(|node| peers.send_empty_batch(*node));
        }
    }

    /// The round trip to the fastest majority. If too few links are known, the slowest of them stands for the others.
    fn link(&self, value: fn(&Gauge) -> Duration, raft: &Raft) -> Option<Duration> {
        let known: BTreeMap<NodeId, Duration> =
            self.links.iter().map(|(peer, link)| (*peer, value(&link.gauge))).collect();
        quorum_latency(raft.membership(), raft.id(), &known).or_else(|| known.values().max().copied())
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_latency_is_that_of_the_fastest_majority() {
        let of = |voters: u64, known: &[(u64, u64)]| {
            let latencies = known.iter().map(|(node, latency)| (NodeId(*node), ms(*latency))).collect();
            quorum_latency(&Membership::of((1..=voters).map(NodeId)), NodeId(1), &latencies)
        };
        assert_eq!(of(5, &[(2, 900), (3, 5), (4, 70), (5, 800)]), Some(ms(70)));
        assert_eq!(of(5, &[(2, 900), (9, 1)]), None, "n9 is not a voter");
        assert_eq!(of(1, &[]), Some(Duration::ZERO));
    }
}
