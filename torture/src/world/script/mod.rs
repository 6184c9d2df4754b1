//! Runs a scenario's steps against real processes, concurrently with the workload.
//!
//! [`eraft_sim::script`] interprets most steps. This module provides its backend, and the steps that read the status of
//! nodes or run the `eraft` CLI. Steps that inspect node internals are skipped, and are listed before the run.

mod backend;

use std::collections::BTreeSet;
use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_proto::admin::Status;
use eraft_sim::script::{Deadline, Interpreter, StepResult};
use eraft_sim_plan::scenario::{CommandKind, Names, Step, places};
use eraft_sim_pure::oracles::SCRIPT;
use eraft_sim_pure::outcome::Violation;

use super::World;
use backend::Processes;

impl World {
    /// Runs the steps of the plan. A step that fails is a violation.
    pub(super) async fn run_script(self: &Arc<Self>) {
        let places = self.cluster.layout().places().into_iter().collect();
        let names = Names::new(places, self.draws.site("script", 0));
        let mut script = Interpreter::new(Processes::new(self.clone()), names);
        if let Err(why) = script.run(&self.plan.steps).await {
            self.violate(Violation::new(SCRIPT, why));
        }
    }
}

impl Processes {
    /// Runs a step that the shared interpreter does not implement. Assertions about sizes ignore the `isolated` nodes.
    async fn cluster_step(&self, step: &Step, isolated: &BTreeSet<NodeId>) -> StepResult {
        match step {
            Step::LogAtMost { bytes } => {
                self.at_most(isolated, "log", *bytes, |status| status.log_bytes).await
            }
            Step::StateAtMost { bytes } => {
                self.at_most(isolated, "state", *bytes, |status| status.bytes).await
            }
            Step::Uncompacted => {
                self.at_most(isolated, "first entry in the log", 1, |status| status.log_first).await
            }
            Step::Operate { commands, at_once: _, refused, within_ms } => {
                for command in commands.iter().flatten() {
                    self.operate(command, *refused, *within_ms).await?;
                }
                Ok(())
            }
            Step::Placed { shards, group } => match self.world.config().await {
                Some(config) => config.has_at(*shards, *group),
                None => Err("the controllers do not answer".to_owned()),
            },
            Step::Settled { within_ms } => {
                let deadline = Deadline::new::<Self>(*within_ms);
                while let Some(why) = self.world.unsettled().await {
                    if !deadline.wait().await {
                        return Err(why);
                    }
                }
                Ok(())
            }
            _ => Err("this step cannot run against real processes".to_owned()),
        }
    }

    /// Asserts an upper bound for a status field of each connected node. It polls, because compaction is asynchronous.
    async fn at_most(
        &self,
        isolated: &BTreeSet<NodeId>,
        what: &str,
        most: u64,
        field: fn(&Status) -> u64,
    ) -> StepResult {
        let deadline = Deadline::new::<Self>(0);
        loop {
            let statuses = self.all_statuses(isolated).await?;
            let over = statuses.iter().find(|(_, status)| field(status) > most);
            let Some((node, status)) = over else { return Ok(()) };
            if !deadline.wait().await {
                let (name, found) = (places::name(*node), field(status));
                return Err(format!("{what} of {name}: {found}, and at most {most} are allowed"));
            }
        }
    }

    /// Runs an operator command until it has a definite result. It must be rejected if `refused`, and succeed otherwise.
    async fn operate(&self, command: &CommandKind, refused: bool, within_ms: u64) -> StepResult {
        let deadline = Deadline::new::<Self>(within_ms);
        let mut may_be_done = false;
        loop {
            let said = self.world.command(command).await?;
            may_be_done |= said.is_unknown();
            match (said.is_ok(), said.is_final()) {
                (is_ok, true) if is_ok != refused => return Ok(()),
                // If an attempt took effect but its response was lost, the retry is rejected.
                (false, true) if may_be_done => return Ok(()),
                (true, _) => return Err(format!("`{command}` was not refused")),
                (false, true) => return Err(format!("`{command}` was refused: {}", said.error)),
                (false, false) => {}
            }
            if !deadline.wait().await {
                return Err(format!("`{command}`: {}", said.error));
            }
        }
    }
}
