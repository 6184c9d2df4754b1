//! Records a run for its timeline, under the names that the tested code uses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use eraft_checker::internal::text::message;
use eraft_testbed_core::timeline::lexicon::Words;
use eraft_testbed_core::timeline::{Asked, Colour, Column, Family, Flight, Page, Scene, States};

use crate::plan::events::message_kind;
use crate::plan::{FaultKind, NodeId, Plan};
use crate::recording::outcome::Outcome;
use crate::recording::output::{Line, is_sdk_banner};
use crate::recording::routine;
use crate::recording::threads::{self, Threads};
use crate::secrets;

/// The colors of message kinds, which are used in turn.
const MESSAGE_COLOURS: [Colour; 6] =
    [Colour::Blue, Colour::Brown, Colour::Teal, Colour::Purple, Colour::Green, Colour::Amber];
/// The colors of labels other than the leader's.
const LABEL_COLOURS: [Colour; 5] =
    [Colour::LightGrey, Colour::Amber, Colour::Teal, Colour::Purple, Colour::Blue];
/// The evidence has at most this many events of each sort of context, such as restarts or lost messages.
const CONTEXT_MAX: usize = 12;
/// The kind of the events for error replies, and how many of them the evidence has.
const ERROR: &str = "error";
const ERRORS_MAX: usize = 4;
/// A message that a host sends this soon after an error reply, in microseconds, is shown with that reply.
const REACTION_MAX: u64 = 1_000_000;
/// The first words of error replies in common protocols.
const ERROR_WORDS: [&str; 8] =
    ["err", "error", "fail", "failed", "failure", "server_error", "client_error", "unavailable"];
/// Only this many of the last uses of files are drawn.
#[cfg(feature = "tokio")]
const FILE_USES_MAX: usize = 5_000;
/// The oracles that wait for a time after the faults.
const LIVENESS: [&str; 2] = ["recovery", "convergence"];
/// The first column of a node's state, and the text of a field that has no value.
const LABEL: &str = "label";
const NO_VALUE: &str = "–";

pub(crate) struct Drawing {
    pub scene: Scene,
    pub operations: Vec<Asked>,
    pub threads: Threads,
    /// The log index on which nodes disagree.
    pub disputed: Option<u64>,
    /// The time at which the cause of the violation began, if the oracle knows it.
    pub cause: Option<u64>,
    /// The largest latency of a healthy link, in microseconds.
    latency_us: u64,
    nodes: Vec<String>,
    names: BTreeMap<NodeId, String>,
    fields: Words,
    /// For each field, its values.
    values: Vec<Words>,
    states: States,
    message_kinds: BTreeSet<String>,
    files: VecDeque<(u64, NodeId, String)>,
}

impl Drawing {
    pub fn new(plan: &Plan) -> Self {
        let nodes: Vec<String> = plan.nodes().into_iter().map(|node| plan.name(node)).collect();
        let clients: BTreeSet<u64> = plan.operations.iter().map(|operation| operation.client).collect();
        let lanes = nodes.iter().cloned().chain(clients.iter().map(|client| format!("c{client}")));
        let (operations, fields, values, states, message_kinds) = Default::default();
        let scene = Scene::new(lanes);
        let mut drawing = Self {
            scene,
            operations,
            threads: Threads::default(),
            disputed: None,
            cause: None,
            latency_us: plan.latency_us,
            names: plan.nodes().into_iter().zip(nodes.clone()).collect(),
            nodes,
            fields,
            values,
            states,
            message_kinds,
            files: VecDeque::new(),
        };
        drawing.column(LABEL);
        drawing
    }

    /// Adds an event. One that belongs to no node is drawn on the first node.
    pub fn event(&mut self, now: u64, node: NodeId, kind: &str, text: &str) {
        let lane = self.names.get(&node).unwrap_or(&self.nodes[0]);
        self.scene.happened(now / 1_000, lane, kind, &message(text), 0, (0, 0));
    }

    /// Notes that the last event is about a log index.
    pub fn mark_index(&mut self, index: u64) {
        if let Some(last) = self.scene.happenings.last_mut() {
            last.indexes = (index, index);
        }
    }

