//! ctrler.refused: each config reflects its command, and an invalid command creates no config.
//!
//! Source: MIT 6.824 lab 4A. eRaft accepted a second join of the same group (B18), and moves of nonexistent shards or
//! to nonexistent groups (B9, B10).

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, Placement, SHARDS_MAX};
use eraft_messages::ctrler::change::Change as Of;
use eraft_messages::ctrler::{Change, Group};

use super::Invariant;
use super::configs::{Answer, Asked, Kept, Made, Relocated, Told, pins};
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::diagnosis::words::count;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct Refused {
    judged: u64,
}

impl Invariant for Refused {
    fn judged(&self) -> u64 {
        self.judged
    }

    /// The command must be valid, and the config must be its result.
    fn made(&mut self, made: &Made<'_>) -> Result<(), Statement> {
        self.judged += 1;
        let Made { change, before, config, kept } = made;
        if let Some(why) = nonsense(change, before, kept, ConfigNum(0)) {
            return Err(statement!(
                "accepts a command to {command} and creates config {num}, although {why}",
                command = words::optional_change(change),
                num = config.num,
                why
            ));
        }
        match contradiction(change, before, config, kept) {
            Some(why) => Err(statement!(
                "creates config {num} for a command to {command}, but that config {why}",
                num = config.num,
                command = words::optional_change(change),
                why
            )),
            None => Ok(()),
        }
    }

    fn relocated(&mut self, &Relocated { group, before, config }: &Relocated<'_>) -> Result<(), Statement> {
        check_relocation(group, before, config).map_err(|flaw| {
            statement!(
                "creates config {num} for the new addresses of {group}, but that config {flaw}",
                num = config.num,
                group = GroupId(group.group),
                flaw
            )
        })
    }

    /// A rejected command must be invalid in one of the configs that were the latest at some time since it was given.
    fn told(
        &mut self,
        &Answer { asked, told, floor, oldest, kept, stopping }: &Answer<'_>,
    ) -> Result<(), Statement> {
        let (Asked::Change(change), Told::Refused) = (asked, told) else { return Ok(()) };
        self.judged += 1;
        // Only the first command of all may choose the number of shards. A later one is refused even if it repeats the
        // same number.
        if matches!(change.change, Some(Of::Create(_))) && !kept.is_empty() {
            return Ok(());
        }
        let meets_stop = match &change.change {
            Some(Of::Join(join)) => join.groups.iter().any(|group| stopping.contains(&GroupId(group.group))),
            Some(Of::Rollback(num)) => kept
                .get(&ConfigNum(*num))
                .is_some_and(|to| to.groups.keys().any(|group| stopping.contains(group))),
            _ => false,
        };
        if meets_stop {
            return Ok(());
        }
        let mut configs: Vec<&Config> = kept.range(floor..).map(|(_, config)| config).collect();
        let empty =
            Config::empty(kept.first_key_value().map_or(SHARDS_MAX, |(_, config)| config.shards.len()));
        if configs.is_empty() {
            configs.push(&empty);
        }
        match configs.iter().any(|config| nonsense(change, config, kept, oldest).is_some()) {
            true => Ok(()),
            false => Err(statement!(
                "the controllers reject a command to {command}, although it was valid in every config from \
                 config {first} on",
                command = words::optional_change(change),
                first = configs[0].num
            )),
        }
    }
}

/// Checks that only the addresses of `group`, which may have left, and those of the groups that it displaces have changed.
/// The error is a predicate of `after`.
fn check_relocation(group: &Group, before: &Config, after: &Config) -> Result<(), Statement> {
    let id = GroupId(group.group);
    if after.addresses(id).is_none_or(|listed| listed.as_slice() != group.addresses) {
        return Err(statement!(
            "lists it at {actual} instead of {expected}",
            actual = after.addresses(id).map_or_else(|| "no address".to_owned(), ToString::to_string),
            expected = group.addresses.join(",")
        ));
    }
    if after.shards != before.shards || !after.groups.keys().eq(before.groups.keys()) {
        return Err(statement!(
            "also changes shards or groups: it {change}",
            change = words::difference(after, before)
        ));
    }
    for (other, old) in
        before.groups.iter().filter(|(other, old)| **other != id && after.groups[*other] != **old)
    {
        let mut taken =
            after.groups.iter().filter(|(taker, _)| *taker != other).flat_map(|(_, new)| new.as_slice());
        if !taken.any(|address| old.as_slice().contains(address)) {
            return Err(statement!(
                "also changes the addresses of {other}, which no other group has taken",
                other
            ));
        }
    }
    Ok(())
}

