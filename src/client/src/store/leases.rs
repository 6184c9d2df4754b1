//! Leases, which delete their keys unless a client keeps renewing them.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use easy_ext::ext;
use futures_util::future::join_all;

use super::commit::check_failure;
use super::internal::*;
use super::transaction::ttl_ms;
use super::{CallOptions, Error, Store};
use crate::ErrorCode;
use eraft_base::types::ShardId;
use eraft_env::park;
use eraft_env::permissions::Permissions;
use eraft_env::timers::Moment;
use eraft_machine::txn::check_ttl;
use eraft_proto::txn::{self as pb, step::Kind};

/// The longest time in which a holder notices that its machine was suspended.
const SUSPENSION_CHECK: Duration = Duration::from_millis(100);

/// Identifies a lease. It is displayed and parsed as hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroU64);

impl LeaseId {
    pub(super) fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// The ID as a number.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for LeaseId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        u64::from_str_radix(text, 16).ok().and_then(Self::new).ok_or_else(|| {
            let message = "invalid lease ID: expected the 16 hexadecimal digits that the grant returned";
            Error::permanent(ErrorCode::InvalidRequest, message)
        })
    }
}

impl Store {
    /// Creates a lease. It ends, and its keys are deleted, once it has not been renewed for `ttl`. That never happens earlier, but
    /// failovers can delay it. Attach keys with [`Op::put_with_lease`](super::Op::put_with_lease).
    pub async fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.grant_with(ttl, CallOptions::default()).await
    }

    /// Restarts the lease's time to live, and returns it. Fails with [`ErrorCode::LeaseNotFound`] if the lease has ended.
    pub async fn renew(&self, lease: LeaseId) -> Result<Duration, Error> {
        self.renew_with(lease, CallOptions::default()).await
    }

    /// Ends the lease and deletes its keys. Succeeds also if the lease has already ended, so it is safe to repeat.
    pub async fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.revoke_with(lease, CallOptions::default()).await
    }

    /// Renews the lease three times per time to live, for as long as this future is polled. Completes once the lease has ended, or
    /// shortly before it could end because no renewal has been acknowledged.
    pub async fn keep_alive(&self, lease: LeaseId) -> Error {
        let sent = self.clock().now_with_suspensions();
        match self.renew(lease).await {
            Ok(ttl) => self.keep_alive_from(lease, ttl, sent).await,
            Err(error) => error,
        }
    }

    /// Like [`Self::keep_alive`], after a grant or renewal that was `sent` at the given time, which includes suspensions.
    pub(super) async fn keep_alive_from(&self, lease: LeaseId, ttl: Duration, mut sent: Moment) -> Error {
        let clock = self.clock();
        let sleep_until = |moment: Moment| async move {
            while let Some(left) =
                Some(moment.since(clock.now_with_suspensions())).filter(|left| !left.is_zero())
            {
                clock.sleep(left.min(SUSPENSION_CHECK)).await;
            }
        };
        // A tenth of the time is a margin for clock drift, and for the caller to stop its work.
        let trusted = ttl - ttl / 10;
        loop {
            sleep_until(sent.after(ttl / 3)).await;
            let (now, until) = (clock.now_with_suspensions(), sent.after(trusted));
            let options = CallOptions { timeout: Some(until.since(now)), ..CallOptions::default() };
            let cause = tokio::select! {
                biased;
                renewed = self.renew_with(lease, options), if now < until => match renewed {
                    Ok(_) => {
                        sent = now;
                        continue;
                    }
                    Err(error) if error.code() == ErrorCode::LeaseNotFound => return error,
                    Err(error) => error.message().to_owned(),
                },
                () = sleep_until(until) => "no answer has arrived, or this process was suspended".to_owned(),
            };
            sleep_until(until.min(clock.now_with_suspensions().after(ttl / 30))).await;
            if clock.now_with_suspensions() >= until {
                let message = format!("lease {lease} may end, because it was not renewed in time ({cause})");
                return Error::NotExecuted { code: ErrorCode::Unavailable, is_retryable: true, message };
            }
        }
    }
}

/// The lease operations that the public methods, a gateway and a leader are built on.
#[ext(LeaseExt)]
impl Store {
    /// Like [`Store::grant`], with `options`.
    pub async fn grant_with(&self, ttl: Duration, options: CallOptions) -> Result<LeaseId, Error> {
        self.grant_beside(None, ttl, options).await
    }

