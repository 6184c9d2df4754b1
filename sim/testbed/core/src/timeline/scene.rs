//! The events of a run, in the form that the timeline page needs.
//!
//! Times are simulated microseconds. Strings are interned and referenced by index. A long run keeps messages and events
//! for only a window of time; node states, replicas, faults and process events are always complete.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;

use super::lexicon::Words;
use super::replicas::Replicas;

/// The maximum number of messages in a timeline.
const MESSAGES_MAX: usize = 30_000;
/// Messages that are kept until it is known which part of the run matters; of more, the last ones.
const KEPT_MAX: usize = 300_000;
/// The fate of a message that was still in flight when the run ended.
pub const IN_FLIGHT: &str = "in flight";
/// The maximum number of events in a timeline.
const EVENTS_MAX: usize = 30_000;
/// A timeline with a cursor keeps this many times more of both, so that the cursor can step through a long run.
const CURSOR_FACTOR: usize = 4;
/// Numbers of a state.
pub const STATE_NUMBERS: usize = 9;

/// The shards and the config that an event concerns, in a sharded system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The shards that come to the group or leave it. Clients' operations in them do not count.
    pub shards: Vec<u64>,
    /// The config that is adopted.
    pub config: Option<u64>,
}

/// Something that happened in one place.
#[derive(Clone, Debug, Serialize)]
pub struct Happening {
    /// When.
    pub at: u64,
    /// Where: a number of `lanes`.
    pub lane: usize,
    /// A number of `kinds`.
    pub kind: usize,
    /// A number of `texts`.
    pub text: usize,
    /// The term that it is about, for the evidence.
    #[serde(skip)]
    pub term: u64,
    /// The first and last index that it is about; 0 and 0 if there is none.
    #[serde(skip)]
    pub indexes: (u64, u64),
    /// The shard and the config that it is about.
    #[serde(skip)]
    pub about: About,
}

/// A message.
#[derive(Clone, Debug, Serialize)]
pub struct Flight {
    /// When it left.
    pub sent: u64,
    /// When it arrived or was lost.
    pub ended: u64,
    /// From which lane.
    pub from: usize,
    /// To which lane.
    pub to: usize,
    /// A number of `kinds`: what it is.
    pub kind: usize,
    /// A number of `kinds`: what became of it.
    pub fate: usize,
    /// What it says.
    pub text: usize,
}

/// Something that lasts in some lanes.
#[derive(Clone, Debug, Serialize)]
pub struct Span {
    /// From.
    pub begin: u64,
    /// To; `None`: to the end.
    pub end: Option<u64>,
    /// Where.
    pub lanes: Vec<usize>,
    /// A number of `kinds`.
    pub kind: usize,
    /// What is written on it.
    pub text: usize,
    /// Its name among open ones.
    #[serde(skip)]
    name: String,
}

/// A node's numbers from a moment on: term, vote, role, leader, last index, last term, base, commit, applying.
pub type Sample = (u64, [u64; STATE_NUMBERS]);

/// Everything that happened.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Scene {
    /// Nodes and clients.
    pub lanes: Words,
    /// Kinds of things.
    pub kinds: Words,
    /// What things say.
    pub texts: Words,
    /// What happened in one place.
    pub happenings: Vec<Happening>,
    /// Messages, by the time they ended.
    pub flights: Vec<Flight>,
    /// Faults, downtimes, writes, operations: what lasts.
    pub spans: Vec<Span>,
    /// The states of each node.
    pub states: BTreeMap<usize, Vec<Sample>>,
    /// The logs, shards and keys of the nodes. A run records them only if this is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Replicas>,
    /// Messages and events before this are left out.
    pub whole_from: u64,
    /// Those after this as well, if there is such a moment.
    pub whole_until: Option<u64>,
    /// The last moment.
    pub end: u64,
    /// The world's clock (nanoseconds since the Unix epoch) at the first moment.
    #[serde(skip)]
    pub epoch_ns: u64,
    /// For each process of the history, the number of its client.
    #[serde(skip)]
    pub clients: Vec<u64>,
    /// The lane and the start time of each planned client operation, in the order of time.
    #[serde(skip)]
    pub invocations: Vec<(usize, u64)>,
    /// Whether the run is over. Later messages come from the end of its tasks.
    #[serde(skip)]
    is_over: bool,
}

