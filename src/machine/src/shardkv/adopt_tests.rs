//! Tests of how a group follows the configs: in order, and past those that the controllers have dropped.

use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message as _;

use super::testing::*;
use super::*;
use crate::StateMachine as _;
use crate::ctrler::{CtrlerAnswer, CtrlerLimits, CtrlerMachine, CtrlerQuery};
use eraft_base::mutants::Mutants;
use eraft_base::types::Position;
use eraft_base::types::{ConfigNum, GroupId, Index, ShardId, Term};
use eraft_messages::ctrler as ctrlerpb;
use eraft_messages::ctrler::change::Change as Of;
use eraft_messages::kv::{self as kvpb, command, mutation};
use eraft_messages::shardkv as pb;

/// Four groups and one shard, which group 1 owns.
fn one_shard() -> World {
    let mut world = World::new(4, 1);
    world.join(1);
    world.settle(&[1]);
    world
}

#[track_caller]
fn refused(reply: &ShardReply, why: &str) {
    let ShardReply::Refused(detail) = reply else { panic!("{reply:?}") };
    assert!(detail.ends_with(why), "{detail}");
}

#[test]
fn configs_are_adopted_in_order_and_again_is_nothing() {
    let mut world = one_shard();
    world.join(2);
    world.pin(0, 2);
    assert!(matches!(world.adopt(1, 3), ShardReply::Refused(_)));
    assert_eq!(world.adopt(1, 2), ShardReply::Adopted(ConfigNum(2)));
    assert_eq!(world.adopt(1, 1), ShardReply::Adopted(ConfigNum(2)), "an old one changes nothing");
    assert_eq!(world.adopt(1, 3), ShardReply::Adopted(ConfigNum(3)));
}

#[test]
fn a_config_is_left_out_only_if_it_is_dropped_and_the_group_holds_nothing() {
    let mut world = one_shard();
    world.join(2); // 2
    world.pin(0, 2); // 3
    world.leave(2); // 4
    world.join(3); // 5
    world.pin(0, 3); // 6
    refused(
        &world.adopt_oldest(1, 4, 4),
        "cannot skip from config 1 to config 4, because the group holds shards",
    );
    refused(&world.adopt_oldest(3, 4, 3), "the controllers still retain the configs in between");
    refused(&world.adopt_oldest(3, 6, 6), "the group joined in one of the configs in between");
    assert_eq!(world.adopt_oldest(3, 4, 4), ShardReply::Adopted(ConfigNum(4)), "it is new");
    refused(
        &world.adopt_oldest(2, 4, 4),
        "from config 0 to config 4, because the group owned a shard in one of the configs in between",
    );
    world.adopt(2, 1);
    world.adopt(2, 2);
    refused(&world.adopt_oldest(2, 4, 4), "because the group is part of its current config");
    assert_eq!(world.adopt(2, 3), ShardReply::Adopted(ConfigNum(3)));
    world.settle_all();
    world.check_settled();
}

#[test]
fn a_source_is_found_although_the_config_has_forgotten_it() {
    let mut world = World::new(3, 1);
    world.join(1);
    world.settle(&[1]);
    world.join(2);
    world.join(3);
    world.leave(1);
    world.pin(0, 3);
    let first = world.configs[1].addresses(GroupId(1)).cloned();
    assert!(first.is_some() && world.config().addresses(GroupId(1)).is_none(), "the shard has gone on");
    while world.adopt_next(2) {}
    let ShardAnswer::Chores(tasks) = world.groups[&GroupId(2)].read(ShardQuery::Chores) else { panic!() };
    assert_eq!(tasks.todo.len(), 1, "{tasks:?}");
    assert_eq!(tasks.addresses.get(&GroupId(1)), first.as_ref());
    world.settle_all();
    world.check_settled();
    let ShardAnswer::Chores(tasks) = world.groups[&GroupId(2)].read(ShardQuery::Chores) else { panic!() };
    assert_eq!(tasks, Tasks::default(), "and they are forgotten when it has confirmed");
}

