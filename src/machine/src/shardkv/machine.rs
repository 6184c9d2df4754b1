//! The state machine of a shard group. It applies client commands to the shards that it serves, and migration steps.
//!
//! Invariants:
//! - a client command takes effect only in the tenure that is served at its log position; its writes, the cached reply
//!   and the shard's checksum are written in one batch;
//! - every migration step names a shard and a config, and is idempotent;
//! - configs are adopted one at a time and in order; `adopt.rs` describes when one may be skipped;
//! - an invalid command writes nothing and is rejected identically on every replica.

use prost::Message as _;

use super::chunk::check;
use super::live::{Journal, clearing};
use super::migrate::{ChunkSummary, NotServed, Stage, TenureId, Tenures};
use super::query::{ShardAnswer, ShardQuery};
use super::record::{
    Adopted, damaged, data_of_key, data_prefix, load_adopted, load_tenures, own_prefixes, save_adopted,
    save_tenures,
};
use crate::ctrler::shard_of;
use crate::kv::{KvLimits, KvMachine, KvReply, LimitError, USER_PREFIX};
use crate::session::SessionCommand;
use crate::txn::{Recovery, floor_at};
use crate::view::{Batch, KeyRange, PageLimit, PageLimitExt as _, View, ViewError, Within, collect};
use crate::{StateDigest, StateMachine, hash_delta};
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::Position;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId};
use eraft_messages::shardkv::{self as pb, command};

/// The maximum number of pairs that one deletion step removes.
pub const DELETE_PAIRS_MAX: usize = 1 << 10;

/// A deletion step ends once it has read this many bytes.
pub const DELETE_BYTES_MAX: usize = 1 << 20;

pub(super) const DELETE_LIMIT: PageLimit =
    PageLimit { pairs_max: DELETE_PAIRS_MAX, bytes_max: DELETE_BYTES_MAX };

/// The error for a key that belongs to another shard. Do not change it: clients recognize it by its text, which is also
/// part of the replicated state.
pub const OTHER_SHARD: &str = "the key is of another shard";

/// The state machine of one group; see [`super`] for its keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShardMachine {
    pub group: GroupId,
    pub kv: KvMachine,
    pub(super) mutants: Mutants,
}

/// The reply to the proposer of an entry.
#[derive(Clone, Debug, PartialEq)]
pub enum ShardReply {
    /// The reply to a client's command: the result, and the shard's position at which it was given.
    Kv(KvReply, u64),
    /// The reply to a client's command for a shard that is not served here.
    NotServed {
        /// The reason.
        why: NotServed,
        /// The config that this group has adopted. If the group is still pulling the shard, the last one that assigned
        /// the shard to it.
        config: ConfigNum,
    },
    /// The reply to a proposed config: the config that is adopted after this entry.
    Adopted(ConfigNum),
    /// The reply to a chunk: whether this entry has added it.
    Inserted(bool),
    /// The reply to any other migration step: the step was completed by this entry or an earlier one. For the
    /// last chunk of a live copy, it means that the checksums differ and the copy restarts.
    Done,
    /// Nothing was done, for this reason.
    Refused(String),
}

impl ShardMachine {
    /// Creates the state machine of `group`. The node includes `limits` in each command that it proposes.
    pub fn new(group: GroupId, limits: KvLimits, mutants: Mutants) -> Result<Self, LimitError> {
        Ok(Self { group, kv: KvMachine::new(limits, mutants)?, mutants })
    }

    fn client(
        &self,
        view: &dyn View,
        at: Position,
        shard: u64,
        command: &[u8],
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let command = match SessionCommand::parse(command) {
            Ok(command) => command,
            Err(detail) => return Ok(ShardReply::Refused(detail.to_owned())),
        };
        let adopted = load_adopted(view)?;
        let Some(shard) = known(shard, &adopted) else {
            return Ok(ShardReply::NotServed { why: NotServed::Elsewhere, config: adopted.config });
        };
        if command.keys().any(|key| shard_of(key, adopted.shards) != shard) {
            return Ok(ShardReply::Refused(OTHER_SHARD.to_owned()));
        }
        self.write_served(view, at, (shard, &adopted), batch, |within, place, born| {
            let (writes, reply) =
                self.kv.apply_parsed(within, place, (shard.0, born.0), adopted.version_floor, command)?;
            Ok((writes, ShardReply::Kv(reply, place.index.0)))
        })
    }

