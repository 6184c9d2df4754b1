//! The client-facing side of a state machine, which translates requests into commands and queries, and their results
//! into replies.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use eraft_base::types::{ConfigNum, Index, ShardId};
use eraft_machine::StateMachine;
use eraft_machine::session::Reply;
use eraft_machine::view::{View, ViewError};
use eraft_proto::admin;
use eraft_proto::kv::{self as pb, RefusedReason, command, done, request};

/// A machine that clients can reach. Translates their requests and its replies.
pub trait Served: StateMachine<Query: Clone + Sync> {
    /// Translates a request. `shard` is the shard that the request names, if any.
    fn take(&self, operation: request::Operation, shard: Option<ShardId>) -> Action<Self::Query>;

    /// Encodes the log entry for a client's `command`, which [`Served::take`] has accepted.
    fn entry(&self, command: pb::Command, _shard: Option<ShardId>) -> Bytes {
        command.encode_to_vec().into()
    }

    /// Translates the reply to a command that was applied.
    fn told(reply: Self::Reply) -> Result<done::Result, Refusal>;

    /// Translates an answer that reflects the log up to `index`. Also returns the index that the client is told.
    fn answered(answer: Self::Answer, index: Index) -> Result<(done::Result, u64), Refusal>;

    /// Whether `query` has to wait, because `answer` is not yet what it asks for.
    fn is_awaited(_answer: &Self::Answer, _query: &Self::Query) -> bool {
        false
    }

    /// Returns the entry that the group has to apply before `query` can be answered, judging by the preliminary `answer`.
    /// Applying it twice does no harm.
    fn needed(_answer: &Self::Answer, _query: &Self::Query) -> Option<Bytes> {
        None
    }

    /// The limits that decide about commands which this node proposes. They travel with each command, so that all
    /// replicas apply it alike.
    fn limits(&self) -> Option<pb::Limits> {
        None
    }

    /// The query for the time by which the sessions of `shard` expire. Without such a query, that time does not advance
    /// while the leader's clock is behind it.
    fn time_query(_shard: Option<ShardId>) -> Option<Self::Query> {
        None
    }

    /// Returns the time in the answer to that query, in milliseconds.
    fn time_ms(_answer: &Self::Answer) -> Option<u64> {
        None
    }

    /// Returns the prefix under which `view` has users' keys, for a backup: those of `shard`, or all if the machine knows
    /// no shards. `None` if they are not served there.
    fn user_prefix(&self, _view: &dyn View, _shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError> {
        Ok(None)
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
        /// Whether the state applied on this node is enough, however old it is.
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
    /// A human-readable description of the reason.
    pub detail: String,
    /// The config that the group has adopted, if it is one of the sharded store.
    pub config: ConfigNum,
}

impl Refusal {
    /// A refusal of the kind `reason`, with the human-readable explanation `detail`.
    pub fn new(reason: RefusedReason, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into(), config: ConfigNum(0) }
    }

    /// A refusal of a malformed request.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(RefusedReason::RefusedMalformed, detail)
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
