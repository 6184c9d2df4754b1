//! Tests that the refusals of the state machines map to their error codes.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::StateMachine;
use crate::application::{Application, ApplicationMachine};
use crate::ctrler::{CtrlerLimits, CtrlerMachine, CtrlerReply};
use crate::kv::{KvLimits, KvMachine};
use crate::session::{Reply, SessionLimits};
use crate::shardkv::OTHER_SHARD;
use crate::view::{Batch, View, ViewError};
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_base::types::{Index, Position, Term};
use eraft_messages::ctrler::{self, change::Change};
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{self as pb, command};

fn client(low: u64) -> Option<pb::ClientId> {
    Some(pb::ClientId { high: 1, low })
}

/// A state machine and its state, with an open session for client 1.
struct Harness<M: StateMachine> {
    machine: M,
    session_reply: fn(M::Reply) -> Reply,
    state: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
}

impl<M: StateMachine> Harness<M> {
    fn new(machine: M, session_reply: fn(M::Reply) -> Reply) -> Self {
        let mut harness = Self { machine, session_reply, state: BTreeMap::new(), index: 0 };
        assert_eq!(harness.open(1), None);
        harness
    }

    /// Applies a command, and returns the message if it is refused.
    fn apply(&mut self, operation: command::Operation) -> Option<String> {
        self.index += 1;
        let at = Position { index: Index(self.index), term: Term(1) };
        let command = pb::Command { time_ms: 1, limits: None, operation: Some(operation) };
        let (batch, reply) = self.machine.apply(&self.state, at, &command.encode_to_vec()).unwrap();
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.state.insert(key, value),
                None => self.state.remove(&key),
            };
        }
        match (self.session_reply)(reply) {
            Reply::Refused { detail, .. }
            | Reply::Mutation(pb::MutationResult { result: Some(Did::Refused(detail)), .. }) => Some(detail),
            _ => None,
        }
    }

    fn open(&mut self, id: u64) -> Option<String> {
        self.apply(command::Operation::OpenSession(pb::OpenSession { client: client(id) }))
    }

    fn execute_as(&mut self, sequence: u64, acknowledged_below: u64, operation: Operation) -> Option<String> {
        let mutation = Some(pb::Mutation { operation: Some(operation) });
        let execute = pb::Execute { client: client(1), sequence, acknowledged_below, mutation };
        self.apply(command::Operation::Execute(execute))
    }

    fn execute(&mut self, operation: Operation) -> Option<String> {
        self.execute_as(self.index, self.index, operation)
    }
}

fn controllers() -> Harness<CtrlerMachine> {
    Harness::new(CtrlerMachine::new(CtrlerLimits::default(), Mutants::default()), |reply| match reply {
        CtrlerReply::Session(reply) => reply,
        other => panic!("{other:?}"),
    })
}

fn store() -> Harness<KvMachine> {
    let sessions = SessionLimits { sessions_max: 1, ..SessionLimits::default() };
    let limits = KvLimits { key_bytes_max: 3, value_bytes_max: 3, sessions };
    Harness::new(KvMachine::new(limits, Mutants::default()).unwrap(), |reply| reply)
}

fn put(key: &'static str, value: &'static str) -> Operation {
    Operation::Put(pb::Put { key: key.into(), value: value.into() })
}

fn change(change: Option<Change>) -> Operation {
    Operation::Change(ctrler::Change { change })
}

fn create(shards: u64) -> Operation {
    change(Some(Change::Create(ctrler::Create { shards })))
}

#[track_caller]
fn assert_code(refusal: Option<String>, code: ErrorCode) {
    assert_eq!(refusal.as_deref().and_then(ErrorCode::from_message), Some(code), "{refusal:?}");
}

#[test]
fn kv_refusals_have_codes() {
    let mut store = store();
    assert_code(store.execute(put("long", "v")), ErrorCode::KeyTooLarge);
    assert_code(store.execute(put("k", "long")), ErrorCode::ValueTooLarge);
    assert_code(store.execute(change(None)), ErrorCode::WrongService);
    assert_code(Some(OTHER_SHARD.to_owned()), ErrorCode::WrongShard);
}

#[test]
fn session_refusals_have_codes() {
    let mut store = store();
    assert_code(store.open(2), ErrorCode::TooManySessions);
    assert_eq!(store.execute_as(5, 5, put("k", "v")), None);
    assert_code(store.execute_as(4, 4, put("k", "v")), ErrorCode::InvalidSequence);
    assert_code(store.execute_as(5_000, 5, put("k", "v")), ErrorCode::InvalidSequence);
    assert_eq!(store.apply(command::Operation::CloseSession(pb::CloseSession { client: client(1) })), None);
    assert_code(store.execute(put("k", "v")), ErrorCode::SessionExpired);
    assert_code(store.open(1), ErrorCode::SessionExpired);
}

#[test]
fn application_refusals_have_codes() {
    #[derive(Clone)]
    struct Oversized;

    impl Application for Oversized {
        fn apply(&self, view: &dyn View, command: &[u8], _: &mut Batch) -> Result<Vec<u8>, ViewError> {
            self.read(view, command)
        }

        fn read(&self, _: &dyn View, _: &[u8]) -> Result<Vec<u8>, ViewError> {
            Ok(vec![0; KvLimits::default().value_bytes_max + 1])
        }
    }

    let mut application = Harness::new(ApplicationMachine(Oversized), |reply| reply);
    assert_code(application.execute(Operation::Application("a".into())), ErrorCode::ReplyTooLarge);
    assert_code(application.execute(put("k", "v")), ErrorCode::WrongService);
}

/// `refusal_texts_are_stable` in `ctrler/change_tests.rs` covers the variants of `Refusal`.
#[test]
fn controller_refusals_have_codes() {
    let mut controllers = controllers();
    assert_code(controllers.execute(put("k", "v")), ErrorCode::WrongService);
    assert_code(controllers.execute(change(None)), ErrorCode::InvalidChange);
    assert_code(controllers.execute(change(Some(Change::Rollback(9)))), ErrorCode::ConfigNotFound);
    let stale = Change::Reassign(eraft_messages::ctrler::Reassign { config: 9, moves: Vec::new() });
    assert_code(controllers.execute(change(Some(stale))), ErrorCode::InvalidChange);
    assert_code(controllers.execute(create(0)), ErrorCode::InvalidShardCount);
    assert_eq!(controllers.execute(create(4)), None);
    assert_code(controllers.execute(create(4)), ErrorCode::ShardCountFixed);

    let padding = "a".repeat(240);
    let group = |group: u64| ctrler::Group {
        group,
        addresses: (1..=15).map(|node| format!("g{group}-{node}-{padding}:1")).collect(),
    };
    let oversized = Change::Join(ctrler::Groups { groups: (1..=300).map(group).collect() });
    assert_code(controllers.execute(change(Some(oversized))), ErrorCode::ConfigTooLarge);
}
