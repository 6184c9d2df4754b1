//! Drills of leases.

use eraft_proto::kv::{MutationResult, done, mutation_result, request};
use eraft_proto::txn::{Lease, StepResult, step::Kind};
use futures_util::future::join_all;

use super::Drill;
use super::replies::{Act, done};
use crate::drills::{Checked, ms, same};

/// The first renewal is sent alone. Those that wait for it share requests of up to 256 leases, and so share log entries.
pub(super) async fn batches_concurrent_renewals(drill: Drill) -> Checked {
    let servers = drill.servers(1).await;
    servers.script(|seen| {
        let Some(request::Operation::Step(step)) = &seen.request.operation else { return Act::Hold };
        let Some(Kind::Renew(renewed)) = &step.kind else { return Act::Hold };
        let leases =
            renewed.leases.iter().map(|id| Lease { id: *id, ttl_ms: *id, ..Lease::default() }).collect();
        let result =
            Some(mutation_result::Result::Step(Box::new(StepResult { leases, ..StepResult::default() })));
        done(done::Result::Mutation(MutationResult { result, index: 1 }))
    });
    let store = servers.store(1);
    let renewed = join_all((1..=300).map(|id| store.renew(format!("{id:x}").parse().expect("an ID")))).await;
    same("the times to live", renewed, (1..=300).map(|id| Ok(ms(id))).collect())?;
    same("the number of requests", servers.take().requests.len(), 3)
}
