//! The storage of versions, against a model that keeps every revision whole. The differential test covers the options of requests.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::proto::internal::{Chunk, Load};
use crate::proto::pb::request_op::Request;
use eraft_base::types::{Index, Term};
use eraft_machine::{split_deltas, split_deltas_with};

const ORIGIN: u64 = 7;

#[derive(Default)]
struct Store {
    pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
}

impl Store {
    fn apply(&mut self, entry: &[u8]) -> Applied {
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let applied = apply(&self.pairs, at, entry, ORIGIN).expect("the state is readable");
        assert_eq!(
            applied.batch,
            apply(&self.pairs, at, entry, ORIGIN + 1).unwrap().batch,
            "replicas differ"
        );
        assert_eq!(
            split_deltas_with(&self.pairs, &applied.batch, |_| false, layout::is_write_once),
            split_deltas(&self.pairs, &applied.batch, |_| false),
            "a write-once key was overwritten"
        );
        for (key, value) in applied.batch.writes.clone() {
            drop(match value {
                Some(value) => self.pairs.insert(key, value),
                None => self.pairs.remove(&key),
            });
        }
        applied
    }

    fn run(&mut self, operation: Operation) -> Applied {
        self.apply(&encode(&Command { origin: ORIGIN, sequence: 1, term: 1, operation: Some(operation) }))
    }

    fn meta(&self) -> Meta {
        layout::meta(&self.pairs).unwrap()
    }

    fn range(&self, key: &[u8], range_end: &[u8], revision: i64) -> Result<Vec<KeyValue>> {
        let (key, range_end) = (key.to_vec().into(), range_end.to_vec().into());
        let request = pb::RangeRequest { key, range_end, revision, ..Default::default() };
        let read = |request| read::range(&self.pairs, &self.meta(), &request, &mut { usize::MAX });
        let kvs = read(request.clone())?.kvs;
        for count_only in [false, true] {
            assert_eq!(
                read(pb::RangeRequest { limit: 1, count_only, ..request.clone() })?.count,
                kvs.len() as i64
            );
        }
        Ok(kvs)
    }

    fn records(&self, kind: u8) -> usize {
        self.pairs.keys().filter(|key| key[0] == kind).count()
    }
}

fn put(key: &[u8], lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_vec().into(),
        value: "value".into(),
        lease,
        prev_kv: true,
        ..Default::default()
    }
}

fn delete_from(key: &[u8]) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.to_vec().into(), range_end: vec![0].into(), prev_kv: true }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> Operation {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    Operation::Txn(pb::TxnRequest { success, ..Default::default() })
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(prop::sample::select(vec![0, 1, u8::MAX]), 1..3)
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        8 => key().prop_map(|key| Operation::Put(put(&key, 0))),
        1 => key().prop_map(|key| Operation::DeleteRange(delete_from(&key))),
        2 => (key(), key(), any::<bool>()).prop_map(|(written, deleted, is_put_first)| {
            let mut requests = [Request::RequestDeleteRange(delete_from(&deleted)), Request::RequestPut(put(&written, 0))];
            requests.rotate_left(is_put_first.into());
            txn(requests)
        }),
        1 => (0..40_i64).prop_map(Operation::Compact),
        2 => (1..4_u32).prop_map(Operation::Sweep),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn mvcc_keeps_every_revision_from_the_floor_and_nothing_else(operations in vec(operation(), 1..90), start in key(), end in key()) {
        let mut store = Store::default();
        let (mut states, mut changes) = (vec![BTreeMap::<Bytes, KeyValue>::new(); 2], Vec::new());
        for operation in operations {
            let applied = store.run(operation);
            if !applied.changes.is_empty() {
                let mut state = states[states.len() - 1].clone();
                for change in &applied.changes {
                    drop(if change.version == 0 { state.remove(&change.key) } else { state.insert(change.key.clone(), change.clone()) });
                }
                states.push(state);
                changes.extend(applied.changes);
            }
        }
        let meta = store.meta();
        prop_assert_eq!(meta.revision as usize, states.len() - 1);
        for revision in meta.floor.max(1)..=meta.revision {
            for range_end in [&[][..], &[0], &end] {
                let span = layout::Span::of(&start, range_end);
                let expected = states[revision as usize].values().filter(|kv| span.contains(&kv.key)).cloned();
                prop_assert_eq!(store.range(&start, range_end, revision), Ok(expected.collect()));
            }
        }
        changes.retain(|change| change.mod_revision >= meta.floor);
        prop_assert_eq!(read::changes(&store.pairs, meta.floor).collect::<Result<Vec<_>>>().unwrap(), changes);

        store.run(Operation::Put(put(b"last", 0)));
        store.run(Operation::Compact(meta.revision + 1));
        store.run(Operation::Sweep(u32::MAX));
        prop_assert_eq!((store.records(b'e'), store.records(b'h')), (store.records(b'k'), 0));
    }

    #[test]
    fn mvcc_ignores_entries_that_do_not_decode(entry in vec(any::<u8>(), 0..40)) {
        prop_assert!(Store::default().apply(&[MAGIC, &[VERSION, 0xff], &entry].concat()).batch.is_empty());
    }
}

