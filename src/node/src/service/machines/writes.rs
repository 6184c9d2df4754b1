//! Validates and completes writes before they are proposed.

use super::expiry;
use crate::replica::{Handle, LogVersion};
use crate::service::Refusal;
use eraft_env::caller::Caller;
use eraft_machine::kv::keys_of;
use eraft_machine::session::IDEMPOTENCY_KEPT_MS;
use eraft_proto::kv as pb;
use eraft_proto::kv::{RefusedReason, command, mutation, request};

pub use eraft_machine::txn::IDEMPOTENCY_KEY_BYTES_MAX;

/// The maximum number of ETags in one condition.
pub const ETAGS_MAX: usize = 64;

/// Sets the scope and the retention of the idempotency key in `operation`, if it has one. Only a forwarding node may name
/// another caller than itself.
pub(crate) fn scope_idempotency(operation: &mut request::Operation, caller: &Caller, handle: &Handle) {
    let mutation = match operation {
        request::Operation::Execute(pb::Execute { mutation: Some(mutation), .. }) => {
            mutation.operation.as_mut()
        }
        request::Operation::Step(step) => return step.idempotency = None,
        _ => None,
    };
    let fields = match mutation {
        Some(mutation::Operation::Write(write)) => write
            .idempotency
            .as_mut()
            .map(|it| (&mut it.caller, &mut it.holder, &mut it.keep_ms, &mut it.keep_entries)),
        Some(mutation::Operation::Step(step)) => step
            .idempotency
            .as_mut()
            .map(|it| (&mut it.caller, &mut it.holder, &mut it.keep_ms, &mut it.keep_entries)),
        _ => None,
    };
    if let Some((common_name, holder, keep_ms, keep_entries)) = fields {
        if !caller.forwards() {
            let scope = caller.idempotency_scope();
            scope.caller.clone_into(common_name);
            scope.holder.clone_into(holder);
        }
        if !holder.is_empty() && !handle.all_apply(LogVersion::HOLDER_SCOPES) {
            holder.clear();
        }
        (*keep_ms, *keep_entries) = (IDEMPOTENCY_KEPT_MS, expiry::KEPT_ENTRIES);
    }
}

/// Returns the reason why `write` must not enter the log, apart from the sizes of its key and value.
pub(crate) fn invalid(write: &pb::Write) -> Option<Refusal> {
    let is_invalid =
        |tags: &pb::Tags| tags.hashes.len() > ETAGS_MAX || tags.hashes.iter().any(|hash| hash.len() != 32);
    let detail = if pb::WriteKind::try_from(write.kind).is_err() {
        format!("this node does not know the write kind {}", write.kind)
    } else if write.if_match.iter().chain(&write.if_none_match).any(is_invalid) {
        format!("a condition may have at most {ETAGS_MAX} hashes of 32 bytes each")
    } else if write
        .idempotency
        .as_ref()
        .is_some_and(|own| !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&own.key.len()))
    {
        format!("an idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")
    } else {
        return None;
    };
    // A client of 0.1.8 takes "malformed" to mean that the node is too old to decode the write.
    Some(Refusal::new(RefusedReason::RefusedTooLarge, detail))
}

pub(crate) fn mutation_of(command: &command::Operation) -> Option<&mutation::Operation> {
    let command::Operation::Execute(execute) = command else { return None };
    execute.mutation.as_ref()?.operation.as_ref()
}

/// The step in `command`, whether that has a session or not.
pub(crate) fn step_of(command: &mut command::Operation) -> Option<&mut eraft_proto::txn::Step> {
    match command {
        command::Operation::Step(step)
        | command::Operation::Execute(pb::Execute {
            mutation: Some(pb::Mutation { operation: Some(mutation::Operation::Step(step)) }),
            ..
        }) => Some(step),
        _ => None,
    }
}

/// The number of keys that `command` writes, and at least 1.
pub(crate) fn weight(command: &command::Operation) -> u32 {
    let keys = mutation_of(command).map_or(0, |mutation| keys_of(mutation).count());
    u32::try_from(keys).unwrap_or(u32::MAX).max(1)
}
