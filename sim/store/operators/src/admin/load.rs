//! The oracle admin.load: one kind of client makes some requests while the product measures the load, and the two must agree.

use std::sync::Arc;
use std::time::Duration;

use eraft_client::store::{self, Op, Store};
use eraft_ops::Connection;
use eraft_ops::rebalance::{Plan, RebalanceOptions, measure};
use eraft_proto::api::PutRequest;
use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_sim_plan::scenario::ActionKind::{ClientApi, ClientGateway, ClientTransactions};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_LOAD;
use eraft_sim_pure::statement;
use futures_util::future::{join, join_all};
use madsim::time::{sleep, timeout};

use super::{Admin, ensure, while_operator};

/// The clients begin this long after the measurement, and count only if they finish this long before its end.
const MARGIN: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_millis(700);
/// The number of concurrent clients, and of the kinds that one run tries.
const CLIENTS: usize = 4;
const KINDS_PER_RUN: usize = 3;
/// A lost message can delay a sample or repeat a request, so a kind fails only if all attempts do.
const ATTEMPTS: u64 = 3;
/// A call may count this many times its least, because of retries and further shards.
const EXCESS_MAX: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Get,
    StaleGet,
    Put,
    Scan,
    Gateway,
    Transaction,
    ReadingTransaction,
    TimeToLive,
    Lease,
    Lock,
    Watch,
}

impl Kind {
    fn description(self) -> &'static str {
        match self {
            Get => "gets",
            StaleGet => "stale gets",
            Put => "puts",
            Scan => "scans",
            Gateway => "puts through a gateway",
            Transaction => "transactions",
            ReadingTransaction => "read-only transactions",
            TimeToLive => "puts with a time to live",
            Lease => "grants, renewals and revocations of leases",
            Lock => "locks and unlocks",
            Watch => "watches",
        }
    }
}

use Kind::*;
const KINDS: [Kind; 11] =
    [Get, StaleGet, Put, Scan, Gateway, Transaction, ReadingTransaction, TimeToLive, Lease, Lock, Watch];

impl Admin {
    pub(super) async fn load_drill(self: &Arc<Self>) {
        let mut kinds = KINDS;
        self.world.draws.draw("load kinds", 0, 0).shuffle(&mut kinds);
        for kind in kinds.into_iter().take(KINDS_PER_RUN) {
            let mut result = None;
            for _ in 0..ATTEMPTS {
                result = self.compare_load(kind).await;
                if !matches!(result, Some(Err(_))) {
                    break;
                }
            }
            if let Some(result) = result {
                self.world
                    .verify(ADMIN_LOAD, result.err().map(|what| while_operator("measures the load", what)));
            }
        }
    }

    /// Returns `None` if the load cannot be measured, or if a call has failed.
    async fn compare_load(&self, kind: Kind) -> Option<Result<(), Statement>> {
        let connection = &self.connect_to_cluster();
        // One store would combine concurrent renewals into one request.
        let stores = [(); CLIENTS].map(|()| Store::from(connection.client(None)));
        let begun = self.world.time.elapsed();
        let calls = async {
            sleep(MARGIN).await;
            let call = |store| timeout(WINDOW - 2 * MARGIN, self.use_store(kind, connection, store));
            join_all(stores.iter().map(call))
                .await
                .into_iter()
                .map(|least| least.ok().flatten())
                .sum::<Option<u64>>()
        };
        let (load, least) = join(measure(connection, WINDOW), calls).await;
        let took = self.world.time.elapsed() - begun;
        join_all(stores.iter().map(Store::close)).await;
        let rate = Plan::new(&load.ok()?, &RebalanceOptions::default()).requests_per_second;
        // These clients keep working until the end of the run.
        let is_alone =
            ![ClientApi, ClientGateway, ClientTransactions].into_iter().any(|kind| self.world.plans(kind));
        Some(check_load(kind, least?, is_alone, [WINDOW, took].map(|time| rate * time.as_secs_f64())))
    }

    /// Makes one call of `kind`. Returns the least number of requests that it must count as.
    async fn use_store(&self, kind: Kind, connection: &Connection, store: &Store) -> Option<u64> {
        let (key, other, ttl) =
            (format!("l{}", self.serial()), format!("l{}", self.serial()), Duration::from_secs(3_600));
        let both = |one, other| store.transact(store::Transaction::new().then(one).then(other));
        match kind {
            Get => store.get(key).await.ok().map(|_| 1),
            StaleGet => store.get_stale(key).await.ok().map(|_| 1),
            Put => store.put(key, "1").await.ok().map(|()| 1),
            Scan => {
                store.scan(key).next().await.is_none().then_some(self.world.plan.configuration.cluster.shards)
            }
            Gateway => {
                let node = places::address(*self.world.voters(Place::Ctrlers).first()?);
                let channel = eraft_ops::rpc::dial(node, &connection.surroundings).await.ok()?;
                let put = PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() };
                KeyValueClient::new(channel).put(put).await.ok().map(|_| 1)
            }
            Transaction => both(Op::put(key, "1"), Op::put(other, "1")).await.ok().map(|_| 1),
            ReadingTransaction => both(Op::get(key), Op::get(other)).await.ok().map(|_| 1),
            TimeToLive => both(Op::put_with_ttl(key, "1", ttl), Op::get(other)).await.ok().map(|_| 1),
            Lease => {
                let lease = store.grant(ttl).await.ok()?;
                store.renew(lease).await.ok()?;
                store.revoke(lease).await.ok().map(|()| 3)
            }
            Lock => store.lock(key, "1", ttl).await.ok()?.unlock().await.ok().map(|()| 3),
            Watch => {
                let mut watch = store.watch(key);
                watch.next().await?.ok()?;
                timeout(WINDOW / 3, watch.next()).await.is_err().then_some(1)
            }
        }
    }
}

/// Checks that the number of measured requests, which is within `measured`, fits calls that count as at least `least`.
fn check_load(kind: Kind, least: u64, is_alone: bool, measured: [f64; 2]) -> Result<(), Statement> {
    let [low, high] = measured.map(|requests| requests.round() as u64);
    ensure(high >= least && (!is_alone || low <= EXCESS_MAX * least), || {
        statement!(
            "clients make {expected} requests for {calls}, but the autoscaler measures {actual}",
            expected = least,
            calls = kind.description(),
            actual = low
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_load_rejects_too_few_requests_and_too_many_without_other_clients() {
        let passes = |is_alone, measured| check_load(Put, 4, is_alone, [measured; 2]).is_ok();
        assert_eq!(
            [passes(false, 3.0), passes(true, 4.0), passes(true, 40.0), passes(false, 40.0)],
            [false, true, false, true]
        );
    }
}
