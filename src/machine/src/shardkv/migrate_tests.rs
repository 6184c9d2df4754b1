//! Tests of the life of a shard at a group, step by step.

use super::testing::*;
use super::*;
use crate::kv::KvReply;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_messages::kv as kvpb;
use eraft_messages::shardkv::{self as pb, command};

/// Three groups and one shard, which is at group 1, with a session of client 1.
fn one_shard() -> (World, String) {
    let mut world = World::new(3, 1);
    world.join(1);
    world.settle(&[1]);
    let key = key_of(0, 1);
    world.group(1).open(ShardId(0), 1);
    (world, key)
}

fn task(world: &World, group: u64) -> (ShardId, Task) {
    let tasks = world.groups[&GroupId(group)].tasks();
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    tasks[0].clone()
}

/// Lets the groups adopt all configs and do all tasks, except those that `is_left` by a group.
fn do_all_except(world: &mut World, is_left: impl Fn(u64, &Task) -> bool) {
    for _ in 0..20 {
        for group in 1..=3 {
            world.adopt_next(group);
            for (shard, task) in world.groups[&GroupId(group)].tasks() {
                if !is_left(group, &task) {
                    world.finish(group, shard, &task);
                }
            }
        }
    }
}

#[test]
fn a_shard_that_nobody_had_is_served_at_once() {
    let (mut world, key) = one_shard();
    assert_eq!(world.group(1).state(0), [ShardState::Serving]);
    assert!(is_done(&world.group(1).append(1, 1, 1, &key, "a")));
    world.check_settled();
}

#[test]
fn a_shard_goes_through_every_state_and_back() {
    let (mut world, key) = one_shard();
    for (sequence, value) in ["a", "b", "c", "d"].iter().enumerate() {
        world.group(1).append(1, 1, sequence as u64, &key, value);
    }
    world.join(2);
    world.pin(0, 2);
    while world.adopt_next(2) {}
    assert_eq!(world.group(2).state(0), [ShardState::Pulling]);
    let (shard, pull) = task(&world, 2);
    assert!(world.start(2, shard, &pull).is_none(), "the source has not adopted the config");
    assert!(world.groups[&GroupId(1)].serves(0), "and serves");

    while world.adopt_next(1) {}
    assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
    assert!(!world.groups[&GroupId(1)].serves(0) && !world.groups[&GroupId(2)].serves(0));
    let mut chunks = 0;
    while world.group(2).state(0) == [ShardState::Pulling] {
        let (shard, pull) = task(&world, 2);
        let mail = world.start(2, shard, &pull).unwrap();
        world.deliver(mail);
        chunks += 1;
    }
    assert_eq!(chunks, 2, "value, session and table, two to a chunk");
    assert_eq!(world.group(2).state(0), [ShardState::GCing]);
    assert_eq!(world.groups[&GroupId(2)].get(1, &key), Some(Some(b"abcd".to_vec())), "it is served");

    let (shard, next) = task(&world, 2);
    let confirm = world.start(2, shard, &next).unwrap();
    let confirmed = world.deliver(confirm.clone()).unwrap();
    assert_eq!(world.group(1).state(0), [ShardState::Deleting]);
    assert_ne!(world.group(1).stored(0).keys, 0);
    world.deliver(confirmed.clone());
    assert_eq!(world.group(2).state(0), [ShardState::Serving]);
    let (shard, delete) = task(&world, 1);
    world.start(1, shard, &delete);
    assert_eq!(world.group(1).state(0), []);
    world.check_settled();

    // All messages arrive again, late. Nothing changes.
    let before = (world.group(1).map.clone(), world.group(2).map.clone());
    for mail in [confirm, confirmed] {
        world.deliver(mail);
    }
    world.start(1, shard, &delete);
    world.adopt(1, 2);
    assert!((world.group(1).map.clone(), world.group(2).map.clone()) == before);
}

