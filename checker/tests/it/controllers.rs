//! Compares the shard controller model, which allows any balanced placement, with brute force over all placements.

use std::collections::BTreeSet;

use eraft_checker::models::controller::{Configuration, Controller, ControllerOp, ControllerRet};
use eraft_checker::{History, HistoryBuilder, Options, Verdict, check, minimize};
use stateright::semantics::SequentialSpec;

use crate::common::generate::sample;
use crate::common::oracle::{brute_force_of, has_order};
use crate::common::{Rng, assert_engines_agree, histories};

/// The default number of histories. `ERAFT_CROSSCHECK` can raise it.
const HISTORIES: u64 = 3_000;

const SHARDS: usize = 3;

#[test]
#[ignore = "nightly, optimized"]
fn controller_model_requires_balanced_and_stable_configs() {
    let config = |number: u64, groups: &[u32], shards: [u32; SHARDS]| {
        let groups = groups.iter().copied().collect();
        ControllerRet::Config(Configuration { number, groups, shards: shards.to_vec() })
    };
    let join = |groups: &[u32]| ControllerOp::Join(groups.iter().copied().collect());
    let verdict = |events: &[(ControllerOp, ControllerRet)]| {
        let mut builder = HistoryBuilder::new();
        for (op, ret) in events {
            builder.invoke(1, op.clone(), 0, None).unwrap();
            builder.ok(1, ret.clone(), None, 0, None).unwrap();
        }
        check(&Controller::new(SHARDS), &builder.finish(), &Options::default()).verdict
    };
    let both = (join(&[1, 2]), ControllerRet::Done);
    let query = |ret| (ControllerOp::Query(None), ret);
    let seen = config(1, &[1, 2], [1, 2, 1]);
    assert_eq!(verdict(&[both.clone(), query(seen.clone())]), Verdict::Linearizable);
    assert_eq!(verdict(&[both.clone(), query(config(1, &[1, 2], [2, 2, 1]))]), Verdict::Linearizable);
    // Invalid results: an unbalanced placement, an unknown group, an unknown config number, and a changed placement.
    for wrong in [
        config(1, &[1, 2], [1, 1, 1]),
        config(1, &[1, 2], [1, 2, 3]),
        config(2, &[1, 2], [1, 2, 1]),
        config(1, &[1], [1, 1, 1]),
    ] {
        assert_eq!(verdict(&[both.clone(), query(wrong)]), Verdict::Violation);
    }
    let other = config(1, &[1, 2], [2, 1, 1]);
    assert_eq!(verdict(&[both.clone(), query(seen.clone()), query(other)]), Verdict::Violation);
    let moved = (ControllerOp::Move { shard: 1, group: 1 }, ControllerRet::Done);
    let after = query(config(2, &[1, 2], [1, 1, 1]));
    assert_eq!(verdict(&[both.clone(), moved.clone(), after.clone()]), Verdict::Linearizable);
    assert_eq!(verdict(&[both.clone(), query(seen), moved, after]), Verdict::Linearizable);
    // A query of one configuration constrains the others from the same rebalance, in either query order.
    let moved = (ControllerOp::Move { shard: 0, group: 1 }, ControllerRet::Done);
    let first = (ControllerOp::Query(Some(1)), config(1, &[1, 2], [2, 1, 1]));
    for (shards, expected) in [([1, 2, 2], Verdict::Violation), ([1, 1, 1], Verdict::Linearizable)] {
        let second = (ControllerOp::Query(Some(2)), config(2, &[1, 2], shards));
        for queries in [[&first, &second], [&second, &first]] {
            let events = [&both, &moved, queries[0], queries[1]].map(Clone::clone);
            assert_eq!(verdict(&events), expected, "{events:?}");
        }
    }
}

/// A controller that assigns shards round-robin, which is one of the placements that the model allows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TestController(Vec<Configuration>);

impl TestController {
    fn new() -> Self {
        let shards = vec![0; SHARDS];
        TestController(vec![Configuration { number: 0, groups: BTreeSet::new(), shards }])
    }

    fn spread(next: &mut Configuration) {
        let groups: Vec<u32> = next.groups.iter().copied().collect();
        let group = |shard: usize| if groups.is_empty() { 0 } else { groups[shard % groups.len()] };
        next.shards = (0..SHARDS).map(group).collect();
    }
}

