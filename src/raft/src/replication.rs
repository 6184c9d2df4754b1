//! Log replication with AppendEntries (section 5.3) and the commit rule (section 5.4.2).
//!
//! - The leader sends entries before they are locally durable (dissertation, section 10.2.1), but counts only
//!   its durable entries towards a quorum.
//! - A follower acknowledges only durable entries, and only up to the index that the message proved to match.
//! - A follower truncates only on an actual conflict. A delayed message whose entries it already has changes
//!   nothing.
//! - Only entries of the leader's current term are committed by counting replicas. Earlier entries are
//!   committed along with them (figure 8).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::effect::{Effect, Refusal, RequestId, Timer};
use super::membership::{MemberRecord, Membership};
use super::message::{Body, Entry, Message, Payload};
#[cfg(feature = "mutants")]
use super::mutated;
use super::progress::{Flow, Progress};
use super::quorum;
use super::raft::{Leader, Raft, Role};
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId, Position, Term};

impl Raft {
    // ---- the leader's side ----

    pub(super) fn propose(&mut self, commands: Vec<(RequestId, Bytes)>, out: &mut Vec<Effect>) {
        let mutants = self.config.mutants;
        let refusal = match &self.role {
            Role::Leader(leader) => {
                match mutate!(mutants, leader.transfer, ElectionProposalsDuringTransfer => None) {
                    Some(transfer) => Some(Refusal::Transferring(transfer.to)),
                    None => self.is_full(leader).then_some(Refusal::Overloaded),
                }
            }
            _ => Some(Refusal::NotLeader(self.leader)),
        };
        if let Some(reason) = refusal {
            out.extend(commands.into_iter().map(|(id, _)| Effect::Refused { id, reason }));
            return;
        }
        let mut index = self.log.last().index;
        let mut payloads = Vec::with_capacity(commands.len());
        for (id, command) in commands {
            index = index.next();
            out.push(Effect::Proposed { id, position: Position { index, term: self.hard.term } });
            payloads.push(Payload::Command(command));
        }
        self.append_own(payloads, out);
        self.send_appends(out);
        mutate!(mutants, (), ReplicationLeaderCountsBeforePersisted => self.maybe_commit(out));
    }

    /// Appends a membership entry that records the members' store IDs. The voters are unchanged, so quorums
    /// are too.
    ///
    /// The entry readmits a member whose disk was `replaced`. The new disk lacks the member's earlier votes
    /// and acknowledged entries. Readmitting it is safe because the entry commits without the new disk, which
    /// participates only afterwards:
    ///
    /// - A majority of the other disks stores the entry and everything before it. The winner of any later
    ///   election needs a vote from one of them, so it has those entries too.
    /// - The new disk does not vote in the term in which it learns of the entry, or in earlier terms, because
    ///   the old disk may already have voted in them
    ///   ([`HardState::of_newcomer`](super::HardState::of_newcomer)).
    pub(super) fn identify(
        &mut self,
        records: BTreeMap<NodeId, MemberRecord>,
        replaced: Option<NodeId>,
        out: &mut Vec<Effect>,
    ) {
        let (members, next) = (self.log.membership(), self.log.last().index.next());
        let is_complete = members.members().iter().all(|member| records.contains_key(member));
        if !self.is_settled() || !is_complete || members.records == records {
            return;
        }
        let identified = Membership { records, ..members.clone() };
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = replaced.and_then(|node| leader.progress.get_mut(&node)) {
            // Discard the acknowledgements of the old disk. The member still counts as recently active.
            *progress = Progress { active: progress.active, ..Progress::new(next) };
        }
        self.reconfigure(identified, out);
    }

    /// Whether this leader's backlog of unapplied entries has reached the byte limit or the entry limit.
    pub fn is_full(&self, leader: &Leader) -> bool {
        let waiting = self.log.last().index.0 - self.applying.max(leader.opened_at.previous()).0;
        leader.uncommitted_bytes >= self.config.uncommitted_bytes_max
            || waiting >= self.config.uncommitted_entries_max
    }

    pub(super) fn send_appends(&mut self, out: &mut Vec<Effect>) {
        for peer in self.peers() {
            self.send_append(peer, false, out);
        }
    }