#[test]
fn txn_range_sees_its_own_writes_across_pages() {
    let mut store = Store::default();
    (0..100).for_each(|number| drop(store.run(Operation::Put(put(&[1, number], 0)))));
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let deleted = pb::DeleteRangeRequest { range_end: vec![1, 99].into(), ..delete_from(&[1]) };
    let requests =
        [Request::RequestDeleteRange(deleted), Request::RequestPut(put(&[2], 0)), Request::RequestRange(all)];
    let Some((_, Ok(Reply::Txn(mut reply)))) = store.run(txn(requests)).reply else {
        panic!("the Txn failed")
    };
    let Some(pb::response_op::Response::ResponseRange(range)) = reply.responses.remove(2).response else {
        panic!("no range")
    };
    assert_eq!(range.kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [&[1, 99][..], &[2]]);
}

#[test]
fn comparison_with_unknown_enum_values_holds_as_in_etcd() {
    let (store, target_union) = (Store::default(), Some(pb::compare::TargetUnion::Version(1)));
    let holds = |result, target| {
        let compare =
            pb::Compare { result, target, target_union: target_union.clone(), ..Default::default() };
        read::holds(&store.pairs, &store.meta(), &compare).unwrap()
    };
    assert_eq!([holds(0, 0), holds(9, 0), holds(0, 9), holds(1, 9)], [false, true, true, false]);
}

#[test]
fn range_stops_at_the_size_limit() {
    let mut store = Store::default();
    store.run(Operation::Put(put(b"key", 0)));
    let request = pb::RangeRequest { key: "key".into(), ..Default::default() };
    let read = |mut room| {
        read::range(&store.pairs, &store.meta(), &request, &mut room).map(|response| response.count)
    };
    assert_eq!((read(8), read(7)), (Ok(1), Err(Error::ResponseTooLarge)));
}

#[test]
fn command_of_another_term_is_void() {
    let command =
        Command { origin: ORIGIN, sequence: 3, term: 2, operation: Some(Operation::Put(put(b"key", 0))) };
    let applied = Store::default().apply(&encode(&command));
    assert_eq!((applied.reply, applied.batch), (Some((3, Ok(Reply::Void))), Batch::new()));
}

#[test]
fn command_of_a_later_version_stops_the_replica() {
    assert!(apply(&BTreeMap::new(), Position::default(), &[MAGIC, &[VERSION + 1]].concat(), ORIGIN).is_err());
}

#[test]
fn expiry_is_void_after_a_renewal() {
    let mut store = Store::default();
    let granted = store.run(Operation::Grant(Lease { id: 5, ttl: 2, renewal: 0 })).lease.unwrap().1.unwrap();
    store.run(Operation::Put(put(b"key", 5)));
    let renewed = store.run(Operation::Renew(5)).lease.unwrap().1.unwrap();
    assert!(store.run(Operation::Expire(granted)).batch.is_empty());
    assert_eq!(store.run(Operation::Expire(renewed)).changes.len(), 1);
    assert_eq!(b"kla".map(|kind| store.records(kind)), [0; 3]);
}

