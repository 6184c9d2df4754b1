//! kv.model: every client command writes exactly what a reference model writes in the same state.
//!
//! Each group has a copy of its state, which is the sum of the writes of its entries. Sessions store the results of mutations,
//! so comparing the writes also compares the results. Only the first application of an entry is checked; `kv.replicas_equal`
//! covers the other replicas.
//!
//! The copies also serve shard.no_loss, which otherwise relies on the product's own digests: a migrated shard must arrive with
//! every record of its source, such as versions, deadlines, leases, lock queues, events, sessions and idempotency records.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{GroupId, Index, NodeId, ShardId};
use eraft_machine::ctrler::shard_of;
use eraft_machine::kv::key_of;
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::kv::{Command, command};
use eraft_proto::shardkv;
use eraft_raft::{Entry, Payload};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::shards::{DataKey, is_here, is_leaving, serving};
use eraft_sim_pure::oracles::{KV_MODEL, Violation};
use eraft_sim_pure::reference::{
    Changes, Pairs, Reply, STATE, Step, client_key, compare, is_versioning, table_in,
};
use eraft_sim_pure::statement;
use eraft_sim_pure::words::command::words;
use prost::Message as _;

use super::transactions::{QUEUES, WAITERS, decoded};
use crate::observer::wording;

/// The prefix of the record of a shard's tenures.
const TENURES: &[u8] = b"h/";

/// The sizes of a group's state, as its status reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    /// The bytes of all keys and values, including the state machine's own.
    pub bytes: u64,
    /// The bytes of the clients' pairs.
    pub user_bytes: u64,
    /// The number of keys that clients have written.
    pub keys: u64,
    /// The number of open sessions.
    pub sessions: u64,
}

/// The first application of an entry.
pub(super) struct Applied {
    /// The sizes of the state afterwards.
    pub sizes: Sizes,
    /// The client command in the entry, if the group has served one.
    pub served: Option<Served>,
    /// The shard, the position and the client keys of a command that the model lacks, such as a step of a transaction.
    pub other: Option<(ShardId, u64, Changes)>,
}

/// A client command, with its outcome according to the model.
pub(super) struct Served {
    /// The shard; 0 in a standalone group.
    pub shard: ShardId,
    /// The position of the entry in the shard's history.
    pub position: u64,
    pub command: Command,
    pub reply: Reply,
    /// The client keys that the command has written, with their new values.
    pub written: Changes,
}

/// The copies of all groups' states.
#[derive(Default)]
pub(super) struct Reference {
    groups: BTreeMap<Place, GroupState>,
    /// The hash of each node's current state.
    hashes: BTreeMap<NodeId, u64>,
    pub(super) judged: u64,
}

/// The state of one group.
#[derive(Default)]
struct GroupState {
    pairs: Pairs,
    sizes: Sizes,
    applied: Index,
    hash: u64,
    /// Whether the simulator has corrupted the state of a member.
    may_be_corrupt: bool,
    /// Set once the group has continued from a state that the simulator has corrupted. It is not checked from then on.
    is_detached: bool,
}

impl Reference {
    pub(super) fn rewind(&mut self, loss: &super::Loss, undo: &Batch, hash: u64) {
        let copy = self.groups.entry(loss.place).or_default();
        (copy.applied, copy.hash) = (loss.kept, hash);
        copy.write(loss.place, undo);
    }

    pub(super) fn state_is_bad(&mut self, node: NodeId) {
        self.groups.entry(Place::of(node)).or_default().may_be_corrupt = true;
    }

