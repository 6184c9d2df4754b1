//! Tests of the requests from clients and other groups and of the answers, without a network.

use super::*;
use crate::service::{Action, Refusal, Served as _};
use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId};
use eraft_machine::StateMachine as _;
use eraft_machine::kv::{KvAnswer, KvLimits, KvQuery};
use eraft_machine::shardkv::testing::{Map, World, key_of};
use eraft_proto::kv::{RefusedReason, command as kvcommand, done, mutation, request};
use eraft_proto::{ctrler as ctrlerpb, kv as kvpb, shardkv as pb};

fn machine() -> ShardMachine {
    ShardMachine::new(GroupId(1), KvLimits::default(), Mutants::default()).unwrap()
}

fn refused<Q: std::fmt::Debug>(action: Action<Q>) -> Refusal {
    match action {
        Action::Refused(refusal) => refusal,
        other => panic!("{other:?} is not refused"),
    }
}

fn get() -> request::Operation {
    request::Operation::Get(kvpb::Get { key: "a".into(), stale: false })
}

fn put(value_bytes: usize) -> request::Operation {
    let put = kvpb::Put { key: "a".into(), value: vec![0; value_bytes].into() };
    let mutation = Some(kvpb::Mutation { operation: Some(mutation::Operation::Put(put)) });
    request::Operation::Execute(kvpb::Execute { mutation, ..kvpb::Execute::default() })
}

fn tenure(group: u64, epoch: u64) -> Option<pb::TenureId> {
    Some(pb::TenureId { group, epoch })
}

#[test]
fn a_clients_request_names_its_shard() {
    let machine = machine();
    let action = machine.take(get(), Some(ShardId(3)));
    assert!(matches!(action, Action::Query { query: ShardQuery::Kv { shard: ShardId(3), .. }, .. }));
    let execute = machine.take(put(1), Some(ShardId(3)));
    assert!(matches!(execute, Action::Command(kvcommand::Operation::Execute(_))));
    for operation in [get(), put(1)] {
        let refusal = refused(machine.take(operation, None));
        assert_eq!(refusal.reason, RefusedReason::RefusedNotServed, "another node may be a controller");
        assert!(refusal.detail.contains("--ctrlers"), "{refusal:?}");
    }
    let too_large = refused(machine.take(put(2 << 20), Some(ShardId(3))));
    assert_eq!(too_large.reason, RefusedReason::RefusedTooLarge, "it need not go through the log");
    let report = request::Operation::Report(eraft_proto::ctrler::Report::default());
    assert_eq!(refused(machine.take(report, None)).reason, RefusedReason::RefusedNotServed);
}

#[test]
fn another_group_is_answered_if_it_means_this_one() {
    let machine = machine();
    let pull = |source, by| {
        request::Operation::Pull(pb::Pull { shard: 3, source, by, after: "k".into(), ..Default::default() })
    };
    match machine.take(pull(tenure(1, 4), tenure(2, 5)), None) {
        Action::Query { query: ShardQuery::Pull { shard, epoch, by, after, .. }, stale: true, .. } => {
            let expected = (ShardId(3), ConfigNum(4), TenureId { group: GroupId(2), epoch: ConfigNum(5) });
            assert_eq!((shard, epoch, by, &after[..]), (expected.0, expected.1, expected.2, &b"k"[..]));
        }
        other => panic!("{other:?}"),
    }
    let confirm = |source, by| {
        request::Operation::Arrived(pb::ConfirmRequest { shard: 3, source, by, ..Default::default() })
    };
    assert!(matches!(machine.take(confirm(tenure(1, 4), tenure(2, 5)), None), Action::Entry(_)));
    for (source, by, detail) in [
        (tenure(7, 4), tenure(2, 5), "this node belongs to group 1, but the request is for group 7"),
        (None, tenure(2, 5), "a shard migration request must name both the source and the new owner"),
        (tenure(1, 4), None, "a shard migration request must name both the source and the new owner"),
    ] {
        assert_eq!(refused(machine.take(pull(source, by), None)).detail, detail);
        assert_eq!(refused(machine.take(confirm(source, by), None)).detail, detail);
    }
    for by in [tenure(0, 5), tenure(2, 4)] {
        let refusal = refused(machine.take(pull(tenure(1, 4), by), None));
        assert_eq!(refusal.reason, RefusedReason::RefusedMalformed, "{by:?}");
    }
}