    /// Adds a message that has arrived or was lost. Its kind is the first word of `text`.
    pub fn message(&mut self, (sent, ended): (u64, u64), from: &str, to: &str, fate: &str, text: &str) {
        let text = &secrets::hidden(text);
        let kind = message_kind(text);
        if !self.message_kinds.contains(kind) {
            self.message_kinds.insert(kind.to_owned());
        }
        self.scene.message((sent / 1_000, ended / 1_000), from, to, kind, fate, &message(text));
    }

    pub fn fault(&mut self, now: u64, place: usize, kind: FaultKind, nodes: &[NodeId], text: &str) {
        // The downtime of a node is drawn separately.
        if !matches!(kind, FaultKind::Crash | FaultKind::Kill | FaultKind::Move) {
            let lanes: Vec<&str> = nodes.iter().map(|node| self.names[node].as_str()).collect();
            self.scene.begin(now / 1_000, &lanes, kind.id(), &format!("fault {place}"), text);
            self.event(now, nodes.first().copied().unwrap_or_default(), "fault", text);
        }
    }

    #[cfg(feature = "programs")]
    pub fn begin_command(&mut self, now: u64, node: NodeId, label: u32, text: &str) {
        self.event(now, node, "command", &format!("runs {text}"));
        let lane = format!("{} commands", self.names[&node]);
        self.scene.begin(now / 1_000, &[&lane], "operation", &format!("command {label}"), &message(text));
    }

    #[cfg(feature = "programs")]
    pub fn end_command(&mut self, now: u64, label: u32, how: &str) {
        self.scene.finish(now / 1_000, &format!("command {label}"), &message(how));
    }

    /// Keeps the last uses of files. A program that reads byte by byte gets one for all of them.
    #[cfg(feature = "tokio")]
    pub fn file_used(&mut self, now: u64, node: NodeId, text: &str) {
        if self.files.back().is_none_or(|last| (last.0, last.1, last.2.as_str()) != (now, node, text)) {
            self.files.push_back((now, node, text.to_owned()));
            self.files.drain(..self.files.len().saturating_sub(FILE_USES_MAX));
        }
    }

    pub fn label(&mut self, now: u64, node: NodeId, label: &str) {
        self.show(now, node, LABEL, label);
    }

    pub fn show(&mut self, now: u64, node: NodeId, field: &str, value: &str) {
        let column = self.column(field);
        let value = self.values[column].place(&message(value)) as u64;
        let samples = self.states.entry(self.scene.lane(&self.names[&node])).or_default();
        let mut state = samples.last().map(|(_, state)| state.clone()).unwrap_or_default();
        if state.get(column) == Some(&value) {
            return;
        }
        state.resize(state.len().max(column + 1), 0);
        state[column] = value;
        samples.pop_if(|(at, _)| *at == now / 1_000);
        samples.push((now / 1_000, state));
    }

    fn column(&mut self, field: &str) -> usize {
        let column = self.fields.place(field);
        if column == self.values.len() {
            self.values.push(Words::default());
            self.values[column].place(NO_VALUE);
        }
        column
    }

    /// Adds the lines that the hosts have printed.
    pub fn add_output(&mut self, lines: Vec<Line>) {
        for line in lines.iter().filter(|line| !line.text.trim().is_empty() && !is_sdk_banner(&line.text)) {
            // A command's lines have its name after that of the host.
            let (host, prefix) = line
                .host
                .split_once('/')
                .map_or((&*line.host, String::new()), |(host, it)| (host, format!("{it}: ")));
            self.scene.happened(line.at / 1_000, host, "output", &message(&(prefix + &line.text)), 0, (0, 0));
        }
    }

