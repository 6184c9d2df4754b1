//! Changes the members and the leader of a Raft group.
//!
//! The connection must be a [`Connection::group`] with the address of at least one member. An operation is refused if
//! the addresses lead to more than one group, and it ignores nodes of other groups that it encounters later.
//!
//! Each membership change reads the group's state, performs the next missing step and repeats, so it can be cancelled
//! at any point and run again. It waits without a time limit for new members to start and catch up.

mod announce;
mod bootstrap;
mod confirm;
mod drain;
mod group;
mod pin;
mod replace;
mod transfer;

use eraft_base::types::NodeId;
use eraft_proto::admin::{ChangeRequest, Status};

pub use self::announce::ControllerUpdate;
use self::announce::{update_controllers, warn_about_new_addresses};
pub use self::bootstrap::bootstrap_without;
pub use self::confirm::confirm;
pub use self::drain::{drain, undrain};
pub use self::group::{Group, LOOK_EVERY, names};
pub use self::replace::replace;
pub use self::transfer::transfer_leadership;
use crate::status::expected;
use crate::{Cluster, Connection, Error, Reporter};
use eraft_proto::status::MemberRole;

/// The options of a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
pub struct ChangeOptions {
    /// Whether to proceed even if the reachable members cannot form a quorum afterwards.
    pub force: bool,
    /// For a shard group: the controllers to notify of the new addresses, if those that the group uses are unreachable.
    pub ctrlers: Option<Cluster>,
}

/// The state of a group after a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changed {
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// Whether the controllers have recorded the new addresses.
    pub controllers: ControllerUpdate,
}

/// Returns the status of the leader, which lists the members and their replication progress.
pub async fn leader_status(connection: &Connection) -> Result<Status, Error> {
    Ok(Group::of(connection, &Reporter::default())?.leader().await?.1)
}

/// Adds the node at `address` (`HOST:PORT`) as a learner, and promotes it once it has caught up. Returns its ID.
pub async fn add(
    connection: &Connection,
    address: &str,
    options: &ChangeOptions,
    reporter: &Reporter,
) -> Result<(NodeId, Changed), Error> {
    let mut group = Group::of(connection, reporter)?;
    let id = group.add(address).await?;
    group.caught_up(id, " before it becomes a voter", expected).await?;
    group
        .change(ChangeRequest { promote: vec![id], force: options.force, ..ChangeRequest::default() })
        .await?;
    Ok((NodeId(id), finish(group, connection, options).await?))
}

/// Adds the node at `address` (`HOST:PORT`) as a learner, without waiting for it to start. Returns its ID.
pub async fn add_learner(
    connection: &Connection,
    address: &str,
    options: &ChangeOptions,
    reporter: &Reporter,
) -> Result<(NodeId, Changed), Error> {
    let mut group = Group::of(connection, reporter)?;
    let id = group.add(address).await?;
    Ok((NodeId(id), finish(group, connection, options).await?))
}

/// Promotes learners to voters. Waits until they have caught up, unless [`ChangeOptions::force`] is set.
pub async fn promote(
    connection: &Connection,
    learners: &[NodeId],
    options: &ChangeOptions,
    reporter: &Reporter,
) -> Result<Changed, Error> {
    let mut group = Group::of(connection, reporter)?;
    for NodeId(id) in learners.iter().copied() {
        let (_, status) = group.leader().await?;
        let member = status.members.iter().find(|member| member.id == id);
        // Wait only for a reachable learner. The leader reports any other problem with the member.
        if member.is_some_and(|member| member.is(MemberRole::Learner) && member.answers) && !options.force {
            group.caught_up(id, " before it becomes a voter", expected).await?;
        }
    }
    let promote = learners.iter().map(|id| id.0).collect();
    group.change(ChangeRequest { promote, force: options.force, ..ChangeRequest::default() }).await?;
    finish(group, connection, options).await
}

/// Removes members from the group. They cannot rejoin with the same data directories.
pub async fn remove(
    connection: &Connection,
    members: &[NodeId],
    options: &ChangeOptions,
    reporter: &Reporter,
) -> Result<Changed, Error> {
    let mut group = Group::of(connection, reporter)?;
    let remove = members.iter().map(|id| id.0).collect();
    group.change(ChangeRequest { remove, force: options.force, ..ChangeRequest::default() }).await?;
    finish(group, connection, options).await
}

/// Waits until the change is complete, and publishes the group's new addresses.
async fn finish(
    mut group: Group,
    connection: &Connection,
    options: &ChangeOptions,
) -> Result<Changed, Error> {
    let status = group.settled().await?;
    let controllers = update_controllers(&group, &status, options.ctrlers.as_ref()).await;
    warn_about_new_addresses(&group, &connection.nodes, &status);
    let voters = status.members.iter().filter(|member| member.is(MemberRole::Voter));
    Ok(Changed { voters: voters.map(|member| NodeId(member.id)).collect(), controllers })
}

/// Rejects a connection to a sharded cluster, because the operation would silently apply to the controllers.
fn require_group(connection: &Connection) -> Result<(), Error> {
    match connection.is_sharded {
        true => Err(Error::invalid_input(
            "member: the connection is to a sharded cluster; connect to the nodes of one group",
        )),
        false => Ok(()),
    }
}
