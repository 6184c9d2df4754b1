//! Validates and completes conditional and idempotent writes before they are proposed.

use super::Refusal;
use eraft_env::caller::Caller;
use eraft_machine::session::{IDEMPOTENCY_KEPT_ENTRIES, IDEMPOTENCY_KEPT_MS};
use eraft_proto::kv::{self as pb, RefusedReason, command, mutation, request};

/// The maximum size of an idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The maximum number of ETags in one condition.
pub const ETAGS_MAX: usize = 64;

/// Sets the scope and the retention of the idempotency key in `operation`, if it has one. Only a forwarding node may name
/// another caller than itself.
pub(super) fn scope_idempotency(operation: &mut request::Operation, caller: &Caller) {
    if let request::Operation::Execute(pb::Execute { mutation: Some(mutation), .. }) = operation
        && let Some(mutation::Operation::Write(write)) = &mut mutation.operation
        && let Some(idempotency) = &mut write.idempotency
    {
        if !caller.forwards() {
            caller.idempotency_scope().clone_into(&mut idempotency.caller);
        }
        (idempotency.keep_ms, idempotency.keep_entries) = (IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_KEPT_ENTRIES);
    }
}

/// Returns the reason why `write` must not enter the log, apart from the sizes of its key and value.
pub(super) fn invalid(write: &pb::Write) -> Option<Refusal> {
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
    // A client takes "malformed" to mean that the node is too old to decode the write.
    Some(Refusal::new(RefusedReason::RefusedTooLarge, detail))
}

/// Whether `command` is a conditional or idempotent write, which members of earlier versions cannot apply.
pub(super) fn is_conditional(command: &command::Operation) -> bool {
    let command::Operation::Execute(pb::Execute { mutation: Some(mutation), .. }) = command else {
        return false;
    };
    matches!(mutation.operation, Some(mutation::Operation::Write(_)))
}

/// The refusal of such a write during a rolling upgrade.
pub(super) fn not_upgraded() -> Refusal {
    let detail = "conditional writes, idempotency keys and watches need a later version on some members of the group; finish \
                  the rolling upgrade";
    Refusal::new(RefusedReason::RefusedNotUpgraded, detail)
}
