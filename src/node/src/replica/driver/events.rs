//! Routes the driver's inputs to the components and the Raft core: inbox events, timers and completed writes.

use bytes::Bytes;

use super::log_writer::LogWrite;
use super::peers::has_entries;
use super::reads::Read;
use super::spot_check::{Sample, SpotCheck};
use super::timers::Alarm;
use super::{Driver, failover, fence, state_stores};
use crate::observe::Event as Observed;
use crate::replica::event::{Answer, ChangeReply, Event, SendError, Staged};
use crate::replica::machine::AnyReply;
use crate::replica::members::{Change, ChangeError};
use crate::replica::options::Tuning;
use crate::replica::outcome::{Decision, Denial, ReplicaError};
use crate::replica::stores::sum::MARK;
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId, StoreId, Term};
use eraft_env::buggify::Point;
use eraft_env::timers::Moment;
use eraft_proto::raft as pb;
use eraft_raft::{Body, Effect, Input, Message, Timer};

impl Driver {
    /// Handles `first` and a bounded number of further events from the inbox. Consecutive proposals are handed to the
    /// core together.
    pub(super) async fn handle_batch(&mut self, first: Event) -> Result<(), ReplicaError> {
        let mut first = Some(first);
        let is_short = self.context.forces(Point::ShortBatch);
        for _ in 0..if is_short { 1 } else { self.context.options.inbox_batch_max } {
            let Some(event) = first.take().or_else(|| self.inbox.try_recv()) else { break };
            match event {
                Event::Identities(learned) => {
                    fence::learn_identities(learned, self.members.state(), &self.context).await?;
                    self.announce_hold(true);
                }
                Event::SnapshotTooLarge { shortage, obsolete_stores, reply } => {
                    self.propose_queued();
                    self.execute_effects().await?;
                    let _ = reply.send(self.relieve_shortage(*shortage, obsolete_stores).await?);
                }
                Event::SummedUp { .. } => {
                    self.propose_queued();
                    self.handle(event);
                    if self.consistency.is_corrupt() {
                        self.state_stores.mark_suspect(&self.context).await;
                    }
                    self.execute_effects().await?;
                }
                Event::Propose { .. } => self.handle(event),
                _ => {
                    if matches!(event, Event::Status { .. }) {
                        self.state_stores.forget_deleted(&self.context).await;
                    }
                    self.propose_queued();
                    self.handle(event);
                    self.execute_effects().await?;
                }
            }
        }
        self.propose_queued();
        Ok(())
    }

    pub(super) fn handle(&mut self, event: Event) {
        let Some(event) = self.failover.hold(event, &self.timers) else { return };
        match event {
            // The async callers handle these, because they write to disk.
            Event::Identities(_) | Event::Fenced | Event::SnapshotTooLarge { .. } => {}
            Event::PeerOpened { from } => {
                self.peers.stream_opened(from);
                self.snapshot_sender.stop_waiting_for(from);
            }
            Event::BatchArriving { from } => self.count_as_heartbeat(from),
            Event::LeaderStreamClosed { from } => self.probe_leader(from),
            Event::LeaderProbed { leader, term, is_refused } => {
                if is_refused {
                    self.suspect_leader(leader, term, "refuses connections");
                }
                self.failover.probe_dismissed(&mut self.timers);
            }
            Event::Messages { from, store, condition, messages } => {
                self.receive(from, store, condition, messages)
            }
            Event::Propose { command, deadline, reply } => self.admit_proposal(command, deadline, reply),
            Event::Query { stale, reply, .. } if self.refuses_read(stale) => {
                reply.send(Decision::Refused(Denial::Unhealthy));
            }
            Event::Query { query, stale: true, reply, .. } => {
                self.reads.serve(Read::new(query, reply), &mut self.applier, &mut self.timers, &self.context);
            }
            Event::Query { query, deadline, reply, .. } => {
                let id =
                    self.reads.admit(Read::new(query, reply), deadline, &mut self.request_ids, &self.context);
                self.step_if_some(id.map(Input::Read));
            }
            Event::Status { reply } => {
                if self.disk_space.measure(&self.raft, self.applier.state(), &self.context) {
                    self.update_capacity();
                }
                let _ = reply.send(self.status());
            }
            Event::Tuning { tuning, reply } => drop(reply.send(self.tune(tuning))),
            Event::CopyState { reply } => drop(reply.send(self.applier.state().copy())),
            Event::Inspect(inspect) => inspect(self.applier.state()),
            Event::Unreadable(error) => self.applier.report_unreadable(error),
            Event::SummedUp { index, recorded, read } => {
                if self.consistency.checksum_computed(index, recorded, read, &self.context) {
                    self.consistency.compare_with_announced(&self.raft, self.peers.conditions());
                }
            }
            Event::Transfer { to, reply } => {
                let id = self.request_ids.allocate();
                self.transfers.register(id, reply);
                self.step(Input::Transfer { id, to });
            }
            Event::Change { change, reply } => self.change_members(&change, reply),
            Event::SnapshotOffered { from, term, position, decision } => {
                if self.snapshot_receiver.offer(term, decision) {
                    self.step(Input::SnapshotOffered { from, term, position });
                }
            }
            Event::SnapshotReceived { from, staged, installed } => {
                let _ = installed.send(self.snapshot_received(from, staged));
            }
            Event::SnapshotSent { to, index, result } => self.snapshot_sent(to, index, result),
        }
    }

