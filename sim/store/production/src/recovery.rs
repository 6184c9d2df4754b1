//! A forced recovery of one member, while the other two are still running or come back later.
//!
//! The recovery declares the last log entry that it keeps. Acknowledged writes after that entry may be lost, so the history is
//! not linearizable. Instead, the final operations read every write that has to survive.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_client::Store;
use eraft_env::Env;
use eraft_env::names::one_dialable;
use eraft_ops::rpc;
use eraft_proto::admin::Status;
use eraft_testbed::{
    Call, Client, Error, Node, NodeId, RequestId, Rng, Sim, Test, Workload, always, oracles, reachable,
    sometimes,
};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::promise::{Position, Promise, Write};
use crate::{PORT, command, endpoints, lock, setup};

const NEW_NAME: &str = "eraft~2";

struct Recovery {
    survivor: NodeId,
    /// The end of the survivor's log, as the command has reported it.
    last: Position,
    is_complete: bool,
}

static RECOVERY: Mutex<Option<Recovery>> = Mutex::new(None);
static ACKNOWLEDGED: Mutex<BTreeMap<RequestId, Write>> = Mutex::new(BTreeMap::new());

/// Each operation writes its own key.
#[derive(Debug)]
struct Writes;

impl Workload for Writes {
    type Op = String;
    type Ret = ();

    fn generate(_: &mut Rng, id: RequestId) -> Option<String> {
        Some(format!("value {id}"))
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, host)
        .clients(2, async |client: Client<Writes>| client.run(operate).await)
        .operations(40)
        .timeout(Duration::from_secs(8))
        .faults(["*"])
        .actions(["recover", "verify", "verify"])
        .check(oracles::recovers_within(Duration::from_secs(4)))
        .into()
}

async fn status(node: NodeId) -> Option<Status> {
    let address = one_dialable(&endpoints([node], PORT))?;
    rpc::ask(address, Duration::from_millis(300), &Env::system("testbed").ok()?).await.ok()
}

