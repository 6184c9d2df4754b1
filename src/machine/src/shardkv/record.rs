//! The keys and the encoding of a group's records in its state store.

use prost::Message as _;

use super::migrate::{Next, Stage, Tenure, TenureId, Tenures};
use crate::StateDigest;
use crate::ctrler::Config;
use crate::session::OWN_PREFIXES;
use crate::view::{Batch, KeyRange, PageLimit, Pair, View, ViewError, collect};
use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_messages::{self as proto, shardkv as pb};

const ADOPTED_KEY: &[u8] = b"n";
const CONFIG_KEY: &[u8] = b"c";
const TENURES_PREFIX: &[u8] = b"h/";
const DATA_PREFIX: &[u8] = b"d/";
const JOURNAL_STATE_PREFIX: &[u8] = b"m/";
/// Journals sort last, so that no scan of other records runs into their tombstones.
const JOURNAL_PREFIX: &[u8] = b"x/";

/// A group's progress in adopting configs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Adopted {
    /// The last config; 0 before the first.
    pub config: ConfigNum,
    /// The number of shards of the cluster; 0 before the first config.
    pub shards: usize,
    /// Every key version that the group assigns is higher.
    pub version_floor: u64,
}

pub(super) fn load_adopted(view: &dyn View) -> Result<Adopted, ViewError> {
    let Some(record) = view.peek(ADOPTED_KEY)? else { return Ok(Adopted::default()) };
    let adopted =
        pb::Adopted::decode(&record[..]).map_err(|error| damaged(ADOPTED_KEY, &error.to_string()))?;
    let shards = usize::try_from(adopted.shards).map_err(|_| damaged(ADOPTED_KEY, "too many shards"))?;
    Ok(Adopted { config: ConfigNum(adopted.config), shards, version_floor: adopted.version_floor })
}

pub(super) fn save_adopted(Adopted { config, shards, version_floor }: Adopted, batch: &mut Batch) {
    let adopted = pb::Adopted { config: config.0, shards: shards as u64, version_floor };
    batch.put(ADOPTED_KEY, adopted.encode_to_vec());
}

pub(super) fn save_config(before: Adopted, config: &Config, encoded: &[u8], batch: &mut Batch) {
    assert!(config.num > before.config, "config {} would be adopted after {}", config.num, before.config);
    save_adopted(Adopted { config: config.num, shards: config.shards.len(), ..before }, batch);
    batch.put(CONFIG_KEY, encoded);
}

pub(super) fn load_config(view: &dyn View) -> Result<Option<Config>, ViewError> {
    let decode = |record: Vec<u8>| decode_config(&record).map_err(|error| damaged(CONFIG_KEY, &error));
    view.get(CONFIG_KEY)?.map(decode).transpose()
}

/// Decodes a config, which has the same encoding in the log and in the store.
pub(super) fn decode_config(bytes: &[u8]) -> Result<Config, String> {
    proto::ctrler::Config::decode(bytes).map_err(|error| error.to_string())?.try_into()
}

/// The prefix of the group's data of `shard` since config `born`.
pub(super) fn data_prefix(shard: ShardId, born: ConfigNum) -> Vec<u8> {
    [DATA_PREFIX, &shard_bytes(shard), &born.0.to_be_bytes()].concat()
}

/// The key of the state of the journal of that data.
pub(super) fn journal_key(shard: ShardId, born: ConfigNum) -> Vec<u8> {
    [JOURNAL_STATE_PREFIX, &shard_bytes(shard), &born.0.to_be_bytes()].concat()
}

/// The prefix of that journal's entries.
pub(super) fn journal_prefix(shard: ShardId, born: ConfigNum) -> Vec<u8> {
    [JOURNAL_PREFIX, &shard_bytes(shard), &born.0.to_be_bytes()].concat()
}