    /// The interval from the first fault, switch or conflicting operation to the violation, in microseconds. A liveness violation is
    /// reported long after its cause, so the interval then ends with the faults. `acknowledged` is the result of [`Self::note_errors`].
    fn opening(&self, outcome: &Outcome, acknowledged: Option<u64>) -> Option<(u64, u64)> {
        // The effect of a race in memory may show much later.
        if let ([only], true) = (&outcome.switches[..], outcome.hits.is_empty())
            && only.place.is_some()
        {
            let length = only.ended - only.began;
            return Some((only.began.saturating_sub(length / 4), only.ended + 2 * length));
        }
        let switches = outcome.switches.iter().rev().take(CONTEXT_MAX).map(|taken| taken.began);
        let first = outcome.hits.values().map(|hit| hit.began).chain(switches).min()?;
        let commands = outcome.commands.iter().rev().take(CONTEXT_MAX).map(|it| it.at_us);
        let first = commands.filter(|began| *began > outcome.origin_ms * 1_000).fold(first, u64::min);
        let conflicting = self.operations.iter().filter(|operation| operation.role.is_some());
        let times: Vec<u64> = conflicting.flat_map(|it| [it.begin, it.end.unwrap_or(it.begin)]).collect();
        let is_liveness = outcome.violation.as_ref().is_some_and(|it| LIVENESS.contains(&it.oracle.as_str()));
        let last = match times.iter().max() {
            _ if is_liveness => outcome.hits.values().map(|hit| hit.ended.unwrap_or(hit.began)).max()?,
            Some(last) => first.max(*last),
            // A final check fails long after the commands that have caused its failure.
            None if outcome.violation.as_ref().is_some_and(|it| it.oracle == "check") => {
                let faults = outcome.hits.values().map(|hit| hit.ended.unwrap_or(hit.began));
                let ends = faults.chain(outcome.switches.iter().map(|taken| taken.ended));
                ends.max()?.max(acknowledged.unwrap_or(0))
            }
            None => self.scene.end,
        };
        let first = times.into_iter().fold(first, u64::min);
        let margin = (last.saturating_sub(first) / 8).max(10 * self.latency_us);
        Some((first.saturating_sub(margin), last + margin))
    }

    /// Completes `page` with the nodes' states and the evidence, and renders it.
    pub fn render(mut self, mut page: Page, now: u64, outcome: &Outcome, leader_label: &str) -> String {
        self.scene.close(now / 1_000);
        self.scene.flights.sort_by_key(|flight| flight.ended);
        self.threads.draw(&mut self.scene, &self.names, &outcome.switches);
        std::mem::take(&mut self.files)
            .into_iter()
            .for_each(|(at, node, text)| self.event(at, node, "file", &text));
        routine::note_losses(&mut self.scene);
        let first_fault = outcome.hits.values().map(|hit| hit.began).min();
        let acknowledged = self.note_errors(first_fault.unwrap_or(outcome.origin_ms * 1_000));
        self.scene.happenings.sort_by_key(|event| event.at);
        let is_unplaceable = |operation: &&Asked| operation.role == Some(eraft_checker::Role::Unplaceable);
        self.scene.trim(self.operations.iter().find(is_unplaceable).map(|operation| operation.begin));
        page.evidence = self.evidence();
        page.labels_messages = true;
        page.opening = self.opening(outcome, acknowledged);
        page.focus = self
            .cause
            .map(|at| at / 1_000)
            .map(|at| (at.saturating_sub(self.latency_us), at + 5 * self.latency_us));
        self.values.iter_mut().chain([&mut self.scene.texts]).for_each(|words| words.edit(secrets::hide));
        for operation in &mut self.operations {
            operation.state.iter_mut().chain([&mut operation.text]).for_each(secrets::hide);
        }
        for (field, values) in self.fields.iter().zip(&self.values) {
            let mut column = Column::new(field);
            column.texts = (0..).zip(values.iter().map(str::to_owned)).collect();
            page.columns.push(column);
        }
        let mut colours = LABEL_COLOURS.into_iter().cycle();
        // The label that most nodes have at the end gets the quietest color.
        let mut labels: Vec<(u64, &str)> = (0..).zip(self.values[0].iter()).skip(1).collect();
        let last = || self.states.values().filter_map(|samples| samples.last()?.1.first());
        labels.sort_by_key(|(value, _)| std::cmp::Reverse(last().filter(|last| *last == value).count()));
        for (value, label) in labels {
            let colour = if label == leader_label { Some(Colour::Green) } else { colours.next() };
            page.role_colours.extend(colour.map(|colour| (value, colour)));
        }
        // A band shows the label, if there is one, and the first field.
        page.band = (usize::from(page.role_colours.is_empty())..page.columns.len().min(2)).collect();
        let mut colours = MESSAGE_COLOURS.into_iter().cycle();
        for kind in &self.message_kinds {
            let is_hidden = kind.to_lowercase().contains("heartbeat");
            let mut family =
                Family::new(kind, &[kind], if is_hidden { Some(Colour::Grey) } else { colours.next() });
            family.is_hidden = is_hidden;
            page.families.push(family);
        }
        if routine::fold(&mut self.scene) {
            let mut family = Family::new("routine traffic", &[routine::ROUTINE], Some(Colour::Grey));
            family.is_hidden = true;
            page.families.push(family);
        }
        page.families.push(Family::new("log", &["decided"], None));
        let mut files = Family::new("file operations", &["file"], None);
        files.is_hidden = true;
        page.families.extend(self.scene.kinds.iter().any(|kind| kind == "file").then_some(files));
        page.families.push(Family::new("output", &["output"], None));
        (page.nodes, page.states) = (self.nodes, Some(self.states));
        page.render(&self.scene, &self.operations)
    }