impl Scene {
    /// With these lanes first: nodes, then clients.
    pub fn new(lanes: impl IntoIterator<Item = String>) -> Self {
        let mut scene = Self::default();
        lanes.into_iter().for_each(|lane| _ = scene.lanes.place(&lane));
        scene
    }

    /// The number of the lane of this name.
    pub fn lane(&mut self, name: &str) -> usize {
        self.lanes.place(name)
    }

    /// What the world's clock calls `time_ns`, as a moment of the scene.
    pub fn moment(&self, time_ns: u64) -> u64 {
        time_ns.saturating_sub(self.epoch_ns) / 1_000
    }

    /// The run is over.
    pub fn close(&mut self, at: u64) {
        (self.end, self.is_over) = (self.end.max(at), true);
    }

    /// Something happened in `lane`.
    pub fn happened(&mut self, at: u64, lane: &str, kind: &str, text: &str, term: u64, indexes: (u64, u64)) {
        self.end = self.end.max(at);
        let happening = Happening {
            at,
            lane: self.lanes.place(lane),
            kind: self.kinds.place(kind),
            text: self.texts.place(text),
            term,
            indexes,
            about: About::default(),
        };
        self.happenings.push(happening);
    }

    /// What happened last is about this shard or config.
    pub fn is_about(&mut self, about: About) {
        if let Some(last) = self.happenings.last_mut() {
            last.about = about;
        }
    }

    /// A message ended.
    #[allow(clippy::too_many_arguments)] // what a message is
    pub fn message(
        &mut self,
        (sent, ended): (u64, u64),
        from: &str,
        to: &str,
        kind: &str,
        fate: &str,
        text: &str,
    ) {
        let (ended, fate) = match self.is_over {
            true if sent >= self.end || fate == "duplicated" => return,
            true => (self.end, IN_FLIGHT),
            false => (ended, fate),
        };
        self.end = self.end.max(ended);
        let flight = Flight {
            sent,
            ended,
            from: self.lanes.place(from),
            to: self.lanes.place(to),
            kind: self.kinds.place(kind),
            fate: self.kinds.place(fate),
            text: self.texts.place(text),
        };
        self.flights.push(flight);
        // A long run has millions of messages, so the oldest are dropped.
        if self.flights.len() > KEPT_MAX {
            self.flights.drain(..KEPT_MAX / 2);
            self.whole_from = self.whole_from.max(self.flights.first().map_or(0, |flight| flight.ended));
        }
    }

    /// Something begins that lasts; `name` ends it.
    pub fn begin(&mut self, at: u64, lanes: &[&str], kind: &str, name: &str, text: &str) {
        self.end = self.end.max(at);
        let span = Span {
            begin: at,
            end: None,
            lanes: lanes.iter().map(|lane| self.lanes.place(lane)).collect(),
            kind: self.kinds.place(kind),
            text: self.texts.place(text),
            name: name.to_owned(),
        };
        self.spans.push(span);
    }

    /// Ends the last open span of this name.
    pub fn finish(&mut self, at: u64, name: &str, more: &str) {
        self.end = self.end.max(at);
        let Some(place) = self.spans.iter().rposition(|span| span.end.is_none() && span.name == name) else {
            return;
        };
        self.spans[place].end = Some(at);
        if !more.is_empty() {
            let text = format!("{}: {more}", self.texts.word(self.spans[place].text));
            self.spans[place].text = self.texts.place(&text);
        }
    }

    /// Ends all active faults.
    pub fn finish_faults(&mut self, at: u64) {
        let others = ["write", "operation", "down", "phase"].map(|kind| self.kinds.place(kind));
        for span in self.spans.iter_mut().filter(|span| span.end.is_none() && !others.contains(&span.kind)) {
            span.end = Some(at);
        }
    }

    /// Is there an open span of this name?
    pub fn is_open(&self, name: &str) -> bool {
        self.spans.iter().rev().any(|span| span.end.is_none() && span.name == name)
    }

