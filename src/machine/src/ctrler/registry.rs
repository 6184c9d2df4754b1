//! The controllers' record of each shard group's identity and recovery epoch. Shards are handed over only between
//! recorded identities.
//!
//! A record is stored under `i/` and the group number (8 bytes, big endian). It is created by a claim of the group's
//! leader. When the group has left and holds nothing, the record is released: a new group may claim the number, but
//! earlier epochs of the recorded group still may not.
//!
//! The cluster's version floor (`txn/recovery.rs`) is stored under `f` (8 bytes, big endian).

use std::collections::BTreeMap;

use prost::Message as _;

use super::Config;
use super::machine::latest_config;
use super::records::{damaged, load_progress, load_state};
use crate::txn::{floor_after_loss, floor_at};
use crate::view::{Batch, KeyRange, PageLimit, View, ViewError, collect};
use eraft_base::addresses::{ADDRESSES_MAX, Addresses};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::GroupId;
use eraft_messages::ctrler as pb;
use eraft_messages::ctrler::Claim;
use eraft_messages::fencing::Relation;
use eraft_messages::raft::GroupIdentity;

const FLOOR_KEY: &[u8] = b"f";

fn key(group: GroupId) -> Vec<u8> {
    [b"i/", &group.0.to_be_bytes()[..]].concat()
}

fn load(view: &dyn View, group: GroupId) -> Result<pb::Registration, ViewError> {
    let key = key(group);
    let record = view.get(&key)?.unwrap_or_default();
    pb::Registration::decode(&record[..]).map_err(|error| damaged(&key, &error.to_string()))
}

fn put(
    view: &dyn View,
    batch: &mut Batch,
    group: GroupId,
    identity: GroupIdentity,
    released: bool,
) -> Result<(), ViewError> {
    // A rollback can bring back an earlier address, which the group must then recognize as its own.
    let mut record = pb::Registration { released, relocated_in: 0, ..load(view, group)? };
    let replaced = record.identity.replace(identity);
    if !replaced.is_some_and(|replaced| identity.is_exactly(replaced)) {
        record.reporter = 0;
        record.reporter_address.clear();
    }
    save(batch, group, &record);
    Ok(())
}

pub(super) fn save(batch: &mut Batch, group: GroupId, record: &pb::Registration) {
    batch.put(key(group), record.encode_to_vec());
}

fn load_floor(view: &dyn View) -> Result<u64, ViewError> {
    let Some(record) = view.get(FLOOR_KEY)? else { return Ok(0) };
    record
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| damaged(FLOOR_KEY, "the version floor is not 8 bytes long"))
}

/// Raises the version floor for an admitted `report`.
pub(super) fn raise_floor(view: &dyn View, report: &pb::Report, batch: &mut Batch) -> Result<(), ViewError> {
    if report.version == 0 {
        return Ok(());
    }
    let (floor, sender) = (load_floor(view)?, report.sender.unwrap_or_default().of_group());
    let recorded = load(view, GroupId(report.group))?.identity;
    let raised = match report.claim() {
        Claim::None => floor_at(floor, report.version),
        _ if recorded.is_some_and(|recorded| sender.is_exactly(recorded)) => return Ok(()),
        Claim::DataLost => floor_after_loss(floor, report.version),
        // The survivor of a forced recovery may lack a jump. Without a floor, no versions were ahead of the clock.
        Claim::Register if floor != 0 && recorded.is_some_and(|recorded| recorded.id == sender.id) => {
            floor_after_loss(floor, report.version)
        }
        Claim::Register => return Ok(()),
    };
    batch.put(FLOOR_KEY, raised.to_be_bytes());
    Ok(())
}

/// Returns the record of `group` with `addresses` as the latest advertised ones, or `None` unless `sender` is the recorded group.
pub(super) fn with_advertised(
    view: &dyn View,
    group: GroupId,
    sender: GroupIdentity,
    addresses: &Addresses,
) -> Result<Option<pb::Registration>, ViewError> {
    let record = load(view, group)?;
    if !record.current().is_some_and(|recorded| sender.is_exactly(recorded)) {
        return Ok(None);
    }
    let latest = addresses.as_slice();
    let earlier = record.advertised.iter().filter(|address| !latest.contains(address));
    let advertised = latest.iter().chain(earlier).take(2 * ADDRESSES_MAX).cloned().collect();
    Ok(Some(pb::Registration { advertised, ..record }))
}

