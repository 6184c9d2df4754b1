//! A cluster of its own for scenarios, and their rounds on it.
//!
//! A round is one plan, from its first fault to the verdict. Each has its own keys, so it is judged by itself, and nothing
//! grows with the number of rounds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use eraft::history::Recorder;
use eraft::mutants::{MutantId, Mutants};
use eraft_sim::schedule::Plan;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::cluster::layout::Layout;
use crate::cluster::{Cluster, Setup, status};
use crate::delivery::{self, Shortfall};
use crate::judge::{Judgement, judge};
use crate::net::Net;
use crate::shim;
use crate::world::{Remains, World};

/// Between two rounds all nodes have to get their data back within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// The time between two looks at them.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What a cluster is started with.
#[derive(Clone, Debug)]
pub struct Start {
    /// The program `eraft`.
    pub eraft: PathBuf,
    /// The planted bug that all nodes have.
    pub mutant: Option<MutantId>,
    /// The seed of what happens on links.
    pub seed: u64,
}

/// A cluster, its network and its directory. Everything ends with this.
pub struct Arena {
    /// The processes.
    pub cluster: Cluster,
    /// What is between them.
    pub net: Net,
    /// What real processes do not get of the plans.
    pub shortfall: Shortfall,
    /// Why disks and clocks cannot be changed although a plan wants it.
    pub no_shim: Option<String>,
    home: TempDir,
    /// Whether the number of shards is set and the first groups have joined.
    is_founded: bool,
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.cluster.end();
        self.net.end();
    }
}

/// Ends the tasks of a round when it is dropped, in case the round is given up midway.
struct Ending(Arc<World>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

/// What came of a round.
pub struct Round {
    /// What happened.
    pub remains: Remains,
    /// The verdict.
    pub judgement: Judgement,
    /// What the clients saw.
    pub history: Vec<u8>,
}

/// The arguments by which nodes get the settings of the plan that `eraft serve` has.
fn node_arguments(plan: &Plan) -> Vec<String> {
    let cluster = &plan.configuration.cluster;
    let election = cluster.election_timeout_ms;
    let quota = (cluster.quota_bytes > 0).then(|| ("--quota", cluster.quota_bytes.to_string()));
    [
        ("--heartbeat", format!("{}ms", cluster.heartbeat_ms)),
        ("--election-timeout", format!("{election}ms..{}ms", 2 * election)),
        ("--apply-flush", format!("{}ms", cluster.apply_flush_ms)),
        ("--log-bytes-max", cluster.log_bytes_max.to_string()),
    ]
    .into_iter()
    .chain(quota)
    .flat_map(|(name, value)| [name.to_owned(), value])
    .collect()
}

impl Arena {
    /// Prepares a cluster for `plan`, and for others with the same cluster; `all` are the plans whose faults it has to be
    /// able to have. Nothing runs before [`Arena::round`].
    pub fn new(start: Start, plan: &Plan, all: &[Plan]) -> Result<Self, String> {
        let io = |error: std::io::Error| format!("preparing the cluster: {error}");
        let home = tempfile::Builder::new().prefix("eraft-torture-").tempdir().map_err(io)?;
        let faults = || all.iter().flat_map(|plan| &plan.faults);
        let needs_shim = faults().any(delivery::needs_shim) || all.iter().any(|plan| !plan.steps.is_empty());
        let (shim, no_shim) = match needs_shim.then(|| shim::build(home.path())) {
            None => (None, None),
            Some(Ok(shim)) => (Some(shim), None),
            Some(Err(why)) => (None, Some(why)),
        };
        let mut variables = Vec::new();
        if let Some(mutant) = start.mutant {
            variables.push(("ERAFT_MUTANT".to_owned(), mutant.to_string()));
        }
        if faults().any(|fault| fault.after.is_some()) {
            // Votes and snapshots show in the log then.
            variables.push(("ERAFT_LOG_LEVEL".to_owned(), "info,eraft::raft=debug".to_owned()));
        }
        let shortfall = Shortfall::of(all, shim.is_some());
        let (home_path, arguments) = (home.path().to_owned(), node_arguments(plan));
        let mutants = start.mutant.map(Mutants::with).unwrap_or_default();
        let setup = Setup { eraft: start.eraft, home: home_path, arguments, variables, mutants, shim };
        let (layout, listeners) = Layout::new(&plan.configuration.cluster).map_err(io)?;
        let cluster = Cluster::new(setup, layout).map_err(io)?;
        let net = cluster.network(start.seed, listeners).map_err(io)?;
        Ok(Self { cluster, net, shortfall, no_shim, home, is_founded: false })
    }

    /// The directory with the nodes' logs.
    pub fn logs(&self) -> PathBuf {
        self.home.path().join("logs")
    }

    /// Starts the nodes, and founds the store of `plan`, without a round.
    pub async fn found(&mut self, plan: Plan) -> Result<(), String> {
        let history = Arc::new(Recorder::in_memory());
        self.found_by(&World::new(0, plan, "", self.cluster.clone(), self.net.clone(), history)).await
    }

    async fn found_by(&mut self, world: &World) -> Result<(), String> {
        if std::mem::replace(&mut self.is_founded, true) {
            return Ok(());
        }
        self.cluster.start_all().map_err(|error| format!("starting the cluster: {error}"))?;
        world.bootstrap().await
    }

    /// Carries out `plan`, the plan of `seed`, and judges it. The keys begin with `prefix`, and `title` is that of the
    /// picture.
    pub async fn round(&mut self, seed: u64, plan: Plan, prefix: &str, title: &str) -> Result<Round, String> {
        let history = Arc::new(Recorder::in_memory());
        let world = World::new(seed, plan, prefix, self.cluster.clone(), self.net.clone(), history.clone());
        let _ending = Ending(world.clone());
        self.found_by(&world).await?;
        let remains = world.run().await?;
        history.flush().map_err(|error| error.to_string())?;
        let history = history.memory().unwrap_or_default();
        let (clients, violation, title) =
            (remains.clients.clone(), remains.violation.clone(), title.to_owned());
        // The search may take long, and nodes go on meanwhile.
        let judging = tokio::task::spawn_blocking(move || {
            let judgement = judge(&history, &clients, violation, &title);
            (history, judgement)
        });
        let (history, judgement) = judging.await.map_err(|error| error.to_string())?;
        let judgement = judgement?;
        // Without a prefix this is the only round.
        if judgement.violation.is_none() && !prefix.is_empty() {
            world.sweep().await?;
        }
        Ok(Round { remains, judgement, history })
    }

    /// Makes all nodes healthy again before the next round. The next round may take the data of some nodes, so this waits
    /// until every voter has all of its data.
    pub async fn recover(&self) -> Result<(), String> {
        self.cluster.revive().map_err(|error| format!("reviving nodes: {error}"))?;
        let (begun, layout) = (Instant::now(), self.cluster.layout());
        for place in layout.places().into_keys() {
            while let Some(why) = status::lacking(layout, place).await {
                if begun.elapsed() > RECOVERY_MAX {
                    return Err(format!("{} s after a round: {why}", RECOVERY_MAX.as_secs()));
                }
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }
}

/// Copies the logs of the nodes into `folder`, and returns where they are.
pub fn keep_logs(arena: &Arena, folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    std::fs::create_dir_all(folder)?;
    let mut kept = Vec::new();
    for entry in std::fs::read_dir(arena.logs())? {
        let entry = entry?;
        let to = folder.join(entry.file_name());
        std::fs::copy(entry.path(), &to)?;
        kept.push(to);
    }
    kept.sort();
    Ok(kept)
}