    /// Checks `event` if it is the first application of an entry, and returns what the entry did.
    pub(super) fn observe(&mut self, node: NodeId, event: &Event<'_>) -> Result<Option<Applied>, Violation> {
        let (Event::Opened { replica_hash, .. }
        | Event::SnapshotInstalled { replica_hash, .. }
        | Event::Applied { replica_hash, .. }) = event
        else {
            return Ok(None);
        };
        let (place, hash_before) = (Place::of(node), self.hashes.insert(node, *replica_hash));
        let Event::Applied { entry, batch, .. } = event else { return Ok(None) };
        let copy = self.groups.entry(place).or_default();
        if place == Place::Ctrlers || entry.index <= copy.applied || copy.is_detached {
            return Ok(None);
        }
        if hash_before != Some(copy.hash) {
            copy.is_detached = Exemption::CorruptModel.applies(copy.may_be_corrupt);
            if copy.is_detached {
                return Ok(None);
            }
            let message = statement!(
                "{node} applies entry {index} to another state than the earlier entries have produced, \
                 although no fault has corrupted a state of its group",
                node,
                index = entry.index
            );
            return Err(wording::violation(KV_MODEL, message));
        }
        let served = copy.check(place, entry, batch).map_err(|difference| {
            let Payload::Command(bytes) = &entry.payload else { unreachable!("only commands are checked") };
            let command = words(place, bytes);
            let message = statement!(
                "{node} applies entry {index} ({command}) and {difference}",
                node,
                index = entry.index,
                difference
            );
            // The key leads an account to the client's attempts, also if only the session's record differs.
            let command = copy.client_command(place, entry).map(|(.., command)| command);
            wording::violation(KV_MODEL, message.about(command.as_ref().and_then(written_key).map(Key)))
        })?;
        self.judged += u64::from(served.is_some());
        let other = served.is_none().then(|| copy.client_command(place, entry)).flatten();
        let other = other.map(|(shard, prefix, position, _)| {
            let written = batch.writes.iter().filter_map(|(key, value)| {
                Some((client_key(key.strip_prefix(&prefix[..])?)?.to_vec(), value.clone()))
            });
            (shard, position, written.collect())
        });
        (copy.applied, copy.hash) = (entry.index, *replica_hash);
        let arrivals = copy.arrivals(batch);
        copy.write(place, batch);
        let sizes = copy.sizes;
        for (shard, tenure) in arrivals {
            self.compare_with_source(place, shard, &tenure).map_err(|difference| {
                let message = statement!(
                    "{node} completes the migration of shard {shard} to {group} with entry {index}, but \
                     {difference}",
                    node,
                    shard = ShardId(shard.into()),
                    group = wording::group(place),
                    index = entry.index,
                    difference
                );
                Violation::of_kind("shard.no_loss", "a migrated record differs from its source", message)
            })?;
        }
        Ok(Some(Applied { sizes, served, other }))
    }

    /// Compares the records of a `tenure` that has arrived at `place` with those of its source. Digests that differ are left to
    /// the invariant, which knows whether a group has lost its disks.
    fn compare_with_source(
        &self,
        place: Place,
        shard: u16,
        tenure: &shardkv::Tenure,
    ) -> Result<(), Statement> {
        let source = tenure.source.and_then(|source| {
            let copy = self.groups.get(&Place::Group(GroupId(source.group))).filter(|it| !it.is_detached)?;
            let old =
                copy.tenures(shard).into_iter().find(|it| [it.epoch, it.born].contains(&source.epoch))?;
            (is_here(&old) && old.content == tenure.content).then(|| copy.records(shard, old.born))
        });
        let (Some(sent), Some(from)) = (source, tenure.source) else { return Ok(()) };
        let arrived = self.groups[&place].records(shard, tenure.born);
        let differing = sent.keys().chain(arrived.keys()).find(|key| sent.get(*key) != arrived.get(*key));
        let Some(key) = differing else { return Ok(()) };
        let record = match client_key(key) {
            Some(key) => statement!("key {key}", key = Key(key)),
            None => statement!("record {name}", name = Value(Some(key))),
        };
        Err(statement!(
            "its {record} has {actual}, whereas the source {source} has {expected}",
            record,
            actual = Value(arrived.get(*key)),
            source = GroupId(from.group),
            expected = Value(sent.get(*key))
        ))
    }
}

