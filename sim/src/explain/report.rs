//! The report of a run, which accounts, timelines, sweeps and `--until` are made from.

use eraft_sim_plan::scene::{self, Scene, Stage};
use eraft_sim_pure::outcome::Outcome;
use eraft_sim_pure::timeline::evidence::Subjects;

use super::logs::{self, Log};
use super::operations::{self, Asked};
use super::stall::Stall;
use crate::artifact::RunRequest;
use crate::runner::{self, RunError, RunOptions, Simulate};

/// The parts of a report that are costly for a long run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wanted {
    /// The scene and the operations.
    pub events: bool,
    /// The outcome's measurements.
    pub measurements: bool,
    /// The log lines and the calls.
    pub log: bool,
    /// The logs, shards and keys of the nodes.
    pub replicas: bool,
    /// The time at which the run may end.
    pub until_ms: Option<u64>,
}

/// What a run has done. Recording adds no events, so the run has its usual digest.
pub(crate) struct Report<'a> {
    pub request: &'a RunRequest,
    pub outcome: Outcome,
    pub scene: Scene,
    /// The operations of the history, with the checker's opinion of each.
    pub operations: Vec<Asked>,
    pub(super) log: Log,
}

impl<'a> Report<'a> {
    pub fn of(simulate: Simulate, request: &'a RunRequest, wanted: Wanted) -> Result<Self, RunError> {
        let (nodes, clients) = request.plan.configuration.names();
        let replicas = wanted.replicas.then(|| scene::replicas_of(&nodes));
        let stage = Stage::new(Scene::new(nodes.into_iter().chain(clients)));
        stage.lock().replicas = replicas;
        let options = RunOptions {
            stage: wanted.events.then(|| stage.clone()),
            is_measured: wanted.measurements,
            until_ms: wanted.until_ms,
            ..RunOptions::default()
        };
        let run = || runner::run(simulate, request, &options);
        let (outcome, log) = if wanted.log { logs::of(run) } else { (run(), Log::default()) };
        let outcome = outcome?;
        let mut scene = std::mem::take(&mut *stage.lock());
        let operations =
            if wanted.events { operations::of(&mut scene, &outcome.history) } else { Vec::new() };
        Ok(Self { request, outcome, scene, operations, log })
    }

    /// What the violation concerns, and the moment at which progress stopped, if that is what went wrong.
    pub(super) fn focus(&self) -> Option<(Subjects<'_>, Option<Stall>)> {
        let violation = self.outcome.violation.as_ref()?;
        let subjects = Subjects::of(&self.scene, violation, &self.operations);
        let phases = &self.request.plan.configuration.phases;
        let stall = Stall::find(&self.scene, violation, &subjects, phases, &self.outcome.history);
        Some((subjects, stall))
    }
}