    /// Sends `to` its missing entries, up to the limit of the in-flight window. If `probe` is true, always
    /// sends an AppendEntries message, even an empty one, to find the end of the member's log.
    pub(super) fn send_append(&mut self, to: NodeId, probe: bool, out: &mut Vec<Effect>) {
        let mut probe = probe;
        loop {
            let Role::Leader(leader) = &mut self.role else { return };
            let Some(progress) = leader.progress.get_mut(&to) else { return };
            if !probe && !progress.may_send(self.config.window) {
                return;
            }
            let previous = progress.next.previous();
            let Some(term) = self.log.term_at(previous) else {
                if progress.flow != Flow::Snapshot {
                    progress.needs_snapshot();
                    out.push(Effect::SendSnapshot { to, term: self.hard.term });
                }
                return;
            };
            let room = progress.may_send(self.config.window);
            let entries_max = if room { self.config.append_entries_max } else { 0 };
            let entries = self.log.batch(progress.next, entries_max, self.config.append_bytes_max);
            // While probing, send one AppendEntries at a time, even if it has no entries.
            let one_at_a_time = matches!(progress.flow, Flow::Probe { .. });
            if entries.is_empty() && !probe && !one_at_a_time {
                return;
            }
            let bytes = entries.iter().map(Entry::bytes).sum();
            progress.sent(Index(previous.0 + entries.len() as u64), bytes);
            let previous = Position { index: previous, term };
            let more = !entries.is_empty();
            self.send(to, Body::Append { previous, entries, commit: self.commit }, out);
            if !more || one_at_a_time {
                return;
            }
            probe = false;
        }
    }

