//! The driver's inputs: events in batches, timers, and the steps of the core.

use super::{Alarm, Answer, Decision, Denial, Driver, Event, Read, ReplicaError};
use crate::replica::snapshots::BUSY;
use eraft_base::mutants::{MutantId, planted};
use eraft_env::buggify::Point;
use eraft_env::observe::Event as Observed;
use eraft_env::timers::Moment;
use eraft_env::trace::Stages;
use eraft_machine::StateMachine;
use eraft_raft::{Body, Config, Effect, Input, RequestId, Role};

use bytes::Bytes;

impl<M: StateMachine> Driver<M> {
    /// Handles `event` and what else is in the inbox, up to a bound. Consecutive proposals are handed to the core
    /// together.
    pub(super) async fn take(&mut self, event: Event<M>) -> Result<(), ReplicaError> {
        let mut next = Some(event);
        let is_short = self.surroundings.buggify.forces(Point::ShortBatch);
        for _ in 0..if is_short { 1 } else { self.options.inbox_batch_max } {
            let Some(event) = next.take().or_else(|| self.inbox.try_recv().ok()) else { break };
            if let Event::Identities(news) = event {
                self.learn_identities(news).await?;
                continue;
            }
            let Event::Propose { command, deadline, reply } = event else {
                self.propose();
                self.handle(event);
                self.execute().await?;
                continue;
            };
            self.admit(command, deadline, reply);
        }
        self.propose();
        Ok(())
    }

    /// Hands the admitted proposals to the core, unless [`Self::gathers`] holds them back.
    pub(super) fn propose(&mut self) {
        if !self.admitted.is_empty() && !self.gathers() {
            let proposals = std::mem::take(&mut self.admitted);
            self.step(Input::Propose(proposals));
        }
    }

    /// Whether proposals wait until the log is written, as many as one append takes. None of them could be applied before that
    /// anyway. So they share a message to each follower, an answer and a sync, which take most of the processor's time for a
    /// small command. What the core refuses because it is full does not wait.
    fn gathers(&self) -> bool {
        let Config { append_entries_max, append_bytes_max, .. } = *self.raft.config();
        self.writing.is_some()
            && matches!(self.raft.role(), Role::Leader(leader) if !self.raft.is_full(leader))
            && self.admitted.len() < append_entries_max
            && self.admitted.iter().map(|(_, command)| command.len()).sum::<usize>() < append_bytes_max
            && self.surroundings.buggify.usually(Point::GatheredProposals)
    }

    /// Admits a proposal, or rejects it immediately if its deadline has passed or applying has fallen behind.
    fn admit(&mut self, command: Bytes, deadline: Moment, reply: Answer<M::Reply>) {
        let now = self.surroundings.clock.now();
        let denial = if now >= deadline {
            Denial::Deadline
        } else if self.lags() || self.refuses_all() {
            Denial::Overloaded
        } else {
            let id = self.request_id();
            let reply = self.or_planted_reply(&command, reply);
            self.proposing.insert(id, (now, reply));
            self.admitted.push((id, command));
            return;
        };
        reply.send(Decision::Refused(denial));
    }

    /// Whether no command is taken at all. Only the planted bug `room.deletes_refused` does that.
    fn refuses_all(&self) -> bool {
        self.raft.config().mutants.is(MutantId::RoomDeletesRefused) && self.full().is_some()
    }

    /// Returns what takes the outcome of a proposal. With the planted bug `kv.reply_before_log` the reply is computed
    /// before the entry is in the log.
    fn or_planted_reply(&self, command: &Bytes, reply: Answer<M::Reply>) -> Answer<M::Reply> {
        if !self.raft.config().mutants.is(MutantId::KvReplyBeforeLog) {
            return reply;
        }
        let at = self.raft.log().last();
        let Ok((_, early)) = self.machine.apply(&self.state, at, command) else { return reply };
        Answer::then(move |decision, stages| {
            let decision = match decision {
                Decision::Done(_, index) => Decision::Done(early, index),
                other => other,
            };
            reply.send_after(stages, decision);
        })
    }

