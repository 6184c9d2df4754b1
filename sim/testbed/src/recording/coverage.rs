//! Records the abstract states that a run reaches, and samples of its events. A guided search continues from them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::plan::NodeId;
use crate::plan::events::{Class, Event};
use crate::rng::Rng;

/// The number of occurrences that are kept of each event.
const SAMPLES_MAX: usize = 4;
/// The limits for a subject whose labels or kinds of message contain numbers.
const EVENTS_MAX: usize = 200;
const STATES_MAX: usize = 2_000;

/// The summary of a run. Times are milliseconds since the start of the plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Reached {
    /// The hash of each abstract state, with the time at which the run first reached it.
    pub states: BTreeMap<u64, u64>,
    pub events: Vec<Occurrences>,
}

/// A uniform sample of the times and nodes at which an event has occurred.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Occurrences {
    pub event: Event,
    pub count: u64,
    pub samples: Vec<(u64, NodeId)>,
}

pub(crate) struct Coverage {
    reached: Reached,
    /// The position of each event in `reached`, by its hash.
    positions: BTreeMap<u64, usize>,
    /// The last input of each node.
    inputs: BTreeMap<NodeId, u64>,
    /// The position of each field, by the hash of its name.
    fields: BTreeMap<u64, usize>,
    rng: Rng,
}

pub(crate) fn hash(text: &str, seed: u64) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), seed)
}

impl Coverage {
    pub fn new(seed: u64) -> Self {
        let (reached, positions, inputs, fields) = Default::default();
        Self { reached, positions, inputs, fields, rng: Rng::new(seed, "coverage") }
    }

    pub fn state(&mut self, at_ms: u64, state: u64) {
        if self.reached.states.len() < STATES_MAX {
            self.reached.states.entry(state).or_insert(at_ms);
        }
    }

    /// Records an event. Together with the node's `context` and the input that has led to it, it is an abstract state.
    pub fn event(&mut self, at_ms: u64, node: NodeId, context: u64, class: Class, name: &str) {
        let (key, input) = (hash(name, class as u64), self.inputs.entry(node).or_default());
        let state = key ^ context ^ input.rotate_left(1);
        if matches!(class, Class::Receive | Class::Action | Class::Node) {
            *input = key;
        }
        self.state(at_ms, state);
        let events = &mut self.reached.events;
        let position = match self.positions.get(&key) {
            Some(position) => *position,
            None if events.len() == EVENTS_MAX => return,
            None => {
                events.push(Occurrences { event: Event::new(class, name), count: 0, samples: Vec::new() });
                *self.positions.entry(key).or_insert(events.len() - 1)
            }
        };
        let Occurrences { count, samples, .. } = &mut events[position];
        *count += 1;
        if samples.len() < SAMPLES_MAX {
            samples.push((at_ms, node));
        } else if let Some(sample) = samples.get_mut(self.rng.below(*count) as usize) {
            *sample = (at_ms, node);
        }
    }

    /// Returns the position of a field that nodes show.
    pub fn field(&mut self, name: &str) -> usize {
        let count = self.fields.len();
        *self.fields.entry(hash(name, 0)).or_insert(count)
    }

    pub fn finish(self) -> Reached {
        self.reached
    }
}
