//! txn.fairness: compares the order of service with the order of arrival.
//!
//! During the faults, each client keeps several waiters in the queue of one lock. After the faults, transactions contend for one
//! key without a pause, and only a bounded number of them may overtake another request. Both checks count turns instead of time, so
//! the time behind locks excuses nothing.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, LeaseId, Op, Transaction};
use eraft_client::{Error, ErrorCode};
use eraft_env::random::Draw;
use eraft_sim_cluster::world::AGAIN;
use eraft_sim_oracles::observer::transactions::Applied;
use eraft_sim_pure::diagnosis::{Key, Statement};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::TXN_FAIRNESS;
use eraft_sim_pure::statement;
use futures_util::future::{join_all, try_join, try_join_all};
use madsim::time::{sleep, timeout};

use super::inputs::{TTL_MS_MAX, lease_number};
use super::{Caller, Failure, Unmeasured};

/// The lock, the share of the runs that use it, and the number of its waiters in each client.
const QUEUE: &str = "u/queue";
const QUEUE_SHARE: f64 = 0.5;
const WAITERS: u64 = 2;
const TTL: Duration = Duration::from_millis(TTL_MS_MAX);
const HOLD_MS_MAX: u64 = 700;
/// The share of the waiters that give up early, and so leave the middle of the queue.
const IMPATIENT_SHARE: f64 = 0.15;

/// The number of transactions that contend at the same time.
const RIVALS: u64 = 6;
/// The number of transactions that may overtake a request. It waits for each rival once in each of its attempts.
const OVERTAKES_MAX: u64 = 6 * RIVALS;
/// The time to live of a contended key, and the time that its leader has to notice its deadline.
const HOT_TTL: Duration = Duration::from_millis(100);
const TICK_DELAY: Duration = Duration::from_millis(120);

/// The request that the rivals must not starve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Transaction,
    Put,
    Expiry,
}

impl Caller {
    /// Takes turns at one lock with several waiters, until the faults end.
    pub(super) async fn queue_for_lock(self, start: u64) {
        let waiter = async |waiter: u64| {
            for turn in 0..u64::MAX {
                let mut draw =
                    self.world.draws.draw(&format!("lock queue {start} {waiter}"), self.number, turn);
                let value = format!("c{}-{start}-{waiter}-{turn},", self.number);
                let _ = self.take_turn(value.into(), &mut draw).await;
                sleep(AGAIN).await;
            }
        };
        if self.world.draws.draw("lock queue", 0, 0).chance(QUEUE_SHARE) {
            self.during_faults(join_all((0..WAITERS).map(waiter))).await;
        }
    }

    async fn take_turn(&self, value: Bytes, draw: &mut Draw) -> Result<(), Error> {
        let (store, hold) = (&self.store, Duration::from_millis(draw.below(HOLD_MS_MAX)));
        let patience = if draw.chance(IMPATIENT_SHARE) { hold } else { 4 * TTL };
        if draw.chance(0.6) {
            let Ok(lock) = timeout(patience, store.lock(QUEUE, value, TTL)).await else { return Ok(()) };
            let lock = lock?;
            self.check_token(lock.lease(), lock.token());
            sleep(hold).await;
            return lock.unlock().await;
        }
        // The steps of the HTTP API, where each repetition of the request has to keep the waiter's place.
        let lease = store.grant_beside(Some(QUEUE.as_bytes()), TTL, CallOptions::default()).await?;
        let until = self.now() + patience;
        while self.now() < until {
            match store.acquire(&QUEUE.into(), &value, lease, TTL / 4).await {
                Ok(Some(token)) => {
                    self.check_token(lease, token);
                    sleep(hold).await;
                    break;
                }
                Err(error) if error.code() == ErrorCode::LeaseNotFound => break,
                Err(_) => sleep(AGAIN).await,
                Ok(None) => {}
            }
            let _ = store.renew(lease).await;
        }
        store.revoke(lease).await
    }

    fn check_token(&self, lease: LeaseId, token: u64) {
        let has_held = self.world.watcher.applied(|applied| {
            let mut states = applied.changes(QUEUE.as_bytes()).iter().map(|change| &change.written);
            states.any(|state| (state.lease, state.created) == (lease_number(lease), token))
        });
        let violation = || {
            statement!(
                "{client} got the fencing token {token} for lease {lease}, but has never held the lock \
                 {key} with it",
                client = self.name(),
                key = Key(QUEUE)
            )
        };
        self.world.verify(TXN_FAIRNESS, (!has_held).then(violation));
    }

