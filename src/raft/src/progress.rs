//! The leader's replication progress for one member, and flow control for pipelined AppendEntries.
//!
//! Invariants: `matched < next`; `matched` never decreases within a term, even if replies are reordered; and
//! in-flight data is bounded in both messages and bytes, so a slow member consumes bounded resources.

use std::collections::VecDeque;

use eraft_base::types::Index;

/// The replication state of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Flow {
    /// The leader is searching for the point where the logs match, one AppendEntries at a time.
    Probe {
        /// A probe is in flight. No more entries are sent until an AppendEntries reply arrives.
        waiting: bool,
    },
    /// The logs match up to `matched`, and AppendEntries messages are pipelined.
    Replicate(Inflight),
    /// The member needs compacted entries and is being sent a snapshot.
    Snapshot,
}

/// The unacknowledged AppendEntries messages, each with its last index and size in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Inflight {
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflight {
    fn add(&mut self, last: Index, bytes: usize) {
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn release(&mut self, matched: Index) {
        while let Some((last, bytes)) = self.appends.front().copied() {
            if last > matched {
                break;
            }
            self.bytes -= bytes;
            self.appends.pop_front();
        }
    }
}

/// The bounds of the in-flight window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The maximum number of unacknowledged AppendEntries messages.
    pub appends_max: usize,
    /// Sending pauses once this many bytes are unacknowledged.
    pub bytes_max: usize,
}

/// A leader's view of one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The last index up to which the member's log is known to match and to be durable.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// The replication state.
    pub flow: Flow,
    /// Whether the member has responded since the last quorum check.
    pub active: bool,
    /// Whether `matched` has advanced since the member's last heartbeat reply. If not, its next heartbeat
    /// reply triggers a probe.
    pub moved: bool,
}

impl Progress {
    /// Creates the progress for a member whose log is unknown. The first AppendEntries assumes that the log
    /// ends just before `next`.
    pub fn new(next: Index) -> Self {
        Self { matched: Index(0), next, flow: Flow::Probe { waiting: false }, active: true, moved: false }
    }

    /// Whether flow control allows another AppendEntries message.
    pub fn may_send(&self, window: Window) -> bool {
        match &self.flow {
            Flow::Probe { waiting } => !waiting,
            Flow::Replicate(inflight) => {
                inflight.appends.len() < window.appends_max && inflight.bytes < window.bytes_max
            }
            Flow::Snapshot => false,
        }
    }

    /// Records an AppendEntries message that ends at index `last` and carries `bytes` bytes.
    pub fn sent(&mut self, last: Index, bytes: usize) {
        match &mut self.flow {
            Flow::Probe { waiting } => *waiting = true,
            Flow::Replicate(inflight) => {
                if last >= self.next {
                    inflight.add(last, bytes);
                    self.next = last.next();
                }
            }
            Flow::Snapshot => {}
        }
    }

