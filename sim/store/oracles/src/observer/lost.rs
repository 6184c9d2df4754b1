//! Adapts the oracles to a group that has lost the end of its log in a forced recovery, or all of it with its disks.
//!
//! No oracle stops. Each one learns which keys went back to which state, and continues from there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{GroupId, Index, NodeId, Position, ShardId, Term};
use eraft_machine::kv::USER_PREFIX;
use eraft_machine::view::Batch;
use eraft_node::observe::Event;
use eraft_proto::shardkv::{Command, command::Operation};
use eraft_raft::Payload;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::oracles::shards::DataKey;
use prost::Message as _;

use super::monitor::{Monitor, Notice, Run};
use super::transactions;
use super::{State, Watcher};

/// The effects of lost log entries.
#[derive(Clone)]
#[non_exhaustive]
pub struct Loss {
    pub place: Place,
    /// The last entry that is left; 0 if the group has lost its disks.
    pub kept: Index,
    /// The start of the interval in which calls may have got results that no longer hold.
    pub since: Duration,
    pub at: Duration,
    /// The value that each key of the lost entries has again, by its shard and its name in the state store.
    pub restored: BTreeMap<(u64, Bytes), Option<Bytes>>,
    /// The users' keys that the lost entries have written, and those of the transactions that the loss may have split.
    pub keys: BTreeSet<Bytes>,
}

impl Loss {
    /// Creates a loss that has restored no key yet.
    pub fn new(place: Place, kept: Index, since: Duration, at: Duration) -> Self {
        Self { place, kept, since, at, restored: BTreeMap::new(), keys: BTreeSet::new() }
    }

    /// Returns the shard, the rest of the name and the restored value of each key under `prefix`.
    pub fn under(&self, prefix: &[u8]) -> impl Iterator<Item = (u64, Bytes, Option<Bytes>)> {
        let found = self.restored.iter().filter(move |((_, key), _)| key.starts_with(prefix));
        found.map(move |((shard, key), value)| (*shard, key.slice(prefix.len()..), value.clone()))
    }

    /// Returns the restored record of a user's `key`.
    pub fn record_of(&self, shard: u64, key: &[u8]) -> eraft_proto::txn::KeyRecord {
        let record =
            self.restored.get(&(shard, [eraft_sim_pure::reference::KEY_RECORDS, key].concat().into()));
        prost::Message::decode(record.cloned().flatten().unwrap_or_default()).unwrap_or_default()
    }

    pub fn has_shard(&self, shard: u64) -> bool {
        self.restored.keys().any(|(lost, _)| *lost == shard)
    }

    pub fn overlaps(&self, begun: Duration, ended: Duration) -> bool {
        begun <= self.at && self.since <= ended
    }
}

/// The first application of an entry.
struct Applied {
    term: Term,
    at: Duration,
    batch: Batch,
    replica_hash: u64,
    is_migration: bool,
}

/// The applied entries of each group. Only a run that may lose entries keeps them.
#[derive(Default)]
pub(super) struct Logs(BTreeMap<Place, BTreeMap<Index, Applied>>);

impl Monitor for Logs {
    fn observe(&mut self, run: &Run<'_>, node: NodeId, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { entry, batch, replica_hash } = *event else { return Ok(()) };
        let place = Place::of(node);
        self.0.entry(place).or_default().entry(entry.index).or_insert_with(|| {
            let operation = match (place, &entry.payload) {
                (Place::Group(_), Payload::Command(bytes)) => {
                    Command::decode(bytes.clone()).ok().and_then(|it| it.operation)
                }
                _ => None,
            };
            let is_migration = !matches!(
                operation,
                None | Some(Operation::Client(_) | Operation::Adopt(_) | Operation::VersionFloor(_))
            );
            Applied { term: entry.term, at: run.now, batch: batch.clone(), replica_hash, is_migration }
        });
        Ok(())
    }
}