/// Why `change` is invalid after `config`, or `None` if it is valid.
fn nonsense(change: &Change, config: &Config, kept: &Kept, oldest: ConfigNum) -> Option<Statement> {
    let is_joined = |group: u64| config.groups.contains_key(&GroupId(group));
    let of_groups = |groups: &[Group]| -> Option<Statement> {
        let ids: BTreeSet<u64> = groups.iter().map(|group| group.group).collect();
        if ids.is_empty() || ids.contains(&0) || ids.len() != groups.len() {
            return Some("the command names no group, group 0, or a group twice".into());
        }
        let mut taken: BTreeMap<&String, u64> = BTreeMap::new();
        for (group, addresses) in &config.groups {
            let others = addresses.as_slice().iter().filter(|_| !ids.contains(&group.0));
            others.for_each(|address| _ = taken.insert(address, group.0));
        }
        for group in groups {
            if Addresses::new(group.addresses.clone()).is_err() {
                return Some(statement!(
                    "the addresses of {group} are invalid",
                    group = GroupId(group.group)
                ));
            }
            if group.addresses.iter().any(|address| taken.insert(address, group.group).is_some()) {
                return Some(statement!(
                    "an address of {group} is already in use",
                    group = GroupId(group.group)
                ));
            }
        }
        None
    };
    let not_joined = |group: u64| statement!("{group} has not joined", group = GroupId(group));
    let placement = |shard: u64| config.placement(ShardId(shard));
    match change.change.as_ref()? {
        Of::Create(create) => {
            let may = (1..=SHARDS_MAX as u64).contains(&create.shards)
                && kept.len() <= 1
                && config.num == ConfigNum(0);
            (!may).then(|| "that number is out of range, or the number of shards is already set".into())
        }
        Of::Join(join) => {
            let joined = join.groups.iter().find(|group| is_joined(group.group));
            joined
                .map(|group| statement!("{group} has already joined", group = GroupId(group.group)))
                .or_else(|| of_groups(&join.groups))
        }
        Of::Update(update) => {
            let same = update.groups.iter().all(|group| {
                let known = config.groups.get(&GroupId(group.group));
                known.is_some_and(|known| known.as_slice() == group.addresses)
            });
            let stranger = update.groups.iter().find(|group| !is_joined(group.group));
            let why = stranger.map(|group| not_joined(group.group));
            why.or_else(|| same.then(|| "the command changes nothing".into()))
                .or_else(|| of_groups(&update.groups))
        }
        Of::Leave(leave) => {
            let stranger = leave.groups.iter().find(|group| !is_joined(**group));
            let nobody = leave.groups.is_empty().then(|| "the command names no group".into());
            nobody.or_else(|| stranger.map(|group| not_joined(*group)))
        }
        Of::Move(to) => match placement(to.shard) {
            None => Some("that shard does not exist".into()),
            Some(_) if !is_joined(to.group) => Some(not_joined(to.group)),
            Some(at) => (at.pinned && at.owner == Some(GroupId(to.group)))
                .then(|| "the shard is already pinned to that group".into()),
        },
        Of::Unpin(shard) => {
            (!placement(*shard).is_some_and(|at| at.pinned)).then(|| "that shard is not pinned".into())
        }
        Of::Reassign(plan) => {
            let is_valid = |to: &eraft_messages::ctrler::Move| {
                is_joined(to.group) && placement(to.shard).is_some_and(|at| !at.pinned)
            };
            (plan.config != config.num.0 || !plan.moves.iter().all(is_valid)).then(|| {
                statement!("the plan is outdated or has an invalid move at config {num}", num = config.num)
            })
        }
        Of::Resize(plan) if plan.config != config.num.0 => {
            Some(statement!("the latest config is {num}", num = config.num))
        }
        Of::Resize(plan) => nonsense(&plan.unconditional(), config, kept, oldest),
        Of::Stop(_) => Some("such a command creates no config".into()),
        Of::Rollback(num) => {
            let num = ConfigNum(*num);
            match kept.get(&num) {
                None => Some("that config does not exist".into()),
                // It is not known whether the config was still kept at that time.
                Some(_) if num > config.num || num < oldest => {
                    Some("the controllers do not keep that config".into())
                }
                Some(to) => rollback_nonsense(to, config),
            }
        }
    }
}

