//! The client-facing side of a state machine, which translates requests into commands and queries, and their results
//! into replies.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use eraft_base::errors::ErrorCode;
use eraft_base::types::{ConfigNum, Index, ShardId};
use eraft_machine::StateMachine;
use eraft_machine::session::{ExpiryQueue, Reply};
use eraft_machine::view::{View, ViewError};
use eraft_proto::kv::{RefusedReason, command, done, request};
use eraft_proto::{admin, kv as pb};

/// A state machine that clients can reach. It translates their requests and its own replies.
pub trait Served: StateMachine<Query: Clone + Sync> {
    /// Translates a request. `shard` is the shard that the request names, if any.
    fn take(&self, operation: request::Operation, shard: Option<ShardId>) -> Action<Self::Query>;

    /// Encodes the log entry for a client's `command`, which [`Served::take`] has accepted.
    fn entry(&self, command: pb::Command, _shard: Option<ShardId>) -> Bytes {
        command.encode_to_vec().into()
    }

    /// Translates the reply to a command that was applied.
    fn told(reply: Self::Reply) -> Result<done::Result, Refusal>;

    /// Translates an answer that reflects the log up to `index`. Also returns the index to report to the client.
    fn answered(answer: Self::Answer, index: Index) -> Result<(done::Result, u64), Refusal>;

    /// Whether the long poll `query` must keep waiting, because `answer` does not satisfy it yet.
    fn is_awaited(_answer: &Self::Answer, _query: &Self::Query) -> bool {
        false
    }

    /// Returns the entry that the group must apply before `query` can be answered, based on the preliminary `answer`.
    /// The entry is idempotent.
    fn needed(_answer: &Self::Answer, _query: &Self::Query) -> Option<Bytes> {
        None
    }

    /// The limits for commands that this node proposes. Each command carries them, so that all replicas apply it
    /// identically.
    fn limits(&self) -> Option<pb::Limits> {
        None
    }

    /// The query for the log time that expires the sessions of `shard`. Without this query, log time does not advance
    /// while the leader's clock is behind it.
    fn time_query(_shard: Option<ShardId>) -> Option<Self::Query> {
        None
    }

    /// Extracts the log time, in milliseconds, from the answer to [`Served::time_query`].
    fn time_ms(_answer: &Self::Answer) -> Option<u64> {
        None
    }

    /// Returns the prefix of the user keys in `view`, for a backup: the keys of `shard`, or all keys of an unsharded
    /// state machine. Returns `None` if these keys are not served in `view`.
    fn user_prefix(&self, _view: &dyn View, _shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(None)
    }

    /// Returns the nonempty queues of idempotency records in `view`.
    fn expiry_queues(&self, _view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError> {
        Ok(Vec::new())
    }

    /// Returns the prefix of the keys of `shard` in `view` and their data epoch, or why they are not served.
    fn locate(
        &self,
        _view: &dyn View,
        _shard: Option<ShardId>,
    ) -> Result<Result<(Vec<u8>, u64), Refusal>, ViewError> {
        Ok(Err(Refusal::not_served("this node does not store keys")))
    }

    /// The query for the machine's part of the status.
    fn status_query() -> Self::Query;

    /// Adds the machine's part to the status.
    fn add_status(answer: Self::Answer, status: &mut admin::Status);
}

/// The action that a request asks of the node.
#[derive(Clone, Debug)]
pub enum Action<Q> {
    /// Propose a client's command.
    Command(command::Operation),
    /// Propose an entry that belongs to no client's session.
    Entry(Bytes),
    /// Read the state.
    Query {
        /// The query for the machine.
        query: Q,
        /// Whether the read may use this node's applied state, however stale it is.
        stale: bool,
        /// How long to wait for an answer that [is still awaited](Served::is_awaited).
        wait: Duration,
    },
    /// Refuse the request.
    Refused(Refusal),
}

/// The reason why a request was certainly not executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The kind of reason.
    pub reason: RefusedReason,
    /// The cause that the client reports to its caller.
    pub code: ErrorCode,
    /// A human-readable description of the reason.
    pub detail: String,
    /// The config that the group has adopted, for a shard group.
    pub config: ConfigNum,
}

impl Refusal {
    /// A refusal of the kind `reason`, with the human-readable explanation `detail` and the code that `reason` implies.
    pub fn new(reason: RefusedReason, detail: impl Into<String>) -> Self {
        Self { reason, code: reason.implied_code(), detail: detail.into(), config: ConfigNum(0) }
    }

    /// Replaces the code that the reason implies.
    pub fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    /// A refusal of a malformed request.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(RefusedReason::RefusedMalformed, detail)
    }

    /// A refusal of a caller that failed a check with the message `detail`.
    pub(crate) fn forbidden(detail: String) -> Self {
        let code = ErrorCode::from_message(&detail).unwrap_or(ErrorCode::PermissionDenied);
        Self::new(RefusedReason::RefusedForbidden, detail).with_code(code)
    }

    /// A refusal of a request for another service.
    pub fn not_served(detail: &str) -> Self {
        Self::new(RefusedReason::RefusedNotServed, detail)
    }
}

/// Translates a session's reply for the client.
pub fn of_reply(reply: Reply) -> Result<done::Result, Refusal> {
    match reply {
        Reply::SessionOpened => Ok(done::Result::SessionOpened(true)),
        Reply::SessionClosed => Ok(done::Result::SessionClosed(true)),
        Reply::Mutation(result) => Ok(done::Result::Mutation(result)),
        Reply::Refused { reason, detail } => Err(Refusal::new(reason, detail)),
    }
}
