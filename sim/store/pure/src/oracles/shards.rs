//! Tracks each group's shard states in a sharded store, and checks the migration invariants.
//!
//! Everything is read from the entries and from what they write. Only the first application of an entry counts: other
//! replicas do the same, which `kv.replicas_equal` checks.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, Index, ShardId};
use eraft_machine::view::Batch;
use eraft_messages::kv::{self, Mutation, command as kv_command};
use eraft_messages::shardkv::{self as pb, command::Operation};
use eraft_raft::{Entry, Payload};
use prost::Message as _;

use super::Violation;
use super::configs::Kept;
use super::invariant::{Component, Invariants, judge};
use crate::coverage::Placement;
use crate::diagnosis::{Key, Statement};
use crate::exemptions::Exemption;
use crate::statement;

const ADOPTED_KEY: &[u8] = b"n";
const TENURES_PREFIX: &[u8] = b"h/";
const DATA_PREFIX: &[u8] = b"d/";
/// The keys of clients' values begin with this, inside a shard's range of keys.
const USER_PREFIX: &[u8] = b"k/";

/// The state of one group.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The config that it has adopted.
    pub adopted: ConfigNum,
    /// Its tenures of each shard, oldest first.
    pub tenures: BTreeMap<ShardId, Vec<pb::Tenure>>,
    /// The number of entries in each journal, by its key.
    journals: BTreeMap<Vec<u8>, u64>,
    /// The last entry that was looked at.
    seen: Index,
    /// Whether its shards are at rest, arriving or leaving.
    placement: Placement,
}

/// A key in the state store that holds data of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataKey<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The config that brought the shard's data to the group.
    pub born: u64,
    /// The key in the shard.
    pub key: &'a [u8],
}

impl<'a> DataKey<'a> {
    /// Reads a key of the state store; `None`: it holds no data.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        let rest = key.strip_prefix(DATA_PREFIX)?;
        let (shard, rest) = rest.split_first_chunk()?;
        let (born, key) = rest.split_first_chunk()?;
        let shard = ShardId(u64::from(u16::from_be_bytes(*shard)));
        Some(Self { shard, born: u64::from_be_bytes(*born), key })
    }

    /// Whether the key holds a value that a client wrote.
    pub fn is_user(&self) -> bool {
        self.key.starts_with(USER_PREFIX)
    }
}

/// Moments in a migration that faults and scripts can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// A config was adopted.
    Config,
    /// All data of a shard has arrived.
    Arrival,
    /// A copy is released for deletion.
    Release,
    /// A copy has been deleted.
    Deletion,
}

/// An entry that was applied for the first time.
pub struct Step<'a> {
    /// The group.
    pub group: GroupId,
    /// The entry's index.
    pub index: Index,
    /// The command in the entry.
    pub operation: &'a Operation,
    /// The writes of the machine.
    pub batch: &'a Batch,
    /// What the group knew before the entry.
    pub before: &'a Known,
    /// What the group knows after the entry.
    pub after: &'a Known,
    /// What the other groups know.
    pub all: &'a BTreeMap<GroupId, Known>,
    /// All configs.
    pub kept: &'a Kept,
    pub(super) lost: LostEpochs,
    /// A group that has lost its disks, and the config up to which it had handed over every shard that it was given.
    pub(super) finished: Option<(GroupId, u64)>,
}

impl Step<'_> {
    /// The shards with a tenure that this entry changed, each with its tenures before and after.
    pub fn changed(&self) -> impl Iterator<Item = (ShardId, &[pb::Tenure], &[pb::Tenure])> {
        let shards = self.batch.writes.iter().filter_map(|(key, _)| shard_of_tenures(key));
        shards.map(move |shard| (shard, self.before.of(shard), self.after.of(shard)))
    }

    /// The tenure with this name, in this group or another one. Its epoch may have become later, if no group owned the
    /// shard for a while.
    pub fn tenure(&self, shard: ShardId, id: &pb::TenureId) -> Option<&pb::Tenure> {
        let group = GroupId(id.group);
        let known = if group == self.group { Some(self.before) } else { self.all.get(&group) };
        known?.of(shard).iter().find(|tenure| [tenure.epoch, tenure.born].contains(&id.epoch))
    }
}

