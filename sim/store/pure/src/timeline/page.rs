//! Describes eraft's node states and message kinds to the testbed's timeline page.

use std::collections::BTreeMap;

use eraft_testbed_core::timeline::{Asked, Colour, Column, Family, Page, STATE_NUMBERS, Scene, Trials};

use super::evidence::{self, Subjects};
use crate::diagnosis::{Diagnosis, report};
use crate::outcome::Violation;
use crate::places;

/// The fields of a node's state in a scene.
const STATE: [&str; STATE_NUMBERS] =
    ["term", "vote", "role", "leader", "last index", "last term", "log starts after", "commit", "applying"];
const TERM: usize = 0;
const VOTE: usize = 1;
const ROLE: usize = 2;
const LEADER: usize = 3;
/// The values of the role field.
const ROLES: [(&str, Colour); 4] = [
    ("follower", Colour::LightGrey),
    ("pre-candidate", Colour::Amber),
    ("candidate", Colour::Amber),
    ("leader", Colour::Green),
];

/// The parts of a page that depend on the kind of artifact.
pub struct Content<'a> {
    /// The name of the run.
    pub title: String,
    /// The violation, if the run has one.
    pub violation: Option<&'a Violation>,
    /// The sentences that describe the run.
    pub story: Vec<String>,
    /// The commands that reproduce the run.
    pub again: Vec<String>,
    /// The lanes that belong to Raft nodes.
    pub nodes: Vec<String>,
    /// The points of the plot of failures by the time of reseeding.
    pub trials: Vec<Trials>,
}

impl Content<'_> {
    /// Renders the self-contained HTML page.
    pub fn page(self, scene: &Scene, operations: &[Asked]) -> String {
        let Self { title, violation, story, again, nodes, trials } = self;
        let mut page = Page::default();
        let subjects = violation.map(|violation| Subjects::of(scene, violation, operations));
        page.evidence = subjects.map(|subjects| evidence::of(scene, &subjects)).unwrap_or_default();
        (page.title, page.violation, page.story, page.again) =
            (title, violation.map(|it| (**it).clone()), story, again);
        page.columns = STATE.map(Column::new).to_vec();
        for column in [VOTE, LEADER] {
            let names = names(&nodes).into_iter().chain([(0, "none")]);
            page.columns[column].texts = names.map(|(id, name)| (id, name.to_owned())).collect();
        }
        page.columns[ROLE].texts = (0..).zip(ROLES.map(|(name, _)| name.to_owned())).collect();
        page.role_colours = (0..).zip(ROLES.map(|(_, colour)| colour)).collect();
        (page.band, page.role, page.families, page.nodes) = (vec![TERM], ROLE, families(), nodes);
        if let Some(violation) = violation {
            add_diagnosis(&mut page, &violation.diagnosis);
        }
        // The plot shares the time axis, and is about the whole run.
        page.opening = (!trials.is_empty()).then_some((0, scene.end));
        page.trials = trials;
        page.render(scene, operations)
    }
}

fn add_diagnosis(page: &mut Page, diagnosis: &Diagnosis) {
    // Generated inputs have a section of their own.
    let mut rest = diagnosis.clone();
    page.generated_inputs = std::mem::take(&mut rest.generated_inputs);
    page.facts = report::lines(&rest).into_iter().map(|(label, text)| (label.to_owned(), text)).collect();
    page.subjects.nodes = rest.nodes;
    page.subjects.groups = rest.groups.iter().map(|group| format!("g{group}")).collect();
    page.subjects.entries = rest.entries;
    page.subjects.shards = rest.shards;
    page.subjects.keys = rest.keys;
}

fn families() -> Vec<Family> {
    let mut heartbeats = Family::new("heartbeats", &["heartbeat", "hello", "part"], Some(Colour::Grey));
    heartbeats.is_hidden = true;
    vec![
        Family::new("requests", &["request", "reply", "client"], Some(Colour::Teal)),
        Family::new("votes", &["vote", "pre-vote"], Some(Colour::Brown)),
        Family::new("appends", &["append"], Some(Colour::Blue)),
        heartbeats,
        Family::new("snapshots", &["snapshot"], Some(Colour::Purple)),
        Family::new("log", &["applied", "commit", "proposed", "read", "log"], None),
        Family::new("disk", &["write", "unsynced", "flushed", "compacted"], None),
    ]
}

/// The nodes' names by their numbers.
fn names(nodes: &[String]) -> BTreeMap<u64, &str> {
    nodes.iter().filter_map(|name| Some((places::node_of(name)?.0, name.as_str()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_called_by_their_names_and_not_by_their_numbers() {
        let nodes = ["s2", "g101n2"].map(str::to_owned);
        assert_eq!(names(&nodes), [(502, "s2"), (1012, "g101n2")].into());
    }
}
