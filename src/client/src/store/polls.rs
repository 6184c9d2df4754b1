//! The long polls for events, which the watches of one client share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;

use super::Error;
use super::feeds::{POLL, SILENCE_MAX};
use super::lanes::Lanes;
use crate::session::{Request, Router as _};
use crate::{Client, ErrorCode, Outcome, unexpected};
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::permissions::Access;
use eraft_env::timers::Moment;
use eraft_proto::kv::{done, request};
use eraft_proto::txn as pb;

/// The limits of the replies that are kept because their watch had already returned. Without them, an HTTP watch would never get
/// the events of a distant shard while a nearby one is busy.
const LATE_BYTES_MAX: usize = 16 << 20;
const LATE_KEPT: Duration = Duration::from_secs(300);

/// The approximate size of such a reply without its events.
const OVERHEAD_BYTES: usize = 1 << 10;

pub(super) type SharedPoll = Shared<BoxFuture<'static, Result<Arc<pb::Events>, Error>>>;

/// A shard, a cursor, and the prefix by which the shard filters the events.
type Key = (Option<ShardId>, (u64, u32), Bytes);

#[derive(Clone, Default)]
pub(super) struct Polls(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    polls: BTreeMap<Key, SharedPoll>,
    /// The polls that have ended, each with the time and the size of its reply.
    late: VecDeque<(Key, Moment, usize)>,
    late_bytes: usize,
    lanes: Lanes,
}

impl State {
    fn evict(&mut self, now: Moment) {
        while let Some((key, ended, bytes)) = self.late.front()
            && (self.late_bytes > LATE_BYTES_MAX || now.since(*ended) > LATE_KEPT)
        {
            self.polls.remove(key);
            self.late_bytes -= bytes;
            self.late.pop_front();
        }
    }
}

impl Polls {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns a client for one long poll.
    pub(super) fn lane(&self, client: &Client) -> Arc<Client> {
        self.lock().lanes.take(client)
    }

    /// Returns the next events of `shard` after the cursor `at`, which include those under `prefix`.
    pub(super) fn after(
        &self,
        client: &Client,
        shard: Option<ShardId>,
        at: (u64, u32),
        prefix: &Bytes,
    ) -> SharedPoll {
        let state = &mut *self.lock();
        state.evict(client.context.clock().now());
        let mut same = state
            .polls
            .range((shard, at, Bytes::new())..)
            .take_while(|(key, _)| (key.0, key.1) == (shard, at));
        let covers = |filter: &Bytes| mutate!(client.context.options.mutants, prefix.starts_with(filter), WatchPollOfOtherPrefix => true);
        if let Some((_, poll)) = same.clone().find(|(key, _)| covers(&key.2)) {
            return poll.clone();
        }
        // Thousands of prefixes can share a history, so all but the first share one poll without a filter. A limited
        // certificate may not allow that poll.
        let is_shared = same.next().is_some()
            && client.context.permissions().is_none_or(|own| own.allows(Access::ReadPrefix(b"")));
        let key = (shard, at, if is_shared { Bytes::new() } else { prefix.clone() });
        // The poll is a task, so that its deadline does not depend on how fast a watch is consumed.
        let task = eraft_env::spawn(self.clone().run(state.lanes.take(client), key.clone()));
        let stopped = |_| Err(Error::permanent(ErrorCode::Unavailable, "the runtime is shutting down"));
        state
            .polls
            .entry(key)
            .or_insert(task.map(move |events| events.unwrap_or_else(stopped)).boxed().shared())
            .clone()
    }

    async fn run(self, client: Arc<Client>, key: Key) -> Result<Arc<pb::Events>, Error> {
        let ((shard, (number, checksum), prefix), clock) = (key.clone(), client.context.clock());
        let after = Some(pb::Cursor { number, checksum });
        let poll = pb::Poll { after, prefix, wait_ms: POLL.as_millis() as u64 };
        let events = send(&client, shard, poll, clock.now().after(SILENCE_MAX)).await;
        let state = &mut *self.lock();
        match &events {
            Ok(events)
                if events.next != after
                    && state.polls.get(&key).and_then(Shared::strong_count) == Some(1) =>
            {
                let bytes = OVERHEAD_BYTES + events.encoded_len() + size_of_val(&events.events[..]);
                state.late.push_back((key, clock.now(), bytes));
                state.late_bytes += bytes;
                state.evict(clock.now());
            }
            _ => drop(state.polls.remove(&key)),
        }
        events.map(Arc::new)
    }
}

pub(super) async fn send(
    client: &Client,
    shard: Option<ShardId>,
    poll: pb::Poll,
    deadline: Moment,
) -> Result<pb::Events, Error> {
    let outcome =
        client.send(&Request { shard, ..Request::new(request::Operation::Poll(poll)) }, deadline).await;
    Error::of_read(outcome.and_then(|done| match done.result {
        Some(done::Result::Events(events)) => Outcome::Ok(events),
        other => unexpected(&other),
    }))
}
