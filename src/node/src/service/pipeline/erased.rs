//! Erases the type of a served machine, so that the services are compiled once, like the replica.

use std::sync::Arc;

use bytes::Bytes;

use super::served::{Action, Refusal, Served};
use crate::replica::{AnyAnswer, AnyQuery, AnyReply, DynMachine, Typed};
use eraft_base::types::{Index, ShardId};
use eraft_machine::session::ExpiryQueue;
use eraft_machine::view::{View, ViewError};
use eraft_proto::kv::{done, request};
use eraft_proto::{admin, kv as pb};

pub(crate) type AnyServed = Arc<dyn DynServed>;

pub(crate) fn erase(machine: impl Served) -> AnyServed {
    Arc::new(Typed(machine))
}

/// The methods of [`Served`] on erased values.
pub(crate) trait DynServed: DynMachine {
    fn take(&self, operation: request::Operation, shard: Option<ShardId>) -> Action<AnyQuery>;
    fn clone_query(&self, query: &AnyQuery) -> AnyQuery;
    fn entry(&self, command: pb::Command, shard: Option<ShardId>) -> Bytes;
    fn told(&self, reply: AnyReply) -> Result<done::Result, Refusal>;
    fn answered(&self, answer: AnyAnswer, index: Index) -> Result<(done::Result, u64), Refusal>;
    fn is_awaited(&self, answer: &AnyAnswer, query: &AnyQuery) -> bool;
    fn needed(&self, answer: &AnyAnswer, query: &AnyQuery) -> Option<Bytes>;
    fn limits(&self) -> Option<pb::Limits>;
    fn time_query(&self, shard: Option<ShardId>) -> Option<AnyQuery>;
    fn time_ms(&self, answer: &AnyAnswer) -> Option<u64>;
    fn user_prefix(&self, view: &dyn View, shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError>;
    fn expiry_queues(&self, view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError>;
    fn locate(
        &self,
        view: &dyn View,
        shard: Option<ShardId>,
    ) -> Result<Result<(Vec<u8>, u64), Refusal>, ViewError>;
    fn status_query(&self) -> AnyQuery;
    fn add_status(&self, answer: AnyAnswer, status: &mut admin::Status);
}

impl<M: Served> DynServed for Typed<M> {
    fn take(&self, operation: request::Operation, shard: Option<ShardId>) -> Action<AnyQuery> {
        match self.0.take(operation, shard) {
            Action::Query { query, stale, wait } => {
                Action::Query { query: AnyQuery::new(query), stale, wait }
            }
            Action::Command(command) => Action::Command(command),
            Action::Entry(entry) => Action::Entry(entry),
            Action::Refused(refusal) => Action::Refused(refusal),
        }
    }

    fn clone_query(&self, query: &AnyQuery) -> AnyQuery {
        AnyQuery::new(query.downcast_ref::<M::Query>().clone())
    }

    fn entry(&self, command: pb::Command, shard: Option<ShardId>) -> Bytes {
        self.0.entry(command, shard)
    }

    fn told(&self, reply: AnyReply) -> Result<done::Result, Refusal> {
        M::told(reply.downcast())
    }

    fn answered(&self, answer: AnyAnswer, index: Index) -> Result<(done::Result, u64), Refusal> {
        M::answered(answer.downcast(), index)
    }

    fn is_awaited(&self, answer: &AnyAnswer, query: &AnyQuery) -> bool {
        M::is_awaited(answer.downcast_ref(), query.downcast_ref())
    }

    fn needed(&self, answer: &AnyAnswer, query: &AnyQuery) -> Option<Bytes> {
        M::needed(answer.downcast_ref(), query.downcast_ref())
    }

    fn limits(&self) -> Option<pb::Limits> {
        self.0.limits()
    }

    fn time_query(&self, shard: Option<ShardId>) -> Option<AnyQuery> {
        M::time_query(shard).map(AnyQuery::new)
    }

    fn time_ms(&self, answer: &AnyAnswer) -> Option<u64> {
        M::time_ms(answer.downcast_ref())
    }

    fn user_prefix(&self, view: &dyn View, shard: Option<ShardId>) -> Result<Option<Vec<u8>>, ViewError> {
        self.0.user_prefix(view, shard)
    }

    fn expiry_queues(&self, view: &dyn View) -> Result<Vec<ExpiryQueue>, ViewError> {
        self.0.expiry_queues(view)
    }

    fn locate(
        &self,
        view: &dyn View,
        shard: Option<ShardId>,
    ) -> Result<Result<(Vec<u8>, u64), Refusal>, ViewError> {
        self.0.locate(view, shard)
    }

    fn status_query(&self) -> AnyQuery {
        AnyQuery::new(M::status_query())
    }

    fn add_status(&self, answer: AnyAnswer, status: &mut admin::Status) {
        M::add_status(answer.downcast(), status);
    }
}
