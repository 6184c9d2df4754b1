//! One batch of a bulk load, with its retries and its fallback to single puts.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::Lifetime;
use crate::error::{Error, outcome};
use crate::text::shown;
use eraft_base::limits::Limit;
use eraft_client::internal::*;
use eraft_client::{Client, Outcome, Refused};
use eraft_env::timers::Clock;

/// A batch is sent when it has this many keys, or bytes. Other clients of the group wait while it is applied.
const KEYS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;
/// The number of attempts for an unanswered request, each lasting up to the request timeout. Repeating a put is harmless.
const TRIES: usize = 5;

pub(super) struct Record {
    /// The position among all writes of the load.
    pub number: u64,
    /// The same, including the keys that were skipped.
    pub position: u64,
    pub line: Option<u64>,
    pub key: Bytes,
    pub value: Bytes,
    pub lifetime: Lifetime,
}

/// Writes of different keys of one shard, in input order.
#[derive(Default)]
pub(super) struct Batch {
    pub records: Vec<Record>,
    bytes: usize,
    has_ttl: bool,
}

/// The result of sending a batch.
pub(super) struct Sent {
    pub batch: Batch,
    /// The index in the batch and the error of each failed record.
    pub failures: Vec<(usize, Error)>,
    /// Whether the cluster rejected the batch, so that its records were sent one by one.
    pub was_rejected: bool,
}

impl Record {
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    fn failure(&self, input: &str, result: Outcome<()>) -> Option<Error> {
        if result == Outcome::Ok(()) {
            return None;
        }
        let place = self.line.map(|line| format!("{input}: line {line}: ")).unwrap_or_default();
        outcome(&format!("{place}put {}", shown(&self.key)), result, "read the key").err()
    }
}

impl Batch {
    pub(super) fn push(&mut self, record: Record) {
        self.bytes += record.bytes();
        self.has_ttl |= record.lifetime != Lifetime::Permanent;
        self.records.push(record);
    }

    /// Whether a record with `lifetime` may be added. A batch with a time to live is a transaction, which has fewer keys.
    pub(super) fn accepts(&self, lifetime: Lifetime) -> bool {
        self.records.len() < eraft_machine::txn::KEYS_MAX
            || (lifetime == Lifetime::Permanent && !self.has_ttl)
    }

    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= Limit::BackupChunk.of(KEYS_MAX) || self.bytes >= BYTES_MAX
    }

    /// Writes the records, with one request if `is_batching`. If that is rejected, single puts find out which record is at
    /// fault.
    pub(super) async fn send(
        self,
        client: Arc<Client>,
        clock: Clock,
        is_batching: bool,
        input: Arc<str>,
    ) -> Sent {
        let is_batching = is_batching && self.records.len() > 1;
        if is_batching {
            let result = retried(|| write(&client, &self.records, clock.wall_ms())).await;
            if !is_rejection(&result) {
                let failures = self
                    .records
                    .iter()
                    .enumerate()
                    .filter_map(|(place, it)| Some((place, it.failure(&input, result.clone())?)))
                    .collect();
                return Sent { batch: self, failures, was_rejected: false };
            }
        }
        let puts = self.records.chunks(1).map(|one| retried(|| write(&client, one, clock.wall_ms())));
        let results = self.records.iter().zip(join_all(puts).await);
        let failures = results
            .enumerate()
            .filter_map(|(place, (record, result))| Some((place, record.failure(&input, result)?)))
            .collect();
        Sent { batch: self, failures, was_rejected: is_batching }
    }
}

/// Writes `records` with the simplest kind of request that can hold them.
async fn write(client: &Client, records: &[Record], now_ms: u64) -> Outcome<()> {
    match records {
        _ if records.iter().any(|it| it.lifetime != Lifetime::Permanent) => {
            client
                .put_expiring(
                    records
                        .iter()
                        .map(|it| (it.key.clone(), it.value.clone(), it.lifetime.ttl_ms(now_ms)))
                        .collect(),
                )
                .await
        }
        [one] => client.put(one.key.clone(), one.value.clone()).await,
        _ => {
            client
                .put_batch(records.iter().map(|it| (it.key.clone(), it.value.clone())).collect::<Vec<_>>())
                .await
        }
    }
}

/// Whether the request was not executed, and repeating it would not help.
fn is_rejection(result: &Outcome<()>) -> bool {
    matches!(result, Outcome::Refused(Refused { unavailable: false, .. }))
}

async fn retried<F: Future<Output = Outcome<()>>>(request: impl Fn() -> F) -> Outcome<()> {
    let mut result = request().await;
    for _ in 1..TRIES {
        if result == Outcome::Ok(()) || is_rejection(&result) {
            break;
        }
        let retry = request().await;
        // A rejected retry does not prove that an earlier, unanswered attempt had no effect.
        if !matches!((&result, &retry), (Outcome::Unknown(_), Outcome::Refused(_))) {
            result = retry;
        }
    }
    result
}
