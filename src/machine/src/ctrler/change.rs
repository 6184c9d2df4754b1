//! Operators' changes to a config, and the reasons for rejecting them.
//!
//! Invariants:
//! - an accepted change creates exactly one new config, which differs from the previous one; a no-op change is
//!   rejected, so a typo never uses up a config number;
//! - a rejected change has no effect, even if some of its parts are valid;
//! - no change loses track of a shard of a retained config: see the invariants of [`Config`].

use std::collections::{BTreeMap, BTreeSet};

use super::config::{Config, Placement};
#[cfg(feature = "mutants")]
use super::mutated;
use super::rebalance::{Seat, assign};
use eraft_base::addresses::{Addresses, AddressesError};
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{GroupId, ShardId};

/// An operator's command to change the config.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// New groups join and take their shares of the shards.
    Join(BTreeMap<GroupId, Addresses>),
    /// Groups leave. Their shards are unpinned and assigned to the remaining groups.
    Leave(BTreeSet<GroupId>),
    /// Assigns a shard to a group and pins it there, so that later joins and leaves of other groups do not move it.
    Move {
        /// The shard.
        shard: ShardId,
        /// The group, which must be joined.
        group: GroupId,
    },
    /// Unpins a shard, so that rebalancing may move it again.
    Unpin {
        /// The shard.
        shard: ShardId,
    },
    /// Changes the addresses of joined groups.
    Update(BTreeMap<GroupId, Addresses>),
    /// Restores the groups, owners and pins of an earlier config. Groups that are currently joined keep their current
    /// addresses, because old addresses could make them unreachable.
    Rollback(Config),
}

/// The reason why a change was refused. The texts are kept in sessions, so they are part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The command names no group at all.
    #[error("no group is named")]
    NoGroups,
    /// Group ids start at 1.
    #[error("group 0 is nobody; group ids start at 1")]
    GroupZero,
    /// One command names a group twice.
    #[error("group {0} is named twice")]
    GroupTwice(GroupId),
    /// The group is not joined.
    #[error("group {0} is not joined")]
    UnknownGroup(GroupId),
    /// The group is joined already.
    #[error("group {0} is joined already; update its addresses instead")]
    AlreadyJoined(GroupId),
    /// The addresses of a group are malformed.
    #[error("group {group}: {error}")]
    Addresses {
        /// The group.
        group: GroupId,
        /// The defect in the addresses.
        error: AddressesError,
    },
    /// The address belongs to another group already.
    #[error("group {group}: {address} is an address of group {other} already")]
    AddressTaken {
        /// The group that is to get the address.
        group: GroupId,
        /// The address.
        address: String,
        /// The group that already has the address.
        other: GroupId,
    },
    /// There is no such shard.
    #[error("shard {shard} does not exist; there are {shards}, 0 to {}", .shards - 1)]
    UnknownShard {
        /// The shard.
        shard: ShardId,
        /// The number of shards.
        shards: usize,
    },
    /// The shard is pinned to that group already.
    #[error("shard {0} is pinned to group {1} already")]
    AlreadyPinned(ShardId, GroupId),
    /// The shard is not pinned.
    #[error("shard {0} is not pinned")]
    NotPinned(ShardId),
    /// The config would stay the same.
    #[error("it would change nothing")]
    NothingChanges,
}

impl Refusal {
    /// Returns the machine-readable reason.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NoGroups | Self::GroupZero | Self::GroupTwice(_) => ErrorCode::InvalidChange,
            Self::UnknownGroup(_) => ErrorCode::GroupNotJoined,
            Self::AlreadyJoined(_) => ErrorCode::GroupAlreadyJoined,
            Self::Addresses { .. } => ErrorCode::InvalidAddress,
            Self::AddressTaken { .. } => ErrorCode::AddressInUse,
            Self::UnknownShard { .. } => ErrorCode::ShardNotFound,
            Self::AlreadyPinned(..) => ErrorCode::ShardAlreadyPinned,
            Self::NotPinned(_) => ErrorCode::ShardNotPinned,
            Self::NothingChanges => ErrorCode::NoChange,
        }
    }
}

impl Change {
    /// Returns the config that follows `config`, or the reason for rejecting the change. This function is pure.
    pub fn apply(&self, config: &Config) -> Result<Config, Refusal> {
        self.apply_with(config, Mutants::default())
    }

