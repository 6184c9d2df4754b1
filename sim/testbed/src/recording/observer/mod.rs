//! Records the events of a run, and passes them to the digest, the timeline, the triggers and the coverage.

mod choices;
mod oracles;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;

use choices::Choices;
use eraft_assert::registry::{self, Kind};
use eraft_checker::internal::text;
use eraft_testbed_core::Case;
use eraft_testbed_core::panics::Panic;
use eraft_testbed_core::trace::{Record, Recorder, Sink};
use eraft_testbed_core::verdict::Violation;
use oracles::Oracles;

use super::coverage::{self, Coverage};
use super::drawing::Drawing;
use super::outcome::{Entry, Events, Hit, Outcome, violation};
use super::triggers::Triggers;
use crate::description::config::Config;
use crate::plan::events::Class;
use crate::plan::{Fault, FaultKind, MS, NodeId, Plan};
use crate::warnings::{Excuse, Id, Level, Scope, Warning};

/// The lane of events that belong to no node.
pub(crate) const WORLD: NodeId = 0;
/// The maximum number of different warnings with one ID in a run.
const WARNINGS_MAX: usize = 100;

#[derive(Default)]
struct Node {
    name: String,
    label: String,
    labelled_at: u64,
    state: Option<String>,
    /// The current second, and the number of messages that the node has sent in it.
    sent: (u64, u64),
    starts: u64,
    /// The highest index that it has decided since it started.
    decided: Option<u64>,
    /// For the coverage, a hash of the value of each field that it shows.
    fields: Vec<u64>,
}

pub(crate) struct Observer {
    /// The simulated time, in nanoseconds.
    pub now: u64,
    pub outcome: Outcome,
    pub drawing: Option<Drawing>,
    pub triggers: Triggers,
    /// The nodes that stay down or partitioned to the end of the run.
    pub unavailable: Vec<NodeId>,
    /// Whether triggers, a script or the coverage need [`Self::notice`].
    pub wants_events: bool,
    /// Whether the output of the tested code is collected.
    pub wants_output: bool,
    /// The fault phase in nanoseconds, once the plan has begun.
    pub fault_phase: Range<u64>,
    /// The latest failure that may or may not be a bug. It is the result of a run that has no violation.
    doubt: Option<Violation>,
    coverage: Option<Coverage>,
    recorder: Recorder,
    nodes: BTreeMap<NodeId, Node>,
    oracles: Oracles,
    choices: Choices,
    /// The number of different warnings with each ID.
    warning_counts: BTreeMap<Id, usize>,
    leader_label: String,
    action_label: String,
    /// The text of the current event. The buffer is reused.
    text: String,
}

impl Observer {
    pub fn new(config: &Config, case: &Case<Plan>, trace: Option<Sink>, drawing: Option<Drawing>) -> Self {
        let plan = &case.plan;
        let node = |id| (id, Node { name: plan.name(id), ..Node::default() });
        let has_triggers = plan.faults.iter().any(|fault| fault.trigger.is_some() || fault.until.is_some());
        Self {
            now: 0,
            outcome: Outcome { levels: config.warnings.clone(), ..Outcome::default() },
            drawing,
            triggers: Triggers::default(),
            unavailable: Vec::new(),
            wants_events: has_triggers || config.has_script,
            wants_output: false,
            doubt: None,
            coverage: None,
            fault_phase: 0..0,
            recorder: Recorder::new(trace),
            nodes: plan.nodes().into_iter().map(node).collect(),
            oracles: Oracles::new(&config.checks, plan),
            choices: Choices::new(case),
            warning_counts: BTreeMap::new(),
            leader_label: config.leader_label.clone(),
            action_label: config.action_label.as_ref().unwrap_or(&config.leader_label).clone(),
            text: String::new(),
        }
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.outcome.violation.is_some()
    }

    pub fn collect_coverage(&mut self, seed: u64) {
        (self.coverage, self.wants_events) = (Some(Coverage::new(seed)), true);
    }

    /// Ends a start-up that has had another seed.
    #[cfg(feature = "programs")]
    pub fn reseed(&mut self, case: &Case<Plan>) {
        self.choices.reseed(case);
    }

