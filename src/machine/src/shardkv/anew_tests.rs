//! Tests of groups whose disks are older than they were.

use super::adopt_tests::Followed;
use super::testing::*;
use super::*;
use eraft_base::types::{GroupId, ShardId};
use eraft_messages::ctrler as ctrlerpb;
use eraft_messages::ctrler::change::Change as Of;

/// Guards against the group serving for ever the shards that others have pulled from it since the copy was made.
#[test]
fn a_group_with_an_older_copy_of_its_disks_serves_nothing_that_others_have() {
    let mut followed = Followed::with_history(2, 1, 100);
    followed.world.until_pulled = true;
    followed.join(1);
    followed.settle();
    let copy = followed.world.group(1).clone();
    followed.join(2);
    followed.change(Of::Move(ctrlerpb::Move { shard: 0, group: 2 }));
    followed.settle();
    *followed.world.group(1) = copy;
    while followed.follow(1) {}
    assert_eq!(followed.world.group(1).state(0), [ShardState::BePulling]);
    followed.world.check();
}

/// Guards against such a group being stuck for good.
#[test]
fn a_group_that_is_older_than_all_configs_goes_on_with_what_it_has_if_its_operator_says_so() {
    let mut followed = Followed::new(3, 4);
    let moves = |followed: &mut Followed, moves: &[(u64, u64)]| {
        for (shard, group) in moves {
            followed.change(Of::Move(ctrlerpb::Move { shard: *shard, group: *group }));
            followed.settle();
        }
    };
    for group in 1..=3 {
        followed.join(group);
    }
    moves(&mut followed, &[(0, 1), (1, 2), (2, 2), (3, 2)]);
    for shard in 1..=3 {
        followed.world.group(2).open(ShardId(shard), 1);
        assert!(is_done(&followed.world.group(2).append(4, 1, 1, &key_of(shard, 4), "x")));
    }
    let copy = followed.world.group(2).clone();
    // One stays, one goes on to a third group, one comes back, and one is new.
    moves(&mut followed, &[(2, 3), (2, 1), (3, 1), (3, 2), (0, 2)]);
    *followed.world.group(2) = copy;
    let why = followed.try_follow(2).unwrap_err();
    assert!(why.contains("older copy") && why.contains("--data-lost"), "{why}");

    followed.data_lost = Some(2);
    while followed.follow(2) {
        followed.world.check();
    }
    for _ in 0..9 {
        followed.tasks(2);
    }
    followed.world.check();
    let value = |group: u64, shard| followed.world.groups[&GroupId(group)].get(4, &key_of(shard, 4));
    let (old, lost) = (Some(Some(b"x".to_vec())), Some(None));
    assert_eq!([0, 1, 2, 3].map(|shard| value(2, shard)), [lost.clone(), old.clone(), None, lost]);
    assert_eq!(value(1, 2), old);
}

/// Guards against such a group being stuck for good because a config that joins a group is never left out.
#[test]
fn a_joined_group_without_shards_goes_on_if_its_operator_says_so() {
    for is_gone in [false, true] {
        let mut followed = Followed::new(3, 1);
        for group in 1..=3 {
            followed.join(group);
        }
        followed.settle();
        let copy = followed.world.group(2).clone();
        for group in [3, 1, 3] {
            followed.change(Of::Move(ctrlerpb::Move { shard: 0, group }));
            followed.settle();
        }
        if is_gone {
            followed.wipe(2);
        } else {
            *followed.world.group(2) = copy;
        }
        let why = followed.try_follow(2).unwrap_err();
        assert!(why.contains("--data-lost"), "{why}");
        followed.data_lost = Some(2);
        followed.settle();
        assert_eq!(followed.world.groups[&GroupId(2)].held(), []);
    }
}

/// The copy dates from a config without groups, and the next config gives the shard back to the group.
#[test]
fn data_lost_group_catches_up_from_a_copy_made_while_no_group_was_joined() {
    let mut followed = Followed::new(2, 1);
    followed.join(1);
    followed.settle();
    followed.change(Of::Leave(ctrlerpb::GroupIds { groups: vec![1] }));
    while followed.follow(1) {}
    let copy = followed.world.group(1).clone();
    followed.join(1);
    followed.join(2);
    followed.change(Of::Move(ctrlerpb::Move { shard: 0, group: 2 }));
    followed.settle();
    *followed.world.group(1) = copy;
    followed.data_lost = Some(1);
    while followed.follow(1) {}
    assert_eq!(followed.world.group(1).state(0), [ShardState::BePulling]);
}
