//! Property tests of the machine under duplicated, reordered and damaged commands. `eraft-sim-pure` compares it with the reference
//! model.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::machine_tests::{Group, Map, close, execute, open};
use super::*;
use crate::StateMachine;
use crate::session::SessionLimits;
use eraft_base::types::Position;
use eraft_base::types::{Index, Term};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::{Append, Cas, Delete, Put, RefusedReason};

const CLIENTS: u64 = 3;
const WINDOW: u64 = 4;
const VALUE_BYTES_MAX: usize = 6;

/// A request that a client sends once. The network repeats and reorders it.
#[derive(Clone, Debug)]
struct Sent {
    client: u64,
    sequence: u64,
    acknowledged_below: u64,
    operation: Operation,
}

fn limits() -> KvLimits {
    let sessions = SessionLimits { session_window: WINDOW, ..SessionLimits::default() };
    KvLimits { value_bytes_max: VALUE_BYTES_MAX, sessions, ..KvLimits::default() }
}

fn operation() -> impl Strategy<Value = Operation> {
    let key = || prop_oneof![Just(&b""[..]), Just(&b"\0"[..]), Just(&b"a"[..])].prop_map(bytes::Bytes::from);
    let value = || vec(any::<u8>(), 0..4).prop_map(bytes::Bytes::from);
    // There are few values, so that a compare-and-set often meets the value that it expects.
    let short = || prop_oneof![Just(&b""[..]), Just(&b"x"[..])].prop_map(bytes::Bytes::from);
    prop_oneof![
        3 => (key(), value()).prop_map(|(key, value)| Operation::Append(Append { key, value })),
        2 => (key(), short()).prop_map(|(key, value)| Operation::Put(Put { key, value })),
        1 => key().prop_map(|key| Operation::Delete(Delete { key })),
        2 => (key(), proptest::option::of(short()), short())
            .prop_map(|(key, expected, new)| Operation::Cas(Cas { key, expected, new })),
    ]
}

fn sent() -> impl Strategy<Value = Sent> {
    (0..CLIENTS, 0..12u64, 0..12u64, operation()).prop_map(|(client, sequence, ack, operation)| Sent {
        client,
        sequence,
        acknowledged_below: ack.min(sequence),
        operation,
    })
}

/// Requests as clients send them, in an order of arrival that repeats and reorders them.
fn arrivals() -> impl Strategy<Value = Vec<Sent>> {
    (vec(sent(), 1..24), vec(any::<prop::sample::Index>(), 0..72)).prop_map(|(mut sent, order)| {
        // A number always stands for the same mutation, because a retry repeats the request.
        let mut first = BTreeMap::new();
        for sent in &mut sent {
            let name = (sent.client, sent.sequence);
            sent.operation = first.entry(name).or_insert_with(|| sent.operation.clone()).clone();
        }
        order.iter().map(|index| index.get(&sent).clone()).collect()
    })
}

fn command_of(sent: &Sent) -> Vec<u8> {
    execute(sent.client, sent.sequence, sent.acknowledged_below, sent.operation.clone(), 0)
}

fn opened(limits: KvLimits) -> Group {
    let mut group = Group::new(limits);
    for client in 0..CLIENTS {
        assert_eq!(group.apply(&open(client, 0)).1, KvReply::SessionOpened);
    }
    group
}

