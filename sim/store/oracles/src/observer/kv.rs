//! The key-value invariants that need the applied entries: replica equality and exactly-once execution.

use std::collections::BTreeMap;

use eraft_base::types::{Index, NodeId};
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::kv::{Command, Mutation, command};
use eraft_raft::{Entry, Payload, Position};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::Key;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::{KV_EXACTLY_ONCE, KV_REPLICAS_EQUAL, Violation};
use eraft_sim_pure::statement;
use prost::Message as _;

use super::monitor::{Counts, Monitor, Notice, Run, count};
use super::wording;

/// State hashes that are kept for comparison. A replica that is further behind is compared at its next entries.
const HASHES_MAX: usize = 100_000;

/// Prefixes of clients' values and of controllers' configs. All other keys are the machine's bookkeeping.
const EFFECT_PREFIXES: [&[u8]; 2] = [b"k/", b"c/"];

/// kv.replicas_equal: two replicas that have applied the same index have the same hash.
#[derive(Default)]
pub(super) struct Replicas {
    hashes: BTreeMap<Index, (u64, NodeId)>,
    judged: u64,
}

impl Replicas {
    fn rewind(&mut self, kept: Index) {
        self.hashes.split_off(&kept.next());
    }

    /// Compares the hash of `node`, whose `action` has brought it to `at`, with that of the first replica there.
    fn compare(&mut self, node: NodeId, action: &str, at: Position, hash: u64) -> Result<(), Violation> {
        if at.index == Index(0) {
            return Ok(());
        }
        match self.hashes.get(&at.index) {
            Some((other_hash, other)) => {
                self.judged += u64::from(*other != node);
                if *other_hash != hash {
                    let message = statement!(
                        "after {action} {at}, the state of {node} differs from the state that {other} had at that entry: its hash is {actual} instead of {expected}",
                        node,
                        other,
                        at,
                        actual = format!("{hash:016x}"),
                        expected = format!("{other_hash:016x}")
                    );
                    return Err(Violation::new(KV_REPLICAS_EQUAL, message));
                }
            }
            None => {
                self.hashes.insert(at.index, (hash, node));
                if self.hashes.len() > HASHES_MAX {
                    self.hashes.pop_first();
                }
            }
        }
        Ok(())
    }
}

impl Monitor for BTreeMap<Place, Replicas> {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let (action, at, hash) = match *event {
            Event::Applied { entry, replica_hash, .. } => {
                ("applying", Position { index: entry.index, term: entry.term }, replica_hash)
            }
            Event::Opened { applied, replica_hash, .. } => {
                ("restarting with the state up to", applied, replica_hash)
            }
            Event::SnapshotInstalled { applied, replica_hash } => {
                ("installing a snapshot up to", applied, replica_hash)
            }
            _ => return Ok(()),
        };
        self.entry(Place::of(node)).or_default().compare(node, action, at, hash)
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Lost { loss, .. } = notice {
            self.entry(loss.place).or_default().rewind(loss.kept);
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(KV_REPLICAS_EQUAL, self.values().map(|replicas| replicas.judged).sum())
    }
}

/// Whether the write was asked for by a client. Controllers also delete old configs automatically.
fn is_effect(key: &[u8], is_put: bool) -> bool {
    key.starts_with(EFFECT_PREFIXES[0]) || (is_put && key.starts_with(EFFECT_PREFIXES[1]))
}

/// kv.exactly_once: of all entries that carry one (session, number), at most one writes a user's key.
///
/// It checks a standalone group or the controllers. `Shards` checks the groups that serve shards.
#[derive(Default)]
pub(super) struct ExactlyOnce {
    executed: BTreeMap<(u64, u64, u64), Index>,
    /// The mutations that took effect, in that order.
    pub(super) effects: Vec<(Index, Mutation)>,
    /// The last entry that was looked at; all replicas apply the same ones.
    seen: Index,
    judged: u64,
}

impl ExactlyOnce {
    fn rewind(&mut self, kept: Index) {
        self.seen = kept;
        self.executed.retain(|_, index| !Exemption::LostRecords.applies(*index > kept));
        self.effects.retain(|(index, _)| *index <= kept);
    }

