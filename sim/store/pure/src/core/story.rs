//! Describes a replayed run for people: one line for each step, and the events for a timeline.
//!
//! The schedulers and models have no clock, so the timeline draws step N at N milliseconds.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_machine::view::Batch;
use eraft_raft::{Effect, Input, Raft};

use crate::words;

/// The width of one step in the timeline, in microseconds.
const STEP_MICROS: u64 = 1000;

/// The description of a run.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Story {
    /// A sentence about the initial state.
    pub setup: String,
    /// The lanes of Raft nodes.
    pub nodes: Vec<String>,
    /// The lanes of groups, clients and other parties without a term and role.
    pub parties: Vec<String>,
    /// The steps.
    pub lines: Vec<Line>,
    /// The events, each with its time in microseconds and its lane.
    pub events: Vec<(u64, String, Event)>,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Transmission>,
    /// The time of the last step.
    pub now: u64,
    /// The lane of the last step.
    pub lane: String,
    /// Whether the fault-free final phase has begun.
    pub(crate) is_settling: bool,
    states: BTreeMap<String, Vec<(String, String)>>,
    stores: BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>,
}

/// The description of one step.
#[derive(Debug)]
#[non_exhaustive]
pub struct Line {
    /// The step's number. The Raft scheduler numbers only inputs to a Raft core, as its violation messages do.
    pub number: Option<u64>,
    /// The action.
    pub text: String,
    /// The state changes that the action caused.
    pub effects: Vec<String>,
    /// Whether the step is part of the fault-free final phase, which a counterexample stores as a single step.
    pub is_settling: bool,
}

/// An event in one lane of the timeline.
#[derive(Debug)]
pub enum Event {
    /// The state of a Raft core after a step.
    Raft {
        /// The step's input, if it had exactly one.
        input: Option<Input>,
        /// The effects of that input.
        effects: Vec<Effect>,
        /// The core after the step.
        raft: Box<Raft>,
    },
    /// A group's state machine has changed by these writes.
    Stored(Batch),
    /// The node loses power.
    Crash,
    /// The node restarts.
    Start,
    /// A condition begins or changes, or ends if `text` is `None`.
    Condition {
        /// Identifies the condition within its lane.
        name: String,
        /// The new description.
        text: Option<String>,
    },
    /// Any other event.
    Note {
        /// The timeline's event kind.
        kind: &'static str,
        /// The description.
        text: String,
        /// The shards that the event concerns.
        shards: Vec<u64>,
    },
}

/// A message as the timeline shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Label {
    /// The sender's lane.
    pub from: String,
    /// The receiver's lane.
    pub to: String,
    /// The timeline's message kind.
    pub kind: &'static str,
    /// The content.
    pub text: String,
}

impl Label {
    pub(crate) fn of_message(from: NodeId, to: NodeId, message: &eraft_raft::Message) -> Self {
        let (kind, text) = words::kind_and_text(message);
        Self { from: from.to_string(), to: to.to_string(), kind, text }
    }

    /// The sentence for the delivery of the message.
    pub(crate) fn delivery(&self) -> String {
        format!("{} receives {} from {}", self.to, self.text, self.from)
    }
}

/// A message that was sent.
#[derive(Debug)]
#[non_exhaustive]
pub struct Transmission {
    /// The message.
    pub label: Label,
    /// The time at which it was sent.
    pub sent: u64,
    /// The times at which it was delivered.
    pub delivered: Vec<u64>,
}

impl Story {
    pub(crate) fn new(setup: String, nodes: Vec<String>, parties: Vec<String>) -> Self {
        let lane = nodes.iter().chain(&parties).next().cloned().unwrap_or_default();
        Self { setup, nodes, parties, lane, ..Self::default() }
    }

    /// Begins the next step, in `lane`.
    pub(crate) fn step(&mut self, lane: impl ToString, text: String) {
        self.step_numbered(Some(self.lines.len() as u64 + 1), lane, text);
    }

