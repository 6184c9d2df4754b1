//! Writes many keys, with several requests under way.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::client::ClientArgs;
use super::failure::{Failure, outcome};
use super::values::shown;
use crate::client::{Client, Outcome, Refused};

/// The most writes under way.
const PUTS_MAX: usize = 256;
/// No further write begins while those under way have this many bytes.
const BYTES_MAX: usize = 16 << 20;
/// Clients, each with sessions of its own: a session has 64 numbers for writes under way.
const CLIENTS: usize = 4;
/// A write without an answer is tried so often, each time for `--timeout`. Setting a key twice does no harm.
const TRIES: usize = 5;

/// A write that has ended: its number, its key, its size, and the failure if it has failed.
type Ended = (u64, Bytes, usize, Result<(), Failure>);

pub(super) struct Loader {
    clients: Vec<Arc<Client>>,
    under_way: FuturesUnordered<LocalBoxFuture<'static, Ended>>,
    /// The numbers of the writes under way, and their keys.
    numbers: BTreeSet<u64>,
    keys: BTreeSet<Bytes>,
    bytes: usize,
    begun: u64,
}

impl Loader {
    pub(super) fn new(args: &ClientArgs) -> Result<Self, Failure> {
        let clients = (0..CLIENTS).map(|_| args.client(None).map(Arc::new)).collect::<Result<_, _>>()?;
        let (numbers, keys) = (BTreeSet::new(), BTreeSet::new());
        Ok(Self { clients, under_way: FuturesUnordered::new(), numbers, keys, bytes: 0, begun: 0 })
    }

    pub(super) fn client(&self) -> &Client {
        &self.clients[0]
    }

    /// Begins to set `key`, once there is room. Fails if an earlier write has failed for good. A key that is set twice
    /// has the later value in the end. A failure of this write begins with `place`.
    pub(super) async fn put(&mut self, key: Bytes, value: Bytes, place: String) -> Result<(), Failure> {
        while self.under_way.len() >= PUTS_MAX || self.bytes >= BYTES_MAX || self.keys.contains(&key) {
            self.one().await?;
        }
        let (number, bytes) = (self.begun, key.len() + value.len());
        self.begun += 1;
        self.bytes += bytes;
        self.numbers.insert(number);
        self.keys.insert(key.clone());
        let client = self.clients[number as usize % CLIENTS].clone();
        let write = async move {
            let result = put(&client, &key, value, &place).await;
            (number, key, bytes, result)
        };
        self.under_way.push(write.boxed_local());
        Ok(())
    }

    /// Waits for all writes.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        while !self.under_way.is_empty() {
            self.one().await?;
        }
        Ok(())
    }

    /// The number of writes that are done, counted from the first one up to the first that is still under way.
    pub(super) fn done(&self) -> u64 {
        self.numbers.first().copied().unwrap_or(self.begun)
    }

    pub(super) async fn close(&self) {
        join_all(self.clients.iter().map(|client| client.close())).await;
    }

    async fn one(&mut self) -> Result<(), Failure> {
        let Some((number, key, bytes, result)) = self.under_way.next().await else { return Ok(()) };
        self.bytes -= bytes;
        self.keys.remove(&key);
        result?;
        self.numbers.remove(&number);
        Ok(())
    }
}

async fn put(client: &Client, key: &Bytes, value: Bytes, place: &str) -> Result<(), Failure> {
    let mut tries = 1;
    loop {
        let done = client.put(key.clone(), value.clone()).await;
        let is_final = matches!(done, Outcome::Ok(()) | Outcome::Refused(Refused { unavailable: false, .. }));
        if is_final || tries == TRIES {
            return outcome(&format!("{place}put {}", shown(key)), done, "read the key");
        }
        tries += 1;
    }
}