#[test]
fn a_shard_is_pulled_only_from_a_group_that_has_all_of_it_and_a_dead_source_confirms_nothing() {
    let (mut world, key) = one_shard();
    world.group(1).append(1, 1, 0, &key, "a");
    world.join(2);
    world.join(3);
    world.pin(0, 2);
    world.pin(0, 3);
    world.settle(&[2, 3]); // group 1 does not answer
    assert_eq!(world.group(2).state(0), [ShardState::Pulling], "it cannot hand on what it has not");
    assert_eq!(world.group(3).state(0), [ShardState::Pulling]);
    assert_eq!(world.adopted(3), world.config().num, "no config waits for it");
    world.settle_all();
    assert_eq!(world.groups[&GroupId(3)].get(1, &key), Some(Some(b"a".to_vec())));
    world.check_settled();
}

#[test]
fn a_group_between_two_others_has_its_source_confirm_even_after_it_has_confirmed_itself() {
    let (mut world, key) = one_shard();
    world.group(1).append(1, 1, 0, &key, "a");
    world.join(2);
    world.join(3);
    world.pin(0, 2);
    world.pin(0, 3);
    do_all_except(&mut world, |group, task| group == 2 && matches!(task, Task::Tell { .. }));
    assert_eq!(world.group(3).state(0), [ShardState::Serving]);
    assert_eq!((world.group(2).stored(0).keys, world.group(2).state(0)), (0, vec![ShardState::Deleting]));
    assert_eq!(world.group(1).state(0), [ShardState::BePulling], "1 has not confirmed");
    world.settle_all();
    world.check_settled();
}

#[test]
fn a_shard_that_comes_back_is_not_touched_by_deleting_what_it_was() {
    let (mut world, key) = one_shard();
    world.group(1).append(1, 1, 0, &key, "a");
    world.join(2);
    world.pin(0, 2);
    world.pin(0, 1);
    do_all_except(&mut world, |_, task| matches!(task, Task::Delete { .. }));
    assert_eq!(world.group(1).state(0), [ShardState::Deleting, ShardState::Serving]);
    assert!(is_done(&world.group(1).append(1, 1, 1, &key, "b")));
    world.settle_all();
    assert_eq!(world.groups[&GroupId(1)].get(1, &key), Some(Some(b"ab".to_vec())));
    world.check_settled();
}

#[test]
fn eraft_b31_a_shard_that_nobody_owns_keeps_its_data_for_whoever_comes() {
    for next in [1, 2] {
        let (mut world, key) = one_shard();
        world.group(1).append(1, 1, 0, &key, "a");
        world.leave(1);
        world.settle_all();
        assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
        assert!(!world.groups[&GroupId(1)].serves(0));
        world.join(next);
        world.settle_all();
        assert_eq!(world.groups[&GroupId(next)].get(1, &key), Some(Some(b"a".to_vec())), "group {next}");
        world.check_settled();
        // The shard moves on from there: its next owner asks for it by its later epoch.
        world.join(3);
        world.pin(0, 3);
        world.settle_all();
        assert_eq!(world.groups[&GroupId(3)].get(1, &key), Some(Some(b"a".to_vec())));
        world.check_settled();
    }
}

#[test]
fn eraft_b32_b33_a_dead_source_delays_its_own_shards_only_in_whatever_order_they_are() {
    let mut world = World::new(3, 6);
    world.join(1);
    world.join(2);
    world.settle_all();
    let of_2: Vec<u64> = world.config().shards_of(GroupId(2)).map(|shard| shard.0).collect();
    world.join(3);
    world.settle(&[1, 3]); // group 2 does not answer
    world.leave(1);
    world.settle(&[1, 3]);
    assert_eq!(world.adopted(3), world.config().num);
    let owned: Vec<u64> = world.config().shards_of(GroupId(3)).map(|shard| shard.0).collect();
    let waiting: Vec<u64> =
        owned.iter().copied().filter(|shard| !world.groups[&GroupId(3)].serves(*shard)).collect();
    assert!(
        waiting.iter().all(|shard| of_2.contains(shard)),
        "{waiting:?} wait, {of_2:?} were at the dead group"
    );
    assert!(owned.len() > waiting.len() && !waiting.is_empty(), "{owned:?} {waiting:?}");
    world.settle_all();
    world.check_settled();
}

