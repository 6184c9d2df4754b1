//! Log compaction and InstallSnapshot (section 7).
//!
//! The core decides when a snapshot is sent, accepted and installed; the shell transfers the data. A snapshot
//! at or below the local commit index is rejected, so it never replaces newer state. The exception is a node
//! that has lost its state machine, which accepts any snapshot at or after its log's base. If the log
//! contains the snapshot's last position, the entries after it are kept. Otherwise the whole log is
//! discarded, because its tail conflicts with committed entries.

use super::effect::{Base, Effect, Timer};
use super::message::{Body, NUMBER_MAX};
use super::raft::{Raft, Role};
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId, Position, Term};

impl Raft {
    /// Discards log entries that the durable state machine already covers. Until the new base is persisted,
    /// the disk holds more entries than the in-memory log, which is harmless.
    pub(super) fn compact(&mut self, through: Index, out: &mut Vec<Effect>) {
        let through = through.min(self.applying);
        if through > self.log.base().index {
            self.log.compact(through);
            let base = self.log.base_with_membership();
            self.persist(Some(base), None, Vec::new(), out);
        }
    }

    pub(super) fn snapshot_offered(
        &mut self,
        from: NodeId,
        term: Term,
        position: Position,
        out: &mut Vec<Effect>,
    ) {
        if term.0 >= NUMBER_MAX || position.term > term {
            return out.push(Effect::RefuseSnapshot { from, position });
        }
        if term > self.hard.term {
            self.become_follower(term, None, out);
        }
        if term < self.hard.term || !self.follow(from, out) {
            return out.push(Effect::RefuseSnapshot { from, position });
        }
        if !self.is_of_use(position) {
            out.push(Effect::RefuseSnapshot { from, position });
            return self.report_committed(from, out);
        }
        out.push(Effect::AcceptSnapshot { from, position });
    }

    /// Whether a snapshot at this position is ahead of the state that this node can reach from its own log.
    fn is_of_use(&self, snapshot: Position) -> bool {
        let base = self.log.base().index;
        // A snapshot that contradicts the committed entries would replace them.
        let fits_log = snapshot.index > self.commit || self.log.matches(snapshot);
        let is_newer = if self.lacks_state() {
            snapshot.index >= base && fits_log
        } else {
            snapshot.index > self.commit
        };
        mutate!(self.config.mutants, is_newer, SnapshotOlderInstalled => true)
    }

    /// Acknowledges the committed entries to the leader `to`. Every later leader has these entries, so they
    /// are known to match its log.
    fn report_committed(&mut self, to: NodeId, out: &mut Vec<Effect>) {
        let matched = self.commit.min(self.writes.durable());
        self.send_durable(to, Body::AppendAccepted { matched }, out);
    }

    pub(super) fn snapshot_received(&mut self, from: NodeId, term: Term, base: Base, out: &mut Vec<Effect>) {
        let position = base.position;
        if !self.is_of_use(position) || self.is_leader() {
            return out.push(Effect::RefuseSnapshot { from, position });
        }
        let lacked_state = self.lacks_state();
        out.push(Effect::InstallSnapshot { base: base.clone() });
        let held = self.log.term_at(position.index);
        let is_held = mutate!(self.config.mutants, held == Some(position.term),
            SnapshotConflictingTailKept => held.is_some());
        let truncate = if is_held {
            self.log.compact(position.index);
            None
        } else {
            let first_after = position.index.next();
            self.log.reset(base.clone());
            Some(first_after)
        };
        // The commit index of a node that has lost its state machine may be ahead of the snapshot.
        self.commit = if lacked_state { self.commit.max(position.index) } else { position.index };
        self.applying = position.index;
        self.persist(Some(base), truncate, Vec::new(), out);
        self.writes.state_installed(position.index);
        self.apply_committed(out);
        // A snapshot contains only committed state, so it is installed even if the leader has changed. It is
        // acknowledged only if its sender is still the leader.
        if term == self.hard.term && self.leader == Some(from) {
            out.push(Effect::Arm(Timer::Election));
            self.send_durable(from, Body::AppendAccepted { matched: position.index }, out);
        }
    }

    pub(super) fn snapshot_sent(&mut self, to: NodeId, installed: Option<Index>, out: &mut Vec<Effect>) {
        let last = self.log.last().index;
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&to)
        {
            progress.snapshot_ended(installed.map(|index| index.min(last)));
            // Treat a failed transfer as an unanswered probe. The retry then waits for a heartbeat reply, so
            // no snapshot is prepared for a member that is down.
            if installed.is_none() {
                progress.sent(progress.matched, 0);
            }
        }
        if installed.is_some() {
            self.send_append(to, true, out);
        }
    }
}