    /// Begins a step with the given number. A step without a number is drawn before the next numbered one.
    pub(crate) fn step_numbered(&mut self, number: Option<u64>, lane: impl ToString, text: String) {
        let gap = STEP_MICROS - self.now % STEP_MICROS;
        self.now = number.map_or(self.now + gap / 3, |number| number * STEP_MICROS);
        self.lane = lane.to_string();
        self.lines.push(Line { number, text, effects: Vec::new(), is_settling: self.is_settling });
    }

    /// Adds an effect in `lane` to the current step.
    pub(crate) fn effect(&mut self, lane: &str, text: String) {
        let text = if lane == self.lane { text } else { format!("{lane}: {text}") };
        if let Some(line) = self.lines.last_mut() {
            line.effects.push(text);
        }
    }

    pub(crate) fn event(&mut self, lane: impl ToString, event: Event) {
        self.events.push((self.now, lane.to_string(), event));
    }

    /// Shows the current step in the timeline as an event of `kind`.
    pub(crate) fn mark(&mut self, kind: &'static str, shards: Vec<u64>) {
        let text = self.lines.last().map(|line| line.text.clone()).unwrap_or_default();
        self.event(self.lane.clone(), Event::Note { kind, text, shards });
    }

    pub(crate) fn send(&mut self, label: Label) {
        self.messages.push(Transmission { label, sent: self.now, delivered: Vec::new() });
    }

    /// Records the delivery of the latest message with this label.
    pub(crate) fn receive(&mut self, label: &Label) {
        self.receive_at(self.now, label);
    }

    /// Like [`Self::receive`], for a delivery in the step that begins next.
    pub(crate) fn receive_next(&mut self, label: &Label) {
        self.receive_at(self.now + STEP_MICROS, label);
    }

    fn receive_at(&mut self, at: u64, label: &Label) {
        if let Some(message) = self.messages.iter_mut().rfind(|message| message.label == *label) {
            message.delivered.push(at);
        }
    }

    /// Replaces the state of `lane`, which is a list of named facts. Returns the facts that ended (with `None`) and
    /// those that changed.
    pub(crate) fn update(
        &mut self,
        lane: &str,
        facts: Vec<(String, String)>,
    ) -> Vec<(String, Option<String>)> {
        let before = self.states.insert(lane.to_owned(), facts.clone()).unwrap_or_default();
        let ended = before.iter().filter(|(name, _)| facts.iter().all(|(other, _)| other != name));
        let changed = facts.iter().filter(|fact| !before.contains(fact));
        let changed = changed.map(|(name, text)| (name.clone(), Some(text.clone())));
        ended.map(|(name, _)| (name.clone(), None)).chain(changed).collect()
    }

    /// Records the contents of the state machine in `lane`.
    pub(crate) fn store(&mut self, lane: &str, pairs: &BTreeMap<Vec<u8>, Vec<u8>>) {
        let before = self.stores.entry(lane.to_owned()).or_default();
        if before == pairs {
            return;
        }
        let mut batch = Batch::new();
        before.keys().filter(|key| !pairs.contains_key(*key)).for_each(|key| batch.delete(key.clone()));
        for (key, value) in pairs.iter().filter(|(key, value)| before.get(*key) != Some(*value)) {
            batch.put(key.clone(), value.clone());
        }
        before.clone_from(pairs);
        self.event(lane, Event::Stored(batch));
    }

    /// Records the state of a Raft core after a step.
    pub(crate) fn raft(&mut self, node: NodeId, input: Option<&Input>, effects: &[Effect], raft: &Raft) {
        let lane = node.to_string();
        let changes = self.update(&lane, words::state(raft)).into_iter().filter_map(|(_, text)| text);
        for text in changes.chain(effects.iter().filter_map(words::effect)) {
            self.effect(&lane, text);
        }
        let (input, effects, raft) = (input.cloned(), effects.to_vec(), Box::new(raft.clone()));
        self.event(lane, Event::Raft { input, effects, raft });
    }
}
