//! Records the events of a run, and checks the oracles that depend on what nodes report.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::{self, Debug, Write as _};

use eraft_assert::registry::{self, Kind};
use eraft_checker::text;
use eraft_testbed_core::panics::Panic;
use eraft_testbed_core::trace::{Record, Recorder, Sink};

use crate::config::Config;
use crate::drawing::Drawing;
use crate::outcome::{Events, Outcome, Setting, violation};
use crate::plan::{FaultKind, Plan, name};
use crate::{NodeId, Rng};

/// The lane of events that belong to no node.
pub(crate) const WORLD: NodeId = 0;
const SECOND: u64 = 1_000_000_000;

#[derive(Default)]
struct Node {
    name: String,
    label: String,
    labelled_at: u64,
    state: Option<String>,
    /// The current second, and the number of messages that the node has sent in it.
    sent: (u64, u64),
}

pub(crate) struct Observer {
    /// The simulated time, in nanoseconds.
    pub now: u64,
    pub outcome: Outcome,
    pub drawing: Option<Drawing>,
    recorder: Recorder,
    nodes: BTreeMap<NodeId, Node>,
    /// The first entry that was decided at each index, and the node that decided it.
    log: BTreeMap<u64, (NodeId, String)>,
    settings_seed: u64,
    settings: BTreeMap<String, usize>,
    leader_label: String,
    action_label: String,
    messages_per_second_max: u64,
    /// The text of the current event. The buffer is reused.
    text: String,
}

impl Observer {
    pub fn new(config: &Config, plan: &Plan, trace: Option<Sink>, drawing: Option<Drawing>) -> Self {
        let node = |id| (id, Node { name: name(id), ..Node::default() });
        Self {
            now: 0,
            outcome: Outcome::default(),
            drawing,
            recorder: Recorder::new(trace),
            nodes: plan.nodes().into_iter().map(node).collect(),
            log: BTreeMap::new(),
            settings_seed: plan.settings_seed,
            settings: plan.settings.clone(),
            leader_label: config.leader_label.clone(),
            action_label: config.action_label.as_ref().unwrap_or(&config.leader_label).clone(),
            messages_per_second_max: config.messages_per_second_max,
            text: String::new(),
        }
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.outcome.violation.is_some()
    }

    /// Adds an event to the digest, but not to the timeline.
    pub fn record(&mut self, node: NodeId, kind: &str, payload: &[u8]) {
        let name = self.nodes.get(&node).map_or("world", |node| &node.name);
        self.recorder.record(self.now, name, kind, payload, || readable(payload));
    }

    /// Adds an event to the digest and the timeline.
    pub fn event(&mut self, node: NodeId, kind: &str, text: fmt::Arguments<'_>) {
        let mut buffer = std::mem::take(&mut self.text);
        buffer.clear();
        let _ = buffer.write_fmt(text);
        self.record(node, kind, buffer.as_bytes());
        if let Some(drawing) = &mut self.drawing {
            drawing.event(self.now, node, kind, &buffer);
        }
        self.text = buffer;
    }

    /// Fails the run, unless it has already failed.
    pub fn violate(&mut self, node: NodeId, oracle: &str, class: &str, message: String) {
        if !self.has_failed() {
            self.event(node, "violation", format_args!("{message}"));
            self.outcome.violation = Some(violation(oracle, class, message));
        }
    }

    pub fn violate_history(&mut self, message: String, is_undecided: bool) {
        if !self.has_failed() {
            let class = if is_undecided { "undecided" } else { "" };
            self.outcome.violation = Some(violation("linearizability", class, message));
            self.outcome.is_undecided = is_undecided;
        }
    }

    /// `who` names the node or the client in the message.
    pub fn panicked(&mut self, node: NodeId, who: &str, panic: &Panic) {
        let has_failed =
            |site: &&registry::Site| site.kind == Kind::Always && site.counts().0 != site.counts().1;
        match registry::sites().find(has_failed) {
            Some(site) => {
                let message = format!("`{}` is false on {who}, at {}:{}", site.name, site.file, site.line);
                self.violate(node, "assertion", site.name, message);
            }
            None => {
                let location = without_registry(&panic.location);
                self.violate(
                    node,
                    "panic",
                    location,
                    format!("{who} panicked at {location}: {}", panic.message),
                );
            }
        }
    }

    /// The node that most recently took `label` and still has it.
    fn labelled(&self, label: &str) -> Option<NodeId> {
        let labelled = self.nodes.iter().filter(|(_, node)| node.label == label);
        labelled.max_by_key(|(_, node)| node.labelled_at).map(|(id, _)| *id)
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.labelled(&self.leader_label)
    }

    /// The node that should perform an action.
    pub fn actor(&self) -> Option<NodeId> {
        self.labelled(&self.action_label)
    }

