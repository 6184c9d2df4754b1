//! Measures how long a group takes to replace a leader that has stopped working.
//!
//! A partitioned or paused leader keeps its role, so roles cannot tell when a failover begins. A leader works while a majority answers
//! it and it applies its entries. The failover ends when a leader of a later term has committed an entry of that term. If the
//! lost leader works again instead, the group was without a leader for just as long, so that counts as a failover too.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Body, Input, Raft};

use super::NodeView;

/// The latest leader that has committed an entry of its term.
struct Leader {
    node: NodeId,
    term: Term,
    /// The time of the last reply of each other voter.
    heard: BTreeMap<NodeId, Duration>,
    applied: Index,
    /// Since when it has had entries to apply, and has applied none.
    stalled_since: Option<Duration>,
    /// When it exited or stepped down.
    deposed_at: Option<Duration>,
    /// The start of the fault that it may not have survived.
    hit_at: Option<Duration>,
}

impl Leader {
    /// The last time, up to `now`, at which the leader is known to have worked.
    fn worked_until(&self, now: Duration) -> Duration {
        let mut heard: Vec<Duration> = self.heard.values().copied().chain([now]).collect();
        heard.sort_unstable();
        let by_majority = heard[(heard.len() - 1) / 2];
        [self.stalled_since, self.deposed_at].into_iter().flatten().fold(by_majority, Duration::min)
    }

    /// A leader shows that it works only once per heartbeat, so the fault that follows the last sign is the more exact start.
    fn lost_at(&self, now: Duration) -> Duration {
        self.worked_until(now).max(self.hit_at.unwrap_or_default())
    }
}

/// The failovers of one group.
pub(super) struct Failovers {
    /// The longest election timeout. A leader that shows no sign of work for this long is lost.
    patience: Duration,
    /// The time between a leader's heartbeats.
    heartbeat: Duration,
    leader: Option<Leader>,
    pub finished: Vec<Range<Duration>>,
}

impl Failovers {
    pub fn new(patience: Duration, heartbeat: Duration) -> Self {
        Self { patience, heartbeat, leader: None, finished: Vec::new() }
    }

    /// Notes a step of a member.
    pub fn stepped(&mut self, now: Duration, input: Option<&Input>, raft: &Raft) {
        let term = raft.hard().term;
        if !raft.is_leader() {
            return;
        }
        let is_later = self.leader.as_ref().is_none_or(|leader| term > leader.term);
        if is_later && raft.log().term_at(raft.commit()) == Some(term) {
            let successor = Leader {
                node: raft.id(),
                term,
                heard: BTreeMap::new(),
                applied: Index::default(),
                stalled_since: None,
                deposed_at: None,
                hit_at: None,
            };
            self.finished.extend(self.leader.replace(successor).map(|old| old.lost_at(now)..now));
        }
        let lost_since = self.unfinished_since(now);
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == term) else { return };
        let voters = &raft.membership().voters;
        leader.heard.retain(|node, _| voters.contains(node));
        for voter in voters.iter().filter(|voter| **voter != leader.node) {
            leader.heard.entry(*voter).or_insert(now);
        }
        if let Some(Input::Message { from, message }) = input
            && message.term == term
            && matches!(message.body, Body::AppendAccepted { .. } | Body::HeartbeatReply { .. })
        {
            leader.heard.entry(*from).and_modify(|heard| *heard = now);
        }
        self.finish_if_leader_works(lost_since, now);
    }

    fn finish_if_leader_works(&mut self, lost_since: Option<Duration>, now: Duration) {
        if let Some(since) = lost_since.filter(|_| self.unfinished_since(now).is_none()) {
            self.finished.push(since..now);
        }
    }

    /// Notes the nodes' states after a change.
    pub fn see(&mut self, now: Duration, views: &BTreeMap<NodeId, NodeView>) {
        let lost_since = self.unfinished_since(now);
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.deposed_at.is_none()) else { return };
        let view = views.get(&leader.node).copied().unwrap_or_default();
        if !view.is_leader || view.term != leader.term {
            leader.deposed_at = Some(now);
            // A script or the node itself may end the process, without a fault.
            if !view.is_up {
                self.fault_started(now);
            }
            return;
        }
        let has_progressed = std::mem::replace(&mut leader.applied, view.applied) != view.applied;
        let since = if has_progressed { now } else { leader.stalled_since.unwrap_or(now) };
        leader.stalled_since = (view.applied < view.last).then_some(since);
        self.finish_if_leader_works(lost_since, now);
    }

    /// Notes the start of any fault.
    pub fn fault_started(&mut self, now: Duration) {
        let Some(leader) = &mut self.leader else { return };
        let worked_until = leader.worked_until(now);
        let silence = now.saturating_sub(worked_until);
        // Replies that were in flight arrive after the fault that stops a leader, so they do not prove that it survived. An earlier fault
        // stays the cause if the next reply is overdue, and the leader has been silent for longer than it outlasted that fault.
        let is_overdue = silence > self.heartbeat * 3 / 2;
        let has_survived_earlier_faults = leader
            .hit_at
            .is_none_or(|hit_at| hit_at < worked_until && (!is_overdue || silence < worked_until - hit_at));
        // Heartbeats are at most half an election timeout apart. After a longer silence, this fault is not the cause.
        let was_working = silence <= self.patience / 2;
        if has_survived_earlier_faults && was_working {
            leader.hit_at = Some(now);
        }
    }

    /// The start of a failover that has not finished by `now`.
    pub fn unfinished_since(&self, now: Duration) -> Option<Duration> {
        let leader = self.leader.as_ref()?;
        let is_lost = leader.deposed_at.is_some() || now - leader.worked_until(now) > self.patience;
        is_lost.then(|| leader.lost_at(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of the failover of a leader whose last reply came at 2002 ms, after faults at these times.
    fn lost_at_ms(earlier_ms: u64, later_ms: u64) -> Option<u128> {
        let leader = Leader {
            node: NodeId(1),
            term: Term(1),
            heard: BTreeMap::from([(NodeId(2), Duration::from_millis(2_002))]),
            applied: Index::default(),
            stalled_since: None,
            deposed_at: None,
            hit_at: Some(Duration::from_millis(earlier_ms)),
        };
        let mut failovers = Failovers {
            leader: Some(leader),
            ..Failovers::new(Duration::from_millis(600), Duration::from_millis(50))
        };
        failovers.fault_started(Duration::from_millis(later_ms));
        failovers.unfinished_since(Duration::from_secs(3)).map(|since| since.as_millis())
    }

    #[test]
    fn failover_starts_at_a_later_fault_only_if_the_leader_survived_the_earlier_one() {
        assert_eq!(lost_at_ms(2_000, 2_250), Some(2_002));
        assert_eq!(lost_at_ms(2_000, 2_030), Some(2_030));
        assert_eq!(lost_at_ms(1_000, 2_250), Some(2_250));
    }
}