    /// The time at which the last conflicting operation has returned. Later events are not behind the violation.
    fn conflict_end(&self) -> u64 {
        let conflicting = self.operations.iter().filter(|operation| operation.role.is_some());
        conflicting.filter_map(|operation| operation.end).max().unwrap_or(u64::MAX)
    }

    /// Adds events for the last error replies from `since` on. Those come first whose receiver has next sent something other than an
    /// error to a third host, because that may be a false acknowledgement. Returns the time of the last such message.
    fn note_errors(&mut self, since: u64) -> Option<u64> {
        let period = since..=self.conflict_end();
        let scene = &self.scene;
        let text = |flight: &Flight| {
            let text = scene.texts.word(flight.text);
            text.rsplit_once(" [port ").map_or(text, |(text, _)| text)
        };
        let mut sent: Vec<&Flight> = scene.flights.iter().filter(|flight| text(flight) != "RST").collect();
        sent.sort_by_key(|flight| (flight.from, flight.sent));
        let reaction = |error: &Flight| {
            let next = *sent.get(sent.partition_point(|it| (it.from, it.sent) < (error.to, error.ended)))?;
            let is_reaction = next.from == error.to && next.sent <= error.ended + REACTION_MAX;
            (is_reaction && next.to != error.from && !is_error(text(next))).then_some(next)
        };
        let arrived = |it: &&Flight| scene.kinds.word(it.fate) == "delivered" && period.contains(&it.ended);
        let errors = scene.flights.iter().filter(arrived).filter(|flight| is_error(text(flight)));
        let mut errors: Vec<_> = errors.map(|error| (error, reaction(error))).collect();
        errors.sort_by_key(|(error, next)| std::cmp::Reverse((next.is_some(), error.ended)));
        errors.truncate(ERRORS_MAX);
        let acknowledged = errors.first().and_then(|(_, next)| Some(next.as_ref()?.ended));
        let brief = |flight: &Flight| text(flight).chars().take(100).collect::<String>();
        let describe = |(error, next): (&Flight, Option<&Flight>)| {
            let mut text = format!("receives from {}: {}", scene.lanes.word(error.from), brief(error));
            text.extend(
                next.map(|next| format!("; then sends to {}: {}", scene.lanes.word(next.to), brief(next))),
            );
            (error.ended, scene.lanes.word(error.to).to_owned(), text)
        };
        for (at, lane, text) in errors.into_iter().map(describe).collect::<Vec<_>>() {
            self.scene.happened(at, &lane, ERROR, &text, 0, (0, 0));
        }
        acknowledged
    }

