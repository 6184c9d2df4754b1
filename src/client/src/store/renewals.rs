//! Combines concurrent renewals of a shard's leases into one log entry.
//!
//! Callers take turns, and each sends the renewals of all that are waiting together with its own. A renewal is only ever sent
//! after it was requested, so its time to live counts from the request. No caller depends on another: if its turn is late, or the
//! one that took its renewal has failed, it sends the renewal itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::internal::*;
use super::{Error, Store};
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_env::permissions::Access;
use eraft_env::timers::Moment;
use eraft_machine::txn::STEP_LEASES_MAX;
use eraft_proto::txn::{self as pb, step::Kind};

/// The longest wait for a turn.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The renewals of one client.
#[derive(Default)]
pub(super) struct Renewals(Mutex<BTreeMap<Option<ShardId>, Queue>>);

#[derive(Default)]
struct Queue {
    /// The leases that nobody has sent yet, each with the channel for its time to live.
    waiting: VecDeque<(u64, oneshot::Sender<Option<Duration>>)>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Renewals {
    fn queue<T>(&self, shard: Option<ShardId>, access: impl FnOnce(&mut Queue) -> T) -> T {
        access(self.0.lock().entry(shard).or_default())
    }
}

impl Store {
    /// Renews a `lease` of `shard`. Returns its time to live, or `None` if it has ended.
    pub(super) async fn renew_in_batch(
        &self,
        shard: Option<ShardId>,
        lease: u64,
        deadline: Moment,
    ) -> Result<Option<Duration>, Error> {
        // A lease that the certificate does not allow would make the node reject the whole batch.
        if self.0.client.context.permissions().is_some_and(|own| !own.allows(Access::Lease(lease))) {
            let live =
                self.step(shard, Kind::Renew(pb::Leases { leases: vec![lease] }), deadline).await?.leases;
            return Ok(live.first().map(|it| Duration::from_millis(it.ttl_ms)));
        }
        let (renewals, clock, (reply, mut renewed)) = (&self.0.renewals, self.clock(), oneshot::channel());
        let turn = renewals.queue(shard, |queue| {
            queue.waiting.push_back((lease, reply));
            queue.turn.clone()
        });
        let wait = WAIT_MAX.min(deadline.since(clock.now()) / 4);
        let _turn = clock.within(wait, std::pin::pin!(turn.lock())).await;
        if let Ok(ttl) = renewed.try_recv() {
            return Ok(ttl);
        }
        drop(renewed);
        let others: Vec<_> = renewals.queue(shard, |queue| {
            let all = std::iter::from_fn(|| queue.waiting.pop_front());
            all.filter(|(_, reply)| !reply.is_closed())
                .take(Limit::StepItems.of(STEP_LEASES_MAX) - 1)
                .collect()
        });
        let leases = others.iter().map(|(other, _)| *other).chain([lease]).collect();
        let live = self.step(shard, Kind::Renew(pb::Leases { leases }), deadline).await?.leases;
        let ttl = |lease| live.iter().find(|it| it.id == lease).map(|it| Duration::from_millis(it.ttl_ms));
        for (other, reply) in others {
            let _ = reply.send(ttl(other));
        }
        Ok(ttl(lease))
    }
}
