//! Executes the Raft core's effects: writes, sends, timers and replies.

use tokio::sync::oneshot;

use super::super::fencing::adopt::identities_in;
use super::super::options::ms;
use super::super::pointer;
use super::{Alarm, Driver, Read, ReplicaError, SnapshotOrder, TransferError};
use eraft_base::mutants::planted;
use eraft_base::types::{Index, NodeId};
use eraft_env::buggify::Point;
use eraft_env::observe::Measured;
use eraft_machine::StateMachine;
use eraft_raft::{Body, Effect, Entry, Input, Message, Payload, RequestId, Role, Timer, WriteId};

impl<M: StateMachine> Driver<M> {
    pub(super) async fn execute(&mut self) -> Result<(), ReplicaError> {
        while !self.effects.is_empty() {
            let mut installed = None;
            for effect in std::mem::take(&mut self.effects) {
                if let Effect::Apply(entries) = &effect {
                    for news in entries.iter().filter_map(identities_in) {
                        self.learn_identities(news).await?;
                    }
                }
                if let Effect::InstallSnapshot { base } = effect {
                    planted!(self.raft.config().mutants, SnapshotLogResetFirst => {
                        installed = Some(base);
                        continue;
                    });
                    self.install(base).await?;
                } else {
                    self.perform(effect)?;
                }
            }
            if let Some(base) = installed {
                self.reset_log_first().await?;
                self.install(base).await?;
            }
        }
        let leads = matches!(self.raft.role(), Role::Leader(_));
        self.leadership.set(leads.then_some(self.raft.hard().term));
        if let Some(leader) = self.raft.leader() {
            for reply in self.transferred.drain(..) {
                let _ = reply.send(Ok(leader));
            }
        }
        self.follow_handover();
        self.drop_damaged();
        self.apply_some()
    }

    pub(super) fn perform(&mut self, effect: Effect) -> Result<(), ReplicaError> {
        let mutants = self.raft.config().mutants;
        match effect {
            Effect::Persist(persist) => {
                let names = |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
                if persist.truncate.is_some() || persist.base.is_some() || persist.append.iter().any(names) {
                    self.follow_members();
                }
                self.persists.push(persist);
            }
            Effect::Send { to, message, after } => {
                let mut awaited = after.filter(|id| *id > self.written);
                planted!(mutants, DiskReplyBeforeSync => awaited = None);
                match awaited {
                    Some(id) => self.waiting_sends.push_back((id, to, message)),
                    None => self.send(to, message),
                }
            }
            Effect::Apply(entries) => self.unapplied.extend(entries),
            Effect::Proposed { id, position } => {
                let Some((taken, reply)) = self.proposing.remove(&id) else { return Ok(()) };
                // The leader may have been deposed in the same batch of events. Then nothing would answer this proposal
                // later.
                let mut leads = self.raft.is_leader() && self.raft.hard().term == position.term;
                planted!(mutants, KvReplyOfAnother => leads = true);
                if leads {
                    self.proposed.insert(position.index, (position.term, taken, reply));
                } else {
                    self.lose(reply);
                }
            }
            Effect::ReadReady { id, index } => {
                if let Some(mut read) = self.decided_read(id) {
                    read.stages.committed = Some(self.surroundings.clock.now());
                    self.reads.push_back((index, read));
                }
            }
            Effect::Refused { id, reason } => {
                if let Some((_, reply)) = self.proposing.remove(&id) {
                    self.refuse(reply, reason);
                } else if let Some(Read { reply, .. }) = self.decided_read(id) {
                    self.refuse(reply, reason);
                } else if let Some(reply) = self.transferring.remove(&id) {
                    let _ = reply.send(Err(reason.into()));
                } else if let Some((_, reply)) = self.changing.remove(&id) {
                    let _ = reply.send(Err(reason.into()));
                }
            }
            Effect::Changing { id } => {
                if let Some((added, reply)) = self.changing.remove(&id) {
                    let _ = reply.send(Ok(added));
                }
            }
            Effect::TransferEnded { id, given_up } => match self.transferring.remove(&id) {
                Some(reply) if given_up => drop(reply.send(Err(TransferError::GivenUp))),
                waiting => self.transferred.extend(waiting),
            },
            Effect::Arm(timer) => {
                let delay_ms = match timer {
                    Timer::Heartbeat => self.options.heartbeat_ms,
                    Timer::Election if self.surroundings.buggify.forces(Point::EarlyElection) => {
                        self.options.heartbeat_ms
                    }
                    Timer::Election => {
                        let (low, mut high) = self.options.election_timeout_ms;
                        planted!(mutants, ElectionTimerNotRandomised => high = low);
                        self.election_draws.next().between(low, high)
                    }
                };
                let at = self.surroundings.clock.now().after(ms(delay_ms));
                planted!(mutants, AsyncStaleTimeout =>
                if timer == Timer::Election && self.wheel.is_armed(&Alarm::Raft(timer)) {
                    return Ok(());
                });
                self.wheel.arm(Alarm::Raft(timer), at);
            }
            Effect::Disarm(timer) => self.wheel.disarm(&Alarm::Raft(timer)),
            Effect::SendSnapshot { to, term } => self.send_snapshot(to, term)?,
            Effect::AcceptSnapshot { .. } => {
                if let Some((term, decision)) = self.offer.take() {
                    let name = pointer::store_name(self.state_number + 1);
                    let (superseding, superseded) = oneshot::channel();
                    if decision.send(Ok(SnapshotOrder { name, superseded })).is_ok() {
                        self.receiving = Some((term, Some(superseding)));
                        self.wheel.disarm(&Alarm::DropLeftover);
                    }
                }
            }
            Effect::RefuseSnapshot { .. } => {
                if let Some((_, decision)) = self.offer.take() {
                    let _ = decision.send(Err(
                        "the snapshot is not newer than the local state, or is not from the current leader"
                            .to_owned(),
                    ));
                }
            }
            Effect::InstallSnapshot { .. } => {} // `execute` awaits it
        }
        Ok(())
    }

