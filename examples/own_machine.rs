//! A custom replicated state machine: a bank. A transfer updates two accounts atomically, which the key-value
//! store cannot do. `cargo run --example own_machine` runs it on three persistent nodes in this process.
#![cfg_attr(madsim, allow(unused))]

use std::error::Error;
use std::net::{SocketAddr, TcpListener};

use eraft::client::{Client, ClientOptions, Outcome};
use eraft::machine::application::{Application, ApplicationMachine};
use eraft::machine::view::{Batch, View, ViewError};
use serde::{Deserialize, Serialize};

/// The replicated part has no fields: its state is in the store, which may be larger than memory.
#[derive(Clone)]
struct Bank;

/// The bank's only command. A transfer without a source account is a deposit.
#[derive(Serialize, Deserialize)]
struct Transfer {
    from: Option<String>,
    to: String,
    amount: u64,
}

impl Application for Bank {
    /// Replies with `true` if the money was moved.
    fn apply(&self, accounts: &dyn View, command: &[u8], batch: &mut Batch) -> Result<Vec<u8>, ViewError> {
        let refused = Ok(b"false".to_vec());
        let Ok(Transfer { from, to, amount }) = serde_json::from_slice(command) else { return refused };
        if from.as_ref() == Some(&to) {
            return refused;
        }
        if let Some(from) = from {
            let Some(left) = balance(accounts, from.as_bytes())?.checked_sub(amount) else { return refused };
            batch.put(from, left.to_be_bytes());
        }
        let Some(sum) = balance(accounts, to.as_bytes())?.checked_add(amount) else {
            batch.writes.clear();
            return refused;
        };
        batch.put(to, sum.to_be_bytes());
        Ok(b"true".to_vec())
    }

    /// Returns the balance of an account.
    fn read(&self, accounts: &dyn View, account: &[u8]) -> Result<Vec<u8>, ViewError> {
        Ok(balance(accounts, account)?.to_string().into_bytes())
    }
}

fn balance(accounts: &dyn View, account: &[u8]) -> Result<u64, ViewError> {
    let Some(record) = accounts.get(account)? else { return Ok(0) };
    let balance = record.try_into().map_err(|_| ViewError("a balance has 8 bytes".to_owned()))?;
    Ok(u64::from_be_bytes(balance))
}

#[cfg(not(madsim))]
#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    use std::collections::BTreeMap;

    use eraft::process::{self, NodeBuilder};

    // A real deployment runs one node per machine, with fixed addresses, `mutual_tls` and an `admin` port.
    let (directory, addresses) = (tempfile::tempdir()?, free_addresses(3)?);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let builder = NodeBuilder::new("bank", ApplicationMachine(Bank), directory.path());
        nodes.push(builder.member(id, &addresses).rate_limit(1000).start().await?);
    }
    let members: BTreeMap<_, _> = nodes.iter().map(|node| (node.id(), node.listen_address())).collect();
    let bank = Client::new(ClientOptions::new(members), process::surroundings("example")?, None);
    assert!(transfer(&bank, None, "ann", 100).await?);

    // Ten concurrent transfers, of which the balance covers six.
    let transfers = (0..10).map(|_| transfer(&bank, Some("ann"), "bob", 15));
    let moved: Vec<bool> = futures_util::future::try_join_all(transfers).await?;
    assert_eq!(moved.iter().filter(|moved| **moved).count(), 6);

    // The group stays available without one of its nodes. A leader transfers leadership before it stops.
    nodes.remove(0).shutdown().await?;
    assert_eq!(bank.read("ann".into()).await, Outcome::Ok("10".into()));
    assert_eq!(bank.read("bob".into()).await, Outcome::Ok("90".into()));
    bank.close().await;
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

/// Returns `count` different free ports of this machine.
fn free_addresses(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}

async fn transfer(bank: &Client, from: Option<&str>, to: &str, amount: u64) -> Result<bool, Box<dyn Error>> {
    let command = Transfer { from: from.map(str::to_owned), to: to.to_owned(), amount };
    match bank.apply(serde_json::to_vec(&command)?.into()).await {
        Outcome::Ok(reply) => Ok(serde_json::from_slice(&reply)?),
        other => Err(format!("{other:?}").into()),
    }
}

/// The simulation build compiles every example, but lacks the `process` module.
#[cfg(madsim)]
fn main() {}