#[test]
fn load_takes_each_chunk_once_and_in_order() {
    let mut store = Store::default();
    let kv = |key: &'static str| KeyValue {
        key: key.into(),
        create_revision: 3,
        mod_revision: 9,
        version: 2,
        ..Default::default()
    };
    let mut load = |offset, key, revision| {
        let chunk = Some(Chunk { kvs: vec![kv(key)], revision, is_final: true, ..Chunk::default() });
        !store
            .run(Operation::Load(Load { offset, next_offset: offset + 10, chunk, time_ms: 0 }))
            .batch
            .is_empty()
    };
    let taken = [load(10, "b", 9), load(0, "a", 0), load(0, "a", 0), load(10, "b", 9), load(20, "c", 9)];
    assert_eq!(taken, [false, true, false, true, false]);
    assert_eq!(store.range(&[0], &[0], 9), Ok(vec![kv("a"), kv("b")]));
    assert_eq!((store.range(b"a", &[], 8), store.meta().floor), (Err(Error::Compacted), 9));
}

#[test]
fn forced_recovery_raises_the_revision_and_compacts() {
    let mut store = Store::default();
    store.run(Operation::Put(put(b"key", 0)));
    store.apply(&Recovery { nonce: 1, time_ms: 2 }.encode());
    assert_eq!((store.meta().revision, store.range(b"key", &[], 3)), (1_000_000_002, Err(Error::Compacted)));
    assert_eq!(store.range(b"key", &[], 0).unwrap().len(), 1);
}

#[test]
fn restores_and_recoveries_in_quick_succession_raise_the_revision() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let restored = after_lost_writes(5, NOW_MS);
    let mut store = Store::default();
    let chunk = Some(Chunk { revision: restored, is_final: true, ..Chunk::default() });
    store.run(Operation::Load(Load { chunk, ..Load::default() }));
    store.apply(&Recovery { nonce: 1, time_ms: NOW_MS + 1_000 }.encode());
    let revisions = [
        restored,
        store.meta().revision,
        after_lost_writes(restored, NOW_MS + 2_000),
        after_lost_writes(restored, NOW_MS + 3_000),
        after_lost_writes(5, NOW_MS + 4_000),
    ];
    assert!(revisions.is_sorted_by(|one, next| one + 100_000 < *next), "{revisions:?}");
    assert!(after_lost_writes(restored, 0) > restored + 100_000, "a wrong clock");
}

/// Logs and data directories outlive the release that wrote them.
#[test]
fn stored_formats_are_stable() {
    let mut store = Store::default();
    store.apply(b"etcd\x01\x18\x01\x4a\x04\x08\x05\x10\x02");
    (0..2).for_each(|_| drop(store.apply(b"etcd\x01\x18\x01\x22\x08\x0a\x01\x00\x12\x01v\x18\x05")));
    let stored =
        store.pairs.iter().map(|(key, value)| format!("{}={}\n", key.escape_ascii(), value.escape_ascii()));
    let expected = r"a\x00\x00\x00\x00\x00\x00\x00\x05\x00=
e\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00=\n\x0e\n\x01\x00\x10\x02\x18\x02 \x01*\x01v0\x05
e\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x00=\n\x0e\n\x01\x00\x10\x02\x18\x03 \x02*\x01v0\x05
h\x00\xff\x00\x01\x00\x00\x00\x00\x00\x00\x00\x03=\x08\x02\x10\x02 \x01(\x05
k\x00=\x08\x02\x10\x03 \x02(\x05
l\x00\x00\x00\x00\x00\x00\x00\x05=\x08\x05\x10\x02\x18\x01
m=\x08\x03\x10\x01\x18\x01
";
    assert_eq!(stored.collect::<String>(), expected);
}

#[test]
fn stale_records_are_exactly_the_returned_ones_before_and_after_a_compaction() {
    let mut store = Store::default();
    store.run(Operation::Grant(Lease { id: 7, ttl: 60, ..Lease::default() }));
    for key in [b"a", b"a", b"b", b"z"] {
        store.run(Operation::Put(put(key, 7)));
    }
    let returned = [layout::attachment(7, b"b"), layout::attachment(7, b"z"), layout::live(b"z")];
    let records = returned.clone().map(|key| (key.clone(), store.pairs[&key].clone()));
    store.run(Operation::Put(put(b"b", 0)));
    store.run(Operation::DeleteRange(delete_from(b"z")));
    for operation in [Operation::Compact(store.meta().revision), Operation::Sweep(100)] {
        store.run(operation);
        assert_eq!(stale_records(&store.pairs), Ok(Vec::new()));
        let mut corrupt = store.pairs.clone();
        corrupt.extend(records.clone());
        assert_eq!(stale_records(&corrupt).unwrap(), returned);
    }
}
