//! Locks and leader election. A lock is a key that belongs to its holder's lease.

use std::time::Duration;

use bytes::Bytes;
use easy_ext::ext;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::commit::check_failure;
use super::feeds::POLL;
use super::internal::*;
use super::{CallOptions, Compare, Error, IntoBytes, LeaseId, Op, Store, Transaction, steps};
use crate::ErrorCode;
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_proto::txn::{self as pb, step::Kind};

/// The pause of a waiter after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The longest time between two checks that a holder still has its key.
const KEY_CHECK_MAX: Duration = Duration::from_secs(5);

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
    ///
    /// It also completes, with [`ErrorCode::LeaseNotFound`], if the key was deleted or no longer belongs to the lease. The key is
    /// checked three times per time to live, and at least every five seconds.
    pub async fn lost(&self) -> Error {
        self.lost.clone().await
    }

    /// Releases the lock.
    pub async fn unlock(self) -> Result<(), Error> {
        self.store.revoke(self.lease).await
    }

    /// A late reply can grant a lock whose lease is already in doubt.
    fn unless_lost(self) -> Result<Self, Error> {
        self.lost.clone().now_or_never().map_or(Ok(self), Err)
    }
}

impl Store {
    /// Waits until `key` is free, and creates it with `value` under a new lease of `ttl`. Waiters are served in the order of their
    /// arrival. The wait outlasts any outage, so limit it with a timeout if necessary. The lock needs only the group that serves `key`.
    ///
    /// Dropping the future leaves the queue. A waiter whose process dies can delay the later ones for up to `ttl`.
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
        let mut candidate = None;
        let lock = self.await_lock(&key.into_bytes(), &value.into_bytes(), ttl, &mut candidate).await?;
        candidate.into_iter().for_each(Candidate::keep);
        Ok(lock)
    }

    async fn await_lock(
        &self,
        key: &Bytes,
        value: &Bytes,
        ttl: Duration,
        candidate: &mut Option<Candidate>,
    ) -> Result<Lock, Error> {
        loop {
            match self.lock_unless_unavailable(key, value, ttl, candidate, true).await {
                Err(error) if error.code() == ErrorCode::LeaseNotFound => *candidate = None,
                Err(error) if error.is_retryable() || error.code() == ErrorCode::OutcomeUnknown => {}
                Err(error) => return Err(error),
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => {}
            }
            self.clock().sleep(RETRY_PAUSE).await;
        }
    }

    /// Leaves its lease in `candidate`, so that the next call keeps the place in the queue. Returns `None` if it must not wait.
    async fn lock_unless_unavailable(
        &self,
        key: &Bytes,
        value: &Bytes,
        ttl: Duration,
        candidate: &mut Option<Candidate>,
        waits: bool,
    ) -> Result<Option<Lock>, Error> {
        let sent = self.clock().now_with_suspensions();
        let lease = match candidate {
            Some(Candidate { lease, .. }) => self.renew(*lease).await.map(|_| *lease)?,
            None => candidate.insert(self.candidate(key, ttl).await?).lease,
        };
        let (mut lock, granted) = self.start_renewals(key.clone(), lease, ttl, sent);
        let wait = if waits { POLL } else { Duration::ZERO };
        while lock.token == 0 {
            lock.token = tokio::select! {
                biased;
                error = lock.lost() => return Err(error),
                token = self.await_token(key, value, lease, wait) => token?.unwrap_or_default(),
            };
            if lock.token == 0 && !waits {
                return Ok(None);
            }
        }
        let _ = granted.send(lock.token);
        park!(self.buggify(), ParkLockGranted);
        // After a suspension, the token can arrive before the renewals notice that the lease is in doubt.
        if self.clock().now_with_suspensions().since(sent) >= ttl / 2 {
            self.renew(lease).await?;
        }
        lock.unless_lost().map(Some)
    }

    /// Like [`Self::lock`], but returns `None` if `key` exists, and fails during an outage.
    pub async fn try_lock(
        &self,
        key: impl IntoBytes,
        value: impl IntoBytes,
        ttl: Duration,
    ) -> Result<Option<Lock>, Error> {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        // A failed attempt to create the key would make the queue keep a turn for this client.
        if self.get_item(key.clone()).await?.is_some() {
            return Ok(None);
        }
        let sent = self.clock().now_with_suspensions();
        let candidate = self.candidate(&key, ttl).await?;
        let (mut lock, granted) = self.start_renewals(key.clone(), candidate.lease, ttl, sent);
        let Some(token) = self.create_if_missing(&key, &value, candidate.lease).await? else {
            return Ok(None);
        };
        lock.token = token;
        let _ = granted.send(token);
        let lock = lock.unless_lost()?;
        candidate.keep();
        Ok(Some(lock))
    }

    async fn await_token(
        &self,
        key: &Bytes,
        value: &Bytes,
        lease: LeaseId,
        wait: Duration,
    ) -> Result<Option<u64>, Error> {
        let (clock, deadline) = (self.clock(), || self.deadline(CallOptions::default()));
        let (until, shard) = (clock.now().after(wait), self.shard_of(key, deadline()).await?);
        let lane = self.0.polls.lane(&self.0.client);
        loop {
            let wait = until.since(clock.now()).min(POLL);
            let wait_ms = wait.as_micros().div_ceil(1_000) as u64;
            let acquire = pb::Acquire { key: key.clone(), value: value.clone(), lease: lease.get(), wait_ms };
            let pb::StepResult { outcome, token, .. } =
                steps::send(&lane, shard, Kind::Acquire(acquire), deadline().after(wait)).await?;
            check_failure(outcome.unwrap_or_default().failure())?;
            let token = (token != 0).then_some(token);
            if token.is_some() || clock.now() >= until {
                return Ok(token);
            }
        }
    }

    async fn create_if_missing(
        &self,
        key: &Bytes,
        value: &Bytes,
        lease: LeaseId,
    ) -> Result<Option<u64>, Error> {
        let put = Op::put_with_lease(key.clone(), value.clone(), lease);
        let mut committed =
            self.transact(Transaction::new().when(Compare::missing(key.clone())).then(put)).await?;
        Ok(committed.results.pop().flatten().map(|item| item.created))
    }

    async fn candidate(&self, key: &[u8], ttl: Duration) -> Result<Candidate, Error> {
        let lease = self.grant_beside(Some(key), ttl, CallOptions::default()).await?;
        let (store, running, (kept, is_kept)) =
            (self.clone(), self.0.coordinators.clone().try_read_owned(), oneshot::channel());
        eraft_env::spawn(async move {
            if is_kept.await.is_err() {
                // If this fails, the lease expires.
                let _ = store.revoke(lease).await;
            }
            drop(running);
        });
        Ok(Candidate { lease, kept })
    }

    /// Returns a lock that has no token yet, and the channel for its token, which starts the checks of its key.
    fn start_renewals(
        &self,
        key: Bytes,
        lease: LeaseId,
        ttl: Duration,
        sent: Moment,
    ) -> (Lock, oneshot::Sender<u64>) {
        let (store, checked, (granted, token)) = (self.clone(), key.clone(), oneshot::channel());
        let renewals = eraft_env::spawn(async move {
            let key_lost = async {
                let token = token.await.ok()?;
                Some(store.await_key_loss(&checked, lease, token, (ttl / 3).min(KEY_CHECK_MAX)).await)
            };
            tokio::select! {
                biased;
                error = store.keep_alive_from(lease, ttl, sent) => error,
                Some(error) = key_lost => error,
            }
        });
        let stopped = |_| Error::permanent(ErrorCode::Unavailable, "the renewals of the lease have stopped");
        let lock = Lock {
            store: self.clone(),
            key,
            lease,
            token: 0,
            renewals: renewals.abort_handle(),
            lost: renewals.map(move |lost| lost.unwrap_or_else(stopped)).boxed().shared(),
        };
        (lock, granted)
    }

    /// Completes once `key` is no longer the lock with `lease` and `token`. Renewals succeed even then.
    async fn await_key_loss(&self, key: &Bytes, lease: LeaseId, token: u64, interval: Duration) -> Error {
        loop {
            self.clock().sleep(interval).await;
            // The lease is in the key's shard, so the renewals report an outage.
            if let Ok(item) = self.get_item(key.clone()).await
                && !item.is_some_and(|item| (item.lease, item.created) == (Some(lease), token))
            {
                return Error::permanent(
                    ErrorCode::LeaseNotFound,
                    "the lock's key has expired, or was deleted or overwritten",
                );
            }
        }
    }
}

