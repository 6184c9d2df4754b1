//! The stages in which migrations, transactions, locks and watches see a request before the state machine does.

use std::sync::Arc;

use super::other_groups;
use super::services::NodePipeline;
use crate::replica::Service;
use crate::service::Refusal;
use crate::service::pipeline::flow::{Call, Flow};
use crate::service::pipeline::replies::{accepted, refusal_of};
use eraft_base::types::ShardId;
use eraft_env::permissions::Permissions;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;
use eraft_proto::kv::request::Operation;
use eraft_proto::txn::step::Kind;

impl NodePipeline {
    /// Checks the identity and the log version of the group that sends a request, if another group does.
    pub(super) fn check_other_group(self: &Arc<Self>, mut call: Call) -> Flow<Call> {
        let id = call.responder.id();
        if let Err(mismatch) = self.check_identities(&mut call.operation) {
            return Flow::reply(call.responder, refusal_of(id, mismatch.into()));
        }
        match (&mut call.operation, self.identity.service) {
            (Operation::Report(report), Service::Ctrler) => {
                if let Err(refused) = other_groups::check_report(report) {
                    return Flow::reply(call.responder, refusal_of(id, refused));
                }
            }
            (Operation::Pull(pull), Service::Shard(_)) => {
                call.responder.set_caller_version(pull.log_version);
                // Refusing the first pull keeps the shard in service here.
                let needed = self.services.monitor.log_version_of(ShardId(pull.shard));
                if let Err(not_yet) = other_groups::check_pull(pull, needed) {
                    let pulled = eraft_proto::shardkv::Pulled { what: Some(not_yet), client_requests: 0 };
                    return Flow::reply(call.responder, accepted(id, pb::done::Result::Pulled(pulled), 0));
                }
                self.services.live_migration.admit_pull(pull, &self.handle, &self.surroundings);
            }
            _ => {}
        }
        Flow::Next(call)
    }

    /// Queues the request behind the transactions that hold its keys.
    pub(super) fn wait_for_locked_keys(self: &Arc<Self>, mut call: Call) -> Flow<Call> {
        let Some(mut turn) = self.enqueue(&mut call.operation, call.shard, call.deadline) else {
            return Flow::Next(call);
        };
        let node = self.clone();
        Flow::Wait(Box::pin(async move {
            let permit = call.responder.may_wait();
            let until = if permit.is_some() { call.deadline } else { Moment::default() };
            if !node.await_turn(&mut turn, until).await {
                drop(turn);
                let id = call.responder.id();
                call.responder.respond(refusal_of(id, Refusal::locked()));
                return None;
            }
            drop(permit);
            call.responder.turn = Some(Box::new(turn));
            Some(call)
        }))
    }

    /// Gives the request to the service that answers its kind, if there is one. Two kinds are only delayed or checked by theirs.
    /// `permissions` are those of a limited caller.
    pub(super) fn offer_to_services(
        self: &Arc<Self>,
        call: Call,
        permissions: Option<Permissions>,
    ) -> Flow<Call> {
        let Call { mut operation, shard, deadline, mut responder } = call;
        let id = responder.id();
        self.attach_forgets(&mut operation, shard);
        if let Operation::Step(step) = &operation
            && let Some(Kind::Forget(transaction)) = step.kind
            && let Some(permit) = responder.may_wait()
        {
            responder.exclude_from_metrics();
            let node = self.clone();
            return Flow::Wait(Box::pin(async move {
                if let Some(reply) = node.forget_with_prepare(id, transaction, shard, deadline).await {
                    responder.respond(reply);
                    return None;
                }
                drop(permit);
                Some(Call { operation, shard, deadline, responder })
            }));
        }
        match operation {
            Operation::Step(step) if matches!(step.kind, Some(Kind::Acquire(_) | Kind::Heartbeat(_))) => {
                responder.exclude_from_metrics();
                let node = self.clone();
                Flow::later(
                    async move { responder.respond(node.coordinate(id, *step, shard, deadline).await) },
                )
            }
            Operation::Query(query)
                if query.identity_of.is_some() && self.identity.service == Service::Ctrler =>
            {
                let node = self.clone();
                Flow::later(async move { responder.respond(node.registry(id, &query, deadline).await) })
            }
            Operation::Changes(poll) => {
                responder.exclude_from_metrics();
                let node = self.clone();
                Flow::later(async move {
                    responder.respond(node.poll_changes(id, poll, (shard, permissions), deadline).await)
                })
            }
            Operation::Lookup(lookup) => {
                let node = self.clone();
                Flow::later(async move { responder.respond(node.lookup(id, lookup, shard, deadline).await) })
            }
            Operation::Poll(poll) => {
                responder.exclude_from_metrics();
                let node = self.clone();
                Flow::later(
                    async move { responder.respond(node.poll_events(id, poll, shard, deadline).await) },
                )
            }
            Operation::Members(poll) => {
                responder.exclude_from_metrics();
                let node = self.clone();
                Flow::later(async move { responder.respond(node.poll_members(id, poll, deadline).await) })
            }
            Operation::Arrived(confirm) => {
                let node = self.clone();
                Flow::Wait(Box::pin(async move {
                    if let Err(refused) = node.check_new_owner(id, &confirm, deadline).await {
                        responder.respond(refused);
                        return None;
                    }
                    Some(Call { operation: Operation::Arrived(confirm), shard: None, deadline, responder })
                }))
            }
            operation => Flow::Next(Call { operation, shard, deadline, responder }),
        }
    }
}
