//! Membership commands: `member list`, `add`, `promote`, `remove` and `replace`.
//!
//! Each command reads the group's state, performs the next missing step and repeats, so it can be interrupted at any
//! point and run again.

use serde_json::json;

use super::announce::{tell_controllers, tell_operator};
use super::client::GroupArgs;
use super::failure::{Code, Failure};
use super::group::{Group, behind, expected, names};
use super::output::Output;
use super::status;
use super::values::Cluster;
use crate::env::names::one_dialable;
use crate::proto::admin::{ChangeRequest, MemberStatus, Status};
use crate::types::NodeId;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct List {
    #[command(flatten)]
    group: GroupArgs,
}

/// The flags of every command that changes the members.
#[derive(Clone, Debug, clap::Args)]
struct ChangeArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// For a shard group: the controllers to notify of the new member addresses [default: the controllers that the
    /// group uses].
    #[arg(long, value_name = "X,Y,Z")]
    ctrlers: Option<Cluster>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Add {
    /// Advertised address of the new node.
    #[arg(value_name = "HOST:PORT")]
    address: Cluster,
    /// Add the node as a non-voting learner, and do not wait for it to catch up.
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Promote {
    /// IDs of the learners to promote.
    #[arg(value_name = "N", required = true, value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Promote without waiting for catch-up, even if the group would lose its quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Remove {
    /// IDs of the members to remove.
    #[arg(value_name = "N", required = true, value_parser = clap::value_parser!(u64).range(1..))]
    ids: Vec<u64>,
    /// Proceed even if the reachable members cannot form a quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Replace {
    /// ID of the member to replace.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Advertised address of the new node. Omit it to readmit the same member with an empty data directory.
    #[arg(value_name = "HOST:PORT")]
    address: Option<Cluster>,
    /// Proceed even if the reachable members cannot form a quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ChangeArgs,
}

/// Ends a change: tells the controllers and the operator the new addresses if they need them, and prints the members.
async fn done(output: &Output, mut group: Group, at: &ChangeArgs, what: &str) -> Result<(), Failure> {
    let status = group.settled().await?;
    let told = tell_controllers(&group, &status, at.ctrlers.as_ref()).await;
    tell_operator(&group, &at.group.cluster, &status);
    let voters = status.members.iter().filter(|member| member.role == "voter");
    let voters: Vec<u64> = voters.map(|member| member.id).collect();
    if output.is_json() {
        let mut json = json!({ "voters": voters });
        told.add_to(&mut json);
        return output.json(&json);
    }
    output.line(&format!("OK: {what}; the voters are {}{}", names(&voters), told.in_words()))
}

impl List {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let (_, status) = Group::of(&self.group)?.leader().await?;
        if output.is_json() {
            let member = |member: &MemberStatus| {
                json!({
                    "id": member.id, "address": member.address, "role": member.role, "answers": member.answers,
                    "behind": behind(member, &status), "leader": member.id == status.node_id,
                })
            };
            return output.json(&json!({ "members": status.members.iter().map(member).collect::<Vec<_>>() }));
        }
        let row = |member: &MemberStatus| {
            let role = if member.id == status.node_id { "leader" } else { &member.role };
            let answers = if member.answers { "yes" } else { "no" };
            let address = if member.address.is_empty() { "-" } else { &member.address };
            let id = NodeId(member.id).to_string();
            vec![
                id,
                address.to_owned(),
                role.to_owned(),
                answers.to_owned(),
                behind(member, &status).to_string(),
            ]
        };
        output.rows(&["ID", "ADDRESS", "ROLE", "ANSWERS", "BEHIND"], status.members.iter().map(row).collect())
    }
}

/// Adds a node, waits until it has caught up, and returns its ID. `then` describes the next step in progress messages.
async fn add(group: &mut Group, address: &Cluster, then: &str) -> Result<u64, Failure> {
    let id = group.change(ChangeRequest { add: address.to_string(), ..ChangeRequest::default() }).await?;
    group.caught_up(id, then, expected).await?;
    Ok(id)
}

impl Add {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let mut group = Group::of(&self.at.group)?;
        if self.learner {
            let request = ChangeRequest { add: self.address.to_string(), ..ChangeRequest::default() };
            let id = group.change(request).await?;
            return done(&output, group, &self.at, &format!("{} is a learner", NodeId(id))).await;
        }
        let id = add(&mut group, &self.address, " before it becomes a voter").await?;
        group.change(ChangeRequest { promote: vec![id], ..ChangeRequest::default() }).await?;
        done(&output, group, &self.at, &format!("{} is a voter", NodeId(id))).await
    }
}

impl Promote {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let mut group = Group::of(&self.at.group)?;
        for id in self.ids.iter().copied() {
            let (_, status) = group.leader().await?;
            let member = status.members.iter().find(|member| member.id == id);
            // Only a learner that answers is waited for. If anything else is wrong with the member, the leader reports it.
            if member.is_some_and(|member| member.role == "learner" && member.answers) && !self.force {
                group.caught_up(id, " before it becomes a voter", expected).await?;
            }
        }
        let request =
            ChangeRequest { promote: self.ids.clone(), force: self.force, ..ChangeRequest::default() };
        group.change(request).await?;
        let voting = if self.ids.len() == 1 { "is a voter" } else { "are voters" };
        done(&output, group, &self.at, &format!("{} {voting}", names(&self.ids))).await
    }
}

impl Remove {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let mut group = Group::of(&self.at.group)?;
        let request =
            ChangeRequest { remove: self.ids.clone(), force: self.force, ..ChangeRequest::default() };
        group.change(request).await?;
        let was = if self.ids.len() == 1 { "was" } else { "were" };
        done(&output, group, &self.at, &format!("{} {was} removed", names(&self.ids))).await
    }
}

