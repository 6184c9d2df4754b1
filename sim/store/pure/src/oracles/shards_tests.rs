use std::collections::BTreeMap;

use eraft_base::addresses::Addresses;
use eraft_base::types::Term;
use eraft_machine::ctrler::{Change, Config};
use eraft_messages::ctrler;
use eraft_messages::kv::{ClientId, Execute};

use super::*;

const ALL: &dyn Fn(&str) -> bool = &|_| true;
const FROM: GroupId = GroupId(100);
const TO: GroupId = GroupId(101);
const SHARD: ShardId = ShardId(0);

/// Two groups. Config 1 gives each of them half of the shards; config 2 moves [`SHARD`] from one to the other.
struct World {
    shards: Shards,
    kept: Kept,
    index: BTreeMap<GroupId, u64>,
}

fn config_of(kept: &Kept, num: u64) -> ctrler::Config {
    (&kept[&ConfigNum(num)]).into()
}

impl World {
    fn new() -> Self {
        let addresses = |group: GroupId| Addresses::new(vec![format!("10.0.{group}.1:7000")]).unwrap();
        let join = Change::Join([FROM, TO].map(|group| (group, addresses(group))).into());
        let zero = Config::empty(10);
        let one = join.apply(&zero).unwrap();
        assert_eq!(one.placement(SHARD).unwrap().owner, Some(FROM));
        let two = Change::Move { shard: SHARD, group: TO }.apply(&one).unwrap();
        let kept = [zero, one, two].map(|config| (config.num, config)).into();
        Self { shards: Shards::default(), kept, index: BTreeMap::new() }
    }

    fn apply(&mut self, group: GroupId, operation: Operation, writes: Writes) -> Result<(), Violation> {
        let index = self.index.entry(group).or_default();
        *index += 1;
        let command = pb::Command { operation: Some(operation) };
        let payload = Payload::Command(command.encode_to_vec().into());
        let entry = Entry { index: Index(*index), term: Term(1), payload };
        self.shards.applied(group, &entry, &writes.0, &self.kept, ALL)
    }

    /// A world in which both groups have adopted config 2: the shard is frozen at its old owner, and on its way to the
    /// new one.
    fn moving() -> Self {
        let mut world = Self::new();
        for group in [FROM, TO] {
            world.adopts(group, 1, if group == FROM { vec![here(1)] } else { Vec::new() }).unwrap();
        }
        world.adopts(FROM, 2, vec![taken(here(1))]).unwrap();
        world.adopts(TO, 2, vec![pulling()]).unwrap();
        world
    }

    fn adopts(&mut self, group: GroupId, num: u64, tenures: Vec<pb::Tenure>) -> Result<(), Violation> {
        let operation = Operation::Adopt(adopt(&self.kept, num));
        self.apply(group, operation, Writes::default().adopted(num).tenures(tenures))
    }

    fn arrives(&mut self, tenure: pb::Tenure) -> Result<(), Violation> {
        let insert = Operation::Insert(pb::Insert::default());
        self.apply(TO, insert, Writes::default().tenures(vec![tenure]))
    }

    fn writes(&mut self, group: GroupId, born: u64, sequence: u64) -> Result<(), Violation> {
        let client = Some(ClientId { high: 1, low: 2 });
        let execute = Execute { client, sequence, acknowledged_below: 0, mutation: None };
        let operation = Some(kv_command::Operation::Execute(execute));
        let command = kv::Command { time_ms: 0, limits: None, operation }.encode_to_vec().into();
        let operation = Operation::Client(pb::Client { shard: SHARD.0, command });
        self.apply(group, operation, Writes::default().data(born, Some(b"v")))
    }
}

/// What an entry writes.
#[derive(Default)]
struct Writes(Batch);

impl Writes {
    fn adopted(mut self, num: u64) -> Self {
        self.0.put(ADOPTED_KEY, pb::Adopted { config: num, shards: 10, version_floor: 0 }.encode_to_vec());
        self
    }

