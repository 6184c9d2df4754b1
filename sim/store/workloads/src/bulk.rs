//! The workload `client.bulk`: a client loads keys under a prefix of its own, counts them, and deletes them by that prefix, with the
//! library or through a node's gRPC service.
//!
//! The oracle kv.prefix_deletion reads the remaining keys after each call, also after one that has failed or was cancelled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_client::internal::*;
use eraft_client::store::CallOptions;
use eraft_client::{Client, Error, Store};
use eraft_env::LinkExt as _;
use eraft_env::random::Draw;
use eraft_proto::api::DeletePrefixRequest;
use eraft_proto::api::prefixes_client::PrefixesClient;
use eraft_sim_cluster::world::{Phase, World};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::{ActionKind, places};
use eraft_sim_plan::schedule::FaultEvent;
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::KV_PREFIX_DELETION;
use eraft_sim_pure::statement;
use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use madsim::time::timeout;

use super::Clients;

/// The number of all bulk clients, which no client of the workload has.
const NUMBER: u64 = 98;
const KEYS_MAX: u64 = 8;
const DEADLINE_MS: [u64; 3] = [100, 300, 1_500];
/// A deletion is given up after this many failed calls.
const FAILURES_MAX: usize = 4;
/// The share of the calls that are cancelled, and the latest time of that.
const CANCELLED_SHARE: f64 = 0.3;
const CANCELLED_WITHIN_MS: u64 = 60;

impl Clients {
    pub fn start_bulk_client(&self, fault: &FaultEvent) {
        let (world, mut tasks) = (self.world.clone(), self.bulk_clients.lock());
        let (prefix, mut draw) = (format!("d{}/", tasks.len()), world.draws.draw(&fault.id, 1, 0));
        tasks.push(self.world.balancer().spawn(async move {
            let deadline_ms = draw.pick(&DEADLINE_MS).copied().unwrap_or_default();
            let [loader, client] = ["loader", "deletion"].map(|role| {
                let options = world.client_options(NUMBER, deadline_ms);
                let env = world.client_surroundings(&format!("{role} {prefix}"), NUMBER);
                if world.is_sharded() {
                    Client::sharded(options, env, None)
                } else {
                    Client::new(options, env, None)
                }
            });
            let (keys, begun) = (draw.between(1, KEYS_MAX), world.time.elapsed());
            let bulk = Bulk { world, store: client.into(), prefix: prefix.into(), keys, begun };
            _ = bulk.run(loader, &mut draw).await;
            bulk.store.close().await;
        }));
    }

    /// Waits until all bulk clients have finished or given up.
    pub async fn finish_bulk_clients(&self) {
        let tasks = std::mem::take(&mut *self.bulk_clients.lock());
        _ = try_join_all(tasks).await;
    }
}

struct Bulk {
    world: Arc<World>,
    store: Store,
    prefix: Bytes,
    /// The number of keys that are loaded.
    keys: u64,
    begun: Duration,
}

/// What a caller has been told about its deletion.
#[derive(Clone, Copy, Debug, Default)]
struct Told {
    deleted: u64,
    unknown: u64,
    is_complete: bool,
}

impl Told {
    /// Whether `left` of the `loaded` keys can remain.
    fn allows(self, loaded: u64, left: u64) -> bool {
        let is_counted = loaded
            .checked_sub(left)
            .is_some_and(|gone| (self.deleted..=self.deleted + self.unknown).contains(&gone));
        is_counted && !(self.is_complete && left > 0)
    }
}

impl Bulk {
    /// Ends at the first failed write, which could still take effect at any time.
    async fn run(&self, loader: Client, draw: &mut Draw) -> Result<(), Error> {
        // These keys directly precede and follow those with the prefix.
        let stem = &self.prefix[..self.prefix.len() - 1];
        let neighbors = [&b""[..], b"0"].map(|end| Bytes::from([stem, end].concat()));
        let keys = (0..self.keys)
            .map(|number| Bytes::from([&self.prefix[..], number.to_string().as_bytes()].concat()));
        let pairs = keys.chain(neighbors.clone()).map(|key| (key, Bytes::from_static(b"bulk")));
        if self.world.is_sharded() {
            try_join_all(pairs.map(|(key, value)| self.store.put(key, value))).await?;
        } else if loader.put_batch(pairs).await.into_result().is_err() {
            return Ok(());
        }
        self.world.count(ActionKind::ClientBulk, true);
        if draw.chance(0.3) {
            let found = self.store.delete_prefix(self.prefix.clone()).dry_run().run().await?;
            self.report(
                (found != self.keys).then(|| format!("a dry run counts {found} of its {} keys", self.keys)),
            );
        }
        match draw.below(4) {
            0 => self.delete_at_gateways(draw).await?,
            1 => {
                let deleted = self.store.delete_prefix(self.prefix.clone()).run().await;
                let unknown = if matches!(deleted, Err(Error::Unknown { .. })) { self.keys } else { 0 };
                self.check(Told { is_complete: deleted.is_ok(), deleted: deleted.unwrap_or(0), unknown })
                    .await?;
            }
            _ => self.delete_in_batches(draw).await?,
        }
        for key in neighbors {
            let exists = self.store.exists(key.clone()).await?;
            self.report((!exists).then(|| format!("\"{}\" is deleted too", key.escape_ascii())));
        }
        Ok(())
    }