    /// Whether this node would answer from a corrupt state. A follower still names its leader.
    fn leads_with_corrupt_state(&self) -> bool {
        self.consistency.is_corrupt() && self.raft.is_leader()
    }

    /// Whether the state is unfit to answer a read.
    fn refuses_read(&self, is_stale: bool) -> bool {
        match is_stale {
            true => {
                self.raft.lacks_state()
                    || self.consistency.is_corrupt()
                    || self.contradictions.index(&self.raft).is_some()
            }
            false => self.leads_with_corrupt_state(),
        }
    }

    /// Transfers the leadership to a member that has not reported corruption. A rebuild gives it up anyway.
    fn hand_over_if_corrupt(&mut self) {
        if !self.leads_with_corrupt_state() || self.consistency.has_diverged() {
            return;
        }
        let successor = self.raft.membership().voters.iter().copied().find(|node| {
            let checksum = self.peers.conditions().verified(*node, &self.raft).and_then(|peer| peer.sum);
            *node != self.context.id
                && self.members.liveness().is_reachable(*node, &self.context)
                && self.can_lead(*node)
                && checksum.is_none_or(|checksum| !checksum.damaged)
        });
        if let Some(to) = successor {
            tracing::warn!(
                target: "eraft::node", node = %self.context.id, %to,
                "transferring the leadership, because this node's state is corrupt"
            );
            self.hand_over(to);
        }
    }

    /// Handles a batch of Raft messages from the peer `from`, which is running on the data directory `store`.
    fn receive(&mut self, from: NodeId, store: StoreId, condition: pb::Condition, messages: Vec<Message>) {
        let sender_differs = condition.differs_at != 0;
        let confirmed_config = condition.confirmed_config.filter(|_| self.raft.knows(from, store));
        self.shard_config.hear(confirmed_config, &self.raft);
        if self.peers.received(from, store, condition, &messages) {
            self.consistency.compare_with_announced(&self.raft, self.peers.conditions());
        }
        self.members.heard_from(from, store, &self.raft, &self.context);
        let is_log_full =
            self.capacity.update_log_full(&self.raft, self.applier.flushed_index(), &self.context.options);
        for mut message in messages {
            let fits = mutate!(self.context.mutants, self.disk_space.admit(&mut message, self.raft.log()),
                RoomExhaustedMemberFed => true);
            if (is_log_full || !fits) && has_entries(&message) {
                continue; // The leader treats the message as lost and resends the entries.
            }
            if failover::is_resignation(&message, self.raft.hard().term) && self.raft.knows(from, store) {
                self.suspect_leader(from, self.raft.hard().term, "has restarted or stepped down");
            }
            if self.members.log_regression().endangers_lost_entries(&message)
                || self.contradictions.is_from_contradicting_leader(from, &message, &self.raft)
                || self.spot_check.would_elect_minority(&message, sender_differs)
            {
                continue;
            }
            // The store ID is checked for each message, because the previous message may have changed the records.
            if !message.body.is_counted() || self.raft.knows(from, store) {
                self.contradictions.check(from, &message, self.peers.conditions(), &self.raft);
                let regression =
                    self.members.log_regression_mut().check(from, &message, &self.raft, &self.context);
                self.step_if_some(regression);
                self.step(Input::Message { from, message });
            }
        }
        self.continue_change();
    }

    /// Keeps a leader in office whose heartbeats wait behind a large entry on a slow link: this node restarts its election timer and
    /// replies. That is as safe as a duplicate of the leader's first heartbeat, because it commits nothing and confirms no read.
    fn count_as_heartbeat(&mut self, from: NodeId) {
        if self.raft.leader() == Some(from) {
            let body = Body::Heartbeat { commit: Index(0), round: 0 };
            self.step(Input::Message { from, message: Message { term: self.raft.hard().term, body } });
        }
    }