impl Logs {
    /// Removes the entries after `kept`. Returns the writes that undo them, and the hash of the resulting state.
    fn truncate(&mut self, place: Place, kept: Index) -> (Batch, u64) {
        Exemption::LostEntries.apply();
        let log = self.0.entry(place).or_default();
        let lost = log.split_off(&kept.next()).into_values().flat_map(|entry| entry.batch.writes);
        let mut undone: BTreeMap<_, _> = lost.map(|(key, _)| (key, None)).collect();
        for (key, value) in log.values().flat_map(|entry| &entry.batch.writes) {
            if let Some(restored) = undone.get_mut(key) {
                restored.clone_from(value);
            }
        }
        let mut undo = Batch::new();
        undo.writes.extend(undone);
        (undo, log.get(&kept).map_or(0, |entry| entry.replica_hash))
    }
}

impl State {
    /// Takes the group at `place` back to the entry `kept`. The shards that are not lost have their data in another group.
    fn rewind(
        &mut self,
        place: Place,
        kept: Index,
        (since, at): (Duration, Duration),
        is_lost: impl Fn(ShardId) -> bool,
    ) -> Loss {
        let (undo, replica_hash) = self.monitor_mut::<Logs>().truncate(place, kept);
        let restored = undo.writes.iter().filter_map(|(key, value)| {
            let (shard, key) = match place {
                Place::Group(_) => {
                    DataKey::of(key).filter(|it| is_lost(it.shard)).map(|it| (it.shard.0, it.key))?
                }
                _ => (0, &key[..]),
            };
            Some(((shard, Bytes::copy_from_slice(key)), value.clone().map(Bytes::from)))
        });
        let mut loss = Loss { restored: restored.collect(), ..Loss::new(place, kept, since, at) };
        loss.keys = loss.under(USER_PREFIX).map(|(_, key, _)| key).collect();
        if let Some(applied) = self.monitors.get_mut::<transactions::Applied>() {
            applied.rewind(&mut loss);
        }
        self.notify(at, Notice::Lost { loss: &loss, undo: &undo, replica_hash });
        self.losses.push(loss.clone());
        loss
    }
}

impl Watcher {
    /// The latest step of a migration that the group at `place` has applied.
    pub fn last_migration_step(&self, place: Place) -> Option<Index> {
        let state = self.lock();
        let mut entries = state.monitors.get::<Logs>()?.0.get(&place)?.iter().rev();
        entries.find(|(_, entry)| entry.is_migration).map(|(index, _)| *index)
    }

    /// Notes that the group at `place` has lost its entries after `kept`. Returns `None`, and changes nothing, if `kept` is
    /// not an applied entry, none follows it, or one that follows is a step of a migration.
    pub fn entries_are_lost(&self, place: Place, kept: Position) -> Option<Loss> {
        let state = &mut *self.lock();
        let log = state.monitors.get::<Logs>()?.0.get(&place)?;
        let since = log.get(&kept.index.next())?.at;
        let is_possible = log.get(&kept.index)?.term == kept.term
            && log.range(kept.index.next()..).all(|(_, entry)| !entry.is_migration);
        is_possible.then(|| state.rewind(place, kept.index, (since, self.time.elapsed()), |_| true))
    }

    /// Notes that `group` starts again without its `shards`. The Raft invariants check it as a new group.
    pub fn shards_are_lost(&self, group: GroupId, shards: &BTreeSet<ShardId>) -> Loss {
        let (state, now) = (&mut *self.lock(), self.time.elapsed());
        state.notify(now, Notice::ConfigsReplayed(group, state.latest_config()));
        let loss = state.rewind(Place::Group(group), Index(0), (now, now), |shard| shards.contains(&shard));
        state.notify(now, Notice::GroupIsNew(group));
        loss
    }

    /// Notes that `group`, which holds no shards, gets `--data-lost`, and so passes the configs up to the latest one without their data.
    pub fn configs_are_replayed(&self, group: GroupId) {
        let state = &mut *self.lock();
        state.notify(self.time.elapsed(), Notice::ConfigsReplayed(group, state.latest_config()));
    }

    /// Returns the losses so far.
    pub fn losses(&self) -> Vec<Loss> {
        self.lock().losses.clone()
    }
}