impl Known {
    /// The tenures of a shard.
    pub fn of(&self, shard: ShardId) -> &[pb::Tenure] {
        self.tenures.get(&shard).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether the group's shards are at rest, arriving or leaving, without regard to configs.
    pub fn placement(&self) -> Placement {
        self.placement
    }

    /// Whether a shard of this group has changed since another group began to copy it.
    pub fn has_changed_during_copy(&self) -> bool {
        self.journals.values().any(|entries| *entries > 0)
    }

    fn write(&mut self, batch: &Batch) {
        for (key, value) in &batch.writes {
            if key == ADOPTED_KEY {
                let adopted = value.as_deref().and_then(|value| pb::Adopted::decode(value).ok());
                self.adopted = ConfigNum(adopted.unwrap_or_default().config);
            } else if let Some(shard) = shard_of_tenures(key) {
                let tenures = value.as_deref().and_then(|value| pb::Tenures::decode(value).ok());
                self.tenures.insert(shard, tenures.unwrap_or_default().tenures);
            } else if key.starts_with(b"m/") {
                match value.as_deref().and_then(|value| pb::Journal::decode(value).ok()) {
                    Some(journal) => self.journals.insert(key.clone(), journal.entries),
                    None => self.journals.remove(key),
                };
            }
        }
        let tenures = || self.tenures.values().flatten();
        self.placement = Placement {
            configs_behind: 0,
            is_arriving: tenures().any(|tenure| !is_here(tenure) && !is_deleting(tenure)),
            is_leaving: tenures().any(|tenure| tenure.next.is_some() || is_deleting(tenure)),
        };
    }
}

fn shard_of_tenures(key: &[u8]) -> Option<ShardId> {
    let shard = key.strip_prefix(TENURES_PREFIX)?.try_into().map(u16::from_be_bytes).ok()?;
    Some(ShardId(u64::from(shard)))
}

/// Whether a key of the state store belongs to the journal of a live copy.
pub fn is_journal(key: &[u8]) -> bool {
    key.starts_with(b"m/") || key.starts_with(b"x/")
}

/// Whether all data of the tenure has arrived.
pub fn is_here(tenure: &pb::Tenure) -> bool {
    matches!(tenure.stage, Some(pb::tenure::Stage::Here(_))) || is_leaving(tenure)
}

/// Whether the tenure has ended, and its shard is served until the next owner begins to pull it.
pub fn is_leaving(tenure: &pb::Tenure) -> bool {
    matches!(tenure.stage, Some(pb::tenure::Stage::Leaving(_)))
}

/// The tenure of `tenures` in which the shard is served, if it is: one that is leaving, or else the last.
pub fn serving(tenures: &[pb::Tenure]) -> Option<&pb::Tenure> {
    tenures.iter().find(|tenure| is_leaving(tenure)).or(tenures.last())
}

/// Whether the data of the tenure is being deleted.
pub fn is_deleting(tenure: &pb::Tenure) -> bool {
    matches!(tenure.stage, Some(pb::tenure::Stage::Deleting(_)))
}

/// A group that has lost its disks, and the latest config at that time.
#[derive(Clone, Copy, Default)]
pub(super) struct LostEpochs(Option<(GroupId, ConfigNum)>);

impl LostEpochs {
    /// Whether one of `groups` has lost its part in a handover of config `epoch`.
    pub(super) fn contains(self, groups: &[u64], epoch: u64) -> bool {
        let is_lost = self.0.is_some_and(|(group, config)| groups.contains(&group.0) && epoch <= config.0);
        Exemption::LostHandovers.applies(is_lost)
    }
}

/// All groups, and their invariants.
pub struct Shards {
    groups: BTreeMap<GroupId, Known>,
    invariants: Invariants,
    lost: LostEpochs,
    finished: Option<(GroupId, u64)>,
    /// Where each (shard, session, number) took effect.
    executed: BTreeMap<(ShardId, u64, u64, u64), (GroupId, Index)>,
    executions: u64,
    /// The mutations that took effect, in that order, each with its position in the shard.
    pub effects: Vec<(Index, Mutation)>,
    /// Shards that arrived with their data at another group.
    pub migrations: u64,
    /// The moments of migration in the last entry.
    pub turns: Vec<Turn>,
}

impl Default for Shards {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            invariants: Invariants::of(Component::Shards),
            lost: LostEpochs::default(),
            finished: None,
            executed: BTreeMap::new(),
            executions: 0,
            effects: Vec::new(),
            migrations: 0,
            turns: Vec::new(),
        }
    }
}

