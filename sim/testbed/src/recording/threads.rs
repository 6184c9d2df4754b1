//! Draws the threads that are held back, beside what the other threads of their hosts do meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use eraft_checker::internal::text::message;
use eraft_testbed_core::timeline::Scene;

use crate::plan::NodeId;
use crate::recording::outcome::Taken;

/// Only this many of the last switches are drawn.
#[cfg(feature = "tokio")]
pub(crate) const SWITCHES_MAX: usize = 50;
/// The calls during a switch are drawn for this many of the last ones.
const DETAILED_MAX: usize = 4;
/// Further threads share the lane of their host.
const LANES_MAX: usize = 12;
/// The kind of the events for those calls.
pub(crate) const MEANWHILE: &str = "meanwhile";

/// The calls that a thread makes at one time, before another thread runs.
struct Turn {
    at: u64,
    thread: String,
    calls: Vec<String>,
}

/// A switch, and the turns on its host until the next one.
struct Window {
    /// Its position among the run's switches.
    number: usize,
    node: NodeId,
    thread: String,
    turns: Vec<Turn>,
}

#[derive(Default)]
pub(crate) struct Threads(VecDeque<Window>);

#[cfg(feature = "tokio")]
impl Threads {
    /// A window keeps this many of its first turns, and as many of its last ones.
    const TURNS_MAX: usize = 5;
    const CALLS_MAX: usize = 10;

    pub fn note_switch(&mut self, number: usize, taken: &Taken) {
        self.0.push_back(Window {
            number,
            node: taken.node,
            thread: taken.thread.clone(),
            turns: Vec::new(),
        });
        self.0.drain(..self.0.len().saturating_sub(SWITCHES_MAX));
    }

    pub fn note_call(&mut self, at: u64, node: NodeId, thread: &str, call: &str) {
        let Some(Window { turns, .. }) = self.0.iter_mut().rfind(|it| it.node == node) else { return };
        if turns.last().is_none_or(|last| (last.at, last.thread.as_str()) != (at, thread)) {
            turns.push(Turn { at, thread: thread.to_owned(), calls: Vec::new() });
        }
        if turns.len() > 2 * Self::TURNS_MAX {
            turns.remove(Self::TURNS_MAX);
        }
        if let Some(Turn { calls, .. }) = turns.last_mut()
            && calls.len() <= Self::CALLS_MAX
            && !calls.iter().any(|it| it == call)
        {
            calls.push(if calls.len() < Self::CALLS_MAX { call } else { "…" }.to_owned());
        }
    }
}

impl Threads {
    pub fn draw(&self, scene: &mut Scene, names: &BTreeMap<NodeId, String>, switches: &[Taken]) {
        let detailed = self.0.len().saturating_sub(DETAILED_MAX);
        let mut lanes = BTreeSet::new();
        let held = self.0.iter().skip(detailed).map(|it| (it.node, &it.thread));
        let others =
            self.0.iter().skip(detailed).flat_map(|it| it.turns.iter().map(|turn| (it.node, &turn.thread)));
        for thread in held.chain(others).chain(self.0.iter().rev().map(|it| (it.node, &it.thread))) {
            lanes.extend((lanes.len() < LANES_MAX).then_some(thread));
        }
        let in_lane = |node: NodeId, thread: &String, text: String| match lanes.contains(&(node, thread)) {
            true => (message(&format!("{} {thread}", names[&node])), message(&text)),
            false => (names[&node].clone(), message(&format!("{thread} {text}"))),
        };
        for (place, Window { number, node, thread, turns }) in self.0.iter().enumerate() {
            let Some(taken) = switches.get(*number) else { continue };
            let (own, text) = in_lane(*node, thread, taken.predicate());
            scene.begin(taken.began, &[&own], "switch", "switch", &text);
            scene.finish(taken.ended.min(scene.end), "switch", "");
            scene.happened(taken.began, &own, "switch", &text, 0, (0, 0));
            for turn in turns.iter().filter(|_| place >= detailed) {
                let (lane, text) =
                    in_lane(*node, &turn.thread, format!("calls {}", turn.calls.join(", then ")));
                scene.begin(turn.at, &[&lane], "operation", MEANWHILE, &text);
                scene.finish(turn.at, MEANWHILE, "");
                scene.happened(turn.at, &lane, MEANWHILE, &text, 0, (0, 0));
            }
        }
    }
}