    pub(super) fn apply_with(&self, config: &Config, mutants: Mutants) -> Result<Config, Refusal> {
        match self {
            Change::Join(groups) => join(config, groups, mutants),
            Change::Leave(groups) => leave(config, groups, mutants),
            Change::Move { shard, group } => pin(config, *shard, *group, mutants),
            Change::Unpin { shard } => unpin(config, *shard, mutants),
            Change::Update(groups) => update(config, groups),
            Change::Rollback(to) => roll_back(config, to),
        }
    }
}

fn join(config: &Config, new: &BTreeMap<GroupId, Addresses>, mutants: Mutants) -> Result<Config, Refusal> {
    check_named(new.keys())?;
    let joined = new.keys().find(|group| config.groups.contains_key(group));
    if let Some(group) = mutate!(mutants, joined, CtrlerDuplicateJoin => None) {
        return Err(Refusal::AlreadyJoined(*group));
    }
    let mut groups = config.groups.clone();
    groups.extend(new.clone());
    check_disjoint(&groups, new)?;
    Ok(next(config, groups, &pins(config), mutants))
}

fn leave(config: &Config, leaving: &BTreeSet<GroupId>, mutants: Mutants) -> Result<Config, Refusal> {
    check_named(leaving.iter())?;
    check_joined(config, leaving.iter())?;
    let mut groups = config.groups.clone();
    groups.retain(|group, _| !leaving.contains(group));
    let mut pins = pins(config);
    pins.retain(|_, group| !leaving.contains(group));
    let next = next(config, groups, &pins, mutants);
    Ok(mutate!(mutants, next, CtrlerLeaveDropsShard => mutated::drop_one_shard(next, config, leaving)))
}

fn pin(config: &Config, shard: ShardId, group: GroupId, mutants: Mutants) -> Result<Config, Refusal> {
    let placement = existing(config, shard)?;
    check_named([&group].into_iter())?;
    check_joined(config, [&group].into_iter())?;
    if placement.pinned && placement.owner == Some(group) {
        return Err(Refusal::AlreadyPinned(shard, group));
    }
    let mut pins = pins(config);
    pins.insert(shard, group);
    Ok(next(config, config.groups.clone(), &pins, mutants))
}

fn unpin(config: &Config, shard: ShardId, mutants: Mutants) -> Result<Config, Refusal> {
    if !existing(config, shard)?.pinned {
        return Err(Refusal::NotPinned(shard));
    }
    let mut pins = pins(config);
    pins.remove(&shard);
    Ok(next(config, config.groups.clone(), &pins, mutants))
}

fn update(config: &Config, new: &BTreeMap<GroupId, Addresses>) -> Result<Config, Refusal> {
    check_named(new.keys())?;
    check_joined(config, new.keys())?;
    let mut groups = config.groups.clone();
    groups.extend(new.clone());
    check_disjoint(&groups, new)?;
    if groups == config.groups {
        return Err(Refusal::NothingChanges);
    }
    Ok(Config { num: config.num.next(), groups, ..config.clone() })
}

fn roll_back(config: &Config, to: &Config) -> Result<Config, Refusal> {
    let address_of = |group, old: &Addresses| config.groups.get(group).unwrap_or(old).clone();
    let groups: BTreeMap<_, _> =
        to.groups.iter().map(|(group, old)| (*group, address_of(group, old))).collect();
    check_disjoint(&groups, &groups)?;
    let wanted = |placement: &Placement| (placement.owner, placement.pinned);
    let same = groups == config.groups && to.shards.iter().map(wanted).eq(config.shards.iter().map(wanted));
    if same {
        return Err(Refusal::NothingChanges);
    }
    let owners = to.shards.iter().map(|placement| placement.owner).collect();
    Ok(placed(config, groups, owners, &pins(to)))
}

/// Returns the next config, in which each unpinned shard of `moves` belongs to the given group, as far as balance allows.
pub(super) fn reassign(config: &Config, moves: &BTreeMap<ShardId, GroupId>) -> Result<Config, Refusal> {
    check_joined(config, moves.values())?;
    for shard in moves.keys() {
        if let Placement { pinned: true, owner: Some(owner), .. } = existing(config, *shard)? {
            return Err(Refusal::AlreadyPinned(*shard, *owner));
        }
    }
    let seat = |(shard, placement): (ShardId, &Placement)| match placement.owner {
        Some(owner) if placement.pinned => Seat::Pinned(owner),
        owner => Seat::Free(moves.get(&shard).copied().or(owner)),
    };
    let seats: Vec<Seat> = config.placements().map(seat).collect();
    let owners = assign(&seats, &config.groups.keys().copied().collect());
    if config.shards.iter().map(|placement| &placement.owner).eq(&owners) {
        return Err(Refusal::NothingChanges);
    }
    Ok(placed(config, config.groups.clone(), owners, &pins(config)))
}

