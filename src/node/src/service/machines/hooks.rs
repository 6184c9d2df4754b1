//! Connects the machines' services to the stages of the pipeline.

use std::sync::Arc;

use bytes::Bytes;

use super::services::{MachineServices, NodePipeline};
use super::{txn, writes};
use crate::replica::LogVersion;
use crate::replica::{Denial, Service};
use crate::service::Refusal;
use crate::service::pipeline::answered::{Begun, Responder};
use crate::service::pipeline::replies::{denied, refusal_of};
use crate::service::pipeline::requests::{Services, Work};
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_client::Controllers;
use eraft_env::caller::Caller;
use eraft_env::timers::Moment;
use eraft_env::trace::TraceParent;
use eraft_proto::ctrler::Claim;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, command, reply, request};

/// An outdated config would make the node serve shards that its group has handed over.
fn reason_not_to_serve(pipeline: &NodePipeline) -> Option<&'static str> {
    if pipeline.handle.is_replaying() {
        Some(
            "this node was started with --data-lost, and serves keys only as the leader of a group that has reached the latest shard config",
        )
    } else if pipeline.handle.may_lack_configs() {
        Some(
            "this node has restarted, and is checking its shard configs against the controllers; retry in a few seconds, and run `eraft inspect` if this persists",
        )
    } else {
        None
    }
}

impl Services for MachineServices {
    fn admit(pipeline: &NodePipeline, request: &mut pb::Request, caller: &Caller) -> Result<(), Refusal> {
        let Some(asked) = &mut request.operation else { return Ok(()) };
        let check_member = |group, node| {
            let member = Service::Shard(GroupId(group)).node_name(NodeId(node));
            caller.check_node(&member).map_err(Refusal::forbidden)
        };
        match &*asked {
            request::Operation::Report(report) if report.claim() != Claim::None => {
                check_member(report.group, report.node)?
            }
            request::Operation::Advertise(_) if !pipeline.handle.all_apply(LogVersion::ADDRESSES) => {
                let detail = "the controllers have not finished their rolling upgrade";
                return Err(Refusal::new(RefusedReason::RefusedNotUpgraded, detail));
            }
            request::Operation::Advertise(advertise) => {
                check_member(advertise.group.as_ref().map_or(0, |it| it.group), advertise.node)?
            }
            _ => {}
        }
        if let Some(detail) = reason_not_to_serve(pipeline)
            && request.shard.is_some()
            && !matches!(asked, request::Operation::Pull(_) | request::Operation::Arrived(_))
        {
            // The leader may have caught up already, so a follower sends its clients on.
            let is_leader = pipeline.handle.leadership().term().is_some();
            let reason =
                if is_leader { RefusedReason::RefusedOverloaded } else { RefusedReason::RefusedNotLeader };
            return Err(Refusal::new(reason, detail));
        }
        writes::scope_idempotency(asked, caller, &pipeline.handle);
        Ok(())
    }

    fn route(
        pipeline: &Arc<NodePipeline>,
        operation: request::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
        responder: Responder,
    ) -> Option<Work> {
        pipeline.route(operation, shard, deadline, responder)
    }

    fn throttle(
        pipeline: &NodePipeline,
        command: &command::Operation,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Option<Work> {
        let until = pipeline.services.live_migration.admit_write(
            shard,
            command,
            &pipeline.surroundings.clock,
            deadline,
        )?;
        let migration = pipeline.services.live_migration.clone();
        let clock = pipeline.surroundings.clock.clone();
        Some(Box::pin(async move { migration.delay_write(until, &clock).await }))
    }

    fn has_room(pipeline: &NodePipeline, command: &command::Operation) -> bool {
        !pipeline.awaits_records(command) && pipeline.blocked(command).is_none()
    }

    async fn entry_if_room(
        pipeline: &NodePipeline,
        id: u64,
        command: command::Operation,
        shard: Option<ShardId>,
        parent: Option<TraceParent>,
        deadline: Moment,
    ) -> Result<Bytes, pb::Reply> {
        if pipeline.awaits_records(&command) {
            let clock = &pipeline.surroundings.clock;
            let counted = clock.timeout(deadline.since(clock.now()), pipeline.services.records.counted());
            counted.await.ok_or_else(|| denied(id, &Denial::Deadline))?;
        }
        let blocked = pipeline.blocked(&command);
        let entry = pipeline.entry(command, shard, parent).map_err(|refused| refusal_of(id, refused))?;
        if let Some(blocked) = blocked {
            pipeline.admit_blocked(id, blocked, entry.clone(), shard, deadline).await?;
        }
        Ok(entry)
    }

    fn complete(pipeline: &NodePipeline, command: &mut command::Operation) -> Result<(), Refusal> {
        if let Some(refusal) = writes::unsupported(command, &pipeline.handle) {
            return Err(refusal);
        }
        match writes::step_of(command) {
            Some(step) => txn::complete(step, &pipeline.handle, &pipeline.surroundings.clock),
            None => Ok(()),
        }
    }

    async fn admit_needed_entry(pipeline: &NodePipeline, id: u64, deadline: Moment) -> Result<(), pb::Reply> {
        pipeline.check_source(id, deadline).await
    }

    fn finish(pipeline: &NodePipeline, begun: &Begun, reply: &mut pb::Reply) {
        if let Some(log_version) = begun.caller_version {
            txn::withhold_state(reply, log_version);
        }
        if let Some(reply::Outcome::Done(pb::Done { result: Some(pb::done::Result::Query(answer)), .. })) =
            &mut reply.outcome
            && answer.config.is_some()
        {
            answer.epochs = pipeline.epochs.encoded();
            answer.controllers = match pipeline.identity.service {
                Service::Ctrler => Controllers::hash_of(&pipeline.handle.addresses()),
                Service::Kv | Service::Shard(_) => pipeline.epochs.controllers.named(),
            };
        }
        pipeline.services.live_migration.replied(begun.shard, reply);
    }
}
