//! Using the client. `cargo run --example client` starts three nodes in this process, reads and writes some
//! keys, and checks the recorded history for linearizability. To connect to a running cluster instead, build
//! the node list from `HOST:PORT,HOST:PORT,…` with `eraft::client::named_members`.
#![cfg_attr(madsim, allow(unused))]

use std::error::Error;
use std::sync::Arc;

use eraft::client::{Client, ClientOptions, Outcome};
use eraft::history::Recorder;
use eraft::machine::kv::KvMachine;
use eraft_checker::{Options, Verdict, check_jsonl};

#[cfg(not(madsim))]
#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    use eraft::process;

    let nodes = process::serve_in_memory(KvMachine::default(), 3).await?;
    let recorder = Arc::new(Recorder::in_memory());
    let surroundings = process::surroundings("example")?;
    let client = Client::new(ClientOptions::new(nodes), surroundings, Some(recorder.clone()));

    // An operation has three possible outcomes. Only `Unknown` leaves open whether it took effect.
    match client.put("stock".into(), "3".into()).await {
        Outcome::Ok(()) => {}
        Outcome::Refused(refused) => return Err(format!("certainly not executed: {}", refused.detail).into()),
        Outcome::Unknown(detail) => return Err(format!("executed or not: {detail}").into()),
    }

    // Two concurrent buyers. Each uses compare-and-swap, so it takes an item only if the stock is unchanged.
    let (one, other) = tokio::join!(buy(&client), buy(&client));
    one.and(other)?;
    assert_eq!(client.get("stock".into()).await, Outcome::Ok(Some("1".into())));

    let page = client.scan("st".into(), None, 10).await;
    assert!(matches!(page, Outcome::Ok(page) if page.pairs.len() == 1 && !page.more));
    assert_eq!(client.delete("stock".into()).await, Outcome::Ok(true));
    client.close().await; // or the servers keep the session until it has been idle for long

    let history = recorder.memory().expect("it is in memory");
    let report = check_jsonl(&history[..], None, &Options::default())?;
    assert_eq!(report.verdict, Verdict::Linearizable);
    Ok(())
}

/// Takes one item from the stock.
async fn buy(client: &Client) -> Result<(), String> {
    loop {
        let Outcome::Ok(Some(seen)) = client.get("stock".into()).await else {
            return Err("there is no stock to read".to_owned());
        };
        let count: u64 = String::from_utf8_lossy(&seen).parse().map_err(|_| "the stock is no number")?;
        let left = count.checked_sub(1).ok_or("sold out")?;
        match client.cas("stock".into(), Some(seen), left.to_string().into()).await {
            Outcome::Ok(true) => return Ok(()),
            Outcome::Ok(false) => {} // the other one was faster
            other => return Err(format!("{other:?}")),
        }
    }
}

/// The simulation build compiles every example, but lacks the `process` module.
#[cfg(madsim)]
fn main() {}
