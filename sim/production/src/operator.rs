//! The operator, whose machine has faults too. An action may fail or be interrupted, but must not do damage.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use eraft::env::Env;
use eraft::env::caller::Role;
use eraft::machine::kv::KvMachine;
use eraft::ops::backup::{self, PruneOptions, Restore, RestoreOptions, SaveOptions};
use eraft::ops::members::{self, ChangeOptions};
use eraft::ops::{Connection, Reporter, inspect};
use eraft::types::NodeId as Member;
use eraft_testbed::{Error, Node, NodeId, reachable};

use crate::clients::{ACKNOWLEDGED, elements};
use crate::servers::REMOVED;
use crate::{FOREIGN, JOINER, endpoints, security};

pub const LABEL: &str = "operator";
pub const ACTIONS: [&str; 9] = [
    "backup",
    "full_backup",
    "prune",
    "add",
    "remove",
    "transfer",
    "inspect",
    "back_up_other_cluster",
    "replace_by_other_cluster",
];
/// The operator cancels an action after this time.
const PATIENCE: Duration = Duration::from_secs(2);

/// The appends that had been acknowledged when the last successful backup began.
static SAVED: Mutex<Option<BTreeSet<(u64, u64)>>> = Mutex::new(None);

struct Operator {
    node: Node,
    cluster: Connection,
    foreign: Connection,
    backups: PathBuf,
    reporter: Reporter,
}

pub async fn run(node: Node) -> Result<(), Error> {
    node.label(LABEL);
    let env = security::environment(Role::Operator, node.setting(security::SETTING.0, security::SETTING.1))?;
    let connect =
        |nodes: Vec<String>| nodes.join(",").parse().map(|nodes| Connection::group(nodes, env.clone()));
    let (cluster, foreign) = (connect(endpoints(1..=JOINER))?, connect(endpoints([FOREIGN]))?);
    let operator = Operator {
        backups: node.data_dir().join("backups"),
        node,
        cluster,
        foreign,
        reporter: Reporter::default(),
    };
    operator.check_backups().await;
    loop {
        let (action, subject) = operator.node.next_action().await;
        let result = tokio::time::timeout(PATIENCE, operator.perform(&action, subject.min(JOINER))).await;
        let result = result.unwrap_or_else(|_| Err("cancelled".into()));
        operator.node.note(&format!(
            "{action}: {}",
            result.map_or_else(|error| error.to_string(), |()| "done".to_owned())
        ));
        if action.contains("back") || action == "prune" {
            operator.check_backups().await;
        }
    }
}

impl Operator {
    async fn perform(&self, action: &str, subject: NodeId) -> Result<(), Error> {
        let Self { cluster, reporter, backups, .. } = self;
        let (change, mut save) = (ChangeOptions::default(), SaveOptions::default());
        save.full = action == "full_backup";
        match action {
            "backup" | "full_backup" => {
                let acknowledged = ACKNOWLEDGED.lock().expect("no panic").clone();
                backup::save(cluster, backups, &save, reporter).await?;
                *SAVED.lock().expect("no panic") = Some(acknowledged);
            }
            "back_up_other_cluster" if SAVED.lock().expect("no panic").is_some() => {
                backup::save(&self.foreign, backups, &save, reporter).await?;
            }
            "prune" => {
                let mut options = PruneOptions::default();
                options.keep = Duration::ZERO;
                let pruned = backup::prune(backups, &options, reporter)?;
                eraft_testbed::sometimes!(!pruned.removed.is_empty(), "prune removes a backup");
            }
            "add" => {
                members::add(cluster, &endpoints([JOINER])[0], &change, reporter).await?;
                reachable!("a member is added");
            }
            // One removal leaves at least two members.
            "remove" if REMOVED.lock().expect("no panic").is_empty() => {
                REMOVED.lock().expect("no panic").insert(subject);
                members::remove(cluster, &[Member(subject)], &change, reporter).await?;
                reachable!("a member is removed");
            }
            "transfer" => _ = members::transfer_leadership(cluster, Member(subject)).await?,
            "inspect" => _ = inspect::inspect(cluster, Duration::ZERO).await,
            "replace_by_other_cluster" => {
                members::replace(cluster, Member(subject), Some(&endpoints([FOREIGN])[0]), &change, reporter)
                    .await?;
                self.node.violate(
                    "foreign_cluster",
                    "a member was replaced by a node of another cluster".to_owned(),
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the backup directory restores everything that was acknowledged before the last successful backup began.
    async fn check_backups(&self) {
        let Some(expected) = SAVED.lock().expect("no panic").clone() else { return };
        match backup::verify(&self.backups, &self.reporter) {
            Ok(verified) if verified.errors.is_empty() => {}
            found => {
                return self.node.violate("backup", format!("a saved backup cannot be verified: {found:?}"));
            }
        }
        // The restore itself may time out while this machine is paused.
        let Ok(restored) = self.restore(expected.iter().map(|(key, _)| *key).collect()).await else { return };
        reachable!("a backup is restored");
        if let Some((key, element)) = expected.difference(&restored).next() {
            self.node.violate(
                "restore",
                format!("the restored key {key} lacks {element}, which was acknowledged before the backup"),
            );
        }
    }

    /// Restores into a new cluster, and reads `keys` from it.
    async fn restore(&self, keys: BTreeSet<u64>) -> Result<BTreeSet<(u64, u64)>, Error> {
        let nodes = eraft::process::serve_in_memory(KvMachine::default(), 1).await?;
        let address = nodes.values().next().ok_or("no node")?;
        let target = Connection::group(address.to_string().parse()?, Env::system("restore")?);
        let restore =
            Restore::prepare(&target, &self.backups, &RestoreOptions::default(), &self.reporter).await?;
        restore.run().await.map_err(|error| error.cause)?;
        let (store, mut restored) = (eraft::client::connect([address]).await?, BTreeSet::new());
        for key in keys {
            let value = store.get(key.to_string()).await?.unwrap_or_default();
            restored.extend(elements(&value).into_iter().map(|element| (key, element)));
        }
        Ok(restored)
    }
}
