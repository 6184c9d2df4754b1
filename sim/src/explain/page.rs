//! Assembles the timeline into one self-contained HTML file.

use std::collections::BTreeMap;
use std::path::Path;

use eraft_checker::html;
use serde_json::json;

use super::evidence;
use super::operations::Asked;
use crate::artifact::Artifact;
use crate::fuzz::{replay_command, shrink_command};
use crate::outcome::Violation;
use crate::scenario::places;
use crate::scene::Scene;
use crate::words;

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = include_str!("assets/style.css");

/// The script, in the order in which its parts need each other.
const SCRIPT: [&str; 7] = [
    html::SCRIPT,
    include_str!("assets/data.js"),
    include_str!("assets/places.js"),
    include_str!("assets/filter.js"),
    include_str!("assets/draw.js"),
    include_str!("assets/panel.js"),
    include_str!("assets/main.js"),
];

/// Renders the page for `artifact`. `scene` and `operations` come from its run, and `file` is the artifact's
/// name.
pub fn page(artifact: &Artifact, file: &str, scene: &Scene, operations: &[Asked]) -> String {
    let violation = artifact.violation.as_ref();
    let found = violation.map(|violation| (violation, artifact.sim_seconds));
    let content = Content {
        title: format!("{}, seed {}", artifact.scenario, artifact.seed_in_words()),
        violation,
        story: words::of_plan(&artifact.plan, &artifact.hits, found),
        again: again(artifact, file),
        nodes: artifact.plan.configuration.names().0,
    };
    content.page(scene, operations)
}

/// The parts of a page that depend on the kind of artifact.
pub(super) struct Content<'a> {
    pub title: String,
    pub violation: Option<&'a Violation>,
    /// The sentences that describe the run.
    pub story: Vec<String>,
    /// The commands that reproduce the run.
    pub again: Vec<String>,
    /// The lanes that belong to Raft nodes.
    pub nodes: Vec<String>,
}

impl Content<'_> {
    pub fn page(self, scene: &Scene, operations: &[Asked]) -> String {
        let Self { title, violation, story, again, nodes } = self;
        let (style, script) = ([html::STYLE, STYLE].concat(), html::script(&SCRIPT));
        let oracle = violation.map_or("the run passes", |violation| &violation.oracle);
        let data = json!({
            "story": story,
            "again": again,
            "evidence": violation.map(|violation| evidence::of(scene, violation, operations)).unwrap_or_default(),
            "operations": operations,
            // Which lanes are nodes, and what a node's number in another's state is called.
            "isNode": scene.lanes.iter().map(|lane| nodes.iter().any(|node| node == lane)).collect::<Vec<_>>(),
            "names": names(&nodes),
            "stateNames": ["term", "vote", "role", "leader", "last index", "last term", "log starts after", "commit", "applying"],
            "roleNames": ["follower", "pre-candidate", "candidate", "leader"],
            "scene": scene,
        });
        html::fill(PAGE, |name| match name {
            "policy" => html::policy(&style, &script),
            "oracle" => html::escape(oracle),
            "title" => html::escape(&title),
            "message" => html::escape(violation.map_or("", |violation| &violation.message)),
            "version" => env!("CARGO_PKG_VERSION").to_owned(),
            "style" => style.clone(),
            "data" => html::json(&json!(html::compressed(&data))),
            "script" => script.clone(),
            other => unreachable!("the page has no part {other}"),
        })
    }
}

/// The nodes' names by their numbers.
fn names(nodes: &[String]) -> BTreeMap<u64, &str> {
    nodes.iter().filter_map(|name| Some((places::node_of(name)?.0, name.as_str()))).collect()
}

/// The commands that show the same again.
fn again(artifact: &Artifact, file: &str) -> Vec<String> {
    let mut commands = vec![replay_command(Path::new(file))];
    if artifact.shrunk_from.is_none() {
        commands.extend(artifact.request().ok().map(|request| request.command()));
        commands.push(shrink_command(Path::new(file)));
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_called_by_their_names_and_not_by_their_numbers() {
        let nodes = ["s2", "g101n2"].map(str::to_owned);
        assert_eq!(names(&nodes), [(502, "s2"), (1012, "g101n2")].into());
    }

    #[test]
    fn the_assets_cannot_end_their_elements_or_make_markup_of_data() {
        SCRIPT.iter().chain([&html::STYLE, &STYLE]).for_each(|asset| assert_eq!(html::danger(asset), None));
    }
}
