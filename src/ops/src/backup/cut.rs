//! Keeps a backup from containing only part of a transaction.
//!
//! A shard's snapshot reports how many transactions the shard has prepared, and whether one of them still holds locks.
//! Suppose that no snapshot has a lock, and that no count has changed by the time the last snapshot is open. A transaction
//! that is in one snapshot was prepared at all its shards before that time, and therefore before each of their snapshots.
//! None of them has its locks, so all of them have its writes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use crate::Connection;
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_env::timers::Moment;
use eraft_proto::backup::Opened;
use eraft_proto::txn::{self, Activity, step::Kind};

/// The time to wait for all locks to end. A leader ends an abandoned lock after two seconds, and a hold after ten.
const DRAIN_MAX: Duration = Duration::from_secs(6);
/// The delay before a shard with locks is asked again.
const PAUSE: Duration = Duration::from_millis(10);
/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 64;

/// The number of prepares of each shard at a moment without locks. The default is the moment before the first transaction.
#[derive(Default)]
pub(super) struct Cut(BTreeMap<u64, u64>);

impl Cut {
    pub(super) fn of<'a>(snapshots: impl Iterator<Item = &'a Opened>) -> Self {
        Self(snapshots.flat_map(activities).map(|(shard, activity)| (shard, activity.prepares)).collect())
    }

    /// Whether a snapshot has exactly the transactions before the cut.
    pub(super) fn matches(&self, snapshot: &Opened) -> bool {
        activities(snapshot).all(|(shard, activity)| self.matches_shard(shard, activity))
    }

    fn matches_shard(&self, shard: u64, activity: Activity) -> bool {
        !activity.has_locks && activity.prepares == self.0.get(&shard).copied().unwrap_or(0)
    }
}

fn activities(snapshot: &Opened) -> impl Iterator<Item = (u64, Activity)> {
    let activities = snapshot.activities.iter().copied().chain(std::iter::repeat(Activity::default()));
    snapshot.shards.iter().copied().zip(activities)
}

/// The answers of shards to a hold.
pub(super) struct Answers(Vec<(u64, Result<Activity, String>)>);

impl Answers {
    /// Checks that the shards are still at `cut`.
    pub(super) fn confirm(self, cut: &Cut) -> Result<(), String> {
        for (shard, answer) in self.0 {
            if !cut.matches_shard(shard, answer?) {
                return Err(format!("shard {shard} started a transaction in the meantime"));
            }
        }
        Ok(())
    }
}

/// Makes new transactions across shards wait, so that a busy cluster reaches a moment without locks.
pub(super) struct Hold {
    store: Store,
    id: u64,
    shards: Vec<u64>,
    timeout: Duration,
}

impl Hold {
    pub(super) fn new(connection: &Connection, shards: u64) -> Self {
        let id = connection.surroundings.draws.own_site("backup hold", 0).next().bits().max(1);
        let (store, timeout) = (connection.client(None).into(), connection.timeout);
        Self { store, id, shards: (0..shards).collect(), timeout }
    }

    /// Puts all shards on hold, and waits until they have no locks. Call [`Self::end`] also if this fails.
    pub(super) async fn begin(&self) -> Result<(), String> {
        let clock = self.store.clock();
        let (deadline, mut locked) = (clock.now().after(DRAIN_MAX), self.shards.clone());
        // A shard on hold still prepares the transactions that their primary has admitted, so the first answers prove nothing.
        for (_, answer) in self.send(self.shards.clone(), false, deadline).await {
            answer?;
        }
        loop {
            for (shard, answer) in self.send(std::mem::take(&mut locked), false, deadline).await {
                locked.extend(answer?.has_locks.then_some(shard));
            }
            let Some(shard) = locked.first() else { return Ok(()) };
            if clock.now().after(PAUSE * 2) >= deadline {
                return Err(format!("a transaction keeps its locks in shard {shard}"));
            }
            clock.sleep(PAUSE).await;
        }
    }

    /// Lets transactions continue.
    pub(super) async fn end(&self) -> Answers {
        Answers(self.send(self.shards.clone(), true, self.store.clock().now().after(self.timeout)).await)
    }

    async fn send(
        &self,
        shards: Vec<u64>,
        ends: bool,
        deadline: Moment,
    ) -> Vec<(u64, Result<Activity, String>)> {
        let send = |shard| async move {
            let hold = Kind::Hold(txn::Hold { id: self.id, ends });
            let answer = match self.store.step(Some(ShardId(shard)), hold, deadline).await {
                Ok(result) => Ok(result.activity.unwrap_or_default()),
                Err(error) => Err(format!("shard {shard}: {}", error.message())),
            };
            (shard, answer)
        };
        let mut answers: Vec<_> = stream::iter(shards)
            .map(send)
            .buffer_unordered(Limit::ConcurrentCalls.of(REQUESTS_MAX))
            .collect()
            .await;
        answers.sort_by_key(|(shard, _)| *shard);
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(activities: &[(u64, bool)]) -> Opened {
        let activity = |&(prepares, has_locks)| Activity { prepares, has_locks, version: 9, clock_ms: 0 };
        Opened {
            shards: vec![3, 5],
            activities: activities.iter().map(activity).collect(),
            ..Opened::default()
        }
    }

    #[test]
    fn cut_matches_only_snapshots_with_the_same_prepares_and_no_locks() {
        let (without_activities, unused) = (snapshot(&[]), snapshot(&[(0, false), (0, false)]));
        let (used, locked) = (snapshot(&[(0, false), (2, false)]), snapshot(&[(0, false), (2, true)]));
        let all = [&without_activities, &unused, &used, &locked];
        assert_eq!(all.map(|it| Cut::default().matches(it)), [true, true, false, false]);
        assert_eq!(all.map(|it| Cut::of([&locked].into_iter()).matches(it)), [false, false, true, false]);
    }

    #[test]
    fn answers_confirm_a_cut_only_if_no_shard_has_prepared_since() {
        let cut = Cut::of([&snapshot(&[(0, false), (2, false)])].into_iter());
        let at = |prepares| Ok(Activity { prepares, ..Activity::default() });
        assert_eq!(Answers(vec![(3, at(0)), (5, at(2))]).confirm(&cut), Ok(()));
        assert!(Answers(vec![(3, at(0)), (5, at(3))]).confirm(&cut).is_err());
        assert!(Answers(vec![(3, Err("timeout".to_owned())), (5, at(2))]).confirm(&cut).is_err());
    }
}