#[test]
fn what_a_group_reports() {
    let mut world = one_shard();
    let standing = |world: &World, group: u64| match world.groups[&GroupId(group)].read(ShardQuery::Standing)
    {
        ShardAnswer::Standing { config, holds } => (config.0, holds),
        other => panic!("{other:?}"),
    };
    assert_eq!((standing(&world, 1), standing(&world, 2)), ((1, true), (0, false)));
    world.join(2);
    world.pin(0, 2);
    world.settle(&[1]);
    assert_eq!(standing(&world, 1), (3, true), "it is yet to be pulled");
    world.leave(1);
    world.settle_all();
    assert_eq!((standing(&world, 1), standing(&world, 2)), ((4, false), (4, true)));
    world.leave(2);
    world.settle_all();
    assert_eq!(standing(&world, 2), (5, true), "nobody has it, so it is kept");
}

/// Groups that follow real controllers. The controllers forget configs as soon as they may.
pub(super) struct Followed {
    pub(super) world: World,
    controllers: CtrlerMachine,
    map: Map,
    entries: u64,
    skips: usize,
    /// How often a group was told that it had been further.
    further: usize,
    /// The group whose data is gone for good, as its operator has said.
    pub(super) data_lost: Option<u64>,
}

const OPERATOR: kvpb::ClientId = kvpb::ClientId { high: 1, low: 1 };

impl Followed {
    pub(super) fn new(groups: u64, shards: u64) -> Self {
        Self::with_history(groups, shards, 0)
    }

    pub(super) fn with_history(groups: u64, shards: u64, history_configs: u64) -> Self {
        let limits = CtrlerLimits { history_configs, ..CtrlerLimits::default() };
        let controllers = CtrlerMachine::new(limits, Mutants::default());
        let world = World::new(groups, usize::try_from(shards).unwrap());
        let (map, data_lost) = (Map::new(), None);
        let mut followed = Self { world, controllers, map, entries: 0, skips: 0, further: 0, data_lost };
        followed.enter(command::Operation::OpenSession(kvpb::OpenSession { client: Some(OPERATOR) }));
        followed.change(Of::Create(ctrlerpb::Create { shards }));
        followed
    }

