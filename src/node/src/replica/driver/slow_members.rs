//! On a leader, finds the members that are much slower than a majority, and chooses a successor if the leader is one of them.
//!
//! A member's *sustained* latency is compared with the others' *peaks* (`gauge.rs`). A peak rises first and falls last, so no member is
//! slow while all disks slow down or recover together. A member that reports nothing, as earlier releases do, counts as neither slow
//! nor fast.
//!
//! The leader's own load can be the cause of its latency, and would then follow the leadership from member to member. A member that has
//! tried to hand over therefore neither tries again nor counts as fast until a pause has passed, which grows with each attempt.
//! If its link is fast as soon as it no longer leads, the load was the cause, and the pause becomes the longest one immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::latencies::slow_link_min;
use crate::replica::options::{Options, ms};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::NodeId;
use eraft_env::timers::Moment;
use eraft_proto::raft as pb;
use eraft_raft::Membership;
use eraft_raft::quorum::is_quorum;

/// A slow member takes at least this many times as long as each member of a majority.
const SLOW_FACTOR: u32 = 4;

/// The shortest log write that counts as slow. Healthy spinning disks stay below it.
const SLOW_DISK_MIN: Duration = Duration::from_millis(50);

/// The pause after a handover grows from the first value to the second. It starts again after twice the second without a handover.
const PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
const PAUSE_GROWTH: u32 = 4;

/// The latencies that the reachable voters have reported, including the leader's own.
pub(super) struct Reports<'a> {
    pub latencies: BTreeMap<NodeId, pb::Latency>,
    pub membership: &'a Membership,
    pub options: &'a Options,
    pub mutants: Mutants,
}

impl Reports<'_> {
    /// The part of the sustained latency of `node` that counts as slow.
    fn delay(&self, node: NodeId) -> Duration {
        let Some(latency) = self.latencies.get(&node) else { return Duration::ZERO };
        let parts = [(latency.disk_ms, SLOW_DISK_MIN), (latency.link_ms, slow_link_min(self.options))];
        parts
            .into_iter()
            .map(|(part, min)| (ms(part.into()), min))
            .filter(|(part, min)| part >= min)
            .map(|(part, _)| part)
            .sum()
    }

    /// The members that are much faster than `node`.
    fn faster_than(&self, node: NodeId) -> BTreeSet<NodeId> {
        let delay = self.delay(node);
        let is_faster = |latency: &pb::Latency| {
            mutate!(self.mutants, ms(latency.peak_ms.into()) * SLOW_FACTOR <= delay,
                FailoverSlowMajorityIgnored => true)
        };
        let others = self.latencies.iter().filter(|(other, _)| **other != node && !delay.is_zero());
        others.filter(|(_, latency)| is_faster(latency)).map(|(other, _)| *other).collect()
    }

    /// The members that are much slower than a majority.
    pub fn slow(&self) -> BTreeSet<NodeId> {
        let is_slow = |node: &NodeId| {
            let faster = self.faster_than(*node);
            is_quorum(self.membership, |other| faster.contains(&other))
        };
        self.latencies.keys().copied().filter(is_slow).collect()
    }

    /// The fastest of the members that are much faster than the slow `leader` and that `can_lead`.
    pub fn successor(&self, leader: NodeId, can_lead: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let candidates = self.faster_than(leader).into_iter().filter(|node| can_lead(*node));
        candidates.min_by_key(|node| self.latencies[node].peak_ms)
    }
}

/// The pause after this replica's last attempt to hand over because it was slow.
#[derive(Default)]
pub(super) struct Pause {
    last: Option<(Moment, Duration)>,
    /// Whether the reason for that attempt was a slow link.
    blames_link: bool,
}

impl Pause {
    pub fn is_active(&self, now: Moment) -> bool {
        self.last.is_some_and(|(started, length)| now.since(started) < length)
    }