    pub(super) fn append_accepted(&mut self, from: NodeId, matched: Index, out: &mut Vec<Effect>) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if matched > last {
            return;
        }
        progress.active = true;
        if progress.accepted(matched) {
            self.maybe_commit(out);
            self.apply_committed(out);
        }
        self.send_append(from, false, out);
        self.transfer_if_ready(from, out);
    }

    pub(super) fn append_rejected(
        &mut self,
        from: NodeId,
        previous: Index,
        conflict: Position,
        out: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.active = true;
        mutate!(self.config.mutants, (),
            ReplicationMatchFromRejection => return mutated::count_as_matched(self, from, previous, out));
        // The follower's entries up to `previous` have at most the term in `conflict`, so none of them
        // matches a local entry of a later term. Resume from the last local entry of that term or an earlier
        // one, which skips a whole term per round trip.
        let next = if conflict.term.0 == 0 {
            conflict.index
        } else {
            let own = self.log.last_up_to_term(previous, conflict.term);
            if self.log.term_at(own) == Some(conflict.term) {
                own.next()
            } else {
                conflict.index.min(own.next())
            }
        };
        // The rejected append may be from an earlier term of this leader, when its log was longer.
        let next = next.min(self.log.last().index.next());
        if progress.rejected(previous, next) {
            mutate!(self.config.mutants, (),
                ReplicationBacktrackingStopsShort => progress.next = previous.next());
            self.send_append(from, true, out);
        }
    }

    /// Resets the progress of `node` and probes its log again. The follower has lost acknowledged entries and
    /// rejects everything that follows them. The commit index is unaffected.
    pub(super) fn forgot(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        let next = self.log.last().index.next();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&node) else { return };
        *progress = Progress { active: progress.active, ..Progress::new(next) };
        self.send_append(node, true, out);
    }

    /// Commits the entries that a quorum holds durably, if the last of them is of the current term.
    pub(super) fn maybe_commit(&mut self, out: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let index = self.quorum_index(leader);
        let is_current = mutate!(self.config.mutants, self.log.term_at(index) == Some(self.hard.term),
            ReplicationCommitOldTerm => true);
        if index > self.commit && is_current {
            self.commit = index;
            self.advance_reads(out);
            self.go_on_with_change(out);
        }
    }

    /// The highest index that is durable on a quorum.
    fn quorum_index(&self, leader: &Leader) -> Index {
        let members = self.membership();
        let matched = |node| self.match_index(leader, node);
        mutate!(self.config.mutants, quorum::committed(members, matched),
            ReplicationQuorumOffByOne => mutated::committed_by_minority(members, matched),
            ReplicationMedianOfEvenGroup => mutated::upper_median(members, matched),
            MembersLearnersDecide => mutated::committed_with_learners(members, matched),
            MembersJointByUnion => mutated::committed_by_union(members, matched))
    }

    /// The highest index of this leader's log that is known to be durable on `node`.
    fn match_index(&self, leader: &Leader, node: NodeId) -> Index {
        if node == self.config.id {
            mutate!(self.config.mutants, self.writes.durable(),
                ReplicationLeaderCountsBeforePersisted => self.log.last().index)
        } else {
            leader.progress.get(&node).map_or(Index(0), |progress| progress.matched)
        }
    }

    pub(super) fn heartbeat_timeout(&mut self, out: &mut Vec<Effect>) {
        if self.is_leader() {
            out.push(Effect::Arm(Timer::Heartbeat));
            self.send_heartbeats_to(|_, _| true, out);
        }
    }

    /// Sends the heartbeats of a ReadIndex round. Learners are skipped, because their replies do not count.
    pub(super) fn ask_voters(&mut self, out: &mut Vec<Effect>) {
        self.send_heartbeats_to(|membership, node| membership.is_voter(node), out);
    }

    fn send_heartbeats_to(&mut self, hears: fn(&Membership, NodeId) -> bool, out: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let round = leader.reads.round();
        let membership = self.log.membership();
        for (to, progress) in leader.progress.iter().filter(|(to, _)| hears(membership, **to)) {
            let commit = mutate!(self.config.mutants, self.commit.min(progress.matched),
                ReplicationCommitBeyondMatched => self.commit);
            self.send(*to, Body::Heartbeat { commit, round }, out);
        }
    }

    /// On a leader, returns a heartbeat for each member that may apply more entries than `told` says it knows of. Without it, an
    /// idle follower learns of a commit only from the next regular heartbeat.
    pub fn commit_notices(&self, told: impl Fn(NodeId) -> Index) -> Vec<(NodeId, Message)> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let (term, round) = (self.hard.term, leader.reads.round());
        let commits = leader.progress.iter().map(|(to, progress)| (*to, self.commit.min(progress.matched)));
        commits
            .filter(|(to, commit)| *commit > told(*to))
            .map(|(to, commit)| (to, Message { term, body: Body::Heartbeat { commit, round } }))
            .collect()
    }

    pub(super) fn heartbeat_answered(
        &mut self,
        from: NodeId,
        round: u64,
        lacks_state: bool,
        out: &mut Vec<Effect>,
    ) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.heartbeat_answered();
        leader.reads.answered(from, round);
        let stuck = progress.take_stuck(last);
        if lacks_state && progress.flow != Flow::Snapshot {
            // Log replication continues during the transfer, so entries after the snapshot need not be
            // resent.
            out.push(Effect::SendSnapshot { to: from, term: self.hard.term });
        }
        self.send_append(from, stuck, out);
        self.transfer_if_ready(from, out);
        self.advance_reads(out);
    }

    // ---- the follower's side ----

    /// Returns the first index at which `entries` differ from the committed part of the log. No correct leader sends such entries.
    fn contradicted_commit(&self, entries: &[Entry]) -> Option<Index> {
        let mut committed = entries.iter().take_while(|entry| entry.index <= self.commit);
        let differs = |entry: &&Entry| self.log.term_at(entry.index).is_some() && !self.has_entry(entry);
        committed.find(differs).map(|entry| entry.index)
    }

    /// Whether the log has `entry`. In Raft, its index and term decide that. But members that are restored from older disk snapshots can
    /// use a term again, and acknowledging their entry in place of another would lose it. Two memberships count as equal, because an
    /// earlier release stores only the fields that it knows.
    fn has_entry(&self, entry: &Entry) -> bool {
        let has_payload = |own: &Entry| match (&own.payload, &entry.payload) {
            (Payload::Membership(_), Payload::Membership(_)) => true,
            (own, other) => mutate!(self.config.mutants, own == other, CopiesPayloadsNotCompared => true),
        };
        self.log.term_at(entry.index) == Some(entry.term)
            && self.log.entry(entry.index).is_none_or(has_payload)
    }

    pub(super) fn append(
        &mut self,
        from: NodeId,
        previous: Position,
        entries: Vec<Entry>,
        commit: Index,
        out: &mut Vec<Effect>,
    ) {
        let contradicted = self.contradicted_commit(&entries);
        out.extend(contradicted.map(|index| Effect::Contradicted { leader: from, index }));
        if !self.follow(from, out) {
            return;
        }
        if !is_possible(previous, &entries, self.log.base(), self.hard.term) {
            return; // A malformed message is treated as lost.
        }
        let fits = mutate!(self.config.mutants, self.log.matches(previous),
            ReplicationNoConsistencyCheck if self.log.entry(previous.index).is_some() => true);
        if !fits {
            let conflict = self.conflict_at(previous.index);
            return self.send(from, Body::AppendRejected { previous: previous.index, conflict }, out);
        }
        if contradicted.is_some() {
            return; // The group has lost data, or the sender is broken. This node keeps its entries.
        }
        let matched = Index(previous.index.0 + entries.len() as u64);
        self.take_over(entries, out);
        let known = mutate!(self.config.mutants, commit.min(matched),
            ReplicationCommitBeyondMatched => commit.min(self.log.last().index));
        self.commit = self.commit.max(known);
        self.send_durable(from, Body::AppendAccepted { matched: matched.max(self.log.base().index) }, out);
        self.apply_committed(out);
    }

    /// Appends `entries`, after truncating the log at the first conflict. The log must contain their
    /// predecessor.
    fn take_over(&mut self, mut entries: Vec<Entry>, out: &mut Vec<Effect>) {
        let base = self.log.base().index;
        let is_known = |entry: &&Entry| entry.index <= base || self.has_entry(entry);
        let known = mutate!(self.config.mutants, entries.iter().take_while(is_known).count(),
            ReplicationTruncateOnEveryAppend => entries.iter().filter(|entry| entry.index <= base).count());
        let new = entries.split_off(known);
        let Some(first) = new.first().map(|entry| entry.index) else { return };
        let truncate = (first <= self.log.last().index).then_some(first);
        if truncate.is_some() {
            assert!(
                mutate!(self.config.mutants, first > self.commit, ReplicationTruncateOnEveryAppend => true),
                "{} would replace the committed entry {first}",
                self.config.id
            );
            self.log.truncate(first);
        }
        for entry in &new {
            self.log.push(entry.clone());
        }
        self.persist(None, truncate, new, out);
    }

    /// The conflict hint for an AppendEntries message that does not match at `previous` (end of section 5.3).
    fn conflict_at(&self, previous: Index) -> Position {
        match self.log.term_at(previous) {
            None => Position { index: self.log.last().index.next(), term: Default::default() },
            Some(term) => Position { index: self.log.first_of_term_at(previous), term },
        }
    }

    pub(super) fn heartbeat(&mut self, from: NodeId, commit: Index, round: u64, out: &mut Vec<Effect>) {
        if !self.follow(from, out) {
            return;
        }
        let last = self.log.last();
        mutate!(self.config.mutants, (),
            ReplicationCommitBeyondMatched => self.commit = self.commit.max(commit.min(last.index)));
        if commit > last.index {
            // A heartbeat's commit index never exceeds what this node has acknowledged. The node has
            // therefore lost acknowledged entries: its disk was restored from an older copy.
            let conflict = self.conflict_at(commit);
            self.send(from, Body::AppendRejected { previous: commit, conflict }, out);
        } else if last.term == self.hard.term {
            // The last entry is from this leader, so the whole log matches the leader's. Otherwise a restored
            // disk might end in different entries that were never committed, and the next AppendEntries will
            // find out.
            self.commit = self.commit.max(commit);
        }
        let lacks_state = self.lacks_state();
        self.send(from, Body::HeartbeatReply { round, lacks_state }, out);
        self.apply_committed(out);
    }

    /// Accepts `from` as the leader of the current term. Returns false if this node is the leader or follows
    /// another node. A term has only one leader, so in that case `from` cannot belong to this group.
    pub(super) fn follow(&mut self, from: NodeId, out: &mut Vec<Effect>) -> bool {
        if self.is_leader() || self.has_leader_besides(from) {
            return false;
        }
        self.become_follower(self.hard.term, Some(from), out);
        true
    }
}

/// Whether a leader of `term` could have sent `entries` after `previous`. The indexes must be consecutive,
/// and the terms must neither decrease nor exceed `term`. Because `base` is committed, no entry after it may
/// have an earlier term.
fn is_possible(previous: Position, entries: &[Entry], base: Position, term: Term) -> bool {
    let mut last = previous;
    let in_order = entries.iter().all(|entry| {
        let follows = last.index.0.checked_add(1) == Some(entry.index.0) && entry.term >= last.term;
        last = entry.position();
        follows && (last.index <= base.index || last.term >= base.term)
    });
    in_order && last.term <= term
}
