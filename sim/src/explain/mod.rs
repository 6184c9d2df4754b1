//! `explain`: draws a failing run: the messages, the state of each node over time, and the violation.
//!
//! The artifact is run again with a [`Scene`] that keeps what the digest only hashes. The scene adds nothing to the
//! run's events, so the digest stays the same.

mod evidence;
pub mod operations;
mod page;

pub use crate::scene::{self, Scene, Stage, command, label, lexicon};
pub use page::page;

use eraft_checker::Role;

use crate::artifact::{Artifact, RunRequest};
use crate::runner::{self, RunError, RunOptions, Simulate};

/// A run, drawn.
#[derive(Clone, Debug, PartialEq)]
pub struct Drawing {
    /// The page, one file of HTML.
    pub page: String,
    /// Messages in it.
    pub messages: usize,
    /// Operations in it.
    pub operations: usize,
    /// Whether it is the run of the artifact, judging by its digest.
    pub is_same: bool,
}

/// Runs `request` of `artifact` again and draws it. What is shown is the run that was made now; `label` names the
/// artifact.
pub fn draw(
    simulate: Simulate,
    artifact: &Artifact,
    request: &RunRequest,
    label: &str,
) -> Result<Drawing, RunError> {
    let (nodes, clients) = request.plan.configuration.names();
    let stage = Stage::new(Scene::new(nodes.into_iter().chain(clients)));
    let options = RunOptions { stage: Some(stage.clone()), ..RunOptions::default() };
    let outcome = runner::run(simulate, request, &options)?;
    let Artifact { shrunk_from, original_seed, .. } = *artifact;
    let shown = Artifact { shrunk_from, original_seed, ..Artifact::new(request, &outcome) };
    let mut scene = stage.lock();
    let operations = operations::of(&mut scene, &outcome.history);
    // A violation during the run is its last event, so the picture keeps the end. A history is judged after the run, so then
    // the picture keeps the part round the operation that does not fit.
    let unplaceable = operations.iter().find(|operation| operation.role == Some(Role::Unplaceable));
    scene.trim(unplaceable.filter(|_| outcome.is_complete).map(|operation| operation.begin));
    Ok(Drawing {
        page: page(&shown, label, &scene, &operations),
        messages: scene.flights.len(),
        operations: operations.len(),
        is_same: outcome.digest == artifact.digest,
    })
}
