//! Classifies commands by whether they grow the state.

use eraft_proto::kv::mutation::Operation::{Append, Cas, Put, PutBatch, Write};
use eraft_proto::kv::{WriteKind, command};

/// Whether a command may grow the state. False for the commands of a custom application, because their effect is
/// unknown and they may be the application's only way to free space.
pub(super) fn needs_room(command: &command::Operation) -> bool {
    let command::Operation::Execute(execute) = command else { return false };
    let mutation = execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref());
    match mutation {
        Some(Write(write)) => write.kind() != WriteKind::WriteDelete,
        other => matches!(other, Some(Put(_) | PutBatch(_) | Append(_) | Cas(_))),
    }
}
