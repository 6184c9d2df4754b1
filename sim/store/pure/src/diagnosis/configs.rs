//! Describes operators' commands and the configs that they create.

use std::collections::BTreeMap;

use eraft_base::addresses::Addresses;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, Placement, Source};
use eraft_messages::ctrler::{self as pb, StopPhase, change::Change as Of};

use super::Statement;
use super::words::{self, count, list};
use crate::statement;

/// The number of moves of a plan that a message shows.
const SHOWN_MOVES_MAX: usize = 4;

/// `g1`, or `no group`.
pub(crate) fn group(group: Option<GroupId>) -> Statement {
    list(group, "no group")
}

/// `g1 at host:1 and g2 at host:2`.
pub(crate) fn located<'a>(groups: impl IntoIterator<Item = (GroupId, &'a [String])>) -> Statement {
    let groups = groups.into_iter().map(|(group, addresses)| match addresses {
        [] => statement!("{group} without an address", group),
        _ => statement!("{group} at {addresses}", group, addresses = addresses.join(",")),
    });
    list(groups, "no group")
}

/// [`located`] for the groups of a config.
pub(crate) fn listed(groups: &BTreeMap<GroupId, Addresses>) -> Statement {
    located(groups.iter().map(|(group, addresses)| (*group, addresses.as_slice())))
}

/// `shard 0 to g1`, or `no shard`, as the object of "pins".
pub(crate) fn pins(pins: &BTreeMap<ShardId, GroupId>) -> Statement {
    list(pins.iter().map(|(shard, group)| statement!("shard {shard} to {group}", shard, group)), "no shard")
}

/// The group from which a shard is pulled.
pub(crate) fn source(source: Option<Source>) -> Statement {
    list(source.map(words::owner), "no group")
}

/// An operator's command, as the words that follow "a command to".
pub(crate) fn change(command: &Of) -> Statement {
    let named =
        |named: &pb::Groups| located(named.groups.iter().map(|it| (GroupId(it.group), &it.addresses[..])));
    let destination = |to: &pb::Move| {
        statement!("shard {shard} to {group}", shard = ShardId(to.shard), group = GroupId(to.group))
    };
    match command {
        Of::Create(create) => format!("create {}", count(create.shards as usize, "shard")).into(),
        Of::Join(groups) => statement!("add {groups}", groups = named(groups)),
        Of::Leave(leave) => {
            statement!(
                "remove {groups}",
                groups = list(leave.groups.iter().copied().map(GroupId), "no group")
            )
        }
        Of::Move(to) => statement!("move {to}", to = destination(to)),
        Of::Unpin(shard) => statement!("unpin shard {shard}", shard = ShardId(*shard)),
        Of::Update(groups) => statement!("list {groups}", groups = named(groups)),
        Of::Rollback(config) => statement!("roll back to config {config}", config = ConfigNum(*config)),
        Of::Reassign(plan) => {
            let others = plan.moves.len().saturating_sub(SHOWN_MOVES_MAX);
            let others = (others > 0).then(|| count(others, "more shard").into());
            let moves = plan.moves.iter().take(SHOWN_MOVES_MAX).map(destination).chain(others);
            planned(statement!("reassign {moves}", moves = list(moves, "no shard")), plan.config)
        }
        Of::Resize(plan) => planned(optional_change(&plan.unconditional()), plan.config),
        Of::Stop(stop) => {
            let event = match stop.phase() {
                StopPhase::Pending => "start",
                StopPhase::Succeeded => "success",
                StopPhase::Failed => "failure",
                StopPhase::Overridden => "cancellation",
            };
            let record = statement!(
                "record the {event} of stop {id} of {group}",
                id = stop.id,
                group = GroupId(stop.group)
            );
            planned(record, stop.config)
        }
    }
}

/// [`change`] for a command that may be empty.
pub(crate) fn optional_change(command: &pb::Change) -> Statement {
    command.change.as_ref().map_or_else(|| "do nothing".into(), change)
}

fn planned(change: Statement, config: u64) -> Statement {
    statement!("{change} (planned for config {config})", change, config = ConfigNum(config))
}

/// The first difference between two configs with the same number, as a predicate of the config `actual`.
pub(crate) fn difference(actual: &Config, expected: &Config) -> Statement {
    let differing = actual.placements().zip(&expected.shards).find(|((_, one), other)| one != other);
    if let Some(((shard, actual), expected)) = differing {
        let describe =
            if actual.owner == expected.owner { placement } else { |it: &Placement| group(it.owner) };
        return statement!(
            "assigns shard {shard} to {actual} instead of {expected}",
            shard,
            actual = describe(actual),
            expected = describe(expected)
        );
    }
    let (what, [actual, expected]) = if actual.shards.len() != expected.shards.len() {
        ("has", [actual, expected].map(|config| count(config.shards.len(), "shard").into()))
    } else if actual.groups != expected.groups {
        ("lists", [actual, expected].map(|config| listed(&config.groups)))
    } else {
        ("lists as departed", [actual, expected].map(|config| listed(&config.left)))
    };
    statement!("{what} {actual} instead of {expected}", actual, expected)
}

fn placement(placement: &Placement) -> Statement {
    statement!(
        "{owner} since config {epoch} after {source}{pin}",
        owner = group(placement.owner),
        epoch = placement.epoch,
        source = source(placement.source),
        pin = if placement.pinned { ", pinned," } else { "" }
    )
}

/// An unbalanced `config`, as the words that follow "creates". `even` is the most even numbers of shards, in ascending order.
pub(crate) fn unbalanced(config: &Config, even: &[usize]) -> Statement {
    let shares = config.groups.keys().map(|group| {
        statement!("{shards} to {group}", shards = count(config.shards_of(*group).count(), "shard"), group)
    });
    statement!(
        "config {num}, which assigns {actual}; the most even distribution that the pins allow is {expected}",
        num = config.num,
        actual = list(shares, "no shard"),
        expected = even
    )
}

/// The unpinned shards that `after` takes from a group that is still joined, as evidence.
pub(crate) fn moves(before: &Config, after: &Config) -> Vec<String> {
    let moves = before.placements().zip(&after.shards).filter_map(|((shard, was), is)| {
        let home = was
            .home()
            .filter(|home| !is.pinned && is.owner != Some(*home) && after.groups.contains_key(home))?;
        Some(format!("shard {shard} moves from g{home} to {}", group(is.owner)))
    });
    moves.take(2 * SHOWN_MOVES_MAX).collect()
}