    /// Checks whether the process of `peer` has died, if this node follows it.
    fn probe_leader(&mut self, peer: NodeId) {
        let (term, is_followed) = (self.raft.hard().term, self.raft.leader() == Some(peer));
        let Some(address) = self.peers.address_of(peer).filter(|_| is_followed) else { return };
        let probe = failover::probe(peer, address, &self.context);
        let probe = self.context.surroundings.buggify.park_after(Box::pin(probe), Point::ParkLeaderProbed);
        self.inbox.spawn(async move { Event::LeaderProbed { leader: peer, term, is_refused: probe.await } });
        self.failover.probe_started(term, &mut self.timers, &self.context);
    }

    /// Starts a fast failover if this node still follows `leader` in `term`.
    fn suspect_leader(&mut self, leader: NodeId, term: Term, evidence: &str) {
        if self.raft.suspect_leader(leader, term) {
            tracing::info!(
                target: "eraft::node",
                node = %self.context.id, %leader,
                "fast failover: the leader {evidence}"
            );
            self.context.observer.leader_suspected(self.context.id, leader);
            let is_slow = self.is_named_slow(leader, self.context.id);
            self.failover.start_election(leader, is_slow, &self.raft, &mut self.timers, &self.context);
        }
    }

    /// Called when the core has started. The only member of a group elects itself, and a former leader tells its
    /// followers to elect a successor.
    pub(super) fn hasten_first_election(&mut self) {
        let mut peers = self.raft.membership().members();
        peers.remove(&self.context.id);
        if peers.is_empty() {
            self.step(Input::Timeout(Timer::Election));
        } else if let Some(message) = failover::resignation(&self.raft) {
            peers.into_iter().for_each(|peer| self.send(peer, message.clone()));
        }
    }

    /// Handles the client requests that no longer wait for a failover.
    pub(super) fn release_requests(&mut self) {
        for event in self.failover.release(&self.timers) {
            self.handle(event);
        }
    }

    /// Queues a proposal, or rejects it immediately if its deadline has passed or applying has fallen behind.
    fn admit_proposal(&mut self, command: Bytes, deadline: Moment, reply: Answer<AnyReply>) {
        let now = self.context.now();
        if now >= deadline {
            return reply.send(Decision::Refused(Denial::Deadline));
        }
        // Another check may find a majority, or show that a read error has passed.
        if self.leads_with_corrupt_state() && command != MARK {
            return reply.send(Decision::Refused(Denial::Unhealthy));
        }
        let is_overloaded = self.applier.is_overloaded(&self.context.options);
        let is_rejected = mutate!(self.context.mutants, is_overloaded,
            RoomDeletesRefused => is_overloaded || self.capacity.full(&self.raft).is_some());
        if is_rejected {
            return reply.send(Decision::Refused(Denial::Overloaded));
        }
        let reply = mutate!(self.context.mutants, reply, KvReplyBeforeLog =>
            super::applier::mutated::reply_before_log(&self.applier, self.raft.log().last(), &command, reply));
        self.proposals.enqueue(self.request_ids.allocate(), command, reply, now);
    }

    /// Hands the queued proposals to the core, unless their batch is still growing.
    pub(super) fn propose_queued(&mut self) {
        let buggify = &self.context.surroundings.buggify;
        let batch = self.proposals.take_batch(&self.raft, self.log_writer.is_writing(), buggify);
        self.step_if_some(batch.map(Input::Propose));
    }

    /// Switches to a new tuning, or returns why it is invalid. Running timers are restarted, so that a shortened
    /// timeout takes effect without waiting for the old one.
    fn tune(&mut self, tuning: Tuning) -> Result<(), String> {
        let options = self.context.options.tuned(tuning);
        options.check()?;
        self.context.options = options;
        for timer in [Timer::Heartbeat, Timer::Election] {
            if self.timers.is_armed(Alarm::Raft(timer)) {
                self.effects.push(Effect::Arm(timer));
            }
        }
        Ok(())
    }

    fn change_members(&mut self, change: &Change, reply: ChangeReply) {
        if !self.raft.is_leader() {
            let _ = reply.send(Err(ChangeError::NotLeader(self.raft.leader())));
        } else if let Some(node) = change.disk_gone {
            let _ = reply.send(self.retire_store(node, change).map(|()| None));
        } else {
            let input =
                self.members.begin_change(change, reply, &self.raft, &mut self.request_ids, &self.context);
            self.step_if_some(input);
        }
    }