impl Replace {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let mut group = Group::of(&self.at.group)?;
        let (_, status) = group.leader().await?;
        let is_own = |address: &Cluster| {
            status.members.iter().any(|member| member.id == self.id && member.address == address.to_string())
        };
        let Some(address) = self.address.as_ref().filter(|address| !is_own(address)) else {
            self.disk(&mut group).await?;
            return done(&output, group, &self.at, &format!("{} has caught up", NodeId(self.id))).await;
        };
        let old = NodeId(self.id);
        let remove = vec![self.id];
        let id = match next(&status, self.id, &address.to_string()) {
            Next::Add { votes } => {
                let id = add(&mut group, address, &format!(" before it replaces {old}")).await?;
                let promote = if votes { vec![id] } else { Vec::new() };
                let force = self.force;
                group.change(ChangeRequest { promote, remove, force, ..ChangeRequest::default() }).await?;
                id
            }
            Next::Confirm(id) => {
                // The leader refuses it if there never was such a member.
                group.change(ChangeRequest { remove, ..ChangeRequest::default() }).await?;
                id.ok_or_else(|| {
                    let message = format!(
                        "member: {old} was already removed; to add a node, run: eraft member add {address}"
                    );
                    Failure::new(Code::Refused, message)
                })?
            }
            Next::Refuse(why) => return Err(Failure::new(Code::Refused, format!("member: refused: {why}"))),
        };
        done(&output, group, &self.at, &format!("{} has replaced {old}", NodeId(id))).await
    }

    /// Lets the member, whose disk is gone, in again with an empty one, and waits until it has the data.
    async fn disk(&self, group: &mut Group) -> Result<(), Failure> {
        let node = NodeId(self.id);
        let gone = ChangeRequest { disk_gone: self.id, force: self.force, ..ChangeRequest::default() };
        loop {
            let (_, status) = group.leader().await?;
            let Some(member) = status.members.iter().find(|member| member.id == self.id) else {
                group.change(gone).await?; // the leader refuses it and names the members
                return Err(Failure::new(
                    Code::Refused,
                    format!("member: {node} was removed while this command was waiting for it"),
                ));
            };
            if member.role == "awaited" {
                group.wait(&expected(member, &status)).await;
                continue;
            }
            // The leader counts a member as there for a moment after its end, so ask the node itself too.
            let own = match one_dialable(&member.address) {
                Some(address) => status::ask(address, status::ANSWER_MAX, &group.around).await.ok(),
                None => None,
            };
            match own.filter(|own| own.node_id == self.id && own.role != "waiting" && group.pin.accepts(own))
            {
                Some(_) if member.answers => return group.caught_up(self.id, "", expected).await,
                Some(_) => {
                    group.wait(&format!("{node} is running; waiting for the leader to reach it")).await
                }
                None if member.answers => {
                    group
                        .wait(&format!(
                            "{node} was reachable recently; waiting for the leader to consider it offline"
                        ))
                        .await
                }
                None => {
                    if group.try_change(&gone).await?.is_err() {
                        group
                            .wait(&format!(
                                "{node} was reachable recently; waiting for the leader to consider it offline"
                            ))
                            .await;
                    }
                }
            }
        }
    }
}

/// What is to be done to put the node at an address in the place of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    /// Add the node, unless it is a member already, in the old member's place. It gets a vote if the old member has one.
    Add { votes: bool },
    /// The old node is no member. If it once was, and the node at the address is a member, the change was made earlier.
    /// Holds the id of the member at the address.
    Confirm(Option<u64>),
    /// It would do harm, for this reason.
    Refuse(String),
}

/// Returns what is to be done in the group of `status` to put the node at `address` in the place of the member `id`.
fn next(status: &Status, id: u64, address: &str) -> Next {
    let goes = status.members.iter().find(|member| member.id == id);
    let comes = status.members.iter().find(|member| member.address == address);
    match (goes, comes) {
        (None, comes) => Next::Confirm(comes.map(|member| member.id)),
        (Some(goes), Some(comes)) if comes.role == "voter" && goes.role != "leaving" => {
            Next::Refuse(format!(
                "{address} is {}, which is already a voter, so {} would be removed without a replacement; to \
                 do that, run: eraft member remove {id}",
                NodeId(comes.id),
                NodeId(id)
            ))
        }
        (Some(goes), _) => Next::Add { votes: goes.role != "learner" },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_costs_no_voter_gives_no_vote_and_may_be_run_again() {
        let member = |(id, role): (u64, &str)| MemberStatus {
            id,
            role: role.to_owned(),
            address: format!("db{id}:1"),
            ..MemberStatus::default()
        };
        let next = |members: &[(u64, &str)], id, address| {
            let members = members.iter().copied().map(member).collect();
            next(&Status { members, ..Status::default() }, id, address)
        };
        let group = [(1, "voter"), (2, "voter"), (3, "learner")];
        assert_eq!(next(&group, 1, "db4:1"), Next::Add { votes: true });
        assert_eq!(
            next(&group, 1, "db3:1"),
            Next::Add { votes: true },
            "it was interrupted after the addition"
        );
        assert_eq!(next(&group, 3, "db4:1"), Next::Add { votes: false });
        let Next::Refuse(why) = next(&group, 1, "db2:1") else { panic!("n2 votes already") };
        assert!(
            why.contains("db2:1 is n2") && why.contains("n1 would be removed without a replacement"),
            "{why}"
        );
        assert_eq!(next(&[(2, "voter"), (3, "voter")], 1, "db3:1"), Next::Confirm(Some(3)), "it was done");
        assert_eq!(
            next(&group, 9, "db4:1"),
            Next::Confirm(None),
            "nothing is added for a member that never was"
        );
    }
}
