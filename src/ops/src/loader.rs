//! Writes many keys in concurrent batches, and keeps an exact count of the outcomes.

mod batch;
mod destination;
mod entry;
mod key_by_key;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use self::batch::{Batch, Record, Sent};
pub(crate) use self::destination::Destination;
pub use self::entry::Deadlines;
pub(crate) use self::entry::{Entry, Lifetime};
pub(crate) use self::key_by_key::KeyByKey;
use crate::Connection;
use crate::error::{Error, ErrorKind};
use eraft_base::limits::Limit;
use eraft_base::types::ShardId;
use eraft_client::{Client, Outcome};
use eraft_env::timers::Clock;
use eraft_machine::ctrler::shard_of;

/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 256;
/// No new write is accepted while this many keys, or bytes, are buffered or in flight.
const KEYS_MAX: usize = 8 << 10;
const BYTES_MAX: usize = 8 << 20;
/// The number of clients. Each has its own sessions, and a session allows 64 requests in flight.
const CLIENTS: usize = 4;

/// The outcomes of a [`Loader`]'s writes. `Display` formats them for an error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteCounts {
    /// The number of acknowledged writes.
    pub written: u64,
    /// The number of acknowledged writes before the first one that failed or is still in flight.
    pub written_in_order: u64,
    /// The number of unacknowledged writes that may have taken effect.
    pub unknown: u64,
}

impl fmt::Display for WriteCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, written_in_order, unknown } = *self;
        match written.saturating_sub(written_in_order) {
            0 if written == 1 => write!(f, "1 key was written before the error")?,
            0 => write!(f, "{written} keys were written before the error")?,
            later => write!(f, "{written} keys were written, {later} of them from later in the input")?,
        }
        if unknown > 0 {
            write!(f, ", and {unknown} more may have been written")?;
        }
        Ok(())
    }
}

/// Writes keys in batches, with bounded concurrency. Writes make progress only while one of its methods is awaited, so the
/// caller must end with [`Loader::finish`].
pub struct Loader {
    clients: Vec<Arc<Client>>,
    clock: Clock,
    /// The number of shards, which is 1 in an unsharded cluster, once it is known.
    shards: Option<usize>,
    /// False after the cluster has rejected a batch, for example during a rolling upgrade.
    is_batching: bool,
    /// The start of the error message for a line of the input.
    input: Arc<str>,
    /// The batches that have not been sent yet.
    buffered: BTreeMap<ShardId, Batch>,
    in_flight: FuturesUnordered<BoxFuture<'static, Sent>>,
    requests: usize,
    /// The first sequence number of each batch that is buffered or in flight, and those of the failed writes. Each has its
    /// position in the input.
    unacknowledged: BTreeMap<u64, u64>,
    /// The keys and total size of the writes that are buffered or in flight.
    keys: BTreeSet<Bytes>,
    bytes: usize,
    started: u64,
    /// The number of keys of the input that were not passed to the loader.
    skipped: u64,
    written: u64,
    /// The number of writes that are in flight, or have failed and may have taken effect.
    unknown: u64,
    /// The earliest failed write that has not been reported yet.
    failure: Option<(u64, Error)>,
}

impl Loader {
    /// Creates a loader for the cluster of `connection`.
    pub fn new(connection: &Connection) -> Self {
        Self {
            clients: (0..CLIENTS).map(|_| Arc::new(connection.client(None))).collect(),
            clock: connection.surroundings.clock.clone(),
            shards: (!connection.is_sharded).then_some(1),
            is_batching: true,
            input: "".into(),
            buffered: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            requests: 0,
            unacknowledged: BTreeMap::new(),
            keys: BTreeSet::new(),
            bytes: 0,
            started: 0,
            skipped: 0,
            written: 0,
            unknown: 0,
            failure: None,
        }
    }

    /// Sets the name of the input that line numbers refer to.
    #[cfg(not(madsim))]
    pub(crate) fn reading(self, input: &str) -> Self {
        Self { input: input.into(), ..self }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.clients[0]
    }

