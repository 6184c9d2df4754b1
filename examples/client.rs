//! Using the client. `cargo run --example client` starts three nodes in this process, and then writes, watches and scans some
//! keys. To use a running cluster instead, pass the address of any of its nodes: `connect(["db1:5001"])`.
#![cfg_attr(madsim, allow(unused))]

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;

use eraft::client::{Client, ClientOptions, Outcome, Store};
use eraft::history::Recorder;
use eraft::machine::kv::KvMachine;
use eraft::types::NodeId;
use eraft_checker::{Options, Verdict, check_jsonl};

#[cfg(not(madsim))]
#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = eraft::process::serve_in_memory(KvMachine::default(), 3).await?;
    let store = eraft::client::connect(nodes.values()).await?;

    store.put("stock/apples", "3").await?;
    store.put("stock/pears", "5").await?;

    // A watch returns the current value first.
    let mut apples = store.watch("stock/apples");
    assert_eq!(apples.next().await, Some(Ok(Some("3".into()))));

    // Two concurrent buyers. Compare-and-set ensures that neither overwrites the other's update.
    tokio::try_join!(buy(&store, "stock/apples"), buy(&store, "stock/apples"))?;
    assert_eq!(apples.next().await, Some(Ok(Some("1".into()))));

    let mut stock = store.scan("stock/");
    while let Some(pair) = stock.next().await {
        let (key, value) = pair?;
        println!("{}: {}", key.escape_ascii(), value.escape_ascii());
    }

    // The error says whether a failed write may have taken effect.
    match store.delete("stock/pears").await {
        Ok(existed) => assert!(existed),
        Err(error @ eraft::client::Error::NotExecuted { .. }) => {
            println!("the pears are still there: {error}")
        }
        Err(error) => println!("the pears may have been deleted: {error}"),
    }
    store.close().await; // otherwise the cluster keeps the session for an hour

    record_and_check(nodes).await
}

/// Takes one item from the stock under `key`.
async fn buy(store: &Store, key: &str) -> Result<(), Box<dyn Error>> {
    loop {
        let seen = store.get(key).await?.ok_or("no such item")?;
        let count: u64 = str::from_utf8(&seen)?.parse()?;
        let left = count.checked_sub(1).ok_or("sold out")?;
        if store.compare_and_set(key, seen, left.to_string()).await? {
            return Ok(());
        }
    }
}

/// Records a history with the lower-level `Client`, and checks it for linearizability.
#[cfg(not(madsim))]
async fn record_and_check(nodes: BTreeMap<NodeId, SocketAddr>) -> Result<(), Box<dyn Error>> {
    let (recorder, env) = (Arc::new(Recorder::in_memory()), eraft::env::Env::system("example")?);
    let client = Client::new(ClientOptions::new(nodes), env, Some(recorder.clone()));
    assert_eq!(client.put("greeting".into(), "hello".into()).await, Outcome::Ok(()));
    assert_eq!(client.get("greeting".into()).await, Outcome::Ok(Some("hello".into())));
    client.close().await;

    let history = recorder.memory().expect("the recorder is in memory");
    let report = check_jsonl(&history[..], None, &Options::default())?;
    assert_eq!(report.verdict, Verdict::Linearizable);
    Ok(())
}

/// The simulation build compiles every example, but lacks the `process` module.
#[cfg(madsim)]
fn main() {}