    /// Notes that the plan's times count from now, which is a whole millisecond.
    pub fn begin_plan(&mut self, plan: &Plan) {
        (self.outcome.origin_ms, self.outcome.disk_operations) = (self.now / MS, (0, 0));
        self.fault_phase = self.now..self.now + plan.fault_phase_ms * MS;
    }

    /// The end counts, because the threads that were held back continue then.
    #[cfg(feature = "tokio")]
    pub fn is_in_fault_phase(&self) -> bool {
        !self.fault_phase.is_empty() && (self.fault_phase.start..=self.fault_phase.end).contains(&self.now)
    }

    pub fn name(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("world", |node| &node.name)
    }

    /// Adds an event to the digest, but not to the timeline.
    pub fn record(&mut self, node: NodeId, kind: &str, payload: &[u8]) {
        self.record_as(node, kind, payload, || readable(payload));
    }

    /// Like [`Self::record`], with the `text` that a trace shows for the payload.
    #[inline]
    pub fn record_as(&mut self, node: NodeId, kind: &str, payload: &[u8], text: impl FnOnce() -> String) {
        let name = self.nodes.get(&node).map_or("world", |node| &node.name);
        self.recorder.record(self.now, name, kind, payload, text);
    }

    /// Passes an event of a node to the triggers and the coverage.
    pub fn notice(&mut self, id: NodeId, class: Class, name: &str) {
        let Some(node) = self.nodes.get(&id).filter(|_| self.wants_events) else { return };
        self.triggers.notice(id, class, name);
        let Some(coverage) = self.coverage.as_mut().filter(|_| self.fault_phase.contains(&self.now)) else {
            return;
        };
        let at_ms = (self.now - self.fault_phase.start) / MS;
        let last = self.oracles.last_decided();
        let leader = labelled(&self.nodes, &self.leader_label).map_or(&[][..], |id| &self.nodes[&id].fields);
        // One bit for each field that differs from the leader's, and one for lagging behind.
        let abstraction = |node: &Node| {
            let differences = leader.iter().zip(&node.fields).map(|(theirs, own)| theirs != own);
            let bits =
                differences.chain([node.decided < last]).fold(0, |bits, bit| bits << 1 | u64::from(bit));
            coverage::hash(&node.label, bits)
        };
        coverage.event(at_ms, id, abstraction(node) ^ u64::from(node.starts > 1), class, name);
        if matches!(class, Class::Label | Class::Node | Class::Action | Class::Assertion) {
            // A sum does not depend on the order of the nodes.
            let cluster = self.nodes.values().map(abstraction).fold(0, u64::wrapping_add);
            coverage.state(at_ms, coverage::hash(name, cluster));
        }
    }

    /// Adds a line to the story and the timeline, but not to the digest.
    pub fn note(&mut self, node: NodeId, kind: &str, text: &str) {
        self.outcome.notes.push(self.entry(format!("{} {text}", self.name(node))));
        if let Some(drawing) = &mut self.drawing {
            drawing.event(self.now, node, kind, text);
        }
    }

    /// Returns the next line of the story.
    pub fn entry(&self, text: String) -> Entry {
        Entry { at_us: self.now / 1_000, order: self.entries(), text }
    }

    pub fn entries(&self) -> u64 {
        let Outcome { notes, commands, hits, switches, .. } = &self.outcome;
        (notes.len() + commands.len() + hits.len() + switches.len()) as u64
    }

    pub fn warn(&mut self, warning: Warning) {
        self.warn_of(WORLD, warning);
    }

    /// Records a warning about `node`, or fails the run if the test denies it and one run can decide that.
    pub fn warn_of(&mut self, node: NodeId, Warning { id, text }: Warning) {
        if self.outcome.levels.of(id) == Level::Deny && id.entry().scope == Scope::Run && !self.has_failed() {
            self.violate(node, id.entry().name, "", text);
            return;
        }
        let count = self.warning_counts.entry(id).or_default();
        let text = match *count {
            ..WARNINGS_MAX => text,
            _ => format!("more than {WARNINGS_MAX} in one run; the others are not listed"),
        };
        *count += usize::from(self.outcome.warnings.insert(id.with(text)));
    }