    /// Accepts a write of `key` as soon as the concurrency limits allow. Writes to the same key are applied in order.
    ///
    /// If an earlier write has failed, accepts nothing and returns the error of [`Self::finish`].
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), Error> {
        self.put_from(Entry { key, value, lifetime: Lifetime::Permanent }, None).await
    }

    /// Like [`Self::put`], for a key that may expire. If this write fails, its error message names `line`.
    pub(crate) async fn put_from(
        &mut self,
        Entry { key, value, lifetime }: Entry,
        line: Option<u64>,
    ) -> Result<(), Error> {
        let shard = shard_of(&key, self.shards().await);
        if self.keys.contains(&key) || self.buffered.get(&shard).is_some_and(|batch| !batch.accepts(lifetime))
        {
            self.send(shard).await;
        }
        while self.keys.len() >= KEYS_MAX || self.bytes >= BYTES_MAX || self.keys.contains(&key) {
            if self.in_flight.is_empty() {
                self.send_all().await;
            }
            self.complete_one().await;
        }
        if self.failure.is_some() {
            return self.finish().await;
        }
        let record = Record {
            number: self.started,
            position: self.started + self.skipped,
            line,
            key,
            value,
            lifetime,
        };
        self.started += 1;
        self.bytes += record.bytes();
        self.keys.insert(record.key.clone());
        let batch = self.buffered.entry(shard).or_insert_with(|| {
            self.unacknowledged.insert(record.number, record.position);
            Batch::default()
        });
        batch.push(record);
        if batch.is_full() || !self.is_batching {
            self.send(shard).await;
        }
        Ok(())
    }

    /// Sends the buffered writes and waits for every write in flight, even after one has failed, so that the counts are final.
    /// Returns the error of the earliest failed write.
    pub async fn finish(&mut self) -> Result<(), Error> {
        self.send_all().await;
        while !self.in_flight.is_empty() {
            self.complete_one().await;
        }
        self.failure.take().map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// Returns the outcomes of the writes so far.
    pub fn counts(&self) -> WriteCounts {
        let written_in_order = self.unacknowledged.keys().next().copied().unwrap_or(self.started);
        WriteCounts { written: self.written, written_in_order, unknown: self.unknown }
    }

    /// Counts a key of the input that is not written.
    pub(crate) fn skip(&mut self) {
        self.skipped += 1;
    }

    /// The number of leading keys of the input that have been written or skipped.
    pub(crate) fn position(&self) -> u64 {
        self.unacknowledged.values().next().copied().unwrap_or(self.started + self.skipped)
    }

    /// Closes the loader's sessions, so that the cluster does not have to wait for them to expire.
    pub async fn close(&mut self) {
        join_all(self.clients.iter().map(|client| client.close())).await;
    }

    async fn shards(&mut self) -> usize {
        if let Some(shards) = self.shards {
            return shards;
        }
        // Without a config, single puts report the problem, or succeed if it goes away.
        let shards = match self.client().config().await {
            Outcome::Ok(config) if !config.groups.is_empty() => Some(config.shards.len()),
            _ => None,
        };
        self.is_batching = shards.is_some();
        *self.shards.insert(shards.unwrap_or(1))
    }

    async fn send_all(&mut self) {
        while let Some(&shard) = self.buffered.keys().next() {
            self.send(shard).await;
        }
    }

    /// Sends the buffered batch of `shard`, if there is one.
    async fn send(&mut self, shard: ShardId) {
        while self.in_flight.len() >= Limit::ConcurrentCalls.of(REQUESTS_MAX) {
            self.complete_one().await;
        }
        let Some(batch) = self.buffered.remove(&shard) else { return };
        // Everything before a rejected key is still written. An unavailable cluster is not waited for a second time.
        if self.failure.as_ref().is_some_and(|(_, failure)| failure.kind != ErrorKind::Refused) {
            return self.release(&batch);
        }
        self.requests += 1;
        self.unknown += batch.records.len() as u64;
        let client = self.clients[self.requests % CLIENTS].clone();
        self.in_flight
            .push(batch.send(client, self.clock.clone(), self.is_batching, self.input.clone()).boxed());
    }

    fn release(&mut self, batch: &Batch) {
        for record in &batch.records {
            self.bytes -= record.bytes();
            self.keys.remove(&record.key);
        }
    }

    async fn complete_one(&mut self) {
        let Some(Sent { batch, failures, was_rejected }) = self.in_flight.next().await else { return };
        self.release(&batch);
        self.is_batching &= !was_rejected;
        self.unacknowledged.remove(&batch.records[0].number);
        self.written += (batch.records.len() - failures.len()) as u64;
        self.unknown -= batch.records.len() as u64;
        for (place, failure) in failures {
            let Record { number, position, .. } = batch.records[place];
            self.unacknowledged.insert(number, position);
            self.unknown += u64::from(failure.kind == ErrorKind::OutcomeUnknown);
            if self.failure.as_ref().is_none_or(|(earliest, _)| number < *earliest) {
                self.failure = Some((number, failure));
            }
        }
    }
}
