//! Describes the run of a simulated cluster to the timeline page.

use std::path::Path;

pub(super) use eraft_sim_pure::timeline::page::Content;

use eraft_sim_plan::scene::Scene;

use super::operations::Asked;
use crate::artifact::Artifact;
use crate::fuzz::{replay_command, shrink_command};
use crate::words::{self, Occurrence};

/// Renders the page for `artifact`. `scene` and `operations` come from its run, and `file` is the artifact's
/// name.
pub fn page(artifact: &Artifact, file: &str, scene: &Scene, operations: &[Asked]) -> String {
    content(artifact, Some(file), None).page(scene, operations)
}

/// Describes the run of `artifact`, with its `events` if they are known, and its `file` if it has one.
pub(super) fn content<'a>(
    artifact: &'a Artifact,
    file: Option<&str>,
    events: Option<Vec<Occurrence>>,
) -> Content<'a> {
    let violation = artifact.violation.as_ref();
    let found = violation.map(|violation| (violation, artifact.sim_seconds));
    Content {
        title: format!("{}, seed {}", artifact.scenario, artifact.seed_in_words()),
        violation,
        story: words::of_run(&artifact.plan, &artifact.hits, events, found),
        again: again(artifact, file),
        nodes: artifact.plan.configuration.names().0,
        trials: Vec::new(),
    }
}

/// The commands that show the same again.
fn again(artifact: &Artifact, file: Option<&str>) -> Vec<String> {
    let file = file.map(Path::new);
    let mut commands = Vec::from_iter(file.map(replay_command));
    if artifact.shrunk_from.is_none() {
        commands.extend(artifact.request().ok().map(|request| request.command()));
        commands.extend(file.map(shrink_command));
    }
    commands
}
