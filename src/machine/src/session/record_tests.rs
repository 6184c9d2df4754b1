//! Compares the session record with the code that prost has generated for the same message.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use eraft_messages::kv as pb;
use eraft_messages::kv::mutation_result::Result as Did;

fn results() -> impl Strategy<Value = MutationResult> {
    let did = prop_oneof![
        Just(Did::Done(true)),
        Just(Did::CasMismatch(true)),
        ".{0,40}".prop_map(Did::Refused),
        any::<u64>().prop_map(Did::Config),
        vec(any::<u8>(), 0..200).prop_map(|reply| Did::Application(reply.into())),
    ];
    (did, numbers()).prop_map(|(did, index)| MutationResult { result: Some(did), index })
}

/// Numbers that often repeat, and that have varints of all lengths.
fn numbers() -> impl Strategy<Value = u64> {
    prop_oneof![0..6_u64, Just(u64::MAX), (any::<u64>(), 0..64).prop_map(|(bits, shift)| bits >> shift)]
}

fn replies_of(replies: impl IntoIterator<Item = (u64, MutationResult)>) -> Vec<pb::SessionReply> {
    replies
        .into_iter()
        .map(|(sequence, result)| pb::SessionReply { sequence, result: Some(result) })
        .collect()
}

fn sessions() -> impl Strategy<Value = pb::Session> {
    let parts = (btree_map(numbers(), results(), 0..5), [numbers(), numbers(), numbers()], any::<bool>());
    parts.prop_map(|(mut replies, [acknowledged_below, active_index, active_time_ms], closed)| {
        replies.retain(|sequence, _| *sequence >= acknowledged_below && !closed);
        let replies = replies_of(replies);
        pb::Session { acknowledged_below, replies, active_index, active_time_ms, closed }
    })
}

proptest! {
    #[test]
    fn session_record_has_the_encoding_of_prost(expected in sessions()) {
        let record = expected.encode_to_vec();
        let session = Session::decode_canonical(&record).expect("the record is valid");
        prop_assert_eq!(
            (session.acknowledged_below, session.active_index, session.active_time_ms, session.closed),
            (expected.acknowledged_below, expected.active_index, expected.active_time_ms, expected.closed)
        );
        for reply in expected.replies {
            prop_assert_eq!(session.replies.get(reply.sequence).map(|kept| kept.result()), reply.result.map(Ok));
        }
        prop_assert_eq!(session.encode(), record);
    }

    #[test]
    fn session_replies_behave_like_a_sorted_map(
        steps in vec((numbers(), proptest::option::weighted(0.8, results()), numbers()), 0..20),
    ) {
        let mut session = Session::default();
        let mut model = BTreeMap::new();
        for (sequence, result, wanted) in steps {
            if let Some(result) = result {
                session.replies.insert(sequence, &result);
                model.insert(sequence, result);
            } else {
                session.replies.discard_below(sequence);
                model = model.split_off(&sequence);
            }
            prop_assert_eq!(session.replies.first(), model.keys().next().copied());
            prop_assert_eq!(session.replies.get(wanted).map(|kept| kept.result()), model.get(&wanted).cloned().map(Ok));
            let record = pb::Session { replies: replies_of(model.clone()), ..pb::Session::default() }.encode_to_vec();
            prop_assert_eq!(&session.encode(), &record);
            prop_assert_eq!(Session::decode(&record), Ok(session.clone()));
        }
    }

    #[test]
    fn session_record_with_changed_bytes_is_rejected_or_means_the_same_to_prost(
        original in sessions(),
        changes in vec((any::<Index>(), proptest::option::of(any::<u8>())), 1..4),
    ) {
        let mut record = original.encode_to_vec();
        for (position, byte) in changes {
            let position = position.index(record.len() + 1);
            match (byte, record.get_mut(position)) {
                (Some(byte), Some(old)) => *old = byte,
                (Some(byte), None) => record.push(byte),
                (None, _) => record.truncate(position),
            }
        }
        if let Ok(session) = Session::decode(&record) {
            let known = |record: &[u8]| AnySession::decode(record).map(|session| session.encode_to_vec());
            prop_assert_eq!(known(&session.encode()), known(&record));
        }
    }
}

#[test]
fn session_record_truncated_within_a_reply_is_rejected() {
    let result = MutationResult { result: Some(Did::Refused("no".into())), index: 300 };
    let record = pb::Session { replies: replies_of([(7, result)]), ..pb::Session::default() }.encode_to_vec();
    for end in 1..record.len() {
        assert_eq!(Session::decode(&record[..end]), Err(Invalid::Encoding), "{end} of {record:?}");
    }
}

#[test]
fn session_record_that_breaks_an_invariant_is_rejected() {
    let done = MutationResult { result: Some(Did::Done(true)), index: 1 };
    let with = |sequences: &[u64], result: &MutationResult| pb::Session {
        replies: replies_of(sequences.iter().map(|sequence| (*sequence, result.clone()))),
        ..pb::Session::default()
    };
    for (session, expected) in [
        (with(&[4, 3], &done), Invalid::Unsorted),
        (with(&[0, 0], &done), Invalid::Unsorted),
        (with(&[1], &MutationResult::default()), Invalid::NoResult),
        (with(&[1], &MutationResult { result: None, index: 9 }), Invalid::NoResult),
        (pb::Session { acknowledged_below: 2, ..with(&[1], &done) }, Invalid::Acknowledged),
        (pb::Session { closed: true, ..with(&[1], &done) }, Invalid::ClosedWithReply),
    ] {
        assert_eq!(Session::decode(&session.encode_to_vec()), Err(expected));
    }
    let overflowing = [&[ACTIVE_INDEX][..], &[0xff; 9], &[2]].concat();
    assert_eq!(Session::decode(&overflowing), Err(Invalid::Encoding));
}

#[test]
fn session_record_may_have_unknown_fields_and_any_order() {
    let result = MutationResult { result: Some(Did::Done(true)), index: 1 };
    let with_reply = pb::Session { replies: replies_of([(1, result)]), ..pb::Session::default() };
    let unknown_field = [key(9, WireType::Varint), 7];
    let record = [&[ACTIVE_INDEX, 3][..], &unknown_field, &with_reply.encode_to_vec()].concat();
    let expected = pb::Session { active_index: 3, ..with_reply };
    assert_eq!(Session::decode(&record).map(|session| session.encode()), Ok(expected.encode_to_vec()));
}
