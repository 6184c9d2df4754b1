//! Diagnoses problems in a cluster and suggests fixes.
//!
//! Each check is a function from a [`ClusterStatus`] to a list of findings. The dashboard shows the same
//! findings.

mod behind;
mod epochs;
mod finding;
pub(crate) mod groups;
mod heat;
mod latency;
mod leaders;
mod machines;
mod members;
mod outsiders;
mod settings;
mod shards;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod transactions;
mod unconfirmed;
mod upgrade;

use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId};
use serde::Serialize;

pub use self::finding::TransientFilter;
pub use self::finding::{Finding, Severity};
use self::groups::RaftGroup;
pub use self::heat::requests;
pub use self::outsiders::outsider;
pub use self::settings::data_lost;
pub use self::upgrade::{UpgradeState, hold_notice, upgrade_state};
use crate::Connection;
use crate::status::{ClusterStatus, gather};

/// The polling interval while a finding may still be transient.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The value of [`Verdict::verdict`] if no finding needs an operator.
const HEALTHY: &str = "healthy";

/// The result of [`inspect`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The state of the cluster that the verdict is based on.
    pub status: ClusterStatus,
    /// The findings and their summary.
    pub verdict: Verdict,
}

/// Queries all nodes and runs all checks.
///
/// A transient condition, such as an election or a shard migration, is reported only if it makes no progress for
/// `patience`. The call polls the cluster for up to that long while such a condition exists.
pub async fn inspect(connection: &Connection, patience: Duration) -> Inspection {
    let clock = &connection.surroundings.clock;
    let (mut transients, mut started) = (TransientFilter::default(), None);
    loop {
        let status = gather(connection).await;
        let now = clock.now();
        let until = started.get_or_insert(now).after(patience);
        let (findings, is_pending) = transients.filter(check(&status), now, patience);
        if !is_pending || now >= until {
            return Inspection { verdict: Verdict::new(&status, findings), status };
        }
        clock.sleep(LOOK_EVERY.min(until.since(now))).await;
    }
}

/// The result of all checks. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Verdict {
    /// `healthy`, or the severity of the worst finding that needs an operator.
    pub verdict: &'static str,
    /// The verdict in one sentence.
    pub summary: String,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of nodes that responded.
    pub online: usize,
    /// The number of the latest config, if there are controllers and they respond.
    pub config: Option<ConfigNum>,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
}

/// Returns the member addresses of a group in the format of `--cluster`. `None` selects the controllers or the only group.
pub fn cluster_of(found: &ClusterStatus, group: Option<GroupId>) -> Option<String> {
    groups::groups(found).iter().find(|known| known.id == group).map(RaftGroup::cluster)
}

/// Runs all checks.
pub fn check(found: &ClusterStatus) -> Vec<Finding> {
    let groups = groups::groups(found);
    // A group that has left may be stopped. If its data is still needed, the shard checks report that.
    let mut all: Vec<Finding> =
        groups.iter().filter(|group| !group.has_left).flat_map(members::check).collect();
    all.extend(groups.iter().filter(|group| group.has_left).flat_map(members::migration_notices));
    all.extend(groups.iter().flat_map(unconfirmed::check));
    all.extend(shards::check(found, &groups));
    all.extend(groups.iter().flat_map(transactions::check));
    all.extend(groups.iter().filter(|group| !group.has_left).flat_map(latency::check));
    all.extend(settings::check(found, &groups));
    all.extend(upgrade::check(&groups));
    all.extend(heat::check(found, &groups));
    all.extend(leaders::check(found, &groups));
    all.extend(machines::check(&found.nodes));
    all.extend(space::snapshots(&found.nodes));
    all
}

/// Runs the checks that need only a single node's own status.
pub fn check_node(found: &ClusterStatus) -> Vec<Finding> {
    let mut all: Vec<Finding> = groups::groups(found).iter().flat_map(members::check_own).collect();
    all.extend(groups::groups(found).iter().flat_map(unconfirmed::check));
    all.extend(groups::groups(found).iter().flat_map(latency::check));
    all.extend(machines::check(&found.nodes));
    all.extend(space::snapshots(&found.nodes));
    all.sort_by_key(|finding| finding.severity);
    all
}

impl Verdict {
    /// Whether no finding needs an operator. There may still be advice.
    pub fn is_healthy(&self) -> bool {
        self.verdict == HEALTHY
    }

    /// Summarizes the reportable `findings`.
    pub fn new(found: &ClusterStatus, findings: Vec<Finding>) -> Self {
        let needing = findings.iter().filter(|finding| finding.severity.needs_action());
        let (worst, count) = (needing.clone().next(), needing.count());
        let online = found.nodes.iter().filter(|node| node.online()).count();
        let nodes = found.nodes.len();
        let there = match (online, nodes) {
            (0, 1) => "the node is offline".to_owned(),
            (_, 1) => "the node is online".to_owned(),
            _ => format!("{online} of {nodes} nodes online"),
        };
        let summary = match (&worst, &found.config) {
            (Some(_), _) if count == 1 => format!("1 finding needs attention; {there}"),
            (Some(_), _) => format!("{count} findings need attention; {there}"),
            (None, Some(config)) => {
                let (groups, shards) = (config.groups.len(), config.shards.len());
                format!(
                    "healthy: {there}, {groups} group{} {shards} shards",
                    if groups == 1 { " serves" } else { "s serve" }
                )
            }
            (None, None) => format!("healthy: {there}"),
        };
        let verdict = worst.map_or(HEALTHY, |finding| finding.severity.as_str());
        let config = found.config.as_ref().map(|config| config.num);
        Self { verdict, summary, nodes, online, config, findings }
    }
}