    fn enter(&mut self, operation: command::Operation) {
        self.entries += 1;
        let command = kvpb::Command { time_ms: 0, limits: None, operation: Some(operation) }.encode_to_vec();
        let at = Position { index: Index(self.entries), term: Term(1) };
        let (batch, _) = self.controllers.apply(&self.map, at, &command).unwrap();
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.map.insert(key, value),
                None => self.map.remove(&key),
            };
        }
        let CtrlerAnswer::Config { config: Some(config), .. } = self.ask(&CtrlerQuery::Latest) else {
            panic!("there is a latest config")
        };
        if config.num > self.world.config().num {
            self.world.configs.push(config);
        }
    }

    fn ask(&self, query: &CtrlerQuery) -> CtrlerAnswer {
        self.controllers.read(&self.map, query).unwrap()
    }

    pub(super) fn change(&mut self, change: Of) {
        let operation = mutation::Operation::Change(ctrlerpb::Change { change: Some(change) });
        let execute = kvpb::Execute {
            client: Some(OPERATOR),
            sequence: self.entries,
            acknowledged_below: self.entries,
            mutation: Some(kvpb::Mutation { operation: Some(operation) }),
        };
        self.enter(command::Operation::Execute(execute));
    }

    pub(super) fn join(&mut self, group: u64) {
        let addresses = vec![format!("host:{}", 1000 + group)];
        self.change(Of::Join(ctrlerpb::Groups { groups: vec![ctrlerpb::Group { group, addresses }] }));
    }

    fn leave(&mut self, group: u64) {
        self.change(Of::Leave(ctrlerpb::GroupIds { groups: vec![group] }));
    }

    fn report(&mut self, group: u64) -> ctrlerpb::Report {
        let ShardAnswer::Standing { config, holds } =
            self.world.groups[&GroupId(group)].read(ShardQuery::Standing)
        else {
            panic!("no standing")
        };
        let report = ctrlerpb::Report { group, reached: config.0, holds, ..Default::default() };
        self.enter(command::Operation::Report(report));
        report
    }

    /// Lets a group adopt the next config, if there is one. Checks that its proposal is accepted.
    pub(super) fn follow(&mut self, group: u64) -> bool {
        self.try_follow(group).unwrap_or_else(|why| panic!("group {group}: {why}"))
    }

    /// As [`Followed::follow`]. Returns an error if the group does not go on by itself.
    pub(super) fn try_follow(&mut self, group: u64) -> Result<bool, String> {
        let me = GroupId(group);
        let ShardAnswer::Following { config, holds } = self.world.groups[&me].read(ShardQuery::Following)
        else {
            panic!("an answer to another question")
        };
        let follower = Follower { me, config, holds, data_lost: self.data_lost == Some(group) };
        let adopted = follower.adopted();
        let CtrlerAnswer::Next { past, .. } = self.ask(&CtrlerQuery::Next { after: adopted, group: me })
        else {
            panic!("an answer to another question")
        };
        self.further += usize::from(follower.was_further(past).is_some());
        let mut query = CtrlerQuery::After(adopted);
        for _ in 0..3 {
            match follower.next(past, &self.ask(&query))? {
                Follow::Wait => return Ok(false),
                Follow::Ask(next) => query = next,
                Follow::Adopt(adopt) => {
                    let until_pulled = self.world.until_pulled && follower.may_serve_until_pulled(past);
                    let operation = pb::command::Operation::Adopt(pb::Adopt { until_pulled, ..adopt });
                    let reply = self.world.group(group).apply(operation);
                    let ShardReply::Adopted(now) = reply else { panic!("group {group}: {reply:?}") };
                    assert!(now > adopted);
                    self.skips += usize::from(now > adopted.next());
                    return Ok(true);
                }
            }
        }
        panic!("group {group} asks in a circle");
    }

    pub(super) fn tasks(&mut self, group: u64) {
        for (shard, task) in self.world.groups[&GroupId(group)].tasks() {
            if self.data_lost == Some(group) && self.is_gone(shard, &task) {
                self.begin_with_the_rest(group, shard, &task);
            }
            self.world.finish(group, shard, &task);
        }
    }

    /// Whether the source has nothing any more of what `task` pulls.
    fn is_gone(&self, shard: ShardId, task: &Task) -> bool {
        let Some((source, Question::Pull { shard, epoch, by, after })) = task.question(shard) else {
            return false;
        };
        let pull = ShardQuery::Pull { shard, epoch, by, after, limit: CHUNK_LIMIT };
        self.world.groups[&source].read(pull) == ShardAnswer::Pulled(Pulled::Gone)
    }

    fn begin_with_the_rest(&mut self, group: u64, shard: ShardId, task: &Task) {
        let Task::Pull { by, after, .. } = task else { panic!("{task:?} pulls nothing") };
        let chunk = self.world.groups[&GroupId(group)].rest(shard, *by, after);
        let insert = task.command(shard, Some(Answered::Chunk(chunk))).unwrap();
        assert_eq!(self.world.group(group).apply(insert), ShardReply::Inserted(true));
    }

    /// Replaces the disks of a group by empty ones.
    pub(super) fn wipe(&mut self, group: u64) {
        let group = self.world.group(group);
        group.map.clear();
        group.index = 0;
    }

    pub(super) fn settle(&mut self) {
        let groups: Vec<u64> = self.world.groups.keys().map(|group| group.0).collect();
        let maps = |world: &World| world.groups.values().map(|group| group.map.clone()).collect::<Vec<_>>();
        loop {
            let before = maps(&self.world);
            for group in &groups {
                while self.follow(*group) {}
                self.tasks(*group);
                self.report(*group);
            }
            if maps(&self.world) == before {
                break;
            }
        }
        let latest = self.world.config().num;
        assert!(groups.iter().all(|group| self.world.adopted(*group) == latest), "somebody is stuck");
        self.world.check_settled();
    }
}