    /// When the process of `lane` ended next, from `at` on.
    pub fn death(&self, lane: usize, at: u64) -> Option<u64> {
        let is_down = |span: &&Span| self.kinds.word(span.kind) == "down" && span.lanes == [lane];
        self.spans.iter().filter(is_down).map(|span| span.begin).find(|begin| *begin >= at)
    }

    /// Ends the writes of `lane`, because its process has exited and will not see them complete.
    pub fn lose_writes(&mut self, at: u64, lane: &str) {
        let (lane, kind) = (self.lanes.place(lane), self.kinds.place("write"));
        for span in self.spans.iter_mut().filter(|span| span.end.is_none() && span.kind == kind) {
            if span.lanes == [lane] {
                span.end = Some(at);
                let text = format!("{} (not completed)", self.texts.word(span.text));
                span.text = self.texts.place(&text);
            }
        }
    }

    /// The state of `lane` from now on.
    pub fn state(&mut self, at: u64, lane: &str, numbers: [u64; STATE_NUMBERS]) {
        self.end = self.end.max(at);
        let lane = self.lanes.place(lane);
        let samples = self.states.entry(lane).or_default();
        match samples.last_mut() {
            Some((_, last)) if *last == numbers => {}
            Some((then, last)) if *then == at => *last = numbers,
            _ => samples.push((at, numbers)),
        }
    }

    /// The last state of `lane`.
    pub fn last_state(&mut self, lane: &str) -> Option<[u64; STATE_NUMBERS]> {
        let lane = self.lanes.place(lane);
        self.states.get(&lane)?.last().map(|(_, numbers)| *numbers)
    }

    /// Drops the messages and events that exceed the timeline's limits. Keeps those nearest to `focus`, or the latest
    /// ones if there is no focus.
    pub fn trim(&mut self, focus: Option<u64>) {
        let window = |times: Vec<u64>, most: usize| {
            let spare = times.len().checked_sub(most).filter(|spare| *spare > 0)?;
            let middle = focus.map_or(times.len(), |focus| times.partition_point(|at| *at <= focus));
            let first = middle.saturating_sub(most / 2).min(spare);
            Some((times[first], if first < spare { times[first + most - 1] } else { u64::MAX }))
        };
        let factor = if self.replicas.is_some() { CURSOR_FACTOR } else { 1 };
        let messages =
            window(self.flights.iter().map(|flight| flight.ended).collect(), factor * MESSAGES_MAX);
        let events =
            window(self.happenings.iter().map(|happening| happening.at).collect(), factor * EVENTS_MAX);
        let (mut from, mut until) = (self.whole_from, self.end);
        for (first, last) in messages.into_iter().chain(events) {
            (from, until) = (from.max(first), until.min(last));
        }
        self.whole_from = from;
        self.whole_until = Some(until).filter(|until| *until < self.end);
        self.flights.retain(|flight| (from..=until).contains(&flight.ended));
        self.happenings.retain(|happening| (from..=until).contains(&happening.at));
        self.forget_words();
    }

    /// Forgets texts that are not used any more.
    fn forget_words(&mut self) {
        let said = std::mem::take(&mut self.texts);
        let happenings = self.happenings.iter_mut().map(|happening| &mut happening.text);
        let flights = self.flights.iter_mut().map(|flight| &mut flight.text);
        let spans = self.spans.iter_mut().map(|span| &mut span.text);
        for text in happenings.chain(flights).chain(spans) {
            *text = self.texts.place(said.word(*text));
        }
    }
}

/// A scene that a run fills and its caller reads.
#[derive(Clone, Debug, Default)]
pub struct Stage {
    scene: Arc<Mutex<Scene>>,
    attachment: Option<Arc<dyn Any + Send + Sync>>,
}

impl Stage {
    /// Wraps a scene.
    pub fn new(scene: Scene) -> Self {
        Self { scene: Arc::new(Mutex::new(scene)), attachment: None }
    }

    /// Attaches a simulator's own records, which the run fills along with the scene.
    pub fn with_attachment(self, attachment: Arc<dyn Any + Send + Sync>) -> Self {
        Self { attachment: Some(attachment), ..self }
    }

