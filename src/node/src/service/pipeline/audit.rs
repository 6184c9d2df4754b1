//! Describes operators' requests for the audit log.

use std::collections::BTreeSet;

use crate::replica::members::Change;
use crate::service::admission::access;
use eraft_base::types::NodeId;
use eraft_env::caller::Caller;
use eraft_proto::admin::LogLevelRequest;
use eraft_proto::ctrler::{Group, StopPhase, change};
use eraft_proto::kv::{RefusedReason, Reply, Request, done, mutation_result, reply, request};

fn list<T>(all: impl IntoIterator<Item = T>, name: impl Fn(T) -> String) -> String {
    all.into_iter().map(name).collect::<Vec<_>>().join(", ")
}

/// The outcome of a command that succeeded unless `refused` holds a reason.
pub(crate) fn done_unless(refused: &str) -> &str {
    if refused.is_empty() { "done" } else { refused }
}

/// Describes a log level change; `None` if the request only reads the levels.
pub(crate) fn log_level(request: &LogLevelRequest) -> Option<String> {
    match (request.revert, &request.filter[..]) {
        (true, _) => Some("revert the log levels".to_owned()),
        (false, "") => None,
        (false, filter) => Some(format!("log {filter} for {} s", request.for_ms / 1000)),
    }
}

/// Describes a change of a group's members.
pub(crate) fn members(change: &Change) -> String {
    let Change { add, promote, remove, force, disk_gone } = change;
    let named = |what: &str, nodes: &BTreeSet<NodeId>| {
        (!nodes.is_empty()).then(|| format!("{what} {}", list(nodes, NodeId::to_string)))
    };
    let parts = [
        add.as_ref().map(|address| format!("add {address}")),
        named("promote", promote),
        named("remove", remove),
        disk_gone.map(|node| format!("declare the disk of {node} lost")),
        force.then(|| "by force".to_owned()),
    ];
    list(parts.into_iter().flatten(), |part| part)
}

/// Describes the change of the placement in a request; `None` if it is another request.
pub(crate) fn placement(request: &Request) -> Option<String> {
    let Some(request::Operation::Execute(execute)) = &request.operation else { return None };
    describe_change(access::placement_change(execute.mutation.as_ref())?)
}

fn describe_change(change: &eraft_proto::ctrler::Change) -> Option<String> {
    let change = change.change.as_ref()?;
    let groups = |groups: &[Group]| {
        list(groups, |group: &Group| format!("{}={}", group.group, group.addresses.join(",")))
    };
    Some(match change {
        change::Change::Create(create) => format!("create {} shards", create.shards),
        change::Change::Join(joined) => format!("join {}", groups(&joined.groups)),
        change::Change::Leave(left) => format!("leave {}", list(&left.groups, |group| group.to_string())),
        change::Change::Move(to) => format!("move shard {} to group {}", to.shard, to.group),
        change::Change::Unpin(shard) => format!("unpin shard {shard}"),
        change::Change::Update(updated) => format!("update {}", groups(&updated.groups)),
        change::Change::Rollback(config) => format!("roll back to config {config}"),
        change::Change::Resize(plan) => {
            format!("{} after config {}", describe_change(&plan.unconditional())?, plan.config)
        }
        change::Change::Stop(stop) => {
            let phase = match stop.phase() {
                StopPhase::Pending => "pending",
                StopPhase::Succeeded => "succeeded",
                StopPhase::Failed => "failed",
                StopPhase::Overridden => "overridden",
            };
            format!("record the stop of group {} as {phase}", stop.group)
        }
        change::Change::Reassign(plan) => {
            format!("reassign {}", list(&plan.moves, |to| format!("{}={}", to.shard, to.group)))
        }
    })
}

/// A change in progress. gRPC drops a call when its caller disconnects, but the change may still complete, so that case
/// is logged too.
pub(crate) struct UnderWay {
    node: NodeId,
    caller: Caller,
    what: Option<String>,
}

impl UnderWay {
    /// Records that `caller` has requested the change `what` from `node`.
    pub(crate) fn new(node: NodeId, caller: &Caller, what: String) -> Self {
        Self { node, caller: caller.clone(), what: Some(what) }
    }

    /// Logs the outcome of the change. `None` means that this node made no decision, and is not logged.
    pub(crate) fn ended(mut self, outcome: Option<&str>) {
        if let (Some(what), Some(outcome)) = (self.what.take(), outcome) {
            self.caller.audit(self.node, || what, outcome);
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(what) = self.what.take() {
            self.caller.audit(self.node, || what, "the call was interrupted; its outcome is unknown");
        }
    }
}

/// The outcome of a placement change, or `None` if another node must decide it.
pub(crate) fn outcome(reply: &Reply) -> Option<&str> {
    Some(match &reply.outcome {
        Some(reply::Outcome::Done(done)) => match &done.result {
            Some(done::Result::Mutation(result)) => match &result.result {
                Some(mutation_result::Result::Refused(why)) => why.as_str(),
                _ => "done",
            },
            _ => "done",
        },
        // The command asks the leader next.
        Some(reply::Outcome::Refused(refused)) if refused.reason() == RefusedReason::RefusedNotLeader => {
            return None;
        }
        Some(reply::Outcome::Refused(refused)) => &refused.detail,
        Some(reply::Outcome::Unknown(unknown)) => &unknown.detail,
        None => "unknown",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_members_is_told_with_all_its_parts() {
        let change = Change {
            add: Some("db4:5001".parse().unwrap()),
            promote: [NodeId(4)].into(),
            remove: [NodeId(1), NodeId(2)].into(),
            force: true,
            disk_gone: None,
        };
        assert_eq!(members(&change), "add db4:5001, promote n4, remove n1, n2, by force");
    }
}
