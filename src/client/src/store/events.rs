//! Prefix watches.
//!
//! Each shard keeps its latest events, and a watch is only a cursor into each of these queues. The watches of one client that
//! have the same cursor in a shard share a long poll. A slow watch falls behind and polls on its own,
//! so it costs no memory and delays no other.

use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::future::{Join, Ready, join, ready};
use futures_util::stream::{self, BoxStream, FuturesUnordered, Stream};
use futures_util::{StreamExt as _, TryStreamExt as _};

use super::internal::*;
use super::polls::{SharedPoll, send};
use super::{CallOptions, Error, IntoBytes, Store};
use crate::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_machine::kv::change_hash;
use eraft_proto::txn as pb;

/// The number of shards on which a watch starts concurrently.
const STARTS_MAX: usize = 16;

/// A write to a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted or has expired.
    pub value: Option<Bytes>,
    /// The [version](super::Item::version) of the write. A deletion has one too.
    pub version: u64,
}

/// The next events of a prefix watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Events {
    /// The events, in order for each key. There may be none.
    pub events: Vec<Event>,
    /// The position after these events.
    pub cursor: Cursor,
}

/// A position in the events of a prefix. It is valid at every node, and can be stored as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// A hash of the prefix.
    prefix: u32,
    /// The number of the next event and the checksum of the earlier ones, for each shard.
    shards: Vec<(u64, u32)>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.prefix)?;
        self.shards.iter().try_for_each(|(number, checksum)| write!(f, "-{checksum:08x}{number:x}"))
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let shard = |part: &str| {
            let (checksum, number) = part.split_at_checked(8)?;
            Some((u64::from_str_radix(number, 16).ok()?, u32::from_str_radix(checksum, 16).ok()?))
        };
        let cursor = text.trim().split_once('-').and_then(|(prefix, shards)| {
            let shards = shards.split('-').map(shard).collect::<Option<_>>()?;
            Some(Self { prefix: u32::from_str_radix(prefix, 16).ok()?, shards })
        });
        let message = "invalid cursor: expected the unchanged cursor of an earlier watch";
        cursor.ok_or_else(|| Error::permanent(ErrorCode::InvalidRequest, message))
    }
}

/// A stream of the writes under a prefix. Created by [`Store::watch_prefix`]. Dropping the stream ends the watch.
#[must_use = "streams do nothing unless polled"]
pub struct PrefixWatch(BoxStream<'static, Result<Events, Error>>);

impl PrefixWatch {
    /// Waits for the next events. Returns `None` only after an error has been returned. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Events, Error>> {
        self.0.next().await
    }
}

impl Stream for PrefixWatch {
    type Item = Result<Events, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for PrefixWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrefixWatch").finish_non_exhaustive()
    }
}

fn position(events: &pb::Events) -> Result<(u64, u32), Error> {
    events.next.map(|next| (next.number, next.checksum)).ok_or_else(gone)
}

fn gone() -> Error {
    let message = "events after the cursor are gone, because the watch fell too far behind or the cluster was restored; \
                   start a watch without a cursor, and read the keys again";
    Error::permanent(ErrorCode::EventsGone, message)
}

/// A watch that has started.
struct Watching {
    store: Store,
    prefix: Bytes,
    shards: Vec<Option<ShardId>>,
    cursor: Cursor,
    /// Set whenever the cursor changes.
    has_advanced: bool,
    /// One poll for each shard, with the shard's position in the cursor.
    polls: FuturesUnordered<Join<Ready<usize>, SharedPoll>>,
}

impl Watching {
    async fn start(store: Store, prefix: Bytes, after: Option<Cursor>) -> Result<Self, Error> {
        let shards = store.shards().await?;
        let cursor = store.start_watch(&prefix, &shards, after).await?;
        Ok(Self { store, prefix, shards, cursor, has_advanced: false, polls: FuturesUnordered::new() })
    }

    fn poll(&self, nth: usize) {
        let poll = self.store.0.polls.after(
            &self.store.0.client,
            self.shards[nth],
            self.cursor.shards[nth],
            &self.prefix,
        );
        self.polls.push(join(ready(nth), poll));
    }

    /// Waits for the next reply of any shard, and returns its events under the prefix. Cancel safe.
    async fn next(&mut self) -> Result<Vec<Event>, Error> {
        if self.polls.is_empty() {
            (0..self.shards.len()).for_each(|nth| self.poll(nth));
        }
        let (nth, polled) = self.polls.next().await.ok_or_else(gone)?;
        let polled = polled?;
        let at = position(&polled)?;
        self.has_advanced |= std::mem::replace(&mut self.cursor.shards[nth], at) != at;
        self.poll(nth);
        let wanted = polled.events.iter().filter(|event| event.key.starts_with(&self.prefix));
        Ok(wanted
            .map(|it| Event { key: it.key.clone(), value: it.value.clone(), version: it.version })
            .collect())
    }
}

