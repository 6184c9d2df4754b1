//! Records the configs that the controllers create, and checks their invariants.
//!
//! The invariants are derived from the specification and share no code with the controllers.

use std::collections::BTreeMap;

use eraft_base::types::{ConfigNum, GroupId, NodeId, ShardId};
use eraft_machine::ctrler::{Config, Placement, config_of_pair};
use eraft_machine::view::Batch;
use eraft_messages::ctrler::{Advertise, Change, Group, change};
use eraft_messages::kv::{Command, command, mutation};
use eraft_raft::{Entry, Payload};
use prost::Message as _;

use super::Violation;
use super::ctrler_balanced::Balanced;
use super::ctrler_deterministic::Deterministic;
use super::ctrler_linearizable::Linearizable;
use super::ctrler_minimal::Minimal;
use super::ctrler_refused::Refused;
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::statement;

/// The keys of configs begin with this.
const CONFIG_PREFIX: &[u8] = b"c/";

/// All configs that were ever made, by number.
pub type Kept = BTreeMap<ConfigNum, Config>;

/// A config that a controller made by applying an entry.
#[derive(Clone, Copy, Debug)]
pub struct Made<'a> {
    /// The command in that entry.
    pub change: &'a Change,
    /// The config before.
    pub before: &'a Config,
    /// The config.
    pub config: &'a Config,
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
#[derive(Default)]
pub struct Configs {
    kept: Kept,
    /// The oldest config that the controllers still keep.
    oldest: ConfigNum,
    deterministic: Deterministic,
    balanced: Balanced,
    minimal: Minimal,
    refused: Refused,
    linearizable: Linearizable,
}

/// An operator's in-flight command.
#[derive(Clone, Debug)]
pub struct Open {
    asked: Asked,
    /// The latest config that was in any operator's answer when this request was made.
    floor: ConfigNum,
    oldest: ConfigNum,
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
            self.refused.stopping.insert(GroupId(stop.group));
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
            let same = self.deterministic.made(node, &config, &self.kept);
            judge("ctrler.deterministic", checks, same)?;
            made = made.max(Some(config.num));
            self.kept.entry(config.num).or_insert(config);
        }
        // Otherwise an earlier controller has made this config, or the command was refused.
        let Some(num) = made.filter(|_| made > latest) else { return Ok(()) };
        if let (Some(group), Some(latest)) = (relocated, latest) {
            let held = check_relocation(&group, &self.kept[&latest], &self.kept[&num]).map_err(|flaw| {
                let group = GroupId(group.group);
                statement!(
                    "{node} creates config {num} for the new addresses of {group}, but that config {flaw}",
                    node,
                    num,
                    group,
                    flaw
                )
            });
            return judge("ctrler.refused", checks, held);
        }
        change.map_or(Ok(()), |change| self.made(node, num, &change, checks))
    }

    fn made(
        &mut self,
        node: NodeId,
        num: ConfigNum,
        change: &Change,
        checks: &dyn Fn(&str) -> bool,
    ) -> Result<(), Violation> {
        let config = &self.kept[&num];
        let empty = Config::empty(config.shards.len());
        let before = num.0.checked_sub(1).and_then(|before| self.kept.get(&ConfigNum(before)));
        let made = Made { change, before: before.unwrap_or(&empty), config };
        let by_node = |predicate: Statement| statement!("{node} {predicate}", node, predicate);
        judge("ctrler.refused", checks, self.refused.made(&made, &self.kept).map_err(by_node))?;
        judge("ctrler.balanced", checks, self.balanced.made(&made).map_err(by_node))?;
        judge("ctrler.minimal", checks, self.minimal.made(&made).map_err(by_node))
    }

    /// Notes that an operator makes a request; returns what is needed to check the response.
    pub fn asked(&self, asked: Asked) -> Open {
        Open { asked, floor: self.linearizable.told(), oldest: self.oldest }
    }

    /// Checks the answer to an operator's request.
    pub fn told(&mut self, open: &Open, told: &Told, checks: &dyn Fn(&str) -> bool) -> Result<(), Violation> {
        judge("ctrler.deterministic", checks, self.deterministic.told(&open.asked, told, &self.kept))?;
        if let (Asked::Change(change), Told::Refused) = (&open.asked, told) {
            let within = self.kept.range(open.floor..).map(|(_, config)| config);
            let refused = self.refused.told(change, within, &self.kept, open.oldest.max(self.oldest));
            judge("ctrler.refused", checks, refused)?;
        }
        let fits = self.linearizable.fits(&open.asked, open.floor, told);
        judge("ctrler.linearizable", checks, fits)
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
    pub fn judged(&self) -> [(&'static str, u64); 5] {
        [
            ("ctrler.deterministic", self.deterministic.judged),
            ("ctrler.balanced", self.balanced.judged),
            ("ctrler.minimal", self.minimal.judged),
            ("ctrler.refused", self.refused.judged),
            ("ctrler.linearizable", self.linearizable.judged),
        ]
    }
}

pub(super) fn judge(
    oracle: &str,
    checks: &dyn Fn(&str) -> bool,
    held: Result<(), impl Into<Statement>>,
) -> Result<(), Violation> {
    match held {
        // The messages list groups and shards, which the shrinker must be free to remove.
        Err(statement) if checks(oracle) => Err(Violation::new(oracle, statement).with_fingerprint(oracle)),
        _ => Ok(()),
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
