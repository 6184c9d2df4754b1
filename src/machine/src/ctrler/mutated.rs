//! Incorrect versions of the controller's rules, for the mutants that do not fit on one line of `mutate!`.

use std::collections::BTreeSet;

use super::config::{Config, Placement, SHARDS_MAX, shard_of};
use super::rebalance::Seat;
use eraft_base::mutants::Mutants;
use eraft_base::types::GroupId;

/// Leaves one shard of the `leaving` groups without an owner in `next`.
pub(super) fn drop_one_shard(mut next: Config, previous: &Config, leaving: &BTreeSet<GroupId>) -> Config {
    let was_leaving = |(_, before): &(&mut Placement, &Placement)| {
        before.owner.is_some_and(|group| leaving.contains(&group))
    };
    if let Some((placement, _)) = next.shards.iter_mut().zip(&previous.shards).find(was_leaving) {
        placement.owner = None;
    }
    next
}

/// Reorders the owners of the unpinned shards by a hash that differs between processes.
pub(super) fn in_hash_order(
    mut owners: Vec<Option<GroupId>>,
    seats: &[Seat],
    mutants: Mutants,
) -> Vec<Option<GroupId>> {
    let free: Vec<usize> = (0..seats.len()).filter(|shard| matches!(seats[*shard], Seat::Free(_))).collect();
    let mut reordered: Vec<_> = free.iter().map(|shard| owners[*shard]).collect();
    let hash = |group: GroupId| shard_of(&(group.0 ^ mutants.process()).to_le_bytes(), SHARDS_MAX);
    reordered.sort_by_key(|owner| owner.map(hash));
    for (shard, owner) in free.into_iter().zip(reordered) {
        owners[shard] = owner;
    }
    owners
}
