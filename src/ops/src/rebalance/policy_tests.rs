//! Tests of the scaling policy, with made-up loads. A group serves 100 requests per second and stores 1,000 bytes.

use std::num::NonZeroU64;

use super::policy::{Advice, Space, advise, check_receivers, relieve};
use super::scaler::space;
use super::{Load, ScaleOptions};
use crate::status::Node;
use eraft_base::addresses::Addresses;
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_env::random::Draws;
use eraft_machine::ctrler::{Change, Config};
use eraft_node::replica::Service;
use eraft_proto::admin::{Process, Status};

fn group(id: u64) -> (GroupId, Addresses) {
    (GroupId(id), format!("10.0.0.{id}:1").parse().unwrap())
}

/// Groups 2 to 4 are standby groups.
fn options() -> ScaleOptions {
    let (group_requests, group_bytes) = (NonZeroU64::new(100), NonZeroU64::new(1_000));
    ScaleOptions { standby: (2..=4).map(group).collect(), group_requests, group_bytes, ..Default::default() }
}

fn load(groups: &[u64], shards: &[[f64; 2]]) -> Load {
    let join = Change::Join(groups.iter().copied().map(group).collect());
    Load { config: join.apply(&Config::empty(shards.len())).unwrap(), shards: shards.to_vec() }
}

fn unlimited() -> Space {
    (1..=9).map(|id| (GroupId(id), u64::MAX)).collect()
}

fn advice(load: &Load) -> Advice {
    advise(load, &unlimited(), &options()).0
}

fn join(id: u64) -> Advice {
    Advice::Join(GroupId(id), group(id).1)
}

fn pin(load: &mut Load, shard: u64, group: u64) {
    load.config = Change::Move { shard: ShardId(shard), group: GroupId(group) }.apply(&load.config).unwrap();
}

#[test]
fn policy_joins_the_first_free_standby_group_above_either_capacity() {
    assert_eq!(advice(&load(&[1], &[[9.0, 90.0]; 10])), Advice::Keep);
    assert_eq!(advice(&load(&[1], &[[11.0, 0.0]; 10])), join(2));
    assert_eq!(advice(&load(&[1, 2], &[[0.0, 210.0]; 10])), join(3));
    assert_eq!(advice(&load(&[1, 2, 3, 4], &[[90.0, 0.0]; 10])), Advice::Keep);
}

#[test]
fn policy_adds_no_group_for_load_that_cannot_be_divided() {
    let mut hot = load(&[1], &[[5.0, 0.0]; 10]);
    hot.shards[3][0] = 10_000.0;
    let (advised, reason) = advise(&hot, &unlimited(), &options());
    assert!(advised == Advice::Keep && reason.contains("hot shard"), "{reason}");
    assert_eq!(advice(&load(&[1, 2], &[[500.0, 0.0]; 2])), Advice::Keep, "each shard has a group");
    let mut pinned = load(&[1], &[[60.0, 0.0], [60.0, 0.0], [60.0, 0.0], [1.0, 0.0]]);
    assert_eq!(advice(&pinned), join(2));
    (0..3).for_each(|shard| pin(&mut pinned, shard, 1));
    assert_eq!(advice(&pinned), Advice::Keep);
}

#[test]
fn policy_removes_only_standby_groups_without_pins() {
    let mut idle = load(&[1, 2, 3, 9], &[[0.0; 2]; 8]);
    assert_eq!(advice(&idle), Advice::Leave(GroupId(3)));
    pin(&mut idle, 0, 3);
    assert_eq!(advice(&idle), Advice::Leave(GroupId(2)));
    pin(&mut idle, 1, 2);
    assert_eq!(advice(&idle), Advice::Keep);
    assert_eq!(advice(&load(&[2], &[[0.0; 2]; 8])), Advice::Keep, "the last group stays");
}

#[test]
fn policy_does_not_fill_a_group_beyond_its_space() {
    let two = load(&[1, 2], &[[0.0, 50.0]; 8]);
    let with_space = |bytes| advise(&two, &[(GroupId(1), bytes)].into(), &options());
    assert_eq!(with_space(500).0, Advice::Leave(GroupId(2)));
    let (advised, reason) = with_space(499);
    assert!(advised == Advice::Keep && reason.contains("group 1 would store 400 B"), "{reason}");
    let fits = |bytes| {
        check_receivers(
            &two,
            &Change::Join([group(3)].into()),
            &[(GroupId(3), bytes)].into(),
            [f64::INFINITY; 2],
        )
    };
    assert!(fits(125).is_ok() && fits(124).is_err(), "a third group gets two shards");
}

#[test]
fn policy_does_not_overload_a_remaining_group() {
    // Group 1 would have the shards 0, 1 and 4.
    let uneven = load(&[1, 2, 3], &[40.0, 40.0, 0.0, 0.0, 40.0, 0.0].map(|requests| [requests, 0.0]));
    assert_eq!(advice(&uneven), Advice::Leave(GroupId(2)));
}

#[test]
fn policy_never_reverses_a_change_under_a_steady_load_with_noise() {
    let (mut site, mut changes) = (Draws::new(1, "policy").site("load", 0), [0, 0]);
    for _ in 0..500 {
        let mut draw = site.next();
        let most = draw.between(2, 120);
        let shards: Vec<_> =
            (0..12).map(|_| [draw.below(most) as f64, draw.below(most * 5) as f64]).collect();
        let (mut steady, mut sizes) =
            (load(&[1, 2, 3, 4][..draw.between(1, 4) as usize], &shards), Vec::new());
        for _ in 0..20 {
            sizes.push(steady.config.groups.len());
            let mut measured = steady.clone();
            measured
                .shards
                .as_flattened_mut()
                .iter_mut()
                .for_each(|it| *it *= draw.between(85, 115) as f64 / 100.0);
            let (kind, change) = match advice(&measured) {
                Advice::Join(group, addresses) => (0, Change::Join([(group, addresses)].into())),
                Advice::Leave(group) => (1, Change::Leave([group].into())),
                Advice::Keep => continue,
            };
            changes[kind] += 1;
            steady.config = change.apply(&steady.config).unwrap();
        }
        assert!(sizes.is_sorted() || sizes.iter().rev().is_sorted(), "{sizes:?} for {shards:?}");
    }
    assert!(changes.iter().all(|count| *count > 100), "{changes:?}");
}

#[test]
fn space_is_the_smallest_quota_or_disk_of_a_groups_nodes() {
    let node = |group, quota_bytes, disk_free_bytes| {
        let process = Some(Process { disk_size_bytes: 9_000, disk_free_bytes, ..Process::default() });
        let status =
            Status { bytes: 100, quota_bytes, disk_reserve_bytes: Some(90), process, ..Status::default() };
        Node::new(Service::Shard(GroupId(group)), NodeId(1), ([127, 0, 0, 1], 1).into(), Ok(status), 0)
    };
    let nodes = [node(1, 0, 8_000), node(1, 700, 8_000), node(2, 700, 400), node(2, 0, 8_000)];
    // The reserve takes 90 of the 400 free bytes.
    assert_eq!(space(&nodes), [(GroupId(1), 700), (GroupId(2), 255)].into());
}

#[test]
fn policy_adds_a_group_only_if_that_takes_a_shard_from_a_full_one() {
    let full = [(GroupId(1), "quota".to_owned())].into();
    let relief =
        |shards| relieve(&load(&[1], &vec![[0.0; 2]; shards]), &full, &options()).map(|(advice, _)| advice);
    assert_eq!([relief(2), relief(1)], [Some(join(2)), None]);
}
