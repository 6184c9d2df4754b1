//! A key-value client with `Result`s, streams and a handle that is cheap to clone.

#[cfg(not(madsim))]
mod builder;
mod commit;
mod events;
mod feeds;
mod heartbeats;
mod into_bytes;
mod items;
mod lanes;
mod leases;
mod locks;
mod operations;
mod polls;
mod prefix_deletion;
mod renewals;
mod routing;
mod sessions;
mod steps;
mod streams;
mod transaction;
mod watcher;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;

use self::internal::*;
pub use crate::context::CallOptions;
pub use crate::error::Error;
use crate::group::read_operation;
use crate::session::Session;
use crate::session::{Request, Router as _};
use crate::{CLOSE_MS, Client, Outcome, Page, Refused, Target, own, unexpected};
#[cfg(not(madsim))]
pub use builder::{Builder, connect};
use commit::Resolved;
pub(crate) use commit::check_failure;
use eraft_env::names::written;
use eraft_env::timers::{Clock, Moment};
pub use eraft_machine::kv::ETag;
use eraft_proto::kv::{self as pb, done, mutation, mutation_result};
use eraft_proto::txn::Form;
pub use events::{Cursor, Event, Events, PrefixWatch};
use feeds::Feeds;
pub use into_bytes::IntoBytes;
pub use leases::LeaseId;
pub use locks::Lock;
use polls::Polls;
pub use prefix_deletion::{DeletionCounts, PrefixDeletion};
use renewals::Renewals;
use sessions::SessionPool;
pub use streams::{Scan, Watch};
pub use transaction::{Committed, Compare, Item, Op, Transaction};
pub use watcher::Watcher;

/// The extension traits of this module, for [`crate::internal`].
pub(crate) mod internal {
    pub use super::StoreExt;
    pub use super::commit::CommitExt;
    pub use super::events::EventsExt;
    pub use super::items::{FormExt, ItemExt};
    pub use super::leases::LeaseExt;
    pub use super::locks::LockExt;
    pub use super::prefix_deletion::PrefixDeletionExt;
    pub use super::steps::StepExt;
    pub use super::transaction::TransactionExt;
}

/// A handle on a cluster, sharded or not. Created by `connect` or `Store::builder`.
///
/// Clones are cheap and share their connections and sessions, so a program needs only one `Store`. Operations run concurrently.
/// Each is retried across failovers and shard migrations until its timeout, and a write takes effect at most once. If the future
/// of a write is dropped, the write may still take effect.
///
/// The background tasks end when the last clone and the last stream have been dropped. Call [`Store::close`] before the program
/// exits.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    client: Arc<Client>,
    sessions: SessionPool,
    feeds: Feeds,
    polls: Polls,
    renewals: Renewals,
    resolved: Resolved,
    reachable: heartbeats::Reachable,
    /// Each running coordinator of a transaction holds a read lock, and so does each waiter for a lock.
    coordinators: Arc<tokio::sync::RwLock<()>>,
}

/// The result of a write that was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        let (client, (sessions, feeds, polls, renewals, resolved, reachable, coordinators)) =
            (Arc::new(client), Default::default());
        Self(Arc::new(Inner { client, sessions, feeds, polls, renewals, resolved, reachable, coordinators }))
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Client { context, target, .. } = &*self.0.client;
        let nodes: Vec<String> = context.options.nodes.values().copied().map(written).collect();
        f.debug_struct("Store")
            .field("nodes", &nodes)
            .field("is_sharded", &matches!(target, Target::Shards(_)))
            .field("timeout", &Duration::from_millis(context.options.deadline_ms))
            .finish_non_exhaustive()
    }
}

#[cfg(not(madsim))]
impl Drop for Inner {
    /// Closes the sessions in the background. A forwarding client does not, because the task would keep its node alive.
    fn drop(&mut self) {
        let (client, sessions) = (self.client.clone(), self.sessions.all());
        let has_runtime = tokio::runtime::Handle::try_current().is_ok();
        if has_runtime && !sessions.is_empty() && !client.context.forwards {
            eraft_env::spawn(async move { close_sessions(&client, &sessions).await });
        }
    }
}

async fn close_sessions(client: &Client, sessions: &[Arc<Session>]) {
    Session::close_all(sessions, client, client.context.deadline_within(CLOSE_MS)).await;
}

