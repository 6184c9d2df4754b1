//! watch.last_write: a missed notification shows only if nothing follows it. After the faults, each of a few fresh keys therefore gets
//! several watches of one client, and then one last write of a random kind. All watches must deliver that write long before a poll
//! would be renewed.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Cursor};
use eraft_client::{Error, ErrorCode};
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_proto::txn::{self as pb, Action};
use eraft_sim_cluster::net::Partition;
use eraft_sim_oracles::observer::transactions::EXTRA;
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::oracles::{LEASE_EXPIRES, WATCH_EVENTS, WATCH_LAST_WRITE};
use eraft_sim_pure::statement;
use futures_util::future::{join, join_all, try_join_all};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use madsim::time::{sleep, timeout};

use super::inputs::{only, operation};
use super::watches::Mode;
use super::{Caller, Failure, Unmeasured};

/// The number of keys of a run.
const KEYS: u64 = 3;
/// The time in which a write has to reach a watch, or a lock its waiter. A poll is renewed after five seconds.
const PROMPTLY: Duration = Duration::from_secs(2);
/// The pause before a last write, in which the watches go back to waiting.
const PAUSE: Duration = Duration::from_millis(60);
const SHORT_TTL: Duration = Duration::from_millis(120);
/// The time to live of what must not expire in the run. A shard with only such deadlines ticks rarely.
const LONG_TTL: Duration = Duration::from_secs(3_600);
/// The time after which a shard has switched to rare ticks.
const IDLE_AFTER: Duration = Duration::from_millis(700);
/// The most by which a key may outlive its deadline, apart from the commits of two ticks.
const LATE_MAX: Duration = Duration::from_millis(200);
/// The time in which a watch has to end if it cannot reach the leader, and the share of the runs that wait for that.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const PARTITIONED_SHARE: f64 = 0.06;

/// The kinds of entries that change a key.
#[derive(Clone, Copy, Debug)]
enum LastWrite {
    Put,
    Append,
    Delete,
    CompareAndSet,
    ConditionalDelete,
    Batch,
    /// With another key, so that the write may be a decision or a resolution.
    Transaction,
    KeyExpiry,
    KeyExpiryInIdleShard,
    LeaseExpiry,
    Revocation,
    Lock,
    HandoverByRevocation,
    HandoverByDelete,
}

impl LastWrite {
    fn description(self) -> &'static str {
        match self {
            Self::Put => "a put",
            Self::Append => "an append",
            Self::Delete => "a delete",
            Self::CompareAndSet => "a compare-and-set",
            Self::ConditionalDelete => "a conditional delete",
            Self::Batch => "a batch of puts",
            Self::Transaction => "a transaction",
            Self::KeyExpiry => "the expiry of the key",
            Self::KeyExpiryInIdleShard => "the expiry of the key in an idle shard",
            Self::LeaseExpiry => "the expiry of its lease",
            Self::Revocation => "the revocation of its lease",
            Self::Lock => "the acquisition of a lock",
            Self::HandoverByRevocation => "the handover of a lock after an unlock",
            Self::HandoverByDelete => "the handover of a lock after a delete",
        }
    }
}

const LAST_WRITES: [LastWrite; 14] = {
    use LastWrite::*;
    [
        Put,
        Append,
        Delete,
        CompareAndSet,
        ConditionalDelete,
        Batch,
        Transaction,
        KeyExpiry,
        KeyExpiryInIdleShard,
        LeaseExpiry,
        Revocation,
        Lock,
        HandoverByRevocation,
        HandoverByDelete,
    ]
};

/// The values of one key that a watch delivers. The first one shows that the watch has started.
struct Watch {
    name: String,
    /// The oracle that a missing write violates.
    oracle: &'static str,
    values: BoxStream<'static, Result<Option<Bytes>, Error>>,
    last: Option<Result<Option<Bytes>, Error>>,
}

impl Watch {
    /// Consumes values until the watch has failed, or the last one is `wanted`. Cancel safe.
    async fn follow(&mut self, wanted: impl Fn(&Option<Bytes>) -> bool) {
        while self.last.as_ref().is_none_or(|last| last.as_ref().is_ok_and(|value| !wanted(value))) {
            self.last = Some(self.values.next().await.expect("a watch ends only after an error"));
        }
    }