#[test]
fn a_group_that_pulls_says_how_much_a_chunk_may_hold_and_the_source_bounds_it() {
    let machine = machine();
    for (pairs_max, expected) in
        [(0, CHUNK_LIMIT.pairs_max), (1, 1), (7, 7), (u64::MAX, CHUNK_LIMIT.pairs_max)]
    {
        let (source, by) = (tenure(1, 4), tenure(2, 5));
        let pull = pb::Pull { shard: 3, source, by, after: "k".into(), pairs_max, ..Default::default() };
        match machine.take(request::Operation::Pull(pull), None) {
            Action::Query { query: ShardQuery::Pull { limit, .. }, .. } => {
                assert_eq!((limit.pairs_max, limit.bytes_max), (expected, CHUNK_LIMIT.bytes_max));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_shard_that_is_not_served_here_is_a_redirect_that_says_how_far_the_group_is() {
    for (why, reason) in [
        (NotServed::Elsewhere, RefusedReason::RefusedElsewhere),
        (NotServed::NotArrived, RefusedReason::RefusedNotArrived),
    ] {
        let config = ConfigNum(7);
        let to_a_command = ShardMachine::told(ShardReply::NotServed { why, config }).unwrap_err();
        let to_a_question =
            ShardMachine::answered(ShardAnswer::NotServed { why, config }, Index(9)).unwrap_err();
        assert_eq!(to_a_command, to_a_question);
        assert_eq!((to_a_command.reason, to_a_command.config), (reason, config));
    }
}

#[test]
fn clients_are_told_the_shards_position_and_not_the_logs_index() {
    let answer = KvAnswer::Value { value: None };
    let (result, position) = ShardMachine::answered(ShardAnswer::Kv(answer, 30), Index(9)).unwrap();
    assert!(matches!(result, done::Result::Get(kvpb::GetResult { value: None })));
    assert_eq!(position, 39);
    let told = ShardMachine::told(ShardReply::Adopted(ConfigNum(1))).unwrap_err();
    assert_eq!(told.reason, RefusedReason::RefusedMalformed);
}

/// Otherwise all data would be out of reach once the controllers are gone for good.
#[test]
fn a_group_gives_clients_the_config_that_it_has_adopted() {
    let mut world = World::new(1, 4);
    assert!(world.join(1));
    world.settle_all();
    let query = |which| {
        request::Operation::Query(ctrlerpb::Query { which: Some(which), ..ctrlerpb::Query::default() })
    };
    let Action::Query { query: asked, stale: false, .. } =
        machine().take(query(ctrlerpb::query::Which::Latest(true)), None)
    else {
        panic!("it is not asked")
    };
    let answer = world.groups[&GroupId(1)].read(asked);
    let (done::Result::Query(answer), _) = ShardMachine::answered(answer, Index(9)).unwrap() else {
        panic!("no config")
    };
    assert_eq!((answer.latest, answer.config), (1, Some(world.config().into())));
    // The groups themselves follow the controllers alone.
    let next = refused(machine().take(query(ctrlerpb::query::Which::After(0)), None));
    assert_eq!(next.reason, RefusedReason::RefusedNotServed);
}

#[test]
fn a_key_of_another_shard_is_not_looked_for_here() {
    let mut world = World::new(1, 4);
    assert!(world.join(1));
    world.settle_all();
    let group = &world.groups[&GroupId(1)];
    let ask = |shard| {
        let query = KvQuery::Get { key: key_of(2, 4).into() };
        group.read(ShardQuery::Kv { shard: ShardId(shard), query })
    };
    assert!(matches!(ask(2), ShardAnswer::Kv(..)));
    assert_eq!(ask(1), ShardAnswer::Refused("the key is of another shard".to_owned()));
}

#[test]
fn operators_see_users_keys_and_no_sessions_among_them() {
    let mut world = World::new(1, 4);
    assert!(world.join(1));
    world.settle_all();
    let shard = ShardId(2);
    world.group(1).open(shard, 1);
    world.group(1).append(4, 1, 1, &key_of(2, 4), "value");
    let mut status = eraft_proto::admin::Status::default();
    let group = &world.groups[&GroupId(1)];
    ShardMachine::add_status(group.read(ShardMachine::status_query()), &mut status);
    assert_eq!((status.group, status.config, status.sessions, status.shards.len()), (1, 1, 1, 4));
    let of = &status.shards[2];
    assert_eq!((of.shard, &of.state[..], of.epoch, of.keys), (2, "Serving", 1, 1));
    assert!(of.bytes > 5, "the session counts as bytes");
    let nothing = machine().read(&Map::new(), &ShardQuery::Status).unwrap();
    assert!(matches!(nothing, ShardAnswer::Status { config: ConfigNum(0), held, .. } if held.is_empty()));
}

#[test]
fn a_shard_that_is_served_until_it_is_pulled_is_frozen_first() {
    let mut world = World::new(2, 1);
    world.until_pulled = true;
    assert!(world.join(1));
    world.settle(&[1]);
    assert!(world.join(2) && world.pin(0, 2));
    while world.adopt_next(1) {}
    let pull = pb::Pull { source: tenure(1, 1), by: tenure(2, 3), ..pb::Pull::default() };
    let Action::Query { query, .. } = machine().take(request::Operation::Pull(pull), None) else {
        panic!("it is not asked")
    };
    let answer = world.groups[&GroupId(1)].read(query.clone());
    let freeze = answer.needs(&query).expect("it is served");
    assert_eq!(ShardMachine::needed(&answer, &query), Some(entry(freeze.clone())));
    assert_eq!(world.group(1).apply(freeze), ShardReply::Done);
    let answer = world.groups[&GroupId(1)].read(query.clone());
    assert!(matches!(answer, ShardAnswer::Pulled(Pulled::Chunk(_))), "{answer:?}");
    assert_eq!(ShardMachine::needed(&answer, &query), None);
}
