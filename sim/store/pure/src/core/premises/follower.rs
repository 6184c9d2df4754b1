//! The rules for receiving entries, heartbeats and snapshots, and for compaction (Raft, sections 5.3 and 7).

use eraft_base::types::{Index, NodeId, Term};
use eraft_raft::{Base, Body, Effect, Entry, Input, Position};

use super::shadow::{RoleKind, Shadow, Transition};

impl Shadow {
    /// Applies the follower's rules to an admitted input.
    pub fn replicate(&mut self, step: &mut Transition<'_>) {
        match *step.input {
            Input::Message { from, ref message } => match message.body {
                Body::Append { previous, ref entries, commit } => {
                    let follows = self.follow(from, step);
                    if follows && self.is_well_formed(previous, entries) {
                        self.append(from, previous, entries, commit, step);
                    } else if follows {
                        step.rule = "a follower must ignore AppendEntries whose indexes have a gap, or whose terms no leader of this term can have in its log";
                    }
                }
                Body::Heartbeat { commit, round } => self.heartbeat(from, commit, round, step),
                _ => {}
            },
            Input::SnapshotOffered { from, position, .. } => self.offer(from, position, step),
            Input::SnapshotReceived { from, term, ref base } => self.install(from, term, base, step),
            Input::Compact { through } => {
                step.rule = "a node must compact its log through the requested index, but never beyond its applied index";
                if let Some(entry) = self.log.entry(through.min(self.applied)) {
                    let membership = self.log.membership_at(entry.index).1.clone();
                    step.write.base = Some(Base { position: entry.position(), membership });
                }
            }
            _ => {}
        }
    }

    /// Whether a leader of the current term can have these entries in its log.
    fn is_well_formed(&self, previous: Position, entries: &[Entry]) -> bool {
        let (base, mut before) = (self.log.base, previous);
        for entry in entries {
            let contradicts_base = entry.index > base.index && entry.term < base.term;
            if entry.index.0 != before.index.0 + 1 || entry.term < before.term || contradicts_base {
                return false;
            }
            before = entry.position();
        }
        before.term <= self.hard.term
    }

    /// Whether the log has `position`. A compacted entry is committed, so every leader has the same one.
    fn holds(&self, position: Position) -> bool {
        position.index < self.log.base.index || self.log.term_at(position.index) == Some(position.term)
    }

    fn append(
        &mut self,
        from: NodeId,
        previous: Position,
        entries: &[Entry],
        commit: Index,
        step: &mut Transition<'_>,
    ) {
        if !self.holds(previous) {
            step.rule = "a follower must reject AppendEntries unless its log has the preceding entry with the same term (the consistency check), and name the first conflicting index";
            return self.reject(from, previous.index, step);
        }
        step.rule = "a follower whose log has the preceding entry must append the missing entries, truncate its log only at a conflicting entry, and acknowledge the entries of the message";
        let base = self.log.base.index;
        if let Some(new) =
            entries.iter().position(|entry| entry.index > base && !self.holds(entry.position()))
        {
            step.write.truncate = self.log.entry(entries[new].index).map(|conflict| conflict.index);
            step.write.append = entries[new..].to_vec();
        }
        let verified = entries.last().map_or(previous.index, |entry| entry.index);
        self.commit = self.commit.max(commit.min(verified));
        step.must_send(from, self.hard.term, Body::AppendAccepted { matched: verified.max(base) });
    }

    /// Requires a rejection whose hint is the first entry of the conflicting term, or the end of a short log.
    fn reject(&self, to: NodeId, previous: Index, step: &mut Transition<'_>) {
        let conflict = match self.log.term_at(previous) {
            None => Position { index: self.log.last.index.next(), term: Term(0) },
            Some(term) => {
                let first = self.log.after(Index(0)).find(|entry| entry.term >= term);
                Position { index: first.map_or(self.log.base.index.next(), |entry| entry.index), term }
            }
        };
        step.must_send(to, self.hard.term, Body::AppendRejected { previous, conflict });
    }

    fn heartbeat(&mut self, from: NodeId, commit: Index, round: u64, step: &mut Transition<'_>) {
        if !self.follow(from, step) {
            return;
        }
        step.rule = "a follower must answer its leader's heartbeat with the same round, and say whether it needs a snapshot";
        if commit > self.log.last.index {
            step.rule = "a follower whose log ends before a heartbeat's commit index has lost acknowledged entries, and must tell the leader";
            self.reject(from, commit, step);
        } else if self.log.last.term == self.hard.term {
            // A heartbeat has no consistency check. Only an entry from this leader proves that the logs match.
            self.commit = self.commit.max(commit);
        }
        step.must_send(from, self.hard.term, Body::HeartbeatReply { round, lacks_state: self.lacks_state() });
    }

    /// Whether a snapshot at `index` has state that the node cannot reach by applying its committed entries.
    fn needs_snapshot(&self, index: Index) -> bool {
        index > self.commit || (self.lacks_state() && index >= self.log.base.index)
    }

    fn offer(&mut self, from: NodeId, position: Position, step: &mut Transition<'_>) {
        let follows = self.follow(from, step);
        if follows {
            step.rule = "a follower must accept the offer of a snapshot exactly if it is ahead of its commit index or replaces a lost state, and otherwise acknowledge its committed entries";
        }
        if follows && self.needs_snapshot(position.index) {
            return step.required.push(Effect::AcceptSnapshot { from, position });
        }
        step.required.push(Effect::RefuseSnapshot { from, position });
        if follows {
            // The leader needs a position from which to resume. Only committed entries are known to match its log.
            let matched = self.commit.min(self.log.durable(self.completed));
            step.must_send(from, self.hard.term, Body::AppendAccepted { matched });
        }
    }

    fn install(&mut self, from: NodeId, term: Term, base: &Base, step: &mut Transition<'_>) {
        let position = base.position;
        if self.role == RoleKind::Leader || !self.needs_snapshot(position.index) {
            step.rule = "a node must reject a snapshot if it is the leader, or if the snapshot is not ahead of its commit index";
            return step.required.push(Effect::RefuseSnapshot { from, position });
        }
        step.rule = "a follower must install a snapshot that it needs, and keep the entries after it exactly if its log has the snapshot's last entry with the same term";
        step.required.push(Effect::InstallSnapshot { base: base.clone() });
        step.write.base = Some(base.clone());
        // Entries after a matching position may have been acknowledged and must stay. Any other suffix is in conflict.
        step.write.truncate = (!self.holds(position)).then(|| position.index.next());
        (self.commit, self.applied) = (self.commit.max(position.index), position.index);
        if term == self.hard.term && self.leader == Some(from) {
            step.resets_election_timer = true;
            step.must_send(from, term, Body::AppendAccepted { matched: position.index });
        }
    }
}
