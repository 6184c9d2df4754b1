//! Decides whether one measurement calls for more or fewer groups. Pure.
//!
//! Loads are in units of one group's capacity. A cluster of n groups grows above a load of n, and shrinks below
//! `SHRINK_BELOW` × (n - 1). Neither change can therefore undo the other under a steady load.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use bytesize::ByteSize;

use super::{Load, Plan, RebalanceOptions};
use crate::Error;
use eraft_base::addresses::Addresses;
use eraft_base::types::GroupId;
use eraft_machine::ctrler::{Change, Config};

/// A group leaves only if the remaining groups would use at most this fraction of their capacity.
const SHRINK_BELOW: f64 = 0.7;

/// A change may fill a group up to this fraction of its quota or disk space.
const FILL_MAX: f64 = 0.8;

/// The options of a [`Scaler`](super::Scaler).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct ScaleOptions {
    /// The only groups that may be added or removed, with their addresses. They join in this order and leave in reverse.
    pub standby: Vec<(GroupId, Addresses)>,
    /// The requests per second that one group should serve.
    pub group_requests: Option<NonZeroU64>,
    /// The bytes that one group should store.
    pub group_bytes: Option<NonZeroU64>,
    /// The duration of one measurement. The default is 10 seconds.
    pub window: Duration,
    /// How long the load must stay low before a group leaves. It is at least three windows. The default is 10 minutes.
    pub scale_in_after: Duration,
    /// The time limit of a start or stop command, and then for a started group to become ready. The default is 5 minutes.
    pub command_timeout: Duration,
    /// Whether a start command can bring a group up. If not, no join waits for a group that is down. The default is true.
    pub starts_groups: bool,
    /// Whether groups are stopped after they have left. The default is to keep them running.
    pub stops_groups: bool,
    /// Whether decisions are only reported.
    pub dry_run: bool,
    /// The options for balancing shards while the number of groups is right.
    pub rebalance: RebalanceOptions,
}

impl Default for ScaleOptions {
    fn default() -> Self {
        Self {
            standby: Vec::new(),
            group_requests: None,
            group_bytes: None,
            window: Duration::from_secs(10),
            scale_in_after: Duration::from_secs(600),
            command_timeout: Duration::from_secs(300),
            starts_groups: true,
            stops_groups: false,
            dry_run: false,
            rebalance: RebalanceOptions::default(),
        }
    }
}

impl ScaleOptions {
    pub(super) fn check(&self) -> Result<(), Error> {
        let invalid = |why: String| Err(Error::invalid_input(format!("rebalance: {why}")));
        if self.group_requests.is_none() && self.group_bytes.is_none() {
            return invalid(
                "--standby needs the capacity of a group; set --group-requests or --group-bytes".into(),
            );
        }
        if self.window.is_zero() {
            return invalid("--window is zero; set a duration such as 1m".into());
        }
        let mut groups = BTreeMap::new();
        for (group, addresses) in &self.standby {
            if groups.insert(*group, addresses.clone()).is_some() {
                return invalid(format!("--standby lists group {group} twice; list each group once"));
            }
        }
        match Change::Join(groups).apply(&Config::empty(1)) {
            Ok(_) => Ok(()),
            Err(refusal) => {
                invalid(format!("--standby: {refusal}; give each group its own ID and addresses"))
            }
        }
    }

    /// The requests per second and the bytes of one group. An unset capacity is infinite.
    fn capacity(&self) -> [f64; 2] {
        [self.group_requests, self.group_bytes].map(|limit| limit.map_or(f64::INFINITY, |it| it.get() as f64))
    }
}

/// The change that one measurement calls for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    Keep,
    Join(GroupId, Addresses),
    Leave(GroupId),
}

/// The most bytes that each group can store, because of its quota or its disks.
pub(super) type Space = BTreeMap<GroupId, u64>;

/// Returns the change that `load` calls for, and the explanation.
pub(super) fn advise(load: &Load, space: &Space, options: &ScaleOptions) -> (Advice, String) {
    let (capacity, joined) = (options.capacity(), &load.config.groups);
    let groups = joined.len() as f64;
    let total = [0, 1].map(|metric| load.shards.iter().map(|shard| shard[metric]).sum::<f64>());
    let needed = (total[0] / capacity[0]).max(total[1] / capacity[1]);
    let divisible = divisible(load, 0, capacity[0]).max(divisible(load, 1, capacity[1]));
    let (advice, why) = if divisible > groups {
        match options.standby.iter().find(|(group, _)| !joined.contains_key(group)) {
            Some((group, addresses)) => {
                (Advice::Join(*group, addresses.clone()), "the load is high".to_owned())
            }
            None => (Advice::Keep, "the load is high, but all standby groups have joined".to_owned()),
        }
    } else if needed > groups {
        (
            Advice::Keep,
            "the excess is in a hot shard or in pinned shards, which another group cannot share".into(),
        )
    } else if joined.len() > 1 && needed <= SHRINK_BELOW * (groups - 1.0) {
        match removable(load, space, options) {
            Ok(group) => (Advice::Leave(group), "the load is low".to_owned()),
            Err(obstacle) => (Advice::Keep, format!("the load is low, but {obstacle}")),
        }
    } else if let Some(group) = overloaded(load, capacity) {
        (
            Advice::Keep,
            format!(
                "the total fits, but group {group} exceeds its capacity because the shards divide unevenly"
            ),
        )
    } else {
        (Advice::Keep, "the number of groups fits the load".to_owned())
    };
    let (requests, bytes) = (total[0], ByteSize(total[1] as u64));
    (
        advice,
        format!("{requests:.0} requests per second and {bytes} need {needed:.2} of {groups} groups; {why}"),
    )
}