    fn tenures(mut self, tenures: Vec<pb::Tenure>) -> Self {
        self.0.put([TENURES_PREFIX, &[0, 0]].concat(), pb::Tenures { tenures }.encode_to_vec());
        self
    }

    fn data(mut self, born: u64, value: Option<&[u8]>) -> Self {
        let key = [DATA_PREFIX, &[0, 0], &born.to_be_bytes()[..], b"k/key"].concat();
        match value {
            Some(value) => self.0.put(key, value),
            None => self.0.delete(key),
        }
        self
    }
}

fn tenure(born: u64, source: Option<pb::TenureId>, stage: pb::tenure::Stage) -> pb::Tenure {
    let content = Some(pb::Content { hash: 7, keys: 1, bytes: 6 });
    pb::Tenure { born, epoch: born, source, stage: Some(stage), content, ..pb::Tenure::default() }
}

fn here(born: u64) -> pb::Tenure {
    tenure(born, None, pb::tenure::Stage::Here(true))
}

fn taken(tenure: pb::Tenure) -> pb::Tenure {
    let next = Some(pb::tenure::Next::Group(pb::TenureId { group: TO.0, epoch: 2 }));
    pb::Tenure { next, ..tenure }
}

fn leaving() -> pb::Tenure {
    taken(tenure(1, None, pb::tenure::Stage::Leaving(true)))
}

fn moved(stage: pb::tenure::Stage) -> pb::Tenure {
    tenure(2, Some(pb::TenureId { group: FROM.0, epoch: 1 }), stage)
}

fn pulling() -> pb::Tenure {
    moved(pb::tenure::Stage::Pulling(b"a".to_vec().into()))
}

fn arrived() -> pb::Tenure {
    moved(pb::tenure::Stage::Here(true))
}

fn let_go() -> pb::Tenure {
    taken(tenure(1, None, pb::tenure::Stage::Deleting(true)))
}

fn oracle(held: Result<(), Violation>) -> String {
    held.unwrap_err().oracle.clone()
}

#[test]
fn a_shard_that_is_handed_over_as_it_should_be_breaks_nothing() {
    let mut world = World::moving();
    world.arrives(arrived()).unwrap();
    assert_eq!((world.shards.migrations, &world.shards.turns[..]), (1, &[Turn::Arrival][..]));
    let confirm = Operation::Confirm(pb::Confirm::default());
    world.apply(FROM, confirm, Writes::default().tenures(vec![let_go()])).unwrap();
    let delete = Operation::Delete(pb::Delete { shard: SHARD.0, born: 1 });
    world.apply(FROM, delete, Writes::default().data(1, None).tenures(Vec::new())).unwrap();
    world.writes(TO, 2, 1).unwrap();
    let judged = Vec::from_iter(world.shards.judged());
    assert!(judged.iter().all(|(_, count)| *count > 0), "{judged:?}");
}

#[test]
fn a_config_that_is_left_out_or_is_another_one_is_seen() {
    let mut world = World::new();
    assert_eq!(oracle(world.adopts(FROM, 2, Vec::new())), "shard.config_order");
    let mut world = World::new();
    let other = Operation::Adopt(adopt(&world.kept, 2));
    assert_eq!(oracle(world.apply(FROM, other, Writes::default().adopted(1))), "shard.config_order");
}

#[test]
fn a_write_is_accepted_by_the_one_that_has_the_shard_alone() {
    let mut world = World::moving();
    assert_eq!(oracle(world.writes(FROM, 1, 1)), "shard.single_owner", "it was taken away");
    let mut world = World::moving();
    assert_eq!(oracle(world.writes(TO, 2, 1)), "shard.single_owner", "it is not there yet");
    let mut world = World::new();
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    world.writes(FROM, 1, 1).unwrap();
    assert_eq!(oracle(world.adopts(TO, 1, vec![here(1)])), "shard.single_owner", "it is another's");
}