    /// Takes the read `id`, which the core has decided about: nearly always the first one.
    fn decided_read(&mut self, id: RequestId) -> Option<Read<M>> {
        let place = self.reading.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.reading.remove(place).map(|(_, read)| read)
    }

    fn send(&mut self, to: NodeId, message: Message) {
        if self.is_dropped_by(to, &message) {
            return;
        }
        let mut delivered = None;
        planted!(self.raft.config().mutants, AsyncDropIsDelivery =>
        if let Body::Append { previous, entries, .. } = &message.body {
            delivered = Some(Index(previous.index.0 + entries.len() as u64));
        });
        let term = message.term;
        let is_queued = self.transport.send(to, message);
        if let Some(matched) = delivered.filter(|_| !is_queued) {
            let message = Message { term, body: Body::AppendAccepted { matched } };
            self.raft.step(Input::Message { from: to, message }, &mut self.effects);
        }
    }

    /// Whether `message` has entries, and `to` has said that its log is full: it would drop them. They would be sent again after
    /// each of its answers to heartbeats, up to a megabyte each time.
    pub(super) fn is_dropped_by(&self, to: NodeId, message: &Message) -> bool {
        matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
            && self
                .conditions
                .get(&to)
                .is_some_and(|(store, condition)| condition.log_full && self.raft.knows(to, *store))
    }

    /// The planted bug `snapshot.log_reset_first`: resets the log before the switch to the snapshot instead of after
    /// it.
    async fn reset_log_first(&mut self) -> Result<(), ReplicaError> {
        if let Some((id, writing)) = self.writing.take() {
            writing.await?;
            self.persisted(id);
        }
        self.submit_writes();
        if let Some((id, writing)) = self.writing.take() {
            writing.await?;
            self.persisted(id);
        }
        Ok(())
    }

    pub(super) fn submit_writes(&mut self) {
        if self.writing.is_some() || self.persists.is_empty() {
            return;
        }
        let is_short = self.persists.len() > 1 && self.surroundings.buggify.forces(Point::ShortWrite);
        let count = if is_short { 1 } else { self.persists.len() };
        let id = self.persists[count - 1].id;
        let write = self.log_store.write(&self.persists[..count]);
        self.persists.drain(..count);
        self.writing = Some((id, write));
        self.writing_since = self.observer.wants_times().then(|| self.surroundings.clock.now());
    }

    pub(super) fn persisted(&mut self, id: WriteId) {
        self.written = id;
        if let Some(since) = self.writing_since.take() {
            let time = self.surroundings.clock.now().since(since);
            self.observer.took(self.identity.id, Measured::LogSync, time);
        }
        while let Some((after, ..)) = self.waiting_sends.front()
            && *after <= id
        {
            let (_, to, message) = self.waiting_sends.pop_front().expect("there is a first one");
            self.send(to, message);
        }
        self.step(Input::Persisted(id));
    }
}