#[test]
fn the_source_gives_data_to_its_successor_only() {
    let (mut world, _) = one_shard();
    world.join(2);
    world.pin(0, 2);
    world.settle(&[1]);
    let pull = |group, epoch| ShardQuery::Pull {
        shard: ShardId(0),
        epoch: ConfigNum(1),
        by: TenureId { group: GroupId(group), epoch: ConfigNum(epoch) },
        after: Vec::new(),
        limit: CHUNK_LIMIT,
    };
    for (group, epoch, given) in [(2, 3, true), (3, 3, false), (2, 2, false), (2, 4, false)] {
        let answer = world.groups[&GroupId(1)].read(pull(group, epoch));
        assert_eq!(matches!(answer, ShardAnswer::Pulled(Pulled::Chunk(_))), given, "{answer:?}");
    }
    let by = |group, epoch| Some(pb::TenureId { group, epoch });
    for (by, done) in [(by(3, 3), false), (by(2, 4), false), (None, false), (by(2, 3), true)] {
        let reply = world.group(1).apply(command::Operation::Confirm(pb::Confirm { shard: 0, epoch: 1, by }));
        assert_eq!(reply == ShardReply::Done, done, "{by:?}: {reply:?}");
    }
}

#[test]
fn positions_go_on_from_owner_to_owner() {
    let (mut world, key) = one_shard();
    let position = |reply: ShardReply| match reply {
        ShardReply::Kv(_, position) => position,
        other => panic!("{other:?}"),
    };
    let mut last = 0;
    for (sequence, group) in [1, 2, 1, 3, 2].into_iter().enumerate() {
        world.join(group);
        world.pin(0, group);
        world.settle_all();
        let next = position(world.group(group).append(1, 1, sequence as u64 % 4, &key, "x"));
        assert!(next > last, "{next} after {last} at group {group}");
        last = next;
    }
}

#[test]
fn a_shard_that_leaves_is_served_until_its_next_owner_pulls_it() {
    let (mut world, key) = one_shard();
    world.until_pulled = true;
    assert!(is_done(&world.group(1).append(1, 1, 0, &key, "a")));
    world.join(2);
    world.pin(0, 2);
    while world.adopt_next(1) {}
    assert_eq!(world.group(1).state(0), [ShardState::Leaving]);
    assert!(is_done(&world.group(1).append(1, 1, 1, &key, "b")));
    while world.adopt_next(2) {}
    assert_eq!(world.group(2).state(0), [ShardState::Pulling]);
    assert!(is_done(&world.group(1).append(1, 1, 2, &key, "c")));

    let (shard, pull) = task(&world, 2);
    let first = world.start(2, shard, &pull).unwrap();
    assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
    assert!(!is_done(&world.group(1).append(1, 1, 3, &key, "d")), "it would not be in the copy");
    world.deliver(first);
    world.settle_all();
    assert!(is_done(&world.group(2).append(1, 1, 3, &key, "d")), "and is taken where the copy is");
    assert_eq!(world.groups[&GroupId(2)].get(1, &key), Some(Some(b"abcd".to_vec())));
    world.check_settled();
}

#[test]
fn of_many_shards_that_leave_those_stand_still_that_are_pulled() {
    let mut world = World::new(2, 6);
    world.until_pulled = true;
    world.join(1);
    world.settle(&[1]);
    world.join(2);
    world.settle(&[1]); // group 2 is down
    let source = |world: &World| (0..6).filter(|shard| world.groups[&GroupId(1)].serves(*shard)).count();
    assert_eq!(source(&world), 6);
    while world.adopt_next(2) {}
    let pulls = world.groups[&GroupId(2)].tasks();
    assert_eq!(pulls.len(), 3);
    for (moved, (shard, pull)) in pulls.into_iter().enumerate() {
        assert_eq!(source(&world), 6 - moved);
        world.finish(2, shard, &pull);
        assert!(world.groups[&GroupId(2)].serves(shard.0), "an empty shard is one chunk");
    }
    world.settle_all();
    world.check_settled();
}

