//! Spreads the leaders of a cluster's groups evenly over its machines.
//!
//! A leader does most of its group's work, and a rolling restart tends to leave all leaders on the machine that was restarted
//! first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use crate::members::transfer_leadership;
use crate::status::{ClusterStatus, Node, behind};
use crate::{Cluster, Connection, Error, ErrorKind, Reporter};
use eraft_base::types::{GroupId, NodeId};
use eraft_proto::admin::Status;
use eraft_proto::status::{MemberRole, NodeRole};

/// A group takes no writes while its next leader catches up, so a member that lacks more entries is not chosen.
const BEHIND_MAX: u64 = 1_000;

/// The leadership transfers after which the machines lead as equal numbers of groups as their members allow.
///
/// Nodes whose addresses have the same host count as one machine. Serialized fields may be added but are never renamed.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct LeaderPlan {
    /// The machines that have a node of the controllers or of a joined group.
    pub machines: Vec<MachineLeaders>,
    /// At most one transfer for each group.
    pub transfers: Vec<LeaderTransfer>,
    /// The groups that have no leader, and are therefore left out. `None` stands for the controllers.
    pub leaderless: Vec<Option<GroupId>>,
}

/// The number of groups that one machine leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MachineLeaders {
    /// The host in the addresses of the machine's nodes.
    pub host: String,
    /// The number before the transfers.
    pub now: usize,
    /// The number after the transfers.
    pub after: usize,
}

/// A planned change of a group's leader.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct LeaderTransfer {
    /// The shard group, or `None` for the controllers.
    pub group: Option<GroupId>,
    /// The address of the current leader.
    pub from: String,
    /// The address of the new leader.
    pub to: String,
    /// The ID of the new leader.
    pub to_id: u64,
    #[serde(skip)]
    members: BTreeMap<NodeId, String>,
}

/// A group that has a leader.
struct Led<'a> {
    members: Vec<&'a Node>,
    /// The leader, followed by the members that can take over.
    candidates: Vec<&'a Node>,
}

impl<'a> Led<'a> {
    fn of(members: Vec<&'a Node>) -> Option<Self> {
        let answers = || members.iter().filter_map(|node| Some((*node, node.status()?)));
        let leaders =
            answers().filter(|(_, status)| status.is(NodeRole::Leader) && status.fenced_by.is_none());
        let (leader, of_leader) = leaders.max_by_key(|(_, status)| status.term)?;
        let successors = answers().filter(|(_, status)| can_take_over(status, of_leader));
        let candidates = std::iter::once(leader).chain(successors.map(|(node, _)| node)).collect();
        Some(Self { members, candidates })
    }
}

/// Whether the member with `status` could become the leader immediately, and would remain it.
fn can_take_over(status: &Status, leader: &Status) -> bool {
    let is_drained = status.process.as_ref().is_some_and(|process| process.drained);
    let is_healthy = status.is(NodeRole::Follower) && status.fenced_by.is_none() && status.no_room.is_empty();
    let member = leader.members.iter().find(|member| member.id == status.node_id);
    let is_current_voter = member.is_some_and(|member| {
        member.is(MemberRole::Voter)
            && member.answers
            && !member.closed
            && !member.slow
            && behind(member, leader) <= BEHIND_MAX
    });
    is_healthy && !is_drained && is_current_voter
}

impl LeaderPlan {
    /// Plans the transfers. The plan is empty if no machine could pass a leadership to one that has at least two fewer.
    pub fn new(status: &ClusterStatus) -> Self {
        Self::with_machines(status, |node| node.host().to_owned())
    }

