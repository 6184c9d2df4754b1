//! Decides which service answers each kind of request. The rest goes to the state machine.

use std::sync::Arc;

use super::services::NodePipeline;
use super::txn;
use crate::replica::{Service, TxnMonitor as _};
use crate::service::Refusal;
use crate::service::pipeline::answered::Responder;
use crate::service::pipeline::replies::{accepted, refusal, refusal_of};
use crate::service::pipeline::requests::Work;
use eraft_base::types::ShardId;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;
use eraft_proto::kv::request;
use eraft_proto::txn::step::Kind;

impl NodePipeline {
    /// Checks an admitted operation, and lets it wait for the transactions that hold its keys.
    pub(crate) fn route(
        self: &Arc<Self>,
        mut operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        mut responder: Responder,
    ) -> Option<Work> {
        let id = responder.id();
        if let Err(mismatch) = self.check_identities(&mut operation) {
            responder.respond(refusal(id, mismatch.reason(), mismatch.to_string(), 0));
            return None;
        }
        if let request::Operation::Pull(pull) = &mut operation {
            responder.set_caller_version(txn::log_version_of(pull));
            // Refusing the first pull keeps the shard in service here.
            if self.services.monitor.is_in_use() && txn::log_version_of(pull) < txn::log_version(&self.handle)
            {
                let pulled = eraft_proto::shardkv::Pulled { what: Some(txn::withheld()), client_requests: 0 };
                responder.respond(accepted(id, pb::done::Result::Pulled(pulled), 0));
                return None;
            }
            self.services.live_migration.admit_pull(pull, &self.handle, &self.surroundings);
        }
        let Some(mut turn) = self.enqueue(&mut operation, shard, deadline) else {
            return self.start(operation, shard, deadline, responder);
        };
        let service = self.clone();
        Some(Box::pin(async move {
            let permit = responder.may_wait();
            if !service
                .await_turn(&mut turn, if permit.is_some() { deadline } else { Moment::default() })
                .await
            {
                drop(turn);
                return responder.respond(refusal_of(id, Refusal::locked()));
            }
            drop(permit);
            responder.turn = Some(Box::new(turn));
            if let Some(work) = service.start(operation, shard, deadline, responder) {
                work.await;
            }
        }))
    }

    /// Begins to execute a request that does not have to wait for a transaction.
    fn start(
        self: &Arc<Self>,
        mut operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        mut responder: Responder,
    ) -> Option<Work> {
        let id = responder.id();
        self.attach_forgets(&mut operation, shard);
        if let request::Operation::Step(step) = &operation
            && let Some(Kind::Forget(transaction)) = step.kind
            && let Some(permit) = responder.may_wait()
        {
            responder.exclude_from_metrics();
            let service = self.clone();
            return Some(Box::pin(async move {
                if let Some(reply) = service.forget_with_prepare(id, transaction, shard, deadline).await {
                    return responder.respond(reply);
                }
                drop(permit);
                if let Some(work) = service.dispatch(operation, shard, deadline, responder) {
                    work.await;
                }
            }));
        }
        match operation {
            request::Operation::Step(step)
                if matches!(step.kind, Some(Kind::Acquire(_) | Kind::Heartbeat(_))) =>
            {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.coordinate(id, *step, shard, deadline).await)
                }))
            }
            request::Operation::Query(query)
                if query.identity_of.is_some() && self.identity.service == Service::Ctrler =>
            {
                let service = self.clone();
                Some(Box::pin(async move { responder.respond(service.registry(id, &query, deadline).await) }))
            }
            request::Operation::Changes(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.poll_changes(id, poll, shard, deadline).await)
                }))
            }
            request::Operation::Lookup(lookup) => {
                let service = self.clone();
                Some(Box::pin(
                    async move { responder.respond(service.lookup(id, lookup, shard, deadline).await) },
                ))
            }
            request::Operation::Poll(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(async move {
                    responder.respond(service.poll_events(id, poll, shard, deadline).await)
                }))
            }
            request::Operation::Members(poll) => {
                responder.exclude_from_metrics();
                let service = self.clone();
                Some(Box::pin(
                    async move { responder.respond(service.poll_members(id, poll, deadline).await) },
                ))
            }
            request::Operation::Arrived(confirm) => {
                let service = self.clone();
                Some(Box::pin(async move {
                    if let Err(refused) = service.check_new_owner(id, &confirm, deadline).await {
                        return responder.respond(refused);
                    }
                    if let Some(work) =
                        service.dispatch(request::Operation::Arrived(confirm), None, deadline, responder)
                    {
                        work.await;
                    }
                }))
            }
            operation => self.dispatch(operation, shard, deadline, responder),
        }
    }
}
