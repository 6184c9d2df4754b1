//! A sharded cluster whose keys are deleted during backups, snapshot transfers and migrations.
//!
//! The operator writes one generation of keys after another, and deletes each while a backup runs. After the faults, an export must
//! have no key whose deletion was acknowledged, and `eraft compare` must find the same stored state on every replica.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use eraft::mutants::Mutants;
use eraft_testbed::workloads::Lists;
use eraft_testbed::{Call, Client, Error, Node, Sim, Test, always, sometimes};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::callers::Caller;
use crate::operator::{self, Operator, unique};
use crate::{PORT, command, endpoints, imports, lists, lock, setup, sharded, tools};

const PREFIX: &str = "deleted/";
/// A generation fills the write buffer of a group.
const GENERATION_KEYS: usize = 32;
const VALUE_BYTES: usize = 3_000;
const PAUSE: Duration = Duration::from_millis(300);
/// The time after the faults within which every replica must have reported its checksum.
const AUDIT_MAX: Duration = Duration::from_secs(15);

/// The keys whose only put and whose deletion were both acknowledged.
static DELETED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static HAVE_FAULTS_ENDED: AtomicBool = AtomicBool::new(false);
static IS_AUDITED: AtomicBool = AtomicBool::new(false);

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, host)
        .spares(3)
        .clients(1, client)
        .operations(16)
        .timeout(AUDIT_MAX + Duration::from_secs(1))
        .faults(["node.crash", "node.kill", "node.pause", "net.*", "disk.slow"])
        .actions(sharded::ACTIONS)
        .action_label(operator::LABEL)
        .into()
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
        if node.id() == sharded::OPERATOR {
            return operate(Operator::new(node.clone(), endpoints(1..=3, PORT))?).await;
        }
        // A replica has this file once a snapshot has replaced its first state.
        let pointer = node.data_dir().join(format!("g100/n{}/state", node.id()));
        loop {
            sleep(PAUSE).await;
            sometimes!(pointer.exists(), "a snapshot is installed between deletions");
        }
    };
    tokio::try_join!(sharded::host(node.clone(), 2), beside).map(drop)
}

async fn operate(operator: Operator) -> Result<(), Error> {
    while !IS_AUDITED.load(Ordering::Relaxed) {
        sleep(PAUSE).await;
        let result = match HAVE_FAULTS_ENDED.load(Ordering::Relaxed) {
            false => write_and_delete(&operator).await,
            true => audit(&operator).await,
        };
        if let Err(error) = result {
            operator.node.note(&format!("deletions: {error}"));
        }
    }
    Ok(())
}

async fn write_and_delete(operator: &Operator) -> Result<(), Error> {
    let (store, generation) = (operator.store().await?, unique());
    let put = async |number| {
        let key = format!("{PREFIX}{number}/{generation}");
        store.put(key.clone(), "v".repeat(VALUE_BYTES)).await.ok().map(|_| key)
    };
    let written = join_all((0..GENERATION_KEYS).map(put)).await;
    // The deletions are spread over the duration of a backup.
    let delete = async |(place, key): (u64, String)| {
        sleep(Duration::from_millis(5 * place)).await;
        store.delete(key.clone()).await.is_ok() && lock(&DELETED).insert(key)
    };
    let save = format!("backup save /tmp/backup-{generation} --compression none");
    let deletions = join_all((0..).zip(written.into_iter().flatten()).map(delete));
    let (saved, deleted) = tokio::join!(operator.eraft(&save), deletions);
    sometimes!(saved.is_ok() && deleted.contains(&true), "keys are deleted during a backup");
    Ok(saved.map(drop)?)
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