    /// Like [`Self::new`], with the machine of each node.
    pub fn with_machines(status: &ClusterStatus, machine_of: impl Fn(&Node) -> String) -> Self {
        let has_left = |group: GroupId| status.config.as_ref().is_some_and(|it| it.left.contains_key(&group));
        let mut members: BTreeMap<Option<GroupId>, Vec<&Node>> = BTreeMap::new();
        for node in status.nodes.iter().filter(|node| !node.group.is_some_and(has_left)) {
            members.entry(node.group).or_default().push(node);
        }
        let hosts: BTreeSet<String> = members.values().flatten().map(|node| machine_of(node)).collect();
        let (mut groups, mut leaderless) = (Vec::new(), Vec::new());
        // The reverse order puts the controllers last.
        for (id, members) in members.into_iter().rev() {
            match Led::of(members) {
                Some(group) => groups.push(group),
                None => leaderless.push(id),
            }
        }
        let choices: Vec<Vec<String>> = groups
            .iter()
            .map(|group| group.candidates.iter().map(|node| machine_of(node)).collect())
            .collect();
        // The controllers' leader has little work, so it must not displace that of a shard group.
        let shard_groups = groups.iter().filter(|group| group.members[0].group.is_some()).count();
        let mut chosen = vec![0; groups.len()];
        spread(&choices[..shard_groups], &mut chosen[..shard_groups], 0);
        spread(&choices, &mut chosen, shard_groups);

        let (now, after) =
            (leaders_of_machines(&choices, &vec![0; groups.len()]), leaders_of_machines(&choices, &chosen));
        let count = |leaders: &BTreeMap<&String, usize>, host| leaders.get(host).copied().unwrap_or_default();
        let machines = hosts.iter().map(|host| MachineLeaders {
            host: host.clone(),
            now: count(&now, host),
            after: count(&after, host),
        });
        let transfers =
            groups.iter().zip(&chosen).filter(|(_, choice)| **choice != 0).map(|(group, choice)| {
                let [from, to] = [0, *choice].map(|index| group.candidates[index]);
                let members =
                    group.members.iter().map(|node| (NodeId(node.id), node.address.clone())).collect();
                LeaderTransfer {
                    group: from.group,
                    from: from.address.clone(),
                    to: to.address.clone(),
                    to_id: to.id,
                    members,
                }
            });
        leaderless.reverse();
        Self { machines: machines.collect(), transfers: transfers.rev().collect(), leaderless }
    }

    /// Makes the transfers one after another. Each pauses its group's writes for a few round trips.
    ///
    /// A failed transfer is reported as a warning, and does not stop the others. The error then has the kind of the first
    /// failure. It is always safe to make and apply a new plan.
    pub async fn apply(&self, connection: &Connection, reporter: &Reporter) -> Result<(), Error> {
        let mut failures = Vec::new();
        for transfer in &self.transfers {
            connection.before_action.reached().await;
            if let Err(error) = transfer.apply(connection).await {
                reporter.warn(&format!(
                    "cannot transfer a leadership from {} to {}: {error}",
                    transfer.from, transfer.to
                ));
                failures.push(error.kind);
            }
        }
        let Some(kind) = failures.first() else { return Ok(()) };
        let (failed, planned) = (failures.len(), self.transfers.len());
        let message = format!(
            "rebalance leaders: {failed} of {planned} transfers failed; check `eraft status` and try again"
        );
        Err(Error::new(*kind, message))
    }
}

impl LeaderTransfer {
    async fn apply(&self, cluster: &Connection) -> Result<(), Error> {
        let members = Cluster::numbered(self.members.clone());
        let mut group = cluster.clone();
        group.nodes = members.map_err(|error| Error::new(ErrorKind::Refused, error.to_string()))?;
        group.is_sharded = false;
        transfer_leadership(&group, NodeId(self.to_id)).await.map(drop)
    }
}

/// Counts the leaders on each machine. Group `g` is led from the machine `choices[g][chosen[g]]`.
fn leaders_of_machines<'a, M: Ord>(choices: &'a [Vec<M>], chosen: &[usize]) -> BTreeMap<&'a M, usize> {
    let mut leaders = BTreeMap::new();
    for (machines, choice) in choices.iter().zip(chosen) {
        *leaders.entry(&machines[*choice]).or_default() += 1;
    }
    leaders
}

