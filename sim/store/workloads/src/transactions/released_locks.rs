//! A client that takes the lock as release 0.1.3 does, while others keep the lock's queue from ever being empty.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_proto::txn::{self as pb, Action, compare::Expected};
use eraft_sim_cluster::world::Phase;
use eraft_sim_plan::scenario::{self, ActionKind};
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::oracles::TXN_LOCKS_END;
use eraft_sim_pure::statement;
use futures_util::future::{join, join_all};
use madsim::time::{sleep, timeout};

use super::Caller;
use super::calls::LEASE_OF_LOCK;
use super::inputs::{MUTEX, compare, only, operation};

const TTL: Duration = Duration::from_secs(1);
/// The time for which each holder keeps the lock.
const TURN: Duration = Duration::from_millis(50);
/// The pause of the released client, in which the contenders run into an open turn that nobody uses.
const PAUSE: Duration = Duration::from_millis(1_500);
/// The most turns that each contender may get during one wait. Other clients can win some of the open turns.
const TURNS_MAX: usize = 8;

fn creation(lease: u64) -> pb::Transaction {
    let mut create = only([pb::Operation { lease, ..operation(Action::Put, MUTEX) }]);
    create.compares.push(compare(MUTEX, Expected::Exists(false)));
    create
}

impl Caller {
    pub(super) fn lock_contenders(&self) -> usize {
        let counts = self.world.plan.faults.iter().filter_map(|fault| match fault.action {
            scenario::Action::ClientTransactions { lock_contenders, .. } => Some(lock_contenders as usize),
            _ => None,
        });
        counts.max().unwrap_or_default()
    }

    /// Runs until the faults end.
    pub(super) async fn mix_lock_clients(self) {
        let (_busy, turns) = (self.shared.busy.clone(), AtomicUsize::new(0));
        join(self.wait_outside(&turns), join_all((0..self.lock_contenders()).map(|_| self.contend(&turns))))
            .await;
    }

    fn is_running(&self) -> bool {
        self.world.phases.now() == Phase::Safety
    }

    async fn contend(&self, turns: &AtomicUsize) {
        while self.is_running() {
            // The call's outcome stays unknown. The model then allows its write, but does not require it.
            let value = self.begin(creation(LEASE_OF_LOCK), true).1.then.remove(0).value;
            let lock = timeout(3 * TTL, self.store.lock(MUTEX, value, TTL)).await;
            sleep(TURN).await;
            if let Ok(Ok(lock)) = lock {
                turns.fetch_add(1, Relaxed);
                let _ = lock.unlock().await;
            }
        }
    }

    async fn wait_outside(&self, turns: &AtomicUsize) {
        while self.is_running() {
            sleep(PAUSE).await;
            turns.store(0, Relaxed);
            let lease = self.lock_as_released().await;
            // A fault can make a client miss its open turn.
            if !self.world.has_hit(|kind| kind != ActionKind::ClientTransactions) {
                self.world.judged(TXN_LOCKS_END, 1);
                if turns.load(Relaxed) > TURNS_MAX * self.lock_contenders() {
                    let turns = turns.load(Relaxed);
                    let message = statement!(
                        "{client} waits for the lock {key} outside its queue, as release 0.1.3 does, and \
                         has not got it while the queue had {actual} turns; the limit is {expected}",
                        client = self.name(),
                        key = Key(MUTEX),
                        actual = turns,
                        expected = TURNS_MAX * self.lock_contenders()
                    );
                    self.report((TXN_LOCKS_END, message));
                }
            }
            if let Some(lease) = lease {
                sleep(TURN).await;
                self.revoke(lease).await;
            }
        }
    }

    /// Tries to create the key under a lease of any shard, and after a failure only watches until the key is missing.
    async fn lock_as_released(&self) -> Option<u64> {
        let mut watcher = self.store.watcher(MUTEX.into());
        while self.is_running() {
            let lease = self.grant(TTL).await?;
            if self.transact(creation(lease), None).await == Some(true) {
                return Some(lease);
            }
            self.revoke(lease).await;
            while self.is_running() && watcher.read(CallOptions::default()).await != Ok(None) {
                let _ = timeout(3 * TTL, watcher.changed()).await;
            }
        }
        None
    }
}
