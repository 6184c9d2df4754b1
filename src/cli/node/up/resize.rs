//! Resizes the groups of a running cluster to `--nodes`, with the same steps as `eraft member add` and `remove`.
//!
//! Each step is derived from the group's state, so the next start resumes an interrupted resize.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::layout::{Name, RaftGroup, remember};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::operations::reporter;
use crate::cli::common::output::note;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_ops::members::{Group, names};
use eraft_proto::admin::{ChangeRequest, MemberStatus, Status};
use eraft_proto::status::MemberRole;

/// The most time that a group may be without a leader, or busy with another change.
const PATIENCE: Duration = Duration::from_secs(30);

/// An order to the loop that starts and stops the processes.
#[derive(Clone, Debug)]
pub(super) enum Order {
    /// Starts a node. `cluster` is what it is told of its group.
    Start { name: Name, address: SocketAddr, cluster: String },
    /// Stops a node that has left its group.
    Stop(Name),
}

/// An order, and the channel for its outcome.
pub(super) type Ordered = (Order, oneshot::Sender<Result<(), Failure>>);

/// What is needed to change the groups.
pub(super) struct Resizing<'a> {
    pub orders: mpsc::Sender<Ordered>,
    pub data: &'a Path,
    pub cluster_id: &'a str,
    pub around: &'a Env,
}

/// The step that a group needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// These nodes run and are no members. They are stopped.
    Stop(Vec<NodeId>),
    /// These members leave.
    Remove(Vec<u64>),
    /// This member gets a vote once it has the data.
    Promote(u64),
    /// A node is added.
    Add,
    /// The group has its size.
    Done,
}

/// Returns the step that brings the group in `status` nearer to `size` voters. Of its members, `up` runs those in `group.nodes`.
fn next(group: &RaftGroup, status: &Status, size: usize) -> Step {
    let runs = |member: &&MemberStatus| group.nodes.contains_key(&NodeId(member.id));
    let is_member = |node: &NodeId| status.members.iter().any(|member| member.id == node.0);
    let others: Vec<NodeId> = group.nodes.keys().copied().filter(|node| !is_member(node)).collect();
    if !others.is_empty() {
        return Step::Stop(others);
    }
    let (newcomers, mut voters): (Vec<_>, Vec<_>) =
        status.members.iter().partition(|member| member.is_any(&[MemberRole::Awaited, MemberRole::Learner]));
    // An interrupted run may have added a member and not started it.
    let lost: Vec<u64> =
        newcomers.iter().filter(|m| m.is(MemberRole::Awaited) && !runs(m)).map(|member| member.id).collect();
    if !lost.is_empty() {
        return Step::Remove(lost);
    }
    if let Some(member) = newcomers.into_iter().find(runs) {
        return Step::Promote(member.id);
    }
    // Those that `up` does not run leave first, and then the latest.
    voters.sort_by_key(|member| (runs(member), Reverse(member.id)));
    match voters.len() {
        len if len > size => {
            let mut leaving: Vec<u64> = voters[..len - size].iter().map(|member| member.id).collect();
            leaving.sort_unstable();
            Step::Remove(leaving)
        }
        len if len < size => Step::Add,
        _ => Step::Done,
    }
}