    /// Applies a forced recovery to every shard that the group serves.
    fn recover(
        &self,
        view: &dyn View,
        at: Position,
        recovery: Recovery,
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let adopted = load_adopted(view)?;
        for shard in (0..).map_while(|shard| known(shard, &adopted)) {
            self.write_served(view, at, (shard, &adopted), batch, |within, _, _| {
                Ok((recovery.apply(within, adopted.version_floor, self.mutants)?, ShardReply::Done))
            })?;
        }
        Ok(ShardReply::Done)
    }

    /// Changes the data of a shard, if the group serves it. `write` gets the data, its position and its data epoch.
    fn write_served(
        &self,
        view: &dyn View,
        at: Position,
        (shard, adopted): (ShardId, &Adopted),
        batch: &mut Batch,
        write: impl FnOnce(&dyn View, Position, ConfigNum) -> Result<(Batch, ShardReply), ViewError>,
    ) -> Result<ShardReply, ViewError> {
        let mut tenures = load_tenures(view, shard)?;
        let before = tenures.clone();
        let tenure = match tenures.served(true, self.mutants) {
            Ok(tenure) => tenure,
            Err(why) => {
                return Ok(ShardReply::NotServed { why, config: tenures.reported_config(adopted.config) });
            }
        };
        let (born, position) = (tenure.born, tenure.position(at.index.0));
        let prefix = data_prefix(shard, born);
        let within = Within::new(view, &prefix);
        let place = Position { index: Index(position), term: at.term };
        let (writes, reply) = write(&within, place, born)?;
        let (delta, users) = crate::split_deltas(&within, &writes, |key| key.starts_with(USER_PREFIX))?;
        if let Some(tenure) = tenures.0.get_mut(&born) {
            tenure.content = tenure.content.after(delta);
            tenure.user_keys = tenure.user_keys.saturating_add_signed(users.keys);
            if tenure.stage == Stage::Leaving
                && let Some(journal) = Journal::load(view, shard, born)?
            {
                journal.record(view, &writes, tenure.content.keys, self.mutants, batch)?;
            }
        }
        batch.extend_within(&prefix, writes);
        save_tenures(shard, &before, &tenures, batch);
        Ok(reply)
    }

    fn insert(
        &self,
        view: &dyn View,
        at: Position,
        insert: &pb::Insert,
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let Some(shard) = known(insert.shard, &load_adopted(view)?) else { return Ok(unknown_shard()) };
        let Some(chunk) = &insert.chunk else {
            return Ok(ShardReply::Refused("the command to insert shard data contains no chunk".to_owned()));
        };
        let born = ConfigNum(insert.born);
        if let Err(detail) = check(shard, TenureId { group: self.group, epoch: born }, chunk) {
            return Ok(ShardReply::Refused(detail.to_owned()));
        }
        if let Some(live) = &chunk.live {
            return self.insert_live(view, at.index, (shard, born), (chunk, live), batch);
        }
        let before = load_tenures(view, shard)?;
        let mut tenures = before.clone();
        let prefix = data_prefix(shard, born);
        let mut writes = Batch::new();
        for pair in &chunk.pairs {
            writes.put(pair.key.clone(), pair.value.clone());
        }
        let summary = ChunkSummary {
            after: &chunk.after,
            last: chunk.pairs.last().map(|pair| &pair.key[..]),
            adds: hash_delta(&Within::new(view, &prefix), &writes)?,
            whole: chunk.whole.map(|whole| (whole.content.unwrap_or_default().into(), whole.position)),
        };
        Ok(match tenures.insert(born, &summary, at.index.0, self.mutants) {
            Ok(true) => {
                if let Some(tenure) = tenures.0.get_mut(&born) {
                    tenure.user_keys += users_in(&writes);
                }
                batch.extend_within(&prefix, writes);
                save_tenures(shard, &before, &tenures, batch);
                ShardReply::Inserted(true)
            }
            Ok(false) => ShardReply::Inserted(false),
            Err(detail) => ShardReply::Refused(format!("shard {shard}: {detail}")),
        })
    }

