//! Reads the state that a group's leader needs to repair the effects of a loss of data.

use super::anew::SOMEBODY;
use super::migrate::{Next, Stage, Tenure, TenureId};
use super::record::{data_prefix, load_adopted, load_all_tenures};
use crate::txn::load_state;
use crate::view::{View, ViewError, Within};
use eraft_base::types::ConfigNum;
use eraft_messages::shardkv as pb;

/// Returns the copies that the group may delete on its own once their next owners have the shards, each as the command that
/// does so after a freeze.
///
/// A group that has lost data replays handovers that are long complete, so no next owner will confirm them. A copy with keys is
/// included only if the operator has declared `data_lost` and the next owner is known, because it may be needed for a manual repair.
pub fn disposable_copies(view: &dyn View, data_lost: bool) -> Result<Vec<pb::Confirm>, ViewError> {
    copies_where(view, |tenure, next| {
        let may_go = tenure.user_keys == 0 || (data_lost && next.group != SOMEBODY);
        matches!(tenure.stage, Stage::Here | Stage::Leaving) && may_go
    })
}

/// Returns the copies that the group serves until their known next owners pull them, in the form of [`disposable_copies`].
pub fn leaving_copies(view: &dyn View) -> Result<Vec<pb::Confirm>, ViewError> {
    copies_where(view, |tenure, next| matches!(tenure.stage, Stage::Leaving) && next.group != SOMEBODY)
}

/// Returns the confirmation of each tenure that passes to another group, if `is_selected` accepts it and its next tenure.
fn copies_where(
    view: &dyn View,
    is_selected: impl Fn(&Tenure, TenureId) -> bool,
) -> Result<Vec<pb::Confirm>, ViewError> {
    let mut copies = Vec::new();
    for (shard, tenures) in load_all_tenures(view)? {
        for tenure in tenures.0.values() {
            if let Next::Group(next) = tenure.next
                && is_selected(tenure, next)
            {
                copies.push(pb::Confirm { shard: shard.0, epoch: tenure.epoch.0, by: Some(next.into()) });
            }
        }
    }
    Ok(copies)
}

/// Returns the config that began the oldest unfinished handover to the group.
pub fn receiving_since(view: &dyn View) -> Result<Option<ConfigNum>, ViewError> {
    let tenures = load_all_tenures(view)?.into_iter().flat_map(|(_, tenures)| tenures.0.into_values());
    Ok(tenures.filter(|tenure| !tenure.source_told).map(|tenure| tenure.born).min())
}

/// The key versions of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The version floor that the group has adopted.
    pub floor: u64,
    /// The highest version in any of its shards.
    pub highest: u64,
}

impl Versions {
    /// Reads the versions of the group in `view`.
    pub fn of(view: &dyn View) -> Result<Self, ViewError> {
        let mut highest = 0;
        for (shard, tenures) in load_all_tenures(view)? {
            for born in tenures.0.keys() {
                let state = load_state(&Within::new(view, &data_prefix(shard, *born)))?;
                highest = highest.max(state.unwrap_or_default().version);
            }
        }
        Ok(Self { floor: load_adopted(view)?.version_floor, highest })
    }
}

#[cfg(test)]
mod tests {
    use super::super::ShardState;
    use super::super::testing::{Group, World, is_done, key_of};
    use super::*;
    use crate::StateMachine as _;
    use crate::txn::Recovery;
    use eraft_base::types::{Position, ShardId};
    use eraft_messages::{kv, txn};
    use pb::command::Operation;

    /// Returns a world in which group 1 has frozen its only shard for group 2.
    fn frozen(has_key: bool) -> World {
        let mut world = World::new(2, 1);
        assert!(world.join(1));
        world.settle_all();
        if has_key {
            world.group(1).open(ShardId(0), 1);
            assert!(is_done(&world.group(1).append(1, 1, 1, &key_of(0, 1), "x")));
        }
        assert_eq!(disposable_copies(&world.group(1).map, true), Ok(Vec::new()), "the shard is served");
        assert!(world.join(2) && world.leave(1));
        while world.adopt_next(1) {}
        assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
        world
    }

    #[test]
    fn disposable_copies_include_one_with_keys_only_after_data_lost() {
        for (has_key, data_lost, is_disposable) in
            [(false, false, true), (true, false, false), (true, true, true)]
        {
            let mut world = frozen(has_key);
            let group = world.group(1);
            for confirm in disposable_copies(&group.map, data_lost).unwrap() {
                group.apply(Operation::Confirm(confirm));
            }
            assert_eq!(group.state(0) != [ShardState::BePulling], is_disposable, "{has_key} {data_lost}");
        }
    }

    #[test]
    fn receiving_since_names_a_handover_until_it_ends() {
        let mut world = frozen(true);
        while world.adopt_next(2) {}
        assert_eq!(receiving_since(&world.group(2).map), Ok(Some(ConfigNum(3))));
        world.settle_all();
        assert_eq!(receiving_since(&world.group(2).map), Ok(None));
    }

    #[test]
    fn version_floor_outlasts_configs_and_bounds_new_versions_and_recoveries() {
        const FLOOR: u64 = 1 << 51;
        let mut world = World::new(1, 1);
        for floor in [FLOOR, 5] {
            world.group(1).apply(Operation::VersionFloor(floor));
        }
        assert!(world.join(1));
        world.settle_all();
        let (group, versions) = (world.group(1), |group: &Group| Versions::of(&group.map).unwrap());
        assert_eq!(versions(group), Versions { floor: FLOOR, highest: 0 });

        let mut survivor = group.clone();
        let stamp = Some(txn::Stamp { term: 1, ..Default::default() });
        let kind = Some(txn::step::Kind::Track(txn::Track::default()));
        let step = txn::Step { stamp, kind, ..Default::default() };
        group.client(ShardId(0), kv::command::Operation::Step(Box::new(step)));
        assert!(versions(group).highest > FLOOR);

        let entry = Recovery { nonce: 7, time_ms: 7 }.encode();
        let (batch, _) = survivor.machine.apply(&survivor.map, Position::default(), &entry).unwrap();
        survivor.map.extend(batch.writes.into_iter().map(|(key, value)| (key, value.unwrap())));
        assert!(versions(&survivor).highest > versions(group).highest);
    }
}
