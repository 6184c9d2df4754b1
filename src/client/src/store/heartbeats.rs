//! Keeps the locks of a slow transaction alive, and gives them up if it is stuck.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use parking_lot::{Mutex, MutexGuard};

use super::commit::locked;
use super::internal::*;
use super::{Error, Store, steps};
use eraft_base::mutants::mutate;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_proto::txn::{StepResult, TransactionId, step::Kind};

/// The time between two rounds of heartbeats. Most transactions end before the first one.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time between two rounds while an earlier one is unanswered. Leaders abort a transaction after two seconds without any.
const REMINDER_INTERVAL: Duration = Duration::from_secs(1);

/// The least time in which a shard has to answer a heartbeat, or to show that it has a leader.
const TIMEOUT_MS_MIN: u64 = 1_000;

/// The time without a vote or a slow commit after which an attempt no longer counts as making progress.
const STALL_MAX: Duration = Duration::from_secs(2);

/// The shards that have answered since an attempt last failed to reach any shard. A transaction locks nothing before it has
/// heard from all its shards, so a group that is down blocks the keys of other groups only once.
#[derive(Default)]
pub(super) struct Reachable(Mutex<BTreeSet<Option<ShardId>>>);

impl Reachable {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeSet<Option<ShardId>>> {
        self.0.lock()
    }
}

impl Store {
    /// Sends one heartbeat to each of the `shards`. Fails if one of them is unavailable.
    pub(super) async fn heartbeat(
        &self,
        id: TransactionId,
        shards: &[Option<ShardId>],
        deadline: Moment,
    ) -> Result<Vec<StepResult>, Error> {
        let timeout = Duration::from_millis(self.0.client.context.options.attempt_ms.max(TIMEOUT_MS_MIN));
        let client = &*self.0.client;
        let extends_to = Some(client.context.extension_of(deadline));
        let deadline = deadline.min(self.clock().now().after(timeout));
        let send = |shard: Option<ShardId>| async move {
            match steps::send_patiently(client, shard, Kind::Heartbeat(id), deadline, extends_to).await {
                Err(error) if mutate!(self.mutants(), error.is_retryable(), TxnWaitsForDeadGroup => false) => {
                    Err(error)
                }
                // A final refusal is an answer too.
                answer => {
                    self.0.reachable.lock().insert(shard);
                    Ok(answer.unwrap_or_default())
                }
            }
        };
        try_join_all(shards.iter().copied().map(send)).await
    }

    /// Keeps sending heartbeats, and ignores their answers. Never completes.
    async fn remind<T>(&self, id: TransactionId, shards: &[Option<ShardId>], deadline: Moment) -> T {
        let clock = self.clock();
        clock.sleep(REMINDER_INTERVAL).await;
        loop {
            let next = clock.now().after(REMINDER_INTERVAL);
            let round = join_all(shards.iter().map(|shard| self.step(*shard, Kind::Heartbeat(id), deadline)));
            clock.timeout(REMINDER_INTERVAL, round).await;
            clock.sleep_until(next).await;
        }
    }

    /// Sends heartbeats while an attempt collects its votes. Completes if the attempt has to release its locks. `votes` returns
    /// their number so far, or `None` if the caller has gone away.
    pub(super) async fn supervise(
        &self,
        id: TransactionId,
        shards: &[Option<ShardId>],
        votes: impl Fn() -> Option<usize>,
        deadline: Moment,
    ) -> Error {
        let (clock, mut progress) = (self.clock(), (0, self.clock().now()));
        loop {
            clock.sleep(INTERVAL).await;
            match votes() {
                None => return locked(),
                Some(0) => continue,
                Some(votes) if votes > progress.0 => progress = (votes, clock.now()),
                Some(_) => {}
            }
            let answers = tokio::select! {
                biased;
                answers = self.heartbeat(id, shards, deadline) => answers,
                never = self.remind(id, shards, deadline) => never,
            };
            let answers = match answers {
                Ok(answers) => answers,
                Err(error) => {
                    self.0.reachable.lock().clear();
                    return error;
                }
            };
            let (is_waiting, is_blocking) =
                (answers.iter().any(|it| it.is_waiting), answers.iter().any(|it| it.is_blocking));
            let last_progress = progress.1.max(self.0.client.context.progress_until());
            let is_stalled = mutate!(self.mutants(), clock.now().since(last_progress) >= STALL_MAX, TxnWaitsForDeadGroup => false);
            if (is_waiting && is_blocking) || (is_stalled && (is_waiting || is_blocking)) {
                return locked();
            }
        }
    }
}