impl Resizing<'_> {
    /// Brings the group at `place` in `groups` to `size` voters.
    pub(super) async fn resize(
        &self,
        groups: &mut [RaftGroup],
        place: usize,
        size: usize,
    ) -> Result<(), Failure> {
        let service = groups[place].service;
        let known = groups[place].nodes.values().copied().collect();
        let mut control =
            Group::at(known, self.cluster_id.to_owned(), PATIENCE, self.around.clone(), reporter());
        loop {
            let status = control.settled().await?;
            if let Some(node) = not_recorded(&groups[place], &status) {
                control.wait(&format!("waiting for the group to record the new address of {node}")).await;
                continue;
            }
            match next(&groups[place], &status, size) {
                Step::Done => return Ok(()),
                Step::Stop(nodes) => self.part_with(groups, place, &nodes).await?,
                Step::Remove(ids) => {
                    control.change(ChangeRequest { remove: ids.clone(), ..ChangeRequest::default() }).await?;
                    control.settled().await?;
                    let was = if ids.len() == 1 { "was" } else { "were" };
                    note(&format!(
                        "{service}: {} {was} removed; the data of removed nodes is no longer needed",
                        names(&ids)
                    ));
                    let nodes = ids.into_iter().map(NodeId);
                    let nodes: Vec<NodeId> =
                        nodes.filter(|node| groups[place].nodes.contains_key(node)).collect();
                    self.part_with(groups, place, &nodes).await?;
                }
                Step::Promote(id) => {
                    let starts = |_: &MemberStatus, _: &Status| {
                        format!("{service}: waiting for {} to start", NodeId(id))
                    };
                    control.caught_up(id, " before it becomes a voter", starts).await?;
                    control.change(ChangeRequest { promote: vec![id], ..ChangeRequest::default() }).await?;
                    control.settled().await?;
                    note(&format!("{service}: {} is a voter", NodeId(id)));
                }
                Step::Add => {
                    let free = &mut groups[place].free;
                    if free.is_empty() {
                        let message = format!("{service}: no address is available for another node");
                        return Err(Failure::new(Code::Internal, message));
                    }
                    let address = free.remove(0);
                    let add = ChangeRequest { add: address.to_string(), ..ChangeRequest::default() };
                    let id = NodeId(control.change(add).await?);
                    groups[place].nodes.insert(id, address);
                    remember(self.data, groups)?;
                    let cluster = groups[place].cluster().to_string();
                    self.order(Order::Start { name: Name { service, id }, address, cluster }).await?;
                }
            }
        }
    }

    /// Stops `nodes`, which are no members of their group any more.
    async fn part_with(
        &self,
        groups: &mut [RaftGroup],
        place: usize,
        nodes: &[NodeId],
    ) -> Result<(), Failure> {
        let service = groups[place].service;
        for id in nodes.iter().copied() {
            self.order(Order::Stop(Name { service, id })).await?;
            let address = groups[place].nodes.remove(&id);
            groups[place].free.extend(address);
        }
        remember(self.data, groups)
    }

    async fn order(&self, order: Order) -> Result<(), Failure> {
        let stopping = || Failure::new(Code::Unavailable, "the cluster is shutting down");
        let (done, outcome) = oneshot::channel();
        self.orders.send((order, done)).await.map_err(|_| stopping())?;
        outcome.await.map_err(|_| stopping())?
    }
}

/// A member that has said that it is at another address than the group has recorded. Until that is recorded, the same
/// address may stand for two members.
fn not_recorded(group: &RaftGroup, status: &Status) -> Option<NodeId> {
    let is_elsewhere = |member: &&MemberStatus| {
        let address = group.nodes.get(&NodeId(member.id)).map(ToString::to_string);
        member.answers && address.is_some_and(|address| address != member.address)
    };
    status.members.iter().find(is_elsewhere).map(|member| NodeId(member.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_node::replica::Service;

    /// A group of which `up` runs the nodes `runs`, and its members with their roles.
    fn step(runs: &[u64], members: &[(u64, &str)], size: usize) -> Step {
        let address = |id: u64| SocketAddr::from(([127, 0, 0, 1], 5000 + id as u16));
        let nodes = runs.iter().map(|id| (NodeId(*id), address(*id))).collect();
        let group = RaftGroup { service: Service::Kv, nodes, free: Vec::new() };
        let member = |(id, role): &(u64, &str)| MemberStatus {
            id: *id,
            role: (*role).to_owned(),
            ..MemberStatus::default()
        };
        let status = Status { members: members.iter().map(member).collect(), ..Status::default() };
        next(&group, &status, size)
    }

    #[test]
    fn a_group_grows_and_shrinks_step_by_step_and_goes_on_after_an_interruption() {
        let three = [(1, "voter"), (2, "voter"), (3, "voter")];
        assert_eq!(step(&[1, 2, 3], &three, 3), Step::Done);
        assert_eq!(step(&[1, 2, 3], &three, 4), Step::Add);
        assert_eq!(step(&[1, 2, 3], &three, 1), Step::Remove(vec![2, 3]));
        assert_eq!(step(&[2, 3], &three, 1), Step::Remove(vec![1, 3]), "n1 runs elsewhere, or nowhere");
        let added = [(1, "voter"), (2, "awaited")];
        assert_eq!(step(&[1], &added, 2), Step::Remove(vec![2]), "it was never started");
        assert_eq!(step(&[1, 2], &added, 2), Step::Promote(2));
        assert_eq!(step(&[1, 2, 3], &added, 2), Step::Stop(vec![NodeId(3)]), "it belongs to no group");
    }
}