    /// Records a failure that may or may not be a bug, with the `edit` that would decide it. The run continues, and may still find a
    /// violation.
    pub fn doubt(&mut self, node: NodeId, class: &str, warning: Warning, edit: &str) {
        if self.outcome.levels.of(warning.id) != Level::Undecided {
            return self.warn_of(node, warning);
        }
        let Warning { id, text } = warning;
        self.event(node, "note", format_args!("{text}"));
        self.doubt = Some(violation(id.entry().name, class, format!("{text}; {edit}")));
    }

    /// Counts a use of `excuse`. Nothing is excused once the run has failed.
    pub fn excuse(&mut self, excuse: Excuse) {
        if !self.has_failed() {
            *self.outcome.excuses.entry(excuse).or_default() += 1;
        }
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

    /// Like [`Self::event`], but the timeline shows another text.
    pub fn event_shown_as(
        &mut self,
        node: NodeId,
        kind: &str,
        text: fmt::Arguments<'_>,
        shown: impl FnOnce() -> String,
    ) {
        let drawing = self.drawing.take();
        self.event(node, kind, text);
        self.drawing = drawing;
        if let Some(drawing) = &mut self.drawing {
            drawing.event(self.now, node, kind, &shown());
        }
    }

    /// Fails the run, unless it has already failed.
    pub fn violate(&mut self, node: NodeId, oracle: &str, class: &str, message: String) {
        if !self.has_failed() {
            eraft_testbed_os::debugger::eraft_testbed_violation();
            self.event(node, "violation", format_args!("{message}"));
            self.outcome.violation = Some(violation(oracle, class, message));
        }
    }

    /// Whether the run cannot pass any more.
    pub fn has_finding(&self) -> bool {
        self.has_failed() || self.doubt.is_some()
    }

    pub fn violate_history(&mut self, oracle: &str, message: String, is_undecided: bool) {
        if !self.has_failed() {
            let class = if is_undecided { "undecided" } else { "" };
            self.outcome.violation = Some(violation(oracle, class, message));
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
            None => self.panicked_at(node, who, &panic.location, &panic.message),
        }
    }

    pub fn panicked_at(&mut self, node: NodeId, who: &str, location: &str, message: &str) {
        let location = without_registry(location);
        self.violate(node, "panic", location, format!("{who} panicked at {location}: {message}"));
    }

    pub fn leader(&self) -> Option<NodeId> {
        labelled(&self.nodes, &self.leader_label)
    }

    pub fn label_of(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.label)
    }

