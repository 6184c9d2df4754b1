//! The action `ops.leaders`: `eraft rebalance leaders`, as if the members with the same number shared a machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use eraft_ops::Reporter;
use eraft_ops::rebalance::LeaderPlan;
use eraft_ops::status::gather;
use eraft_sim_pure::oracles::ADMIN_LEADERS;

use super::{Admin, Order, ensure, while_operator};

impl Admin {
    pub(super) async fn rebalance_leaders(self: Arc<Self>, _: Order) -> bool {
        let connection = self.connect_to_cluster();
        let status = gather(&connection).await;
        let plan = LeaderPlan::with_machines(&status, |node| (node.id % 10).to_string());
        let groups = BTreeSet::from_iter(plan.transfers.iter().map(|transfer| transfer.group));
        let counts = Vec::from_iter(plan.machines.iter().map(|machine| [machine.now, machine.after]));
        let checked = ensure(groups.len() == plan.transfers.len() && is_improvement(&counts), || {
            format!(
                "the transfers {:?} would change the machines' numbers of leaders as follows: {counts:?}",
                plan.transfers
            )
        });
        self.world
            .verify(ADMIN_LEADERS, checked.err().map(|what| while_operator("rebalances the leaders", what)));
        plan.apply(&connection, &Reporter::default()).await.is_ok() && !plan.transfers.is_empty()
    }
}

/// admin.leaders: whether the leaders of each machine, before and after the transfers, have the same sum and are no less even.
fn is_improvement(counts: &[[usize; 2]]) -> bool {
    let sum = |side: usize, power| counts.iter().map(|count| count[side].pow(power)).sum::<usize>();
    sum(0, 1) == sum(1, 1) && sum(1, 2) <= sum(0, 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_improvement_rejects_a_lost_leader_and_a_less_even_spread() {
        assert!(is_improvement(&[[2, 1], [0, 1]]));
        assert!(!is_improvement(&[[2, 1], [0, 0]]) && !is_improvement(&[[1, 2], [1, 0]]));
    }
}
