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
use eraft_machine::StateDigest;
use eraft_machine::ctrler::Config;
use eraft_machine::shardkv::{Held, ShardState};

use super::Broken;
use super::group::{Group, is_served, is_whole};
use super::words::{self, configs, with_copies};
use crate::oracles::shards::is_journal;
use crate::statement;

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
pub struct ShardLedger(Vec<Past>);

impl ShardLedger {
    /// Creates an empty history for `shards` shards.
    pub fn new(shards: usize) -> Self {
        Self(vec![Past::default(); shards])
    }

    fn of(&mut self, shard: ShardId) -> &mut Past {
        &mut self.0[shard.0 as usize]
    }

    /// Checks a reply from `seen` to a client of `shard`. `position` is the shard position in that reply.
    pub(super) fn check_served(
        &mut self,
        seen: &Seen,
        configs: &[Config],
        shard: ShardId,
        position: Option<u64>,
    ) -> Result<(), Broken> {
        let me = seen.group.id;
        let config = &configs[seen.adopted.0 as usize];
        let owner = config.placement(shard).and_then(|placement| placement.owner);
        // A shard that comes back before it was pulled is served in the tenure that it had before.
        let leaving = seen.of(shard).find(|held| held.state == ShardState::Leaving);
        let epoch = leaving.or(seen.of(shard).last()).map(|held| held.epoch);
        let (Some(epoch), true) = (epoch, owner == Some(me) || leaving.is_some()) else {
            let what = statement!(
                "{me} serves shard {shard} with {copies}; its config {num} assigns the shard to {owner}",
                me,
                shard,
                copies = words::copies(seen.of(shard)),
                num = config.num,
                owner = configs::group(owner)
            );
            return Err(("shard.single_owner", what));
        };
        let past = self.of(shard);
        if let Some((before, group)) = past.served
            && (before > epoch || (before == epoch && group != me))
        {
            let what = statement!(
                "{me} serves shard {shard} in its ownership period from config {epoch}, although {group} \
                 has already served it in the period from config {before}",
                me,
                shard,
                epoch,
                group,
                before
            );
            return Err(("shard.single_owner", what));
        }
        past.served = Some((epoch, me));
        if let Some(position) = position {
            require!(
                position > past.position,
                "shard.position",
                "{me} reports position {actual} for a write to shard {shard}, although an earlier write had \
                 position {earlier}; positions must increase across migrations",
                me,
                actual = position,
                shard,
                earlier = past.position
            );
            past.position = position;
        }
        Ok(())
    }

    /// Checks a write to `shard` by the group at index `place`, which previously held `before`. If the write
    /// completed the shard's arrival, returns whether the group had owned the shard before. The shard's first
    /// assignment does not count as an arrival.
    pub(super) fn check_changed(
        &mut self,
        all: &[Seen],
        place: usize,
        before: &[Held],
        shard: ShardId,
    ) -> Result<Option<bool>, Broken> {
        let serving: Vec<GroupId> = all
            .iter()
            .filter(|seen| seen.of(shard).any(|held| is_served(held.state)))
            .map(|seen| seen.group.id)
            .collect();
        let me = all[place].group.id;
        require!(
            serving.len() <= 1,
            "shard.single_owner",
            "{me} serves shard {shard} while {others} still serves it",
            me,
            shard,
            others = Vec::from_iter(serving.iter().filter(|group| **group != me))
        );
        let whole = |held: &&Held| held.shard == shard && is_whole(held.state);
        let came = all[place].held.iter().filter(whole).count() > before.iter().filter(whole).count();
        let past = self.of(shard);
        let is_first = past.owners.is_empty();
        let came_back = came && !past.owners.insert(me);
        require!(
            past.owners.is_empty() || all.iter().any(|seen| seen.of(shard).any(|held| is_whole(held.state))),
            "shard.no_loss",
            "{me} gives up the last complete copy of shard {shard}, before another group has received all of it",
            me,
            shard
        );
        Ok((came && !is_first).then_some(came_back))
    }
}