    pub fn decided_by(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node)?.decided
    }

    /// Records that a node performs an action.
    pub fn action(&mut self, node: NodeId, name: &str, subject: NodeId) {
        let subject = self.name(subject).to_owned();
        self.event(node, "action", format_args!("{name} {subject}"));
        self.notice(node, Class::Action, name);
    }

    /// The node that should perform an action.
    pub fn actor(&self) -> Option<NodeId> {
        labelled(&self.nodes, &self.action_label)
    }

    pub fn label(&mut self, id: NodeId, label: &str) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.label != label) else { return };
        (node.label, node.labelled_at) = (label.to_owned(), self.now);
        self.event(id, "label", format_args!("becomes {label}"));
        if let Some(drawing) = &mut self.drawing {
            drawing.label(self.now, id, label);
        }
        self.notice(id, Class::Label, label);
    }

    /// Whether [`Self::show`] has an effect.
    #[inline]
    pub fn wants_fields(&self) -> bool {
        self.drawing.is_some() || self.coverage.is_some()
    }

    pub fn show(&mut self, node: NodeId, field: &str, value: &str) {
        if let (Some(coverage), Some(node)) = (&mut self.coverage, self.nodes.get_mut(&node)) {
            let position = coverage.field(field);
            node.fields.resize(node.fields.len().max(position + 1), 0);
            node.fields[position] = coverage::hash(value, 0);
        }
        if let Some(drawing) = &mut self.drawing {
            drawing.show(self.now, node, field, value);
        }
    }

    pub fn fault_began(&mut self, place: usize, fault: &Fault, nodes: &[NodeId], text: &str, is_idle: bool) {
        self.record(WORLD, fault.kind.id(), text.as_bytes());
        let hit = Hit {
            kind: fault.kind,
            is_idle,
            nodes: nodes.to_vec(),
            text: text.to_owned(),
            began: self.now / 1_000,
            order: self.entries(),
            ended: None,
        };
        self.outcome.hits.insert(place, hit);
        if fault.is_lasting {
            self.unavailable.extend(nodes);
            self.excuse(Excuse::MinorityDown);
        }
        if let Some(drawing) = &mut self.drawing {
            drawing.fault(self.now, place, fault.kind, nodes, text);
        }
    }

    #[cfg(feature = "tokio")]
    pub fn note_activity(&mut self, node: NodeId, activity: super::behavior::Activity) {
        // Only a guided search reads them.
        if self.coverage.is_some() {
            self.outcome.behavior.activities.insert((node, activity));
        }
    }

    /// Notes that the faults of `kind` on `node` have taken effect, if they were active in the last `duration` nanoseconds.
    pub fn fault_took_effect(&mut self, kind: FaultKind, node: NodeId, duration: u64) {
        let since_us = self.now.saturating_sub(duration) / 1_000;
        for hit in self.outcome.hits.values_mut().filter(|hit| hit.kind == kind && hit.nodes.contains(&node))
        {
            hit.is_idle &= hit.ended.is_some_and(|ended| ended < since_us);
        }
    }

    pub fn fault_ended(&mut self, place: usize) {
        self.record(WORLD, "fault.end", place.to_string().as_bytes());
        self.outcome.hits.entry(place).and_modify(|hit| hit.ended = Some(self.now / 1_000));
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.finish(self.now / 1_000, &format!("fault {place}"), "");
        }
    }

    pub fn node_started(&mut self, id: NodeId) {
        self.event(id, "up", format_args!("starts"));
        let node = self.nodes.entry(id).or_default();
        node.starts += 1;
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.finish(self.now / 1_000, &node.name, "");
        }
        self.notice(id, Class::Node, "starts");
    }

    pub fn node_stopped(&mut self, id: NodeId, how: &str) {
        self.event(id, "down", format_args!("{how}"));
        let node = self.nodes.entry(id).or_default();
        (node.label, node.state, node.decided) = (String::new(), None, None);
        if let Some(drawing) = &mut self.drawing {
            drawing.scene.begin(self.now / 1_000, &[&node.name], "down", &node.name, how);
        }
    }

    /// Ends the run and takes its outcome.
    pub fn finish(&mut self) -> Outcome {
        if !self.has_failed() && self.doubt.is_some() {
            (self.outcome.violation, self.outcome.is_undecided) = (self.doubt.take(), true);
        }
        let keeps_trail = self.has_failed() || self.recorder.is_tracing();
        let _ = self.recorder.finish();
        let digest = self.recorder.digest();
        let mut events = Events { digest: digest.value(), records: digest.records(), ..Events::default() };
        if keeps_trail {
            (events.checkpoints, events.trail) = (digest.checkpoints().to_vec(), digest.trail().clone());
        }
        let mut outcome = std::mem::take(&mut self.outcome);
        if outcome.violation.is_none() && !self.wants_output {
            outcome.switches.clear();
        }
        (outcome.events, outcome.sim_seconds) = (events, self.now as f64 / 1e9);
        outcome.reached = self.coverage.take().map(Coverage::finish).unwrap_or_default();
        outcome.assertions = registry::sites().map(registry::Site::counts).collect();
        outcome
    }
}

/// The node that most recently took `label` and still has it.
fn labelled(nodes: &BTreeMap<NodeId, Node>, label: &str) -> Option<NodeId> {
    let labelled = nodes.iter().filter(|(_, node)| node.label == label);
    labelled.max_by_key(|(_, node)| node.labelled_at).map(|(id, _)| *id)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abstract_state_depends_on_whether_a_field_equals_the_leaders() {
        let config = Config::example();
        let case = Case { seed: 0, plan: crate::generation::swarm::plan(&config, |_, _| None, 0) };
        let states = |terms: [&str; 2]| {
            let mut observer = Observer::new(&config, &case, None, None);
            observer.collect_coverage(0);
            observer.begin_plan(&case.plan);
            observer.label(1, "leader");
            (1..).zip(terms).for_each(|(node, term)| observer.show(node, "term", term));
            observer.notice(2, Class::Send, "Vote");
            observer.finish().reached.states
        };
        assert_eq!(states(["1", "1"]), states(["2", "2"]));
        assert_ne!(states(["1", "1"]), states(["1", "2"]));
    }
}