    /// Fails if the watch has failed. Some runs have tiny histories, so lost events only end this one watch.
    fn result(&self) -> Result<(), Unmeasured> {
        match &self.last {
            Some(Err(error)) if error.code() != ErrorCode::EventsGone => Err(Unmeasured),
            _ => Ok(()),
        }
    }
}

async fn start(watches: &mut [Watch]) -> Result<(), Unmeasured> {
    let mut starts = Vec::new();
    for watch in watches.iter_mut() {
        starts.push(watch.follow(|_| true));
    }
    join_all(starts).await;
    watches.iter().try_for_each(Watch::result)
}

impl Caller {
    pub(super) async fn check_last_writes(&self) {
        let attempt = |attempt| async move {
            let failures = try_join_all((0..KEYS).map(|number| self.follow_key(attempt, number))).await?;
            Ok(failures.into_iter().flatten().next())
        };
        if self.world.watcher.checks(WATCH_LAST_WRITE) {
            self.check_repeatedly(WATCH_LAST_WRITE, attempt).await;
        }
    }

    /// Returns two watches of `key`, and one for each of its prefixes with these `lengths`.
    fn watches(&self, key: &Bytes, lengths: &[usize], mode: Mode) -> Vec<Watch> {
        let of_key =
            |_| ("a watch of the key".to_owned(), WATCH_LAST_WRITE, self.store.watch(key.clone()).boxed());
        let of_prefix = |length: &usize| {
            let (prefix, key, mut is_first) = (key.slice(..*length), key.clone(), true);
            let value = move |(events, _): (Vec<pb::Event>, Cursor)| {
                let last = events.into_iter().rfind(|event| event.key == key).map(|event| event.value);
                ready(Ok(last.or(std::mem::take(&mut is_first).then_some(None))))
            };
            let name = format!("a watch of the prefix {}", prefix.escape_ascii());
            (name, WATCH_EVENTS, self.batches(prefix, None, mode).try_filter_map(value).boxed())
        };
        let watches = (0..2).map(of_key).chain(lengths.iter().map(of_prefix));
        watches.map(|(name, oracle, values)| Watch { name, oracle, values, last: None }).collect()
    }

    /// Returns the oracle and the name of a watch that does not deliver the present value of `key` in time.
    async fn behind(
        &self,
        watches: &mut [Watch],
        key: &Bytes,
    ) -> Result<Option<(&'static str, String)>, Unmeasured> {
        let (value, until) = (self.latest(key).0, self.now() + PROMPTLY);
        for watch in watches {
            if timeout(until.saturating_sub(self.now()), watch.follow(|it| *it == value)).await.is_err() {
                return Ok(Some((watch.oracle, watch.name.clone())));
            }
            watch.result()?;
        }
        Ok(None)
    }

    /// Returns the applied value of `key`, and the time of its write.
    fn latest(&self, key: &[u8]) -> (Option<Bytes>, Duration) {
        let last = self.world.watcher.applied(|applied| applied.changes(key).last().cloned());
        last.map(|change| (change.written.value, change.at)).unwrap_or_default()
    }

    async fn follow_key(&self, attempt: u64, number: u64) -> Result<Option<Failure>, Unmeasured> {
        let mut draw = self.world.draws.draw("last write", number, 0);
        let kind = *draw.pick(&LAST_WRITES).expect("there are kinds");
        let key = Bytes::from(format!("{EXTRA}{attempt}{number}/{}", draw.below(10)));
        // Five nested prefixes are more than can have their own histories.
        let lengths: Vec<usize> = if number == 0 && draw.chance(0.3) {
            (EXTRA.len()..=key.len()).collect()
        } else {
            vec![key.len()]
        };
        let mode = if draw.chance(0.3) { Mode::LongPolls(2 * PROMPTLY) } else { Mode::Stream };
        let mut watches = self.watches(&key, &lengths, mode);
        start(&mut watches).await?;
        self.store.put(key.clone(), "first").await?;
        let mut behind = self.behind(&mut watches, &key).await?.map(|watch| (watch, LastWrite::Put));
        if behind.is_none() {
            sleep(PAUSE).await;
            // The watches keep up meanwhile, or the notification of an earlier step would make them read the last one.
            let mut following = Vec::new();
            for watch in &mut watches {
                following.push(watch.follow(|_| false));
            }
            let written = tokio::select! {
                biased;
                written = self.write_last(kind, &key, &mut draw) => written?,
                _ = join_all(following) => return Err(Unmeasured),
            };
            if let Some(failure) = written {
                return Ok(Some(failure));
            }
            behind = self.behind(&mut watches, &key).await?.map(|watch| (watch, kind));
        }
        Ok(behind.map(|((oracle, name), kind)| {
            let ms = PROMPTLY.as_millis();
            let message = statement!(
                "at {client}, which runs several watches concurrently, {name} did not deliver the last \
                 write to {key} ({write}) within {ms} ms",
                client = self.name(),
                key = Key(&key),
                write = kind.description()
            );
            (oracle, message)
        }))
    }