#[test]
#[ignore = "slow"]
fn a_group_that_left_and_was_forgotten_comes_back_past_the_configs_that_are_dropped() {
    let mut followed = Followed::new(3, 2);
    followed.join(1);
    followed.join(2);
    followed.settle();
    followed.leave(2);
    followed.settle();
    followed.report(2);
    let left = followed.world.adopted(2);
    for _ in 0..3 {
        followed.join(3);
        followed.leave(3);
    }
    for _ in 0..9 {
        for group in [1, 3] {
            while followed.follow(group) {}
            followed.tasks(group);
            followed.report(group);
        }
    }
    let CtrlerAnswer::Config { config, oldest, .. } = followed.ask(&CtrlerQuery::After(left)) else {
        panic!()
    };
    assert!(config.is_none() && oldest > left.next(), "{oldest} is the oldest that is kept");
    followed.join(2);
    followed.settle();
    assert!(followed.skips > 0);
    assert!(followed.world.groups[&GroupId(2)].held().len() == 1, "and it has its share");
}

/// Guards against such a group going through the configs of the group that left, serving that group's shards, and
/// keeping for ever a copy that no group pulls.
#[test]
fn a_group_with_the_number_of_one_that_left_is_a_new_one() {
    for history_configs in [0, 100] {
        let mut followed = Followed::with_history(2, 2, history_configs);
        followed.join(1);
        followed.join(2);
        followed.settle();
        followed.leave(2);
        followed.settle();
        followed.wipe(2);
        while followed.follow(2) {
            assert_eq!(followed.world.groups[&GroupId(2)].held(), [], "it was never this one's");
        }
        followed.join(2);
        followed.settle();
        followed.leave(2);
        followed.settle();
    }
}

/// Guards against a joined group with empty disks silently serving its shards as if nothing had ever been written.
#[test]
fn a_joined_group_whose_data_is_gone_waits_for_its_operator() {
    for (history_configs, leaves) in [(0, false), (100, false), (0, true), (100, true)] {
        let mut followed = Followed::with_history(2, 2, history_configs);
        for _ in 0..3 {
            followed.join(1);
            followed.leave(1); // configs that this story does not need
        }
        followed.join(1);
        followed.join(2);
        followed.settle();
        let shard = followed.world.config().shards_of(GroupId(2)).next().unwrap();
        followed.world.group(2).open(shard, 1);
        assert!(is_done(&followed.world.group(2).append(2, 1, 1, &key_of(shard.0, 2), "x")));
        followed.wipe(2);
        if leaves {
            followed.leave(2);
            while followed.follow(1) {}
        }
        let why = loop {
            match followed.try_follow(2) {
                Ok(went_on) => assert!(went_on, "it stands still without a word"),
                Err(why) => break why,
            }
        };
        assert!(why.contains("--data-lost"), "{why}");
        assert_eq!(followed.world.groups[&GroupId(2)].held(), []);

        followed.data_lost = Some(2);
        followed.settle();
        let owner = followed.world.config().placement(shard).unwrap().owner.unwrap();
        assert_eq!(owner, GroupId(if leaves { 1 } else { 2 }));
        assert_eq!(followed.world.groups[&owner].get(2, &key_of(shard.0, 2)), Some(None));
    }
}

/// Regression: a shard group started with another cluster's controllers followed their configs and exchanged
/// shards with that cluster, which lost acknowledged writes.
#[test]
fn a_group_does_not_follow_the_controllers_of_another_cluster() {
    let [mut here, mut there] = [0, 1].map(|_| Followed::new(3, 2));
    for followed in [&mut here, &mut there] {
        followed.join(1);
        followed.join(2);
    }
    here.settle();
    // The other cluster's groups have the same numbers. Its next config makes them change places with these.
    let addresses = |group: u64| ctrlerpb::Group { group, addresses: vec![format!("there:{group}")] };
    there.change(Of::Update(ctrlerpb::Groups { groups: vec![addresses(1), addresses(2)] }));
    there.join(3);
    there.settle();
    let latest = there.world.config().num;
    here.change(Of::Move(ctrlerpb::Move { shard: 0, group: 2 }));
    here.settle();
    let before = here.world.adopted(1);
    assert!(before.next() == latest, "{before} and {latest}");
    std::mem::swap(&mut here.map, &mut there.map);
    let why = here.try_follow(1).unwrap_err();
    assert!(why.contains("another cluster") && why.contains("config 4"), "{why}");
    assert_eq!(here.world.adopted(1), before);
}

