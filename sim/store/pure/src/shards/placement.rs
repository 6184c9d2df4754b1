//! Checks consecutive shard configurations against rules that are independent of the production rebalancing
//! algorithm.

use std::collections::BTreeMap;

use eraft_base::types::{GroupId, ShardId};
use eraft_machine::ctrler::Config;
use eraft_messages::ctrler::{self as pb, change::Change as Of};

use super::Broken;
use super::words::configs;
use crate::diagnosis::words::count;
use crate::statement;

/// Returns a reason if `change` definitely must be rejected. Not every invalid change is detected.
pub fn must_be_refused(config: &Config, change: &Of) -> Option<&'static str> {
    let joined = |group: &u64| config.groups.contains_key(&GroupId(*group));
    let names = |groups: &pb::Groups| groups.groups.iter().map(|group| group.group).collect::<Vec<_>>();
    match change {
        Of::Join(groups) if groups.groups.is_empty() => Some("no group is named"),
        Of::Join(groups) if names(groups).contains(&0) => Some("0 is not a valid group ID"),
        Of::Join(groups) if names(groups).iter().any(joined) => Some("the group has already joined"),
        Of::Join(groups) if groups.groups.iter().any(|group| group.addresses.is_empty()) => {
            Some("the group has no addresses")
        }
        Of::Update(groups) if !names(groups).iter().all(joined) => Some("the group has not joined"),
        Of::Leave(leave) if leave.groups.is_empty() => Some("no group is named"),
        Of::Leave(leave) if !leave.groups.iter().all(joined) => Some("the group has not joined"),
        Of::Move(to) if config.placement(ShardId(to.shard)).is_none() => Some("there is no such shard"),
        Of::Move(to) if !joined(&to.group) => Some("the group has not joined"),
        Of::Unpin(shard) if !config.placement(ShardId(*shard)).is_some_and(|placement| placement.pinned) => {
            Some("the shard is not pinned")
        }
        _ => None,
    }
}

/// Checks the configuration `after`, which resulted from applying `change` to `before`.
pub(super) fn check_config(before: &Config, after: &Config, change: &Of) -> Result<(), Broken> {
    after.check().map_err(|why| {
        (
            "ctrler.refused",
            statement!("the controller creates an invalid config {num}: {why}", num = after.num),
        )
    })?;
    for ((shard, was), (_, is)) in before.placements().zip(after.placements()) {
        let epoch = if was.owner == is.owner { was.epoch } else { after.num };
        require!(
            is.epoch == epoch,
            "ctrler.refused",
            "the controller creates config {num}, in which the ownership period of shard {shard} starts at config {actual} \
             instead of config {expected}",
            num = after.num,
            shard,
            actual = is.epoch,
            expected = epoch
        );
    }
    if matches!(change, Of::Update(_) | Of::Rollback(_) | Of::Create(_)) || after.groups.is_empty() {
        return Ok(());
    }
    balanced(before, after)
}

/// A group's pinned shards, and its free shards with their data already there.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    pinned: usize,
    at_home: usize,
    owned: usize,
}

