//! The path of a client request through a node. [`Services::serve`] lists its stages in order.
//!
//! - A request whose deadline has passed is refused before it is proposed.
//! - A request is answered with `Refused` only if it was definitely not executed.

use std::sync::Arc;

use super::services::{MachineServices, NodePipeline};
use super::shardkv::withheld;
use super::{other_groups, writes};
use crate::replica::Service;
use crate::service::Refusal;
use crate::service::admission::limited;
use crate::service::pipeline::answered::{Answered, Begun};
use crate::service::pipeline::flow::Work;
use crate::service::pipeline::replies::refusal_of;
use crate::service::pipeline::requests::Services;
use eraft_base::errors::ErrorCode;
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_client::Controllers;
use eraft_env::caller::Caller;
use eraft_proto::ctrler::Claim;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, reply, request};

impl Services for MachineServices {
    fn serve(
        node: &Arc<NodePipeline>,
        mut request: pb::Request,
        caller: &Caller,
        answered: &Arc<Answered>,
    ) -> Option<Work> {
        // Admission depends on the caller and on the state of this node, and never waits.
        let admitted = node
            .authorize(&request, caller)
            .and_then(|()| node.check_sender_and_readiness(&mut request, caller))
            .and_then(|()| node.limit_rate(&request, caller));
        let responder = node.responder_for(&request, caller, admitted.is_ok(), answered);
        if let Err(refused) = admitted {
            responder.respond(refusal_of(request.id, refused));
            return None;
        }
        let permissions = caller.permissions().cloned();
        // Each further stage answers the request, or passes it on immediately or after a wait.
        node.validate(request, responder)
            // routing.rs: the requests of migrations, transactions, locks and watches.
            .then(node, NodePipeline::check_other_group)
            .then(node, NodePipeline::wait_for_locked_keys)
            .then(node, move |node, call| node.offer_to_services(call, permissions))
            // queries.rs: the state machine turns the request into a query, which ends here, or into a command.
            .then(node, NodePipeline::run_unless_command)
            // commands.rs: a command becomes a log entry, and is answered once it has been applied.
            .then(node, NodePipeline::join_earlier_attempt)
            .end_with(node, NodePipeline::propose)
    }

    fn finish(pipeline: &NodePipeline, begun: &Begun, reply: &mut pb::Reply) {
        if let Some(log_version) = begun.caller_version {
            other_groups::withhold_state(reply, log_version);
        }
        if let Some(reply::Outcome::Done(pb::Done { result: Some(pb::done::Result::Query(answer)), .. })) =
            &mut reply.outcome
            && answer.config.is_some()
        {
            answer.epochs = pipeline.epochs.encoded();
            if pipeline.identity.service == Service::Ctrler {
                answer.controllers = Controllers::hash_of(&pipeline.handle.addresses());
            } else {
                answer.controllers = pipeline.epochs.controllers.named();
                answer.controllers_answer = !pipeline.epochs.controllers.are_silent();
            }
        }
        pipeline.services.live_migration.replied(begun.shard, reply);
    }
}

impl NodePipeline {
    /// Refuses a request that speaks for another node than its sender, or for which this node is not ready. Scopes the
    /// idempotency key and the session of any other request to its caller.
    fn check_sender_and_readiness(&self, request: &mut pb::Request, caller: &Caller) -> Result<(), Refusal> {
        let Some(asked) = &mut request.operation else { return Ok(()) };
        let check_member = |group, node| {
            let member = Service::Shard(GroupId(group)).node_name(NodeId(node));
            caller.check_node(&member).map_err(Refusal::forbidden)
        };
        match &*asked {
            request::Operation::Report(report) if report.claim() != Claim::None => {
                check_member(report.group, report.node)?
            }
            request::Operation::Advertise(advertise) => {
                check_member(advertise.group.as_ref().map_or(0, |it| it.group), advertise.node)?
            }
            _ => {}
        }
        if let Some(detail) = withheld::reason_to_refuse(&self.handle, asked, request.shard.map(ShardId)) {
            // The leader may have caught up already, so a follower sends its clients on.
            let is_leader = self.handle.leadership().term().is_some();
            let reason =
                if is_leader { RefusedReason::RefusedOverloaded } else { RefusedReason::RefusedNotLeader };
            return Err(Refusal::new(reason, detail).with_code(ErrorCode::Unavailable));
        }
        writes::scope_idempotency(asked, caller, &self.handle);
        limited::scope_session(asked, caller);
        Ok(())
    }
}
