//! The JSON form of a shard config, which `eraft query` prints and backup manifests store.

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::Config;
use serde::Serialize;

/// A config and the range of available configs. Fields may be added but are never renamed.
#[derive(Serialize)]
pub struct Report<'a> {
    config: ConfigNum,
    latest: ConfigNum,
    oldest: ConfigNum,
    shards: Vec<Shard>,
    groups: Vec<Group<'a>>,
}

#[derive(Serialize)]
struct Shard {
    shard: ShardId,
    group: Option<GroupId>,
    /// The config that gave the shard to the group.
    epoch: ConfigNum,
    /// The previous owner, and the config that gave the shard to it.
    from: Option<From>,
    pinned: bool,
}

#[derive(Serialize)]
struct From {
    group: GroupId,
    epoch: ConfigNum,
}

#[derive(Serialize)]
pub struct Group<'a> {
    pub group: GroupId,
    /// False if the group has left and other groups may still pull shards from it.
    pub joined: bool,
    pub shards: Vec<ShardId>,
    pub pinned: Vec<ShardId>,
    pub addresses: &'a [String],
}

/// Returns the joined groups, followed by the groups that have left but may still hold shards.
pub fn groups(config: &Config) -> impl Iterator<Item = Group<'_>> {
    let joined = config.groups.iter().map(|at| (true, at));
    let left = config.left.iter().map(|at| (false, at));
    joined.chain(left).map(|(joined, (group, addresses))| {
        let pinned = |shard: &ShardId| config.placement(*shard).is_some_and(|placement| placement.pinned);
        let shards: Vec<_> = config.shards_of(*group).collect();
        let pinned = shards.iter().copied().filter(pinned).collect();
        Group { group: *group, joined, shards, pinned, addresses: addresses.as_slice() }
    })
}

impl<'a> Report<'a> {
    pub fn new(config: &'a Config, latest: ConfigNum, oldest: ConfigNum) -> Self {
        let shards = config.placements().map(|(shard, placement)| Shard {
            shard,
            group: placement.owner,
            epoch: placement.epoch,
            from: placement.source.map(|source| From { group: source.group, epoch: source.epoch }),
            pinned: placement.pinned,
        });
        let shards = shards.collect();
        Self { config: config.num, latest, oldest, shards, groups: groups(config).collect() }
    }
}

/// Returns the JSON form of `config`, as if it were the only one.
pub fn config_as_json(config: &Config) -> serde_json::Value {
    serde_json::json!(Report::new(config, config.num, config.num))
}
