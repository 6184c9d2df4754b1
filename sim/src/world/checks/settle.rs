//! Checks whether a sharded store has settled: each shard is at its owner in the latest config, and nowhere else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_machine::ctrler::Config;
use eraft_proto::shardkv::Tenure;
use eraft_proto::shardkv::tenure::{Next, Stage};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::SHARD_NO_LEAK;
use eraft_sim_pure::oracles::shards::{DataKey, Known, is_here};
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::{Checks, follows_its_group};

/// The time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The time in which followers have applied and flushed everything after their group has settled, besides the time
/// between two flushes.
const CLEAN_WITHIN: Duration = Duration::from_secs(10);

impl Checks<'_> {
    /// Waits until all groups have settled. The error says what is not in its place after `within`.
    pub(crate) async fn settled(&self, within: Duration) -> Result<(), Statement> {
        let begun = self.world.time.elapsed();
        loop {
            match self.unsettled() {
                None => return Ok(()),
                Some(why) if self.world.time.elapsed() - begun >= within => return Err(why),
                Some(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    /// What is not in its place, according to what the groups have committed.
    pub(crate) fn unsettled(&self) -> Option<Statement> {
        let Some(config) = self.world.watcher.latest_config() else {
            return Some(statement!(
                "{group} has created no config",
                group = self.world.group_with_leader(Place::Ctrlers)
            ));
        };
        let known = self.world.watcher.shards();
        let groups = (0..self.world.plan.configuration.cluster.groups).map(places::group);
        groups.into_iter().find_map(|group| {
            let what = misplaced(group, &config, known.get(&group).unwrap_or(&Known::default()))?;
            Some(statement!(
                "{group} {what}",
                group = self.world.group_with_leader(Place::Group(group)),
                what
            ))
        })
    }

    /// Checks that the stores of the `healthy` nodes hold the data of their groups' shards and no other.
    pub(super) async fn check_no_leak(&self, mut healthy: Vec<NodeId>) {
        let world = self.world;
        healthy.retain(|node| follows_its_group(world, *node));
        if let Err(why) = self.clean(&healthy).await {
            world.watcher.report(wording::violation(SHARD_NO_LEAK, why));
        }
    }

    /// Waits until the durable stores of `nodes` hold the data of exactly the shards that their groups own. The error
    /// says what else they hold after a while.
    pub(crate) async fn clean(&self, nodes: &[NodeId]) -> Result<(), Statement> {
        let begun = self.world.time.elapsed();
        let flush = Duration::from_millis(self.world.plan.configuration.cluster.apply_flush_ms);
        loop {
            let found = nodes.iter().find_map(|node| self.litter(*node));
            match found {
                None => return Ok(()),
                Some(why) if self.world.time.elapsed() - begun >= CLEAN_WITHIN + flush => return Err(why),
                Some(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    /// The data in a node's store of shards that its group does not own, or that is there twice.
    fn litter(&self, node: NodeId) -> Option<Statement> {
        let Place::Group(group) = Place::of(node) else { return None };
        let config = self.world.watcher.latest_config()?;
        let owned: BTreeSet<ShardId> = config.shards_of(group).collect();
        let store = self.world.disk.durable(node, &self.world.state_store(node))?;
        let found = by_shard(store.keys().map(|key| &key[..]));
        // A store without any data proves nothing, so it does not count as a check.
        self.world.judged(SHARD_NO_LEAK, u64::from(!found.is_empty()));

        let has_journal = store.keys().any(|key| eraft_sim_pure::oracles::shards::is_journal(key));
        leaked(node, &owned, found).or_else(|| {
            has_journal
                .then(|| statement!("{node} still stores the journal of a finished shard migration", node))
        })
    }
}

/// The number of keys with data by shard, and by the config with which the tenure began.
fn by_shard<'a>(keys: impl Iterator<Item = &'a [u8]>) -> BTreeMap<(ShardId, u64), usize> {
    let mut found = BTreeMap::new();
    for key in keys.filter_map(DataKey::of) {
        *found.entry((key.shard, key.born)).or_default() += 1;
    }
    found
}

/// shard.no_leak: describes data in `found`, the store of `node`, that is not `owned` or is there twice.
fn leaked(
    node: NodeId,
    owned: &BTreeSet<ShardId>,
    found: BTreeMap<(ShardId, u64), usize>,
) -> Option<Statement> {
    let mut seen = BTreeSet::new();
    for ((shard, born), keys) in found {
        if !owned.contains(&shard) {
            return Some(statement!(
                "{node} still stores {keys} keys of shard {shard}, which its group does not own any more",
                node,
                shard
            ));
        }
        if !seen.insert(shard) {
            return Some(statement!(
                "{node} still stores an old copy of shard {shard}, besides the one that arrived with \
                 config {born}",
                node,
                shard,
                born = ConfigNum(born)
            ));
        }
    }
    None
}

/// What a group has but should not have according to `config`, or what it lacks, as the predicate of a sentence.
fn misplaced(group: GroupId, config: &Config, known: &Known) -> Option<Statement> {
    let owned: BTreeSet<ShardId> = config.shards_of(group).collect();
    let shards = known.tenures.iter().filter(|(_, tenures)| !tenures.is_empty());
    let held: BTreeSet<ShardId> = shards.map(|(shard, _)| *shard).collect();
    if let Some(shard) = owned.difference(&held).next() {
        return Some(statement!(
            "owns shard {shard} in config {expected}, but has not begun to pull it; it has adopted config \
             {actual}",
            shard,
            expected = config.num,
            actual = known.adopted
        ));
    }
    if let Some(shard) = held.difference(&owned).next() {
        return Some(statement!(
            "does not own shard {shard} in config {config}, but still {state}",
            shard,
            config = config.num,
            state = holdings(known.of(*shard))
        ));
    }
    if !owned.is_empty() && known.adopted != config.num {
        return Some(statement!(
            "has adopted only config {actual}, and the latest is {expected}",
            actual = known.adopted,
            expected = config.num
        ));
    }
    let is_served = |shard: &&ShardId| match known.of(**shard) {
        [one] => is_here(one) && one.next.is_none() && one.source_told,
        _ => false,
    };
    let waiting = owned.iter().find(|shard| !is_served(shard));
    waiting.map(|shard| {
        statement!(
            "has not completed the migration of shard {shard}: it {state}",
            shard,
            state = holdings(known.of(*shard))
        )
    })
}

/// What a group does with each of its copies of a shard.
fn holdings(tenures: &[Tenure]) -> Vec<Statement> {
    let holding = |tenure: &Tenure| {
        let source = tenure.source.map(|source| GroupId(source.group));
        let what = match (&tenure.stage, &tenure.next) {
            (Some(Stage::Pulling(_)), _) => statement!("is pulling it from {source}", source),
            (Some(Stage::Deleting(_)), _) => "is deleting it".into(),
            (_, Some(Next::Group(next))) => {
                statement!("keeps it until {next} confirms its arrival", next = GroupId(next.group))
            }
            (_, Some(Next::Nobody(_))) => "keeps it until a config gives it an owner".into(),
            _ if !tenure.source_told => statement!("has not confirmed its arrival to {source}", source),
            _ => "serves it".into(),
        };
        statement!("{what} (the copy of config {born})", what, born = ConfigNum(tenure.born))
    };
    tenures.iter().map(holding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_with_anothers_shard_or_one_twice_leaks() {
        let key = |shard: u16, born: u64| {
            [&b"d/"[..], &shard.to_be_bytes(), &born.to_be_bytes(), b"k/key"].concat()
        };
        let leaks = |keys: &[Vec<u8>]| {
            leaked(NodeId(1), &BTreeSet::from([ShardId(3)]), by_shard(keys.iter().map(Vec::as_slice)))
        };
        assert_eq!(leaks(&[key(3, 5), b"h/other".to_vec()]), None);
        let others = leaks(&[key(3, 5), key(4, 5), key(4, 5)]).unwrap();
        assert_eq!(others.text(), "n1 still stores 2 keys of shard 4, which its group does not own any more");
        let twice = leaks(&[key(3, 5), key(3, 2)]).unwrap();
        assert!(twice.text().contains("an old copy of shard 3"), "{twice}");
    }
}
