use std::collections::BTreeMap;

use super::replay::{Start, Step, StreamId};
use super::{Hub, LargeRevision};
use crate::mvcc::{self, Applied};
use crate::proto::internal::Command;
use crate::proto::internal::command::Operation;
use crate::proto::pb;
use eraft_base::types::Position;

type State = BTreeMap<Vec<u8>, Vec<u8>>;

fn put(state: &mut State, key: i64) -> Applied {
    let put = Operation::Put(pb::PutRequest { key: key.to_string().into(), ..Default::default() });
    let entry = mvcc::encode(&Command { operation: Some(put), ..Command::default() });
    let applied = mvcc::apply(state, Position::default(), &entry, 0).unwrap();
    state.extend(applied.batch.writes.iter().map(|(key, value)| (key.clone(), value.clone().unwrap())));
    applied
}

fn watch(hub: &mut Hub, state: &State, stream: StreamId, key: i64) {
    let request = pb::WatchCreateRequest {
        key: key.to_string().into(),
        start_revision: 1,
        watch_id: 1,
        ..Default::default()
    };
    hub.create(state, stream, request).unwrap();
}

fn replay(hub: &mut Hub, state: &State) {
    let step = Step::new(hub.backlog(), Start::Oldest);
    hub.deliver(&step.backlog, &step.scan(state).unwrap());
}

fn revisions(hub: &mut Hub, stream: StreamId) -> Vec<i64> {
    hub.take(stream)
        .into_iter()
        .flat_map(|queued| queued.into_response().events)
        .map(|event| event.kv.unwrap().mod_revision)
        .collect()
}

#[test]
fn one_scan_serves_the_watches_of_all_streams() {
    let mut hub = Hub::new(1 << 20);
    let mut state = State::new();
    let streams: Vec<_> =
        (0..100).map(|key| (key, put(&mut state, key).after.revision, hub.open().0)).collect();
    streams.iter().for_each(|(key, _, stream)| watch(&mut hub, &state, *stream, *key));
    replay(&mut hub, &state);
    assert!(hub.backlog().watches.is_empty());
    for (_, revision, stream) in streams {
        assert_eq!(revisions(&mut hub, stream), [revision]);
    }
}

#[test]
fn replay_scans_separately_only_for_a_watch_that_is_nearly_in_sync() {
    let mut state = State::new();
    (0..100).for_each(|key| drop(put(&mut state, key)));
    for (newest, own_steps) in [(10, 1), (90, 8)] {
        let mut hub = Hub::new(1 << 20);
        let (stream, _) = hub.open();
        for start_revision in [1, newest] {
            hub.create(&state, stream, pb::WatchCreateRequest { start_revision, ..Default::default() })
                .unwrap();
        }
        assert_eq!((1..=16).filter(|step| hub.backlog().start_of(*step) == Start::Newest).count(), own_steps);
    }
}

#[test]
fn replay_on_a_copy_survives_a_write_a_snapshot_and_a_reused_id() {
    for (meanwhile, expected) in [("write", &[2, 4][..]), ("snapshot", &[2, 4]), ("reused ID", &[3])] {
        let mut hub = Hub::new(1 << 20);
        let (stream, _) = hub.open();
        let mut state = State::new();
        put(&mut state, 0);
        put(&mut state, 1);
        watch(&mut hub, &state, stream, 0);
        let step = Step::new(hub.backlog(), Start::Oldest);
        let copy = state.clone();
        let applied = put(&mut state, 0);
        match meanwhile {
            "write" => assert!(hub.publish_if_small(&copy, &applied)),
            "snapshot" => hub.state_replaced(),
            _ => {
                hub.cancel(stream, 1);
                watch(&mut hub, &state, stream, 1);
            }
        }
        hub.deliver(&step.backlog, &step.scan(&copy).unwrap());
        replay(&mut hub, &state);
        assert_eq!(revisions(&mut hub, stream), expected, "{meanwhile}");
    }
}

#[test]
fn large_entry_needs_a_replay_only_for_watches_that_were_created_meanwhile() {
    for is_early in [true, false] {
        let mut hub = Hub::new(1 << 20);
        let (stream, _) = hub.open();
        let before = State::new();
        let watch_in_sync = |hub: &mut Hub| {
            watch(hub, &before, stream, 0);
            replay(hub, &before);
        };
        if is_early {
            watch_in_sync(&mut hub);
        }
        let mut state = before.clone();
        let applied = put(&mut state, 0);
        let hub = parking_lot::Mutex::new(hub);
        let large = LargeRevision::new(&hub, &before, &applied);
        let mut hub = hub.into_inner();
        if !is_early {
            watch_in_sync(&mut hub);
        }
        hub.publish_large(large, &applied);
        assert_eq!(hub.backlog().watches.is_empty(), is_early);
        replay(&mut hub, &state);
        assert_eq!(revisions(&mut hub, stream), [2]);
    }
}
