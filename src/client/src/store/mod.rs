//! A key-value client with `Result`s, streams and a handle that is cheap to clone.

mod error;
mod feeds;
mod routing;
mod sessions;
mod watcher;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::Semaphore;

use crate::group::{Request, Router as _};
use crate::{CLOSE_MS, Client, Outcome, Page, Refused, own, unexpected};
use eraft_env::timers::{Clock, Moment};
use eraft_env::trace::TraceParent;
pub use eraft_machine::kv::ETag;
use eraft_proto::kv::{self as pb, done, mutation, mutation_result, request};
pub use error::Error;
use feeds::Feeds;
use sessions::SessionPool;
#[doc(hidden)]
pub use watcher::Watcher;

/// The maximum number of concurrent reads by watchers, which all read their keys after a failover.
const WATCH_READS_MAX: usize = 128;

/// The maximum number of sessions that are closed concurrently.
const CLOSING_MAX: usize = 64;

/// A handle on a cluster, sharded or not. Clones share their connections and sessions.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    client: Client,
    sessions: SessionPool,
    feeds: Feeds,
    watch_reads: Semaphore,
}

/// The options of one operation.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct CallOptions {
    /// A timeout that is shorter than the client's.
    pub timeout: Option<Duration>,
    /// The span that the operation belongs to.
    pub parent: Option<TraceParent>,
}

/// The result of a write that was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Written {
    /// The key was changed.
    Done,
    /// The key to delete did not exist.
    Missing,
    /// The condition did not hold.
    ConditionFailed,
    /// The idempotency key belongs to a different request.
    IdempotencyKeyReused,
}

impl From<Client> for Store {
    /// Wraps `client`. Operations through the store are not added to the client's recorded history.
    fn from(client: Client) -> Self {
        let (sessions, feeds) = Default::default();
        Self(Arc::new(Inner { client, sessions, feeds, watch_reads: Semaphore::new(WATCH_READS_MAX) }))
    }
}

impl Store {
    /// Closes the idle sessions, which the cluster otherwise keeps for an hour. Waits at most one second. The handle remains
    /// usable.
    pub async fn close(&self) {
        let Inner { client, sessions, .. } = &*self.0;
        let (sessions, deadline) = (sessions.all(), client.context.deadline_within(CLOSE_MS));
        let closing: Vec<_> = sessions.iter().map(|session| session.close(client, deadline)).collect();
        futures_util::stream::iter(closing).buffer_unordered(CLOSING_MAX).collect::<()>().await;
    }

    fn deadline(&self, options: CallOptions) -> Moment {
        let timeout_ms = options.timeout.and_then(|timeout| u64::try_from(timeout.as_millis()).ok());
        self.0.client.context.deadline_within(timeout_ms.unwrap_or(u64::MAX))
    }
}

/// The operations that the public methods and the nodes' gateway are built on.
#[doc(hidden)]
impl Store {
    pub fn clock(&self) -> &Clock {
        self.0.client.context.clock()
    }

    /// Reads `key`. A `stale` read is answered by any replica, preferably by the node that the client runs in.
    pub async fn read(&self, key: Bytes, stale: bool, options: CallOptions) -> Result<Option<Bytes>, Error> {
        let (client, deadline) = (&self.0.client, self.deadline(options));
        let get = |shard| {
            let operation = request::Operation::Get(pb::Get { key: key.clone(), stale });
            async move {
                client
                    .send(&Request { operation, shard, session: None, parent: options.parent }, deadline)
                    .await
            }
        };
        Error::of_read(client.on_shard_of(&key, deadline, get).await.and_then(|done| match done.result {
            Some(done::Result::Get(get)) => Outcome::Ok(get.value.map(own)),
            other => unexpected(&other),
        }))
    }

    /// Executes a mutation of one key at most once. Also returns the position at which it took effect.
    pub async fn write(
        &self,
        mutation: mutation::Operation,
        options: CallOptions,
    ) -> Result<(Written, u64), Error> {
        use mutation_result::Result as Did;
        let (Inner { client, sessions, .. }, deadline) = (&*self.0, self.deadline(options));
        let key = eraft_machine::kv::key_of(&mutation).unwrap_or_default();
        let execute = |shard| {
            let (session, mutation) = (sessions.take(&client.context, shard), mutation.clone());
            async move { session.execute_in(options.parent, client, mutation, deadline).await }
        };
        Error::of_write(client.on_shard_of(key, deadline, execute).await.and_then(|done| {
            let Some(done::Result::Mutation(result)) = done.result else { return unexpected(&done.result) };
            let written = match result.result {
                Some(Did::Done(_)) => Written::Done,
                Some(Did::DeleteMissing(_)) => Written::Missing,
                Some(Did::CasMismatch(_)) => Written::ConditionFailed,
                Some(Did::IdempotencyKeyReused(_)) => Written::IdempotencyKeyReused,
                Some(Did::Refused(detail)) => {
                    return Outcome::Refused(Refused { unavailable: false, detail });
                }
                other => return unexpected(&other),
            };
            Outcome::Ok((written, done.index))
        }))
    }

    /// Reads one page of a scan; see [`Client::scan`].
    pub async fn page(
        &self,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: usize,
        options: CallOptions,
    ) -> Result<Page, Error> {
        Error::of_read(
            self.0.client.scan_in(options.parent, prefix, after, limit, self.deadline(options)).await,
        )
    }

    pub fn watcher(&self, key: Bytes) -> Watcher {
        Watcher::new(self.clone(), key)
    }
}
