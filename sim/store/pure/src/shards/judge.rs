//! The sharding invariants, checked after every entry and again once the cluster has settled.
//!
//! - `shard.single_owner`: at most one group serves a shard, namely the owner in its adopted configuration or
//!   the most recently assigned owner. Once a later epoch has been served, no group serves an earlier one.
//! - `shard.no_loss`: from its first assignment on, a complete copy of each shard exists, and the groups'
//!   records match the data in their stores.
//! - `shard.config_order`: a group adopts configurations one at a time, and skips one only if it never
//!   involved that group.
//! - `shard.position`: the shard positions reported to clients only increase, including across migrations.
//! - `shard.gc`: once the cluster has settled, no byte of a shard remains anywhere but at its owner.

use std::collections::BTreeSet;

use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::Content;
use eraft_machine::ctrler::Config;
use eraft_machine::shardkv::{Held, ShardState};

use super::clients::Wrong;
use super::group::{Group, is_served, is_whole};
use crate::invariants::shards::is_journal;

/// A group, with its most recently observed state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    /// The group.
    pub group: Group,
    /// The config that it has adopted.
    pub adopted: ConfigNum,
    /// The shards for which it stores data.
    pub held: Vec<Held>,
}

impl Seen {
    /// Wraps a group that has no shards yet.
    pub fn new(group: Group) -> Self {
        Self { group, adopted: ConfigNum(0), held: Vec::new() }
    }

    /// The group's copies of `shard`, starting with the oldest ownership period.
    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = &Held> {
        self.held.iter().filter(move |held| held.shard == shard)
    }
}

/// What is remembered of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Past {
    /// The latest epoch in which it was served, and the group that served it.
    served: Option<(ConfigNum, GroupId)>,
    position: u64,
    /// The groups that have ever had all of its data.
    owners: BTreeSet<GroupId>,
}

/// The ownership and position history of all shards.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ledger(Vec<Past>);

impl Ledger {
    /// Creates an empty history for `shards` shards.
    pub fn new(shards: usize) -> Self {
        Self(vec![Past::default(); shards])
    }

    fn of(&mut self, shard: ShardId) -> &mut Past {
        &mut self.0[shard.0 as usize]
    }

    /// Checks a reply from `seen` to a client of `shard`. `position` is the shard position in that reply.
    pub fn served(
        &mut self,
        seen: &Seen,
        configs: &[Config],
        shard: ShardId,
        position: Option<u64>,
    ) -> Result<(), Wrong> {
        let me = seen.group.id;
        let config = &configs[seen.adopted.0 as usize];
        let owner = config.placement(shard).and_then(|placement| placement.owner);
        // A shard that comes back before it was pulled is served in the tenure that it had before.
        let leaving = seen.of(shard).find(|held| held.state == ShardState::Leaving);
        let epoch = leaving.or(seen.of(shard).last()).map(|held| held.epoch);
        let (Some(epoch), true) = (epoch, owner == Some(me) || leaving.is_some()) else {
            let what =
                format!("group {me} serves shard {shard}, which config {} gives to {owner:?}", config.num);
            return Err(("shard.single_owner", what));
        };
        let past = self.of(shard);
        if let Some((before, group)) = past.served
            && (before > epoch || (before == epoch && group != me))
        {
            let what = format!(
                "group {me} serves shard {shard} of config {epoch}, after group {group} did of config {before}"
            );
            return Err(("shard.single_owner", what));
        }
        past.served = Some((epoch, me));
        if let Some(position) = position {
            if position <= past.position {
                let what =
                    format!("shard {shard} at group {me}: position {position} after {}", past.position);
                return Err(("shard.position", what));
            }
            past.position = position;
        }
        Ok(())
    }

