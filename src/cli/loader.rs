//! Writes many keys with concurrent requests, and keeps an exact count of the outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::client::ClientArgs;
use super::failure::{Code, Failure, outcome};
use super::values::shown;
use crate::client::{Client, Outcome, Refused};

/// The maximum number of writes in flight.
const PUTS_MAX: usize = 256;
/// No new write starts while the writes in flight hold this many bytes.
const BYTES_MAX: usize = 16 << 20;
/// The number of clients. Each has its own sessions, and a session allows 64 writes in flight.
const CLIENTS: usize = 4;
/// The number of attempts for an unanswered write, each lasting up to `--timeout`. Repeating a put is harmless.
const TRIES: usize = 5;

/// A completed write: its sequence number, key, size and result.
type Completed = (u64, Bytes, usize, Result<(), Failure>);

pub(super) struct Loader {
    clients: Vec<Arc<Client>>,
    in_flight: FuturesUnordered<LocalBoxFuture<'static, Completed>>,
    /// The sequence numbers of the writes that are in flight or have failed.
    unacknowledged: BTreeSet<u64>,
    /// The keys and total size of the writes in flight.
    keys: BTreeSet<Bytes>,
    bytes: usize,
    started: u64,
    /// The number of failed writes that may have taken effect.
    unknown: u64,
    /// The earliest failed write that has not been reported yet.
    failure: Option<(u64, Failure)>,
}

impl Loader {
    pub(super) fn new(args: &ClientArgs) -> Result<Self, Failure> {
        Ok(Self {
            clients: (0..CLIENTS).map(|_| args.client(None).map(Arc::new)).collect::<Result<_, _>>()?,
            in_flight: FuturesUnordered::new(),
            unacknowledged: BTreeSet::new(),
            keys: BTreeSet::new(),
            bytes: 0,
            started: 0,
            unknown: 0,
            failure: None,
        })
    }

    pub(super) fn client(&self) -> &Client {
        &self.clients[0]
    }

    /// Starts writing `key` as soon as the concurrency limits allow. Writes to the same key are applied in order. If this
    /// write fails, its error message starts with `place`.
    ///
    /// If an earlier write has failed, starts nothing and returns the error of [`Self::finish`].
    pub(super) async fn put(&mut self, key: Bytes, value: Bytes, place: String) -> Result<(), Failure> {
        while self.in_flight.len() >= PUTS_MAX || self.bytes >= BYTES_MAX || self.keys.contains(&key) {
            self.complete_one().await;
        }
        if self.failure.is_some() {
            return self.finish().await;
        }
        let (number, bytes) = (self.started, key.len() + value.len());
        self.started += 1;
        self.bytes += bytes;
        self.unacknowledged.insert(number);
        self.keys.insert(key.clone());
        let client = self.clients[number as usize % CLIENTS].clone();
        let write = async move {
            let result = put(&client, &key, value, &place).await;
            (number, key, bytes, result)
        };
        self.in_flight.push(write.boxed_local());
        Ok(())
    }

    /// Waits for every write in flight, even after one has failed, so that the counts are final. Returns the error of the
    /// earliest failed write.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        while !self.in_flight.is_empty() {
            self.complete_one().await;
        }
        self.failure.take().map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// The number of acknowledged writes.
    pub(super) fn written(&self) -> u64 {
        self.started - self.unacknowledged.len() as u64
    }

    /// The number of acknowledged writes before the first one that failed or is still in flight.
    pub(super) fn written_in_order(&self) -> u64 {
        self.unacknowledged.first().copied().unwrap_or(self.started)
    }

    /// Describes the counts for an error message.
    pub(super) fn progress(&self) -> String {
        let mut text = match self.written() - self.written_in_order() {
            0 if self.written() == 1 => "1 key was written before the error".to_owned(),
            0 => format!("{} keys were written before the error", self.written()),
            later => format!("{} keys were written, {later} of them from later in the input", self.written()),
        };
        let unknown = self.unknown + self.in_flight.len() as u64;
        if unknown > 0 {
            text += &format!(", and {unknown} more may have been written");
        }
        text
    }

    pub(super) async fn close(&self) {
        join_all(self.clients.iter().map(|client| client.close())).await;
    }

    async fn complete_one(&mut self) {
        let Some((number, key, bytes, result)) = self.in_flight.next().await else { return };
        self.bytes -= bytes;
        self.keys.remove(&key);
        let Err(failure) = result else {
            self.unacknowledged.remove(&number);
            return;
        };
        self.unknown += u64::from(failure.code == Code::Unknown);
        if self.failure.as_ref().is_none_or(|(earliest, _)| number < *earliest) {
            self.failure = Some((number, failure));
        }
    }
}

async fn put(client: &Client, key: &Bytes, value: Bytes, place: &str) -> Result<(), Failure> {
    let mut result = client.put(key.clone(), value.clone()).await;
    for _ in 1..TRIES {
        if matches!(result, Outcome::Ok(()) | Outcome::Refused(Refused { unavailable: false, .. })) {
            break;
        }
        let retry = client.put(key.clone(), value.clone()).await;
        // A rejected retry does not prove that an earlier, unanswered attempt had no effect.
        if !matches!((&result, &retry), (Outcome::Unknown(_), Outcome::Refused(_))) {
            result = retry;
        }
    }
    outcome(&format!("{place}put {}", shown(key)), result, "read the key")
}
