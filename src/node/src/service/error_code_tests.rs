//! Tests that the refusals of a node's services map to their error codes.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::machines::services::NodePipeline;
use super::pipeline::requests::tests::{CLIENT, put, request, serve_with};
use super::pipeline::route::Mismatch;
use super::{Action, RateLimiter, Refusal, Served};
use crate::replica::Options;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, Index};
use eraft_env::caller::Caller;
use eraft_machine::application::{Application, ApplicationAnswer, ApplicationMachine};
use eraft_machine::ctrler::{CtrlerLimits, CtrlerMachine};
use eraft_machine::kv::{KvLimits, KvMachine, VALUE_BYTES_CEILING};
use eraft_machine::shardkv::{NotServed, OTHER_SHARD, ShardMachine, ShardReply};
use eraft_machine::view::{Batch, View, ViewError};
use eraft_proto::kv as pb;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{mutation, reply};
use eraft_proto::raft::GroupIdentity;

#[derive(Clone)]
struct Empty;

impl Application for Empty {
    fn apply(&self, _: &dyn View, _: &[u8], _: &mut Batch) -> Result<Vec<u8>, ViewError> {
        Ok(Vec::new())
    }

    fn read(&self, _: &dyn View, _: &[u8]) -> Result<Vec<u8>, ViewError> {
        Ok(Vec::new())
    }
}

fn execute(operation: mutation::Operation) -> Operation {
    let mutation = Some(pb::Mutation { operation: Some(operation) });
    Operation::Execute(pb::Execute { mutation, ..pb::Execute::default() })
}

/// Returns the code of `refusal`, after checking that a client of 0.1.8 finds the same code in the text.
fn checked_code(refusal: &Refusal) -> Option<ErrorCode> {
    assert_eq!(ErrorCode::from_message(&refusal.detail), Some(refusal.code), "{refusal:?}");
    Some(refusal.code)
}

/// Returns the code with which `machine` rejects `operation` before it reaches the log.
fn code_of(machine: &impl Served, operation: Operation) -> Option<ErrorCode> {
    let Action::Refused(refusal) = machine.take(operation, None) else { return None };
    checked_code(&refusal)
}

/// Sends requests until one is refused, and returns the code of the refusal.
async fn first_refusal(service: &NodePipeline, next: fn(u64) -> pb::Request) -> Option<ErrorCode> {
    let (service, caller) =
        (std::sync::Arc::new(service.clone()), Caller::trusted(([127, 0, 0, 1], 1).into()));
    service.answer(request(Operation::OpenSession(pb::OpenSession { client: CLIENT })), &caller, None).await;
    for sequence in 1..=1_000 {
        if let Some(reply::Outcome::Refused(refused)) =
            service.answer(next(sequence), &caller, None).await.outcome
        {
            let in_text = ErrorCode::from_message(&refused.detail);
            assert_eq!(in_text, Some(pb::Refused { detail: String::new(), ..refused }.error_code()));
            return in_text;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no request was refused");
}

#[test]
fn oversized_requests_and_answers_have_codes() {
    let (kv, large) = (KvMachine::default(), || vec![0; VALUE_BYTES_CEILING + 1]);
    let put = |key, value| execute(mutation::Operation::Put(pb::Put { key, value }));
    assert_eq!(code_of(&kv, put(large().into(), "v".into())), Some(ErrorCode::KeyTooLarge));
    assert_eq!(code_of(&kv, put("k".into(), large().into())), Some(ErrorCode::ValueTooLarge));
    for (count, bytes) in [(5_000, 0), (10, 1 << 20)] {
        let puts = vec![pb::Put { key: "k".into(), value: vec![0; bytes].into() }; count];
        let batch = execute(mutation::Operation::PutBatch(pb::PutBatch { puts }));
        assert_eq!(code_of(&kv, batch), Some(ErrorCode::RequestTooLarge));
    }
    let command = execute(mutation::Operation::Application(large().into()));
    assert_eq!(code_of(&ApplicationMachine(Empty), command), Some(ErrorCode::RequestTooLarge));
    let answer = ApplicationMachine::<Empty>::answered(ApplicationAnswer::Read(large()), Index(1));
    assert_eq!(checked_code(&answer.unwrap_err()), Some(ErrorCode::ReplyTooLarge));
}

#[test]
fn requests_for_another_service_have_the_code_wrong_service() {
    let (kv, get) = (KvMachine::default(), || Operation::Get(pb::Get::default()));
    let shard = ShardMachine::new(GroupId(1), KvLimits::default(), Mutants::default()).unwrap();
    let codes = [
        code_of(&kv, Operation::Query(Default::default())),
        code_of(&kv, Operation::Pull(Default::default())),
        code_of(&kv, Operation::Read(Default::default())),
        code_of(&kv, execute(mutation::Operation::Change(Default::default()))),
        code_of(&CtrlerMachine::new(CtrlerLimits::default(), Mutants::default()), get()),
        code_of(&ApplicationMachine(Empty), get()),
        code_of(&shard, get()),
    ];
    assert_eq!(codes, [Some(ErrorCode::WrongService); 7]);
}

#[test]
fn unserved_shards_have_codes() {
    for (why, code) in
        [(NotServed::Elsewhere, ErrorCode::ShardMoved), (NotServed::NotArrived, ErrorCode::ShardMigrating)]
    {
        let refusal = ShardMachine::told(ShardReply::NotServed { why, config: ConfigNum(3) }).unwrap_err();
        assert_eq!(checked_code(&refusal), Some(code));
    }
    let refusal = ShardMachine::told(ShardReply::Refused(OTHER_SHARD.to_owned())).unwrap_err();
    assert_eq!(checked_code(&refusal), Some(ErrorCode::WrongShard));
}

#[tokio::test]
async fn requests_for_another_cluster_have_the_code_wrong_cluster() {
    let (expected, own) = (GroupIdentity::default(), GroupIdentity::default());
    let message = serve_with(Options::default()).await.check_cluster("other").unwrap_err();
    assert_eq!(ErrorCode::from_message(&message), Some(ErrorCode::WrongCluster), "{message}");
    for mismatch in [
        Mismatch::Group { expected, own },
        Mismatch::Cluster { expected, own },
        Mismatch::OtherCluster { expected: 1, own: 2 },
        Mismatch::Receiver { registered: expected, own },
    ] {
        assert_eq!(checked_code(&mismatch.into()), Some(ErrorCode::WrongCluster));
    }
}

#[tokio::test]
async fn full_group_tells_quota_from_disk_space() {
    let service = serve_with(Options { quota_bytes: 1, ..Options::default() }).await;
    assert_eq!(first_refusal(&service, put).await, Some(ErrorCode::QuotaExceeded));
    let service = serve_with(Options::default()).await;
    service.handle.set_no_room(Some("less than 1 GiB free".to_owned()));
    assert_eq!(first_refusal(&service, put).await, Some(ErrorCode::DiskSpaceLow));
}

#[tokio::test]
async fn expired_and_rate_limited_requests_have_codes() {
    let service = serve_with(Options::default()).await;
    let expired = |sequence| pb::Request { deadline_ms: 0, ..put(sequence) };
    assert_eq!(first_refusal(&service, expired).await, Some(ErrorCode::DeadlineExceeded));
    let mut service = service;
    service.rate_limiter = Some(Arc::new(RateLimiter::new(NonZeroU32::MIN)));
    assert_eq!(first_refusal(&service, put).await, Some(ErrorCode::RateLimited));
}
