//! Tests of a source that is gone, a group that comes back, and a store without clients.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{GroupId, ShardId};
use eraft_client::Outcome;

use super::cluster::{CTRLERS, Cluster, ExpectOk as _};
use super::common::wait_for;
use super::load::Load;

/// Returns a key of `shard`, in a cluster of ten shards.
pub fn key_of(shard: u64) -> Bytes {
    let of = |key: &String| eraft_machine::ctrler::shard_of(key.as_bytes(), 10) == ShardId(shard);
    (0..).map(|number| format!("key {number}")).find(of).expect("some key").into()
}

/// In eRaft a source that was gone stopped all moves and all later configs.
#[test]
fn eraft_b27_b33_a_source_that_is_gone_delays_its_own_shards_alone() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let client = cluster.client();
    cluster.join(&client, &[1, 2, 3]);
    for shard in 0..10 {
        cluster.run(client.put(key_of(shard), format!("{shard}").into())).expect_ok();
    }
    cluster.settle(&client, &[1, 2, 3]);
    let before = cluster.latest(&client);
    let of = |group| before.shards_of(GroupId(group)).map(|shard| shard.0).collect::<Vec<_>>();
    let (gone, second) = (of(1), of(2));
    cluster.end_all(1);

    // Group 1 leaves while it is down, and a shard moves between the others after that.
    cluster.leave(&client, &[1]);
    cluster.pin(&client, second[0], 3);
    for shard in (0..10).filter(|shard| !gone.contains(shard)) {
        let value = cluster.run(client.get(key_of(shard))).expect_ok();
        assert_eq!(value, Some(format!("{shard}").into()));
        cluster.run(client.append(key_of(shard), "+".into())).expect_ok();
    }
    wait_for("the shard between the others has moved and is deleted where it was", || {
        let state_of = |group: u64| {
            let statuses = cluster.statuses(group);
            let of = |status: &eraft_proto::admin::Status| {
                status.shards.iter().find(|of| of.shard == second[0]).map(|of| of.state.clone())
            };
            statuses.iter().map(of).collect::<Vec<_>>()
        };
        let serves = state_of(3).iter().all(|state| state.as_deref() == Some("Serving"));
        (serves && state_of(2).iter().all(Option::is_none)).then_some(())
    });
    let impatient = cluster.client_with(|options| options.deadline_ms = 500, None);
    for shard in &gone {
        let outcome = cluster.run(impatient.get(key_of(*shard)));
        assert!(matches!(outcome, Outcome::Refused(refused) if refused.unavailable), "shard {shard}");
    }

    cluster.start_all(1);
    cluster.settle(&client, &[1, 2, 3]);
    for shard in gone {
        assert_eq!(cluster.run(client.get(key_of(shard))).expect_ok(), Some(format!("{shard}").into()));
    }
}

/// In eRaft every entry was applied once more after a restart.
#[test]
fn eraft_b02_a_restart_of_all_nodes_applies_nothing_twice_and_moves_go_on() {
    let mut cluster = Cluster::new(&[1, 2]);
    let client = cluster.client();
    cluster.join(&client, &[1]);
    for round in 0..3 {
        for shard in 0..10 {
            cluster.run(client.append(key_of(shard), format!("{round}").into())).expect_ok();
        }
        // The nodes restart while shards move to the second group, or back from it.
        if round == 0 {
            cluster.join(&client, &[2])
        } else {
            cluster.leave(&client, &[round])
        }
        if round == 1 {
            cluster.join(&client, &[1]);
        }
        for group in [1, 2] {
            cluster.end_all(group);
        }
        for group in [1, 2] {
            cluster.start_all(group);
        }
    }
    for shard in 0..10 {
        assert_eq!(cluster.run(client.get(key_of(shard))).expect_ok(), Some("012".into()));
    }
}

/// Leaders end again and again while shards move. No data may be lost or stored twice.
#[test]
#[ignore = "slow"]
fn leaders_end_while_shards_move_under_load() {
    let mut cluster = Cluster::new(&[1, 2]);
    let client = cluster.client();
    cluster.join(&client, &[1, 2]);
    let load = Load::start(&cluster, 2);
    for round in 0..6 {
        let group = round % 2 + 1;
        for shard in 0..5 {
            cluster.pin(&client, shard, group);
        }
        let leader = wait_for("a leader", || {
            let statuses = cluster.statuses(group);
            statuses.iter().find(|status| status.role == "leader").map(|status| status.node_id)
        });
        cluster.end(group, leader);
        std::thread::sleep(Duration::from_millis(200));
        cluster.start(group, leader);
    }
    cluster.settle(&client, &[1, 2]);
    println!("{:?}", load.finish(&cluster, &client));
}

/// The controllers have dropped the configs that the group missed, so it goes on with the oldest one that is kept.
#[test]
#[ignore = "slow"]
fn a_group_that_left_and_was_forgotten_joins_again() {
    let mut cluster = Cluster::new(&[1, 2]);
    let client = cluster.client();
    cluster.join(&client, &[1, 2]);
    cluster.run(client.put(key_of(0), "0".into())).expect_ok();
    cluster.leave(&client, &[2]);
    cluster.settle(&client, &[1, 2]);
    let left = cluster.latest(&client).num;
    // Meanwhile the group reports that it holds nothing. It is down during all later configs.
    std::thread::sleep(Duration::from_secs(2));
    cluster.end_all(2);
    for _ in 0..60 {
        cluster.pin(&client, 0, 1);
        cluster.unpin(&client, 0);
    }
    wait_for("its configs are dropped", || {
        let found = cluster.run(client.query(eraft_client::Which::Latest)).expect_ok();
        (found.oldest > left.next()).then_some(())
    });
    cluster.start_all(2);
    cluster.join(&client, &[2]);
    cluster.pin(&client, 0, 2);
    cluster.settle(&client, &[1, 2]);
    assert_eq!(cluster.run(client.get(key_of(0))).expect_ok(), Some("0".into()));
}

/// In eRaft an idle cluster's logs grew by 18 entries a second.
#[test]
fn eraft_b11_nothing_is_logged_when_nobody_does_anything() {
    let cluster = Cluster::new(&[1, 2]);
    let client = cluster.client();
    cluster.join(&client, &[1, 2]);
    cluster.settle(&client, &[1, 2]);
    let logs = || {
        let of = |group| cluster.statuses(group).iter().map(|status| status.log_last).collect::<Vec<_>>();
        [CTRLERS, 1, 2].map(of)
    };
    // Wait until the groups have reported their progress to the controllers.
    let mut last = logs();
    wait_for("the logs stand still", || {
        std::thread::sleep(Duration::from_secs(1));
        let now = logs();
        let stand_still = now == last;
        last = now;
        stand_still.then_some(())
    });
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(logs(), last);
}
