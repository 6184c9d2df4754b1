//! Writes many keys with concurrent requests, and keeps an exact count of the outcomes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use crate::Connection;
use crate::error::{Error, ErrorKind, outcome};
use crate::text::shown;
use eraft_client::{Client, Outcome, Refused};

/// The maximum number of writes in flight.
const PUTS_MAX: usize = 256;
/// No new write starts while the writes in flight hold this many bytes.
const BYTES_MAX: usize = 16 << 20;
/// The number of clients. Each has its own sessions, and a session allows 64 writes in flight.
const CLIENTS: usize = 4;
/// The number of attempts for an unanswered write, each lasting up to the request timeout. Repeating a put is harmless.
const TRIES: usize = 5;

/// A completed write: its sequence number, key, size and result.
type Completed = (u64, Bytes, usize, Result<(), Error>);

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

/// Writes keys with bounded concurrency. Writes make progress only while one of its methods is awaited.
pub struct Loader {
    clients: Vec<Arc<Client>>,
    in_flight: FuturesUnordered<BoxFuture<'static, Completed>>,
    /// The sequence numbers of the writes that are in flight or have failed.
    unacknowledged: BTreeSet<u64>,
    /// The keys and total size of the writes in flight.
    keys: BTreeSet<Bytes>,
    bytes: usize,
    started: u64,
    /// The number of failed writes that may have taken effect.
    unknown: u64,
    /// The earliest failed write that has not been reported yet.
    failure: Option<(u64, Error)>,
}

impl Loader {
    /// Creates a loader for the cluster of `connection`.
    pub fn new(connection: &Connection) -> Self {
        Self {
            clients: (0..CLIENTS).map(|_| Arc::new(connection.client(None))).collect(),
            in_flight: FuturesUnordered::new(),
            unacknowledged: BTreeSet::new(),
            keys: BTreeSet::new(),
            bytes: 0,
            started: 0,
            unknown: 0,
            failure: None,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.clients[0]
    }

    /// Starts writing `key` as soon as the concurrency limits allow. Writes to the same key are applied in order.
    ///
    /// If an earlier write has failed, starts nothing and returns the error of [`Self::finish`].
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), Error> {
        self.put_from(key, value, String::new()).await
    }

    /// Like [`Self::put`]. If this write fails, its error message starts with `place`.
    pub(crate) async fn put_from(&mut self, key: Bytes, value: Bytes, place: String) -> Result<(), Error> {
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
        self.in_flight.push(write.boxed());
        Ok(())
    }

    /// Waits for every write in flight, even after one has failed, so that the counts are final. Returns the error of the
    /// earliest failed write.
    pub async fn finish(&mut self) -> Result<(), Error> {
        while !self.in_flight.is_empty() {
            self.complete_one().await;
        }
        self.failure.take().map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// Returns the outcomes of the writes so far.
    pub fn counts(&self) -> WriteCounts {
        WriteCounts {
            written: self.started - self.unacknowledged.len() as u64,
            written_in_order: self.unacknowledged.first().copied().unwrap_or(self.started),
            unknown: self.unknown + self.in_flight.len() as u64,
        }
    }

    /// Closes the loader's sessions, so that the cluster does not have to wait for them to expire.
    pub async fn close(&mut self) {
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
        self.unknown += u64::from(failure.kind == ErrorKind::OutcomeUnknown);
        if self.failure.as_ref().is_none_or(|(earliest, _)| number < *earliest) {
            self.failure = Some((number, failure));
        }
    }
}

async fn put(client: &Client, key: &Bytes, value: Bytes, place: &str) -> Result<(), Error> {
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