    /// Returns once the last write to `key` has been applied.
    async fn write_last(
        &self,
        kind: LastWrite,
        key: &Bytes,
        draw: &mut Draw,
    ) -> Result<Option<Failure>, Unmeasured> {
        let (store, put) = (&self.store, operation(Action::Put, key.clone()));
        self.note("client.call", &format!("last write to {}: {}", key.escape_ascii(), kind.description()));
        match kind {
            LastWrite::Put => store.put(key.clone(), "last").await?,
            LastWrite::Append => store.append(key.clone(), "last").await?,
            LastWrite::Delete => _ = store.delete(key.clone()).await?,
            LastWrite::CompareAndSet => _ = store.compare_and_set(key.clone(), "first", "last").await?,
            LastWrite::ConditionalDelete => _ = store.delete_if(key.clone(), "first").await?,
            LastWrite::Batch => {
                let mut puts =
                    [self.neighbor(key, draw).await?, key.clone()].map(|key| (key, Bytes::from("last")));
                draw.shuffle(&mut puts);
                let (site, deadline_ms) = (format!("batch {key:?}"), 2 * PROMPTLY.as_millis() as u64);
                let client = Self::client(&self.world, self.number, &site, deadline_ms);
                client.put_batch(puts).await.into_result().map_err(|_| Unmeasured)?;
            }
            LastWrite::Transaction => {
                let write = if draw.chance(0.5) { put } else { operation(Action::Delete, key.clone()) };
                let other = match draw.chance(0.5) {
                    true => operation(Action::Get, format!("{EXTRA}{}", draw.below(10))),
                    false => operation(Action::Put, self.neighbor(key, draw).await?),
                };
                let mut operations = [write, other];
                draw.shuffle(&mut operations);
                self.write_and_apply(key, operations).await?;
            }
            LastWrite::KeyExpiry | LastWrite::KeyExpiryInIdleShard => {
                if let LastWrite::KeyExpiryInIdleShard = kind {
                    let far = self.neighbor(key, draw).await?;
                    let ttl_ms = LONG_TTL.as_millis() as u64;
                    self.write_and_apply(
                        &far,
                        [pb::Operation { ttl_ms, ..operation(Action::Put, far.clone()) }],
                    )
                    .await?;
                    sleep(IDLE_AFTER).await;
                }
                let begun = self.now();
                self.write_and_apply(key, [pb::Operation { ttl_ms: SHORT_TTL.as_millis() as u64, ..put }])
                    .await?;
                return Ok(self.await_expiry(key, SHORT_TTL + LATE_MAX + 4 * (self.now() - begun)).await);
            }
            LastWrite::LeaseExpiry => {
                let lease = self.grant(4 * SHORT_TTL).await.ok_or(Unmeasured)?;
                self.write_and_apply(key, [pb::Operation { lease, ..put }]).await?;
                return Ok(self.await_expiry(key, 2 * PROMPTLY).await);
            }
            LastWrite::Revocation => {
                let lease = self.grant(LONG_TTL).await.ok_or(Unmeasured)?;
                self.write_and_apply(key, [pb::Operation { lease, ..put }]).await?;
                sleep(PAUSE).await;
                self.revoke(lease).await;
                return Ok(self.await_expiry(key, PROMPTLY).await);
            }
            LastWrite::Lock | LastWrite::HandoverByRevocation | LastWrite::HandoverByDelete => {
                store.delete(key.clone()).await?;
                sleep(PAUSE).await;
                let first = store.lock(key.clone(), "first holder", LONG_TTL).await?;
                if let LastWrite::Lock = kind {
                    return Ok(None);
                }
                let lease = store.grant_beside(Some(key), LONG_TTL, CallOptions::default()).await?;
                let value = Bytes::from("second holder");
                store.acquire(key, &value, lease, Duration::ZERO).await?;
                let release = async {
                    sleep(PAUSE).await;
                    match kind {
                        LastWrite::HandoverByDelete => store.delete(key.clone()).await.map(drop),
                        _ => first.unlock().await,
                    }
                };
                let (released, token) = join(release, store.acquire(key, &value, lease, 3 * PROMPTLY)).await;
                released?;
                if token?.is_none() || self.now() > self.latest(key).1 + PROMPTLY {
                    let message = statement!(
                        "{client} waited for the lock {key}, and did not get it within {time} of {write}",
                        client = self.name(),
                        key = Key(key),
                        time = wording::ms(PROMPTLY),
                        write = kind.description()
                    );
                    return Ok(Some((WATCH_LAST_WRITE, message)));
                }
            }
        }
        Ok(None)
    }