impl GroupState {
    fn tenures(&self, shard: u16) -> Vec<shardkv::Tenure> {
        let record = self.pairs.get(&[TENURES, &shard.to_be_bytes()].concat());
        decoded::<shardkv::Tenures>(record.map(Vec::as_slice)).tenures
    }

    /// Returns the tenures whose last data `batch` brings, each with its shard.
    fn arrivals(&self, batch: &Batch) -> Vec<(u16, shardkv::Tenure)> {
        let mut arrivals = Vec::new();
        for (key, value) in &batch.writes {
            let Some(Ok(shard)) = key.strip_prefix(TENURES).map(|it| it.try_into().map(u16::from_be_bytes))
            else {
                continue;
            };
            let before = self.tenures(shard);
            let mut after = decoded::<shardkv::Tenures>(value.as_deref()).tenures;
            after
                .retain(|new| is_here(new) && before.iter().any(|old| old.born == new.born && !is_here(old)));
            arrivals.extend(after.into_iter().map(|tenure| (shard, tenure)));
        }
        arrivals
    }

    /// Returns all records of the data that came to the group in the config `born`.
    fn records(&self, shard: u16, born: u64) -> BTreeMap<&[u8], &[u8]> {
        let prefix = data_prefix(shard, born);
        let pairs = self.pairs.range(prefix.clone()..);
        pairs.map_while(|(key, value)| Some((key.strip_prefix(&prefix[..])?, &value[..]))).collect()
    }

    /// Compares `batch` with the model's writes. The error describes the first difference.
    fn check(&self, place: Place, entry: &Entry, batch: &Batch) -> Result<Option<Served>, Statement> {
        let Some((shard, prefix, position, command)) = self.client_command(place, entry) else {
            return Ok(None);
        };
        let Some((reply, expected)) = Step::apply(&self.pairs, &prefix, position, &command) else {
            return Ok(None);
        };
        let own = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| {
            Some((key.strip_prefix(&prefix[..])?.to_vec(), value.clone()))
        };
        let actual: Changes = batch.writes.iter().filter_map(own).collect();
        // The deletion of a lock hands it to the next waiter. The model has no queues; `Applied` of transactions checks them.
        let is_deletion = expected.iter().any(|(key, new)| new.is_none() && client_key(key).is_some());
        if Exemption::LockHandover.applies(is_deletion && actual.keys().any(|key| key.starts_with(WAITERS))) {
            return Ok(None);
        }
        // The client's key is compared first, because a difference there is the easiest to understand.
        let keys: BTreeSet<_> = expected.keys().chain(actual.keys()).collect();
        let is_versioned = self.pairs.contains_key(&[&prefix[..], STATE].concat());
        // Any other write to a lock may begin or end an open turn in its queue.
        let is_own_queue = |key: &[u8]| {
            key.strip_prefix(QUEUES)
                .is_some_and(|lock| expected.keys().any(|it| client_key(it) == Some(lock)))
        };
        for key in keys.into_iter().filter(|key| !(is_versioned && (is_versioning(key) || is_own_queue(key))))
        {
            let old = || self.pairs.get(&[&prefix[..], key].concat());
            let [actual, expected] =
                [&actual, &expected].map(|new| new.get(key).map_or_else(old, Option::as_ref));
            compare(key, actual, expected)?;
        }
        let written = expected
            .into_iter()
            .filter_map(|(key, value)| Some((client_key(&key)?.to_vec(), value)))
            .collect();
        Ok(Some(Served { shard, position, command, reply, written }))
    }

