//! Answers lookups and polls for events. Both make the shard keep what they ask for, if it does not yet.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::replica::Denial;
use crate::service::kv::query_of;
use crate::service::replies::{accepted, denied, refusal_of};
use crate::service::{ClientService, DEADLINE_MS_MAX, Refusal, Served};
use eraft_base::types::{Index, ShardId, Term};
use eraft_env::timers::Moment;
use eraft_machine::StateMachine as _;
use eraft_machine::kv::KvMachine;
use eraft_machine::txn::{self, covers, events_after, load_state};
use eraft_machine::view::{View, ViewError, Within};
use eraft_proto::kv::{self, command, done, lookup, reply};
use eraft_proto::txn::{self as pb, Form, step::Kind};

/// A result, or the reply that ends the request instead.
type Continued<T> = Result<T, Box<kv::Reply>>;

/// A request to one shard.
#[derive(Clone, Copy)]
struct Asked {
    id: u64,
    shard: Option<ShardId>,
    deadline: Moment,
}

impl<M: Served> ClientService<M> {
    pub(in crate::service) async fn lookup(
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

    pub(in crate::service) async fn poll_events(
        &self,
        id: u64,
        poll: pb::Poll,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> kv::Reply {
        let (asked, wait) =
            (Asked { id, shard, deadline }, Duration::from_millis(poll.wait_ms.min(DEADLINE_MS_MAX)));
        let events = match poll.after {
            Some(after) => self.await_events(asked, after, wait).await,
            None => self.start_events(asked, poll.prefix).await,
        };
        events.map_or_else(|reply| *reply, |events| accepted(id, done::Result::Events(events), 0))
    }

    /// Returns the current cursor, from which on the shard keeps the events of `prefix`.
    async fn start_events(&self, asked: Asked, prefix: Bytes) -> Continued<pb::Events> {
        let term = self.handle.leadership().term();
        self.catch_up_with(asked).await?;
        loop {
            let state = self.read_shard(asked, |_, state| Ok(state)).await?;
            self.check_leadership(asked, term)?;
            if covers(&state, &prefix) {
                return Ok(pb::Events { events: Vec::new(), next: state.next_event });
            }
            self.track(asked, Some(prefix.clone())).await?;
        }
    }

    async fn await_events(&self, asked: Asked, after: pb::Cursor, wait: Duration) -> Continued<pb::Events> {
        let (clock, mutants) = (&self.surroundings.clock, self.handle.mutants());
        let not_leader = || Box::new(denied(asked.id, &Denial::NotLeader(None)));
        let Some(logs) = &self.change_logs else {
            return Err(
                refusal_of(asked.id, Refusal::not_served("this node does not support watches")).into()
            );
        };
        let (until, term) = (clock.now().after(wait).min(asked.deadline), self.handle.leadership().term());
        // Events are committed, so any replica may return them. Their absence means something only at the present leader.
        let mut is_confirmed = false;
        loop {
            let signal = logs.open(asked.shard);
            let mut changed = std::pin::pin!(signal.notified());
            changed.as_mut().enable();
            if !Arc::ptr_eq(&signal, &logs.open(asked.shard)) {
                continue;
            }
            let read = self.read_shard(asked, move |view, state| {
                let lag = state.next_event.unwrap_or_default().number.saturating_sub(after.number);
                Ok((events_after(view, &state, after, mutants)?, lag))
            });
            match (read.await, term) {
                (Ok((events, lag)), _)
                    if !events.events.is_empty()
                        || (is_confirmed && (events.next.is_none() || clock.now() >= until)) =>
                {
                    if events.events.is_empty() {
                        self.check_leadership(asked, term)?;
                    }
                    self.monitor.polled(events.next.map(|_| lag), clock.now());
                    return Ok(events);
                }
                _ if !is_confirmed => {
                    self.catch_up_with(asked).await?;
                    is_confirmed = true;
                }
                (Err(reply), _) => return Err(reply),
                (Ok(_), None) => return Err(not_leader()),
                (Ok(_), Some(term)) => tokio::select! {
                    biased;
                    () = changed => {}
                    () = self.handle.leadership().end(term) => return Err(not_leader()),
                    () = clock.sleep_until(until) => {}
                },
            }
        }
    }

    async fn catch_up_with(&self, Asked { id, shard, deadline }: Asked) -> Continued<()> {
        let query = M::time_query(shard).unwrap_or_else(M::status_query);
        self.catch_up(query, deadline).await.map_err(|denial| denied(id, &denial).into())
    }

    /// Fails unless this node still leads in `term`. A former leader may discard a corrupt state, and then has less than it had.
    fn check_leadership(&self, asked: Asked, term: Option<Term>) -> Continued<()> {
        match term.is_some() && term == self.handle.leadership().term() {
            true => Ok(()),
            false => Err(denied(asked.id, &Denial::NotLeader(None)).into()),
        }
    }

    /// Runs `read` on the applied keys and state of the shard, if the group serves it.
    async fn read_shard<T: Send + 'static>(
        &self,
        Asked { id, shard, .. }: Asked,
        read: impl FnOnce(&dyn View, pb::State) -> Result<T, ViewError> + Send + 'static,
    ) -> Continued<T> {
        let machine = self.machine.clone();
        let result = self.handle.inspect(move |view| match machine.locate(view, shard)? {
            Ok((prefix, _)) => {
                let within = Within::new(view, &prefix);
                read(&within, load_state(&within)?.unwrap_or_default()).map(Ok)
            }
            Err(refusal) => Ok(Err(refusal)),
        });
        let result = result.await.ok_or_else(|| denied(id, &Denial::Unhealthy))?;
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
