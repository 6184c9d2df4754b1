//! Deletes keys during backups, beside the faults, snapshot transfers and migrations of a round. Afterwards, no deleted key may
//! exist, and all replicas of each group must store the same state.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use eraft_client::Store;
use eraft_env::link::Link;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::outcome::Violation;
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::cluster::process::{self, Said, UNHEALTHY};
use crate::net::{Net, STRANGER};

/// A small write buffer and long keys make the stores compact as larger ones would.
pub(crate) const NODE_ARGUMENTS: [&str; 2] = ["--write-buffer", "256KiB"];
const KEY_BYTES: usize = 2_000;
const GENERATION_KEYS: u64 = 100;
const PREFIX: &str = "deleted/";
const PAUSE: Duration = Duration::from_millis(200);
/// The time within which a healed cluster must answer each command of the check.
const CHECK_MAX: Duration = Duration::from_secs(120);

/// The deletions on one cluster, in all of its rounds.
pub(crate) struct Deletions {
    cluster: Cluster,
    endpoints: String,
    /// The proxies hold back a connection of this process unless it is made through this link.
    link: Link,
    generation: u64,
    /// The keys, without their padding, whose only put and whose deletion were both acknowledged.
    pub deleted: BTreeSet<String>,
    /// The number of backups that have succeeded.
    pub backups: u64,
}

impl Deletions {
    pub fn new(cluster: Cluster, net: &Net) -> Self {
        let endpoints = [Place::Ctrlers, Place::Alone].map(|place| cluster.layout().list(place)).concat();
        Self {
            cluster,
            endpoints,
            link: net.link_of(STRANGER, true),
            generation: 0,
            deleted: BTreeSet::new(),
            backups: 0,
        }
    }

    /// Works until it is dropped. Faults may make any request fail.
    pub async fn run(&mut self) -> Infallible {
        loop {
            self.write_and_delete().await;
        }
    }

    async fn write_and_delete(&mut self) {
        sleep(PAUSE).await;
        let Ok(store) = Store::builder([&self.endpoints])
            .tls(self.link.clone())
            .timeout(Duration::from_secs(3))
            .connect()
            .await
        else {
            return;
        };
        self.generation += 1;
        let padded = |key: &str| format!("{key:.<KEY_BYTES$}");
        let keys = (0..GENERATION_KEYS).map(|number| format!("{PREFIX}{number}/{}", self.generation));
        let written =
            join_all(keys.map(async |key| store.put(padded(&key), "old").await.ok().map(|_| key))).await;
        // The deletions are spread over the duration of a backup.
        let delete = async |(place, key): (u64, String)| {
            sleep(Duration::from_millis(2 * place)).await;
            store.delete(padded(&key)).await.ok().map(|_| key)
        };
        let deletions = join_all((0..).zip(written.into_iter().flatten()).map(delete));
        let directory = self.cluster.setup().home.join(format!("backup-{}", self.generation));
        let (saved, deleted) =
            join(self.eraft(&["backup", "save", &directory.to_string_lossy()]), deletions).await;
        self.backups += u64::from(saved.is_ok_and(|said| said.is_ok()));
        self.deleted.extend(deleted.into_iter().flatten());
        store.close().await;
    }

    /// Checks a cluster whose nodes have all recovered.
    pub async fn check(&mut self) -> Result<(), Violation> {
        // The faults of a short round may have let no generation through, and the check would be vacuous.
        let begun = Instant::now();
        while self.deleted.is_empty() || self.backups == 0 {
            if begun.elapsed() > CHECK_MAX {
                return Err(Violation::new(
                    "sim.liveness",
                    "after the faults, no deletion or no backup succeeds",
                ));
            }
            self.write_and_delete().await;
        }
        let keys = self.until_done(&["scan", "--keys-only", "--prefix", PREFIX]).await?;
        if let Some(key) =
            keys.lines().map(|key| key.trim_end_matches('.')).find(|key| self.deleted.contains(*key))
        {
            return Err(Violation::new("kv.linearizable", format!("the deleted key {key} exists again")));
        }
        self.until_done(&["compare"]).await.map(drop)
    }

    /// Repeats a command until it succeeds, and returns its output.
    async fn until_done(&self, arguments: &[&str]) -> Result<String, Violation> {
        let begun = Instant::now();
        loop {
            let error = match self.eraft(arguments).await {
                Ok(said) if said.is_ok() => return Ok(said.out),
                Ok(said) if said.code == Some(UNHEALTHY) => {
                    return Err(Violation::new("kv.replicas_equal", said.error));
                }
                Ok(Said { error, .. }) | Err(error) => error,
            };
            if begun.elapsed() > CHECK_MAX {
                return Err(Violation::new("sim.liveness", format!("after the faults, {error}")));
            }
            sleep(PAUSE).await;
        }
    }

    async fn eraft(&self, arguments: &[&str]) -> Result<Said, String> {
        let arguments = [arguments, &["--endpoints", &self.endpoints]].concat();
        process::run(&self.cluster.setup().eraft, &Vec::from_iter(arguments.into_iter().map(str::to_owned)))
            .await
    }
}
