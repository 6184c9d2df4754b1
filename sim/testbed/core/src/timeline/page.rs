//! Assembles the HTML file of a timeline.

use std::collections::BTreeMap;

use eraft_checker::Role;
use eraft_checker::internal::html;
use serde::Serialize;
use serde_json::json;

use super::Scene;
use crate::verdict::Violation;

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = concat!(include_str!("assets/style.css"), include_str!("assets/state.css"));

/// The script, in the order in which its parts need each other.
const SCRIPT: [&str; 11] = [
    html::SCRIPT,
    include_str!("assets/data.js"),
    include_str!("assets/places.js"),
    include_str!("assets/filter.js"),
    include_str!("assets/draw.js"),
    include_str!("assets/panel.js"),
    include_str!("assets/plot.js"),
    include_str!("assets/replicas.js"),
    include_str!("assets/state.js"),
    include_str!("assets/cursor.js"),
    include_str!("assets/main.js"),
];

/// A client operation with the checker's findings about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Asked {
    /// The client's lane.
    pub lane: usize,
    /// The time of the invocation.
    pub begin: u64,
    /// The time at which the client got a result or gave up; `None` if the run ended first.
    pub end: Option<u64>,
    /// The request and result, formatted for display.
    pub text: String,
    /// Whether the operation is part of the linearizability check. Rejected operations are not.
    pub is_judged: bool,
    /// The key.
    #[serde(skip)]
    pub partition: String,
    /// The operation's position in the longest valid linearization of its key.
    pub place: Option<usize>,
    /// The state after it, in that order.
    pub state: Option<String>,
    /// The operation's role in the evidence for a violation.
    pub role: Option<Role>,
}

/// A color of the page's palette, which has a light and a dark variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names of colors")]
pub enum Colour {
    #[serde(rename = "append")]
    Blue,
    #[serde(rename = "vote")]
    Brown,
    #[serde(rename = "client")]
    Teal,
    #[serde(rename = "snapshot")]
    Purple,
    #[serde(rename = "leader")]
    Green,
    #[serde(rename = "candidate")]
    Amber,
    #[serde(rename = "follower")]
    LightGrey,
    #[serde(rename = "beat")]
    Grey,
}

/// One field of a node's state.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Column {
    /// The name in the table of a node's state.
    pub name: String,
    /// The text for each value. A value without a text is shown as a number.
    pub texts: BTreeMap<u64, String>,
}

impl Column {
    /// Creates a column whose values are shown as numbers.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), texts: BTreeMap::new() }
    }
}

/// Kinds of messages or events that share a filter and a color.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Family {
    /// The name in the filter and the legend.
    pub name: String,
    /// The kinds in the scene that belong to the family.
    pub kinds: Vec<String>,
    /// The color of the family's messages. A family without one is not listed in the legend.
    pub colour: Option<Colour>,
    /// Whether the filter hides the family until the reader selects it.
    pub is_hidden: bool,
}

impl Family {
    /// Creates a visible family.
    pub fn new(name: &str, kinds: &[&str], colour: Option<Colour>) -> Self {
        let kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
        Self { name: name.to_owned(), kinds, colour, is_hidden: false }
    }
}

/// For each lane, the times at which its state changed, with the new value of each column.
pub type States = BTreeMap<usize, Vec<(u64, Vec<u64>)>>;

/// What a violation concerns. The state at the cursor shows these first, and highlights them.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Subjects {
    /// The names of nodes.
    pub nodes: Vec<String>,
    /// The names of groups.
    pub groups: Vec<String>,
    /// The indexes of log entries.
    pub entries: Vec<u64>,
    /// Shard numbers.
    pub shards: Vec<u64>,
    /// Keys of the store.
    pub keys: Vec<String>,
}

/// The runs that repeat the drawn run up to a moment, and continue with other seeds.
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct Trials {
    /// The moment, in microseconds.
    pub at: u64,
    /// The number of runs in which the failure recurs.
    pub failed: usize,
    /// The number of runs.
    pub runs: usize,
}