/// The locks of the command line and of a gateway.
#[ext(LockExt)]
impl Store {
    /// Like [`Store::lock`], but fails if it cannot join the queue. Only then does it start `patience`, and returns `None` when that ends.
    pub async fn lock_within(
        &self,
        key: &Bytes,
        value: &Bytes,
        ttl: Duration,
        patience: impl Future<Output = ()>,
    ) -> Result<Option<Lock>, Error> {
        let mut candidate = None;
        let lock = match self.lock_unless_unavailable(key, value, ttl, &mut candidate, false).await {
            Ok(Some(lock)) => lock,
            // This code also means that the queue is full.
            Err(error) if error.code() != ErrorCode::KeyLocked => return Err(error),
            Ok(None) | Err(_) => tokio::select! {
                biased;
                lock = self.await_lock(key, value, ttl, &mut candidate) => lock?,
                () = patience => return Ok(None),
            },
        };
        candidate.into_iter().for_each(Candidate::keep);
        Ok(Some(lock))
    }

    /// Adds `lease` to the queue of `key`, and waits up to `wait` for the fencing token. Safe to repeat.
    pub async fn acquire(
        &self,
        key: &Bytes,
        value: &Bytes,
        lease: LeaseId,
        wait: Duration,
    ) -> Result<Option<u64>, Error> {
        let deadline = self.deadline(CallOptions::default());
        if self.shard_of(key, deadline).await? != self.home_of(lease, deadline).await? {
            let message = format!(
                "lease {lease} cannot hold this lock, because it is in another shard than the key; grant the lease with \
                 POST /v1/leases?ttl=10s&key=KEY, or with Locks.GrantForLock in gRPC"
            );
            return Err(Error::permanent(ErrorCode::InvalidRequest, message));
        }
        self.await_token(key, value, lease, wait).await
    }
}

/// The lease of a caller that wants a lock. Dropping it revokes the lease, which could otherwise hold the lock for nobody.
struct Candidate {
    lease: LeaseId,
    kept: oneshot::Sender<()>,
}

impl Candidate {
    fn keep(self) {
        let _ = self.kept.send(());
    }
}
