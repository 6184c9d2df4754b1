//! The load: clients that each keep a number of requests in flight, on whichever store.

use std::fmt;
use std::num::NonZeroUsize;
use std::str::FromStr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;

use super::cluster::{Cluster, processor_time};
use super::report::quantile;

/// So many requests write the keys at the beginning.
const FILLERS: u64 = 64;

/// The highest fixed rate per request in flight. tokio's timers fire up to a millisecond late, which must not make the next request overdue.
const LANE_RATE_MAX: usize = 200;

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
    /// The requests per second of all clients together. Without it, they send as fast as the store answers.
    pub rate: Option<NonZeroUsize>,
}

impl FromStr for Load {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected CLIENTSxIN_FLIGHT[@RATE], such as 256x1 or 256x1@2000";
        let number = |text: &str| text.parse::<NonZeroUsize>().map_err(|_| EXPECTED);
        let (shape, rate) = text.split_once('@').map_or((text, None), |(shape, rate)| (shape, Some(rate)));
        let (clients, in_flight) = shape.split_once('x').ok_or(EXPECTED)?;
        let rate = rate.map(number).transpose()?;
        let clients = number(clients)?.get();
        let in_flight = number(in_flight)?.get();
        let rate_max = clients.saturating_mul(in_flight).saturating_mul(LANE_RATE_MAX);
        if rate.is_some_and(|rate| rate.get() > rate_max) {
            return Err(format!(
                "the timers cannot pace more than {rate_max} requests per second; lower the rate, or add clients"
            ));
        }
        Ok(Self { clients, in_flight, rate })
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.clients, self.in_flight)?;
        self.rate.map_or(Ok(()), |rate| write!(f, "@{rate}"))
    }
}

/// When one of the concurrent request loops runs.
#[derive(Clone, Copy)]
struct Schedule {
    /// The time of the first request, and the interval between requests, for a load with a fixed rate.
    paced: Option<(Instant, Duration)>,
    /// The start and the end of the measurement.
    begin: Instant,
    end: Instant,
}

impl Schedule {
    /// Waits until the next request is due, and returns the time from which its latency counts. The latency of an overdue request
    /// includes its delay, or else a pause of the store would count only for the few requests that were in flight.
    async fn next_request(&mut self) -> Instant {
        let Some((next, interval)) = &mut self.paced else { return Instant::now() };
        let due = std::mem::replace(next, *next + *interval);
        if due <= Instant::now() {
            return due;
        }
        tokio::time::sleep_until(due.into()).await;
        Instant::now()
    }
}

/// The result of one measurement.
pub struct Sample {
    pub per_second: f64,
    pub p50: Duration,
    pub p99: Duration,
    pub p999: Duration,
    /// The highest resident memory that a server has had since its start.
    pub peak_bytes: u64,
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
    load: Load,
    kind: Kind,
    data: Data,
    time: Duration,
    cluster: &Cluster,
) -> Result<Sample, String> {
    let start = Instant::now();
    let begin = start + time / 4;
    let end = begin + time;
    let mut lanes = JoinSet::new();
    let spacing = load.rate.map(|rate| Duration::from_secs(1).div_f64(rate.get() as f64));
    let lane_count = (clients.len() * load.in_flight) as u32;
    for (number, client) in (1u32..).zip(clients.iter().flat_map(|client| vec![client; load.in_flight])) {
        let paced = spacing.map(|spacing| (start + spacing * number, spacing * lane_count));
        lanes.spawn(work(client.clone(), kind, data, number.into(), Schedule { paced, begin, end }));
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
        p999: quantile(&latencies, 0.999),
        peak_bytes: cluster.peak_bytes()?,
        own: each(after.0 - before.0),
        servers: each(after.1 - before.1),
    })
}

/// One request after the other. Returns how long those took that ended during the measurement.
async fn work<S: Store>(
    store: S,
    kind: Kind,
    data: Data,
    number: u64,
    mut schedule: Schedule,
) -> Result<Vec<Duration>, String> {
    let (mut latencies, mut random, value) = (Vec::new(), number, data.value());
    loop {
        let key = random_key(&mut random, data.keys);
        let sent = schedule.next_request().await;
        match kind {
            Kind::Put => store.put(key, value.clone()).await?,
            Kind::Get => match store.get(key).await? {
                Some(found) if found == value => {}
                other => return Err(format!("a read returned the unexpected value {other:?}")),
            },
        }
        let answered = Instant::now();
        if answered >= schedule.end {
            return Ok(latencies);
        }
        if answered >= schedule.begin {
            latencies.push(answered - sent);
        }
    }
}