    pub(super) fn check_lock_order(&self) {
        let violation = self.world.watcher.applied(overtaken);
        self.world.judged(TXN_FAIRNESS, 1);
        if let Some(message) = violation {
            self.report((TXN_FAIRNESS, message));
        }
    }

    /// Returns the first key that starts with `prefix`, and whose shard is `wanted`.
    pub(super) async fn key_in(
        &self,
        prefix: &str,
        wanted: impl Fn(Option<u64>) -> bool,
    ) -> Result<Bytes, Error> {
        let mut number = 0;
        loop {
            let key = Bytes::from(format!("{prefix}{number}"));
            if wanted(self.shard_of(&key).await?) {
                return Ok(key);
            }
            number += 1;
        }
    }

    pub(super) async fn shard_of(&self, key: &[u8]) -> Result<Option<u64>, Error> {
        Ok(self.store.shard_of(key, self.store.deadline(CallOptions::default())).await?.map(|shard| shard.0))
    }

    /// Only transactions across shards lock their keys.
    pub(super) async fn check_starvation(&self) {
        let shards = self.world.plan.configuration.cluster.shards;
        if self.world.watcher.checks(TXN_FAIRNESS) && self.world.is_sharded() && shards > 1 {
            self.check_repeatedly(TXN_FAIRNESS, |attempt| self.race_rivals(attempt, shards)).await;
        }
    }

