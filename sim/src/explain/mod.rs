//! Renders a run as an HTML timeline of messages, node states and the violation (`explain`).
//!
//! The artifact is replayed with a [`Scene`], which records the events that are normally only hashed into the
//! digest. Recording adds no events, so the digest is unchanged.

pub(crate) mod account;
mod calls;
mod excerpt;
mod logs;
pub mod operations;
mod page;
mod stall;
#[cfg(madsim)]
pub(crate) mod state;

pub use eraft_sim_plan::scene::{self, Scene, Stage, command, label, lexicon};
pub use page::page;

use eraft_checker::Role;
use eraft_sim_pure::timeline::evidence;
#[cfg(madsim)]
pub(crate) use eraft_sim_schedulers::drawing as finding;
use eraft_testbed_core::timeline::Trials;

use crate::artifact::{Artifact, RunRequest};
use crate::runner::{self, RunError, RunOptions, Simulate};

/// A rendered timeline.
#[derive(Clone, Debug, PartialEq)]
pub struct Drawing {
    /// The self-contained HTML page.
    pub page: String,
    /// The number of messages shown.
    pub messages: usize,
    /// The number of client operations shown.
    pub operations: usize,
    /// Whether the replay's digest matches the artifact's.
    pub is_same: bool,
}

/// Replays `request` from `artifact` and renders the replayed run. `label` is the artifact's display name.
pub fn draw(
    simulate: Simulate,
    artifact: &Artifact,
    request: &RunRequest,
    label: &str,
) -> Result<Drawing, RunError> {
    draw_run(simulate, request, Some((artifact, label)), Vec::new())
}

/// Runs and renders `request`. `recorded` is its artifact with the display name, if it has one. The page plots `trials`.
pub(crate) fn draw_run(
    simulate: Simulate,
    request: &RunRequest,
    recorded: Option<(&Artifact, &str)>,
    trials: Vec<Trials>,
) -> Result<Drawing, RunError> {
    let (artifact, label) = recorded.unzip();
    let stage = stage_with_replicas(request);
    let options = RunOptions { stage: Some(stage.clone()), ..RunOptions::default() };
    let outcome = runner::run(simulate, request, &options)?;
    let diagnosis =
        outcome.violation.as_ref().map(|violation| violation.diagnosis.clone()).unwrap_or_default();
    let (shrunk_from, original_seed) =
        artifact.map(|it| (it.shrunk_from, it.original_seed)).unwrap_or_default();
    let shown = Artifact { shrunk_from, original_seed, ..Artifact::new(request, &outcome) };
    // A run that has not been shrunk has too many events to list.
    let events = if shrunk_from.is_some() { Some(account::of(simulate, request)?) } else { None };
    let mut scene = stage.lock();
    let operations = operations::of(&mut scene, &outcome.history);
    // A violation during the run is its last event, so the timeline keeps the end. The history is checked
    // only after the run, so for that kind of violation the timeline keeps the part around the
    // non-linearizable operation.
    let unplaceable = operations.iter().find(|operation| operation.role == Some(Role::Unplaceable));
    let phases = &request.plan.configuration.phases;
    let stall = outcome.violation.as_ref().and_then(|violation| {
        let subjects = evidence::Subjects::of(&scene, violation, &operations);
        stall::Stall::find(&scene, violation, &subjects, phases, &outcome.history)
    });
    let actions = take_operator_actions(&mut scene);
    let unplaceable_at = unplaceable.filter(|_| outcome.is_complete).map(|operation| operation.begin);
    if let Some(at) = diagnosis.at_us {
        let Scene { happenings, kinds, .. } = &mut *scene;
        happenings
            .iter_mut()
            .filter(|event| kinds.word(event.kind) == "violation")
            .for_each(|event| event.at = at);
        happenings.sort_by_key(|event| event.at);
    }
    match stall {
        Some(stall) => stall.focus(&mut scene),
        None => scene.trim(diagnosis.at_us.or(unplaceable_at)),
    }
    for (at, lane, text) in actions {
        scene.happened(at, &lane, self::label::OPERATOR_ACTION, &text, 0, (0, 0));
    }
    let is_drawn = scene.happenings.iter().any(|event| scene.kinds.word(event.kind) == "violation");
    // A violation in the history is found after the run, so it is not an event of the run.
    if let (Some(violation), Some(client), false) = (&outcome.violation, diagnosis.clients.first(), is_drawn)
    {
        let at = unplaceable.and_then(|operation| operation.end).unwrap_or(scene.end);
        let text = format!("{}: {}", violation.oracle, violation.message);
        scene.happened(at, client, "violation", &text, 0, (0, 0));
    }
    scene.happenings.sort_by_key(|event| event.at);
    Ok(Drawing {
        page: page::Content { trials, ..page::content(&shown, label, events) }.page(&scene, &operations),
        messages: scene.flights.len(),
        operations: operations.len(),
        is_same: artifact.is_none_or(|artifact| outcome.digest == artifact.digest),
    })
}

/// An empty stage with a lane for each node and client of `request`.
pub(crate) fn stage_for(request: &RunRequest) -> Stage {
    let (nodes, clients) = request.plan.configuration.names();
    Stage::new(Scene::new(nodes.into_iter().chain(clients)))
}

/// Like [`stage_for`], and the run also records the logs, shards and keys of its nodes.
fn stage_with_replicas(request: &RunRequest) -> Stage {
    let stage = stage_for(request);
    stage.lock().replicas = Some(scene::replicas_of(&request.plan.configuration.names().0));
    stage
}

/// Removes the operators' actions from `scene`, so that they can be added again after a long run has been trimmed.
fn take_operator_actions(scene: &mut Scene) -> Vec<(u64, String, String)> {
    let Scene { happenings, kinds, lanes, texts, .. } = scene;
    let actions = happenings.extract_if(.., |event| kinds.word(event.kind) == label::OPERATOR_ACTION);
    actions
        .map(|event| (event.at, lanes.word(event.lane).to_owned(), texts.word(event.text).to_owned()))
        .collect()
}
