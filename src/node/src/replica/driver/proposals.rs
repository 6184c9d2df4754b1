//! Tracks client proposals from admission until their entries are applied.
//!
//! A proposal is first queued, then handed to the core in a batch, and then registered under the log index that the core
//! assigns to it. Its client gets the state machine's reply only if the entry applied at that index has the same term.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::stage_times::StageTimes;
use crate::replica::event::Answer;
use crate::replica::outcome::{Decision, Denial};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{Index, NodeId, Term};
use eraft_env::buggify::{Buggify, Point};
use eraft_env::timers::Moment;
use eraft_raft::{Config, Position, Raft, RequestId, Role};

/// A client that waits for the outcome of its proposal.
struct Waiter<R> {
    admitted_at: Moment,
    reply: Answer<R>,
}

/// The pending proposals of a replica whose state machine replies with `R`.
pub(super) struct Proposals<R> {
    /// The commands that have not been handed to the core, in admission order.
    queued: Vec<(RequestId, Bytes)>,
    /// The waiters whose proposals have no log index yet.
    unassigned: BTreeMap<RequestId, Waiter<R>>,
    /// The waiters whose proposals are in the log, with the term of each entry.
    appended: BTreeMap<Index, (Term, Waiter<R>)>,
    stage_times: StageTimes,
    mutants: Mutants,
}

impl<R> Proposals<R> {
    pub fn new(mutants: Mutants) -> Self {
        Self {
            queued: Vec::new(),
            unassigned: BTreeMap::new(),
            appended: BTreeMap::new(),
            stage_times: StageTimes::default(),
            mutants,
        }
    }

    pub fn enqueue(&mut self, id: RequestId, command: Bytes, reply: Answer<R>, now: Moment) {
        self.unassigned.insert(id, Waiter { admitted_at: now, reply });
        self.queued.push((id, command));
    }

    /// Removes the queued commands for the core, unless there are none or the batch should keep growing.
    ///
    /// While a log write is in flight, no further proposal could be applied anyway. Commands therefore accumulate up to
    /// the size of one AppendEntries message, and share that message, its response and an fsync, which account for most
    /// of a small command's CPU time. Commands that the core would reject are not delayed.
    pub fn take_batch(
        &mut self,
        raft: &Raft,
        is_log_writing: bool,
        buggify: &Buggify,
    ) -> Option<Vec<(RequestId, Bytes)>> {
        if self.queued.is_empty() {
            return None;
        }
        let Config { append_entries_max, append_bytes_max, .. } = *raft.config();
        let keeps_growing = is_log_writing
            && matches!(raft.role(), Role::Leader(leader) if !raft.is_full(leader))
            && self.queued.len() < append_entries_max
            && self.queued.iter().map(|(_, command)| command.len()).sum::<usize>() < append_bytes_max
            && buggify.usually(Point::GatheredProposals);
        (!keeps_growing).then(|| std::mem::take(&mut self.queued))
    }

    /// Registers proposal `id` under its log position. `leader_term` is the term in which this node is the leader now.
    ///
    /// The node may have lost leadership later in the same batch of events, and then nothing would answer the proposal.
    /// In that case its reply channel is returned, and the caller must report an unknown outcome.
    #[must_use]
    pub fn assign(
        &mut self,
        id: RequestId,
        position: Position,
        leader_term: Option<Term>,
    ) -> Option<Answer<R>> {
        let waiter = self.unassigned.remove(&id)?;
        let is_leader = mutate!(self.mutants, leader_term == Some(position.term), KvReplyOfAnother => true);
        if !is_leader {
            return Some(waiter.reply);
        }
        self.appended.insert(position.index, (position.term, waiter));
        None
    }

    /// Removes the proposal that the core has rejected. Returns `None` if `id` is not a pending proposal.
    pub fn take_rejected(&mut self, id: RequestId) -> Option<Answer<R>> {
        self.unassigned.remove(&id).map(|waiter| waiter.reply)
    }

    /// Records the commit index and the locally durable index, for the latency breakdown of the waiting proposals.
    pub fn record_progress(&mut self, commit: Index, durable: Index, now: impl FnOnce() -> Moment) {
        if !self.appended.is_empty() {
            self.stage_times.record(commit, durable, now);
        }
    }

    /// Whether a client of this node waits for the entry at `position`.
    pub fn is_waiting_for(&self, position: Position) -> bool {
        self.appended.get(&position.index).is_some_and(|(term, _)| *term == position.term)
    }