    async fn race_rivals(&self, attempt: u64, shards: u64) -> Result<Option<Failure>, Unmeasured> {
        let mut draw = self.world.draws.draw("contention", 0, 0);
        let victims = [Victim::Transaction, Victim::Transaction, Victim::Put, Victim::Expiry];
        let victim = *draw.pick(&victims).expect("there are victims");
        let rivals_write = victim != Victim::Expiry && draw.chance(0.4);
        // All transactions use the same two shards, so that none is faster. Either one may be the primary.
        let hot_shard = draw.below(shards);
        let other_shard = (hot_shard + draw.between(1, shards - 1)) % shards;
        let hot = self.key_in(&format!("v/{attempt}h"), |shard| shard == Some(hot_shard)).await?;
        let is_hot_first = draw.chance(0.5);
        let transact = async |number: u64, on_hot: Op| {
            let own =
                self.key_in(&format!("v/{attempt}.{number}."), |shard| shard == Some(other_shard)).await?;
            let transaction = match is_hot_first {
                true => Transaction::new().then(on_hot).then(Op::put(own, "")),
                false => Transaction::new().then(Op::put(own, "")).then(on_hot),
            };
            self.store.transact(transaction).await
        };
        let first = if victim == Victim::Expiry {
            Op::put_with_ttl(hot.clone(), "", HOT_TTL)
        } else {
            Op::put(hot.clone(), "")
        };
        transact(RIVALS, first).await?;

        let (commits, overtakes) = (AtomicU64::new(0), AtomicU64::new(0));
        let (has_arrived, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
        let rival = async |number: u64| {
            // Rivals that ran in lockstep would all release the key at the same time.
            sleep(Duration::from_millis(4 * number)).await;
            while !is_over.load(Relaxed) {
                let is_later = has_arrived.load(Relaxed);
                let on_hot = if rivals_write { Op::put(hot.clone(), "") } else { Op::get(hot.clone()) };
                let has_expired =
                    transact(number, on_hot).await?.results[usize::from(!is_hot_first)].is_none();
                commits.fetch_add(1, Relaxed);
                let overtakes = overtakes.fetch_add((is_later && !is_over.load(Relaxed)).into(), Relaxed);
                is_over.fetch_or(has_expired || overtakes >= OVERTAKES_MAX, Relaxed);
            }
            Ok::<(), Error>(())
        };
        let request = async {
            if victim == Victim::Expiry {
                sleep(HOT_TTL + TICK_DELAY).await;
                has_arrived.store(true, Relaxed);
                return Ok(());
            }
            while commits.load(Relaxed) < RIVALS / 2 {
                sleep(Duration::from_millis(10)).await;
            }
            has_arrived.store(true, Relaxed);
            match victim {
                Victim::Put => self.store.put(hot.clone(), "").await?,
                _ => drop(transact(RIVALS, Op::put(hot.clone(), "")).await?),
            }
            is_over.store(true, Relaxed);
            Ok(())
        };
        try_join(try_join_all((0..RIVALS).map(rival)), request).await?;
        if overtakes.load(Relaxed) <= OVERTAKES_MAX {
            return Ok(None);
        }
        let kind = if rivals_write { "write" } else { "read" };
        let starved = match victim {
            Victim::Transaction => "a waiting transaction that writes it",
            Victim::Put => "a waiting put",
            Victim::Expiry => "its expiry, which was due",
        };
        let message = statement!(
            "more than {OVERTAKES_MAX} later transactions of {client} that {kind} {key} overtook {starved}",
            client = self.name(),
            key = Key(&hot)
        );
        Ok(Some((TXN_FAIRNESS, message)))
    }
}

/// Describes a waiter that was passed over: a later one has got its lock, and it was still alive afterwards.
fn overtaken(applied: &Applied) -> Option<Statement> {
    let joins = &applied.records.joins;
    let held =
        |key: &[u8], lease| applied.changes(key).iter().find(|it| it.written.lease == lease).map(|it| it.at);
    joins.iter().enumerate().find_map(|(place, (joined, early))| {
        let served = held(&early.key, early.lease);
        let alive = served.or(applied.leases.get(&early.lease).map(|life| life.renewed))?;
        // A lease that has joined before, and so has lost its place, arrived then.
        let is_later = |lease| joins[..place].iter().all(|(_, it)| it.lease != lease);
        let mut later = joins[place + 1..].iter().filter(|(_, it)| it.key == early.key && is_later(it.lease));
        let (_, late) = later.find(|(_, it)| held(&it.key, it.lease).is_some_and(|at| at < alive))?;
        let (key, early, late) = (Key(&early.key), early.lease, late.lease);
        let may_have_lost_its_place = applied.losses.iter().any(|loss| loss.overlaps(*joined, alive));
        (!Exemption::LostQueue.applies(may_have_lost_its_place)).then(|| {
            statement!(
                "the waiter with lease {late:016x} got the lock {key} before the one with lease \
                 {early:016x}, which had joined the queue earlier",
                key
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use eraft_proto::txn::Acquire;
    use eraft_sim_oracles::observer::transactions::Change;
    use eraft_sim_pure::reference::transaction::KeyState;

    use super::*;

    #[test]
    fn overtaken_finds_a_waiter_that_has_lost_its_place() {
        let is_fair = |joins: &[u64], holders: &[u64]| {
            let mut applied = Applied::default();
            let join = |lease: &u64| {
                (Duration::ZERO, Acquire { key: QUEUE.into(), lease: *lease, ..Default::default() })
            };
            applied.records.joins.extend(joins.iter().map(join));
            let hold = |(second, lease): (u64, &u64)| Change {
                written: KeyState { lease: *lease, ..KeyState::default() },
                at: Duration::from_secs(second),
                ..Change::default()
            };
            applied.keys.insert(QUEUE.into(), (1..).zip(holders).map(hold).collect());
            overtaken(&applied).is_none()
        };
        assert!(is_fair(&[1, 2, 3], &[1, 2, 3]) && is_fair(&[1, 2, 3], &[1, 3]));
        assert!(!is_fair(&[1, 2], &[2, 1]) && !is_fair(&[1, 2, 1], &[2, 1]));
    }

    #[test]
    fn overtaken_excuses_only_a_waiter_that_has_waited_during_a_loss() {
        let is_fair = |loss_second| {
            let mut applied = Applied::default();
            let mut holders = Vec::new();
            for (lease, joined, served) in [(1, 2, 5), (2, 3, 4)] {
                let request = Acquire { key: QUEUE.into(), lease, ..Default::default() };
                applied.records.joins.push((Duration::from_secs(joined), request));
                let written = KeyState { lease, ..KeyState::default() };
                holders.insert(0, Change { written, at: Duration::from_secs(served), ..Change::default() });
            }
            applied.keys.insert(QUEUE.into(), holders);
            let at = Duration::from_secs(loss_second);
            let place = eraft_sim_plan::scenario::places::Place::Alone;
            applied.losses.push(eraft_sim_oracles::observer::Loss::new(
                place,
                eraft_base::types::Index(1),
                at,
                at,
            ));
            overtaken(&applied).is_none()
        };
        assert!(Exemption::LostQueue.is_used_by(|| assert!(is_fair(2))));
        assert!(!is_fair(1) && !is_fair(6));
    }
}