    /// Grants a lease in the shard of `key`, or in a random one.
    pub async fn grant_beside(
        &self,
        key: Option<&[u8]>,
        ttl: Duration,
        options: CallOptions,
    ) -> Result<LeaseId, Error> {
        self.grant_as(self.0.client.context.permissions().as_ref(), key, ttl, options).await
    }

    /// Like [`Self::grant_beside`], for a holder that may have limited `permissions`.
    pub async fn grant_as(
        &self,
        permissions: Option<&Permissions>,
        key: Option<&[u8]>,
        ttl: Duration,
        options: CallOptions,
    ) -> Result<LeaseId, Error> {
        let (ttl_ms, deadline) = (ttl_ms(ttl), self.deadline(options));
        check_ttl(ttl_ms).map_err(Error::invalid)?;
        let mut draw = self.0.client.context.draw_id();
        let wanted = match key {
            Some(key) => self.shard_of(key, deadline).await?,
            None => None,
        };
        loop {
            let random = draw.bits();
            let id = permissions.map_or(random, |permissions| permissions.tagged(random));
            let id = LeaseId(NonZeroU64::new(id).unwrap_or(NonZeroU64::MAX));
            let home = self.home_of(id, deadline).await?;
            if wanted.is_some() && home != wanted && self.clock().now() < deadline {
                continue;
            }
            let step = pb::Step {
                kind: Some(Kind::Grant(pb::Grant { lease: id.get(), ttl_ms })),
                ..Default::default()
            };
            let failure =
                self.step_once(home, step, options, deadline).await?.outcome.unwrap_or_default().failure();
            // A tagged ID has only 32 random bits, so another lease may have it already.
            let is_taken = permissions.is_some() && failure == pb::Failure::LeaseNotFound;
            if !is_taken {
                return check_failure(failure).map(|()| id);
            }
        }
    }

    /// Like [`Store::renew`], with `options`.
    pub async fn renew_with(&self, lease: LeaseId, options: CallOptions) -> Result<Duration, Error> {
        let deadline = self.deadline(options);
        self.renew_in_batch(self.home_of(lease, deadline).await?, lease.get(), deadline).await?.ok_or_else(
            || {
                Error::permanent(
                    ErrorCode::LeaseNotFound,
                    format!("lease {lease} has ended or never existed; grant a new one"),
                )
            },
        )
    }

    /// Like [`Store::revoke`], with `options`.
    pub async fn revoke_with(&self, lease: LeaseId, options: CallOptions) -> Result<(), Error> {
        let deadline = self.deadline(options);
        let home = self.home_of(lease, deadline).await?;
        let revoked = async {
            let ended = self.step(home, Kind::Revoke(lease.get()), deadline).await?.leases;
            self.release(home, ended, deadline).await
        };
        revoked.await.map_err(|error| match error.is_retryable() {
            true => Error::Unknown { message: format!("{}; repeat the revocation", error.message()) },
            false => error,
        })
    }

    /// Deletes the keys of leases that have `ended` at the shard `home`, and then the leases themselves.
    pub async fn release(
        &self,
        home: Option<ShardId>,
        ended: Vec<pb::Lease>,
        deadline: Moment,
    ) -> Result<(), Error> {
        park!(self.buggify(), ParkLeaseEnded);
        let mut by_shard: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for lease in &ended {
            lease.shards.iter().for_each(|shard| by_shard.entry(*shard).or_default().push(lease.id));
        }
        let release = async |(shard, leases): (u64, Vec<u64>)| {
            self.release_keys(home.map(|_| ShardId(shard)), leases, deadline)
                .await
                .map_err(|error| (shard, error))
        };
        let released = join_all(by_shard.into_iter().map(release)).await;
        park!(self.buggify(), ParkKeysReleased);
        let failed: BTreeMap<u64, Error> = released.into_iter().filter_map(Result::err).collect();
        let is_released = |lease: &&pb::Lease| !lease.shards.iter().any(|shard| failed.contains_key(shard));
        let leases: Vec<u64> = ended.iter().filter(is_released).map(|lease| lease.id).collect();
        if !leases.is_empty() {
            // The keys are gone, and the leader removes the leases if this fails.
            let _ = self
                .step(home, Kind::Remove(pb::Leases { leases }), self.0.client.context.deadline_within(500))
                .await;
        }
        failed.into_values().next().map_or(Ok(()), Err)
    }