impl Store {
    /// Returns every write to a key that starts with `prefix`, once and in order for each key. The watch starts `after` a cursor
    /// of an earlier watch of the same prefix, or else now. It continues across failovers and shard migrations.
    ///
    /// The first item has no events and shows that the watch has started. To build a copy of the keys, wait for that item, read
    /// them with [`Self::scan_items`], and skip events that are not newer than the copy. Further items without events
    /// only advance the cursor.
    ///
    /// The stream ends after an error. [`ErrorCode::EventsGone`] means that events were lost. After a
    /// [retryable](Error::is_retryable) error, which an outage causes within 20 seconds, continue from the last cursor.
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// let mut services = store.watch_prefix("services/", None);
    /// while let Some(batch) = services.next().await {
    ///     for event in batch?.events {
    ///         println!("{:?} is now {:?}", event.key, event.value);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_prefix(&self, prefix: impl IntoBytes, after: Option<Cursor>) -> PrefixWatch {
        let (store, prefix) = (self.clone(), prefix.into_bytes());
        PrefixWatch(Box::pin(async_stream::try_stream! {
            let mut watch = Box::pin(Watching::start(store, prefix, after)).await?;
            yield Events { events: Vec::new(), cursor: watch.cursor.clone() };
            let mut reported = watch.store.clock().now();
            loop {
                let events = watch.next().await?;
                let now = watch.store.clock().now();
                let is_due = now.since(reported) >= Limit::WatchProgress.of_time(PROGRESS_INTERVAL);
                if !events.is_empty() || (watch.has_advanced && is_due) {
                    (reported, watch.has_advanced) = (now, false);
                    yield Events { events, cursor: watch.cursor.clone() };
                }
            }
        }))
    }

    /// Checks the cursor from which a watch continues, or returns the current one.
    async fn start_watch(
        &self,
        prefix: &Bytes,
        shards: &[Option<ShardId>],
        after: Option<Cursor>,
    ) -> Result<Cursor, Error> {
        let hash = change_hash(prefix) as u32;
        match after {
            Some(cursor) if cursor.prefix != hash => {
                let message =
                    "the cursor belongs to a watch of another prefix; pass the same prefix as before";
                Err(Error::permanent(ErrorCode::InvalidRequest, message))
            }
            Some(cursor) if cursor.shards.len() != shards.len() => Err(gone()),
            Some(cursor) => Ok(cursor),
            None => {
                let (client, deadline) = (&*self.0.client, self.deadline(CallOptions::default()));
                let poll = || pb::Poll { after: None, prefix: prefix.clone(), wait_ms: 0 };
                let starts: Vec<_> =
                    shards.iter().map(|shard| send(client, *shard, poll(), deadline)).collect();
                let started: Vec<pb::Events> = stream::iter(starts)
                    .buffered(Limit::ConcurrentCalls.of(STARTS_MAX))
                    .try_collect()
                    .await?;
                Ok(Cursor { prefix: hash, shards: started.iter().map(position).collect::<Result<_, _>>()? })
            }
        }
    }
}

/// The prefix watch of a gateway.
#[ext(EventsExt)]
impl Store {
    /// One long poll of a prefix watch, for callers that keep only the cursor. Returns once there are events, or after `wait`.
    /// Without a cursor, returns the current one.
    pub async fn poll_prefix(
        &self,
        prefix: Bytes,
        after: Option<Cursor>,
        wait: Duration,
    ) -> Result<Events, Error> {
        let (clock, is_start) = (self.clock(), after.is_none());
        let mut watch = Box::pin(Watching::start(self.clone(), prefix, after)).await?;
        let (start, mut events, mut bytes) = (clock.now(), Vec::new(), 0);
        while !is_start && bytes < POLLED_BYTES_ENOUGH {
            let until = start.after(if events.is_empty() { wait.max(GATHER) } else { GATHER });
            let Some(next) = clock.within(until.since(clock.now()), std::pin::pin!(watch.next())).await
            else {
                break;
            };
            for event in next? {
                bytes += size_of::<Event>() + event.key.len() + event.value.as_ref().map_or(0, Bytes::len);
                events.push(event);
            }
        }
        Ok(Events { events, cursor: watch.cursor })
    }
}

/// The shortest duration of [`Store::poll_prefix`], in which it collects the replies of several shards.
const GATHER: Duration = Duration::from_millis(25);

/// [`Store::poll_prefix`] accepts no further reply once its events have this size.
const POLLED_BYTES_ENOUGH: usize = 2 << 20;

/// The shortest time between two items that only advance the cursor.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cursor_parses_its_own_text(prefix: u32, shards in proptest::collection::vec(any::<(u64, u32)>(), 1..5)) {
            let cursor = Cursor { prefix, shards };
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }

        #[test]
        fn cursor_parser_never_panics(text in "[0-9a-gé+-]{0,30}") {
            prop_assert!(text.parse::<Cursor>().is_err() || text.contains('-'));
        }
    }
}