/// The pinned shards of a config, with their groups.
fn pins(config: &Config) -> BTreeMap<ShardId, GroupId> {
    let pin = |(shard, placement): (ShardId, &Placement)| {
        placement.owner.filter(|_| placement.pinned).map(|owner| (shard, owner))
    };
    config.placements().filter_map(pin).collect()
}

/// The next config with these groups and pins, balanced.
fn next(
    config: &Config,
    groups: BTreeMap<GroupId, Addresses>,
    pins: &BTreeMap<ShardId, GroupId>,
    mutants: Mutants,
) -> Config {
    let seat = |(shard, placement): (ShardId, &Placement)| match pins.get(&shard) {
        Some(group) => Seat::Pinned(*group),
        None => Seat::Free(mutate!(mutants, placement.home(), CtrlerMovesTooMany => None)),
    };
    let seats: Vec<Seat> = config.placements().map(seat).collect();
    let owners = assign(&seats, &groups.keys().copied().collect());
    let owners = mutate!(mutants, owners, CtrlerHashOrder => mutated::in_hash_order(owners, &seats, mutants));
    placed(config, groups, owners, pins)
}

/// The next config with these groups, owners and pins.
fn placed(
    config: &Config,
    groups: BTreeMap<GroupId, Addresses>,
    owners: Vec<Option<GroupId>>,
    pins: &BTreeMap<ShardId, GroupId>,
) -> Config {
    let num = config.num.next();
    let place = |((shard, placement), owner): ((ShardId, &Placement), Option<GroupId>)| Placement {
        pinned: pins.contains_key(&shard),
        ..placement.given_to(owner, num)
    };
    let shards: Vec<Placement> = config.placements().zip(owners).map(place).collect();
    let is_owned = |placement: &Placement| match placement.owner {
        Some(owner) => groups.contains_key(&owner),
        None => groups.is_empty(),
    };
    assert!(shards.iter().all(is_owned), "config {num} would leave a shard to nobody");
    let sources = shards.iter().filter_map(|placement| placement.source.map(|source| source.group));
    let left = sources.filter(|group| !groups.contains_key(group)).map(|group| {
        let addresses =
            config.addresses(group).expect("the config has the addresses of every owner and source");
        (group, addresses.clone())
    });
    let left = left.collect();
    Config { num, shards, groups, left }
}

fn check_named<'a>(mut groups: impl ExactSizeIterator<Item = &'a GroupId>) -> Result<(), Refusal> {
    if groups.len() == 0 {
        return Err(Refusal::NoGroups);
    }
    if groups.any(|group| *group == GroupId(0)) {
        return Err(Refusal::GroupZero);
    }
    Ok(())
}

fn check_joined<'a>(config: &Config, mut groups: impl Iterator<Item = &'a GroupId>) -> Result<(), Refusal> {
    match groups.find(|group| !config.groups.contains_key(group)) {
        Some(group) => Err(Refusal::UnknownGroup(*group)),
        None => Ok(()),
    }
}

/// No address of a group in `new` may be another group's. Addresses of groups that left are free again.
fn check_disjoint(
    groups: &BTreeMap<GroupId, Addresses>,
    new: &BTreeMap<GroupId, Addresses>,
) -> Result<(), Refusal> {
    let mut taken = BTreeMap::new();
    for (group, addresses) in groups {
        for address in addresses.as_slice() {
            let Some(other) = taken.insert(address, *group) else { continue };
            let (group, other) = if new.contains_key(group) { (*group, other) } else { (other, *group) };
            return Err(Refusal::AddressTaken { group, address: address.clone(), other });
        }
    }
    Ok(())
}

fn existing(config: &Config, shard: ShardId) -> Result<&Placement, Refusal> {
    config.placement(shard).ok_or(Refusal::UnknownShard { shard, shards: config.shards.len() })
}

/// The config after these changes, all of which must be good.
#[cfg(test)]
pub(super) fn config_after(changes: &[Change], shards: usize) -> Config {
    let apply = |config: Config, change: &Change| match change.apply(&config) {
        Ok(next) => next,
        Err(refusal) => panic!("{change:?}: {refusal}"),
    };
    changes.iter().fold(Config::empty(shards), apply)
}
