//! Answers lookups and polls for events. Both make the shard keep what they ask for, if it does not yet.

use std::time::Duration;

use bytes::Bytes;

use super::signals::Signal;
use super::{stamp, state_at};
use crate::replica::Denial;
use crate::service::machines::kv::query_of;
use crate::service::machines::services::NodePipeline;
use crate::service::pipeline::replies::{accepted, denied, refusal_of};
use crate::service::{DEADLINE_MS_MAX, Refusal, Served as _};
use eraft_base::types::{Index, ShardId, Term};
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::StateMachine as _;
use eraft_machine::kv::KvMachine;
use eraft_machine::txn::{self, event_key, events_in, history_at, history_for};
use eraft_machine::view::{View, ViewError, Within};
use eraft_proto::kv::{self, command, done, lookup, reply};
use eraft_proto::txn as pb;
use eraft_proto::txn::Form;
use eraft_proto::txn::step::Kind;

/// A result, or the reply that ends the request instead.
pub(super) type Continued<T> = Result<T, Box<kv::Reply>>;

/// A request to one shard.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub id: u64,
    pub shard: Option<ShardId>,
    pub deadline: Moment,
}

impl NodePipeline {
    pub(crate) async fn lookup(
        &self,
        id: u64,
        lookup: kv::Lookup,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> kv::Reply {
        self.try_lookup(Asked { id, shard, deadline }, lookup).await.unwrap_or_else(|reply| *reply)
    }

    async fn try_lookup(&self, asked: Asked, lookup: kv::Lookup) -> Continued<kv::Reply> {
        let (form, refused) = (lookup.form(), |refusal| refusal_of(asked.id, refusal));
        let read = lookup.read.ok_or_else(|| refused(Refusal::malformed("the lookup contains no read")))?;
        let is_stale = matches!(&read, lookup::Read::Get(get) if get.stale);
        let (query, term) = (query_of(read), self.handle.leadership().term());
        if !is_stale {
            self.catch_up_with(asked).await?;
        }
        loop {
            let query = query.clone();
            let answer = self.read_shard(asked, move |view, state| {
                if state.first_version == 0
                    && !lookup.is_passive
                    && matches!(form, Form::Items | Form::Versions)
                {
                    return Ok(None);
                }
                let answer = KvMachine::default().read(view, &query)?;
                let mut answer = if is_stale { Some(answer) } else { txn::unlocked(view, &query, answer)? };
                answer.iter_mut().try_for_each(|answer| txn::describe(view, &state, &query, answer, form))?;
                Ok(Some(answer))
            });
            let answer = answer.await?;
            if !is_stale {
                self.check_leadership(asked, term)?;
            }
            let Some(answer) = answer else {
                self.track(asked, None).await?;
                continue;
            };
            let answer =
                answer.ok_or_else(Refusal::locked).and_then(|answer| KvMachine::answered(answer, Index(0)));
            return Ok(answer.map_or_else(refused, |(result, _)| accepted(asked.id, result, 0)));
        }
    }

    pub(crate) async fn poll_events(
        &self,
        id: u64,
        poll: pb::Poll,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> kv::Reply {
        let (asked, wait) =
            (Asked { id, shard, deadline }, Duration::from_millis(poll.wait_ms.min(DEADLINE_MS_MAX)));
        let events = match poll.after {
            Some(after) => self.await_events(asked, after, poll.prefix, wait).await,
            None => self.start_events(asked, poll.prefix).await,
        };
        events.map_or_else(|reply| *reply, |events| accepted(id, done::Result::Events(events), 0))
    }

    /// Returns the current cursor, from which on the shard keeps the events of `prefix`.
    async fn start_events(&self, asked: Asked, prefix: Bytes) -> Continued<pb::Events> {
        let term = self.handle.leadership().term();
        self.catch_up_with(asked).await?;
        loop {
            let mut state = self.read_shard(asked, |_, state| Ok(state)).await?;
            self.check_leadership(asked, term)?;
            state.log_version = state.log_version.max(super::log_version(&self.handle));
            if let Some(history) = history_for(&state, &prefix, self.handle.mutants()) {
                self.services.monitor.watched(asked.shard, &history, self.surroundings.clock.now());
                return Ok(pb::Events { events: Vec::new(), next: history.next_event });
            }
            self.track(asked, Some(prefix.clone())).await?;
        }
    }

    async fn await_events(
        &self,
        asked: Asked,
        after: pb::Cursor,
        prefix: Bytes,
        wait: Duration,
    ) -> Continued<pb::Events> {
        let (clock, mutants) = (&self.surroundings.clock, self.handle.mutants());
        if self.services.change_logs.is_none() {
            return Err(
                refusal_of(asked.id, Refusal::not_served("this node does not support watches")).into()
            );
        }
        let (until, term) = (clock.now().after(wait).min(asked.deadline), self.handle.leadership().term());
        // Events are committed, so only their absence needs a confirmed leader. Followers return none, because the leader has to
        // know which histories are in use.
        let mut is_confirmed = false;
        loop {
            let (monitor, prefix, now) = (self.services.monitor.clone(), prefix.clone(), clock.now());
            let read = self.read_shard(asked, move |view, state| {
                let Some(history) = history_at(view, &state, after, mutants)?.filter(|_| term.is_some())
                else {
                    return Ok((pb::Events::default(), 0, None));
                };
                monitor.watched(asked.shard, &history, now);
                let lag = history.next_event.unwrap_or_default().number - after.number;
                let signal = (lag == 0)
                    .then(|| monitor.signals.subscribe(asked.shard, event_key(&history, after.number)));
                Ok((events_in(view, &state, &history, after.number, &prefix, mutants)?, lag, signal))
            });
            let read = read.await;
            if !matches!(read, Ok((pb::Events { next: Some(_), .. }, 1.., _))) {
                if !std::mem::replace(&mut is_confirmed, true) {
                    self.catch_up_with(asked).await?;
                    continue;
                }
                self.check_leadership(asked, term)?;
            }
            match read? {
                (.., Some(signal)) if clock.now() < until => self.await_signal(signal, term, until).await,
                (events, lag, _) => {
                    self.services.monitor.polled(events.next.map(|_| lag), clock.now());
                    return Ok(events);
                }
            }
        }
    }

    /// Also ends with the leadership in `term`.
    pub(super) async fn await_signal(&self, signal: Signal, term: Option<Term>, until: Moment) {
        tokio::select! {
            biased;
            () = signal.wait() => {}
            () = self.handle.leadership().end(term.unwrap_or_default()) => {}
            () = self.surroundings.clock.sleep_until(until) => {}
        }
    }

    pub(super) async fn catch_up_with(&self, Asked { id, shard, deadline }: Asked) -> Continued<()> {
        let query = self.machine.time_query(shard).unwrap_or_else(|| self.machine.status_query());
        self.catch_up(query, deadline).await.map_err(|denial| denied(id, &denial).into())
    }

    /// Fails unless this node still leads in `term`. A former leader may discard a corrupt state, and then has less than it had.
    pub(super) fn check_leadership(&self, asked: Asked, term: Option<Term>) -> Continued<()> {
        match term.is_some() && term == self.handle.leadership().term() {
            true => Ok(()),
            false => Err(denied(asked.id, &Denial::NotLeader(None)).into()),
        }
    }

    /// Runs `read` on the applied keys and state of the shard, if the group serves it.
    pub(super) async fn read_shard<T: Send + 'static>(
        &self,
        Asked { id, shard, .. }: Asked,
        read: impl FnOnce(&dyn View, pb::State) -> Result<T, ViewError> + Send + 'static,
    ) -> Continued<T> {
        let (machine, stamp) = (self.machine.clone(), Some(stamp(&self.handle, &self.surroundings.clock)));
        let result = self.handle.inspect(move |view| match machine.locate(view, shard)? {
            Ok((prefix, data_epoch)) => {
                let within = Within::new(view, &prefix);
                read(&within, state_at(&within, stamp, data_epoch)?).map(Ok)
            }
            Err(refusal) => Ok(Err(refusal)),
        });
        let result = result.await.ok_or_else(|| denied(id, &Denial::Unhealthy))?;
        park!(self.surroundings.buggify, ParkShardRead);
        Ok(result.map_err(|refusal| refusal_of(id, refusal))?)
    }

    /// Makes the shard keep versions, and the events of `prefix`.
    async fn track(&self, Asked { id, shard, deadline }: Asked, prefix: Option<Bytes>) -> Continued<()> {
        let step = pb::Step {
            kind: Some(Kind::Track(pb::Track { prefix, ..Default::default() })),
            ..Default::default()
        };
        let (_, reply) =
            self.execute(id, command::Operation::Step(Box::new(step)), shard, None, deadline).await;
        if matches!(reply.outcome, Some(reply::Outcome::Done(_))) { Ok(()) } else { Err(reply.into()) }
    }
}
