//! The fault `ops.stall`: the operator's tools pause between their checks and their actions, as a suspended process would.
//!
//! The cluster changes meanwhile. The oracles of each tool check that its late action is refused or still right.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_env::BoxFuture;
use eraft_sim_cluster::world::World;
use madsim::time::sleep;

use super::{Admin, Order, POLL_EVERY};

/// The number of active faults.
#[derive(Clone, Default)]
pub(super) struct Stalls(Arc<AtomicU64>);

impl Stalls {
    /// Resolves once no fault is active.
    pub(super) fn pass(&self, world: &World) -> BoxFuture<()> {
        let active = self.0.clone();
        if active.load(Ordering::Relaxed) > 0 {
            world.watcher.note("operator", "operator.pauses", "between a check and its action");
        }
        Box::pin(async move {
            while active.load(Ordering::Relaxed) > 0 {
                sleep(POLL_EVERY).await;
            }
        })
    }
}

impl Admin {
    pub(super) async fn stall_for_a_while(self: Arc<Self>, order: Order) -> bool {
        self.stalls.0.fetch_add(1, Ordering::Relaxed);
        self.sleep_during_faults(order.duration).await;
        self.stalls.0.fetch_sub(1, Ordering::Relaxed);
        true
    }
}