/// Returns `group` at `addresses`, and the groups that it displaces in `config` at their latest advertised addresses. Groups that have
/// swapped addresses can be updated only together, because no config may list an address twice.
pub(super) fn with_displaced(
    view: &dyn View,
    config: &Config,
    group: GroupId,
    addresses: Addresses,
) -> Result<BTreeMap<GroupId, Addresses>, ViewError> {
    let mut moved = BTreeMap::from([(group, addresses)]);
    loop {
        let is_taken = |address| moved.values().any(|new| new.as_slice().contains(address));
        let mut others = config.groups.iter().filter(|(other, _)| !moved.contains_key(other));
        let Some((other, listed)) = others.find(|(_, listed)| listed.as_slice().iter().any(is_taken)) else {
            return Ok(moved);
        };
        let mut advertised = load(view, *other)?.advertised;
        advertised.truncate(listed.as_slice().len());
        // If that group has not moved, the update is refused.
        let Ok(advertised) = Addresses::new(advertised) else { return Ok(moved) };
        moved.insert(*other, advertised);
    }
}

/// Releases the record of `group`, if it has one.
pub(super) fn release(view: &dyn View, group: GroupId, batch: &mut Batch) -> Result<(), ViewError> {
    if let Some(identity) = load(view, group)?.identity {
        put(view, batch, group, identity, true)?;
    }
    Ok(())
}

/// Checks the sender of `report` against the record, and records its claim if that is allowed. Returns the recorded
/// identity if the report is rejected.
pub(super) fn admit(
    view: &dyn View,
    report: &pb::Report,
    batch: &mut Batch,
    mutants: Mutants,
) -> Result<Result<(), GroupIdentity>, ViewError> {
    let (group, sender) = (GroupId(report.group), report.sender.unwrap_or_default().of_group());
    let record = load(view, group)?;
    if report.claim() == Claim::None || sender.id == 0 {
        return Ok(record.check(sender));
    }
    if let Some(recorded) = record.identity {
        if !sender.may_replace(recorded, record.released || report.claim() == Claim::DataLost) {
            return Ok(Err(recorded));
        }
        mutate!(mutants, (), FencingEpochNotRecorded => return Ok(Ok(())));
    }
    // Members of one branch may have different counters for a while after they were unfenced.
    let same = record.identity.filter(|recorded| sender.relation_to(*recorded) == Relation::Same);
    let epoch = sender.epoch.max(same.unwrap_or_default().epoch);
    put(view, batch, group, GroupIdentity { epoch, ..sender }, false)?;
    Ok(Ok(()))
}

/// Answers a query for the records of `groups`. `controllers` is the identity of the controller group itself.
pub fn look_up(view: &dyn View, groups: &[u64], controllers: GroupIdentity) -> Result<pb::Answer, ViewError> {
    let state = load_state(view)?;
    let (config, progress) = (latest_config(view, &state)?, load_progress(view)?);
    let version_floor = Some(load_floor(view)?).filter(|floor| *floor != 0);
    let mut registry =
        pb::Registry { controllers: Some(controllers), version_floor, ..pb::Registry::default() };
    for group in groups.iter().copied().map(GroupId) {
        let listed = config.groups.get(&group).or(config.left.get(&group));
        let addresses = listed.map(|addresses| addresses.as_slice().to_vec()).unwrap_or_default();
        let active = progress.contains_key(&group);
        registry.groups.push(pb::Registration { group: group.0, addresses, active, ..load(view, group)? });
    }
    let (latest, oldest) = (state.latest.0, state.oldest.0);
    Ok(pb::Answer { latest, oldest, registry: Some(registry), ..pb::Answer::default() })
}

/// Returns the records of all groups.
pub fn all(view: &dyn View) -> Result<pb::Registry, ViewError> {
    let (records, _) =
        collect(view, KeyRange::prefix(b"i/"), PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX })?;
    let groups = records.iter().filter_map(|(key, _)| key.last_chunk().copied().map(u64::from_be_bytes));
    let groups = groups.map(|group| Ok(pb::Registration { group, ..load(view, GroupId(group))? }));
    Ok(pb::Registry { groups: groups.collect::<Result<_, ViewError>>()?, ..pb::Registry::default() })
}