    /// Records that this replica's link is fast at `now`.
    pub fn link_is_fast(&mut self, now: Moment) {
        if self.blames_link && self.is_active(now) {
            self.last = self.last.map(|(started, _)| (started, PAUSE.1));
        }
    }

    pub fn start(&mut self, now: Moment, blames_link: bool) {
        self.blames_link = blames_link;
        let recent = self.last.filter(|(started, _)| now.since(*started) < 2 * PAUSE.1);
        let length = recent.map_or(PAUSE.0, |(_, length)| PAUSE.1.min(length * PAUSE_GROWTH));
        self.last = Some((now, length));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each report is a sustained disk latency, a sustained round trip and a peak. Returns the slow members and the successor of n1.
    fn verdict(voters: u64, reports: &[[u32; 3]]) -> (Vec<u64>, Option<u64>) {
        let latency = |[disk_ms, link_ms, peak_ms]: [u32; 3]| pb::Latency {
            disk_ms,
            link_ms,
            peak_ms,
            ..pb::Latency::default()
        };
        let reports = Reports {
            latencies: (1..).map(NodeId).zip(reports.iter().copied().map(latency)).collect(),
            membership: &Membership::of((1..=voters).map(NodeId)),
            options: &Options::default(),
            mutants: Mutants::default(),
        };
        let successor = reports.successor(NodeId(1), |_| true);
        (reports.slow().iter().map(|node| node.0).collect(), successor.map(|node| node.0))
    }

    #[test]
    fn slow_member_is_found_by_its_disk_or_its_link_and_replaced_by_the_fastest() {
        assert_eq!(verdict(3, &[[100, 1, 100], [1, 1, 25], [1, 1, 3]]), (vec![1], Some(3)));
        assert_eq!(verdict(3, &[[1, 150, 160], [1, 1, 3], [1, 1, 3]]), (vec![1], Some(2)));
        assert_eq!(verdict(3, &[[1, 1, 3], [1, 1, 3], [2_000, 1, 2_000]]), (vec![3], None));
    }

    #[test]
    fn slow_member_needs_a_majority_that_is_much_faster() {
        let slow = [2_000, 1, 2_000];
        let has_just_become_slow = [1, 1, 501];
        for others in [[slow, slow], [slow, [1, 1, 3]], [has_just_become_slow, [1, 1, 3]]] {
            assert_eq!(verdict(3, &[&[slow], &others[..]].concat()).0, [0; 0]);
        }
        assert_eq!(verdict(3, &[slow, [1, 1, 3]]).0, [0; 0], "n3 is down or runs an earlier release");
        assert_eq!(verdict(2, &[slow, [1, 1, 3]]).0, [0; 0], "every commit needs both members");
    }

    #[test]
    fn slow_member_is_not_found_for_a_spinning_disk_or_a_remote_region() {
        assert_eq!(verdict(3, &[[49, 149, 200], [0, 0, 0], [0, 0, 0]]), (vec![], None));
    }

    #[test]
    fn pause_is_longest_only_if_a_slow_link_recovers_right_after_the_handover() {
        let at = |second| Moment(Duration::from_secs(second));
        for (blames_link, recovered_at, is_long) in [(true, 5, true), (true, 10, false), (false, 5, false)] {
            let mut pause = Pause::default();
            pause.start(at(0), blames_link);
            pause.link_is_fast(at(recovered_at));
            assert_eq!([599, 600].map(|second| pause.is_active(at(second))), [is_long, false]);
        }
    }

    #[test]
    fn pause_grows_while_handovers_repeat_and_then_starts_again() {
        let mut pause = Pause::default();
        let mut handovers = Vec::new();
        for second in (0..2_000).chain(4_000..4_020) {
            let now = Moment(Duration::from_secs(second));
            if !pause.is_active(now) {
                pause.start(now, false);
                handovers.push(second);
            }
        }
        assert_eq!(handovers, [0, 10, 50, 210, 810, 1_410, 4_000, 4_010]);
    }
}
