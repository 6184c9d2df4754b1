//! Tests of the forecast, with moves that just fit and moves that just do not.

use super::Forecast;
use crate::status::Node;
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_machine::ctrler::{Change, Config};
use eraft_node::replica::Service;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{Notice, Process, ShardStatus, Status};

/// The size of every shard.
const SHARD: u64 = 100;

/// The groups 1 to `groups`, with two shards each.
fn joined(groups: u64) -> Config {
    let groups = (1..=groups).map(|id| (GroupId(id), format!("127.0.0.1:{id}").parse().unwrap()));
    Change::Join(groups.clone().collect()).apply(&Config::empty(2 * groups.count())).unwrap()
}

fn after_leave(config: &Config, group: u64) -> Config {
    Change::Leave([GroupId(group)].into()).apply(config).unwrap()
}

/// The status of a node that serves its shards of `config`, and has `usable` bytes free on the disk `disk_id`.
fn serving(config: &Config, group: u64, disk_id: u64, usable: u64) -> Status {
    let shard = |ShardId(shard)| copy(shard, "Serving", SHARD);
    let shards: Vec<_> = config.shards_of(GroupId(group)).map(shard).collect();
    let process = Process { disk_id, disk_size_bytes: 9_000, disk_free_bytes: usable, ..Process::default() };
    Status {
        group,
        config: config.num.0,
        bytes: SHARD * shards.len() as u64,
        shards,
        process: Some(process),
        disk_reserve_bytes: Some(0),
        ..Status::default()
    }
}

fn copy(shard: u64, state: &str, bytes: u64) -> ShardStatus {
    ShardStatus { shard, state: state.to_owned(), bytes, ..ShardStatus::default() }
}

fn forecast(config: &Config, statuses: impl IntoIterator<Item = Status>) -> Forecast {
    let node = |status: Status| {
        Node::new(Service::Shard(GroupId(status.group)), NodeId(1), ([127, 0, 0, 1], 1).into(), Ok(status), 0)
    };
    Forecast::new(config, &statuses.into_iter().map(node).collect::<Vec<_>>())
}

fn short_groups(config: &Config, statuses: impl IntoIterator<Item = Status>) -> Vec<u64> {
    forecast(config, statuses).shortages.iter().map(|shortage| shortage.group.0).collect()
}

#[test]
fn forecast_warns_exactly_if_the_smallest_disk_cannot_take_the_shards() {
    let before = joined(2);
    let with = |usable| {
        let nodes =
            [serving(&before, 1, 1, 5_000), serving(&before, 1, 2, usable), serving(&before, 2, 3, 0)];
        forecast(&after_leave(&before, 2), nodes)
    };
    assert_eq!(with(200).shortages, []);
    assert_eq!(
        with(199).shortages[0].warning(),
        "warning: group 1 has too little space to receive shards 2-3 (200 B): the group would store 400 B, but the disk of g1/n1 at \
         127.0.0.1 has space for only 399 B of its data (199 B is free above --disk-reserve). To make the data fit, enlarge that \
         disk, delete keys or join another group"
    );
}

#[test]
fn forecast_leaves_the_space_that_a_node_keeps_for_its_log_and_its_reserve() {
    let before = joined(2);
    let with = |free, log_bytes_max, reserve| {
        let receiver =
            Status { log_bytes_max, disk_reserve_bytes: Some(reserve), ..serving(&before, 1, 1, free) };
        short_groups(&after_leave(&before, 2), [receiver, serving(&before, 2, 2, 0)]).len()
    };
    for (needed, log_bytes_max, reserve) in [(200, 0, 0), (400, 30, 0), (350, 0, 100)] {
        assert_eq!([needed - 1, needed].map(|free| with(free, log_bytes_max, reserve)), [1, 0], "{needed}");
    }
}

#[test]
fn forecast_adds_up_the_receivers_on_one_disk() {
    let before = joined(3);
    let after = after_leave(&before, 3);
    let on_disks = |[first, second]: [u64; 2], usable| {
        let receivers = [serving(&before, 1, first, usable), serving(&before, 2, second, usable)];
        short_groups(&after, receivers.into_iter().chain([serving(&before, 3, 9, 0)]))
    };
    assert_eq!(on_disks([1, 1], 199), [1, 2]);
    assert_eq!(on_disks([1, 1], 200), [0; 0]);
    assert_eq!(on_disks([1, 2], 100), [0; 0], "two disks of the same size on one host");
    assert_eq!(on_disks([0, 0], 100), [0; 0], "nodes of an earlier release");
    let replicas = |usable| [1, 1, 3].map(|group| serving(&before, group, group, usable));
    assert_eq!([199, 200].map(|usable| short_groups(&after, replicas(usable))), [vec![1], vec![]]);
}