/// Disjoint prefixes that cover all keys in `view` except those of users.
pub(super) fn own_prefixes(view: &dyn View) -> Result<Vec<Vec<u8>>, ViewError> {
    let of_group = [ADOPTED_KEY, CONFIG_KEY, TENURES_PREFIX, JOURNAL_STATE_PREFIX, JOURNAL_PREFIX];
    let mut prefixes = of_group.map(<[u8]>::to_vec).to_vec();
    for (shard, tenures) in load_all_tenures(view)? {
        for data in tenures.0.keys().map(|born| data_prefix(shard, *born)) {
            prefixes.extend(OWN_PREFIXES.iter().map(|own| [&data, *own].concat()));
        }
    }
    Ok(prefixes)
}

/// The prefix of all data of `shard` at the group.
#[cfg(any(test, feature = "mutants", feature = "testing"))]
pub(super) fn shard_prefix(shard: ShardId) -> Vec<u8> {
    [DATA_PREFIX, &shard_bytes(shard)[..]].concat()
}

fn tenures_key(shard: ShardId) -> Vec<u8> {
    [TENURES_PREFIX, &shard_bytes(shard)[..]].concat()
}

fn shard_bytes(shard: ShardId) -> [u8; 2] {
    u16::try_from(shard.0).expect("the machine looks at the number of shards first").to_be_bytes()
}

pub(super) fn load_tenures(view: &dyn View, shard: ShardId) -> Result<Tenures, ViewError> {
    let key = tenures_key(shard);
    view.peek(&key)?.map_or_else(|| Ok(Tenures::default()), |record| decode_tenures(&key, &record))
}

/// Reads the tenures of all shards that have any, in ascending order.
pub(super) fn load_all_tenures(view: &dyn View) -> Result<Vec<(ShardId, Tenures)>, ViewError> {
    let limit = PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX };
    let (records, _) = collect(view, KeyRange::prefix(TENURES_PREFIX), limit)?;
    let of = |(key, record): Pair| {
        let shard =
            shard_of_tenures_key(&key).ok_or_else(|| damaged(&key, "the key contains no valid shard ID"))?;
        Ok((shard, decode_tenures(&key, &record)?))
    };
    records.into_iter().map(of).collect()
}

fn decode_tenures(key: &[u8], record: &[u8]) -> Result<Tenures, ViewError> {
    let tenures = pb::Tenures::decode(record).map_err(|error| damaged(key, &error.to_string()))?;
    let tenures = tenures.tenures.into_iter().map(|tenure| {
        let tenure = decode(tenure).ok_or_else(|| damaged(key, "a shard ownership record is incomplete"))?;
        Ok((tenure.born, tenure))
    });
    Ok(Tenures(tenures.collect::<Result<_, ViewError>>()?))
}

/// Writes `tenures` if they differ from `before`. If there are none left, removes the record.
pub(super) fn save_tenures(shard: ShardId, before: &Tenures, tenures: &Tenures, batch: &mut Batch) {
    if tenures == before {
        return;
    }
    let mut earlier = tenures.0.values().rev().skip(1);
    assert!(
        earlier.all(|tenure| matches!(tenure.next, Next::Group(_))),
        "two tenures of shard {shard} would be open"
    );
    for old in before.0.values() {
        match tenures.0.get(&old.born) {
            Some(new) => assert!(
                !matches!(old.next, Next::Group(_)) || new.next == old.next,
                "the successor of a tenure of shard {shard} would change"
            ),
            None => assert!(
                old.stage == Stage::Deleting || old.content == StateDigest::default(),
                "shard {shard} would be forgotten before its handover is confirmed"
            ),
        }
    }
    if tenures.0.is_empty() {
        batch.delete(tenures_key(shard));
        return;
    }
    let record = pb::Tenures { tenures: tenures.0.values().map(encode).collect() };
    batch.put(tenures_key(shard), record.encode_to_vec());
}

pub(super) fn damaged(key: &[u8], reason: &str) -> ViewError {
    // The stored key may contain a user's key.
    let key = crate::view::redacted(key);
    ViewError(format!(
        "the record at key `{key}` of the state store is corrupt: {reason}; rebuild this replica's state \
         store"
    ))
}

