//! Tests of planning, with made-up loads.

use super::*;
use eraft_base::types::ShardId;
use eraft_env::random::Draws;
use eraft_machine::ctrler::Change as ConfigChange;

/// Returns a load of empty shards in `groups` groups, with these requests per second.
fn load(groups: u64, requests: impl IntoIterator<Item = f64>) -> Load {
    let shards: Vec<[f64; 2]> = requests.into_iter().map(|requests| [requests, 0.0]).collect();
    let groups = (1..=groups).map(|id| (GroupId(id), format!("10.0.0.{id}:1").parse().unwrap())).collect();
    Load { config: ConfigChange::Join(groups).apply(&Config::empty(shards.len())).unwrap(), shards }
}

fn zipf(shards: u32) -> impl Iterator<Item = f64> {
    (1..=shards).map(|rank| 10_000.0 / f64::from(rank))
}

fn plan(load: &Load) -> Plan {
    Plan::new(load, &RebalanceOptions::default())
}

fn follow(load: &mut Load, plan: &Plan) {
    plan.moves.iter().for_each(|to| load.config.shards[to.shard.0 as usize].owner = Some(to.to));
    load.config.num = load.config.num.next();
}

fn peak(load: &Load) -> f64 {
    plan(load).groups.iter().map(|group| group.now.requests).fold(0.0, f64::max)
}

#[test]
fn balancer_lowers_the_peak_of_a_noisy_zipf_load_and_then_stops() {
    let (mut actual, mut balancer) = (load(4, zipf(64)), Balancer::new(RebalanceOptions::default()));
    let (before, mut last_move) = (peak(&actual), 0);
    let mut draw = Draws::new(1, "rebalance").site("noise", 0).next();
    for round in 0..200 {
        let mut measured = actual.clone();
        measured.shards.iter_mut().for_each(|shard| shard[0] *= draw.between(95, 105) as f64 / 100.0);
        if let Some(plan) = balancer.observe(measured) {
            follow(&mut actual, &plan);
            last_move = round;
        }
    }
    assert!(before > 0.7 && peak(&actual) < 0.29, "{before} -> {}", peak(&actual));
    assert!(last_move < 30, "shards moved in round {last_move}");
    assert!(actual.config.groups.keys().all(|group| actual.config.shards_of(*group).count() == 16));
}

#[test]
fn balancer_ignores_bursts_shorter_than_three_measurements() {
    let (skewed, even) = (load(2, zipf(10)), load(2, [100.0; 10]));
    let mut balancer = Balancer::new(RebalanceOptions::default());
    let acts = [&skewed, &skewed, &even, &skewed, &skewed, &skewed]
        .map(|load| balancer.observe(load.clone()).is_some());
    assert_eq!(acts, [false, false, false, false, false, true]);
}

#[test]
fn plan_respects_pins_and_the_limit_of_moves() {
    let mut load = load(3, zipf(30));
    let hottest = plan(&load).moves[0].shard;
    load.config.shards[hottest.0 as usize].pinned = true;
    for moves_max in 0..6 {
        let moves = Plan::new(&load, &RebalanceOptions { moves_max, ..RebalanceOptions::default() }).moves;
        assert_eq!(moves.len(), moves_max / 2 * 2);
        assert!(moves.iter().all(|to| to.shard != hottest));
    }
}

#[test]
fn plan_moves_a_single_shard_only_to_a_group_with_fewer_shards() {
    let moves = plan(&load(2, [500.0, 400.0, 100.0])).moves;
    assert_eq!(moves.iter().map(|to| (to.shard, to.to)).collect::<Vec<_>>(), [(ShardId(1), GroupId(2))]);
}

#[test]
fn plan_is_empty_if_the_load_is_negligible_even_or_on_one_shard() {
    for requests in [[0.0; 4], [9.0, 9.0, 0.0, 0.0], [105.0, 105.0, 95.0, 95.0], [5_000.0, 9.0, 1.0, 1.0]] {
        assert!(plan(&load(2, requests)).moves.is_empty(), "{requests:?}");
    }
}

#[test]
fn plan_does_not_trade_uneven_requests_for_more_uneven_bytes() {
    let mut load = load(2, [350.0, 350.0, 150.0, 150.0]);
    load.shards.iter_mut().zip([4e9, 1e9, 1e9, 4e9]).for_each(|(shard, bytes)| shard[1] = bytes);
    let plan = plan(&load);
    assert!(
        plan.groups.iter().all(|group| group.after.requests < 0.51 && group.after.bytes < 0.51),
        "{plan:?}"
    );
}
