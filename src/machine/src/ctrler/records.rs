//! The records of the controllers in the state store.
//!
//! | key | value |
//! |---|---|
//! | `c/` config, 8 bytes big endian | [`pb::Config`] |
//! | `g/` group, 8 bytes big endian | [`pb::Progress`] of a group that needs configs |
//! | `h/` shard, 8 bytes big endian | the shard's latest handover that has ended, see `handovers.rs` |
//! | `i/` group, 8 bytes big endian | the group's identity, see `registry.rs` |
//! | `m` | [`pb::State`]; absent until the first command that is accepted |
//! | `p/` group, 8 bytes big endian | [`pb::Stops`] of a group that has pending stops, see `stops.rs` |
//! | `s/` …, `t` | sessions, see [`crate::session`] |

use std::collections::BTreeMap;

use prost::Message as _;

use super::config::{Config, SHARDS_DEFAULT};
use crate::view::{Batch, KeyRange, PageLimit, PageLimitExt as _, View, ViewError};
use eraft_base::limits::Limit;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_messages::ctrler as pb;

const CONFIG_PREFIX: &[u8] = b"c/";
const PROGRESS_PREFIX: &[u8] = b"g/";
const STATE_KEY: &[u8] = b"m";

/// The page size for reading the table of groups.
const PAGE: PageLimit = PageLimit { pairs_max: 256, bytes_max: 64 << 10 };

/// The range of the kept configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub latest: ConfigNum,
    /// The oldest one that is kept.
    pub oldest: ConfigNum,
    /// False before the first command is accepted. Until then the number of shards may still be chosen.
    pub created: bool,
}

impl State {
    pub(super) fn keeps(&self, num: ConfigNum) -> bool {
        (self.oldest..=self.latest).contains(&num)
    }
}

pub(super) fn load_state(view: &dyn View) -> Result<State, ViewError> {
    let Some(record) = view.get(STATE_KEY)? else {
        return Ok(State { latest: ConfigNum(0), oldest: ConfigNum(0), created: false });
    };
    let state = pb::State::decode(&record[..]).map_err(|error| damaged(STATE_KEY, &error.to_string()))?;
    Ok(State { latest: ConfigNum(state.latest), oldest: ConfigNum(state.oldest), created: true })
}

pub(super) fn put_state(batch: &mut Batch, state: State) {
    assert!(state.oldest <= state.latest, "the latest config would be discarded");
    let record = pb::State { latest: state.latest.0, oldest: state.oldest.0 };
    batch.put(STATE_KEY, record.encode_to_vec());
}

/// Config `num`, if it is kept.
pub(super) fn load_config(
    view: &dyn View,
    state: &State,
    num: ConfigNum,
) -> Result<Option<Config>, ViewError> {
    if !state.keeps(num) {
        return Ok(None);
    }
    if !state.created {
        return Ok(Some(Config::empty(SHARDS_DEFAULT)));
    }
    let key = config_key(num);
    let record = view.get(&key)?.ok_or_else(|| damaged(&key, "the shard config is missing"))?;
    let config = pb::Config::decode(&record[..]).map_err(|error| damaged(&key, &error.to_string()))?;
    let config = Config::try_from(config).map_err(|error| damaged(&key, &error))?;
    match config.num == num {
        true => Ok(Some(config)),
        false => Err(damaged(&key, &format!("it holds the wrong shard config, number {}", config.num))),
    }
}

pub(super) fn put_config(batch: &mut Batch, config: &Config) {
    batch.put(config_key(config.num), pb::Config::from(config).encode_to_vec());
}

pub(super) fn delete_config(batch: &mut Batch, num: ConfigNum) {
    batch.delete(config_key(num));
}

/// The progress of a group that needs configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// The latest config that the group has adopted.
    pub reached: ConfigNum,
    /// The oldest config to keep for it. This is before `reached` while the group receives a shard: if either side of that
    /// handover loses its disks, it learns of the handover only by replaying the config that began it.
    pub needed: ConfigNum,
}

impl Progress {
    /// Returns the progress after `report`. A delayed report takes nothing back.
    pub(super) fn after(self, report: &pb::Report) -> Self {
        let needed = match report.receiving_since {
            0 => report.reached,
            since => since.min(report.reached),
        };
        Self {
            reached: self.reached.max(ConfigNum(report.reached)),
            needed: self.needed.max(ConfigNum(needed)),
        }
    }
}

/// The groups that need configs.
pub(super) fn load_progress(view: &dyn View) -> Result<BTreeMap<GroupId, Progress>, ViewError> {
    let mut range = KeyRange::prefix(PROGRESS_PREFIX);
    let mut groups = BTreeMap::new();
    loop {
        let page = view.page(&range, PAGE.lowered(Limit::StoragePage))?;
        let Some((last, _)) = page.last() else { return Ok(groups) };
        range = range.after(last);
        for (key, record) in &page {
            let group = key[PROGRESS_PREFIX.len()..].try_into().map(u64::from_be_bytes);
            let group = group.map_err(|_| damaged(key, "the key contains no valid group ID"))?;
            let progress =
                pb::Progress::decode(&record[..]).map_err(|error| damaged(key, &error.to_string()))?;
            let reached = ConfigNum(progress.reached);
            groups.insert(
                GroupId(group),
                Progress { reached, needed: progress.needed.map_or(reached, ConfigNum) },
            );
        }
    }
}

pub(super) fn put_progress(batch: &mut Batch, group: GroupId, Progress { reached, needed }: Progress) {
    // Without an unfinished handover, the record has the same bytes as on members of earlier versions.
    let record = pb::Progress { reached: reached.0, needed: (needed != reached).then_some(needed.0) };
    batch.put(progress_key(group), record.encode_to_vec());
}

pub(super) fn delete_progress(batch: &mut Batch, group: GroupId) {
    batch.delete(progress_key(group));
}

fn config_key(num: ConfigNum) -> Vec<u8> {
    [CONFIG_PREFIX, &num.0.to_be_bytes()].concat()
}

fn progress_key(group: GroupId) -> Vec<u8> {
    [PROGRESS_PREFIX, &group.0.to_be_bytes()].concat()
}

pub(super) fn damaged(key: &[u8], reason: &str) -> ViewError {
    let key = key.escape_ascii();
    ViewError(format!(
        "the record at key `{key}` of the state store is corrupt: {reason}; rebuild this replica's state \
         store"
    ))
}

/// Decodes a pair of the state store as a config and its number; `None` if the pair holds something else. For observers
/// of the machine.
pub fn config_of_pair(key: &[u8], value: &[u8]) -> Option<Result<Config, String>> {
    key.strip_prefix(CONFIG_PREFIX)?;
    let config = pb::Config::decode(value).map_err(|error| error.to_string());
    Some(config.and_then(Config::try_from))
}
