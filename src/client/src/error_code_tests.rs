//! Tests that error codes survive the context that the client adds to a node's message.

use std::sync::atomic::{AtomicBool, Ordering};

use super::testing::{answered, got, options, refused, start_node, surroundings};
use super::*;
use eraft_env::frames::MESSAGE_BYTES_MAX;
use eraft_proto::kv::{RefusedReason, reply};

const QUOTA: &str = "the group takes only deletes: its keys and values have reached the --quota of 1 KiB";

/// Returns a client of a node that opens sessions and answers all other requests with `answer`.
async fn client_of(answer: impl Fn() -> reply::Outcome + Send + Sync + 'static) -> Client {
    let node = start_node(move |request| match request.operation {
        Some(request::Operation::OpenSession(_)) => answered(done::Result::SessionOpened(true)),
        _ => answer(),
    });
    Client::new(ClientOptions { deadline_ms: 1_000, ..options(node.await) }, surroundings(), None)
}

fn unknown(detail: &str) -> reply::Outcome {
    reply::Outcome::Unknown(pb::Unknown { detail: detail.to_owned(), ..pb::Unknown::default() })
}

#[tokio::test]
async fn outcome_code_is_none_for_success_and_set_for_an_oversized_request() {
    let client = client_of(|| got("here")).await;
    assert_eq!(client.get("a".into()).await.code(), None);
    assert_eq!(client.get(vec![0; MESSAGE_BYTES_MAX].into()).await.code(), Some(ErrorCode::RequestTooLarge));
}

#[tokio::test]
async fn refused_code_is_general_for_an_unrecognized_message() {
    for (reason, code) in [
        (RefusedReason::RefusedMalformed, ErrorCode::Rejected),
        (RefusedReason::RefusedFull, ErrorCode::Unavailable),
    ] {
        let client = client_of(move || refused(reason, "a message of a later version", 0)).await;
        assert_eq!(client.get("a".into()).await.code(), Some(code));
    }
}

#[tokio::test]
async fn refused_code_survives_a_reworded_message() {
    for (reason, code) in [
        (RefusedReason::RefusedTooLarge, ErrorCode::KeyTooLarge),
        (RefusedReason::RefusedOverloaded, ErrorCode::RateLimited),
        (RefusedReason::RefusedNotServed, ErrorCode::WrongService),
        (RefusedReason::RefusedLocked, ErrorCode::KeyLocked),
    ] {
        let refusal = pb::Refused::new(reason, code, "a new wording".to_owned());
        let client = client_of(move || reply::Outcome::Refused(refusal.clone())).await;
        assert_eq!(client.get("a".into()).await.code(), Some(code));
    }
}

#[tokio::test]
async fn refused_code_comes_from_the_text_if_the_reply_has_none() {
    let client = client_of(|| refused(RefusedReason::RefusedFull, QUOTA, 0)).await;
    assert_eq!(client.get("a".into()).await.code(), Some(ErrorCode::QuotaExceeded));

    let detail = "the value would have 5 bytes; at most 4 are allowed";
    let result = Some(mutation_result::Result::Refused(detail.to_owned()));
    let stored = pb::MutationResult { result, ..pb::MutationResult::default() };
    let client = client_of(move || answered(done::Result::Mutation(stored.clone()))).await;
    assert_eq!(client.append("a".into(), "b".into()).await.code(), Some(ErrorCode::ValueTooLarge));
}

/// The node names a leader without an address, so the client also appends a hint.
#[tokio::test]
async fn refused_code_after_the_deadline_is_that_of_the_last_attempt() {
    let not_leader = pb::Refused {
        reason: RefusedReason::RefusedNotLeader.into(),
        detail: "this node is not the leader".to_owned(),
        leader: 2,
        ..pb::Refused::default()
    };
    let client = client_of(move || reply::Outcome::Refused(not_leader.clone())).await;
    let outcome = client.get("a".into()).await;
    assert_eq!(outcome.code(), Some(ErrorCode::NotLeader), "{outcome:?}");
}

#[tokio::test]
async fn unknown_outcome_keeps_the_code_of_the_last_attempt_in_its_detail() {
    let (fenced, is_first) = ("this node is fenced", AtomicBool::new(true));
    let then_refused = client_of(move || match is_first.swap(false, Ordering::Relaxed) {
        true => unknown(fenced),
        false => refused(RefusedReason::RefusedFull, QUOTA, 0),
    });
    let until_deadline = client_of(move || unknown(fenced));
    for (client, last) in
        [(then_refused.await, ErrorCode::QuotaExceeded), (until_deadline.await, ErrorCode::Fenced)]
    {
        let outcome = client.put("a".into(), "b".into()).await;
        assert_eq!(outcome.code(), Some(ErrorCode::OutcomeUnknown));
        let Outcome::Unknown(detail) = outcome else { panic!("{outcome:?}") };
        assert_eq!(ErrorCode::from_message(&detail), Some(last), "{detail}");
    }
}

#[tokio::test]
async fn sharded_client_reports_a_shard_without_an_owner() {
    use eraft_base::types::{ConfigNum, GroupId};
    use eraft_machine::ctrler::{Change, Config};
    use eraft_proto::ctrler::Answer;

    let group = start_node(|_| refused(RefusedReason::RefusedElsewhere, "it has left", 2)).await;
    let join = Change::Join([(GroupId(1), group.to_string().parse().expect("an address"))].into());
    let joined = join.apply(&Config::empty(1)).expect("a valid change");
    let left = Change::Leave([GroupId(1)].into()).apply(&joined).expect("a valid change");
    // Either no group has ever joined, or the only group leaves after the client has fetched its first config.
    for (first, later) in [(Config::empty(1), Config::empty(1)), (joined, left)] {
        let is_first = AtomicBool::new(true);
        let ctrler = start_node(move |_| {
            let config = if is_first.swap(false, Ordering::Relaxed) { &first } else { &later };
            let ConfigNum(latest) = config.num;
            answered(done::Result::Query(Answer { config: Some(config.into()), latest, ..Answer::default() }))
        });
        let options = ClientOptions { deadline_ms: 1_000, ..options(ctrler.await) };
        let outcome = Client::sharded(options, surroundings(), None).get("a".into()).await;
        assert_eq!(outcome.code(), Some(ErrorCode::ShardUnassigned), "{outcome:?}");
    }
}
