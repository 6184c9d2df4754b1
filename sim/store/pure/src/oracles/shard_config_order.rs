//! shard.config_order: configs are adopted one at a time, in the order in which the controllers created them.
//!
//! Source: MIT 6.824 lab 4B ("process re-configurations one at a time, in order"), TestMissChange. A group may skip
//! configs that gave it nothing, if it holds nothing. A group that has lost its disks may also skip an earlier membership whose
//! shards it had all handed over, because it is then a new group that reuses an ID. In place of the configs that the controllers
//! have discarded, such a group adopts synthetic ones, which must give it no shard of another group.

use eraft_base::types::{ConfigNum, GroupId};
use eraft_machine::ctrler::Config;
use eraft_messages::ctrler;
use eraft_messages::shardkv::command::Operation;
use prost::Message as _;

use super::Invariant;
use super::shards::Step;
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::exemptions::Exemption;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct ConfigOrder {
    judged: u64,
}

impl Invariant for ConfigOrder {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn applied(&mut self, step: &Step<'_>) -> Result<(), Statement> {
        let (before, after) = (step.before.adopted, step.after.adopted);
        if before == after {
            return Ok(());
        }
        self.judged += 1;
        let group = step.group;
        let Operation::Adopt(adopt) = step.operation else {
            return Err(statement!(
                "{group} goes from config {before} to config {after} in entry {index}, which proposes no config",
                group,
                before,
                after,
                index = step.index
            ));
        };
        if after < before {
            return Err(statement!(
                "{group} goes back from config {before} to config {after}; a group must adopt configs in order",
                group,
                before,
                after
            ));
        }
        let decoded = ctrler::Config::decode(adopt.config.as_ref()).map_err(|error| error.to_string());
        let config = decoded
            .and_then(Config::try_from)
            .map_err(|why| statement!("{group} adopts an invalid config {after}: {why}", group, after))?;
        let has_lost_disks = step.finished.is_some_and(|(lost, _)| lost == group);
        if Exemption::LostHandovers.applies(has_lost_disks && after.0 < adopt.oldest) {
            let home = |shard| step.kept.get(&after)?.placement(shard)?.home();
            return match config.shards_of(group).find(|shard| home(*shard) != Some(group)) {
                Some(shard) => Err(statement!(
                    "{group} has lost its disks and replaces the discarded config {after} with one that \
                     gives it shard {shard}, which it did not have in that config",
                    group,
                    after,
                    shard
                )),
                None => Ok(()),
            };
        }
        let skipped = (before.0 + 1..after.0).map(ConfigNum);
        let holds = step.before.tenures.values().any(|tenures| !tenures.is_empty());
        let has_left = step.kept.get(&after).is_some_and(|config| !config.groups.contains_key(&group));
        let finished = step.finished.filter(|(lost, _)| *lost == group && has_left && !holds);
        let missed = skipped
            .filter(|num| !Exemption::NewGroup.applies(finished.is_some_and(|(_, last)| num.0 <= last)))
            .filter_map(|num| step.kept.get(&num))
            .find(|config| holds || config.shards.iter().any(|placement| placement.owner == Some(group)));
        if let Some(missed) = missed {
            return Err(statement!(
                "{group} skips from config {before} to config {actual} without adopting config {expected}, although {cause}",
                group,
                before,
                actual = after,
                expected = missed.num,
                cause = if holds { "it holds shard data" } else { "that config gives it a shard" }
            ));
        }
        match step.kept.get(&after) {
            Some(made) if *made == config || (finished.is_some() && without(made, group) == config) => Ok(()),
            Some(made) => Err(statement!(
                "{group} adopts a config {after} that differs from the controllers': it {difference}",
                group,
                after,
                difference = words::difference(&config, made)
            )),
            None => Err(statement!(
                "{group} adopts config {after}, which no controller has created",
                group,
                after
            )),
        }
    }
}

/// Returns `config` without the traces of `group`, which has left.
fn without(config: &Config, group: GroupId) -> Config {
    let mut config = config.clone();
    config.left.remove(&group);
    for placement in &mut config.shards {
        placement.source.take_if(|source| source.group == group);
    }
    config
}