/// One random event.
#[derive(Clone, Debug)]
enum Step {
    Join(u64),
    Leave(u64),
    Move(u64, u64),
    Rollback(u64),
    Follow(u64),
    Tasks(u64),
    Report(u64),
    /// A report comes again, after so many others.
    Late(usize),
    Append(u64),
}

const GROUPS: u64 = 3;

fn step() -> impl Strategy<Value = Step> {
    let group = || 1..=GROUPS;
    prop_oneof![
        1 => group().prop_map(Step::Join),
        1 => group().prop_map(Step::Leave),
        1 => (0..2u64, group()).prop_map(|(shard, group)| Step::Move(shard, group)),
        1 => (1..4u64).prop_map(Step::Rollback),
        5 => group().prop_map(Step::Follow),
        4 => group().prop_map(Step::Tasks),
        4 => group().prop_map(Step::Report),
        1 => (0..4usize).prop_map(Step::Late),
        3 => (0..2u64).prop_map(Step::Append),
    ]
}

/// Runs `steps`. Returns how often a config was left out.
fn run(steps: &[Step], until_pulled: bool, history_configs: u64) -> usize {
    let mut followed = Followed::with_history(GROUPS, 2, history_configs);
    followed.world.until_pulled = until_pulled;
    let (mut appended, mut reports) = ([0u64; 2], Vec::new());
    for step in steps {
        match *step {
            Step::Join(group) => followed.join(group),
            Step::Leave(group) => followed.leave(group),
            Step::Move(shard, group) => followed.change(Of::Move(ctrlerpb::Move { shard, group })),
            Step::Rollback(back) => {
                followed.change(Of::Rollback(followed.world.config().num.0.saturating_sub(back)));
            }
            Step::Follow(group) => drop(followed.follow(group)),
            Step::Tasks(group) => followed.tasks(group),
            Step::Report(group) => reports.push(followed.report(group)),
            Step::Late(others) => {
                if let Some(late) = reports.iter().rev().nth(others) {
                    followed.enter(command::Operation::Report(*late));
                }
            }
            Step::Append(shard) => {
                let count = &mut appended[usize::try_from(shard).unwrap()];
                // The clients of these tests acknowledge nothing, so the window of a session is soon full.
                let (client, sequence) = (1 + *count / 4, *count % 4);
                let key = key_of(shard, 2);
                let mut done = |group| {
                    followed.world.group(group).open(ShardId(shard), client);
                    is_done(&followed.world.group(group).append(2, client, sequence, &key, "x"))
                };
                // Any group that serves the shard may execute the append. An attempt at another group is a retry of the
                // same one.
                *count += u64::from((1..=GROUPS).map(&mut done).filter(|done| *done).count() > 0);
            }
        }
        followed.world.check();
    }
    followed.join(1);
    followed.settle();
    assert_eq!(followed.further, 0, "nobody has lost anything");
    for (shard, appended) in (0..).zip(appended) {
        let owner = followed.world.config().placement(ShardId(shard)).unwrap().owner.unwrap();
        let value = followed.world.groups[&owner].get(2, &key_of(shard, 2)).unwrap();
        let length = value.map_or(0, |value| value.len() as u64);
        assert_eq!(length, appended, "shard {shard} at group {owner}");
    }
    followed.skips
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn whoever_follows_the_controllers_gets_everywhere_and_nothing_is_lost(
        steps in vec(step(), 0..120), until_pulled in any::<bool>(), history_configs in 0..9u64,
    ) {
        run(&steps, until_pulled, history_configs);
    }
}

#[test]
fn random_histories_do_leave_configs_out() {
    use proptest::strategy::ValueTree as _;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut run = || run(&vec(step(), 100..120).new_tree(&mut runner).unwrap().current(), true, 0);
    let skips: usize = (0..40).map(|_| run()).sum();
    assert!(skips > 0);
}