    /// Returns the client command in `entry` if the group serves it, with its shard, the prefix of the shard's keys and the
    /// entry's position in the shard.
    fn client_command(&self, place: Place, entry: &Entry) -> Option<(ShardId, Vec<u8>, u64, Command)> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        if place == Place::Alone {
            return Some((ShardId(0), Vec::new(), entry.index.0, Command::decode(bytes.clone()).ok()?));
        }
        let shardkv::command::Operation::Client(client) =
            shardkv::Command::decode(bytes.clone()).ok()?.operation?
        else {
            return None;
        };
        let (shard, command) = (ShardId(client.shard), Command::decode(client.command).ok()?);
        let number = u16::try_from(shard.0).ok()?;
        let tenures = self.tenures(number);
        let tenure = serving(&tenures).filter(|it| is_leaving(it) || (is_here(it) && it.next.is_none()))?;
        if let Some(command::Operation::Execute(execute)) = &command.operation {
            let shards = shardkv::Adopted::decode(&self.pairs.get(&b"n"[..])?[..]).ok()?.shards;
            let key = key_of(execute.mutation.as_ref()?.operation.as_ref()?);
            if key.is_some_and(|key| shard_of(key, shards as usize) != shard) {
                return None;
            }
        }
        let prefix = data_prefix(number, tenure.born);
        Some((shard, prefix, entry.index.0.saturating_add_signed(tenure.offset), command))
    }

    fn write(&mut self, place: Place, batch: &Batch) {
        for (key, value) in &batch.writes {
            let old = match value {
                Some(value) => self.pairs.insert(key.clone(), value.clone()),
                None => self.pairs.remove(key),
            };
            let (old, new) = (sizes_of(place, key, old.as_deref()), sizes_of(place, key, value.as_deref()));
            self.sizes = Sizes {
                bytes: self.sizes.bytes + new.bytes - old.bytes,
                user_bytes: self.sizes.user_bytes + new.user_bytes - old.user_bytes,
                keys: self.sizes.keys + new.keys - old.keys,
                sessions: self.sizes.sessions + new.sessions - old.sessions,
            };
        }
    }
}

/// The key of a command that mutates a single one.
fn written_key(command: &Command) -> Option<&[u8]> {
    let Some(command::Operation::Execute(execute)) = &command.operation else { return None };
    key_of(execute.mutation.as_ref()?.operation.as_ref()?)
}

fn data_prefix(shard: u16, born: u64) -> Vec<u8> {
    [&b"d/"[..], &shard.to_be_bytes(), &born.to_be_bytes()].concat()
}

/// Returns the contribution of one pair to the sizes of its state.
fn sizes_of(place: Place, key: &[u8], value: Option<&[u8]>) -> Sizes {
    let Some(value) = value else { return Sizes::default() };
    let inner = if place == Place::Alone { Some(key) } else { DataKey::of(key).map(|data| data.key) };
    let table = inner.and_then(|key| table_in(key, value));
    let (bytes, keys) = ((key.len() + value.len()) as u64, u64::from(inner.and_then(client_key).is_some()));
    Sizes { bytes, user_bytes: keys * bytes, keys, sessions: table.map_or(0, |table| table.sessions) }
}

#[cfg(test)]
mod tests {
    use eraft_base::types::Term;
    use eraft_machine::StateMachine as _;
    use eraft_machine::kv::{KvLimits, KvMachine};
    use eraft_proto::kv::{self, mutation::Operation};

    use super::*;

    /// Applies `operation` with the product's machine, lets `tamper` change its writes, and checks them.
    fn apply(
        copy: &mut GroupState,
        operation: command::Operation,
        tamper: fn(&mut Batch),
    ) -> Result<(), Statement> {
        let limits = Some(KvLimits::default().into());
        let command = Command { time_ms: 5, limits, operation: Some(operation) }.encode_to_vec();
        let payload = Payload::Command(command.clone().into());
        let entry = Entry { index: copy.applied.next(), term: Term(1), payload };
        let (mut batch, _) = KvMachine::default().apply(&copy.pairs, entry.position(), &command).unwrap();
        tamper(&mut batch);
        assert!(copy.check(Place::Alone, &entry, &batch)?.is_some());
        copy.write(Place::Alone, &batch);
        copy.applied = entry.index;
        Ok(())
    }

