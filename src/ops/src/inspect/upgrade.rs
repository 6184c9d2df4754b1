//! The state of an upgrade, and the checks of a hold.

use std::time::Duration;

use serde::Serialize;

use super::finding::Finding;
use super::finding::Severity::{Advice, Warning};
use super::groups::{RaftGroup, groups, listed};
use crate::status::{ClusterStatus, Node};
use crate::text::command_line;
use eraft_proto::admin::Status;

/// A hold has probably been forgotten once all nodes have run the new release for this long.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The state of a cluster's upgrade, according to the nodes that respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UpgradeState {
    /// No node runs a later release than its group has recorded.
    None,
    /// Each group finishes the upgrade as soon as all of its members run the new release.
    InProgress,
    /// A node holds the upgrade.
    Held,
}

/// Returns the state of the cluster's upgrade.
pub fn upgrade_state(found: &ClusterStatus) -> UpgradeState {
    let groups = groups(found);
    let ahead: Vec<_> = groups.iter().flat_map(nodes_ahead).collect();
    if ahead.iter().any(|(_, status)| status.holds_upgrade) {
        UpgradeState::Held
    } else if ahead.is_empty() {
        UpgradeState::None
    } else {
        UpgradeState::InProgress
    }
}

/// Describes a held upgrade and its gaps in one line.
pub fn hold_notice(found: &ClusterStatus) -> Option<String> {
    let parts: Vec<String> = check(&groups(found)).into_iter().map(|finding| finding.what).collect();
    (!parts.is_empty()).then(|| format!("{}; `eraft upgrade finish` ends the hold", parts.join("; ")))
}

/// The nodes that run a later release than their group has recorded.
fn nodes_ahead<'a>(group: &RaftGroup<'a>) -> Vec<(&'a Node, &'a Status)> {
    let recorded = group.log_version();
    group.answers().filter(|(_, status)| status.log_version_max > recorded).collect()
}

