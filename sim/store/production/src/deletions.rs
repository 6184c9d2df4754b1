//! A sharded cluster whose keys are deleted during backups, snapshot transfers and migrations.
//!
//! The operator writes one generation of keys after another, and deletes each. A script first makes deletions overlap a backup, a
//! migration and a snapshot transfer, and fails the run if one of these [`Goal`]s is missed. During the random faults, each generation
//! is deleted while a backup runs. Afterwards, an export must have no key whose deletion was acknowledged, and `eraft compare` must
//! find the same stored state on every replica.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_client::Store;
use eraft_testbed::workloads::Lists;
use eraft_testbed::{Call, Client, Error, Node, NodeId, Script, Sim, Test, always};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::callers::Caller;
use crate::operator::{self, Operator, unique};
use crate::{PORT, command, endpoints, imports, lists, lock, setup, sharded, tools};

const PREFIX: &str = "deleted/";
/// A generation fills the write buffer of a group.
const GENERATION_KEYS: usize = 32;
const VALUE_BYTES: usize = 3_000;
const PAUSE: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(10);
/// The member of group 100 that the script makes fall behind, and how often it may do so.
const LAGGING: NodeId = 3;
const TRANSFERS_MAX: usize = 5;
/// The time after the faults within which every replica must have reported its checksum.
const AUDIT_MAX: Duration = Duration::from_secs(15);

/// An operation that has succeeded, and during which a deletion was acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    Backup,
    Migration,
    SnapshotTransfer,
}

impl Goal {
    fn is_reached(self) -> bool {
        lock(&REACHED).contains(&self)
    }

    /// Reports the end of an operation at whose start `before` keys had been deleted.
    fn report(self, before: usize) {
        if deleted() > before {
            lock(&REACHED).insert(self);
        }
    }
}

static REACHED: Mutex<BTreeSet<Goal>> = Mutex::new(BTreeSet::new());
/// The number of snapshots that the lagging member has installed.
static INSTALLED: AtomicU64 = AtomicU64::new(0);
static HAS_SCRIPT_ENDED: AtomicBool = AtomicBool::new(false);
/// The keys whose only put and whose deletion were both acknowledged.
static DELETED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static HAVE_FAULTS_ENDED: AtomicBool = AtomicBool::new(false);
static IS_AUDITED: AtomicBool = AtomicBool::new(false);

fn deleted() -> usize {
    lock(&DELETED).len()
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, host)
        .spares(3)
        .clients(1, client)
        .script(reach_goals)
        .operations(16)
        .timeout(AUDIT_MAX + Duration::from_secs(1))
        .faults(["node.crash", "node.kill", "node.pause", "net.*", "disk.slow"])
        .actions(sharded::ACTIONS)
        .action_label(operator::LABEL)
        .into()
}

fn reach_goals(script: &mut Script<'_, Lists>) {
    script.wait_until("keys are deleted during a backup", |_| Goal::Backup.is_reached());
    script.wait_until("keys are deleted during a migration", |_| Goal::Migration.is_reached());
    for transfer in 0.. {
        if Goal::SnapshotTransfer.is_reached() {
            break;
        }
        assert!(
            transfer < TRANSFERS_MAX,
            "the run is vacuous: no key was deleted during a snapshot transfer"
        );
        let outage = script.fault("node.kill", &[LAGGING], 0);
        let before = deleted();
        script.wait_until("the log moves on", |_| deleted() > before + 3 * GENERATION_KEYS);
        let installed = INSTALLED.load(Ordering::Relaxed);
        script.fault("disk.slow", &[LAGGING], 10);
        script.end(outage);
        script.wait_until("a snapshot is installed", |_| INSTALLED.load(Ordering::Relaxed) > installed);
        script.heal();
    }
    HAS_SCRIPT_ENDED.store(true, Ordering::Relaxed);
}

/// Its final operations keep the run going until the audit has ended.
async fn client(client: Client<Lists>) -> Result<(), Error> {
    let caller = Caller::new(&client, endpoints(1..=3, PORT), sharded::servers())?;
    let send = async move |call: Call<Lists>| {
        if call.is_final {
            HAVE_FAULTS_ENDED.store(true, Ordering::Relaxed);
            let deadline = Instant::now() + AUDIT_MAX;
            while !IS_AUDITED.load(Ordering::Relaxed) && Instant::now() < deadline {
                sleep(PAUSE).await;
            }
            always!(IS_AUDITED.load(Ordering::Relaxed), "all replicas are compared after the faults");
        }
        lists::perform(&caller, call.id, call.op, 1).await
    };
    client.run(send).await
}

async fn host(node: Node) -> Result<(), Error> {
    let beside = async {
        match node.id() {
            sharded::OPERATOR => operate(Operator::new(node.clone(), endpoints(1..=3, PORT))?).await,
            LAGGING => {
                watch_transfers(&node).await;
                Ok(())
            }
            _ => Ok(()),
        }
    };
    // With this log, a member that misses a generation needs a snapshot.
    let storage_flags = |node: &Node| command::storage_flags_with_log(node, "1KiB");
    tokio::try_join!(sharded::host(node.clone(), 2, storage_flags), beside).map(drop)
}

