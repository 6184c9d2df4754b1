//! Plain puts and gets on sharded clusters, compared with an earlier release.
//!
//! The expected differences are a few percent, and a virtual machine's speed varies more than that from one second to the next.
//! Each round therefore starts new clusters and gives each of them many short turns. A second cluster of the baseline shows the
//! remaining noise.

use std::cell::Cell;
use std::rc::Rc;

use eraft_client::Store;
use futures_util::future::try_join_all;

use super::sharded::{KEYS, Sharded};
use super::{Args, VALUE, connect, failed, lanes, order, print_ratios, rate};
use crate::load::{key, random_key};

const COUNT: usize = 6;
const CONTENDERS: [(&str, &str); COUNT] = [
    ("baseline", ""),
    ("baseline again (control)", ""),
    ("new cluster", "at least 0.95"),
    ("upgraded from the baseline", "at least 0.95"),
    ("with versions", ""),
    ("with versions and events", ""),
];
/// The number of turns of each contender in a round. A turn lasts an eighth of `--seconds`.
const TURNS: usize = 4 * COUNT;

/// The figures of one kind of request, for each contender and round.
#[derive(Default)]
struct Samples {
    per_second: [Vec<f64>; COUNT],
    server_micros: [Vec<f64>; COUNT],
}

pub async fn beside_baseline(args: &Args) -> Result<(), String> {
    let (mut puts, mut gets) = (Samples::default(), Samples::default());
    for _ in 0..args.rounds.get() {
        let clusters = start(args).await?;
        let mut stores = Vec::new();
        for cluster in &clusters {
            let own = connect(&cluster.controllers(), args.connections.get()).await?;
            // Opens the connections and sessions, which can take the whole warm-up. Lasting errors recur in the measurement.
            rate(lanes(&own).map(|lane| request(lane, true, Rc::default())), args.seconds / 2).await.ok();
            stores.push(own);
        }
        measure_round(args, &clusters, &stores, true, &mut puts).await?;
        measure_round(args, &clusters, &stores, false, &mut gets).await?;
    }
    for (name, samples) in [("put", puts), ("get", gets)] {
        print_ratios(&format!("plain {name}s per second"), &CONTENDERS, &samples.per_second);
        let without_targets = CONTENDERS.map(|(name, _)| (name, ""));
        print_ratios(&format!("server CPU time per {name}, µs"), &without_targets, &samples.server_micros);
    }
    Ok(())
}

/// Starts a cluster for each of the [`CONTENDERS`].
async fn start(args: &Args) -> Result<[Sharded; COUNT], String> {
    let baseline = args.baseline.as_ref().ok_or("the section `plain` needs --baseline")?;
    let (old, new) = (
        async || Sharded::start(baseline, args).await,
        async || Sharded::start(&args.nodes.eraft, args).await,
    );
    let mut clusters = [old().await?, old().await?, new().await?, old().await?, new().await?, new().await?];
    let [.., upgraded, with_versions, with_events] = &mut clusters;
    upgraded.upgrade(&args.nodes.eraft)?;
    // A shard keeps versions and events from the first request that needs them.
    let store = with_versions.store().await?;
    try_join_all((0..KEYS).map(|number| store.get_item(key(number)))).await.map_err(failed)?;
    with_events.store().await?.watch_prefix("key-", None).next().await.transpose().map_err(failed)?;
    Ok(clusters)
}

/// Adds one sample of each cluster. Its CPU time includes the turns of the others, during which it finishes its compactions.
async fn measure_round(
    args: &Args,
    clusters: &[Sharded],
    stores: &[Vec<Store>],
    puts: bool,
    samples: &mut Samples,
) -> Result<(), String> {
    let before = clusters.iter().map(Sharded::processor_time).collect::<Result<Vec<_>, _>>()?;
    let (mut rates, sent) = ([0.0; COUNT], <[Rc<Cell<u32>>; COUNT]>::default());
    for place in (0..TURNS).flat_map(|pass| order(COUNT, pass)) {
        let requests = lanes(&stores[place]).map(|lane| request(lane, puts, sent[place].clone()));
        rates[place] += rate(requests, args.seconds / 8).await?;
    }
    for (place, cluster) in clusters.iter().enumerate() {
        let used = cluster.processor_time()?.saturating_sub(before[place]);
        samples.per_second[place].push(rates[place] / TURNS as f64);
        samples.server_micros[place].push(used.as_secs_f64() * 1e6 / f64::from(sent[place].get()));
    }
    Ok(())
}

/// Returns a request that puts or gets a random key, and counts itself in `sent`.
fn request(
    (mut random, store): (u64, Store),
    puts: bool,
    sent: Rc<Cell<u32>>,
) -> impl AsyncFnMut() -> Result<(), String> {
    async move || {
        sent.set(sent.get() + 1);
        let key = random_key(&mut random, KEYS);
        if puts {
            return store.put(key, VALUE).await.map_err(failed);
        }
        let value = store.get(key).await.map_err(failed)?;
        if value == Some(VALUE) {
            Ok(())
        } else {
            Err(format!("a read returned the unexpected value {value:?}"))
        }
    }
}
