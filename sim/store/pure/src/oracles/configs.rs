//! Records the configs that the controllers create, and checks their invariants.
//!
//! The invariants are derived from the specification and share no code with the controllers.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_machine::ctrler::{Config, Placement, config_of_pair};
use eraft_machine::view::Batch;
use eraft_messages::ctrler::{Advertise, Change, Group, change};
use eraft_messages::kv::{Command, command, mutation};
use eraft_raft::{Entry, Payload};
use prost::Message as _;

use super::Violation;
use super::invariant::{Component, Invariants, judge};
use crate::diagnosis::Statement;
use crate::statement;

/// The keys of configs begin with this.
const CONFIG_PREFIX: &[u8] = b"c/";

/// All configs that were ever made, by number.
pub type Kept = BTreeMap<ConfigNum, Config>;

/// A config that one controller has written.
pub struct Computed<'a> {
    pub node: NodeId,
    pub config: &'a Config,
    /// The configs that any controller has written earlier.
    pub kept: &'a Kept,
}

/// A config that a controller made because `group` has announced its addresses.
pub struct Relocated<'a> {
    pub group: &'a Group,
    pub before: &'a Config,
    pub config: &'a Config,
}

/// An operator's request with its answer.
pub struct Answer<'a> {
    pub asked: &'a Asked,
    pub told: &'a Told,
    /// The latest config that was in any operator's answer when this request was made.
    pub floor: ConfigNum,
    /// The oldest config that the controllers still keep.
    pub oldest: ConfigNum,
    pub kept: &'a Kept,
    /// The groups for which an autoscaler has announced a stop. It may still be pending.
    pub stopping: &'a BTreeSet<GroupId>,
}

/// A config that a controller made by applying an entry.
#[derive(Clone, Copy, Debug)]
pub struct Made<'a> {
    /// The command in that entry.
    pub change: &'a Change,
    /// The config before.
    pub before: &'a Config,
    /// The config.
    pub config: &'a Config,
    /// All configs.
    pub kept: &'a Kept,
}

/// A request of an operator.
#[derive(Clone, Debug, PartialEq)]
pub enum Asked {
    /// A command that makes the next config.
    Change(Change),
    /// A query for a config; `None` is the latest.
    Query(Option<ConfigNum>),
}

/// The answer to an operator's request.
#[derive(Clone, Debug, PartialEq)]
pub enum Told {
    /// The number of the config that the command made.
    Made(ConfigNum),
    /// The command was definitively rejected.
    Refused,
    /// The config that was asked for, if it is kept, with the numbers of the oldest and the latest one.
    Config(Option<Config>, ConfigNum, ConfigNum),
}

/// The oracle that reports an invalid config. Such a config is wrong under any placement policy, so it stays a violation when the
/// premise `ctrler.balanced` is not checked.
pub(crate) fn oracle_of_invalid_config(checks: &dyn Fn(&str) -> bool) -> &'static str {
    if checks("ctrler.balanced") { "ctrler.balanced" } else { "ctrler.refused" }
}

/// The state of the controllers, and its invariants.
pub struct Configs {
    kept: Kept,
    /// The oldest config that the controllers still keep.
    oldest: ConfigNum,
    /// The latest config in any operator's answer.
    told: ConfigNum,
    stopping: BTreeSet<GroupId>,
    invariants: Invariants,
}

impl Default for Configs {
    fn default() -> Self {
        Self {
            kept: Kept::new(),
            oldest: ConfigNum(0),
            told: ConfigNum(0),
            stopping: BTreeSet::new(),
            invariants: Invariants::of(Component::Controllers),
        }
    }
}

/// An operator's in-flight command.
#[derive(Clone, Debug)]
pub struct Open {
    asked: Asked,
    /// The latest config that was in any operator's answer when this request was made.
    floor: ConfigNum,
}

