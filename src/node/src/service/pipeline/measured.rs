//! The names of requests and outcomes in metrics and logs.

use bytes::Bytes;
use prost::Message as _;

use crate::replica::{Service, entry_trace};
use eraft_env::trace::CommandId;
use eraft_proto::kv::{Command, command};

use eraft_proto::kv::{Lookup, RefusedReason, Reply, WriteKind, lookup, mutation, reply, request};
use eraft_proto::txn::Step;
use eraft_proto::txn::step::Kind;

/// Returns the ID of the client command in a log entry of `service`, or `None` if the entry is not a session command.
pub(crate) fn command_of(service: Service, entry: &Bytes) -> Option<CommandId> {
    match Command::decode(entry_trace::client_command(service, entry)?).ok()?.operation? {
        command::Operation::Execute(execute) => Some(CommandId::of(&execute)),
        _ => None,
    }
}

/// Returns the name of an operation.
pub(crate) fn operation(asked: Option<&request::Operation>) -> &'static str {
    match asked {
        None => "none",
        Some(request::Operation::OpenSession(_)) => "open_session",
        Some(request::Operation::CloseSession(_)) => "close_session",
        Some(request::Operation::Get(_)) => "get",
        Some(request::Operation::Scan(_)) => "scan",
        Some(request::Operation::Lookup(Lookup { read: Some(lookup::Read::Scan(_)), .. })) => "scan",
        Some(request::Operation::Lookup(_)) => "get",
        Some(request::Operation::Poll(_)) => "events",
        Some(request::Operation::Step(asked)) => step(asked),
        Some(request::Operation::Changes(_)) => "changes",
        Some(request::Operation::Members(_)) => "members",
        Some(request::Operation::Query(_)) => "config",
        Some(request::Operation::Report(_) | request::Operation::Advertise(_)) => "report",
        Some(request::Operation::Pull(_)) => "pull",
        Some(request::Operation::Arrived(_)) => "arrived",
        Some(request::Operation::Read(_)) => "read",
        Some(request::Operation::Execute(execute)) => {
            match execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref()) {
                None => "none",
                Some(mutation::Operation::Put(_) | mutation::Operation::PutBatch(_)) => "put",
                Some(mutation::Operation::Append(_)) => "append",
                Some(mutation::Operation::Delete(_)) => "delete",
                Some(mutation::Operation::Cas(_)) => "cas",
                Some(mutation::Operation::Write(write)) => match write.kind() {
                    _ if write.if_match.is_some() || write.if_none_match.is_some() => "cas",
                    WriteKind::WritePut => "put",
                    WriteKind::WriteAppend => "append",
                    WriteKind::WriteDelete => "delete",
                },
                Some(mutation::Operation::Step(asked)) => step(asked),
                Some(mutation::Operation::Change(_)) => "change_config",
                Some(mutation::Operation::Application(_)) => "apply",
            }
        }
    }
}

fn step(step: &Step) -> &'static str {
    match step.kind {
        Some(Kind::Execute(_) | Kind::Prepare(_) | Kind::Acquire(_)) => "transaction",
        Some(Kind::Decide(_) | Kind::Resolve(_) | Kind::Forget(_) | Kind::Hold(_) | Kind::Heartbeat(_)) => {
            "commit"
        }
        Some(Kind::Grant(_) | Kind::Renew(_) | Kind::Revoke(_) | Kind::Release(_) | Kind::Remove(_)) => {
            "lease"
        }
        Some(Kind::Track(_) | Kind::Untrack(_) | Kind::Tick(_)) | None => "track",
    }
}

/// Whether `reply` reports a failure of the cluster, as opposed to a success, a redirect or an invalid request.
pub(crate) fn is_failure(reply: &Reply) -> bool {
    match &reply.outcome {
        Some(reply::Outcome::Done(_)) => false,
        Some(reply::Outcome::Unknown(_)) | None => true,
        Some(reply::Outcome::Refused(refused)) if refused.locked => false,
        Some(reply::Outcome::Refused(refused)) => matches!(
            refused.reason(),
            RefusedReason::RefusedOverloaded
                | RefusedReason::RefusedFull
                | RefusedReason::RefusedDeadline
                | RefusedReason::RefusedSessionsFull
                | RefusedReason::RefusedUnhealthy
        ),
    }
}

/// Returns the name of an outcome.
pub(crate) fn code(reply: &Reply) -> &'static str {
    match &reply.outcome {
        Some(reply::Outcome::Done(_)) => "ok",
        Some(reply::Outcome::Unknown(_)) | None => "unknown",
        Some(reply::Outcome::Refused(refused)) => match refused.reason() {
            _ if refused.locked => "locked",
            RefusedReason::RefusedLocked => "locked",
            RefusedReason::RefusedUnspecified => "refused",
            RefusedReason::RefusedNotLeader => "not_leader",
            RefusedReason::RefusedOverloaded => "overloaded",
            RefusedReason::RefusedFull => "full",
            RefusedReason::RefusedDeadline => "deadline",
            RefusedReason::RefusedTooLarge => "too_large",
            RefusedReason::RefusedSessionExpired => "session_expired",
            RefusedReason::RefusedStaleSequence => "stale_sequence",
            RefusedReason::RefusedAboveWindow => "above_window",
            RefusedReason::RefusedSessionsFull => "sessions_full",
            RefusedReason::RefusedMalformed => "malformed",
            RefusedReason::RefusedUnhealthy => "unhealthy",
            RefusedReason::RefusedWrongCluster => "wrong_cluster",
            RefusedReason::RefusedNotServed => "not_served",
            RefusedReason::RefusedElsewhere => "elsewhere",
            RefusedReason::RefusedNotArrived => "not_arrived",
            RefusedReason::RefusedForbidden => "forbidden",
            RefusedReason::RefusedNotUpgraded => "not_upgraded",
        },
    }
}
