//! Drills that apply dense sequences of valid, invalid and borderline commands to the state machines, and compare
//! every reply, write and answer with the reference models.

mod configs;
mod corruption;
mod ctrler;
mod ctrler_model;
mod kv;
mod services;
mod shards;
mod views;

use eraft_base::mutants::MutantId;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, Position, Term};
use eraft_env::random::Draw;
use eraft_machine::StateMachine;
use eraft_machine::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError};
use eraft_proto::kv::{self as pb, command, mutation};
use eraft_sim_pure::reference::{Pairs, first_page};
use prost::Message as _;

use crate::drills::{Checked, Lab};

async fn start(lab: Lab, drill: fn(Mutants, &mut Draw) -> Checked) -> Checked {
    drill(lab.mutants, &mut lab.draw())
}

drills! {
    200 seeds of start;
    views_match_plain_filters_over_a_map: views::check,
    key_value_machine_matches_the_reference_model: kv::check_keys,
    application_machine_matches_the_reference_model: kv::check_application,
    invalid_commands_are_refused: kv::check_invalid,
    controller_matches_its_reference_model: ctrler::check,
    altered_configs_are_rejected: configs::check_validation,
    group_follows_configs_in_order: configs::check_following,
    group_serves_the_shards_of_its_adopted_config: shards::check,
    corrupt_record_gives_an_error_with_its_key: corruption::check,
    node_passes_on_only_the_requests_of_its_service: services::check,
}

#[test]
fn key_value_drill_catches_a_missing_deduplication() {
    let mutants = Mutants::with(MutantId::KvNoDedup);
    assert!(super::harness::run(0, mutants, &|lab| start(lab, kv::check_keys)).is_err());
}

pub(super) fn write(pairs: &mut Pairs, batch: &Batch) {
    for (key, value) in &batch.writes {
        match value {
            Some(value) => pairs.insert(key.clone(), value.clone()),
            None => pairs.remove(key),
        };
    }
}

/// A view that returns at most `page_max` pairs at a time, as a real store may.
#[derive(Clone)]
struct Paged {
    pairs: Pairs,
    page_max: usize,
}

impl View for Paged {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(self.pairs.get(key).cloned())
    }

    fn page(&self, range: &KeyRange, limit: PageLimit) -> Result<Vec<Pair>, ViewError> {
        self.pairs.page(range, PageLimit { pairs_max: limit.pairs_max.min(self.page_max), ..limit })
    }
}

/// A state machine with its state.
#[derive(Clone)]
struct Replica<M> {
    machine: M,
    view: Paged,
    /// The index of the last entry.
    index: u64,
}

impl<M: StateMachine> Replica<M> {
    fn new(machine: M, draw: &mut Draw) -> Self {
        let page_max = if draw.chance(0.5) { usize::MAX } else { draw.between(1, 5) as usize };
        Self { machine, view: Paged { pairs: Pairs::new(), page_max }, index: 0 }
    }

    /// Applies the next entry, but leaves its writes to the caller.
    fn prepare(&mut self, entry: &[u8]) -> Checked<(Batch, M::Reply)> {
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        self.machine.apply(&self.view, at, entry).map_err(|error| error.to_string())
    }

    fn apply(&mut self, entry: &[u8]) -> Checked<M::Reply> {
        let (batch, reply) = self.prepare(entry)?;
        write(&mut self.view.pairs, &batch);
        Ok(reply)
    }

    /// Applies an entry that must write nothing.
    fn apply_without_effect(&mut self, entry: &[u8]) -> Checked<M::Reply> {
        let (batch, reply) = self.prepare(entry)?;
        ensure!(batch.writes.is_empty(), "an entry with the reply {reply:?} wrote {batch:?}");
        Ok(reply)
    }

    fn read(&self, query: &M::Query) -> Checked<M::Answer> {
        self.machine.read(&self.view, query).map_err(|error| error.to_string())
    }
}

fn client(number: u64) -> Option<pb::ClientId> {
    Some(pb::ClientId { high: number % 3, low: number })
}

fn open(number: u64) -> command::Operation {
    command::Operation::OpenSession(pb::OpenSession { client: client(number) })
}

fn close(number: u64) -> command::Operation {
    command::Operation::CloseSession(pb::CloseSession { client: client(number) })
}

fn execute(
    number: u64,
    sequence: u64,
    acknowledged_below: u64,
    operation: mutation::Operation,
) -> command::Operation {
    let mutation = Some(pb::Mutation { operation: Some(operation) });
    command::Operation::Execute(pb::Execute {
        client: client(number),
        sequence,
        acknowledged_below,
        mutation,
    })
}

fn put(key: &[u8]) -> mutation::Operation {
    mutation::Operation::Put(pb::Put { key: key.to_vec().into(), value: "v".into() })
}

/// Encodes a command without limits or a timestamp.
fn entry(operation: command::Operation) -> Vec<u8> {
    pb::Command { operation: Some(operation), ..pb::Command::default() }.encode_to_vec()
}

/// Returns up to `length_max` bytes that are neighbors or extremes in the order of keys.
fn short_bytes(draw: &mut Draw, length_max: u64) -> Vec<u8> {
    (0..draw.between(0, length_max)).map(|_| [0, b'a', b'b', 0xff][draw.below(4) as usize]).collect()
}

fn page_limit(draw: &mut Draw) -> PageLimit {
    let bytes_max = if draw.chance(0.3) { usize::MAX } else { draw.below(25) as usize };
    PageLimit { pairs_max: draw.between(1, 8) as usize, bytes_max }
}