#[test]
fn a_shard_that_leaves_is_served_until_it_is_frozen_and_not_by_two() {
    let mut world = World::new();
    for group in [FROM, TO] {
        world.adopts(group, 1, if group == FROM { vec![here(1)] } else { Vec::new() }).unwrap();
    }
    world.adopts(FROM, 2, vec![leaving()]).unwrap();
    world.adopts(TO, 2, vec![pulling()]).unwrap();
    world.writes(FROM, 1, 1).unwrap();
    let freeze = Operation::Freeze(pb::Freeze::default());
    assert_eq!(oracle(world.arrives(arrived())), "shard.single_owner", "it was not frozen");
    world.apply(FROM, freeze, Writes::default().tenures(vec![taken(here(1))])).unwrap();
    assert_eq!(oracle(world.writes(FROM, 1, 2)), "shard.single_owner", "it is frozen");
    world.arrives(arrived()).unwrap();
}

#[test]
fn a_shard_that_goes_on_at_once_arrives_frozen_too() {
    let mut world = World::new();
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    world.adopts(FROM, 2, vec![leaving()]).unwrap();
    world.adopts(TO, 1, Vec::new()).unwrap();
    world.adopts(TO, 2, vec![pulling()]).unwrap();
    // The new owner does not serve the shard, so there is one owner; but writes that the old owner still takes are lost.
    let next = Some(pb::tenure::Next::Group(pb::TenureId { group: FROM.0, epoch: 3 }));
    assert_eq!(oracle(world.arrives(pb::Tenure { next, ..arrived() })), "shard.no_loss");
}

#[test]
fn a_shard_that_comes_back_before_it_was_pulled_is_served_where_it_was() {
    let mut world = World::new();
    let back = Change::Move { shard: SHARD, group: FROM }.apply(&world.kept[&ConfigNum(2)]).unwrap();
    world.kept.insert(back.num, back);
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    world.adopts(FROM, 2, vec![leaving()]).unwrap();
    let source = Some(pb::TenureId { group: TO.0, epoch: 2 });
    let again = tenure(3, source, pb::tenure::Stage::Pulling(Default::default()));
    world.adopts(FROM, 3, vec![leaving(), again]).unwrap();
    world.writes(FROM, 1, 1).unwrap();
}

/// Regression: when only the epoch was wrong, `shard.single_owner` reported that g100 served a shard that was
/// assigned to g100.
#[test]
fn a_tenure_of_another_epoch_than_the_configs_know_is_named_with_theirs() {
    let mut world = World::new();
    let stays = Change::Move { shard: SHARD, group: FROM }.apply(&world.kept[&ConfigNum(1)]).unwrap();
    world.kept.insert(stays.num, stays);
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    let refused = world.adopts(FROM, 2, vec![here(2)]).unwrap_err();
    let said = "g100 serves shard 0 as its owner since config 2, but in that config the shard belongs to g100 since config 1";
    assert_eq!((refused.oracle.as_str(), refused.message.as_str()), ("shard.single_owner", said));
}

#[test]
fn data_that_goes_too_early_or_arrives_as_another_is_seen() {
    let mut world = World::moving();
    let confirm = Operation::Confirm(pb::Confirm::default());
    let early = world.apply(FROM, confirm, Writes::default().tenures(vec![let_go()]));
    assert_eq!(oracle(early), "shard.no_loss", "the new owner does not have it yet");
    let mut world = World::moving();
    let less = pb::Tenure { content: Some(pb::Content::default()), ..arrived() };
    assert_eq!(oracle(world.arrives(less)), "shard.no_loss", "without a pair");
    let mut world = World::moving();
    let delete = Operation::Delete(pb::Delete { shard: SHARD.0, born: 1 });
    let deleted = world.apply(FROM, delete, Writes::default().data(1, None));
    assert_eq!(oracle(deleted), "shard.no_loss", "nobody let it go");
    let mut world = World::new();
    world.adopts(TO, 1, Vec::new()).unwrap();
    assert_eq!(oracle(world.adopts(TO, 2, vec![here(2)])), "shard.no_loss", "it begins empty");
}