    pub(super) fn request_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    pub(super) fn handle(&mut self, event: Event<M>) {
        match event {
            Event::PeerOpened { from } => {
                self.transport.peer_opened(from);
                self.conditions.remove(&from); // the new stream begins with it
                if let Some(sending) = self.sending.get(&from) {
                    sending.reopened.notify_waiters();
                }
            }
            Event::Identities(_) | Event::Fenced => {} // the loop handles them, because they write to disk
            Event::SummedUp { index, recorded, read } => self.summed_up(index, recorded, read),
            Event::Messages { from, store, condition, messages } => {
                // All messages bring it, because an earlier stream may still bring what has changed since.
                let condition = (store, condition);
                if self.conditions.get(&from) != Some(&condition) {
                    self.conditions.insert(from, condition);
                    self.heed_majority();
                }
                if messages.iter().any(|message| !message.body.is_request()) {
                    self.transport.answered(from);
                }
                if self.raft.is_leader() {
                    self.hears(from, store);
                }
                let is_full = self.log_is_full();
                self.condition.tell(|told| told.log_full = is_full);
                for message in messages {
                    if is_full && matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
                    {
                        continue; // as if it were lost: the leader sends it again
                    }
                    // Asked for each message: the one before may have made this leader record another data directory.
                    if !message.body.is_counted() || self.raft.knows(from, store) {
                        self.look_whether_it_forgot(from, &message.body);
                        self.step(Input::Message { from, message });
                    }
                }
            }
            Event::Propose { command, deadline, reply } => {
                self.admit(command, deadline, reply);
                self.propose();
            }
            Event::Query { stale: true, reply, .. } if self.raft.lacks_state() => {
                reply.send(Decision::Refused(Denial::Unhealthy));
            }
            Event::Query { query, stale: true, reply, .. } => {
                self.serve(Read { query, reply, stages: Stages::default() });
            }
            Event::Query { query, deadline, reply, .. } => {
                let now = self.surroundings.clock.now();
                if now >= deadline {
                    reply.send(Decision::Refused(Denial::Deadline));
                    return;
                }
                if self.reads.len() >= self.options.reads_max {
                    reply.send(Decision::Refused(Denial::Overloaded));
                    return;
                }
                let id = self.request_id();
                let stages = Stages { taken: Some(now), ..Stages::default() };
                self.reading.push_back((id, Read { query, reply, stages }));
                self.step(Input::Read(id));
            }
            Event::Status { reply } => {
                let _ = reply.send(self.status());
            }
            Event::Tuning { tuning, reply } => {
                let _ = reply.send(self.tune(tuning));
            }
            Event::CopyState { reply } => {
                let _ = reply.send(self.state.copy());
            }
            Event::Unreadable(error) => self.failure = Some(error.into()),
            Event::Transfer { to, reply } => {
                let id = self.request_id();
                self.transferring.insert(id, reply);
                self.step(Input::Transfer { id, to });
            }
            Event::Change { change, reply } => self.change_members(&change, reply),
            Event::SnapshotOffered { from, term, position, decision } => {
                if self.receiving.is_some() || self.offer.is_some() {
                    // The stream of an earlier leader may be dead, so it is given up after a shorter silence. The later
                    // leader offers its snapshot again soon.
                    if let Some((earlier, superseding)) = &mut self.receiving
                        && *earlier < term
                    {
                        *superseding = None;
                    }
                    let _ = decision.send(Err(BUSY.to_owned()));
                    return;
                }
                self.offer = Some((term, decision));
                self.step(Input::SnapshotOffered { from, term, position });
            }
            Event::SnapshotReceived { from, staged, installed } => {
                self.receiving = None;
                let staged = match staged {
                    Ok(staged) => staged,
                    Err(reason) => {
                        self.keep_leftover();
                        let _ = installed.send(Err(reason));
                        return;
                    }
                };
                let (term, base) = (staged.term, staged.base.clone());
                self.staged = Some(staged);
                self.step(Input::SnapshotReceived { from, term, base });
                let refused =
                    self.effects.iter().any(|effect| matches!(effect, Effect::RefuseSnapshot { .. }));
                if refused {
                    self.staged = None;
                    self.keep_leftover();
                }
                let outcome = if refused {
                    Err("the snapshot is not newer than the local state".to_owned())
                } else {
                    Ok(())
                };
                let _ = installed.send(outcome);
            }
            Event::SnapshotSent { to, index, result } => self.snapshot_sent(to, index, result),
        }
    }

    pub(super) async fn fire_timers(&mut self) -> Result<(), ReplicaError> {
        if let Some(why) = self.membership_state.turned_away.for_good() {
            return Err(ReplicaError::Inconsistent(why));
        }
        while let Some(alarm) = self.wheel.pop(self.surroundings.clock.now()) {
            match alarm {
                Alarm::Raft(timer) => {
                    self.look_whether_removed();
                    self.step(Input::Timeout(timer));
                    self.end_late_handover(timer);
                    self.identify_members();
                    self.look_at_room();
                    self.judge_sums();
                    self.compare_if_due();
                }
                // A flush that is put off is armed again after the next event.
                Alarm::Flush if self.surroundings.buggify.forces(Point::SlowFlush) => {}
                Alarm::Flush => self.start_flush(),
                Alarm::ReleaseSnapshot => self.release_snapshot(),
                Alarm::DropLeftover => self.drop_leftover(),
                Alarm::Reads => self.resume_reads(),
            }
            self.execute().await?;
        }
        Ok(())
    }

    pub(super) fn step(&mut self, input: Input) {
        let before = self.effects.len();
        let led = self.raft.is_leader();
        let copy = self.observer.wants_inputs().then(|| input.clone());
        self.track_catch_up(&input);
        self.raft.step(input, &mut self.effects);
        if !led && self.raft.is_leader() {
            self.announce_commit();
            self.heard.clear();
            self.outdated.clear();
            self.log_regression = Default::default();
            self.leads_since = self.surroundings.clock.now();
            self.look_at_room();
        }
        if !self.proposed.is_empty() {
            let now = || self.surroundings.clock.now();
            self.timed.advanced(self.raft.commit(), self.raft.durable(), now);
        }
        let (input, effects) = (copy.as_ref(), &self.effects[before..]);
        self.observer.observe(self.identity.id, &Observed::Stepped { input, effects, raft: &self.raft });
        planted!(self.raft.config().mutants, KvReplyOfAnother => return);
        if led && !self.raft.is_leader() {
            // The next leader may commit these proposals or overwrite them. The clients' retries find out.
            self.timed.deposed();
            for (_, _, reply) in std::mem::take(&mut self.proposed).into_values() {
                self.lose(reply);
            }
        }
    }
}
