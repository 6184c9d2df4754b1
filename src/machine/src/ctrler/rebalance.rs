//! Assigns shards to groups. The result is a pure function of the groups and the current placement.
//!
//! Among all assignments that keep pinned shards at their groups, it chooses:
//! 1. the **most balanced** one, which minimizes the largest shard count of a group, then the second largest, and so
//!    on. Without pins, every group gets the floor or the ceiling of its fair share. A group whose pins alone exceed
//!    that share gets only its pinned shards, and the others split the rest evenly;
//! 2. among those, the one with the **fewest moves** away from the shards' home groups;
//! 3. among those, the one in which the **lowest group IDs** have the larger shares;
//! 4. among those, the one that gives the **lowest shards** to the lowest group IDs, that is, the lexicographically
//!    smallest sequence of group IDs by shard.
//!
//! The result is therefore unique, independent of the order in which groups joined, and the same on every replica.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::GroupId;

/// The constraint on one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seat {
    /// The shard must go to this group, which is joined.
    Pinned(GroupId),
    /// The shard may go to any group. Holds the group that has its data, if any; that group may have left.
    Free(Option<GroupId>),
}

/// The owner of each shard in `seats`; `None` for all of them if there are no groups.
pub(super) fn assign(seats: &[Seat], groups: &BTreeSet<GroupId>) -> Vec<Option<GroupId>> {
    if groups.is_empty() {
        return vec![None; seats.len()];
    }
    let mut tallies = count(seats, groups);
    share_out(&mut tallies, seats.len());
    hand_out(seats, &mut tallies)
}

/// The numbers of shards of one group.
#[derive(Clone, Debug, Default)]
struct Tally {
    /// The shards that are pinned to the group.
    pinned: usize,
    /// The other shards whose data is at the group.
    free: usize,
    /// The number of shards, besides the pinned ones, that the group is to have.
    wanted: usize,
}

fn count(seats: &[Seat], groups: &BTreeSet<GroupId>) -> BTreeMap<GroupId, Tally> {
    let mut tallies: BTreeMap<_, _> = groups.iter().map(|group| (*group, Tally::default())).collect();
    for seat in seats {
        match seat {
            Seat::Pinned(group) => tallies.get_mut(group).expect("pins are at joined groups").pinned += 1,
            Seat::Free(Some(group)) => {
                if let Some(tally) = tallies.get_mut(group) {
                    tally.free += 1;
                }
            }
            Seat::Free(None) => {}
        }
    }
    tallies
}

/// Applies rules 1 to 3: sets how many shards each group is to have.
fn share_out(tallies: &mut BTreeMap<GroupId, Tally>, shards: usize) {
    // Find the highest level to which all groups can be filled up. A group whose pins exceed the level gets nothing
    // more.
    let filled_to = |level: usize| tallies.values().map(|tally| tally.pinned.max(level)).sum::<usize>();
    let (mut level, mut too_high) = (0, shards + 1);
    while too_high - level > 1 {
        let middle = level.midpoint(too_high);
        if filled_to(middle) <= shards { level = middle } else { too_high = middle }
    }
    let rest = shards - filled_to(level);
    for tally in tallies.values_mut() {
        tally.wanted = level.saturating_sub(tally.pinned);
    }
    // The remaining shards go one each to groups at the level: first to groups that would otherwise have to give a
    // shard away, then to the others, the lowest ids first.
    let mut takers: Vec<_> = tallies.iter_mut().filter(|(_, tally)| tally.pinned <= level).collect();
    takers.sort_by_key(|(group, tally)| (tally.free <= tally.wanted, **group));
    assert!(rest < takers.len(), "the level could be higher");
    for (_, tally) in takers.into_iter().take(rest) {
        tally.wanted += 1;
    }
}

/// Applies rule 4: gives each shard in turn to the lowest group that the numbers allow. A group keeps as many of its
/// own shards as it is to have and gives the others away. It takes shards of other groups only if it has too few of its
/// own. These counts do not depend on one another, so the choice for one shard never prevents a valid one for another.
fn hand_out(seats: &[Seat], tallies: &mut BTreeMap<GroupId, Tally>) -> Vec<Option<GroupId>> {
    let mut keeps = BTreeMap::new();
    let mut gives = BTreeMap::new();
    let mut rooms = BTreeMap::new();
    for (group, tally) in tallies.iter() {
        let kept = tally.free.min(tally.wanted);
        keeps.insert(*group, kept);
        gives.insert(*group, tally.free - kept);
        rooms.insert(*group, tally.wanted - kept);
    }
    let take = |rooms: &mut BTreeMap<GroupId, usize>| {
        let (group, room) = rooms.iter_mut().find(|(_, room)| **room > 0).expect("room for every shard");
        *room -= 1;
        *group
    };
    let mut owners = Vec::with_capacity(seats.len());
    for seat in seats {
        let owner = match seat {
            Seat::Pinned(group) => *group,
            Seat::Free(home) => match home.filter(|home| tallies.contains_key(home)) {
                None => take(&mut rooms),
                Some(home) => {
                    rooms.retain(|_, room| *room > 0);
                    let (keep, give) = (keeps[&home], gives[&home]);
                    let lower = rooms.first_key_value().is_some_and(|(group, _)| *group < home);
                    if give > 0 && (keep == 0 || lower) {
                        gives.insert(home, give - 1);
                        take(&mut rooms)
                    } else {
                        keeps.insert(home, keep - 1);
                        home
                    }
                }
            },
        };
        owners.push(Some(owner));
    }
    owners
}
