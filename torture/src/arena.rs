//! A dedicated cluster on which scenarios run in rounds.
//!
//! A round executes one plan, from its first fault to the verdict. Each round uses its own keys, so it is
//! checked independently and resource use does not grow with the number of rounds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use eraft_base::mutants::{MutantId, Mutants};
use eraft_client::history::Recorder;
use eraft_sim_plan::schedule::Plan;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::cluster::layout::Layout;
use crate::cluster::{Cluster, Setup, status};
use crate::deletions::Deletions;
use crate::delivery::{self, Shortfall};
use crate::judge::{Judgement, judge};
use crate::net::Net;
use crate::shim;
use crate::world::{Remains, World};

/// Between two rounds all nodes have to get their data back within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// The time between two looks at them.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The options for starting a cluster.
#[derive(Clone, Debug)]
pub struct Start {
    /// The path of the `eraft` binary.
    pub eraft: PathBuf,
    /// The mutant to enable on all nodes.
    pub mutant: Option<MutantId>,
    /// The seed for random network behavior.
    pub seed: u64,
}

/// A cluster with its network and working directory. Dropping it stops and removes all of them.
pub struct Arena {
    /// The node processes.
    pub cluster: Cluster,
    /// The proxies between them.
    pub net: Net,
    /// The parts of the plans that cannot be applied as specified to real processes.
    pub shortfall: Shortfall,
    /// The reason disk and clock faults are unavailable, if a plan needs them.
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

/// The result of a round.
pub struct Round {
    /// The run's statistics and fault log.
    pub remains: Remains,
    /// The verdict.
    pub judgement: Judgement,
    /// The recorded client history.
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
    /// Prepares a cluster for `plan` and for other plans with the same cluster configuration. `all` lists the
    /// plans whose faults it must support. No process starts before [`Arena::round`].
    pub fn new(start: Start, plan: &Plan, all: &[Plan]) -> Result<Self, String> {
        Self::with_arguments(start, plan, all, &[])
    }

    /// Like [`Arena::new`], with `further` arguments for every node.
    pub(crate) fn with_arguments(
        start: Start,
        plan: &Plan,
        all: &[Plan],
        further: &[&str],
    ) -> Result<Self, String> {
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
        let home_path = home.path().to_owned();
        let mut arguments = node_arguments(plan);
        arguments.extend(further.iter().map(ToString::to_string));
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

    /// Starts the nodes and bootstraps the cluster of `plan`, without running a round.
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

    /// Executes `plan`, which was generated from `seed`, and checks the history. Keys start with `prefix`,
    /// and `title` is the title of the timeline.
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
        // The check may take a long time, and the nodes keep running meanwhile.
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

    /// Like [`Arena::round`], while `deletions` runs. Then restores all nodes, and checks what they store.
    pub(crate) async fn round_with(
        &mut self,
        deletions: &mut Deletions,
        seed: u64,
        plan: Plan,
        prefix: &str,
        title: &str,
    ) -> Result<Round, String> {
        let mut round = tokio::select! {
            biased;
            round = self.round(seed, plan, prefix, title) => round?,
            never = deletions.run() => match never {},
        };
        if round.judgement.violation.is_none() {
            self.recover().await?;
            if let Err(violation) = deletions.check().await {
                round.judgement = judge(&round.history, &round.remains.clients, Some(violation), title)?;
            }
        }
        Ok(round)
    }

    /// Restores all nodes before the next round. That round may destroy some nodes' data, so this waits until
    /// every voter has caught up.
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

/// Copies the nodes' logs into `folder` and returns the paths of the copies.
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
