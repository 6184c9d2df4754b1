//! The operator's backups, and their oracles.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{Seek, SeekFrom, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_machine::kv::KvMachine;
use eraft_testbed::workloads::ListOp;
use eraft_testbed::{Error, reachable, sometimes};
use futures_util::future::{join_all, try_join_all};

use crate::callers::Request as _;
use crate::command::{self, Failed};
use crate::lists::{ACKNOWLEDGED, elements};
use crate::operator::{Operator, unique};
use crate::transactions::{Batch, SENT};
use crate::{imports, lock};

const DIRECTORY: &str = "/data/backups";

/// The appends that had been acknowledged when the last successful backup began.
static SAVED: Mutex<Option<BTreeSet<(u64, u64)>>> = Mutex::new(None);

/// The number of saves that have started and not succeeded.
static UNFINISHED: AtomicU64 = AtomicU64::new(0);

/// Whether a save may have left its hold on transactions behind, which the leaders end only after ten seconds.
pub fn may_have_left_hold() -> bool {
    UNFINISHED.load(Ordering::Relaxed) > 0
}

pub async fn save(operator: &Operator, flags: &str) -> Result<(), Error> {
    let result = save_unchecked(operator, flags).await;
    check(operator).await;
    result
}

async fn save_unchecked(operator: &Operator, flags: &str) -> Result<(), Error> {
    let acknowledged = lock(&ACKNOWLEDGED).clone();
    UNFINISHED.fetch_add(1, Ordering::Relaxed);
    let result = operator.eraft(&format!("backup save {DIRECTORY} {flags}")).await;
    if result.is_ok() {
        UNFINISHED.fetch_sub(1, Ordering::Relaxed);
        *lock(&SAVED) = Some(acknowledged);
    }
    Ok(result.map(drop)?)
}

/// Saves a backup while two writers commit one transaction after another, each on four keys that the clients do not use.
pub async fn save_under_load(operator: &Operator) -> Result<(), Error> {
    const FIRST_KEYS: [u64; 2] = [100, 104];
    let (store, is_saving) = (operator.store().await?, Cell::new(true));
    let commit = async |first_key: u64| {
        let id = unique();
        let batch = Batch {
            id,
            ops: (first_key..first_key + 4).map(|key| ListOp::Append { key, element: id }).collect(),
        };
        batch.recorded(batch.natively(&store)).await
    };
    // Opening the connections and sessions takes longer than a small backup.
    try_join_all(FIRST_KEYS.map(commit)).await?;
    let write = async |first_key: u64| while is_saving.get() && commit(first_key).await.is_ok() {};
    let save = async {
        let result = save_unchecked(operator, "").await;
        is_saving.set(false);
        result
    };
    let (result, _) = tokio::join!(save, join_all(FIRST_KEYS.map(write)));
    check(operator).await;
    result.inspect(|()| reachable!("a backup succeeds beside transactions"))
}

/// Saves the cluster at `endpoints` into the directory that holds this cluster's backups, by mistake.
pub async fn save_other_cluster(operator: &Operator, endpoints: &str) -> Result<(), Error> {
    save(operator, "").await?;
    let result = operator.eraft_elsewhere(&format!("backup save {DIRECTORY} --endpoints {endpoints}")).await;
    check(operator).await;
    Ok(result.map(drop)?)
}

/// Saves a full backup, which supersedes the earlier ones, and prunes.
pub async fn prune(operator: &Operator) -> Result<(), Error> {
    // A failed backup may leave files behind, which must not mislead the prune.
    let _ = save(operator, "--full").await;
    command::run(&format!("backup list {DIRECTORY}")).await?;
    let result = command::run(&format!("backup prune {DIRECTORY} --keep 0s -o json")).await;
    check(operator).await;
    let pruned: serde_json::Value = serde_json::from_str(&result?)?;
    sometimes!(!pruned["removed"][0].is_null(), "prune removes a backup");
    Ok(())
}

/// Corrupts the newer of two full backups in a new directory. Prune must keep the older one.
pub async fn prune_after_corruption(operator: &Operator) -> Result<(), Error> {
    let (directory, mut files) = (format!("/data/corrupt-{}", unique()), Vec::new());
    operator.eraft(&format!("put padding {}", "0123456789".repeat(500))).await?;
    for _ in 0..2 {
        let saved =
            operator.eraft(&format!("backup save {directory} --full --compression none -o json")).await?;
        let saved: serde_json::Value = serde_json::from_str(&saved)?;
        files.push(saved["file"].as_str().expect("the name of the file").to_owned());
    }
    let mut newer = std::fs::OpenOptions::new().write(true).open(&files[1])?;
    newer.seek(SeekFrom::Start(newer.metadata()?.len() / 2))?;
    newer.write_all(b"****")?;
    let pruned = command::run(&format!("backup prune {directory} --keep 0s")).await;
    if let Err(error) = command::run(&format!("backup verify {}", files[0])).await {
        operator.node.violate("prune", format!("the only intact backup is gone after a prune: {error}"));
    }
    reachable!("prune meets a corrupt backup");
    Ok(pruned.map(drop)?)
}

/// Checks that the directory restores everything that was acknowledged before the last successful backup began, and no part of
/// a transaction.
pub async fn check(operator: &Operator) {
    let Some(expected) = lock(&SAVED).clone() else { return };
    if let Err(error) = command::run(&format!("backup verify {DIRECTORY}")).await {
        return operator.node.violate("backup", format!("a saved backup cannot be verified: {error}"));
    }
    // The new cluster has its own runtime, so that it ends with the check.
    let restore = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(restore());
    let restored = match tokio::task::spawn_blocking(restore).await.expect("a panic ends the run") {
        Ok(restored) => restored,
        // The restore may time out while this machine is paused, and refuses an empty backup that follows another one.
        Err(error) if expected.is_empty() || error.downcast_ref().is_some_and(Failed::is_transient) => {
            return operator.node.note(&format!("restore: {error}"));
        }
        Err(error) => {
            return operator.node.violate("restore", format!("a saved backup cannot be restored: {error}"));
        }
    };
    reachable!("a backup is restored");
    if let Some((key, element)) = expected.difference(&restored).next() {
        let message =
            format!("the restored key {key} lacks {element}, which was acknowledged before the backup");
        operator.node.violate("restore", message);
    }
    if let Some(appends) =
        lock(&SENT).iter().find(|it| !it.is_subset(&restored) && !it.is_disjoint(&restored))
    {
        let kept: Vec<_> = appends.intersection(&restored).collect();
        operator
            .node
            .violate("restore", format!("of the transaction {appends:?}, the backup has only {kept:?}"));
    }
}

/// Restores into a new cluster, and returns the elements of its lists.
async fn restore() -> Result<BTreeSet<(u64, u64)>, Error> {
    let nodes = eraft_node::process::serve_in_memory(KvMachine::default(), 1).await?;
    let address = nodes.values().next().ok_or("no node")?;
    command::run(&format!("backup restore {DIRECTORY} --endpoints {address}")).await?;
    let exported = imports::parse_export(&command::run(&format!("export --endpoints {address}")).await?);
    let lists =
        exported.iter().filter_map(|(key, value)| Some((key.parse().ok()?, elements(value.as_bytes()))));
    Ok(lists.flat_map(|(key, list)| list.into_iter().map(move |element| (key, element))).collect())
}