impl Trials {
    /// Counts the runs of one moment. `failures` says for each whether the failure recurs.
    pub fn new(at: u64, failures: &[bool]) -> Self {
        Self { at, failed: failures.iter().filter(|has_failed| **has_failed).count(), runs: failures.len() }
    }
}

/// The contents of a timeline besides its scene and operations.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Page {
    /// The subject and the seed.
    #[serde(skip)]
    pub title: String,
    /// The violation, if there is one.
    #[serde(skip)]
    pub violation: Option<Violation>,
    /// The sentences that describe the plan.
    pub story: Vec<String>,
    /// The commands that reproduce the run.
    pub again: Vec<String>,
    /// The events that explain the violation, as positions in [`Scene::happenings`].
    pub evidence: Vec<usize>,
    /// The names of the lanes that belong to nodes. The others belong to clients.
    #[serde(skip)]
    pub nodes: Vec<String>,
    /// The fields of a node's state.
    pub columns: Vec<Column>,
    /// The states of the nodes. If `None`, [`Scene::states`] is used.
    pub states: Option<States>,
    /// The columns that are written on a node's band.
    pub band: Vec<usize>,
    /// The column that decides the color of a node's band.
    pub role: usize,
    /// The color for each value of that column.
    pub role_colours: BTreeMap<u64, Colour>,
    /// The interval of the violation, in microseconds. By default, it is the time before the violation.
    pub focus: Option<(u64, u64)>,
    /// The interval that is shown first, if it is not that of the violation.
    pub opening: Option<(u64, u64)>,
    /// Whether a message's kind is written next to it while few such messages are in view, and the text of faults and
    /// operations next to them.
    pub labels_messages: bool,
    /// The families of messages and events. Kinds without a family are listed under "nodes".
    pub families: Vec<Family>,
    /// Labelled details of the violation, such as its rule.
    pub facts: Vec<(String, String)>,
    /// The inputs that a checker has generated for a copy of a node. They did not occur in the run.
    pub generated_inputs: Vec<String>,
    /// What the violation is about.
    pub subjects: Subjects,
    /// The points of the plot above the diagram, in the order of time.
    pub trials: Vec<Trials>,
}

impl Page {
    /// Renders the page.
    pub fn render(&self, scene: &Scene, operations: &[Asked]) -> String {
        let (style, script) = ([html::STYLE, STYLE].concat(), html::script(&SCRIPT));
        let violation = self.violation.as_ref();
        let mut data = json!(self);
        data["operations"] = json!(operations);
        data["isNode"] = scene.lanes.iter().map(|lane| self.nodes.iter().any(|node| node == lane)).collect();
        data["scene"] = json!(scene);
        html::fill(PAGE, |name| match name {
            "policy" => html::policy(&style, &script),
            "verdict" => violation.map_or("pass", |_| "violation").to_owned(),
            "oracle" => html::escape(violation.map_or("the run passes", |violation| &violation.oracle)),
            "title" => html::escape(&self.title),
            "message" => html::escape(violation.map_or("", |violation| &violation.message)),
            "version" => env!("CARGO_PKG_VERSION").to_owned(),
            "style" => style.clone(),
            "data" => html::json(&json!(html::compressed(&data))),
            "script" => script.clone(),
            other => unreachable!("the page has no part {other}"),
        })
    }
}

/// Renders a report whose `body` is HTML without scripts. It may contain timelines in the `srcdoc` of frames, which inherit its
/// content security policy.
pub fn document(title: &str, body: &str) -> String {
    let style = [html::STYLE, STYLE].concat();
    html::fill(include_str!("assets/report.html"), |name| match name {
        "policy" => html::policy(&style, &html::script(&SCRIPT)),
        "title" => html::escape(title),
        "style" => style.clone(),
        _ => body.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_assets_cannot_end_their_elements_or_make_markup_of_data() {
        SCRIPT.iter().chain([&html::STYLE, &STYLE]).for_each(|asset| assert_eq!(html::danger(asset), None));
    }
}