    /// Returns another key of the same shard.
    async fn neighbor(&self, key: &Bytes, draw: &mut Draw) -> Result<Bytes, Error> {
        let shard = self.shard_of(key).await?;
        // The watched keys continue with a digit, so the neighbor sorts before or after them.
        let side = if draw.chance(0.5) { '-' } else { 'n' };
        self.key_in(&format!("{EXTRA}{side}{}", key.slice(EXTRA.len()..).escape_ascii()), |it| it == shard)
            .await
    }

    /// Executes a recorded transaction that writes `key`. The read waits for its second phase.
    async fn write_and_apply(
        &self,
        key: &Bytes,
        operations: impl IntoIterator<Item = pb::Operation>,
    ) -> Result<(), Unmeasured> {
        self.transact(only(operations), None).await.ok_or(Unmeasured)?;
        self.store.get(key.clone()).await?;
        Ok(())
    }

    async fn await_expiry(&self, key: &Bytes, within: Duration) -> Option<Failure> {
        let expiry = async {
            while self.latest(key).0.is_some() {
                sleep(PAUSE / 3).await;
            }
        };
        timeout(within, expiry).await.err()?;
        let message = statement!(
            "{key} must have expired {time} after {client} put it, but still exists",
            key = Key(key),
            time = wording::ms(within),
            client = self.name()
        );
        Some((LEASE_EXPIRES, message))
    }

    /// Partitions this client from all nodes. Both kinds of watches must then end with a retryable error.
    pub(super) async fn check_partitioned_watches(&self) {
        if !self.world.watcher.checks(WATCH_LAST_WRITE)
            || !self.world.draws.draw("partitioned watches", 0, 0).chance(PARTITIONED_SHARE)
        {
            return;
        }
        let key = Bytes::from(format!("{EXTRA}cut"));
        let mut watches = self.watches(&key, &[key.len()], Mode::Stream);
        if start(&mut watches).await.is_err() {
            return;
        }
        let fault = self.world.watcher.inject(self.name().text(), "is partitioned from the nodes");
        self.world.net.partition("watches", Partition::Isolate(Party::Client(self.number)));
        let end = async |Watch { name, mut values, .. }: Watch| {
            let ended = timeout(SILENCE_MAX, values.try_next()).await.ok();
            let wrong = match ended {
                Some(Err(error)) if error.is_retryable() => None,
                Some(Err(error)) => Some(format!("failed permanently: {error}")),
                Some(Ok(_)) => Some("delivered a value or ended without an error".to_owned()),
                None => Some(format!("stayed silent for {}", wording::ms(SILENCE_MAX))),
            };
            let violation = wrong.map(|what| {
                statement!(
                    "{client} is partitioned from all nodes, so {name} must end with a retryable error, but \
                     it {what}",
                    client = self.name()
                )
                .about(Key(&key))
            });
            self.world.verify(WATCH_LAST_WRITE, violation);
        };
        join_all(watches.into_iter().map(end)).await;
        self.world.net.heal("watches");
        fault.end();
    }
}