    /// Answers the proposal at the index of an applied entry, if any. `result` is `None` if the entry is not a command.
    pub fn complete(
        &mut self,
        position: Position,
        result: Option<R>,
        leader: Option<NodeId>,
        now: impl FnOnce() -> Moment,
    ) {
        let Some((term, waiter)) = self.appended.remove(&position.index) else { return };
        let stages = self.stage_times.stages(position.index, waiter.admitted_at, now());
        // If an entry of another term has replaced the proposal, the proposal can never be committed, and its client
        // must not get the other entry's result (eRaft's bug B21).
        let is_same_entry = mutate!(self.mutants, term == position.term, KvReplyOfAnother => true);
        let decision = match result {
            Some(result) if is_same_entry => Decision::Done(result, position.index),
            _ => Decision::Refused(Denial::NotLeader(leader)),
        };
        waiter.reply.send_after(stages, decision);
    }

    /// Removes the proposals in the log, in index order. The next leader may commit or overwrite them, so the caller
    /// must report an unknown outcome for each.
    #[must_use]
    pub fn leadership_lost(&mut self) -> Vec<Answer<R>> {
        mutate!(self.mutants, self.take_appended(), KvReplyOfAnother => Vec::new())
    }

    /// Reports an unknown outcome to every waiting client, because the core is being replaced.
    pub fn abort(&mut self) {
        let unassigned = std::mem::take(&mut self.unassigned).into_values().map(|waiter| waiter.reply);
        for reply in self.take_appended().into_iter().chain(unassigned) {
            reply.send(Decision::Unknown(None));
        }
    }

    fn take_appended(&mut self) -> Vec<Answer<R>> {
        self.stage_times = StageTimes::default();
        std::mem::take(&mut self.appended).into_values().map(|(_, waiter)| waiter.reply).collect()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    type Outcome = oneshot::Receiver<Decision<&'static str>>;

    fn at(index: u64, term: u64) -> Position {
        Position { index: Index(index), term: Term(term) }
    }

    fn enqueue(proposals: &mut Proposals<&'static str>, id: u64) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        proposals.enqueue(RequestId(id), Bytes::new(), reply.into(), Moment::default());
        outcome
    }

    /// Adds a proposal that the leader of term 1 has appended at `index`.
    fn append(proposals: &mut Proposals<&'static str>, index: u64) -> Outcome {
        let outcome = enqueue(proposals, index);
        assert!(proposals.assign(RequestId(index), at(index, 1), Some(Term(1))).is_none());
        outcome
    }

    #[test]
    fn proposals_get_a_result_only_from_their_own_entry() {
        let mut proposals = Proposals::new(Mutants::default());
        let (mut committed, mut overwritten) = (append(&mut proposals, 1), append(&mut proposals, 2));
        proposals.complete(at(1, 1), Some("own"), Some(NodeId(3)), Moment::default);
        proposals.complete(at(2, 2), Some("foreign"), Some(NodeId(3)), Moment::default);
        assert_eq!(committed.try_recv(), Ok(Decision::Done("own", Index(1))));
        assert_eq!(overwritten.try_recv(), Ok(Decision::Refused(Denial::NotLeader(Some(NodeId(3))))));
    }

    #[test]
    fn proposals_are_all_returned_when_leadership_is_lost() {
        let mut proposals = Proposals::new(Mutants::default());
        let _outcomes = [append(&mut proposals, 1), append(&mut proposals, 2)];
        let _in_same_batch = [enqueue(&mut proposals, 3), enqueue(&mut proposals, 4)];
        assert_eq!(proposals.leadership_lost().len(), 2);
        assert!(proposals.assign(RequestId(3), at(3, 1), None).is_some());
        assert!(proposals.assign(RequestId(4), at(4, 1), Some(Term(2))).is_some(), "a later term is no help");
        assert!(proposals.leadership_lost().is_empty());
    }

    #[test]
    fn proposals_have_an_unknown_outcome_after_an_abort() {
        let mut proposals = Proposals::new(Mutants::default());
        let outcomes = [append(&mut proposals, 1), enqueue(&mut proposals, 2)];
        proposals.abort();
        for mut outcome in outcomes {
            assert_eq!(outcome.try_recv(), Ok(Decision::Unknown(None)));
        }
    }
}