#[test]
fn a_shard_that_leaves_is_frozen_for_its_next_owner_once_and_for_nobody_else() {
    let (mut world, _) = one_shard();
    world.until_pulled = true;
    world.join(2);
    world.pin(0, 2);
    while world.adopt_next(1) {}
    let freeze = |group, epoch| {
        let by = Some(pb::TenureId { group, epoch });
        command::Operation::Freeze(pb::Freeze { shard: 0, epoch: 1, by })
    };
    for (group, epoch) in [(3, 3), (2, 2)] {
        let reply = world.group(1).apply(freeze(group, epoch));
        assert!(matches!(reply, ShardReply::Refused(_)), "{reply:?}");
    }
    let by = Some(pb::TenureId { group: 2, epoch: 3 });
    let confirm = command::Operation::Confirm(pb::Confirm { shard: 0, epoch: 1, by });
    assert!(matches!(world.group(1).apply(confirm), ShardReply::Refused(_)), "nobody can have pulled it");
    assert!(world.groups[&GroupId(1)].serves(0));
    assert_eq!(world.group(1).apply(freeze(2, 3)), ShardReply::Done);
    let frozen = world.group(1).map.clone();
    assert_eq!(world.group(1).apply(freeze(2, 3)), ShardReply::Done);
    assert!(world.group(1).map == frozen);
    world.settle_all();
    assert_eq!(world.group(1).apply(freeze(2, 3)), ShardReply::Done, "it came late");
    world.check_settled();
}

/// An operator gives a shard to a group that does not run, and takes that back.
#[test]
fn a_shard_that_comes_back_before_it_was_pulled_is_served_all_the_time() {
    let (mut world, key) = one_shard();
    world.until_pulled = true;
    assert!(is_done(&world.group(1).append(1, 1, 0, &key, "a")));
    world.join(2);
    world.pin(0, 2);
    world.pin(0, 1);
    world.settle(&[1, 3]);
    assert_eq!(world.group(1).state(0), [ShardState::Leaving, ShardState::Pulling]);
    assert!(is_done(&world.group(1).append(1, 1, 1, &key, "b")));
    world.join(3);
    world.pin(0, 3);
    world.settle(&[1, 3]);
    assert_eq!(world.group(3).state(0), [ShardState::Pulling]);
    assert!(is_done(&world.group(1).append(1, 1, 2, &key, "c")), "it goes on, and waits for group 2 there");
    world.settle_all();
    assert_eq!(world.groups[&GroupId(3)].get(1, &key), Some(Some(b"abc".to_vec())));
    world.check_settled();
}

/// The group in between counts as having pulled the shard: it has lost its data, and has nothing to give back.
#[test]
fn what_comes_back_is_served_and_not_what_was_there_before() {
    let (mut world, _) = one_shard();
    world.until_pulled = true;
    world.join(2);
    world.pin(0, 2);
    world.pin(0, 1);
    world.settle(&[1]);
    let by = TenureId { group: GroupId(1), epoch: world.config().num };
    let chunk = Some(world.groups[&GroupId(1)].rest(ShardId(0), by, &[]));
    let insert = command::Operation::Insert(pb::Insert { shard: 0, born: by.epoch.0, chunk });
    assert_eq!(world.group(1).apply(insert), ShardReply::Inserted(true));
    assert_eq!(world.group(1).state(0), [ShardState::BePulling, ShardState::GCing]);
}

/// Guards against uncounted sessions: closing the first one would end all replicas of the new owner, again at each start.
#[test]
fn sessions_that_have_arrived_are_counted_if_the_rest_of_their_shard_is_lost() {
    let (mut world, key) = one_shard();
    let close = |group: &mut Group, client: u64| {
        let client = Some(kvpb::ClientId { high: client, low: !client });
        let close = kvpb::command::Operation::CloseSession(kvpb::CloseSession { client });
        let closed = group.client(ShardId(0), close);
        assert!(matches!(closed, ShardReply::Kv(KvReply::SessionClosed, _)), "{closed:?}");
    };
    assert!(is_done(&world.group(1).append(1, 1, 0, &key, "a")));
    // Closed ones take no places: nothing would ever give those back.
    for client in [2, 3] {
        world.group(1).open(ShardId(0), client);
        close(world.group(1), client);
    }
    world.join(2);
    world.pin(0, 2);
    world.settle(&[1]);
    while world.adopt_next(2) {}
    let (shard, pull) = task(&world, 2);
    world.pairs_max = 4;
    let chunk = world.start(2, shard, &pull).unwrap();
    world.deliver(chunk);

    let here = world.groups[&GroupId(2)].held()[0];
    assert_eq!((here.state, here.content.keys, here.user_keys), (ShardState::Pulling, 4, 1));
    let (_, Task::Pull { by, after, .. }) = task(&world, 2) else { panic!("it has arrived") };
    let chunk = Some(world.groups[&GroupId(2)].rest(shard, by, &after));
    let insert = command::Operation::Insert(pb::Insert { shard: 0, born: by.epoch.0, chunk });
    assert_eq!(world.group(2).apply(insert), ShardReply::Inserted(true));
    let ShardAnswer::Status { held, .. } = world.groups[&GroupId(2)].read(ShardQuery::Status) else {
        panic!("no status")
    };
    assert_eq!(held[0].1, 1, "one is open");
    close(world.group(2), 1);
}