    /// Deletes the keys that the ended `leases` have in `shard`.
    pub async fn release_keys(
        &self,
        shard: Option<ShardId>,
        leases: Vec<u64>,
        deadline: Moment,
    ) -> Result<(), Error> {
        let (kind, mut pause) = (Kind::Release(pb::Leases { leases }), Duration::ZERO);
        loop {
            let unfinished = |error: Error| {
                let message = format!(
                    "the lease has ended, and its remaining keys are deleted in the background ({})",
                    error.message()
                );
                Error::NotExecuted { code: error.code(), is_retryable: error.is_retryable(), message }
            };
            match self.step(shard, kind.clone(), deadline).await.map_err(unfinished)? {
                pb::StepResult { has_more: false, .. } => return Ok(()),
                pb::StepResult { has_released: true, .. } => pause = Duration::ZERO,
                _ => _ = self.0.client.context.wait_for_lock(&mut pause, deadline).await,
            }
        }
    }

    /// Tells the homes of `leases` again that `shard` has keys of them. Returns the leases that have ended or do not exist, and
    /// whether all homes have answered. The answers come from log entries, so they are linearizable.
    pub async fn reattach(&self, shard: ShardId, leases: &[u64], timeout: Duration) -> (Vec<u64>, bool) {
        let deadline = || self.clock().now().after(timeout);
        let mut by_home: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for lease in leases {
            let Ok(home) = self.shard_of(&lease.to_be_bytes(), deadline()).await else {
                return (Vec::new(), false);
            };
            by_home.entry(home).or_default().push(*lease);
        }
        let attach = |(home, leases): (Option<ShardId>, Vec<u64>)| async move {
            let (action, shard) = (pb::Action::Attach.into(), shard.0);
            let then = leases
                .iter()
                .map(|lease| pb::Operation { action, lease: *lease, shard, ..Default::default() })
                .collect();
            let step = pb::Step {
                kind: Some(Kind::Execute(pb::Transaction { then, ..Default::default() })),
                ..Default::default()
            };
            let result = self.step_once(home, step, CallOptions::default(), deadline()).await;
            (home, leases, result.map(|result| result.outcome.unwrap_or_default().failure()))
        };
        let (mut batches, mut missing, mut is_complete) = (Vec::from_iter(by_home), Vec::new(), true);
        while !batches.is_empty() {
            for (home, leases, result) in join_all(std::mem::take(&mut batches).into_iter().map(attach)).await
            {
                match result {
                    Ok(pb::Failure::LeaseNotFound) if leases.len() == 1 => missing.extend(leases),
                    Ok(pb::Failure::LeaseNotFound) => {
                        batches.extend(leases.into_iter().map(|lease| (home, vec![lease])))
                    }
                    result => is_complete &= result.is_ok(),
                }
            }
        }
        (missing, is_complete)
    }
}

impl Store {
    pub(super) async fn home_of(&self, lease: LeaseId, deadline: Moment) -> Result<Option<ShardId>, Error> {
        self.shard_of(&lease.get().to_be_bytes(), deadline).await
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::Client;
    use crate::testing::{answered, options, start_node, surroundings};
    use eraft_env::permissions::Access;
    use eraft_proto::kv::{MutationResult, done, mutation_result, request};

    #[tokio::test]
    async fn limited_grant_tries_another_id_if_the_first_is_taken() {
        let grants = AtomicUsize::new(0);
        let node = start_node(move |request| {
            if !matches!(request.operation, Some(request::Operation::Execute(_))) {
                return answered(done::Result::SessionOpened(true));
            }
            let taken = pb::Outcome { failure: pb::Failure::LeaseNotFound.into(), ..Default::default() };
            let outcome = (grants.fetch_add(1, Ordering::Relaxed) == 0).then_some(taken);
            let result =
                mutation_result::Result::Step(Box::new(pb::StepResult { outcome, ..Default::default() }));
            answered(done::Result::Mutation(MutationResult { result: Some(result), index: 1 }))
        });
        let store = Store::from(Client::new(options(node.await), surroundings(), None));
        let permissions: Permissions = "write=a".parse().expect("valid permissions");
        let lease =
            store.grant_as(Some(&permissions), None, Duration::from_secs(1), CallOptions::default()).await;
        assert!(permissions.allows(Access::Lease(lease.expect("the second ID is free").get())));
    }
}