impl Configs {
    /// `node` has applied `entry`, which wrote `batch`; `checks` selects the invariants to check.
    pub fn applied(
        &mut self,
        node: NodeId,
        entry: &Entry,
        batch: &Batch,
        checks: &dyn Fn(&str) -> bool,
    ) -> Result<(), Violation> {
        let mut written = Vec::new();
        for (key, value) in batch.writes.iter().filter(|(key, _)| key.starts_with(CONFIG_PREFIX)) {
            match value {
                Some(value) => written.push((key, value)),
                // A group's report can discard configs too.
                None => {
                    let num =
                        key[CONFIG_PREFIX.len()..].try_into().map(u64::from_be_bytes).unwrap_or_default();
                    self.oldest = self.oldest.max(ConfigNum(num + 1));
                }
            }
        }
        let change = change_of(entry);
        let relocated = relocation_of(entry);
        if change.is_none() && relocated.is_none() {
            return Ok(());
        }
        if let Some(Change { change: Some(change::Change::Stop(stop)) }) = &change {
            self.stopping.insert(GroupId(stop.group));
        }
        let latest = self.kept.last_key_value().map(|(num, _)| *num);
        let mut made = None;
        for (key, value) in written {
            let config = match config_of_pair(key, value) {
                Some(Ok(config)) => config,
                Some(Err(why)) => {
                    return judge(
                        oracle_of_invalid_config(checks),
                        checks,
                        Err(statement!("{node} creates an invalid config: {why}", node)),
                    );
                }
                None => continue,
            };
            let computed = Computed { node, config: &config, kept: &self.kept };
            self.invariants.check(checks, |it| it.computed(&computed))?;
            made = made.max(Some(config.num));
            self.kept.entry(config.num).or_insert(config);
        }
        // Otherwise an earlier controller has made this config, or the command was refused.
        let Some(num) = made.filter(|_| made > latest) else { return Ok(()) };
        let (kept, config) = (&self.kept, &self.kept[&num]);
        let by_node = |predicate: Statement| statement!("{node} {predicate}", node, predicate);
        if let (Some(group), Some(latest)) = (&relocated, latest) {
            let relocated = Relocated { group, before: &kept[&latest], config };
            return self.invariants.check(checks, |it| it.relocated(&relocated).map_err(by_node));
        }
        let Some(change) = &change else { return Ok(()) };
        let empty = Config::empty(config.shards.len());
        let before = num.0.checked_sub(1).and_then(|before| kept.get(&ConfigNum(before)));
        let made = Made { change, before: before.unwrap_or(&empty), config, kept };
        self.invariants.check(checks, |it| it.made(&made).map_err(by_node))
    }

    /// Notes that an operator makes a request; returns what is needed to check the response.
    pub fn asked(&self, asked: Asked) -> Open {
        Open { asked, floor: self.told }
    }

    /// Checks the answer to an operator's request.
    pub fn told(&mut self, open: &Open, told: &Told, checks: &dyn Fn(&str) -> bool) -> Result<(), Violation> {
        if let Told::Made(latest) | Told::Config(_, _, latest) = told {
            self.told = self.told.max(*latest);
        }
        let Self { kept, oldest, stopping, .. } = self;
        let answer = Answer { asked: &open.asked, told, floor: open.floor, oldest: *oldest, kept, stopping };
        self.invariants.check(checks, |it| it.told(&answer))
    }

    /// The config of this number, if it was made.
    pub fn config(&self, num: ConfigNum) -> Option<&Config> {
        self.kept.get(&num)
    }

    /// All configs.
    pub fn kept(&self) -> &Kept {
        &self.kept
    }

    /// The latest config.
    pub fn latest(&self) -> Option<&Config> {
        self.kept.last_key_value().map(|(_, config)| config)
    }

    /// How often each invariant compared something.
    pub fn judged(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.invariants.judged()
    }
}

/// The change that an entry asks for, if it holds one.
pub fn change_of(entry: &Entry) -> Option<Change> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    let command::Operation::Execute(execute) = Command::decode(bytes.as_ref()).ok()?.operation? else {
        return None;
    };
    match execute.mutation?.operation? {
        mutation::Operation::Change(change) => Some(change),
        _ => None,
    }
}

/// The group that asks for a config with its new addresses in `entry`.
fn relocation_of(entry: &Entry) -> Option<Group> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    match Command::decode(bytes.as_ref()).ok()?.operation? {
        command::Operation::Advertise(Advertise { group, config: Some(_), .. }) => group,
        _ => None,
    }
}

/// The pinned shards, each with its group.
pub(super) fn pins(config: &Config) -> BTreeMap<ShardId, GroupId> {
    let pin = |(shard, placement): (ShardId, &Placement)| {
        placement.owner.filter(|_| placement.pinned).map(|owner| (shard, owner))
    };
    config.placements().filter_map(pin).collect()
}

/// The number of shards of each group in the most level placement with these pins, in ascending order. It is found by
/// giving each free shard to the group with the fewest shards.
pub(super) fn level_shares(config: &Config) -> Vec<usize> {
    let pins = pins(config);
    let mut shares: BTreeMap<GroupId, usize> = config.groups.keys().map(|group| (*group, 0)).collect();
    pins.values().for_each(|group| *shares.entry(*group).or_default() += 1);
    let mut shares: Vec<usize> = shares.into_values().collect();
    for _ in pins.len()..config.shards.len() {
        if let Some(least) = shares.iter_mut().min() {
            *least += 1;
        }
    }
    shares.sort_unstable();
    shares
}

#[cfg(test)]
#[path = "configs_tests.rs"]
mod tests;