fn balanced(before: &Config, after: &Config) -> Result<(), Broken> {
    let mut shares: BTreeMap<GroupId, Share> =
        after.groups.keys().map(|group| (*group, Share::default())).collect();
    let mut moves = 0;
    for ((_, was), (_, is)) in before.placements().zip(after.placements()) {
        let home = was.owner.or(was.source.map(|source| source.group));
        if let Some(share) = is.owner.and_then(|owner| shares.get_mut(&owner)) {
            share.owned += 1;
            share.pinned += usize::from(is.pinned);
        }
        if let Some(share) = home.and_then(|home| shares.get_mut(&home)).filter(|_| !is.pinned) {
            share.at_home += 1;
            moves += usize::from(is.owner != home);
        }
    }
    // Gives one shard after the other to the group with the fewest, which is the most level placement.
    let mut level: Vec<usize> = shares.values().map(|share| share.pinned).collect();
    let pinned: usize = level.iter().sum();
    for _ in pinned..after.shards.len() {
        *level.iter_mut().min().expect("a group is joined") += 1;
    }
    let mut owned: Vec<usize> = shares.values().map(|share| share.owned).collect();
    level.sort_unstable();
    owned.sort_unstable();
    require!(
        owned == level,
        "ctrler.balanced",
        "the controller creates {config}",
        config = configs::unbalanced(after, &level)
    );
    // Every group gets the common floor. The spare shards go to groups that have more free shards than that at home, as
    // far as they suffice.
    let filled = |floor: usize| shares.values().map(|share| share.pinned.max(floor)).sum::<usize>();
    let floor = (0..=after.shards.len()).rev().find(|floor| filled(*floor) <= after.shards.len());
    let floor = floor.expect("a floor of 0 is filled by pins alone");
    let spare = after.shards.len() - filled(floor);
    let surplus = |share: &Share| share.at_home.saturating_sub(floor.saturating_sub(share.pinned));
    let keepers = shares.values().filter(|share| share.pinned <= floor && surplus(share) > 0).count();
    let least = shares.values().map(surplus).sum::<usize>() - spare.min(keepers);
    if moves == least {
        return Ok(());
    }
    let excess = statement!(
        "the controller creates config {num}, which takes {actual} from groups that have not left, but an even \
         distribution needs {expected}",
        num = after.num,
        actual = count(moves, "shard"),
        expected = count(least, "move")
    );
    Err(("ctrler.minimal", excess.evidence(configs::moves(before, after))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::ConfigNum;
    use eraft_machine::ctrler::{Placement, Source};

    fn config(num: u64, owners: &[u64]) -> Config {
        let placement = |owner: &u64| Placement {
            owner: Some(GroupId(*owner)),
            epoch: ConfigNum(num),
            source: None::<Source>,
            pinned: false,
        };
        let groups = owners.iter().map(|owner| (GroupId(*owner), format!("h:{owner}").parse().unwrap()));
        Config {
            num: ConfigNum(num),
            shards: owners.iter().map(placement).collect(),
            groups: groups.collect(),
            left: BTreeMap::new(),
        }
    }

    #[test]
    fn a_config_that_is_not_level_or_moves_too_much_is_wrong() {
        let before = config(1, &[1, 1, 1, 1]);
        let after = |owners: &[u64]| {
            let mut after = config(2, owners);
            for (placement, owner) in after.shards.iter_mut().zip(owners) {
                if *owner == 1 {
                    placement.epoch = ConfigNum(1);
                }
            }
            after
        };
        let join = Of::Join(pb::Groups::default());
        let oracle =
            |owners: &[u64]| check_config(&before, &after(owners), &join).err().map(|(oracle, _)| oracle);
        assert_eq!(oracle(&[1, 1, 2, 2]), None);
        assert_eq!(oracle(&[1, 2, 1, 2]), None, "the choice of shards is not checked here");
        assert_eq!(oracle(&[1, 1, 1, 2]), Some("ctrler.balanced"));
        assert_eq!(check_config(&before, &config(2, &[1, 1, 2, 2]), &join).unwrap_err().0, "ctrler.refused");
        let before = after(&[1, 1, 2, 2]);
        let mut dealt = config(3, &[2, 2, 1, 1]);
        dealt.groups = before.groups.clone();
        let (oracle, excess) = check_config(&before, &dealt, &Of::Unpin(0)).unwrap_err();
        assert_eq!(oracle, "ctrler.minimal");
        assert_eq!(excess.diagnosis().actual.as_deref(), Some("4 shards"));
        assert_eq!(excess.diagnosis().evidence[0], "shard 0 moves from g1 to g2");
    }

    #[test]
    fn what_must_be_refused_is_known() {
        let config = config(1, &[1, 2]);
        let group = |group, addresses: &[&str]| pb::Group {
            group,
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
        };
        let join = |groups: Vec<pb::Group>| Of::Join(pb::Groups { groups });
        for (change, bad) in [
            (join(vec![]), true),
            (join(vec![group(0, &["h:9"])]), true),
            (join(vec![group(1, &["h:9"])]), true),
            (join(vec![group(3, &[])]), true),
            (join(vec![group(3, &["h:9"])]), false),
            (Of::Leave(pb::GroupIds { groups: vec![3] }), true),
            (Of::Leave(pb::GroupIds { groups: vec![1] }), false),
            (Of::Move(pb::Move { shard: 2, group: 1 }), true),
            (Of::Move(pb::Move { shard: 1, group: 3 }), true),
            (Of::Move(pb::Move { shard: 1, group: 1 }), false),
            (Of::Unpin(0), true),
        ] {
            assert_eq!(must_be_refused(&config, &change).is_some(), bad, "{change:?}");
        }
    }
}