#[test]
fn a_number_takes_effect_once_wherever_its_shard_is() {
    let mut world = World::new();
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    world.adopts(TO, 1, Vec::new()).unwrap();
    world.writes(FROM, 1, 7).unwrap();
    world.adopts(FROM, 2, vec![taken(here(1))]).unwrap();
    world.adopts(TO, 2, vec![pulling()]).unwrap();
    world.arrives(arrived()).unwrap();
    world.writes(TO, 2, 8).unwrap();
    let again = world.writes(TO, 2, 7).unwrap_err();
    assert_eq!(again.oracle, "kv.exactly_once");
    assert!(again.message.contains("although g100 has already applied it"), "{}", again.message);
}

/// The command to adopt config `num`.
fn adopt(kept: &Kept, num: u64) -> pb::Adopt {
    pb::Adopt { config: config_of(kept, num).encode_to_vec().into(), ..pb::Adopt::default() }
}

#[test]
fn config_order_lets_a_lost_group_skip_only_a_membership_that_it_had_finished() {
    for (is_lost, had_handed_over, may_skip) in
        [(true, true, true), (true, false, false), (false, true, false)]
    {
        let mut world = World::new();
        let left = Change::Leave([FROM].into()).apply(&world.kept[&ConfigNum(2)]).unwrap();
        world.kept.insert(left.num, left);
        let known = world.shards.groups.entry(FROM).or_default();
        known.adopted = ConfigNum(3);
        known.tenures.extend((!had_handed_over).then(|| (SHARD, vec![taken(here(1))])));
        if is_lost {
            world.shards.lose(FROM, ConfigNum(3));
        } else {
            world.shards.groups.remove(&FROM);
        }
        let adopt =
            pb::Adopt { config: config_of(&world.kept, 3).encode_to_vec().into(), ..pb::Adopt::default() };
        let (skipped, used) = crate::exemptions::record(|| {
            world.apply(FROM, Operation::Adopt(adopt), Writes::default().adopted(3))
        });
        assert_eq!(skipped.is_ok(), may_skip, "{is_lost} {had_handed_over}: {skipped:?}");
        assert_eq!(used.contains(&Exemption::NewGroup), may_skip);
    }
}

#[test]
fn no_loss_excuses_only_the_handovers_of_the_lost_group_up_to_its_loss() {
    let arrives_empty = |lost: GroupId, during: u64| {
        let mut world = World::moving();
        let source = world.shards.groups[&FROM].clone();
        world.shards.lose(lost, ConfigNum(during));
        // The source has replayed its configs.
        world.shards.groups.insert(FROM, source);
        world.arrives(pb::Tenure { content: Some(pb::Content::default()), ..arrived() })
    };
    assert!(Exemption::LostHandovers.is_used_by(|| arrives_empty(FROM, 2).unwrap()));
    assert_eq!(oracle(arrives_empty(FROM, 1)), "shard.no_loss", "the handover began after the loss");
    assert_eq!(oracle(arrives_empty(GroupId(102), 2)), "shard.no_loss", "another group was lost");
}

#[test]
fn shards_accept_a_second_execution_only_of_a_lost_request() {
    let mut world = World::new();
    world.adopts(FROM, 1, vec![here(1)]).unwrap();
    world.writes(FROM, 1, 7).unwrap();
    world.writes(FROM, 1, 8).unwrap();
    assert!(Exemption::LostRecords.is_used_by(|| world.shards.rewind(FROM, Index(2), &Batch::new())));
    world.writes(FROM, 1, 8).unwrap();
    assert_eq!(oracle(world.writes(FROM, 1, 7)), "kv.exactly_once");
}