fn rollback_nonsense(to: &Config, config: &Config) -> Option<Statement> {
    let place = |placement: &Placement| (placement.owner, placement.pinned);
    let groups_same = to.groups.keys().eq(config.groups.keys());
    if groups_same && to.shards.iter().map(place).eq(config.shards.iter().map(place)) {
        return Some("the command changes nothing".into());
    }
    let mut taken = BTreeSet::new();
    let addresses = to.groups.iter().map(|(group, old)| config.groups.get(group).unwrap_or(old));
    let twice = addresses.flat_map(Addresses::as_slice).any(|address| !taken.insert(address.clone()));
    twice.then(|| "two groups would then share an address".into())
}

/// How `config` contradicts `change`, as a predicate, or `None` if it is the command's result.
fn contradiction(change: &Change, before: &Config, config: &Config, kept: &Kept) -> Option<Statement> {
    let mut groups: BTreeMap<GroupId, Vec<String>> =
        before.groups.iter().map(|(group, addresses)| (*group, addresses.as_slice().to_vec())).collect();
    let mut pinned = pins(before);
    match change.change.as_ref()? {
        Of::Create(create) => {
            return (config.shards.len() as u64 != create.shards || config.num != ConfigNum(0)).then(|| {
                statement!(
                    "must be config 0 with {expected}, and has {actual}",
                    expected = count(create.shards as usize, "shard"),
                    actual = config.shards.len()
                )
            });
        }
        Of::Join(new) | Of::Update(new) => {
            groups.extend(new.groups.iter().map(|group| (GroupId(group.group), group.addresses.clone())));
        }
        Of::Leave(leave) => {
            groups.retain(|group, _| !leave.groups.contains(&group.0));
            pinned.retain(|_, group| groups.contains_key(group));
        }
        Of::Move(to) => _ = pinned.insert(ShardId(to.shard), GroupId(to.group)),
        Of::Unpin(shard) => _ = pinned.remove(&ShardId(*shard)),
        Of::Reassign(_) | Of::Stop(_) => {}
        Of::Resize(plan) => return contradiction(&plan.unconditional(), before, config, kept),
        Of::Rollback(num) => {
            let to = kept.get(&ConfigNum(*num))?;
            let mut placements = config.placements().zip(&to.shards);
            if let Some(((shard, is), was)) = placements.find(|((_, is), was)| is.owner != was.owner) {
                return Some(statement!(
                    "assigns shard {shard} to {actual} instead of {expected}",
                    shard,
                    actual = words::group(is.owner),
                    expected = words::group(was.owner)
                ));
            }
            if config.shards.len() != to.shards.len() {
                return Some(words::difference(config, to));
            }
            let address = |group: &GroupId, old: &Addresses| {
                before.groups.get(group).unwrap_or(old).as_slice().to_vec()
            };
            groups = to.groups.iter().map(|(group, old)| (*group, address(group, old))).collect();
            pinned = pins(to);
        }
    }
    let found = config.groups.iter().map(|(group, addresses)| (group, addresses.as_slice()));
    if !found.eq(groups.iter().map(|(group, addresses)| (group, &addresses[..]))) {
        return Some(statement!(
            "lists {actual} instead of {expected}",
            actual = words::listed(&config.groups),
            expected = words::located(groups.iter().map(|(group, addresses)| (*group, &addresses[..])))
        ));
    }
    (pins(config) != pinned).then(|| {
        statement!(
            "pins {actual} instead of {expected}",
            actual = words::pins(&pins(config)),
            expected = words::pins(&pinned)
        )
    })
}
