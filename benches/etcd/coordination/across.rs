//! The latency of a transaction across two groups, compared with that of a put, and the cost of a shared guard.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::store::{Compare, Op, Transaction};
use eraft_client::{Client, ClientOptions};

use super::sharded::{KEYS, Sharded};
use super::{Args, VALUE, compare, connect, failed, latency, rate};
use crate::load::key;

const GUARDED_CLIENTS: usize = 64;

pub async fn run(args: &Args) -> Result<(), String> {
    let cluster = Sharded::start(&args.nodes.eraft, args).await?;
    let options = ClientOptions::new((1..).map(NodeId).zip(cluster.controllers()).collect());
    let env = eraft_node::process::surroundings("bench-etcd").map_err(|error| error.to_string())?;
    let config = Client::sharded(options, env, None).config().await.into_result()?;
    let owner = |key: &Bytes| config.placement(config.shard_of(key)).and_then(|placement| placement.owner);
    let (first, second): (Vec<_>, Vec<_>) = (0..KEYS).map(key).partition(|it| owner(it) == owner(&key(0)));
    let pairs: Vec<(Bytes, Bytes)> = first.into_iter().zip(second).collect();
    if pairs.is_empty() {
        return Err("all keys are in one group".to_owned());
    }
    let store = cluster.store().await?;
    let measure = async |place: usize| {
        let (store, pairs, mut turn) = (store.clone(), pairs.clone(), 0);
        let request = async move || {
            turn += 1;
            let (one, other) = pairs[turn % pairs.len()].clone();
            if place == 0 {
                return store.put(if turn % 2 == 0 { one } else { other }, VALUE).await.map_err(failed);
            }
            let both = Transaction::new().then(Op::put(one, VALUE)).then(Op::put(other, VALUE));
            store.transact(both).await.map(drop).map_err(failed)
        };
        let latency = latency(request, args.seconds).await;
        // The last transaction releases its locks in the background.
        tokio::time::sleep(Duration::from_millis(20)).await;
        latency
    };
    let contenders = [("put", ""), ("transaction across two groups", "at most 4")];
    compare(args, "median latency of one client, ms", &contenders, measure).await?;

    let stores = connect(&cluster.controllers(), args.connections.get()).await?;
    let guarded = async |place: usize| {
        let lanes = pairs.iter().zip(stores.iter().cycle().cloned()).take(GUARDED_CLIENTS).map(
            |((guard, own), store)| {
                let guard = Compare::exists(if place == 0 { guard } else { &pairs[0].0 }.clone());
                let put = Transaction::new().when(guard).then(Op::put(own.clone(), VALUE));
                async move || match store.transact(put.clone()).await.map_err(failed)?.succeeded {
                    true => Ok(()),
                    false => Err("eraft: a comparison failed".to_owned()),
                }
            },
        );
        rate(lanes, args.seconds).await
    };
    let contenders = [("separate guards", ""), ("one shared guard", "at least 0.5")];
    compare(args, "guarded transactions across groups per second", &contenders, guarded).await
}
