//! Decides which commands a group admits while it is at its quota, low on disk space, or at the bound of its idempotency records.

use bytes::Bytes;

use super::services::NodePipeline;
use super::writes::mutation_of;
use crate::replica::{Decision, Denial};
use crate::service::Refusal;
use crate::service::pipeline::replies::{denied, refusal_of};
use eraft_base::errors::ErrorCode;
use eraft_base::types::{Index, Position, ShardId, Term};
use eraft_env::timers::Moment;
use eraft_machine::txn::{operations_of, transaction_of};
use eraft_proto::kv as pb;
use eraft_proto::kv::mutation::Operation::{Append, Cas, Put, PutBatch, Step, Write};
use eraft_proto::kv::{RefusedReason, WriteKind, command, done, mutation_result};
use eraft_proto::txn::Action;
use eraft_proto::txn::step::Kind;

/// The index of a dry run. A result that was recorded earlier has less than half of it, in any shard.
const DRY_RUN: Index = Index(1 << 62);

/// Whether a command may grow the state. False for the commands of a custom application, because their effect is
/// unknown and they may be the application's only way to free space.
fn needs_room(command: &command::Operation) -> bool {
    match mutation_of(command) {
        None => {
            matches!(command, command::Operation::Step(step) if matches!(step.kind, Some(Kind::Acquire(_))))
        }
        Some(Write(write)) => write.kind() != WriteKind::WriteDelete,
        Some(Step(step)) => {
            let mut operations = transaction_of(step).into_iter().flat_map(operations_of);
            matches!(step.kind, Some(Kind::Grant(_)))
                || operations
                    .any(|it| matches!(it.action(), Action::Put | Action::PutKeepTtl | Action::Append))
        }
        other => matches!(other, Some(Put(_) | PutBatch(_) | Append(_) | Cas(_))),
    }
}

fn has_idempotency_key(command: &command::Operation) -> bool {
    match mutation_of(command) {
        // The transaction was admitted when it was prepared.
        Some(Step(step)) if matches!(step.kind, Some(Kind::Decide(_))) => false,
        Some(Step(step)) => step.idempotency.is_some(),
        other => matches!(other, Some(Write(write)) if write.idempotency.is_some()),
    }
}

/// A write that the group rejects, unless it turns out to be a retry.
pub(crate) struct Blocked {
    refusal: Refusal,
    has_idempotency_key: bool,
}

impl NodePipeline {
    /// Whether `command` has to wait until this leader, which has just started, knows the size of its idempotency records.
    pub(crate) fn awaits_records(&self, command: &command::Operation) -> bool {
        self.services.records.is_counting()
            && has_idempotency_key(command)
            && self.handle.leadership().term().is_some()
    }

    /// Returns `None` if the group has the space for `command`, or the command needs none.
    pub(crate) fn blocked(&self, command: &command::Operation) -> Option<Blocked> {
        let has_idempotency_key = has_idempotency_key(command);
        let (code, full) = match self.handle.full() {
            Some(full) if needs_room(command) => {
                (if full.is_disk { ErrorCode::DiskSpaceLow } else { ErrorCode::QuotaExceeded }, full)
            }
            full if has_idempotency_key => {
                let (quota, is_disk) = (self.handle.options().quota_bytes, full.is_some_and(|it| it.is_disk));
                (ErrorCode::QuotaExceeded, self.services.records.full(quota, is_disk)?)
            }
            _ => return None,
        };
        let refusal = Refusal::new(RefusedReason::RefusedFull, full.why).with_code(code);
        Some(Blocked { refusal, has_idempotency_key })
    }

    /// Returns the refusal of the request `id`, unless a dry run shows that its `entry` would write no key. A retry must get
    /// the first result, and a write to a shard that has moved must be redirected.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    pub(crate) async fn admit_blocked(
        &self,
        id: u64,
        Blocked { refusal, has_idempotency_key }: Blocked,
        entry: Bytes,
        shard: Option<ShardId>,
        deadline: Moment,
    ) -> Result<(), pb::Reply> {
        // An earlier leader may have committed the first attempt.
        let barrier = self.machine.time_query(shard).unwrap_or_else(|| self.machine.status_query());
        if let Decision::Refused(denial) = self.handle.query_erased(barrier, false, deadline).await {
            return Err(denied(id, &denial));
        }
        let (machine, at) = (self.machine.clone(), Position { index: DRY_RUN, term: Term(0) });
        let reply = self.handle.inspect(move |view| Ok(machine.apply(view, at, &entry)?.1)).await;
        let writes_nothing = match self.machine.told(reply.ok_or_else(|| denied(id, &Denial::Unhealthy))?) {
            Ok(done::Result::Mutation(result)) => {
                result.index < DRY_RUN.0 / 2
                    || matches!(result.result, Some(mutation_result::Result::IdempotencyKeyReused(_)))
            }
            Ok(_) => false,
            Err(refused) => match refused.reason {
                RefusedReason::RefusedElsewhere | RefusedReason::RefusedNotArrived => true,
                // The client repeats the write in a new session, where the key may have a result.
                RefusedReason::RefusedSessionExpired => has_idempotency_key,
                _ => false,
            },
        };
        if writes_nothing { Ok(()) } else { Err(refusal_of(id, refusal)) }
    }
}