/// Checks that a group at configuration `from`, holding the shards `before`, may adopt `to`.
pub(super) fn check_order(
    me: GroupId,
    from: ConfigNum,
    to: ConfigNum,
    before: &[Held],
    configs: &[Config],
    oldest: ConfigNum,
) -> Result<(), Broken> {
    if to == from.next() {
        return Ok(());
    }
    let concerns = |config: &&Config| {
        config.groups.contains_key(&me) || config.shards.iter().any(|placement| placement.owner == Some(me))
    };
    let between = &configs[from.0 as usize + 1..to.0 as usize];
    let what = match () {
        () if to > oldest => "the controller still keeps a config in between",
        () if before.iter().any(|held| held.state != ShardState::Deleting) => "it holds shard data",
        () if between.iter().any(|config| concerns(&config)) => "it is a member of a config in between",
        () => return Ok(()),
    };
    let what = statement!(
        "{me} skips from config {from} to config {actual} instead of adopting config {expected}, although {what}",
        me,
        from,
        actual = to,
        expected = from.next()
    );
    Err(("shard.config_order", what))
}

/// Checks that the data in the store is what the records say.
pub(super) fn check_stored(seen: &Seen) -> Result<(), Broken> {
    let me = seen.group.id;
    let contents =
        |contents: &[StateDigest]| words::list(contents.iter().copied().map(words::content), "no data");
    let mut stored = seen.group.stored();
    // Records do not tell the name of the data's range, so the sums of one shard are compared in their order.
    for shard in seen.held.iter().map(|held| held.shard).collect::<BTreeSet<_>>() {
        let here: Vec<_> = stored.keys().filter(|(of, _)| *of == shard).copied().collect();
        let sums: Vec<StateDigest> = here.iter().filter_map(|name| stored.remove(name)).collect();
        let said: Vec<StateDigest> = seen
            .of(shard)
            .map(|held| held.content)
            .filter(|content| *content != StateDigest::default())
            .collect();
        require!(
            sums == said,
            "shard.no_loss",
            "{me} stores {actual} of shard {shard}, but its shard metadata lists {expected}",
            me,
            actual = contents(&sums),
            shard,
            expected = contents(&said)
        );
    }
    match stored.first_key_value() {
        Some(((shard, born), content)) => {
            let what = statement!(
                "{me} still stores {actual} of shard {shard} from config {born}, although it has removed \
                 that copy from its shard metadata",
                me,
                actual = words::content(*content),
                shard,
                born
            );
            Err(("shard.gc", what))
        }
        None => Ok(()),
    }
}

/// Checks that every shard is at its owner and nowhere else.
pub(crate) fn check_settled(all: &[Seen], config: &Config) -> Result<(), Broken> {
    check_at_owners(all, config).map_err(|(oracle, what)| {
        with_copies((oracle, statement!("after all faults have ended, {what}", what)), all)
    })
}

fn check_at_owners(all: &[Seen], config: &Config) -> Result<(), Broken> {
    for seen in all {
        let me = seen.group.id;
        require!(
            seen.adopted == config.num,
            "sim.liveness",
            "{me} stays at config {actual} instead of adopting config {expected}",
            me,
            actual = seen.adopted,
            expected = config.num
        );
        for held in &seen.held {
            let owner = config.placement(held.shard).and_then(|placement| placement.owner);
            let fits = match owner {
                Some(owner) => owner == me && held.state == ShardState::Serving,
                None => held.state == ShardState::BePulling,
            };
            require!(
                fits,
                "sim.liveness",
                "{me} never finishes a migration: its {copy} stays {actual}, and config {num} assigns the shard to {owner}",
                me,
                copy = words::copy(held),
                actual = held.state.name(),
                num = config.num,
                owner = configs::group(owner)
            );
        }
        check_stored(seen)?;
        require!(
            !seen.group.map.keys().any(|key| is_journal(key)),
            "shard.gc",
            "{me} still stores the change journal of a finished live migration",
            me
        );
    }
    for (shard, placement) in config.placements() {
        let server = all.iter().find(|seen| seen.of(shard).any(|held| is_served(held.state)));
        require!(
            server.is_some() == placement.owner.is_some(),
            "sim.liveness",
            "{actual} serves shard {shard}, which config {num} assigns to {expected}",
            actual = configs::group(server.map(|seen| seen.group.id)),
            shard,
            num = config.num,
            expected = configs::group(placement.owner)
        );
    }
    Ok(())
}
