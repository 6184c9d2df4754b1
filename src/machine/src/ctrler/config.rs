//! A config: each shard's owner and the config that assigned it, and the addresses of the groups.
//!
//! Invariants of every config that [`Change::apply`](super::Change::apply) makes:
//! - a shard has an owner exactly if any group is joined, and the owner is joined;
//! - a pinned shard has an owner: the group that it is pinned to;
//! - `epoch` is the config that assigned the shard to its owner (or removed its last owner), so (shard, epoch)
//!   identifies one ownership period, or tenure, and epochs only increase;
//! - `source` is the last group that owned the shard before `epoch`, however long ago; a shard without a source was
//!   never owned before and starts empty. It may be the owner itself, if no group was joined in between;
//! - the config has the addresses of every owner and every source: `groups` holds the joined groups, and `left` holds
//!   exactly the sources that are not joined. Data can therefore still be pulled from a group that left (eRaft gave
//!   such shards to the next owner empty: B31).

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId, ShardId};

/// The number of shards of a cluster if its creator does not choose one.
pub const SHARDS_DEFAULT: usize = 10;

/// The largest number of shards that a cluster may have.
pub const SHARDS_MAX: usize = 4096;

/// Never change this: it decides which shard each key of every cluster belongs to.
const KEY_SEED: u64 = 0x6572_6166_742d_6b65;

/// Returns the shard of `key` in a cluster of `shards` shards (at least one). The whole key is hashed, so keys with a
/// common prefix spread over all shards (eRaft used only the first byte: B22).
pub fn shard_of(key: &[u8], shards: usize) -> ShardId {
    assert!(shards > 0, "a cluster has shards");
    ShardId(xxh3_64_with_seed(key, KEY_SEED) % shards as u64)
}

/// One version of the placement of all shards.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The config number, which increases by one with each accepted change.
    pub num: ConfigNum,
    /// The placement of each shard, by [`ShardId`].
    pub shards: Vec<Placement>,
    /// The joined groups and the addresses of their members.
    pub groups: BTreeMap<GroupId, Addresses>,
    /// Groups that have left but are still the source of a shard.
    pub left: BTreeMap<GroupId, Addresses>,
}

/// The owner of one shard, and the source of its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placement {
    /// The group that serves it; `None` while no group is joined.
    pub owner: Option<GroupId>,
    /// The config that assigned the shard to its owner, or removed its last owner.
    pub epoch: ConfigNum,
    /// The previous tenure, from which the owner pulls the data; `None` if the shard starts empty.
    pub source: Option<Source>,
    /// Whether an operator has pinned the shard to its owner, which excludes it from rebalancing.
    pub pinned: bool,
}

/// A shard's previous tenure (ownership period).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// The group that owned the shard.
    pub group: GroupId,
    /// The config that assigned the shard to that group.
    pub epoch: ConfigNum,
}

impl Placement {
    /// The placement in config `num`, in which `owner` owns the shard.
    pub(super) fn given_to(self, owner: Option<GroupId>, num: ConfigNum) -> Self {
        if owner == self.owner {
            return self;
        }
        let source = match self.owner {
            Some(group) => Some(Source { group, epoch: self.epoch }),
            None => self.source,
        };
        Self { owner, epoch: num, source, pinned: self.pinned }
    }

    /// The group that can own the shard without a migration: the current owner, or else the last owner.
    pub fn home(&self) -> Option<GroupId> {
        self.owner.or(self.source.map(|source| source.group))
    }
}

impl Config {
    /// Config 0 of a cluster of `shards` shards: no groups, nothing owned.
    pub fn empty(shards: usize) -> Self {
        Self {
            num: ConfigNum(0),
            shards: vec![Placement::default(); shards],
            groups: BTreeMap::new(),
            left: BTreeMap::new(),
        }
    }

    /// The placement of `shard`, if the cluster has such a shard.
    pub fn placement(&self, shard: ShardId) -> Option<&Placement> {
        self.shards.get(usize::try_from(shard.0).ok()?)
    }