/// Reports a held upgrade, and the groups and nodes that the hold does not cover.
pub(super) fn check(groups: &[RaftGroup<'_>]) -> Vec<Finding> {
    let ahead: Vec<_> = groups.iter().flat_map(nodes_ahead).collect();
    let holders = ahead.iter().map(|(_, status)| *status).filter(|status| status.holds_upgrade);
    let Some(newest) = holders.max_by_key(|status| status.log_version_max) else { return Vec::new() };
    let flag = if groups[0].service == "ctrler" { "--ctrlers" } else { "--cluster" };
    let finish = command_line(["eraft", "upgrade", "finish", flag, &groups[0].cluster()]);
    let mut all = vec![held(groups, newest).command(&finish)];

    // A group that has left need not return to the previous release.
    let joined = groups.iter().filter(|group| !group.has_left);
    let finished: Vec<_> = joined.filter(|group| group.log_version() >= newest.log_version_max).collect();
    if !finished.is_empty() {
        let what = format!(
            "the upgrade is already finished in {}",
            listed(finished.iter().map(|group| group.name()))
        );
        let why = "those nodes cannot return to the previous release, so the cluster cannot be rolled back";
        let finding =
            Finding::new(Warning, "upgrade", what, why, "finish the upgrade in the other groups too");
        all.push(finding.command(finish));
    }
    let unheld: Vec<_> = ahead.iter().filter(|(_, status)| !status.holds_upgrade).collect();
    if !unheld.is_empty() {
        let what = format!("the hold is missing on {}", listed(unheld.iter().map(|(node, _)| node.name())));
        let why = "these nodes have not learned of a hold from their group, and a group without one finishes the upgrade with the \
                   restart of its last member";
        all.push(Finding::new(
            Warning,
            "upgrade",
            what,
            why,
            "restart those nodes with the hold; see docs/operate/UPGRADING.md#upgrading-with-a-hold",
        ));
    }
    all
}

/// Reports the hold of the upgrade to the release of the node `newest`.
fn held(groups: &[RaftGroup<'_>], newest: &Status) -> Finding {
    let statuses: Vec<&Status> =
        groups.iter().flat_map(RaftGroup::answers).map(|(_, status)| status).collect();
    let is_upgraded = |status: &Status| status.log_version_max >= newest.log_version_max;
    let upgraded = statuses.iter().filter(|status| is_upgraded(status)).count();
    let nodes: usize = groups.iter().map(|group| group.nodes.len()).sum();
    let what =
        format!("the upgrade to {} is held, with {upgraded} of {nodes} nodes upgraded", newest.version);

    let running =
        |status: &Status| Duration::from_millis(status.process.as_ref().map_or(0, |it| it.running_ms));
    if statuses.iter().all(|status| is_upgraded(status) && running(status) >= FORGOTTEN_AFTER) {
        let why = "all nodes have run the new release for over a week, but features that need a new log version are still off";
        return Finding::new(Warning, "upgrade", what, why, "finish the upgrade; this cannot be undone");
    }
    let why =
        "each node can return to the previous release, and features that need a new log version are off";
    let remedy = "when all nodes run the new release and it works, finish the upgrade; this cannot be undone";
    Finding::new(Advice, "upgrade", what, why, remedy)
}

#[cfg(test)]
mod tests {
    use super::super::tests::sharded;
    use super::super::{Severity, check};
    use super::*;
    use eraft_proto::raft::Identities;

    /// A cluster whose shard nodes run a release with log version 12, and hold it unless `change` says otherwise.
    fn held_cluster(change: impl Fn(u64, u64, &mut Status)) -> ClusterStatus {
        sharded(|group, id, status| {
            let status = status.as_mut().unwrap();
            status.identities = Some(Identities { log_version: 11, ..Identities::default() });
            status.log_version_max = 12;
            status.holds_upgrade = true;
            change(group, id, status);
        })
    }

    fn record_new_version(status: &mut Status) {
        status.identities = Some(Identities { log_version: 12, ..Identities::default() });
        status.holds_upgrade = false;
    }

    fn severities(found: &ClusterStatus) -> Vec<Severity> {
        check(found).iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn hold_is_advice_until_all_nodes_have_run_the_release_for_a_week() {
        let running_for = |days: u64| {
            let mut found =
                held_cluster(|_, _, status| status.process.as_mut().unwrap().running_ms = days * 86_400_000);
            let with_old_controllers = severities(&found);
            found.nodes.drain(..3);
            let finding = super::check(&groups(&found)).remove(0);
            (with_old_controllers, finding.severity)
        };
        assert_eq!(running_for(6), (vec![Advice], Advice));
        assert_eq!(running_for(7), (vec![Advice], Warning));
    }

    /// Regression: a cluster that was rolled back as a whole after the finish looked healthy.
    #[test]
    fn check_warns_of_old_nodes_on_a_finished_upgrade_even_if_no_new_one_is_left() {
        let found = held_cluster(|_, _, status| {
            record_new_version(status);
            status.version = "0.1.7".to_owned();
            status.log_version_max = 0;
        });
        assert!(
            check(&found).iter().any(|finding| finding.what.contains("which its upgraded group rejects"))
        );
    }

    #[test]
    fn check_warns_of_nodes_and_groups_that_the_hold_does_not_cover() {
        let without_flag = held_cluster(|group, id, status| status.holds_upgrade = (group, id) != (100, 2));
        assert_eq!(severities(&without_flag), [Advice, Warning]);
        assert!(
            hold_notice(&without_flag)
                .unwrap()
                .contains("6 of 9 nodes upgraded; the hold is missing on g100/n2;")
        );
        let partly_finished = held_cluster(|group, _, status| {
            if group == 101 {
                record_new_version(status);
            }
        });
        assert_eq!(severities(&partly_finished), [Advice, Warning]);
        assert!(hold_notice(&partly_finished).unwrap().contains("already finished in group 101;"));
        let mut after_leave = groups(&partly_finished);
        after_leave[2].has_left = true;
        assert_eq!(super::check(&after_leave).len(), 1, "only the hold is left to report");
    }

    #[test]
    fn upgrade_state_follows_the_first_member_that_has_recorded_the_version() {
        assert_eq!(upgrade_state(&held_cluster(|_, _, _| {})), UpgradeState::Held);
        let unheld = held_cluster(|_, _, status| status.holds_upgrade = false);
        assert_eq!((upgrade_state(&unheld), severities(&unheld)), (UpgradeState::InProgress, vec![]));
        let finished = held_cluster(|_, id, status| {
            if id == 1 {
                record_new_version(status);
            }
        });
        assert_eq!((upgrade_state(&finished), severities(&finished)), (UpgradeState::None, vec![]));
    }
}
