//! The results of an observer.

use std::collections::BTreeMap;

use eraft_base::types::Index;
use eraft_proto::kv::Mutation;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::coverage::Coverage;
use eraft_sim_pure::oracles::{BOUNDARY_PREMISES, GATEWAY_IDEMPOTENCY, KV_MODEL, SHARD_PREMISES};
use eraft_sim_pure::outcome::Violation;
use eraft_testbed_core::trace::Record;

use super::group::Group;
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
        for (id, count) in state
            .groups
            .values()
            .flat_map(Group::judged)
            .chain(state.configs.judged())
            .chain(state.shards.judged())
        {
            *judged.entry(id.to_owned()).or_default() += count;
        }
        if let Some(mirror) = &state.mirror {
            judged.insert(SHARD_PREMISES.to_owned(), mirror.judged());
        }
        if let Some(boundaries) = &state.boundaries {
            judged.insert(BOUNDARY_PREMISES.to_owned(), boundaries.judged);
        }
        judged.extend(state.overtaking.counts());
        if let Some(ledger) = &state.ledger {
            judged.insert("sim.script".to_owned(), ledger.judged);
        }
        if let Some(writes) = state.writes.as_ref().filter(|_| state.checks.contains(GATEWAY_IDEMPOTENCY)) {
            judged.insert(GATEWAY_IDEMPOTENCY.to_owned(), writes.retries);
        }
        judged.extend(state.health.iter().flat_map(|health| health.judged(&state.checks)));
        if let Some(reference) = state.reference.as_ref().filter(|_| state.checks.contains(KV_MODEL)) {
            judged.insert(KV_MODEL.to_owned(), reference.judged);
        }
        // `sim.panic` checks each step, because a node that panicked takes no more steps. `sim.exit` checks each start,
        // because it looks for nodes that exited unexpectedly.
        judged.insert("sim.panic".to_owned(), state.events);
        judged.insert("sim.exit".to_owned(), state.opened);
        judged.retain(|oracle, _| state.checks.contains(oracle) || !oracle.starts_with("sim."));
        let mut coverage = Coverage::default();
        state.groups.values().for_each(|group| coverage.add(group.map.reached()));
        let with_words = |record: &Record| {
            let text = canonical::describe(&record.kind, &record.payload);
            Record { text, ..record.clone() }
        };
        Seen {
            violation: state.violation.clone(),
            digest: state.recorder.digest().clone(),
            tail: state.recorder.tail().map(with_words).collect(),
            judged,
            coverage,
            trace,
            effects: match state.groups.get_mut(&Place::Alone) {
                Some(group) => std::mem::take(&mut group.exactly_once.effects),
                None => std::mem::take(&mut state.shards.effects),
            },
            migrations: state.shards.migrations,
        }
    }
}