/// A transfer fills the store after the current one, and ends when the pointer file names that store.
async fn watch_transfers(node: &Node) {
    let directory = node.data_dir().join(format!("g100/n{}", node.id()));
    let current = || {
        let pointer = fs::read_to_string(directory.join("state")).unwrap_or_default();
        pointer.trim_start_matches("state.").parse().unwrap_or(0_u64)
    };
    let mut number = current();
    let mut deleted_before = None;
    while !HAS_SCRIPT_ENDED.load(Ordering::Relaxed) {
        sleep(POLL).await;
        if current() > number {
            number = current();
            deleted_before.take().inspect(|before| Goal::SnapshotTransfer.report(*before));
            INSTALLED.fetch_add(1, Ordering::Relaxed);
        } else if directory.join(format!("stores/state.{}", number + 1)).exists() {
            deleted_before.get_or_insert_with(deleted);
        }
    }
}

async fn operate(operator: Operator) -> Result<(), Error> {
    if !HAS_SCRIPT_ENDED.load(Ordering::Relaxed) {
        tokio::join!(delete_without_pause(), back_up_and_migrate(&operator));
    }
    while !IS_AUDITED.load(Ordering::Relaxed) {
        sleep(PAUSE).await;
        let result = match HAVE_FAULTS_ENDED.load(Ordering::Relaxed) {
            false => delete_during_backup(&operator).await,
            true => audit(&operator).await,
        };
        if let Err(error) = result {
            operator.node.note(&format!("deletions: {error}"));
        }
    }
    Ok(())
}

async fn delete_without_pause() {
    while !HAS_SCRIPT_ENDED.load(Ordering::Relaxed) {
        sleep(POLL).await;
        let Ok(store) = Store::builder([endpoints(1..=3, PORT)]).connect().await else { continue };
        while !HAS_SCRIPT_ENDED.load(Ordering::Relaxed) {
            sleep(POLL).await;
            delete(&store, write_generation(&store).await).await;
        }
    }
}

async fn back_up_and_migrate(operator: &Operator) {
    while !Goal::Migration.is_reached() {
        sleep(POLL).await;
        // A group without keys would neither hold its view nor copy anything.
        let before = deleted();
        if before == 0 {
            continue;
        }
        if !Goal::Backup.is_reached() {
            if command::run(&operator.line(&backup_line())).await.is_ok() {
                Goal::Backup.report(before);
            }
        } else if let Some(owner) = owner_of_first_shard(operator).await {
            migrate_first_shard(operator, if owner == 100 { 101 } else { 100 }).await;
        }
    }
}

async fn migrate_first_shard(operator: &Operator, group: u64) {
    if command::run(&operator.line(&format!("move 0 {group}"))).await.is_err() {
        return;
    }
    let before = deleted();
    while owner_of_first_shard(operator).await != Some(group) {
        sleep(5 * POLL).await;
    }
    Goal::Migration.report(before);
}

/// The group whose leader serves shard 0.
async fn owner_of_first_shard(operator: &Operator) -> Option<u64> {
    let status = command::run(&operator.line("status --list-shards -o json")).await.ok()?;
    let status: Value = serde_json::from_str(&status).expect("the status is JSON");
    let is_served = |shard: &Value| shard["shard"] == 0 && shard["state"] == "Serving";
    let is_owner = |node: &&Value| {
        node["role"] == "leader"
            && node["shards"].as_array().is_some_and(|shards| shards.iter().any(is_served))
    };
    status["nodes"].as_array()?.iter().find(is_owner)?["group"].as_u64()
}

async fn delete_during_backup(operator: &Operator) -> Result<(), Error> {
    let store = operator.store().await?;
    let keys = write_generation(&store).await;
    let line = backup_line();
    let (saved, ()) = tokio::join!(operator.eraft(&line), delete(&store, keys));
    Ok(saved.map(drop)?)
}

fn backup_line() -> String {
    format!("backup save /tmp/backup-{} --compression none", unique())
}

/// Returns the keys whose puts were acknowledged.
async fn write_generation(store: &Store) -> Vec<String> {
    let generation = unique();
    let put = async |number| {
        let key = format!("{PREFIX}{number}/{generation}");
        store.put(key.clone(), "v".repeat(VALUE_BYTES)).await.ok().map(|_| key)
    };
    join_all((0..GENERATION_KEYS).map(put)).await.into_iter().flatten().collect()
}

/// The deletions are spread over the duration of a backup.
async fn delete(store: &Store, keys: Vec<String>) {
    let delete = async |(place, key): (u64, String)| {
        sleep(Duration::from_millis(5 * place)).await;
        if store.delete(key.clone()).await.is_ok() {
            lock(&DELETED).insert(key);
        }
    };
    join_all((0..).zip(keys).map(delete)).await;
}

async fn audit(operator: &Operator) -> Result<(), Error> {
    let exported =
        imports::parse_export(&command::run(&operator.line(&format!("export --prefix {PREFIX}"))).await?);
    if let Some(key) = exported.keys().find(|key| lock(&DELETED).contains(*key)) {
        operator.node.violate("deletions", format!("the deleted key {key} exists again"));
    }
    tools::check_comparison(operator, command::run(&operator.line("compare")).await)?;
    IS_AUDITED.store(true, Ordering::Relaxed);
    Ok(())
}