/// The groups that reject writes, each with its leader's reason.
pub(super) type FullGroups = BTreeMap<GroupId, String>;

pub(super) fn describe_full(full: &FullGroups) -> String {
    full.iter()
        .map(|(group, why)| format!("group {group} rejects writes ({why})"))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns a join that takes shards from a `full` group. Rejected writes are no load, so such a group looks idle to [`advise`].
pub(super) fn relieve(load: &Load, full: &FullGroups, options: &ScaleOptions) -> Option<(Advice, String)> {
    let config = &load.config;
    let (group, addresses) = options.standby.iter().find(|(group, _)| !config.groups.contains_key(group))?;
    let next = Change::Join([(*group, addresses.clone())].into()).apply(config).ok()?;
    let helps = full.keys().any(|full| next.shards_of(*full).count() < config.shards_of(*full).count());
    helps.then(|| (Advice::Join(*group, addresses.clone()), describe_full(full)))
}

/// Returns a group whose load exceeds `capacity`.
fn overloaded(load: &Load, capacity: [f64; 2]) -> Option<GroupId> {
    load.config.groups.keys().copied().find(|group| {
        let owned = || load.config.shards.iter().zip(&load.shards).filter(|(it, _)| it.owner == Some(*group));
        (0..2).any(|metric| owned().map(|(_, shard)| shard[metric]).sum::<f64>() > capacity[metric])
    })
}

/// Returns the part of one metric's load that more groups could share.
///
/// A shard cannot be split, and the shards that are pinned to one group cannot be separated. Such a unit can use at most
/// one group. The hottest unit counts only as much as the second hottest, so one hot unit cannot trigger a scale-out.
fn divisible(load: &Load, metric: usize, capacity: f64) -> f64 {
    let (mut units, mut pinned) = (Vec::new(), BTreeMap::new());
    for (placement, shard) in load.config.shards.iter().zip(&load.shards) {
        match placement.pinned {
            true => *pinned.entry(placement.owner).or_insert(0.0) += shard[metric] / capacity,
            false => units.push(shard[metric] / capacity),
        }
    }
    units.extend(pinned.into_values());
    units.sort_by(|one, other| other.total_cmp(one));
    let limit = units.get(1).map_or(0.0, |second| second.min(1.0));
    units.iter().map(|unit| unit.min(limit)).sum()
}

/// Returns the last standby group that can leave, or the reason why none can.
fn removable(load: &Load, space: &Space, options: &ScaleOptions) -> Result<GroupId, String> {
    let (config, mut obstacles) = (&load.config, Vec::new());
    let check = |group: GroupId| {
        if config.shards.iter().any(|placement| placement.pinned && placement.owner == Some(group)) {
            return Err("it has pinned shards".to_owned());
        }
        check_receivers(load, &Change::Leave([group].into()), space, options.capacity())
    };
    for (group, _) in options.standby.iter().rev().filter(|(group, _)| config.groups.contains_key(group)) {
        match check(*group) {
            Ok(()) => return Ok(*group),
            Err(why) => obstacles.push(format!("group {group} cannot leave: {why}")),
        }
    }
    Err(if obstacles.is_empty() { "no standby group has joined".to_owned() } else { obstacles.join("; ") })
}

/// Checks that each group that receives shards through `change` stays within `capacity` and its space. The controllers'
/// assignment is a pure function, so this predicts it exactly.
pub(super) fn check_receivers(
    load: &Load,
    change: &Change,
    space: &Space,
    capacity: [f64; 2],
) -> Result<(), String> {
    let next = change.apply(&load.config).map_err(|refusal| refusal.to_string())?;
    let moved = next.shards.iter().filter(|placement| placement.epoch == next.num);
    for group in moved.filter_map(|placement| placement.owner).collect::<BTreeSet<_>>() {
        let owned =
            || next.shards.iter().zip(&load.shards).filter(|(placement, _)| placement.owner == Some(group));
        let [requests, bytes] = [0, 1].map(|metric| owned().map(|(_, shard)| shard[metric]).sum::<f64>());
        check_space(group, bytes, space)?;
        if requests > capacity[0] || bytes > capacity[1] {
            return Err(format!("group {group} would exceed --group-requests or --group-bytes"));
        }
    }
    Ok(())
}

/// Checks that `plan` fills no group beyond its space.
pub(super) fn check_moves(load: &Load, plan: &Plan, space: &Space) -> Result<(), String> {
    check_plan(plan, load.shards.iter().map(|shard| shard[1]).sum(), space)
}

/// Like [`check_moves`], for a cluster that stores `total` bytes.
pub(super) fn check_plan(plan: &Plan, total: f64, space: &Space) -> Result<(), String> {
    // A group stores the shards that it receives before it deletes those that it gives away.
    plan.moves.iter().try_for_each(|to| check_space(to.to, 0.0, space))?;
    let mut growing = plan.groups.iter().filter(|share| share.after.bytes > share.now.bytes);
    growing.try_for_each(|share| check_space(share.group, share.after.bytes * total, space))
}

fn check_space(group: GroupId, bytes: f64, space: &Space) -> Result<(), String> {
    if space.get(&group) == Some(&0) {
        return Err(format!("a disk of group {group} has reached its --disk-reserve"));
    }
    let limit = space.get(&group).copied().unwrap_or_default();
    if bytes > FILL_MAX * limit as f64 {
        return Err(format!(
            "group {group} would store {}, more than {:.0}% of the {} that its quota and disks allow, without the --disk-reserve",
            ByteSize(bytes as u64),
            FILL_MAX * 100.0,
            ByteSize(limit)
        ));
    }
    Ok(())
}