    fn continue_change(&mut self) {
        let input = self.members.continue_change(&self.raft, &mut self.request_ids, &self.context);
        self.step_if_some(input);
    }

    /// Records in the log that the disk of `node` is lost.
    fn retire_store(&mut self, node: NodeId, change: &Change) -> Result<(), ChangeError> {
        let input =
            self.members.retire_store(node, change, &self.raft, &self.snapshot_sender, &self.context)?;
        let Some(input) = input else { return Ok(()) };
        self.step(input);
        // The core ignores the input while another change is in progress.
        let is_recorded = self.raft.membership().store_of(node) == Some(StoreId(0));
        if is_recorded { Ok(()) } else { Err(ChangeError::Busy) }
    }

    /// Handles the end of an incoming snapshot stream, and returns the result for its sender.
    fn snapshot_received(&mut self, from: NodeId, staged: Result<Staged, String>) -> Result<(), String> {
        let (term, base) = self.snapshot_receiver.stream_ended(staged, &mut self.timers, &self.context)?;
        self.step(Input::SnapshotReceived { from, term, base });
        if self.effects.iter().any(|effect| matches!(effect, Effect::RefuseSnapshot { .. })) {
            self.snapshot_receiver.reject_staged(&mut self.timers, &self.context);
            return Err("the snapshot is not newer than the local state".to_owned());
        }
        Ok(())
    }

    /// Handles the end of an outgoing snapshot stream.
    pub(super) fn snapshot_sent(&mut self, to: NodeId, index: Index, result: Result<bool, SendError>) {
        if !self.snapshot_sender.stream_ended(to, &result, &mut self.timers, &self.context) {
            return;
        }
        let installed = matches!(result, Ok(true)).then_some(index);
        if let Err(SendError::Unreadable(error)) = result
            && !eraft_storage::is_resource_error(&error)
        {
            self.applier.report_unreadable(error);
        }
        self.step(Input::SnapshotSent { to, installed });
    }

    pub(super) async fn fire_timers(&mut self) -> Result<(), ReplicaError> {
        if let Some(exit) = self.members.state().exit() {
            return Err(ReplicaError::Inconsistent(exit.to_string()));
        }
        while let Some(alarm) = self.timers.pop_due(self.context.now()) {
            match alarm {
                Alarm::Raft(timer) => self.tick(timer),
                // Executing the effects arms the flush timer again.
                Alarm::Flush if self.context.forces(Point::SlowFlush) => {}
                Alarm::Flush => self.applier.start_flush(&mut self.timers, &self.context),
                Alarm::ReleaseSnapshot => self.snapshot_sender.release_if_unused(),
                Alarm::DeletePartialSnapshot if self.snapshot_receiver.uses_staging_store() => {}
                Alarm::DeletePartialSnapshot => {
                    state_stores::delete(self.state_stores.next_name(), &self.context)
                }
                Alarm::RetryReads => self.reads.retry_deferred(),
                Alarm::Campaign => {
                    if self.failover.take_turn(&self.raft, &mut self.timers, &self.context) {
                        self.step(Input::Timeout(Timer::Election));
                    }
                }
                Alarm::ReleaseRequests => {} // The loop releases them once this alarm is no longer armed.
            }
            self.execute_effects().await?;
        }
        Ok(())
    }

    /// Delivers an election or heartbeat timeout to the core, and runs the components' periodic checks.
    pub(super) fn tick(&mut self, timer: Timer) {
        self.step_if_some(self.members.check_removed(&self.raft, &self.peers, &self.context));
        if self.members.state().is_removed() || self.raft.membership().has_lost(self.context.id) {
            self.shard_config.note_removal();
        }
        let is_election = timer == Timer::Election;
        if is_election && self.postpones_election_timeout() {
            self.timers.prolong_election(&self.context);
        } else {
            if is_election && !self.raft.is_leader() {
                self.timers.backoff.timed_out(self.raft.hard().term);
            }
            self.step(Input::Timeout(timer));
        }
        if is_election && !self.raft.is_leader() {
            self.transfers.election_timed_out();
        }
        self.continue_change();
        let records = self.members.update_records(&self.raft, &self.snapshot_sender, &self.context);
        self.step_if_some(records);
        self.update_capacity();
        self.consistency.evaluate(
            &self.raft,
            self.peers.conditions(),
            self.members.liveness(),
            &self.context,
        );
        self.hand_over_if_corrupt();
        if mutate!(self.context.mutants, self.raft.is_leader(), CopiesHashesNotCompared => false) {
            self.spot_check.announce(self.sample());
            self.consistency.request_after(SpotCheck::reported(&self.raft, self.peers.conditions()));
        }
        self.contradictions.announce_lacked(&self.raft, self.peers.conditions());
        if self.consistency.poll_due(self.raft.is_leader(), &self.context) {
            let id = self.request_ids.allocate();
            self.step(Input::Propose(vec![(id, MARK.into())]));
        }
    }