    pub fn label(&mut self, id: NodeId, label: &str) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.label != label) else { return };
        (node.label, node.labelled_at) = (label.to_owned(), self.now);
        self.event(id, "label", format_args!("becomes {label}"));
        if let Some(drawing) = &mut self.drawing {
            drawing.label(self.now, id, label);
        }
    }

    pub fn show(&mut self, node: NodeId, field: &str, value: &str) {
        if let Some(drawing) = &mut self.drawing {
            drawing.show(self.now, node, field, value);
        }
    }

    pub fn state(&mut self, id: NodeId, state: String) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.state = Some(state);
        }
    }

    pub fn decided(&mut self, node: NodeId, index: u64, entry: String) {
        self.event(node, "decided", format_args!("decided {index}: {entry}"));
        if let Some(drawing) = &mut self.drawing {
            drawing.mark_index(index);
        }
        match self.log.entry(index) {
            Entry::Vacant(vacant) => _ = vacant.insert((node, entry)),
            Entry::Occupied(first) if first.get().1 != entry => {
                let (other, earlier) = first.get();
                let message = format!(
                    "{} decided {entry} at index {index}, but {} had decided {earlier}",
                    name(node),
                    name(*other)
                );
                self.violate(node, "agreement", "", message);
                if let Some(drawing) = &mut self.drawing {
                    drawing.disputed.get_or_insert(index);
                }
            }
            Entry::Occupied(_) => {}
        }
    }

    /// Counts a message against the limit of its sender.
    pub fn count_message(&mut self, id: NodeId, describe: impl FnOnce() -> String) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let second = self.now / SECOND;
        node.sent = (second, if node.sent.0 == second { node.sent.1 + 1 } else { 1 });
        if node.sent.1 > self.messages_per_second_max {
            let message = format!(
                "{} sent more than {} messages in one second; the last one was {}",
                node.name,
                self.messages_per_second_max,
                describe()
            );
            self.violate(id, "message_storm", "", message);
        }
    }

    pub fn check_convergence(&mut self) {
        let states: Vec<_> =
            self.nodes.iter().filter_map(|(id, node)| Some((*id, node.state.as_ref()?))).collect();
        let Some((first, expected)) = states.first().copied() else {
            let message =
                "no node has reported a state; call `state`, or remove `converges_within`".to_owned();
            return self.violate(WORLD, "convergence", "no state", message);
        };
        if let Some((other, found)) = states.into_iter().find(|(_, state)| *state != expected) {
            let message =
                format!("{} has the state {found}, but {} has {expected}", name(other), name(first));
            self.violate(other, "convergence", "", message);
        }
    }

    /// Chooses one of `values` for a setting. All nodes get the same position.
    #[track_caller]
    pub fn setting<T: Debug>(&mut self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        let mut values: Vec<T> = values.into_iter().collect();
        assert!(!values.is_empty(), "the setting `{name}` has no values; list at least one");
        let sampled = || Rng::new(self.settings_seed, name).below(values.len() as u64) as usize;
        let position = self.settings.get(name).copied().unwrap_or_else(sampled).min(values.len() - 1);
        let value = values.swap_remove(position);
        self.outcome.settings.insert(name.to_owned(), Setting { position, text: format!("{value:?}") });
        value
    }

    pub fn fault_began(&mut self, place: usize, kind: FaultKind, nodes: &[NodeId], text: &str) {
        self.record(WORLD, kind.id(), text.as_bytes());
        self.outcome.hits.insert(place, nodes.to_vec());
        if let Some(drawing) = &mut self.drawing {
            drawing.fault(self.now, place, kind, nodes, text);
        }
    }

    pub fn fault_ended(&mut self, place: usize) {
        self.record(WORLD, "fault.end", place.to_string().as_bytes());
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.finish(self.now / 1_000, &format!("fault {place}"), "");
        }
    }

    pub fn node_started(&mut self, id: NodeId) {
        self.event(id, "up", format_args!("starts"));
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.finish(self.now / 1_000, &name(id), "");
        }
    }

    pub fn node_stopped(&mut self, id: NodeId, how: &str) {
        self.event(id, "down", format_args!("{how}"));
        if let Some(node) = self.nodes.get_mut(&id) {
            (node.label, node.state) = (String::new(), None);
        }
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.begin(self.now / 1_000, &[&name(id)], "down", &name(id), how);
        }
    }

    /// Ends the run and takes its outcome.
    pub fn finish(&mut self) -> Outcome {
        let keeps_trail = self.has_failed() || self.recorder.is_tracing();
        let _ = self.recorder.finish();
        let digest = self.recorder.digest();
        let mut events = Events { digest: digest.value(), records: digest.records(), ..Events::default() };
        if keeps_trail {
            (events.checkpoints, events.trail) = (digest.checkpoints().to_vec(), digest.trail().clone());
        }
        let mut outcome = std::mem::take(&mut self.outcome);
        (outcome.events, outcome.sim_seconds) = (events, self.now as f64 / 1e9);
        outcome.assertions = registry::sites().map(registry::Site::counts).collect();
        outcome
    }
}

/// The text of a payload in a trace. Binary data has none, so a [`Record`] shows it in hexadecimal.
fn readable(payload: &[u8]) -> String {
    std::str::from_utf8(payload).map(text::message).unwrap_or_default()
}

/// Formats a record on one line.
pub(crate) fn describe(record: &Record) -> String {
    text::message(&record.to_string().split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Shortens the path of a file in Cargo's registry to its crate, so that a fingerprint is the same on every machine.
fn without_registry(location: &str) -> &str {
    let below = location.split_once("/registry/src/").and_then(|(_, rest)| rest.split_once('/'));
    below.map_or(location, |(_, path)| path)
}
