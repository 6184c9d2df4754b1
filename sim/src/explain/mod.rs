//! Renders a run as an HTML timeline of messages, node states and the violation (`explain`).
//!
//! The artifact is replayed with a [`Scene`], which records the events that are normally only hashed into the
//! digest. Recording adds no events, so the digest is unchanged.

pub(crate) mod calls;
mod evidence;
#[cfg(madsim)]
pub(crate) mod finding;
pub mod operations;
mod page;
mod stall;

pub use crate::scene::{self, Scene, Stage, command, label, lexicon};
pub use page::page;

use eraft_checker::Role;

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
    draw_run(simulate, request, Some((artifact, label)))
}

/// Runs and renders `request`. `recorded` is its artifact with the display name, if it has one.
pub(crate) fn draw_run(
    simulate: Simulate,
    request: &RunRequest,
    recorded: Option<(&Artifact, &str)>,
) -> Result<Drawing, RunError> {
    let (artifact, label) = recorded.unzip();
    let (nodes, clients) = request.plan.configuration.names();
    let stage = Stage::new(Scene::new(nodes.into_iter().chain(clients)));
    let options = RunOptions { stage: Some(stage.clone()), ..RunOptions::default() };
    let outcome = runner::run(simulate, request, &options)?;
    let (shrunk_from, original_seed) =
        artifact.map(|it| (it.shrunk_from, it.original_seed)).unwrap_or_default();
    let shown = Artifact { shrunk_from, original_seed, ..Artifact::new(request, &outcome) };
    // A run that has not been shrunk has too many calls to list.
    let calls = if shrunk_from.is_some() { calls::of(simulate, request)? } else { None };
    let mut scene = stage.lock();
    let operations = operations::of(&mut scene, &outcome.history);
    // A violation during the run is its last event, so the timeline keeps the end. The history is checked
    // only after the run, so for that kind of violation the timeline keeps the part around the
    // non-linearizable operation.
    let unplaceable = operations.iter().find(|operation| operation.role == Some(Role::Unplaceable));
    let phases = &request.plan.configuration.phases;
    let stall =
        outcome.violation.as_ref().and_then(|it| stall::Stall::find(&scene, it, phases, &outcome.history));
    let actions = take_operator_actions(&mut scene);
    match stall {
        Some(stall) => stall.focus(&mut scene),
        None => scene.trim(unplaceable.filter(|_| outcome.is_complete).map(|operation| operation.begin)),
    }
    for (at, lane, text) in actions {
        scene.happened(at, &lane, self::label::OPERATOR_ACTION, &text, 0, (0, 0));
    }
    scene.happenings.sort_by_key(|event| event.at);
    Ok(Drawing {
        page: page::content(&shown, label, calls).page(&scene, &operations),
        messages: scene.flights.len(),
        operations: operations.len(),
        is_same: artifact.is_none_or(|artifact| outcome.digest == artifact.digest),
    })
}

/// Removes the operators' actions from `scene`, so that they can be added again after a long run has been trimmed.
fn take_operator_actions(scene: &mut Scene) -> Vec<(u64, String, String)> {
    let Scene { happenings, kinds, lanes, texts, .. } = scene;
    let actions = happenings.extract_if(.., |event| kinds.word(event.kind) == label::OPERATOR_ACTION);
    actions
        .map(|event| (event.at, lanes.word(event.lane).to_owned(), texts.word(event.text).to_owned()))
        .collect()
}