fn encode(tenure: &Tenure) -> pb::Tenure {
    use pb::tenure as part;
    pb::Tenure {
        born: tenure.born.0,
        epoch: tenure.epoch.0,
        source: tenure.source.map(Into::into),
        stage: Some(match &tenure.stage {
            Stage::Pulling(after) => part::Stage::Pulling(after.clone().into()),
            Stage::Here => part::Stage::Here(true),
            Stage::Leaving => part::Stage::Leaving(true),
            Stage::Deleting => part::Stage::Deleting(true),
        }),
        next: match tenure.next {
            Next::Stays => None,
            Next::Nobody => Some(part::Next::Nobody(true)),
            Next::Group(tenure) => Some(part::Next::Group(tenure.into())),
        },
        source_told: tenure.source_told,
        content: Some(tenure.content.into()),
        user_keys: tenure.user_keys,
        offset: tenure.offset,
        frozen: tenure.frozen,
        deleted_to: tenure.deleted_to.clone().into(),
        source_at: tenure.source_at.as_ref().map_or_else(Vec::new, |at| at.as_slice().to_vec()),
    }
}

fn decode(record: pb::Tenure) -> Option<Tenure> {
    use pb::tenure as part;
    let source_at = match record.source_at.is_empty() {
        true => None,
        false => Some(Addresses::new(record.source_at).ok()?),
    };
    Some(Tenure {
        source_at,
        born: ConfigNum(record.born),
        epoch: ConfigNum(record.epoch),
        source: record.source.map(Into::into),
        stage: match record.stage? {
            part::Stage::Pulling(after) => Stage::Pulling(after.into()),
            part::Stage::Here(_) => Stage::Here,
            part::Stage::Leaving(_) => Stage::Leaving,
            part::Stage::Deleting(_) => Stage::Deleting,
        },
        next: match record.next {
            None => Next::Stays,
            Some(part::Next::Nobody(_)) => Next::Nobody,
            Some(part::Next::Group(tenure)) => Next::Group(tenure.into()),
        },
        source_told: record.source_told,
        content: record.content?.into(),
        user_keys: record.user_keys,
        offset: record.offset,
        frozen: record.frozen,
        deleted_to: record.deleted_to.into(),
    })
}

impl From<TenureId> for pb::TenureId {
    fn from(tenure: TenureId) -> Self {
        Self { group: tenure.group.0, epoch: tenure.epoch.0 }
    }
}

impl From<pb::TenureId> for TenureId {
    fn from(tenure: pb::TenureId) -> Self {
        Self { group: GroupId(tenure.group), epoch: ConfigNum(tenure.epoch) }
    }
}

impl From<StateDigest> for pb::Content {
    fn from(content: StateDigest) -> Self {
        Self { hash: content.hash, keys: content.keys, bytes: content.bytes }
    }
}

impl From<pb::Content> for StateDigest {
    fn from(content: pb::Content) -> Self {
        Self { hash: content.hash, keys: content.keys, bytes: content.bytes }
    }
}

/// Splits a key of a shard's data into the shard, the config that brought it here, and the key within the shard; `None`
/// for other keys. For observers of the machine.
pub fn data_of_key(key: &[u8]) -> Option<(ShardId, ConfigNum, &[u8])> {
    let (shard, rest) = key.strip_prefix(DATA_PREFIX)?.split_first_chunk()?;
    let (born, rest) = rest.split_first_chunk()?;
    Some((ShardId(u16::from_be_bytes(*shard).into()), ConfigNum(u64::from_be_bytes(*born)), rest))
}

/// Whether the data of `shard` from the data epoch `born` is complete, and has not been frozen for another group.
pub fn is_current_copy(view: &dyn View, shard: ShardId, born: ConfigNum) -> Result<bool, ViewError> {
    Ok(load_tenures(view, shard)?.0.get(&born).is_some_and(|tenure| match tenure.stage {
        Stage::Here => !matches!(tenure.next, Next::Group(_)),
        Stage::Leaving => true,
        Stage::Pulling(_) | Stage::Deleting => false,
    }))
}

/// Returns the shard whose tenures are stored under `key`. They change with every write to the shard, and with its migration.
pub fn shard_of_tenures_key(key: &[u8]) -> Option<ShardId> {
    Some(ShardId(u16::from_be_bytes(key.strip_prefix(TENURES_PREFIX)?.try_into().ok()?).into()))
}
