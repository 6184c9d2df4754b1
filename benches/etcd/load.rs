//! The load: clients that each keep a number of requests in flight, on whichever store.

use std::str::FromStr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;

use super::cluster::{Cluster, processor_time};

/// So many requests write the keys at the beginning.
const FILLERS: u64 = 64;

/// What is stored. All keys exist before anything is measured.
#[derive(Clone, Copy)]
pub struct Data {
    /// So many different keys.
    pub keys: u64,
    /// The size of a value.
    pub value_bytes: usize,
}

impl Data {
    pub fn value(&self) -> Bytes {
        vec![b'v'; self.value_bytes].into()
    }
}

/// A client of a store, with one connection. Its clones share it.
pub trait Store: Clone + Send + Sync + 'static {
    /// Sets a key.
    fn put(&self, key: Bytes, value: Bytes) -> impl Future<Output = Result<(), String>> + Send;
    /// Reads a key linearizably.
    fn get(&self, key: Bytes) -> impl Future<Output = Result<Option<Bytes>, String>> + Send;
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    Put,
    Get,
}

/// A number of clients, and the requests that each of them has in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load {
    pub clients: usize,
    pub in_flight: usize,
}

impl FromStr for Load {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse().ok().filter(|number| *number > 0);
        let parts = text.split_once('x').and_then(|(one, other)| Some((number(one)?, number(other)?)));
        let (clients, in_flight) = parts.ok_or("expected CLIENTSxIN_FLIGHT, such as 256x1")?;
        Ok(Self { clients, in_flight })
    }
}

/// The result of one measurement.
pub struct Sample {
    pub per_second: f64,
    pub p50: Duration,
    pub p99: Duration,
    /// CPU time per operation, for this process and for all servers together.
    pub own: Duration,
    pub servers: Duration,
}

pub fn key(number: u64) -> Bytes {
    format!("key-{number:06}").into()
}

/// Advances the linear congruential generator `state`, and returns one of the first `keys` keys.
pub fn random_key(state: &mut u64, keys: u64) -> Bytes {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    key((*state >> 33) % keys)
}

/// Writes all keys.
pub async fn fill<S: Store>(store: &S, data: Data) -> Result<(), String> {
    let mut fillers = JoinSet::new();
    for filler in 0..FILLERS {
        let store = store.clone();
        fillers.spawn(async move {
            for number in (filler..data.keys).step_by(FILLERS as usize) {
                store.put(key(number), data.value()).await?;
            }
            Ok::<_, String>(())
        });
    }
    while let Some(filled) = fillers.join_next().await {
        filled.map_err(|error| error.to_string())??;
    }
    Ok(())
}

/// Loads `clients` with operations of one kind for `time`, after a quarter of it that does not count.
pub async fn measure<S: Store>(
    clients: &[S],
    in_flight: usize,
    kind: Kind,
    data: Data,
    time: Duration,
    cluster: &Cluster,
) -> Result<Sample, String> {
    let begin = Instant::now() + time / 4;
    let end = begin + time;
    let mut lanes = JoinSet::new();
    for (number, client) in (1u64..).zip(clients.iter().flat_map(|client| vec![client; in_flight])) {
        lanes.spawn(work(client.clone(), kind, data, number, begin, end));
    }
    tokio::time::sleep_until(begin.into()).await;
    let before = (processor_time(std::process::id())?, cluster.processor_time()?);
    tokio::time::sleep_until(end.into()).await;
    let after = (processor_time(std::process::id())?, cluster.processor_time()?);
    let mut latencies = Vec::new();
    while let Some(lane) = lanes.join_next().await {
        latencies.extend(lane.map_err(|error| error.to_string())??);
    }
    if latencies.is_empty() {
        return Err("no operation completed in time".to_owned());
    }
    latencies.sort_unstable();
    let count = latencies.len();
    let each = |time: Duration| time.div_f64(count as f64);
    Ok(Sample {
        per_second: count as f64 / time.as_secs_f64(),
        p50: quantile(&latencies, 0.5),
        p99: quantile(&latencies, 0.99),
        own: each(after.0 - before.0),
        servers: each(after.1 - before.1),
    })
}

/// `sorted` must not be empty.
pub fn quantile(sorted: &[Duration], share: f64) -> Duration {
    sorted[((sorted.len() - 1) as f64 * share) as usize]
}

/// One request after the other. Returns how long those took that ended between `begin` and `end`.
async fn work<S: Store>(
    store: S,
    kind: Kind,
    data: Data,
    number: u64,
    begin: Instant,
    end: Instant,
) -> Result<Vec<Duration>, String> {
    let (mut latencies, mut random, value) = (Vec::new(), number, data.value());
    loop {
        let key = random_key(&mut random, data.keys);
        let sent = Instant::now();
        match kind {
            Kind::Put => store.put(key, value.clone()).await?,
            Kind::Get => match store.get(key).await? {
                Some(found) if found == value => {}
                other => return Err(format!("a read returned the unexpected value {other:?}")),
            },
        }
        let answered = Instant::now();
        if answered >= end {
            return Ok(latencies);
        }
        if answered >= begin {
            latencies.push(answered - sent);
        }
    }
}