/// Such a pull tells a slow source from one that is gone, however much data the source has.
#[test]
fn who_pulls_what_is_behind_all_is_told_how_much_there_is_and_the_shard_stands_still() {
    let (mut world, key) = one_shard();
    world.until_pulled = true;
    assert!(is_done(&world.group(1).append(1, 1, 0, &key, "a")));
    world.join(2);
    world.pin(0, 2);
    while world.adopt_next(1) {}
    assert!(world.groups[&GroupId(1)].serves(0));
    let content = world.groups[&GroupId(1)].held()[0].content;
    assert_eq!((content.keys, ask_behind_all(&mut world)), (3, Some(content)));
    assert!(!world.groups[&GroupId(1)].serves(0));
}

/// Asks group 1 on behalf of group 2 how much there is of the shard.
fn ask_behind_all(world: &mut World) -> Option<crate::StateDigest> {
    let by = TenureId { group: GroupId(2), epoch: ConfigNum(3) };
    let (shard, epoch, after) = (ShardId(0), ConfigNum(1), BEHIND_ALL.to_vec());
    let pull = ShardQuery::Pull { shard, epoch, by, after, limit: CHUNK_LIMIT };
    if let Some(freeze) = world.groups[&GroupId(1)].read(pull.clone()).needs(&pull) {
        assert_eq!(world.group(1).apply(freeze), ShardReply::Done);
    }
    let ShardAnswer::Pulled(Pulled::Chunk(chunk)) = world.groups[&GroupId(1)].read(pull) else { return None };
    assert!(chunk.pairs.is_empty());
    chunk.whole.and_then(|whole| whole.content).map(Into::into)
}

/// The disks of the source were put back from a copy that lacks the end of its time with the shard. Once it refused the
/// confirmation for ever, and served the shard beside the next owner.
#[test]
fn a_source_on_older_disks_confirms_once_it_was_asked_for_the_data_again() {
    let (mut world, _) = one_shard();
    world.until_pulled = true;
    world.join(2);
    world.pin(0, 2);
    while world.adopt_next(1) {}
    let copy = world.group(1).clone();
    while world.adopt_next(2) {}
    let (shard, pull) = task(&world, 2);
    world.pairs_max = 10;
    world.finish(2, shard, &pull);
    assert_eq!(world.group(2).state(0), [ShardState::GCing]);
    *world.group(1) = copy;

    let (shard, confirm) = task(&world, 2);
    world.finish(2, shard, &confirm);
    assert!(world.groups[&GroupId(1)].serves(0) && world.groups[&GroupId(2)].serves(0), "it refuses");
    assert!(ask_behind_all(&mut world).is_some());
    world.settle_all();
    world.check_settled();
}

#[test]
fn a_shard_that_goes_on_before_it_was_pulled_stands_still_because_clients_do_not_find_it() {
    let (mut world, key) = one_shard();
    world.until_pulled = true;
    assert!(is_done(&world.group(1).append(1, 1, 0, &key, "a")));
    world.join(2);
    world.join(3);
    world.pin(0, 2);
    world.settle(&[1]);
    assert_eq!(world.group(1).state(0), [ShardState::Leaving]);
    world.pin(0, 3);
    world.settle(&[1]);
    assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
    world.settle_all();
    assert_eq!(world.groups[&GroupId(3)].get(1, &key), Some(Some(b"a".to_vec())));
    world.check_settled();
}

#[test]
fn a_shard_without_a_next_owner_is_frozen_at_once() {
    let (mut world, _) = one_shard();
    world.until_pulled = true;
    world.leave(1);
    world.settle_all();
    assert_eq!(world.group(1).state(0), [ShardState::BePulling]);
    assert!(!world.groups[&GroupId(1)].serves(0));
}
