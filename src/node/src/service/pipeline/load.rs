//! Decides which requests count as a shard's load. Autoscaling, rebalancing, `status` and the metrics all use this count.
//!
//! Every request for a shard counts once it has succeeded, unless it is exempted here. The matches have no wildcard, so a
//! new kind of request does not compile until it is classified.

use eraft_base::mutants::{Mutants, mutate};
use eraft_proto::kv::{Done, Reply, done, mutation, reply, request};
use eraft_proto::txn::Step;
use eraft_proto::txn::step::Kind;

/// Whether a request is load.
pub(crate) fn counts(operation: &request::Operation, mutants: Mutants) -> bool {
    use request::Operation::*;
    match operation {
        Get(_) | Scan(_) | Lookup(_) | Read(_) | Changes(_) | Poll(_) => true,
        Step(step) => step_counts(step, mutants),
        Execute(execute) => {
            match execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref()) {
                Some(mutation::Operation::Step(step)) => step_counts(step, mutants),
                _ => true,
            }
        }
        // A session is opened and closed for writes, which count.
        OpenSession(_) | CloseSession(_) => false,
        // Routing and migration.
        Members(_) | Query(_) | Report(_) | Advertise(_) | Pull(_) | Arrived(_) => false,
    }
}

fn step_counts(step: &Step, mutants: Mutants) -> bool {
    use Kind::*;
    let Some(kind) = &step.kind else { return false };
    match kind {
        Execute(_) | Prepare(_) | Acquire(_) => {
            mutate!(mutants, true, AutoscaleTransactionsNotCounted => false)
        }
        Grant(_) | Renew(_) | Revoke(_) => mutate!(mutants, true, AutoscaleLeasesNotCounted => false),
        // The later steps of a transaction or a revocation that has been counted.
        Decide(_) | Resolve(_) | Forget(_) | Heartbeat(_) | Release(_) | Remove(_) => false,
        // The housekeeping of leaders, backups and restores.
        Track(_) | Untrack(_) | Tick(_) | Hold(_) => false,
    }
}

/// Whether `reply` completes a request with a result. A watch's long poll that ends without news has none.
pub(crate) fn is_served(reply: &Reply) -> bool {
    let Some(reply::Outcome::Done(Done { result, .. })) = &reply.outcome else { return false };
    match result {
        Some(done::Result::Events(events)) => !events.events.is_empty(),
        Some(done::Result::Changes(changes)) => !changes.keys.is_empty(),
        _ => true,
    }
}
