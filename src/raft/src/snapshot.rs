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
use eraft_base::mutants::planted;
use eraft_base::types::{Index, NodeId, Position, Term};

impl Raft {
    /// Drops entries whose effects are in the durable state. Until the new base is written, the disk merely holds more
    /// entries than the memory.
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
        if term.0 >= NUMBER_MAX {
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

    /// Whether a snapshot at this position brings this node further than its own state and its committed entries do.
    fn is_of_use(&self, snapshot: Position) -> bool {
        planted!(self.config.mutants, SnapshotOlderInstalled => return true);
        let base = self.log.base().index;
        if self.lacks_state() { snapshot.index >= base } else { snapshot.index > self.commit }
    }

    /// Acknowledges the committed entries to the leader `to`. They are in every later leader's log, so they match.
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
        let mut is_held = held == Some(position.term);
        planted!(self.config.mutants, SnapshotConflictingTailKept => is_held = held.is_some());
        let truncate = if is_held {
            self.log.compact(position.index);
            None
        } else {
            let first_after = position.index.next();
            self.log.reset(base.clone());
            Some(first_after)
        };
        // A node that has lost its state may know of later commits than those in the snapshot.
        self.commit = if lacked_state { self.commit.max(position.index) } else { position.index };
        self.applying = position.index;
        self.persist(Some(base), truncate, Vec::new(), out);
        self.writes.state_installed(position.index);
        self.apply_committed(out);
        // The snapshot holds committed state whichever node leads, so it is installed even if the leader has changed.
        // Only the leader that sent it gets an answer.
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
            // A failure counts as a probe without an answer: the next attempt waits until the member answers a heartbeat, so
            // no snapshot is prepared for a dead one.
            if installed.is_none() {
                progress.sent(progress.matched, 0);
            }
        }
        if installed.is_some() {
            self.send_append(to, true, out);
        }
    }
}