    #[test]
    fn compare_with_source_finds_a_record_that_the_digests_miss() {
        let here = shardkv::Tenure {
            stage: Some(shardkv::tenure::Stage::Here(Default::default())),
            ..Default::default()
        };
        let source = Some(shardkv::TenureId { group: 1, epoch: 0 });
        let (arrived, places) =
            (shardkv::Tenure { born: 2, source, ..here.clone() }, [1, 2].map(GroupId).map(Place::Group));
        let mut reference = Reference::default();
        let put = |reference: &mut Reference, place, key: Vec<u8>, value| {
            reference.groups.entry(place).or_default().pairs.insert(key, value);
        };
        let tenures = shardkv::Tenures { tenures: vec![here] }.encode_to_vec();
        put(&mut reference, places[0], b"h/\0\0".to_vec(), tenures);
        put(&mut reference, places[0], [&data_prefix(0, 0)[..], b"twjob"].concat(), vec![1]);
        put(&mut reference, places[1], b"n".to_vec(), Vec::new());
        assert!(reference.compare_with_source(places[1], 0, &arrived).unwrap_err().text().contains("twjob"));
        put(&mut reference, places[1], [&data_prefix(0, 2)[..], b"twjob"].concat(), vec![1]);
        assert_eq!(reference.compare_with_source(places[1], 0, &arrived), Ok(()));
    }

    /// Violates kv.model.
    #[test]
    fn reference_rejects_missing_and_extra_writes() {
        let (mut copy, client) = (GroupState::default(), Some(kv::ClientId::default()));
        apply(&mut copy, command::Operation::OpenSession(kv::OpenSession { client }), |_| {}).unwrap();
        let operation = Some(Operation::Put(kv::Put { key: "a".into(), value: "".into() }));
        let mutation = Some(kv::Mutation { operation });
        let put = command::Operation::Execute(kv::Execute { client, mutation, ..Default::default() });
        let lost = apply(&mut copy, put.clone(), |batch| batch.delete("k/a"));
        let lost = lost.unwrap_err();
        assert_eq!(lost.diagnosis().keys, ["a"]);
        assert_eq!(lost.diagnosis().expected.as_deref(), Some("\"\""));
        let extra = apply(&mut copy, put.clone(), |batch| batch.put("k/b", "1")).unwrap_err();
        assert_eq!(extra.diagnosis().keys, ["b"]);
        assert_eq!(extra.diagnosis().actual.as_deref(), Some("\"1\""));
        let forgotten = apply(&mut copy, put.clone(), |batch| batch.writes.retain(|(key, _)| key[0] != b's'));
        assert!(forgotten.unwrap_err().text().contains("session"));
        apply(&mut copy, put, |_| {}).unwrap();
        assert_eq!((copy.sizes.keys, copy.sizes.sessions), (1, 1));
    }

    #[test]
    fn reference_accepts_an_unknown_state_only_in_a_group_with_a_corrupted_member() {
        let [corrupted, intact] =
            [0, 1].map(|number| Place::Group(eraft_sim_plan::scenario::places::group(number)).node(1));
        let mut reference = Reference::default();
        reference.state_is_bad(corrupted);
        let mut continues_from_unknown_state = |node| {
            let entry =
                Entry { index: Index(1), term: Term(1), payload: Payload::Command(Default::default()) };
            reference.hashes.insert(node, 7);
            reference
                .observe(node, &Event::Applied { entry: &entry, batch: &Batch::new(), replica_hash: 7 })
                .map(drop)
        };
        assert!(Exemption::CorruptModel.is_used_by(|| continues_from_unknown_state(corrupted).unwrap()));
        assert_eq!(continues_from_unknown_state(intact).unwrap_err().oracle, KV_MODEL);
    }
}