#[test]
fn a_table_whose_expiry_queue_ends_before_its_start_is_an_error() {
    let mut group = opened(limits());
    let table = eraft_messages::kv::SessionTable { expiry_first: 1, ..Default::default() };
    group.map.insert(b"t".to_vec(), prost::Message::encode_to_vec(&table));
    let at = Position { index: Index(10), term: Term(1) };
    assert!(group.machine.apply(&group.map, at, &open(9, 7)).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn every_number_runs_at_most_once_and_a_retry_gets_the_first_reply(arrivals in arrivals()) {
        // The second group gets only the first accepted copy of each request.
        let (mut group, mut once) = (opened(limits()), opened(limits()));
        let (mut acknowledged, mut replies) = (BTreeMap::new(), BTreeMap::new());
        for sent in &arrivals {
            let reply = group.apply(&command_of(sent)).1;
            let below = acknowledged.entry(sent.client).or_insert(0);
            *below = sent.acknowledged_below.max(*below);
            let refusal = match sent.sequence.checked_sub(*below) {
                None => RefusedReason::RefusedStaleSequence,
                Some(WINDOW..) => RefusedReason::RefusedAboveWindow,
                Some(_) => {
                    let first = replies.entry((sent.client, sent.sequence)).or_insert_with(|| {
                        once.index = group.index - 1;
                        once.apply(&command_of(&Sent { acknowledged_below: *below, ..sent.clone() })).1
                    });
                    prop_assert!(matches!(reply, KvReply::Mutation(_)) && reply == *first, "{:?} is not {:?}", reply, first);
                    continue;
                }
            };
            prop_assert!(matches!(&reply, KvReply::Refused { reason, .. } if *reason == refusal), "{:?} is not {:?}", reply, refusal);
        }
        let values = |group: Group| group.map.into_iter().filter(|(key, _)| key.starts_with(b"k/")).collect::<Map>();
        prop_assert_eq!(values(group), values(once));
    }

    #[test]
    fn the_same_commands_give_the_same_batches_and_a_replay_of_a_suffix_too(
        arrivals in arrivals(), cut in any::<prop::sample::Index>(),
    ) {
        let mut commands: Vec<_> = (0..CLIENTS).map(|client| open(client, 0)).collect();
        commands.extend(arrivals.iter().map(command_of));
        let cut = cut.index(commands.len());
        let mut group = Group::new(limits());
        let mut applied = vec![];
        let mut at_cut = None;
        for (at, command) in commands.iter().enumerate() {
            if at == cut {
                at_cut = Some((group.map.clone(), group.index));
            }
            applied.push(group.apply(command));
        }
        let (map, index) = at_cut.expect("the cut is one of the commands");
        let mut restarted = Group { machine: group.machine.clone(), map, index };
        for (command, expected) in commands.iter().zip(&applied).skip(cut) {
            prop_assert_eq!(&restarted.apply(command), expected);
        }
        prop_assert_eq!(restarted.map, group.map);
    }

    #[test]
    fn any_bytes_are_a_command_or_a_refusal_and_never_a_panic(commands in vec(vec(any::<u8>(), 0..40), 0..8)) {
        let mut group = opened(limits());
        for command in commands {
            group.apply(&command);
        }
    }

    #[test]
    fn a_damaged_command_never_panics_and_keeps_the_records_readable(
        sent in sent(), at in any::<prop::sample::Index>(), byte in any::<u8>(), then in sent(),
    ) {
        let mut group = opened(limits());
        let mut command = command_of(&sent);
        let at = at.index(command.len());
        command[at] = byte;
        group.apply(&command);
        group.apply(&command_of(&then));
    }

    #[test]
    fn a_damaged_store_is_an_error_or_a_reply_and_never_a_panic(
        key in prop_oneof![Just(b"t".to_vec()), Just([&b"s/"[..], &[0; 8], &[0xff; 8]].concat())],
        record in vec(any::<u8>(), 0..40), sent in sent(),
    ) {
        let mut group = opened(limits());
        group.map.insert(key, record);
        let at = Position { index: Index(10), term: Term(1) };
        for command in [command_of(&sent), open(0, 7), open(9, 7)] {
            let _either = group.machine.apply(&group.map, at, &command);
        }
    }

    #[test]
    fn the_table_counts_the_sessions_and_a_session_keeps_at_most_a_window(
        steps in vec((0..6u64, 0..40u64, 0..4u64), 0..60),
    ) {
        let sessions = SessionLimits { sessions_max: 4, session_idle_ms: 30, session_idle_entries: 3, ..limits().sessions };
        let small = KvLimits { sessions, ..limits() };
        let mut group = Group::new(small);
        let mut time_ms = 0;
        for (client, passed_ms, kind) in steps {
            time_ms += passed_ms;
            let put = Operation::Put(Put { key: "a".into(), value: "x".into() });
            match kind {
                0 => group.apply(&open(client, time_ms)),
                1 => group.apply(&close(client, time_ms)),
                _ => group.apply(&execute(client, group.index % WINDOW, 0, put, time_ms)),
            };
            prop_assert_eq!(group.status().sessions, group.sessions_in_store());
            prop_assert!(group.status().sessions <= sessions.sessions_max);
        }
        for (key, record) in group.map.iter().filter(|(key, _)| key.starts_with(b"s/")) {
            let session = <eraft_messages::kv::Session as prost::Message>::decode(record.as_slice()).unwrap();
            prop_assert!(session.replies.len() as u64 <= WINDOW, "{:?}", key);
        }
    }
}
