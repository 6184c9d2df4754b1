//! Runs a scenario's script steps in order against real processes, concurrently with the workload. Steps that
//! inspect node internals are skipped, and are listed before the run.
//!
//! Time limits are more generous than in the simulator, because other programs may keep the machine busy.

mod callers;
mod nodes;
mod room;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use eraft::types::NodeId;
use eraft_sim::outcome::Violation;
use eraft_sim::scenario::oracles::SCRIPT;
use eraft_sim::scenario::{CommandKind, Names, Step};
use tokio::time::sleep;

use super::World;
use crate::delivery::is_possible;
use callers::Callers;

/// What has to happen gets at least this much time.
const PATIENCE_MIN: Duration = Duration::from_secs(15);
/// The time between two looks at a condition.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The duration of a split in `partitions`, and how much longer it may be.
const SPLIT_MS: (u64, u64) = (1_000, 200);

/// `Ok` if a claim holds, or else why it does not.
type Held = Result<(), String>;

/// A running script.
struct Script {
    world: Arc<World>,
    names: Names,
    /// Nodes that are cut off.
    cut: BTreeSet<NodeId>,
    /// The term of the last `same_term` step.
    term: Option<u64>,
    callers: Callers,
    /// The keys that fill the group.
    fillers: Vec<String>,
}

impl World {
    /// Runs the steps of the plan to their end. One that does not hold is a violation.
    pub(super) async fn run_script(self: &Arc<Self>) {
        let places = self.cluster.layout().places().into_iter().collect();
        let mut script = Script {
            world: self.clone(),
            names: Names::new(places, self.draws.site("script", 0)),
            cut: BTreeSet::new(),
            term: None,
            callers: Callers::default(),
            fillers: Vec::new(),
        };
        let steps = self.plan.steps.clone();
        if let Err(why) = script.steps(&steps, String::new()).await {
            self.violate(Violation::new(SCRIPT, why));
        }
    }
}

impl Script {
    fn steps<'a>(
        &'a mut self,
        steps: &'a [Step],
        path: String,
    ) -> Pin<Box<dyn Future<Output = Held> + Send + 'a>> {
        Box::pin(async move {
            for (number, step) in (1..).zip(steps) {
                let path = format!("{path}{number}");
                if let Step::Repeat { times, steps } = step {
                    for round in 1..=*times {
                        self.steps(steps, format!("{path}, round {round}, ")).await?;
                    }
                } else if is_possible(step) {
                    self.world.note(&format!("step {path}: {step}"));
                    self.step(step).await.map_err(|why| format!("step {path}, `{}`: {why}", step.word()))?;
                }
            }
            Ok(())
        })
    }

    async fn step(&mut self, step: &Step) -> Held {
        match step {
            Step::OneLeader { name, within_ms } => {
                self.one_leader(name.as_deref(), patience(*within_ms)).await
            }
            Step::Followed { within_ms } => self.followed(patience(*within_ms)).await,
            Step::NoLeader => self.no_leader().await,
            Step::SameTerm { unchanged } => self.same_term(*unchanged).await,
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
                self.split(&[]);
                self.each(nodes, Script::rejoin)
            }
            Step::Crash { nodes } => {
                self.names.resolve(nodes)?.into_iter().try_for_each(|node| self.crash(node))
            }
            Step::Start { nodes } => {
                self.names.resolve(nodes)?.into_iter().try_for_each(|node| self.start(node))
            }
            Step::Restart { nodes, down_ms } => {
                let hit = self.names.resolve(nodes)?;
                hit.iter().try_for_each(|node| self.crash(*node))?;
                sleep(Duration::from_millis(*down_ms)).await;
                hit.into_iter().try_for_each(|node| self.start(node))
            }
            Step::Pick { name, of, not, in_turn } => self.names.pick(name, of, not.as_ref(), *in_turn),
            Step::LogAtMost { bytes } => self.at_most("log", *bytes, |status| status.log_bytes).await,
            Step::StateAtMost { bytes } => self.at_most("state", *bytes, |status| status.bytes).await,
            Step::TakesDeletes { within_ms } => self.takes_deletes(patience(*within_ms)).await,
            Step::TakesAll { within_ms } => self.takes_all(patience(*within_ms)).await,
            Step::Uncompacted => self.at_most("first entry in the log", 1, |status| status.log_first).await,
            Step::Unreliable => {
                self.unreliable();
                Ok(())
            }
            Step::Reliable => {
                self.reliable();
                Ok(())
            }
            Step::Partitions { for_ms } => {
                let until = tokio::time::Instant::now() + Duration::from_millis(*for_ms);
                let nodes: Vec<NodeId> = self.world.cluster.layout().nodes().keys().copied().collect();
                while tokio::time::Instant::now() < until {
                    let mut draw = self.names.draw();
                    let left: Vec<NodeId> = nodes.iter().copied().filter(|_| draw.chance(0.5)).collect();
                    self.split(&left);
                    sleep(Duration::from_millis(SPLIT_MS.0 + draw.below(SPLIT_MS.1))).await;
                }
                Ok(())
            }
            Step::Operate { commands, at_once: _, refused, within_ms } => {
                for command in commands.iter().flatten() {
                    self.operate(command, *refused, patience(*within_ms)).await?;
                }
                Ok(())
            }
            Step::Placed { shards, group } => match self.world.config().await {
                Some(config) => config.has_at(*shards, *group),
                None => Err("the controllers do not answer".to_owned()),
            },
            Step::Settled { within_ms } => {
                let begun = tokio::time::Instant::now();
                while let Some(why) = self.world.unsettled().await {
                    if begun.elapsed() > patience(*within_ms) {
                        return Err(why);
                    }
                    sleep(LOOK_EVERY).await;
                }
                Ok(())
            }
            step => self.caller_step(step).await,
        }
    }

    /// Lets an operator give one command, which has to be refused, or to take effect.
    async fn operate(&self, command: &CommandKind, refused: bool, within: Duration) -> Held {
        let begun = tokio::time::Instant::now();
        let mut may_be_done = false;
        loop {
            let said = self.world.command(command).await?;
            may_be_done |= said.is_unknown();
            match (said.is_ok(), said.is_final()) {
                (is_ok, true) if is_ok != refused => return Ok(()),
                // What has taken effect without an answer is refused the next time.
                (false, true) if may_be_done => return Ok(()),
                (true, _) => return Err(format!("`{command}` was not refused")),
                (false, true) => return Err(format!("`{command}` was refused: {}", said.error)),
                _ if begun.elapsed() > within => return Err(format!("`{command}`: {}", said.error)),
                _ => sleep(LOOK_EVERY).await,
            }
        }
    }
}

fn patience(within_ms: u64) -> Duration {
    Duration::from_millis(within_ms).max(PATIENCE_MIN)
}