    /// Deletes the first of the remaining pairs of a shard, after the confirmation or before a live copy restarts.
    fn delete(
        &self,
        view: &dyn View,
        delete: pb::Delete,
        batch: &mut Batch,
    ) -> Result<ShardReply, ViewError> {
        let Some(shard) = known(delete.shard, &load_adopted(view)?) else { return Ok(unknown_shard()) };
        let born = ConfigNum(delete.born);
        let before = load_tenures(view, shard)?;
        let mut tenures = before.clone();
        if let Some(tenure) = tenures.0.get_mut(&born)
            && let Stage::Pulling(after) = &tenure.stage
            && let Some(cursor) = clearing(after)
        {
            Self::clear(view, shard, tenure, cursor, batch)?;
            save_tenures(shard, &before, &tenures, batch);
        }
        let Some(tenure) = before.0.get(&born).filter(|tenure| tenure.stage == Stage::Deleting) else {
            return Ok(ShardReply::Done);
        };
        // The journal goes first, because the tenure is forgotten with the last of its data.
        if let Some(journal) = Journal::load(view, shard, born)?
            && !journal.delete(view, batch)?
        {
            return Ok(ShardReply::Done);
        }
        let prefix = mutate!(self.mutants, data_prefix(shard, born),
            ShardkvDeleteReturned => super::record::shard_prefix(shard));
        let within = Within::new(view, &prefix);
        let everything = KeyRange::all();
        let range = match &tenure.deleted_to[..] {
            [] => everything,
            deleted_to => everything.after(deleted_to),
        };
        let (pairs, all) = collect(&within, range, DELETE_LIMIT.lowered(Limit::ShardDeletion))?;
        let last = pairs.last().map(|(key, _)| key.clone());
        let mut writes = Batch::new();
        for (key, _) in pairs {
            writes.delete(key);
        }
        let content = tenure.content.after(hash_delta(&within, &writes)?);
        let content = mutate!(self.mutants, content, ShardkvDeleteReturned if all => StateDigest::default());
        if all && content != StateDigest::default() {
            return Err(damaged(&prefix, "the deleted shard data does not match its recorded checksum"));
        }
        if let Some(tenure) = tenures.0.get_mut(&born) {
            tenure.user_keys = tenure.user_keys.saturating_sub(users_in(&writes));
        }
        let (content, writes) = mutate!(self.mutants, (content, writes),
            ShardkvNeverDeletes => (StateDigest::default(), Batch::new()));
        tenures.deleted(born, last, content);
        batch.extend_within(&prefix, writes);
        save_tenures(shard, &before, &tenures, batch);
        Ok(ShardReply::Done)
    }

    /// Changes the tenures of one shard and writes only these.
    fn change(
        &self,
        view: &dyn View,
        shard: u64,
        batch: &mut Batch,
        change: impl FnOnce(&mut Tenures, &Adopted) -> Result<(), String>,
    ) -> Result<ShardReply, ViewError> {
        let adopted = load_adopted(view)?;
        let Some(shard) = known(shard, &adopted) else { return Ok(unknown_shard()) };
        let before = load_tenures(view, shard)?;
        let mut tenures = before.clone();
        if let Err(detail) = change(&mut tenures, &adopted) {
            return Ok(ShardReply::Refused(format!("shard {shard}: {detail}")));
        }
        // An empty shard is forgotten without a deletion step. Its journal has no entries, but has a state.
        for born in before.0.keys().filter(|born| !tenures.0.contains_key(born)) {
            if let Some(journal) = Journal::load(view, shard, *born)? {
                journal.delete(view, batch)?;
            }
        }
        save_tenures(shard, &before, &tenures, batch);
        Ok(ShardReply::Done)
    }
}

impl StateMachine for ShardMachine {
    type Reply = ShardReply;
    type Query = ShardQuery;
    type Answer = ShardAnswer;