    async fn delete_in_batches(&self, draw: &mut Draw) -> Result<(), Error> {
        let (mut deletion, mut failures) = (self.store.delete_prefix(self.prefix.clone()), 0);
        while failures < FAILURES_MAX {
            let within_ms =
                if draw.chance(CANCELLED_SHARE) { draw.below(CANCELLED_WITHIN_MS) } else { 60_000 };
            let batch = timeout(Duration::from_millis(within_ms), deletion.next_batch())
                .await
                .ok()
                .and_then(Result::ok);
            let (counts, is_complete) = (deletion.counts(), batch == Some(None));
            let checked =
                self.check(Told { deleted: counts.deleted, unknown: counts.unknown, is_complete }).await;
            if is_complete {
                return checked;
            }
            failures += usize::from(batch.is_none());
        }
        Ok(())
    }

    /// Sends each batch to another node, with the cursor of the last one that has succeeded.
    async fn delete_at_gateways(&self, draw: &mut Draw) -> Result<(), Error> {
        let (world, mut told, mut cursor, mut failures) = (&self.world, Told::default(), Bytes::new(), 0);
        while !told.is_complete && failures < FAILURES_MAX && world.phases.now() == Phase::Safety {
            let (node, within) = (world.backend(draw.bits()), Duration::from_secs(1));
            let call = async {
                let channel = world.net.link().dial(places::address(node)).await.ok()?;
                let mut request = tonic::Request::new(DeletePrefixRequest {
                    prefix: self.prefix.clone(),
                    cursor: cursor.clone(),
                    // `Store` makes the dry runs, and the other clients need their keys.
                    dry_run: false,
                    allow_empty_prefix: false,
                });
                request
                    .extensions_mut()
                    .insert(CallOptions { timeout: Some(within), ..CallOptions::default() });
                PrefixesClient::new(channel).delete_prefix(request).await.ok()
            };
            match timeout(2 * within, call).await.ok().flatten().map(tonic::Response::into_inner) {
                Some(batch) => {
                    (told.deleted, told.is_complete, cursor) =
                        (told.deleted + batch.keys, batch.cursor.is_empty(), batch.cursor)
                }
                None => (told.unknown, failures) = (self.keys, failures + 1),
            }
        }
        self.check(told).await
    }

    async fn check(&self, told: Told) -> Result<(), Error> {
        let left: Vec<Bytes> = self.store.scan_keys(self.prefix.clone()).try_collect().await?;
        let (Told { deleted, unknown, is_complete }, loaded, left) = (told, self.keys, left.len() as u64);
        self.report((!told.allows(loaded, left)).then(|| {
            let state = if is_complete { "is complete" } else { "has stopped" };
            format!("{left} of its {loaded} keys remain, although the deletion {state}, with {deleted} keys deleted and {unknown} unknown")
        }));
        Ok(())
    }

    fn report(&self, violation: Option<String>) {
        if !Exemption::LostTransactions.applies(self.world.had_other_history(self.begun)) {
            let (client, prefix) = (wording::client(NUMBER), Key(&self.prefix));
            let violation = violation
                .map(|what| statement!("{client} deletes the prefix {prefix}, and {what}", client, prefix));
            self.world.verify(KV_PREFIX_DELETION, violation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn told_allows_only_remaining_keys_that_fit_the_counts() {
        let allows = |deleted, unknown, is_complete| {
            [0, 1, 2, 3, 4].map(|left| Told { deleted, unknown, is_complete }.allows(3, left))
        };
        assert_eq!(allows(1, 1, false), [false, true, true, false, false]);
        assert_eq!(allows(1, 3, true), [true, false, false, false, false]);
    }
}