impl SequentialSpec for TestController {
    type Op = ControllerOp;
    type Ret = ControllerRet;

    fn invoke(&mut self, op: &ControllerOp) -> ControllerRet {
        let mut next = self.0.last().cloned().unwrap();
        next.number += 1;
        let made = match op {
            ControllerOp::Query(number) => {
                let last = self.0.len() - 1;
                let asked = number.map_or(last, |number| last.min(number as usize));
                return ControllerRet::Config(self.0[asked].clone());
            }
            ControllerOp::Join(groups) => {
                let fresh = next.groups.is_disjoint(groups);
                next.groups.extend(groups);
                TestController::spread(&mut next);
                fresh
            }
            ControllerOp::Leave(groups) => {
                let there = groups.is_subset(&next.groups);
                next.groups.retain(|group| !groups.contains(group));
                TestController::spread(&mut next);
                there
            }
            ControllerOp::Move { shard, group } => {
                next.shards[*shard] = *group;
                next.groups.contains(group)
            }
        };
        if made {
            self.0.push(next);
            ControllerRet::Done
        } else {
            ControllerRet::Refused
        }
    }
}

fn controller_request(rng: &mut Rng, _: usize) -> ControllerOp {
    let some = |rng: &mut Rng| BTreeSet::from([1 + rng.below(2) as u32]);
    match rng.below(7) {
        0 | 1 => ControllerOp::Join(some(rng)),
        2 => ControllerOp::Leave(some(rng)),
        3 => ControllerOp::Move { shard: rng.below(SHARDS), group: 1 + rng.below(2) as u32 },
        4 => ControllerOp::Query(Some(rng.below(3) as u64)),
        _ => ControllerOp::Query(None),
    }
}

/// Returns every possible state and result after `op`. A join or leave may produce any balanced placement.
fn controllers_after(before: &TestController, op: &ControllerOp) -> (Vec<TestController>, ControllerRet) {
    let mut after = before.clone();
    let ret = after.invoke(op);
    if ret != ControllerRet::Done || matches!(op, ControllerOp::Move { .. }) {
        return (vec![after], ret);
    }
    let groups: Vec<u32> = after.0.last().unwrap().groups.iter().copied().collect();
    let mut placements = vec![Vec::new()];
    for _ in 0..SHARDS {
        let longer = |placement: Vec<u32>| {
            let groups = if groups.is_empty() { vec![0] } else { groups.clone() };
            groups.into_iter().map(move |group| [&placement[..], &[group]].concat())
        };
        placements = placements.into_iter().flat_map(longer).collect();
    }
    placements.retain(|placement| {
        let served = |group: &u32| placement.iter().filter(|served| *served == group).count();
        let counts: Vec<usize> = groups.iter().map(served).collect();
        counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0) <= 1
    });
    let with = |placement: Vec<u32>| {
        let mut after = after.clone();
        after.0.last_mut().unwrap().shards = placement;
        after
    };
    (placements.into_iter().map(with).collect(), ret)
}

/// Tries all orders and all placements.
fn some_controller(history: &History<ControllerOp, ControllerRet>) -> bool {
    has_order(history, &TestController::new(), |state, op, expected| {
        let (after, ret) = controllers_after(state, op);
        if expected.is_none_or(|expected| *expected == ret) { after } else { Vec::new() }
    })
}

/// The model permits any even placement, so it is compared with all of them.
#[test]
#[ignore = "nightly, optimized"]
fn controller_model_matches_brute_force() {
    let model = Controller::new(SHARDS);
    let options = Options { confirm: false, ..Options::default() };
    let mut seen = [0; 2];
    for seed in 0..histories(HISTORIES) {
        let history = sample(&mut Rng(seed), TestController::new(), controller_request);
        let verdict = check(&model, &history, &options).verdict;
        let permitted = some_controller(&history);
        assert_eq!(verdict == Verdict::Linearizable, permitted, "seed {seed}: {history:#?}");
        assert_engines_agree("controller", &model, &history, verdict);
        if brute_force_of(&history, &TestController::new()) {
            assert_eq!(verdict, Verdict::Linearizable, "seed {seed}: {history:#?}");
        }
        if let Some(small) = minimize(&model, &history, &options) {
            assert!(!some_controller(&small), "seed {seed}: {small:#?}");
        }
        seen[usize::from(permitted)] += 1;
    }
    println!("controller: illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 300), "{seen:?}");
}
