//! The results of an observer.

use std::collections::BTreeMap;

use eraft_base::types::Index;
use eraft_proto::kv::Mutation;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::oracles::shards::Shards;
use eraft_sim_pure::oracles::{self, SIM_EXIT, SIM_PANIC, occasions_key};
use eraft_sim_pure::outcome::Violation;
use eraft_testbed_core::trace::Record;

use super::coverage::Maps;
use super::kv::ExactlyOnce;
use super::{Watcher, canonical};

/// What a watcher has seen, once the run is over.
pub struct Seen {
    /// The first violation.
    pub violation: Option<Violation>,
    /// The digest of all events.
    pub digest: eraft_testbed_core::digest::Digest,
    /// The last events, with words.
    pub tail: Vec<Record>,
    /// The number of checks that each oracle made.
    pub judged: BTreeMap<String, u64>,
    /// States of the protocol that were reached.
    pub coverage: Coverage,
    /// The error of the trace's file, if it could not be written.
    pub trace: Result<(), String>,
    /// The mutations that took effect, by their place in the log.
    pub effects: Vec<(Index, Mutation)>,
    /// Shards that arrived at another group.
    pub migrations: u64,
}

impl Watcher {
    /// Takes the results. Later events are not in them.
    pub fn finish(&self) -> Seen {
        let mut state = self.lock();
        let trace = state.recorder.finish();
        let mut judged: BTreeMap<String, u64> = BTreeMap::new();
        for (key, count) in state.monitors.counts().chain(state.overtaking.counts()) {
            *judged.entry(key).or_default() += count;
        }
        // `sim.panic` checks each step, because a node that panicked takes no more steps. `sim.exit` checks each start,
        // because it looks for nodes that exited unexpectedly.
        judged.insert(SIM_PANIC.to_owned(), state.events);
        judged.insert(SIM_EXIT.to_owned(), state.opened);
        for unchecked in oracles::ids().filter(|id| !state.checks.contains(*id)) {
            judged.remove(unchecked);
            judged.remove(&occasions_key(unchecked));
        }
        let effects = match state.places.contains(&Place::Alone) {
            true => state.monitors.get_mut::<ExactlyOnce>().map(|once| std::mem::take(&mut once.effects)),
            false => Some(std::mem::take(&mut state.monitor_mut::<Shards>().effects)),
        };
        let with_words = |record: &Record| {
            let text = canonical::describe(&record.kind, &record.payload);
            Record { text, ..record.clone() }
        };
        Seen {
            violation: state.violation.clone(),
            digest: state.recorder.digest().clone(),
            tail: state.recorder.tail().map(with_words).collect(),
            judged,
            coverage: state.monitor::<Maps>().reached(),
            trace,
            effects: effects.unwrap_or_default(),
            migrations: state.monitor::<Shards>().migrations,
        }
    }
}
