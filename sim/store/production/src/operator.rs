//! The operator, whose machine has faults too. An action may fail or be interrupted, but must not do damage.

use std::time::Duration;

use eraft_client::Store;
use eraft_env::caller::Role;
use eraft_testbed::{Error, Node, NodeId};

use crate::command::{self, Failed};
use crate::{backups, imports, security, tools};

pub const LABEL: &str = "operator";

/// The actions that work on any cluster.
pub const ACTIONS: [&str; 11] = [
    "backup",
    "backup",
    "full_backup",
    "prune",
    "prune_after_corruption",
    "import",
    "diagnose",
    "use_keys",
    "change_settings",
    "dashboard",
    "bench",
];

pub struct Operator {
    pub node: Node,
    endpoints: String,
    tls: &'static str,
    /// The operator interrupts a command after this time.
    patience: Duration,
}

impl Operator {
    pub fn new(node: Node, endpoints: String) -> Result<Self, Error> {
        node.label(LABEL);
        let tls = security::flags(&node, Role::Operator, &[LABEL.to_owned()])?;
        let patience = Duration::from_millis(node.setting("patience_ms", [2_000, 2_000, 300, 50]));
        Ok(Self { node, endpoints, tls, patience })
    }

    /// Connects a Rust client, with the certificate of the operator's commands.
    pub async fn store(&self) -> Result<Store, Error> {
        let link = security::link_of(self.tls)?;
        Ok(Store::builder([&self.endpoints]).tls(link).timeout(self.patience).connect().await?)
    }

    /// Adds the flags for reaching the cluster to a command line.
    pub fn line(&self, line: &str) -> String {
        format!("{line} --endpoints {} {}", self.endpoints, self.tls)
    }

    /// Runs a command on the cluster.
    pub async fn eraft(&self, line: &str) -> Result<String, Failed> {
        command::within(&self.line(line), self.patience).await
    }

    /// Runs a command whose `line` has its own addresses.
    pub async fn eraft_elsewhere(&self, line: &str) -> Result<String, Failed> {
        command::within(&format!("{line} {}", self.tls), self.patience).await
    }

    /// Performs the plan's actions. `own` performs those that are not in [`ACTIONS`].
    pub async fn run(
        &self,
        own: impl AsyncFn(&Self, &str, NodeId) -> Result<(), Error>,
    ) -> Result<(), Error> {
        backups::check(self).await;
        loop {
            let (action, subject) = self.node.next_action().await;
            let result = match action.as_str() {
                "backup" => backups::save(self, "").await,
                "full_backup" => backups::save(self, "--full --compression none").await,
                "prune" => backups::prune(self).await,
                "prune_after_corruption" => backups::prune_after_corruption(self).await,
                "import" => imports::import(self, subject).await,
                "diagnose" => tools::diagnose(self, subject).await,
                "use_keys" => tools::use_keys(self).await,
                "change_settings" => tools::change_settings(self).await,
                "dashboard" => tools::dashboard(self, subject).await,
                "bench" => tools::bench(self).await,
                _ => own(self, &action, subject).await,
            };
            let result = result.map_or_else(|error| error.to_string(), |()| "done".to_owned());
            self.node.note(&format!("{action}: {result}"));
        }
    }
}

/// Returns a number that no other action of the run has had, for the names of keys and files.
pub fn unique() -> u64 {
    static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}