    /// Checks a write to `shard` by the group at index `place`, which previously held `before`. If the write
    /// completed the shard's arrival, returns whether the group had owned the shard before. The shard's first
    /// assignment does not count as an arrival.
    pub fn changed(
        &mut self,
        all: &[Seen],
        place: usize,
        before: &[Held],
        shard: ShardId,
    ) -> Result<Option<bool>, Wrong> {
        let serving: Vec<GroupId> = all
            .iter()
            .filter(|seen| seen.of(shard).any(|held| is_served(held.state)))
            .map(|seen| seen.group.id)
            .collect();
        if serving.len() > 1 {
            return Err(("shard.single_owner", format!("groups {serving:?} serve shard {shard}")));
        }
        let whole = |held: &&Held| held.shard == shard && is_whole(held.state);
        let came = all[place].held.iter().filter(whole).count() > before.iter().filter(whole).count();
        let me = all[place].group.id;
        let past = self.of(shard);
        let is_first = past.owners.is_empty();
        let came_back = came && !past.owners.insert(me);
        if !past.owners.is_empty() && !all.iter().any(|seen| seen.of(shard).any(|held| is_whole(held.state)))
        {
            return Err(("shard.no_loss", format!("shard {shard} is nowhere as a whole")));
        }
        Ok((came && !is_first).then_some(came_back))
    }
}

/// Checks that a group at configuration `from`, holding the shards `before`, may adopt `to`.
pub fn order(
    me: GroupId,
    from: ConfigNum,
    to: ConfigNum,
    before: &[Held],
    configs: &[Config],
    oldest: ConfigNum,
) -> Result<(), Wrong> {
    if to == from.next() {
        return Ok(());
    }
    let concerns = |config: &&Config| {
        config.groups.contains_key(&me) || config.shards.iter().any(|placement| placement.owner == Some(me))
    };
    let between = &configs[from.0 as usize + 1..to.0 as usize];
    let what = match () {
        () if to > oldest => "which are kept",
        () if before.iter().any(|held| held.state != ShardState::Deleting) => "while it holds something",
        () if between.iter().any(|config| concerns(&config)) => "one of which concerned it",
        () => return Ok(()),
    };
    let what = format!("group {me} adopts config {to} after {from}, without those in between, {what}");
    Err(("shard.config_order", what))
}

/// Checks that the data in the store is what the records say.
pub fn stored(seen: &Seen) -> Result<(), Wrong> {
    let mut stored = seen.group.stored();
    // Records do not tell the name of the data's range, so the sums of one shard are compared in their order.
    for shard in seen.held.iter().map(|held| held.shard).collect::<BTreeSet<_>>() {
        let here: Vec<_> = stored.keys().filter(|(of, _)| *of == shard).copied().collect();
        let sums: Vec<Content> = here.iter().filter_map(|name| stored.remove(name)).collect();
        let said: Vec<Content> = seen
            .of(shard)
            .map(|held| held.content)
            .filter(|content| *content != Content::default())
            .collect();
        if sums != said {
            let what = format!("group {} has {sums:?} of shard {shard}, and says {said:?}", seen.group.id);
            return Err(("shard.no_loss", what));
        }
    }
    match stored.first_key_value() {
        Some(((shard, born), content)) => {
            let what =
                format!("group {} has {content:?} of shard {shard} since config {born}", seen.group.id);
            Err(("shard.gc", what))
        }
        None => Ok(()),
    }
}

/// Checks that every shard is at its owner and nowhere else.
pub fn settled(all: &[Seen], config: &Config) -> Result<(), Wrong> {
    for seen in all {
        if seen.adopted != config.num {
            let what = format!("group {} stays at config {} of {}", seen.group.id, seen.adopted, config.num);
            return Err(("sim.liveness", what));
        }
        for held in &seen.held {
            let placement = config.placement(held.shard);
            let owner = placement.and_then(|placement| placement.owner);
            let fits = match owner {
                Some(owner) => owner == seen.group.id && held.state == ShardState::Serving,
                None => held.state == ShardState::BePulling,
            };
            if !fits {
                let what = format!(
                    "shard {} of {owner:?} stays {} at group {}",
                    held.shard,
                    held.state.name(),
                    seen.group.id
                );
                return Err(("sim.liveness", what));
            }
        }
        stored(seen)?;
        if seen.group.map.keys().any(|key| is_journal(key)) {
            return Err((
                "shard.gc",
                format!("group {} keeps the journal of a finished copy", seen.group.id),
            ));
        }
    }
    for (shard, placement) in config.placements() {
        let is_served = all.iter().any(|seen| seen.of(shard).any(|held| is_served(held.state)));
        if is_served != placement.owner.is_some() {
            return Err(("sim.liveness", format!("shard {shard} is not served by {:?}", placement.owner)));
        }
    }
    Ok(())
}