    /// Checks an entry that was applied and wrote `batch`.
    fn applied(&mut self, entry: &Entry, batch: &Batch) -> Result<(), Violation> {
        if entry.index <= self.seen {
            return Ok(());
        }
        self.seen = entry.index;
        let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
        let Ok(Command { operation: Some(command::Operation::Execute(execute)), .. }) =
            Command::decode(bytes.as_ref())
        else {
            return Ok(());
        };
        self.judged += 1;
        if !batch.writes.iter().any(|(key, value)| is_effect(key, value.is_some())) {
            return Ok(());
        }
        let client = execute.client.unwrap_or_default();
        let number = (client.high, client.low, execute.sequence);
        match self.executed.insert(number, entry.index) {
            Some(first) if first != entry.index => {
                let operation = execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
                let request = operation.map(wording::mutation).unwrap_or_default();
                let mut message = statement!(
                    "request {sequence} of a client's session, {request}, is applied twice, at log indexes {first} and {second}",
                    request,
                    sequence = execute.sequence,
                    first,
                    second = entry.index
                );
                for key in batch.writes.iter().filter_map(|(key, _)| key.strip_prefix(EFFECT_PREFIXES[0])) {
                    message = message.about(Key(key));
                }
                Err(Violation::of_kind(KV_EXACTLY_ONCE, "a request was applied twice", message))
            }
            Some(_) => Ok(()),
            None => {
                self.effects.extend(execute.mutation.map(|mutation| (entry.index, mutation)));
                Ok(())
            }
        }
    }
}

impl Monitor for ExactlyOnce {
    fn observe(&mut self, _: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        match (event, Place::of(node)) {
            (Event::Applied { entry, batch, .. }, Place::Alone | Place::Ctrlers) => {
                self.applied(entry, batch)
            }
            _ => Ok(()),
        }
    }

    fn notice(&mut self, _: &Run<'_>, notice: Notice<'_>) -> Result<(), Violation> {
        if let Notice::Lost { loss, .. } = notice
            && !matches!(loss.place, Place::Group(_))
        {
            self.rewind(loss.kept);
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        count(KV_EXACTLY_ONCE, self.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::Term;
    use eraft_proto::kv::{ClientId, Execute};

    fn entry(index: u64, sequence: u64) -> Entry {
        let client = Some(ClientId { high: 1, low: 2 });
        let execute = Execute { client, sequence, acknowledged_below: 0, mutation: None };
        let command =
            Command { time_ms: 0, limits: None, operation: Some(command::Operation::Execute(execute)) };
        Entry {
            index: Index(index),
            term: Term(1),
            payload: Payload::Command(command.encode_to_vec().into()),
        }
    }

    fn writes(key: &str) -> Batch {
        let mut batch = Batch::new();
        batch.put(key.as_bytes().to_vec(), b"v".to_vec());
        batch
    }

    #[test]
    fn a_number_that_writes_twice_is_a_violation_and_one_that_only_answers_is_not() {
        let mut once = ExactlyOnce::default();
        once.applied(&entry(1, 7), &writes("k/a")).unwrap();
        once.applied(&entry(1, 7), &writes("k/a")).unwrap(); // another replica
        once.applied(&entry(2, 7), &writes("s/session")).unwrap();
        once.applied(&entry(3, 8), &writes("k/a")).unwrap();
        let violation = once.applied(&entry(4, 7), &writes("k/a")).unwrap_err();
        assert_eq!(violation.oracle, "kv.exactly_once");
        assert!(violation.message.contains("indexes 1 and 4"), "{violation:?}");
    }

    #[test]
    fn replicas_differ_only_at_the_same_index() {
        let mut replicas = Replicas::default();
        let at = |index| Position { index: Index(index), term: Term(1) };
        replicas.compare(NodeId(1), "applying", at(1), 10).unwrap();
        replicas.compare(NodeId(2), "applying", at(1), 10).unwrap();
        replicas.compare(NodeId(1), "applying", at(2), 20).unwrap();
        assert_eq!(replicas.judged, 1);
        assert_eq!(
            replicas.compare(NodeId(2), "applying", at(2), 21).unwrap_err().oracle,
            "kv.replicas_equal"
        );
    }

    #[test]
    fn exactly_once_accepts_a_second_execution_only_of_a_lost_request() {
        let mut once = ExactlyOnce::default();
        once.applied(&entry(1, 7), &writes("k/a")).unwrap();
        once.applied(&entry(2, 8), &writes("k/a")).unwrap();
        assert!(Exemption::LostRecords.is_used_by(|| once.rewind(Index(1))));
        once.applied(&entry(2, 8), &writes("k/a")).unwrap();
        assert_eq!(once.applied(&entry(3, 7), &writes("k/a")).unwrap_err().oracle, "kv.exactly_once");
    }
}