async fn host(node: Node) -> Result<(), Error> {
    let id = node.id();
    let directory = node.data_dir().join(format!("n{id}")).display().to_string();
    let is_survivor = || lock(&RECOVERY).as_ref().is_some_and(|recovery| recovery.survivor == id);
    loop {
        let place = if is_survivor() {
            complete_recovery(&node, &directory).await;
            format!("--cluster {id}=n{id}:{PORT} --cluster-id {NEW_NAME}")
        } else {
            format!("--cluster {}", endpoints(1..=3, PORT))
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let line = format!("serve kv --insecure --id {id} {place} {}", command::storage_flags(&node));
        let mut server = std::pin::pin!(command::until(&line, stopped));
        let action = tokio::select! {
            biased;
            ended = &mut server => return Err(format!("the node has stopped: {ended:?}").into()),
            action = next_action(&node) => action,
        };
        drop(stop);
        if let Some(error) = server.await.err().filter(|error| error.code.is_some()) {
            return Err(error.into());
        }
        if action == "verify" {
            verify(&node, &directory).await?;
        } else if let Some(last) = end_of_log(&directory).await {
            lock(&RECOVERY).get_or_insert(Recovery { survivor: id, last, is_complete: false });
        }
    }
}

/// Waits for an action that arrives while the node belongs to a group with an ID.
async fn next_action(node: &Node) -> String {
    loop {
        let (action, _) = node.next_action().await;
        if status(node.id())
            .await
            .and_then(|status| status.identities)
            .is_some_and(|it| it.of_group().id != 0)
        {
            return action;
        }
    }
}

/// No crash or disk error may leave a directory that counts as corrupt. The error is fatal unless the disk has failed.
async fn verify(node: &Node, directory: &str) -> Result<(), Error> {
    node.note(&command::run(&format!("data verify {directory}")).await?);
    // The dump of a node that waits for a snapshot is incomplete, and says so.
    let is_rebuilding =
        || std::fs::read(format!("{directory}/state")).is_ok_and(|it| it.ends_with(b" rebuilding"));
    if let Err(error) = command::run(&format!("data dump {directory}")).await
        && !(error.code == Some(1) && is_rebuilding())
    {
        return Err(error.into());
    }
    reachable!("a stopped node is verified");
    Ok(())
}

async fn end_of_log(directory: &str) -> Option<Position> {
    let report = command::run(&format!("data recover {directory} --dry-run -o json")).await.ok()?;
    let report: serde_json::Value = serde_json::from_str(&report).ok()?;
    Some((report["last_term"].as_u64()?, report["last"].as_u64()?))
}

/// Repeats the recovery until it has succeeded, as an operator would after a crash or a disk error.
async fn complete_recovery(node: &Node, directory: &str) {
    while lock(&RECOVERY).as_ref().is_some_and(|recovery| !recovery.is_complete) {
        // A power loss can shorten the log between two attempts.
        if let Some((term, index)) = end_of_log(directory).await {
            let change = |change: &dyn Fn(&mut Recovery)| lock(&RECOVERY).iter_mut().for_each(change);
            change(&|recovery| recovery.last = (recovery.last.0.min(term), recovery.last.1.min(index)));
            let result =
                command::run(&format!("data recover {directory} --new-cluster-id {NEW_NAME} --force")).await;
            change(&|recovery| recovery.is_complete = result.is_ok());
            node.note(&result.unwrap_or_else(|error| format!("data recover: {error}")));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn connect(node: NodeId, timeout: Duration) -> Result<Store, Error> {
    Ok(Store::builder([endpoints([node], PORT)]).timeout(timeout).connect_timeout(timeout).connect().await?)
}

async fn operate(call: Call<Writes>) -> Result<(), Error> {
    let written = write(&call).await;
    if !call.is_final {
        return written;
    }
    // A write through an old member may fail now, but the recovered group has to answer.
    let (reader, last) =
        lock(&RECOVERY).as_ref().map_or((call.node, None), |it| (it.survivor, Some(it.last)));
    let acknowledged = lock(&ACKNOWLEDGED).clone();
    let (store, mut found) = (connect(reader, Duration::from_secs(3)).await?, BTreeMap::new());
    let mut scan = store.scan("");
    while let Some((key, value)) = scan.next().await.transpose()? {
        found.insert(key, value);
    }
    for (id, write) in acknowledged {
        let exists =
            found.get(id.to_string().as_bytes()).is_some_and(|value| *value == format!("value {id}"));
        match write.promise(last) {
            Some(Promise::NoRecovery) => always!(exists, "without a recovery, no acknowledged write is lost"),
            Some(Promise::DeclaredEntries) => {
                always!(exists, "a recovery keeps the writes up to the entry that it declares")
            }
            Some(Promise::SingleGroup) => {
                always!(exists, "after a recovery, only one group acknowledges writes")
            }
            None => sometimes!(!exists, "a recovery loses a write that it has not promised to keep"),
        }
    }
    Ok(())
}

async fn write(call: &Call<Writes>) -> Result<(), Error> {
    let is_recovered = status(call.node).await.is_some_and(|status| status.cluster_id == NEW_NAME);
    connect(call.node, Duration::from_secs(1)).await?.put(call.id.to_string(), call.op.clone()).await?;
    let write = if is_recovered || call.is_final { Write::After } else { Write::Unprotected };
    lock(&ACKNOWLEDGED).insert(call.id, write);
    if matches!(write, Write::Unprotected) {
        // Any two members include one that has acknowledged the entry in the term of its commit.
        let statuses: Vec<Status> = join_all((1..=3).map(status)).await.into_iter().flatten().collect();
        let highest = |field: fn(&Status) -> u64| statuses.iter().map(field).max().unwrap_or(0);
        if statuses.len() >= 2 && lock(&RECOVERY).is_none() {
            let bound = (highest(|status| status.term), highest(|status| status.log_last));
            lock(&ACKNOWLEDGED).insert(call.id, Write::Before(bound));
        }
    }
    Ok(())
}