impl Shards {
    /// Checks an entry that a replica of `group` has applied; `batch` is what it wrote.
    pub fn applied(
        &mut self,
        group: GroupId,
        entry: &Entry,
        batch: &Batch,
        kept: &Kept,
        checks: &dyn Fn(&str) -> bool,
    ) -> Result<(), Violation> {
        self.turns.clear();
        let before = self.groups.get(&group).cloned().unwrap_or_default();
        if entry.index <= before.seen {
            return Ok(());
        }
        let mut after = before.clone();
        after.seen = entry.index;
        after.write(batch);
        let operation = match &entry.payload {
            Payload::Command(bytes) => pb::Command::decode(bytes.as_ref()).ok().and_then(|it| it.operation),
            _ => None,
        };
        let mut held = Ok(());
        if let Some(operation) = &operation {
            let step = Step {
                group,
                index: entry.index,
                operation,
                batch,
                before: &before,
                after: &after,
                all: &self.groups,
                kept,
                lost: self.lost,
                finished: self.finished,
            };
            held = self.invariants.check(checks, |it| it.applied(&step));
            self.turns = turns(&step);
            self.migrations += self.turns.iter().filter(|turn| **turn == Turn::Arrival).count() as u64;
            if let Operation::Client(client) = operation {
                let once = self.once(group, entry.index, client, batch, &before);
                held = held.and_then(|()| judge("kv.exactly_once", checks, once));
            }
        }
        self.groups.insert(group, after);
        held
    }

    fn once(
        &mut self,
        group: GroupId,
        index: Index,
        client: &pb::Client,
        batch: &Batch,
        before: &Known,
    ) -> Result<(), Statement> {
        let command = kv::Command::decode(client.command.as_ref()).ok().and_then(|command| command.operation);
        let Some(kv_command::Operation::Execute(execute)) = command else { return Ok(()) };
        self.executions += 1;
        let mut written =
            batch.writes.iter().filter_map(|(key, _)| DataKey::of(key)?.key.strip_prefix(USER_PREFIX));
        let Some(key) = written.next() else { return Ok(()) };
        let (shard, session) = (ShardId(client.shard), execute.client.unwrap_or_default());
        let number = (shard, session.high, session.low, execute.sequence);
        if let Some((first, at)) = self.executed.insert(number, (group, index)) {
            return Err(statement!(
                "{group} applies request {sequence} of a client's session, a write to {key} in shard {shard}, at log index {index}, although {first} has already applied it at index {at}",
                group,
                sequence = execute.sequence,
                key = Key(key),
                shard,
                index,
                first,
                at
            ));
        }
        let offset = serving(before.of(shard)).map_or(0, |tenure| tenure.offset);
        let position = Index(index.0.saturating_add_signed(offset));
        self.effects.extend(execute.mutation.map(|mutation| (position, mutation)));
        Ok(())
    }

    /// Notes that `group` has lost its disks during `config`, and will replay the configs up to that one without data.
    pub fn lose(&mut self, group: GroupId, config: ConfigNum) {
        let known = self.groups.remove(&group).unwrap_or_default();
        let held = known.tenures.values().flatten().filter(|tenure| !is_deleting(tenure));
        self.finished = Some((group, held.map(|tenure| tenure.born - 1).fold(known.adopted.0, u64::min)));
        self.lost = LostEpochs(Some((group, config)));
    }

    /// Takes `group` back to the entry `kept` with the writes of `undo`.
    pub fn rewind(&mut self, group: GroupId, kept: Index, undo: &Batch) {
        let known = self.groups.entry(group).or_default();
        known.seen = kept;
        known.write(undo);
        self.executed.retain(|_, (by, index)| !Exemption::LostRecords.applies(*by == group && *index > kept));
    }

    /// What each group knows.
    pub fn groups(&self) -> &BTreeMap<GroupId, Known> {
        &self.groups
    }

    /// How often each invariant compared something.
    pub fn judged(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.invariants.judged().chain([("kv.exactly_once", self.executions)])
    }
}

/// The moments of migration in this entry.
fn turns(step: &Step<'_>) -> Vec<Turn> {
    let mut turns = Vec::new();
    if step.before.adopted != step.after.adopted {
        turns.push(Turn::Config);
    }
    for (_, before, after) in step.changed() {
        for then in before {
            match after.iter().find(|now| now.born == then.born) {
                None => turns.push(Turn::Deletion),
                Some(now) if is_here(now) && !is_here(then) => turns.push(Turn::Arrival),
                Some(now) if is_deleting(now) && !is_deleting(then) => turns.push(Turn::Release),
                Some(_) => {}
            }
        }
    }
    turns
}

#[cfg(test)]
#[path = "shards_tests.rs"]
mod tests;