impl Store {
    /// Lets committed transactions and cancelled waiters release their locks, and closes the idle sessions. Waits at most one
    /// second for each. The handle remains usable.
    ///
    /// The first write to a shard opens a session, which the cluster uses to deduplicate retries. Reads need none. Dropping the
    /// last handle closes the sessions in the background, but a program that exits does not wait for that. **Call `close` before
    /// a short-lived program exits**, or its sessions stay open for at least an hour.
    ///
    /// The session table holds 100,000 sessions by default, so about 28 such programs per second fill it. Writes that need a new
    /// session then fail with [`ErrorCode::TooManySessions`](crate::ErrorCode::TooManySessions), while open sessions keep
    /// working. The metric `eraft_session_active` shows the number of open sessions.
    pub async fn close(&self) {
        let deadline = self.0.client.context.deadline_within(CLOSE_MS);
        if self.0.coordinators.try_write().is_err() {
            self.clock().timeout(Duration::from_millis(CLOSE_MS), self.0.coordinators.write()).await;
        }
        self.forget(|_| true, deadline).await;
        close_sessions(&self.0.client, &self.0.sessions.all()).await;
    }

    async fn read_as(
        &self,
        form: Form,
        key: Bytes,
        stale: bool,
        options: CallOptions,
    ) -> Result<Option<Bytes>, Error> {
        let (client, deadline) = (&*self.0.client, self.deadline(options));
        let get = |shard| {
            let operation = read_operation(form, pb::lookup::Read::Get(pb::Get { key: key.clone(), stale }));
            async move {
                client
                    .send(&Request { shard, parent: options.parent, ..Request::new(operation) }, deadline)
                    .await
            }
        };
        Error::of_read(client.on_shard_of(&key, deadline, get).await.and_then(|done| match done.result {
            Some(done::Result::Get(get)) => Outcome::Ok(get.value.map(own)),
            other => unexpected(&other),
        }))
    }
}

/// The operations that the public methods and the nodes' gateway are built on.
#[ext(StoreExt)]
impl Store {
    /// The active mutants.
    pub fn mutants(&self) -> eraft_base::mutants::Mutants {
        self.0.client.context.options.mutants
    }

    /// The ID of the cluster, or 0 if it is not known yet.
    pub fn cluster_id(&self) -> u64 {
        self.0.client.context.cluster.id()
    }

    /// If the client runs in a node, returns that node's advertised address, and those of the only group or the controllers.
    pub fn host_and_members(&self) -> Option<(String, Vec<String>)> {
        let host = self.0.client.context.cluster.host.as_ref()?;
        Some((written(host.address()), host.members()))
    }

    /// The buggify points of the client.
    pub fn buggify(&self) -> &eraft_env::buggify::Buggify {
        &self.0.client.context.surroundings.buggify
    }

    /// The clock of the client.
    pub fn clock(&self) -> &Clock {
        self.0.client.context.clock()
    }

    /// The deadline of an operation that begins now.
    pub fn deadline(&self, options: CallOptions) -> Moment {
        let timeout_ms = options.timeout.and_then(|timeout| u64::try_from(timeout.as_millis()).ok());
        self.0.client.context.deadline_within(timeout_ms.unwrap_or(u64::MAX))
    }

    /// Reads `key`. A `stale` read is answered by any replica, preferably by the node that the client runs in.
    pub async fn read(&self, key: Bytes, stale: bool, options: CallOptions) -> Result<Option<Bytes>, Error> {
        self.read_as(Form::Values, key, stale, options).await
    }

    /// Executes a mutation of one key at most once.
    pub async fn write(&self, mutation: mutation::Operation, options: CallOptions) -> Result<Written, Error> {
        use mutation_result::Result as Did;
        let (client, sessions, deadline) = (&*self.0.client, &self.0.sessions, self.deadline(options));
        let key = eraft_machine::kv::key_of(&mutation).unwrap_or_default();
        let execute = |shard| {
            let (session, mutation) = (sessions.take(&client.context, shard), mutation.clone());
            async move { session.execute_with(options, client, mutation, deadline).await }
        };
        Error::of_write(client.on_shard_of(key, deadline, execute).await.and_then(|done| {
            let Some(done::Result::Mutation(result)) = done.result else { return unexpected(&done.result) };
            let written = match result.result {
                Some(Did::Done(_)) => Written::Done,
                Some(Did::DeleteMissing(_)) => Written::Missing,
                Some(Did::CasMismatch(_)) => Written::ConditionFailed,
                Some(Did::IdempotencyKeyReused(_)) => Written::IdempotencyKeyReused,
                Some(Did::Refused(detail)) => {
                    return Outcome::Refused(Refused::of_result(detail));
                }
                other => return unexpected(&other),
            };
            Outcome::Ok(written)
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
        self.page_as(Form::Values, prefix, after, limit, options).await
    }

    /// Succeeds once the leader of some group has confirmed a read. One group is enough: otherwise the failure of a group
    /// would take all gateways out of service.
    pub async fn probe(&self, options: CallOptions) -> Result<(), Error> {
        Error::of_read(self.0.client.probe(self.deadline(options)).await)
    }

    /// Creates a watcher of `key`.
    pub fn watcher(&self, key: Bytes) -> Watcher {
        Watcher::new(self.clone(), key)
    }
}
