//! Runs a scenario's steps in order, each within its limits, concurrently with the client workload.
//!
//! A failed assertion is a violation of `sim.script` and ends the run. A script that proposed commands has an implicit
//! final assertion: with every node connected, all nodes agree on one more command, and every replica has applied each
//! acknowledged command exactly once.

mod callers;
mod counts;
mod loops;
mod nodes;
mod placement;
mod probe;
mod upkeep;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use eraft::env::random::Draws;
use eraft::types::{NodeId, Term};
use futures_util::future::{Either, select};
use madsim::time::sleep;

use crate::outcome::Violation;
use crate::scenario::oracles::SCRIPT;
use crate::scenario::{Names, Step};
use crate::world::World;

use callers::Callers;
use counts::Counts;
use placement::Placements;
use probe::{Probe, Proposed};

/// A script that takes longer than this has failed.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(120);
/// The time between two looks at a condition.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// `Ok` if a claim holds, or else why it does not.
type Held = Result<(), String>;

/// A running script.
struct Script {
    world: Arc<World>,
    names: Names,
    /// Nodes that are cut off.
    cut: BTreeSet<NodeId>,
    /// The term of the last `same_term` step.
    term: Option<Term>,
    probe: Arc<Probe>,
    proposed: Proposed,
    counts: Counts,
    callers: Callers,
    placements: Placements,
    /// Keys by which `takes_deletes` has filled the group.
    fillers: Vec<String>,
}

/// Runs the steps of the world's plan to their end. If one does not hold, the run is over and this never returns.
pub(crate) async fn run(world: &Arc<World>) {
    let steps = world.plan.steps.clone();
    let mut script = Script {
        world: world.clone(),
        names: Names::new(world.places(), Draws::new(world.seed, "script").site("script", 0)),
        cut: BTreeSet::new(),
        term: None,
        probe: Probe::new(world.clone()),
        proposed: Proposed::default(),
        counts: Counts::default(),
        callers: Callers::default(),
        placements: Placements::default(),
        fillers: Vec::new(),
    };
    let over = match select(Box::pin(script.whole(&steps)), Box::pin(sleep(SCRIPT_TIME_MAX))).await {
        Either::Left((held, _)) => held,
        Either::Right(_) => Err(format!("the script is not over after {} s", SCRIPT_TIME_MAX.as_secs())),
    };
    if let Err(why) = over
        && world.watcher.checks(SCRIPT)
    {
        world.watcher.violate(Violation::new(SCRIPT, why));
        std::future::pending::<()>().await;
    }
}

impl Script {
    async fn whole(&mut self, steps: &[Step]) -> Held {
        self.steps(steps, String::new()).await?;
        self.kept().await.map_err(|why| format!("after the last step: {why}"))
    }

    fn steps<'a>(&'a mut self, steps: &'a [Step], path: String) -> Pin<Box<dyn Future<Output = Held> + 'a>> {
        Box::pin(async move {
            for (number, step) in (1..).zip(steps) {
                let path = format!("{path}{number}");
                if let Step::Repeat { times, steps } = step {
                    for round in 1..=*times {
                        self.steps(steps, format!("{path}, round {round}, ")).await?;
                    }
                } else {
                    self.world.watcher.note("script", "script.step", &step.to_string());
                    self.step(step).await.map_err(|why| format!("step {path}, `{}`: {why}", step.word()))?;
                    self.world.watcher.claim();
                }
            }
            Ok(())
        })
    }

    async fn step(&mut self, step: &Step) -> Held {
        match step {
            Step::OneLeader { name, within_ms } => self.one_leader(name.as_deref(), *within_ms).await,
            Step::Followed { within_ms } => self.followed(*within_ms).await,
            Step::NoLeader => self.no_leader(),
            Step::SameTerm { unchanged } => self.same_term(*unchanged),
            Step::Wait { ms } => {
                sleep(Duration::from_millis(*ms)).await;
                Ok(())
            }
            Step::Cut { nodes } => self.each(nodes, Script::cut),
            Step::Split { nodes } => {
                let left = self.names.resolve(nodes)?;
                self.split(&left);
                Ok(())
            }
            Step::Rejoin { nodes } => {
                self.world.end(nodes::SPLIT);
                self.each(nodes, Script::rejoin)
            }
            Step::Crash { nodes } => self.each(nodes, Script::crash),
            Step::Start { nodes } => self.each(nodes, Script::start),
            Step::Restart { nodes, down_ms } => {
                let hit = self.names.resolve(nodes)?;
                hit.iter().for_each(|node| self.crash(*node));
                if *down_ms > 0 {
                    sleep(Duration::from_millis(*down_ms)).await;
                }
                hit.into_iter().for_each(|node| self.start(node));
                Ok(())
            }
            Step::Pick { name, of, not, in_turn } => self.names.pick(name, of, not.as_ref(), *in_turn),
            Step::Agree { .. }
            | Step::Propose { .. }
            | Step::Committed { .. }
            | Step::NotCommitted { .. } => self.log_step(step).await,
            Step::Mark => {
                self.counts = Counts::now(&self.world);
                Ok(())
            }
            Step::Calls { .. }
            | Step::BytesAtMost { .. }
            | Step::LogAtMost { .. }
            | Step::StateAtMost { .. }
            | Step::StoresAtMost { .. }
            | Step::Uncompacted
            | Step::Installed { .. } => self.counts.holds(&self.world, step).await,
            Step::Unreliable => {
                self.unreliable();
                Ok(())
            }
            Step::LongReordering => {
                self.long_reordering();
                Ok(())
            }
            Step::Reliable => {
                self.reliable();
                Ok(())
            }
            Step::FigureEight { iterations, by, chance } => {
                self.figure_eight(*iterations, *by, *chance).await
            }
            Step::Churn { proposers, iterations } => self.churn(*proposers, *iterations).await,
            Step::Partitions { for_ms } => self.partitions(*for_ms).await,
            Step::ClientsDone { within_ms } => self.clients_done(*within_ms).await,
            Step::Client { .. }
            | Step::Put { .. }
            | Step::Append { .. }
            | Step::Get { .. }
            | Step::Ended { .. }
            | Step::Pending { .. }
            | Step::Finished { .. } => self.caller_step(step).await,
            Step::Settled { within_ms } => {
                self.world.settled(Duration::from_millis(*within_ms)).await?;
                self.world.clean(&self.running()).await
            }
            Step::Operate { .. } | Step::Placement { .. } | Step::Placed { .. } | Step::History => {
                self.placement_step(step).await
            }
            Step::NoRoom { .. }
            | Step::Room { .. }
            | Step::TakesDeletes { .. }
            | Step::TakesAll { .. }
            | Step::TurnBit { .. }
            | Step::Compare { .. } => self.upkeep_step(step).await,
            Step::Repeat { .. } => Err("is no single step".to_owned()),
        }
    }
}

/// Waits until `is_so` is true. Returns false if it is not within the time.
async fn until(within: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let started = madsim::time::Instant::now();
    loop {
        if is_so() {
            return true;
        }
        if started.elapsed() >= within {
            return false;
        }
        sleep(LOOK_EVERY).await;
    }
}
