//! ctrler.minimal: rebalancing moves as few shards as possible.
//!
//! Source: MIT 6.824 lab 4A ("move as few shards as possible"). eRaft's own test for this inspects nonexistent groups,
//! so it checks nothing.

use std::collections::BTreeMap;

use eraft_base::types::GroupId;
use eraft_machine::ctrler::Placement;
use eraft_messages::ctrler::change::Change as Of;

use super::Invariant;
use super::configs::{Made, level_shares, pins};
use crate::diagnosis::Statement;
use crate::diagnosis::configs as words;
use crate::diagnosis::words::count;
use crate::statement;

/// The invariant.
#[derive(Default)]
pub struct Minimal {
    judged: u64,
}

/// The group that has the data of a shard.
fn home(placement: &Placement) -> Option<GroupId> {
    placement.owner.or(placement.source.map(|source| source.group))
}

impl Invariant for Minimal {
    fn judged(&self) -> u64 {
        self.judged
    }

    fn made(&mut self, made: &Made<'_>) -> Result<(), Statement> {
        let Made { config, before, change, .. } = made;
        // A rollback goes to the placement of an earlier config, a reassignment moves the shards that it names, and the other
        // two commands move no shards.
        if matches!(
            change.change,
            Some(Of::Rollback(_) | Of::Reassign(_) | Of::Create(_) | Of::Update(_)) | None
        ) || config.groups.is_empty()
            || before.shards.len() != config.shards.len()
        {
            return Ok(());
        }
        self.judged += 1;
        // For each group: its free shards that are already there, and its pinned shards.
        let mut free: BTreeMap<GroupId, usize> = config.groups.keys().map(|group| (*group, 0)).collect();
        let mut pinned = free.clone();
        let mut stayed = 0;
        for (now, then) in config.shards.iter().zip(&before.shards).filter(|(now, _)| !now.pinned) {
            if let Some(count) = home(then).and_then(|home| free.get_mut(&home)) {
                *count += 1;
            }
            stayed += usize::from(now.owner.is_some() && now.owner == home(then));
        }
        for group in pins(config).into_values() {
            *pinned.entry(group).or_default() += 1;
        }
        let most = most_that_stay(&level_shares(config), &free, &pinned);
        if stayed == most {
            return Ok(());
        }
        let excess = statement!(
            "creates config {num}, which leaves {actual} in place, but an even distribution can leave \
             {expected}; rebalancing must move as few shards as possible",
            num = config.num,
            actual = count(stayed, "unpinned shard"),
            expected = most
        );
        Err(excess.evidence(words::moves(before, config)))
    }
}

/// The most free shards that can stay where they are. Every group keeps as many as its share allows, and the larger
/// shares go to groups that can fill them with shards of their own.
fn most_that_stay(
    shares: &[usize],
    free: &BTreeMap<GroupId, usize>,
    pinned: &BTreeMap<GroupId, usize>,
) -> usize {
    // A group whose pins exceed the level share has exactly its pins. The other groups have the lowest share or one
    // more.
    let level = shares.first().copied().unwrap_or(0);
    let is_full = |group: &GroupId| pinned[group] > level;
    let full = free.keys().filter(|group| is_full(group)).count();
    let raised = shares.iter().filter(|share| **share > level).count();
    let mut more = raised.saturating_sub(full);
    let mut stay = 0;
    for (group, free) in free.iter().filter(|(group, _)| !is_full(group)) {
        let room = level - pinned[group];
        stay += room.min(*free);
        if *free > room && more > 0 {
            stay += 1;
            more -= 1;
        }
    }
    stay
}
