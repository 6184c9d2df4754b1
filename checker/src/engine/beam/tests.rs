//! Tests that the beam search finds only valid linearizations, and succeeds where other searches blow up.

use super::*;
use crate::engine::witness::{complete, replay};
use crate::generate::{Shape, generate};
use crate::history::{History, HistoryBuilder};
use crate::models::kv::{Kv, KvOp, KvRet};
use crate::partition::Partitions;
use crate::read::AnyHistory;

const HISTORIES: u64 = 30;

const STEPS_MAX: u64 = 300_000;

/// Whether an order of each partition is found. If one is found, it is a linearization.
fn is_explained<M: Model>(model: &M, history: &History<M::Op, M::Ret>) -> bool {
    let partitions = Partitions::new(model, &history.operations);
    (0..partitions.len()).all(|number| {
        let part = partitions.part::<M>(number, &history.operations);
        let focused = model.focus(part.iter().map(|operation| (&operation.op, operation.ret())));
        let mut budget = Budget::new(STEPS_MAX, usize::MAX, None);
        let found = Beam::new(&focused, part).ok().and_then(|mut beam| beam.run(&mut budget).ok());
        found.flatten().flatten().is_some_and(|order| {
            let is_blind = |operation: &OperationOf<M>| {
                focused.class(&operation.op, operation.ret()) == Class::BlindWrite
            };
            let order = complete(part, order, is_blind).expect("what is hidden has a place");
            assert!(replay(model, part, &order).is_ok(), "{order:?} {history:#?}");
            true
        })
    })
}

#[test]
fn most_histories_are_explained_in_spite_of_many_timeouts() {
    let mut explained = 0;
    for seed in 0..HISTORIES {
        let shape = Shape {
            operations: 400,
            clients: 5 + seed % 10,
            keys: 4,
            values: 5,
            appends: 15,
            deletes: if seed % 2 == 0 { 25 } else { 0 },
            unknown_permille: 50 + 20 * (seed % 25),
            ..Shape::default()
        };
        let AnyHistory::Kv(model, history) = generate(&shape, seed) else { unreachable!("there are keys") };
        explained += u64::from(is_explained(&model, &history));
    }
    assert!(explained * 5 >= HISTORIES * 4, "{explained} of {HISTORIES}");
}

/// Puts of values that no operation reads.
#[test]
fn timeouts_that_lead_to_the_same_state_are_one_order() {
    let mut builder = HistoryBuilder::<KvOp, KvRet>::new();
    for client in 0..9_u64 {
        let put = KvOp::Put { key: "a".into(), value: client.to_string().as_str().into() };
        builder.invoke(client, put, 1, None).unwrap();
    }
    let history = builder.finish();
    let part = Part::<Kv>::whole(&history.operations);
    let focused = Kv::new().focus(part.iter().map(|operation| (&operation.op, operation.ret())));
    let mut beam = Beam::new(&focused, part).unwrap();
    // As after a failure, so that what leads to no read is tried, too.
    beam.effort = 1;
    let first = Arc::clone(&beam.levels[&beam.reached][0].before);
    assert_eq!(beam.place_unneeded(&first, &mut 0).unwrap().len(), 1);
}