#[test]
fn forecast_needs_space_for_only_one_shard_if_the_source_is_on_the_same_disk() {
    let before = joined(2);
    let with = |usable| {
        short_groups(&after_leave(&before, 2), [1, 2].map(|group| serving(&before, group, 1, usable)))
    };
    assert_eq!([99, 100].map(with), [vec![1], vec![]]);
}

#[test]
fn forecast_counts_what_has_arrived_and_accepts_a_rollback() {
    let before = joined(2);
    let after = after_leave(&before, 2);
    let halfway = |usable| {
        let mut receiver = serving(&before, 1, 1, usable);
        receiver.shards.extend([copy(2, "Pulling", 90), copy(3, "Pulling", 0)]);
        receiver.bytes += 90;
        let mut source = serving(&before, 2, 2, 0);
        source.shards.iter_mut().for_each(|shard| shard.state = "Leaving".to_owned());
        [receiver, source]
    };
    assert_eq!([109, 110].map(|usable| short_groups(&after, halfway(usable))), [vec![1], vec![]]);
    assert_eq!(short_groups(&Change::Rollback(before.clone()).apply(&after).unwrap(), halfway(0)), [0; 0]);
}

#[test]
fn forecast_respects_the_quota_and_compression() {
    let before = joined(2);
    let with = |usable, change: &dyn Fn(&mut Status)| {
        let mut nodes = [1, 2].map(|group| serving(&before, group, group, usable));
        nodes.iter_mut().for_each(change);
        forecast(&after_leave(&before, 2), nodes).shortages
    };
    assert_eq!(with(5_000, &|status| status.quota_bytes = 400), []);
    assert!(with(5_000, &|status| status.quota_bytes = 399)[0].warning().contains("raise --quota"));
    let halved = |status: &mut Status| status.disk_bytes = status.bytes / 2;
    assert_eq!([99, 100].map(|usable| with(usable, &halved).len()), [1, 0]);
    let no_inodes = with(5_000, &|status| status.no_room = "no inodes".to_owned());
    assert!(no_inodes[0].warning().contains("has reached its --disk-reserve"), "{no_inodes:?}");
}

#[test]
fn forecast_is_silent_about_groups_that_do_not_respond() {
    let before = joined(2);
    for group in [1, 2] {
        let found = forecast(&after_leave(&before, 2), [serving(&before, group, 1, 0)]);
        assert_eq!(found.shortages, []);
        assert_eq!([group, 3 - group].map(|id| found.group_bytes(&before, GroupId(id))), [Some(200), None]);
    }
}

#[test]
fn frozen_shard_is_found_only_at_the_third_reassignment_of_a_move_that_waits() {
    let moved = |config: &Config, group| {
        Change::Move { shard: ShardId(0), group: GroupId(group) }.apply(config).unwrap()
    };
    let start = joined(4);
    let old_owner = start.shards[0].owner.unwrap().0;
    let [small, second, third] = [1, 2, 3].map(|step| (old_owner + step - 1) % 4 + 1);
    let once = moved(&start, small);
    let twice = moved(&once, second);
    let refusal = |before: &Config, to, is_waiting: bool| {
        let node = |group, state, epoch, notices| {
            let shards = vec![ShardStatus { epoch, ..copy(0, state, SHARD) }];
            let status = Status { group, shards, notices, ..Status::default() };
            Node::new(Service::Shard(GroupId(group)), NodeId(1), ([127, 0, 0, 1], 1).into(), Ok(status), 0)
        };
        let notice =
            is_waiting.then(|| Notice { cause: Cause::Migration.into(), text: "no space".to_owned() });
        let nodes = [
            node(old_owner, "Leaving", start.num.0, Vec::new()),
            node(small, "Pulling", once.num.0, Vec::from_iter(notice)),
        ];
        super::freeze::frozen_shard(before, &moved(before, to), &nodes)
    };
    assert!(refusal(&twice, third, true).is_some_and(|why| why.ends_with("`eraft rollback 1`")));
    assert_eq!(refusal(&twice, third, false), None, "the shard is about to arrive");
    assert_eq!(refusal(&twice, old_owner, true), None, "it returns to the group that serves it");
    assert_eq!(refusal(&once, second, true), None, "clients still find that group");
}
