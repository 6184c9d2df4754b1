//! Locks and leader election. A lock is a key that belongs to its holder's lease.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::task::AbortHandle;

use super::{CallOptions, Compare, Error, IntoBytes, LeaseId, Op, Store, Transaction};
use crate::ErrorCode;

/// The pause of a waiter after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A lock that this client holds. A background task renews its lease.
///
/// A holder can lose the lock without noticing in time, for example while its process is paused. Therefore add [`Lock::guard`]
/// to its transactions, and pass [`Lock::token`] to other systems.
///
/// Dropping the value stops the renewals, so the lock is released after its time to live. [`Lock::unlock`] is faster.
#[must_use = "the lock expires once this value is dropped"]
pub struct Lock {
    store: Store,
    key: Bytes,
    lease: LeaseId,
    token: u64,
    renewals: AbortHandle,
    lost: Shared<BoxFuture<'static, Error>>,
}

impl std::fmt::Debug for Lock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lock").field("key", &self.key).field("token", &self.token).finish_non_exhaustive()
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

impl Lock {
    /// The fencing token, which is higher than that of every earlier holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The lock's lease. Keys that are attached to it are deleted together with the lock.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// A comparison that holds only while this client has the lock.
    pub fn guard(&self) -> Compare {
        Compare::created(self.key.clone(), self.token)
    }

    /// Completes when the lease has ended, or is about to end because renewals have failed. Cancel safe.
    pub async fn lost(&self) -> Error {
        self.lost.clone().await
    }

    /// Releases the lock.
    pub async fn unlock(self) -> Result<(), Error> {
        self.store.revoke(self.lease).await
    }
}

impl Store {
    /// Waits until `key` does not exist, and creates it with `value` under a new lease of `ttl`. Waiters are not served in order.
    /// The wait outlasts any outage, so limit it with a timeout if necessary. The lock needs only the group that serves `key`.
    ///
    /// To elect a leader, let every candidate lock the same key with its address as the value. Other clients find the leader with
    /// [`Self::get`] or [`Self::watch`].
    ///
    /// ```no_run
    /// # async fn example(store: eraft_client::Store) -> Result<(), eraft_client::Error> {
    /// use eraft_client::store::{Op, Transaction};
    ///
    /// let lock = store.lock("leader", "10.0.0.7:8080", std::time::Duration::from_secs(10)).await?;
    /// store.transact(Transaction::new().when(lock.guard()).then(Op::put("plan", "mine"))).await?;
    /// lock.unlock().await
    /// # }
    /// ```
    pub async fn lock(
        &self,
        key: impl IntoBytes,
        value: impl IntoBytes,
        ttl: Duration,
    ) -> Result<Lock, Error> {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        let mut abandoned = None;
        loop {
            match self.lock_unless_unavailable(&key, &value, ttl, &mut abandoned).await {
                Err(error)
                    if error.is_retryable()
                        || matches!(error.code(), ErrorCode::OutcomeUnknown | ErrorCode::LeaseNotFound) =>
                {
                    self.clock().sleep(RETRY_PAUSE).await;
                }
                ended => return ended,
            }
        }
    }

    async fn lock_unless_unavailable(
        &self,
        key: &Bytes,
        value: &Bytes,
        ttl: Duration,
        abandoned: &mut Option<LeaseId>,
    ) -> Result<Lock, Error> {
        // A failed attempt may have created the key, which would block everybody for its time to live.
        if let Some(lease) = *abandoned {
            self.revoke(lease).await?;
        }
        let mut watcher = self.watcher(key.clone());
        loop {
            if let Some(lock) = self.attempt_lock(key.clone(), value.clone(), ttl, abandoned).await? {
                return Ok(lock);
            }
            loop {
                match watcher.read(CallOptions::default()).await {
                    Ok(None) => break,
                    Err(error) if !watcher.may_retry(&error) => return Err(error),
                    Ok(Some(_)) | Err(_) => watcher.changed().await,
                }
            }
        }
    }

    /// Like [`Self::lock`], but returns `None` if `key` exists, and fails during an outage.
    pub async fn try_lock(
        &self,
        key: impl IntoBytes,
        value: impl IntoBytes,
        ttl: Duration,
    ) -> Result<Option<Lock>, Error> {
        self.attempt_lock(key.into_bytes(), value.into_bytes(), ttl, &mut None).await
    }

    /// Leaves its lease in `granted`, also after an error.
    async fn attempt_lock(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
        granted: &mut Option<LeaseId>,
    ) -> Result<Option<Lock>, Error> {
        let (store, sent) = (self.clone(), self.clock().now());
        let lease = *granted.insert(self.grant_beside(Some(&key), ttl, CallOptions::default()).await?);
        let renewals = eraft_env::spawn(async move { store.keep_alive_from(lease, ttl, sent).await });
        let stopped = |_| Error::permanent(ErrorCode::Unavailable, "the renewals of the lease have stopped");
        let mut lock = Lock {
            store: self.clone(),
            key: key.clone(),
            lease,
            token: 0,
            renewals: renewals.abort_handle(),
            lost: renewals.map(move |lost| lost.unwrap_or_else(stopped)).boxed().shared(),
        };
        let create = Transaction::new()
            .when(Compare::missing(key.clone()))
            .then(Op::put_with_lease(key, value, lease));
        let Some(created) = self.transact(create).await?.results.pop().flatten() else {
            // A lease without keys does no harm if it stays until it expires.
            let _ = lock.unlock().await;
            return Ok(None);
        };
        lock.token = created.created;
        lock.lost.clone().now_or_never().map_or(Ok(Some(lock)), Err)
    }
}