/// Changes the choices of the groups from `first_movable` on, until the machines' numbers of leaders are as even as possible.
///
/// Each round lowers the sum of the squares of these numbers, so the loop ends. An assignment without an improving chain is
/// optimal (Harvey, Ladner, Lovász and Tamir, "Semi-matchings for bipartite graphs and load balancing", 2003).
fn spread<M: Ord>(choices: &[Vec<M>], chosen: &mut [usize], first_movable: usize) {
    loop {
        let leaders = leaders_of_machines(choices, chosen);
        let mut busiest_first: Vec<&M> = leaders.keys().copied().collect();
        busiest_first.sort_by_key(|machine| std::cmp::Reverse(leaders[machine]));
        let mut movable: BTreeMap<&M, Vec<usize>> = BTreeMap::new();
        for group in first_movable..choices.len() {
            movable.entry(&choices[group][chosen[group]]).or_default().push(group);
        }
        let chain =
            busiest_first.into_iter().find_map(|from| improving_chain(choices, &leaders, &movable, from));
        let Some(chain) = chain else { return };
        for (group, choice) in chain {
            chosen[group] = choice;
        }
    }
}

/// Searches breadth first for transfers that pass one leadership from the machine `from`, possibly through others, to a machine with
/// at least two fewer. Returns each group with its new choice. `movable` has the groups that each machine can pass on.
fn improving_chain<'a, M: Ord>(
    choices: &'a [Vec<M>],
    leaders: &BTreeMap<&M, usize>,
    movable: &BTreeMap<&M, Vec<usize>>,
    from: &'a M,
) -> Option<Vec<(usize, usize)>> {
    let count = |machine: &M| leaders.get(machine).copied().unwrap_or_default();
    let mut reached = BTreeSet::from([from]);
    let mut queue = VecDeque::from([(from, Vec::new())]);
    while let Some((machine, chain)) = queue.pop_front() {
        if count(machine) + 2 <= count(from) {
            return Some(chain);
        }
        let groups = movable.get(machine).into_iter().flatten();
        let mut steps: Vec<(usize, usize)> =
            groups.flat_map(|group| (0..choices[*group].len()).map(|choice| (*group, choice))).collect();
        // Preferring the least busy machine avoids transfers that a later round would have to pass on.
        steps.sort_by_key(|(group, choice)| count(&choices[*group][*choice]));
        for (group, choice) in steps {
            if reached.insert(&choices[group][choice]) {
                queue.push_back((&choices[group][choice], [&chain[..], &[(group, choice)]].concat()));
            }
        }
    }
    None
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unevenness(choices: &[Vec<u8>], chosen: &[usize]) -> usize {
        leaders_of_machines(choices, chosen).values().map(|leaders| leaders * leaders).sum()
    }

    fn least_unevenness(choices: &[Vec<u8>], chosen: &[usize]) -> usize {
        let Some(machines) = choices.get(chosen.len()) else { return unevenness(choices, chosen) };
        (0..machines.len())
            .map(|choice| least_unevenness(choices, &[chosen, &[choice]].concat()))
            .min()
            .unwrap()
    }

    proptest! {
        #[test]
        fn spread_is_as_even_as_an_exhaustive_search_and_leaves_an_even_cluster_alone(
            choices in prop::collection::vec(prop::collection::vec(0..5_u8, 1..=3), 0..7),
        ) {
            let (before, least) = (vec![0; choices.len()], least_unevenness(&choices, &[]));
            let mut chosen = before.clone();
            spread(&choices, &mut chosen, 0);
            prop_assert_eq!(unevenness(&choices, &chosen), least);
            prop_assert_eq!(chosen == before, unevenness(&choices, &before) == least);
        }
    }
}