    fn sample(&self) -> Sample {
        Sample { applied: self.applier.applied().index, hash: self.applier.replica_hash() }
    }

    /// On a follower, compares the state with the hash that the leader has announced. Also stores the findings about its log.
    pub(super) async fn compare_with_leader(&mut self) -> Result<(), ReplicaError> {
        let announced = |leader| self.peers.conditions().verified(leader, &self.raft)?.state;
        if let Some(announced) = self.raft.leader().and_then(announced)
            && self.spot_check.compare(self.sample(), announced)
        {
            self.contradictions.state_confirmed(self.applier.applied().index);
        }
        self.contradictions.update(&self.raft);
        self.members.log_regression_mut().store(&self.raft, &self.context).await?;
        self.publish_contradiction();
        Ok(self.contradictions.store(&self.context).await?)
    }

    pub(super) fn publish_contradiction(&mut self) {
        mutate!(self.context.mutants, (), CopiesContradictedMemberCampaigns => return);
        self.spot_check.set_contradicted(self.contradictions.index(&self.raft));
    }

    /// Measures the free disk space if that is due, and acts on the result.
    pub(super) fn watch_disk_space(&mut self) {
        if self.disk_space.poll(&self.raft, self.applier.state(), &self.context) {
            self.update_capacity();
            self.hand_over_if_exhausted();
        }
    }

    pub(super) fn update_capacity(&self) {
        self.capacity.update(
            self.applier.state(),
            &self.raft,
            self.peers.conditions(),
            self.members.liveness(),
            &self.context,
        );
    }

    /// Handles a successful log write: sends the messages that waited for it, and then reports it to the core.
    pub(super) fn log_written(&mut self, write: LogWrite) {
        let id = self.log_writer.mark_durable(write, &self.context);
        if let Some((ended, took)) = self.log_writer.last_write() {
            self.latencies.log_written(took, ended);
        }
        while let Some((to, message)) = self.log_writer.pop_released() {
            self.send(to, message);
        }
        self.step(Input::Persisted(id));
    }

    pub(super) fn start_compaction(&mut self) {
        let flushed = self.applier.flushed_index();
        let batch = self.compactor.start(self.raft.log(), flushed, &mut self.snapshot_sender, &self.context);
        self.step_if_some(batch);
    }

    pub(super) fn continue_compaction(&mut self) {
        if self.compactor.is_start_due() {
            return self.start_compaction();
        }
        let batch = self.compactor.resume(self.raft.log(), self.applier.flushed_index(), &self.context);
        self.step_if_some(batch);
    }

    fn step_if_some(&mut self, input: Option<Input>) {
        if let Some(input) = input {
            self.step(input);
        }
    }

    /// Steps the core, and tells the components if this node has gained or lost leadership. The core's effects are only
    /// queued; [`Self::execute_effects`] executes them.
    pub(super) fn step(&mut self, input: Input) {
        let (first_effect, was_leader) = (self.effects.len(), self.raft.is_leader());
        let observed = self.context.observer.wants_inputs().then(|| input.clone());
        let applied = self.applier.applied().index;
        self.catch_up.track(&input, &self.raft, self.peers.conditions(), applied, &self.context);
        self.raft.step(input, &mut self.effects);
        self.timers.backoff.stepped(&self.raft);
        if !was_leader && self.raft.is_leader() {
            self.catch_up.announce_commit(&self.raft);
            self.members.became_leader(self.context.now());
            self.spot_check.reset();
            self.update_capacity();
        }
        self.proposals.record_progress(self.raft.commit(), self.raft.durable(), || self.context.now());
        let (input, effects) = (observed.as_ref(), &self.effects[first_effect..]);
        self.context.observe(&Observed::Stepped { input, effects, raft: &self.raft });
        self.contradictions.stepped(&self.raft, effects);
        self.failover.stepped(&self.raft, effects, &mut self.timers, &self.context);
        if was_leader && !self.raft.is_leader() {
            for reply in self.proposals.leadership_lost() {
                self.transfers.report_unknown(reply, self.raft.leader());
            }
        }
    }
}