    /// The shard of `key`.
    pub fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(key, self.shards.len())
    }

    /// The shards with their numbers.
    pub fn placements(&self) -> impl Iterator<Item = (ShardId, &Placement)> {
        (0..).map(ShardId).zip(&self.shards)
    }

    /// The shards that `group` owns, ascending.
    pub fn shards_of(&self, group: GroupId) -> impl Iterator<Item = ShardId> {
        let owned = move |(_, placement): &(ShardId, &Placement)| placement.owner == Some(group);
        self.placements().filter(owned).map(|(shard, _)| shard)
    }

    /// The addresses of a group that is joined, or left and still a source.
    pub fn addresses(&self, group: GroupId) -> Option<&Addresses> {
        self.groups.get(&group).or_else(|| self.left.get(&group))
    }

    /// The number of shards whose data must migrate between `before` and this config. Assigning an unowned shard is not
    /// counted if the shard starts empty or goes to the group that has its data.
    pub fn moves_since(&self, before: &Config) -> usize {
        let moved = |(now, then): &(&Placement, &Placement)| {
            now.owner.is_some() && then.home().is_some() && now.owner != then.home()
        };
        self.shards.iter().zip(&before.shards).filter(moved).count()
    }

    /// Returns an error if no operator command could have produced this config from its predecessor `before`. A group
    /// uses this check to detect that it has reached a different cluster's controllers.
    pub fn follows(&self, before: &Config) -> Result<(), String> {
        let stays = |now: &Placement, then: &Placement| (now.owner, now.epoch) == (then.owner, then.epoch);
        let moves = |now: &Placement, then: &Placement| {
            let source = then.owner.map(|group| Source { group, epoch: then.epoch });
            now.owner != then.owner && now.epoch == self.num && (source.is_none() || now.source == source)
        };
        let mut places = self.shards.iter().zip(&before.shards);
        if self.shards.len() != before.shards.len()
            || !places.all(|(now, then)| stays(now, then) || moves(now, then))
        {
            return Err("no config change could produce its shard placement".to_owned());
        }
        // A command that changes addresses changes nothing else.
        let mut places = self.shards.iter().zip(&before.shards);
        let is_update = self.groups.keys().eq(before.groups.keys())
            && places.all(|(now, then)| stays(now, then) && now.pinned == then.pinned);
        let is_elsewhere =
            |(group, then): &(&GroupId, &Addresses)| self.addresses(**group).is_some_and(|now| now != *then);
        match before.groups.iter().find(is_elsewhere) {
            Some((group, then)) if !is_update => {
                Err(format!("it lists different addresses for group {group}, which was at {then}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns an error if the config breaks one of its invariants.
    pub fn check(&self) -> Result<(), String> {
        let mut sources = BTreeSet::new();
        for (shard, placement) in self.placements() {
            if placement.epoch > self.num {
                return Err(format!(
                    "shard {shard} is recorded as assigned in config {}, which is later than config {}",
                    placement.epoch, self.num
                ));
            }
            if placement.source.is_some_and(|source| source.epoch >= placement.epoch) {
                return Err(format!(
                    "shard {shard} was not assigned to its previous owner before its current owner"
                ));
            }
            match placement.owner {
                Some(owner) if !self.groups.contains_key(&owner) => {
                    return Err(format!("shard {shard} is assigned to group {owner}, which has not joined"));
                }
                None if !self.groups.is_empty() => {
                    return Err(format!("shard {shard} is not assigned to any group"));
                }
                None if placement.pinned => return Err(format!("shard {shard} is pinned, but has no owner")),
                _ => {}
            }
            sources.extend(placement.source.map(|source| source.group));
        }
        let left: BTreeSet<GroupId> = sources.into_iter().filter(|g| !self.groups.contains_key(g)).collect();
        if !left.iter().eq(self.left.keys()) {
            return Err(format!(
                "the departed groups that are still migration sources are {left:?}, but the recorded \
                 addresses of departed groups are {:?}",
                self.left
            ));
        }
        match self.groups.contains_key(&GroupId(0)) {
            true => Err("the reserved group ID 0 is listed as joined".to_owned()),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shard_of_a_key_never_changes() {
        let of = |key: &str| (shard_of(key.as_bytes(), 10).0, shard_of(key.as_bytes(), SHARDS_MAX).0);
        assert_eq!([of(""), of("a"), of("user:1")], [(8, 3010), (1, 69), (0, 2682)]);
    }

    #[test]
    fn eraft_b22_keys_with_a_common_beginning_spread_over_all_shards() {
        for shards in [1, 3, SHARDS_DEFAULT, 64] {
            let mut keys = vec![0; shards];
            for number in 0..1000 * shards {
                keys[usize::try_from(shard_of(format!("user:{number}").as_bytes(), shards).0).unwrap()] += 1;
            }
            assert!(keys.iter().all(|count| (800..1200).contains(count)), "{keys:?}");
        }
    }

    #[test]
    fn a_placement_remembers_who_had_the_shard_before() {
        let (first, second) = (GroupId(1), GroupId(2));
        let mut placement = Placement::default().given_to(Some(first), ConfigNum(1));
        assert_eq!((placement.epoch, placement.source), (ConfigNum(1), None), "it starts empty");
        placement = placement.given_to(Some(first), ConfigNum(2));
        assert_eq!(placement.epoch, ConfigNum(1), "nothing changed");
        placement = placement.given_to(None, ConfigNum(3));
        let source = Some(Source { group: first, epoch: ConfigNum(1) });
        assert_eq!((placement.epoch, placement.source), (ConfigNum(3), source), "nobody owns it");
        placement = placement.given_to(Some(second), ConfigNum(4));
        assert_eq!((placement.epoch, placement.source), (ConfigNum(4), source), "the data is where it was");
        placement = placement.given_to(Some(first), ConfigNum(5));
        let source = Some(Source { group: second, epoch: ConfigNum(4) });
        assert_eq!((placement.epoch, placement.source), (ConfigNum(5), source));
    }
}
