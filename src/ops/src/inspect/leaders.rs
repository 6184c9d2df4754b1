//! Detects a machine that leads far more than its share of the groups.

use super::finding::Finding;
use super::finding::Severity::Advice;
use super::groups::{RaftGroup, placement};
use crate::leaders::{LeaderPlan, MachineLeaders};
use crate::status::ClusterStatus;

/// A machine is reported if it leads at least this many times its share, and at least this many groups more.
const EXCESS_MIN: usize = 2;

/// A machine's share is what `rebalance leaders` would leave it, so the finding always has a remedy.
pub(super) fn check(found: &ClusterStatus, groups: &[RaftGroup<'_>]) -> Option<Finding> {
    let machines = LeaderPlan::new(found).machines;
    let total: usize = machines.iter().map(|machine| machine.now).sum();
    let is_excessive = |it: &MachineLeaders| it.now >= (it.after * EXCESS_MIN).max(it.after + EXCESS_MIN);
    let busiest = machines.into_iter().filter(is_excessive).max_by_key(|machine| machine.now)?;
    let MachineLeaders { host, now, after } = busiest;
    let what = format!("the machine {host} leads {now} of {total} groups, but its share is {after}");
    let why = "a leader does most of its group's work, and the failure of this machine would cause an election in all of these groups";
    let command = placement(&["rebalance", "leaders", "--apply"], &groups.first()?.ctrlers);
    Some(Finding::new(Advice, "leaders", what, why, "spread the leaders over the machines").command(command))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::inspect::check;
    use crate::inspect::tests::nodes;
    use crate::status::Node;
    use eraft_base::types::GroupId;
    use eraft_node::replica::Service;
    use eraft_proto::admin::Status;

    /// Controllers and `groups` shard groups whose node N runs on the machine `mN`. Node 1 leads each.
    fn cluster(groups: u64, change: impl Fn(u64, &mut Option<Status>)) -> ClusterStatus {
        let services =
            std::iter::once(Service::Ctrler).chain((100..100 + groups).map(GroupId).map(Service::Shard));
        let mut all: Vec<Node> = services.flat_map(|service| nodes(service, 3, &change)).collect();
        all.iter_mut()
            .for_each(|node| node.address = node.address.replace("127.0.0.1", &format!("m{}", node.id)));
        ClusterStatus::new(None, all)
    }

    fn after(plan: &LeaderPlan) -> Vec<usize> {
        plan.machines.iter().map(|machine| machine.after).collect()
    }

    #[test]
    fn leader_plan_evens_out_the_machines_with_the_fewest_transfers() {
        let plan = LeaderPlan::new(&cluster(5, |_, _| {}));
        assert_eq!((after(&plan), plan.transfers.len()), (vec![2, 2, 2], 4));
    }

    #[test]
    fn leader_plan_gives_each_machine_a_shard_group_before_it_counts_the_controllers() {
        let plan = LeaderPlan::new(&cluster(3, |_, _| {}));
        let moved: BTreeSet<_> = plan.transfers.iter().map(|it| (it.group.is_some(), it.to_id)).collect();
        assert_eq!(moved, [(true, 2), (true, 3)].into());
    }

    #[test]
    fn leader_plan_avoids_members_that_cannot_take_over() {
        type Change = fn(u64, &mut Status);
        let changes: [Change; 8] = [
            |id, status| status.process.as_mut().unwrap().drained = id == 3,
            |id, status| status.no_room = if id == 3 { "low on disk space" } else { "" }.to_owned(),
            |id, status| status.role = if id == 3 { "waiting" } else { &status.role }.to_owned(),
            |_, status| status.members[2].role = "learner".to_owned(),
            |_, status| status.members[2].answers = false,
            |_, status| status.members[2].closed = true,
            |_, status| status.members[2].slow = true,
            |_, status| (status.log_last, status.members[1].matched) = (5_000, 5_000),
        ];
        for change in changes {
            let status = cluster(3, |id, status| change(id, status.as_mut().unwrap()));
            assert_eq!(after(&LeaderPlan::new(&status)), [2, 2, 0]);
        }
        let without =
            |offline| LeaderPlan::new(&cluster(1, |id, status| drop(status.take_if(|_| id == offline))));
        assert_eq!(after(&without(2)), [1, 0, 1]);
        assert_eq!(without(1).leaderless, [None, Some(GroupId(100))]);
    }

    #[test]
    fn inspect_reports_only_a_machine_that_leads_far_more_than_its_share() {
        let finding = |status: &ClusterStatus| {
            check(status).into_iter().find(|it| it.check == "leaders").map(|it| it.what)
        };
        assert_eq!(
            finding(&cluster(4, |_, _| {})).unwrap(),
            "the machine m1 leads 5 of 5 groups, but its share is 2"
        );
        assert_eq!(finding(&cluster(1, |_, _| {})), None);
        let others_drained = |id, status: &mut Option<Status>| {
            status.as_mut().unwrap().process.as_mut().unwrap().drained = id != 1;
        };
        assert_eq!(finding(&cluster(4, others_drained)), None);
    }
}