    /// Returns the attachment, if there is one of this type.
    pub fn attachment<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.attachment.clone()?.downcast().ok()
    }

    /// Locks the scene.
    pub fn lock(&self) -> MutexGuard<'_, Scene> {
        self.scene.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for Stage {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.scene, &other.scene)
    }
}

impl Eq for Stage {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_end_by_name_and_states_are_kept_when_they_change() {
        let mut scene = Scene::new(["n1", "n2", "c1"].map(str::to_owned));
        scene.begin(5, &["n2"], "write", "n2 write 1", "entries 1..2");
        scene.begin(6, &["n2"], "write", "n2 write 2", "entries 3..3");
        scene.finish(9, "n2 write 1", "");
        scene.finish(9, "nothing of this name", "");
        assert_eq!((scene.spans[0].end, scene.spans[1].end), (Some(9), None));
        for at in [1, 2, 3] {
            scene.state(at, "n1", [1; STATE_NUMBERS]);
        }
        scene.state(4, "n1", [2; STATE_NUMBERS]);
        assert_eq!(scene.states[&0].len(), 2);
        assert_eq!(scene.last_state("n1"), Some([2; STATE_NUMBERS]));
        assert_eq!(
            (0..3).map(|lane| scene.lanes.word(lane).to_owned()).collect::<Vec<_>>(),
            ["n1", "n2", "c1"]
        );
    }

    #[test]
    fn a_long_run_keeps_its_end_and_says_from_when() {
        let mut scene = Scene::new(["n1", "n2"].map(str::to_owned));
        for at in 0..200_000 {
            scene.message((at, at + 1), "n1", "n2", "append", "delivered", "x");
            scene.happened(at, "n1", "commit", "x", 0, (0, 0));
        }
        let mut around = scene.clone();
        scene.trim(None);
        assert!(scene.flights.len() <= MESSAGES_MAX && scene.happenings.len() <= EVENTS_MAX);
        assert!(scene.flights.iter().all(|flight| flight.ended >= scene.whole_from) && scene.whole_from > 0);
        assert_eq!(scene.flights.last().map(|flight| flight.ended), Some(200_000));
        assert_eq!((scene.whole_until, scene.texts.iter().count()), (None, 1));
        around.trim(Some(50_000));
        let part = around.whole_from..=around.whole_until.unwrap();
        assert!(part.contains(&49_000) && part.contains(&51_000) && !part.contains(&200_000), "{part:?}");
        assert!(around.flights.iter().any(|flight| flight.ended == 50_000));
    }

    #[test]
    fn trim_keeps_100_000_events_for_a_cursor_and_all_changes_of_replicas() {
        let mut scene = Scene::new(["n1".to_owned()]);
        let mut replicas = Replicas::new([("n1".to_owned(), String::new())]);
        replicas.set(0, 0, super::super::Cell::Term, 7, "");
        scene.replicas = Some(replicas);
        (0..150_000).for_each(|at| scene.happened(at, "n1", "commit", "x", 0, (0, 0)));
        scene.trim(None);
        assert!(scene.whole_from > 0 && scene.happenings.len() >= 100_000);
        assert_eq!(scene.replicas.unwrap().at(0)[0].1.len(), 1);
    }

    #[test]
    fn what_is_on_its_way_at_the_end_is_not_lost() {
        let mut scene = Scene::new(["n1", "n2"].map(str::to_owned));
        scene.begin(3, &["n2"], "net.slow", "net.slow 1", "slow");
        scene.begin(3, &["n2"], "down", "n2 down", "loses power");
        scene.finish_faults(7);
        assert_eq!((scene.spans[0].end, scene.spans[1].end), (Some(7), None), "who is dead stays dead");
        scene.close(10);
        scene.message((9, 14), "n1", "n2", "append", "broken", "x");
        scene.message((12, 14), "n1", "n2", "append", "broken", "after the run");
        assert_eq!((scene.flights.len(), scene.flights[0].ended, scene.end), (1, 10, 10));
        assert_eq!(scene.kinds.word(scene.flights[0].fate), IN_FLIGHT);
    }
}