    /// Selects the violation, the decisions that contradict each other, and what power losses have undone. Their context is the
    /// last faults, lost messages, error replies, switches with the calls during them, commands, restarts and changes of label before the violation.
    fn evidence(&self) -> Vec<usize> {
        let end = self.conflict_end();
        let (mut evidence, mut context) = (Vec::new(), [0; 5]);
        for (place, event) in self.scene.happenings.iter().enumerate().rev() {
            let mut is_recent = |sort: usize| {
                context[sort] += usize::from(event.at <= end);
                event.at <= end && context[sort] <= CONTEXT_MAX
            };
            let is_evidence = match self.scene.kinds.word(event.kind) {
                "violation" | "lost" | ERROR => true,
                "decided" => self.disputed == Some(event.indexes.0),
                "label" | "down" | "up" | "action" if event.at > 0 => is_recent(0),
                "fault" | "call" => is_recent(1),
                routine::DROPPED => is_recent(2),
                "switch" | "command" => is_recent(3),
                threads::MEANWHILE => is_recent(4),
                _ => false,
            };
            evidence.extend(is_evidence.then_some(place));
        }
        evidence.reverse();
        evidence
    }
}

/// Whether a message reports an error by its first word, by an HTTP status of 5xx, or by a JSON member `error`.
fn is_error(text: &str) -> bool {
    let kind = message_kind(text).to_lowercase();
    let is_status = |word: &str| word.parse().is_ok_and(|status: u16| (500..600).contains(&status));
    let is_set = |value: &str| !["null", "false", "0", "\"\""].iter().any(|none| value.starts_with(none));
    match text.split_once("\"error\":") {
        Some((_, value)) => is_set(value.trim_start()),
        None if kind == "http" => text.split(' ').nth(1).is_some_and(is_status),
        None => ERROR_WORDS.contains(&kind.as_str()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::description::config::Config;

    #[test]
    fn evidence_has_the_faults_and_lost_messages_before_the_conflict() {
        let mut drawing = Drawing::new(&crate::generation::swarm::plan(&Config::example(), |_, _| None, 0));
        drawing.fault(1_000, 0, FaultKind::Partition, &[1], "partition n1");
        drawing.message((2_000, 3_000), "n1", "n2", "lost", "RPUSH 1 3");
        drawing.fault(9_000, 1, FaultKind::Pause, &[2], "pause n2");
        drawing.operations.push(Asked {
            end: Some(5),
            role: Some(eraft_checker::Role::Unplaceable),
            ..Asked::default()
        });
        routine::note_losses(&mut drawing.scene);
        let text = |place: usize| drawing.scene.texts.word(drawing.scene.happenings[place].text);
        let texts: Vec<&str> = drawing.evidence().into_iter().map(text).collect();
        assert_eq!(texts, ["partition n1", "loses 1 message to n2, beginning with: RPUSH 1 3"]);
    }

    #[test]
    fn evidence_keeps_the_error_reply_before_an_acknowledgement_among_later_errors() {
        let mut drawing = Drawing::new(&crate::generation::swarm::plan(&Config::example(), |_, _| None, 0));
        let mut send = |ms: u64, from, to, text| {
            drawing.message((ms * 1_000_000, (ms + 1) * 1_000_000), from, to, "delivered", text);
        };
        send(0, "store", "api", "error starting");
        send(2, "api", "user", "ok");
        send(20, "store", "api", "error expired [port 1 → 2]");
        send(21, "api", "store", "RST [port 2 → 1]");
        send(22, "api", "user", "ok [port 3 → 4]");
        for ms in [30, 40, 50, 60] {
            send(ms, "store", "api", "error busy");
            send(ms + 2, "api", "user", "HTTP/1.1 503 Service Unavailable");
        }
        assert_eq!(drawing.note_errors(10_000), Some(23_000));
        let text = |place: usize| drawing.scene.texts.word(drawing.scene.happenings[place].text);
        let texts: Vec<&str> = drawing.evidence().into_iter().map(text).collect();
        assert_eq!(texts.len(), ERRORS_MAX);
        let followed: Vec<&str> = texts.into_iter().filter(|text| text.contains("then sends")).collect();
        assert_eq!(followed, ["receives from store: error expired; then sends to user: ok"]);
    }

    #[test]
    fn is_error_takes_replies_and_no_message_that_only_has_the_word() {
        for text in ["-ERR no space", "ERROR: aborted", "HTTP/1.1 500 Oops", r#"{"id":1,"error": "expired"}"#]
        {
            assert!(is_error(text), "{text}");
        }
        for text in ["put error 500", "HTTP/1.1 404 Not Found", "GET /error HTTP/1.1", r#"{"error":null}"#] {
            assert!(!is_error(text), "{text}");
        }
    }
}