    fn apply(&self, view: &dyn View, at: Position, command: &[u8]) -> Result<(Batch, ShardReply), ViewError> {
        use command::Operation as To;
        let mut batch = Batch::new();
        let operation = pb::Command::decode(command).ok().and_then(|command| command.operation);
        let reply = match &operation {
            None => match Recovery::decode(command) {
                Some(recovery) => self.recover(view, at, recovery, &mut batch)?,
                None => ShardReply::Refused("the command does not decode".to_owned()),
            },
            Some(To::Client(client)) => self.client(view, at, client.shard, &client.command, &mut batch)?,
            Some(To::Adopt(adopt)) => self.adopt(view, at, adopt, &mut batch)?,
            Some(To::Freeze(freeze)) => {
                self.change(view, freeze.shard, &mut batch, |tenures, _| match freeze.by {
                    Some(by) => tenures.freeze(ConfigNum(freeze.epoch), by.into(), at.index.0),
                    None => Err("nobody pulls".to_owned()),
                })?
            }
            Some(To::Track(track)) => self.track(view, track, &mut batch)?,
            Some(To::Insert(insert)) => self.insert(view, at, insert, &mut batch)?,
            Some(To::Confirm(confirm)) => {
                self.change(view, confirm.shard, &mut batch, |tenures, adopted| match confirm.by {
                    Some(by) => {
                        let epoch = ConfigNum(confirm.epoch);
                        mutate!(self.mutants, (), ShardkvStaleConfirmation => delete_latest_if_forgotten(tenures, epoch));
                        tenures.confirm(epoch, by.into(), adopted.config)
                    }
                    None => Err("nobody confirms".to_owned()),
                })?
            }
            Some(To::Told(confirmed)) => self.change(view, confirmed.shard, &mut batch, |tenures, _| {
                tenures.confirmed(ConfigNum(confirmed.born));
                Ok(())
            })?,
            Some(To::Delete(delete)) => self.delete(view, *delete, &mut batch)?,
            Some(To::VersionFloor(floor)) => {
                let adopted = load_adopted(view)?;
                let version_floor = floor_at(adopted.version_floor, *floor);
                save_adopted(Adopted { version_floor, ..adopted }, &mut batch);
                ShardReply::Done
            }
        };
        let is_rejected = matches!(reply, ShardReply::Refused(_) | ShardReply::NotServed { .. });
        debug_assert!(!is_rejected || batch.is_empty(), "a rejected command writes: {reply:?}");
        Ok((batch, reply))
    }

    fn read(&self, view: &dyn View, query: &ShardQuery) -> Result<ShardAnswer, ViewError> {
        self.answer(view, query)
    }

    fn is_own(key: &[u8]) -> bool {
        data_of_key(key).is_none_or(|(_, _, key)| !key.starts_with(USER_PREFIX))
    }

    fn own_prefixes_in(view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError> {
        own_prefixes(view)
    }
}

/// Returns the number of users' keys in a batch.
fn users_in(batch: &Batch) -> u64 {
    batch.writes.iter().filter(|(key, _)| key.starts_with(USER_PREFIX)).count() as u64
}

/// Returns the shard with this number, if the cluster has it.
pub(super) fn known(shard: u64, adopted: &Adopted) -> Option<ShardId> {
    (shard < adopted.shards as u64).then_some(ShardId(shard))
}

pub(super) fn unknown_shard() -> ShardReply {
    ShardReply::Refused("there is no such shard".to_owned())
}

/// The incorrect code of a mutant: applies the confirmation of a forgotten tenure to the one that is served now.
#[cfg(feature = "mutants")]
fn delete_latest_if_forgotten(tenures: &mut Tenures, epoch: ConfigNum) {
    if tenures.of_epoch(epoch).is_none()
        && let Some(latest) = tenures.0.values_mut().next_back().filter(|latest| latest.stage == Stage::Here)
    {
        latest.stage = Stage::Deleting;
    }
}

#[cfg(test)]
mod tests {
    /// Clients, including older versions, recognize this error by its text.
    #[test]
    fn other_shard_error_text_is_stable() {
        assert_eq!(super::OTHER_SHARD, "the key is of another shard");
    }
}