    /// Records that the member's log matches up to `matched`. Returns whether the match index advanced.
    pub fn accepted(&mut self, matched: Index) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        self.moved |= news;
        match &mut self.flow {
            // The member's log may not reach the entries held here yet, so only a new match ends the snapshot.
            Flow::Snapshot if !news => {}
            Flow::Probe { .. } | Flow::Snapshot => {
                self.flow = Flow::Replicate(Inflight::default());
                self.next = self.matched.next();
            }
            Flow::Replicate(inflight) => inflight.release(matched),
        }
        news
    }

    /// Handles a rejection of `previous` by backtracking to `next`. Returns false if the reply is stale.
    pub fn rejected(&mut self, previous: Index, next: Index) -> bool {
        let stale = match self.flow {
            Flow::Probe { .. } => self.next.previous() != previous,
            Flow::Replicate(_) => false,
            Flow::Snapshot => true,
        };
        // A member cannot lack entries that it acknowledged, so either the reply is stale or the member's
        // disk was restored from an older copy. The shell distinguishes the two by timing and reports the
        // latter with `Input::Forgot`.
        if stale || previous <= self.matched {
            return false;
        }
        self.next = next.min(previous).max(self.matched.next());
        self.flow = Flow::Probe { waiting: false };
        true
    }

    /// Pauses replication until the snapshot transfer finishes.
    pub fn needs_snapshot(&mut self) {
        self.flow = Flow::Snapshot;
    }

    /// Records the end of a snapshot transfer. `installed` is the index of the installed snapshot, or `None`
    /// if the transfer failed.
    pub fn snapshot_ended(&mut self, installed: Option<Index>) {
        if self.flow == Flow::Snapshot {
            self.flow = Flow::Probe { waiting: false };
            self.next = installed.unwrap_or_default().max(self.matched).next();
        }
    }

    /// Records a heartbeat reply. This deliberately does not unpause replication: every ReadIndex round sends
    /// a heartbeat, so a briefly unresponsive member may reply to hundreds in a burst and would be sent the
    /// same entries for each.
    pub fn heartbeat_answered(&mut self) {
        self.active = true;
    }

    /// Whether a heartbeat reply suggests that the last AppendEntries was lost: a probe is still unanswered,
    /// or the member is behind `last` and has made no progress since its previous heartbeat reply.
    pub(super) fn take_stuck(&mut self, last: Index) -> bool {
        let moved = std::mem::take(&mut self.moved);
        self.flow == (Flow::Probe { waiting: true }) || (self.matched < last && !moved)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WINDOW: Window = Window { appends_max: 3, bytes_max: 100 };

    #[derive(Clone, Debug)]
    enum Happening {
        Send { entries: u64, bytes: usize },
        Accept(u64),
        Reject { previous: u64, next: u64 },
        Heartbeat,
        NeedSnapshot,
        SnapshotEnded(Option<u64>),
    }

    fn happenings() -> impl Strategy<Value = Vec<Happening>> {
        let happening = prop_oneof![
            4 => (1..4u64, 0..60usize).prop_map(|(entries, bytes)| Happening::Send { entries, bytes }),
            3 => (0..40u64).prop_map(Happening::Accept),
            1 => (0..40u64, 0..40u64).prop_map(|(previous, next)| Happening::Reject { previous, next }),
            1 => Just(Happening::Heartbeat),
            1 => Just(Happening::NeedSnapshot),
            1 => proptest::option::of(0..40u64).prop_map(Happening::SnapshotEnded),
        ];
        proptest::collection::vec(happening, 0..80)
    }

    proptest! {
        /// Regression: the leader probed a follower that had lost acknowledged entries in an endless loop,
        /// with no timer between probes.
        #[test]
        fn eraft_b14_whatever_arrives_in_whatever_order_the_invariants_hold(happenings in happenings()) {
            let mut progress = Progress::new(Index(20));
            for happening in happenings {
                let (matched, flow) = (progress.matched, progress.flow.clone());
                match happening {
                    Happening::Send { entries, bytes } if progress.may_send(WINDOW) => {
                        progress.sent(Index(progress.next.0 + entries - 1), bytes);
                        if matches!(flow, Flow::Probe { .. }) {
                            prop_assert!(!progress.may_send(WINDOW), "a probe waits for its answer");
                        }
                    }
                    Happening::Send { .. } => {}
                    Happening::Accept(index) => {
                        prop_assert_eq!(progress.accepted(Index(index)), Index(index) > matched);
                    }
                    Happening::Reject { previous, next } => {
                        if !progress.rejected(Index(previous), Index(next)) {
                            prop_assert_eq!(&progress.flow, &flow, "a stale rejection changes nothing");
                        }
                    }
                    Happening::Heartbeat => {
                        progress.heartbeat_answered();
                        prop_assert_eq!(&progress.flow, &flow, "a heartbeat opens no window");
                    }
                    Happening::NeedSnapshot => progress.needs_snapshot(),
                    Happening::SnapshotEnded(index) => progress.snapshot_ended(index.map(Index)),
                }
                prop_assert!(progress.matched < progress.next, "{:?}", progress);
                prop_assert!(progress.matched >= matched, "matched went back");
                if let Flow::Replicate(inflight) = &progress.flow {
                    prop_assert!(inflight.appends.len() <= WINDOW.appends_max);
                    prop_assert_eq!(inflight.bytes, inflight.appends.iter().map(|(_, b)| b).sum::<usize>());
                }
            }
        }
    }

    #[test]
    fn the_window_closes_and_opens() {
        let mut progress = Progress::new(Index(1));
        progress.accepted(Index(0));
        for last in [1, 2, 3] {
            assert!(progress.may_send(WINDOW));
            progress.sent(Index(last), 10);
        }
        assert!(!progress.may_send(WINDOW), "three appends are out");
        progress.accepted(Index(2));
        assert!(progress.may_send(WINDOW));
        progress.sent(Index(4), 90);
        assert!(!progress.may_send(WINDOW), "100 bytes are out");
    }
}
