//! Lets a shard group that has restarted serve without the controllers.

use eraft_env::names::one_dialable;
use eraft_proto::admin::ConfirmRequest;

use super::Group;
use crate::rpc::{accepted, ask_each, first_failure};
use crate::{Connection, Error, Reporter};

/// The log version of the first release whose nodes wait for a confirmation.
const CONFIRMS_SINCE: u32 = 13;

/// Tells the running members of a shard group to serve although the controllers have not confirmed the group's config. The consent
/// is not stored: it ends once all confirmed members have stopped.
///
/// **If the group was restored from older disks, it may then accept writes to shards that it has handed over, and those are lost.**
///
/// Fails if the leader knows that its config is outdated. The group then allows backups, but serves no keys.
pub async fn confirm(connection: &Connection) -> Result<(), Error> {
    let mut group = Group::of(connection, &Reporter::default())?;
    let (leader, status) = group.leader().await?;
    let followers = status.members.iter().filter(|member| member.id != status.node_id && member.answers);
    let mut addresses = vec![leader];
    addresses.extend(followers.filter_map(|member| one_dialable(&member.address)));
    let request = ConfirmRequest { cluster_id: group.cluster_id.clone(), expected: group.identity() };
    connection.before_action.reached().await;
    let mut answers = ask_each(addresses, connection.timeout, &group.around, |mut node| {
        let request = request.clone();
        Box::pin(async move { accepted(node.confirm(request).await?, |reply| &reply.refused) })
    })
    .await;
    // The leader confirms the followers that the request has missed. A leader of an earlier release never waits, and confirms nobody.
    if status.log_version_max < CONFIRMS_SINCE && answers.iter().any(|(_, answer)| answer.is_ok()) {
        return Ok(());
    }
    answers.truncate(1);
    first_failure("member confirm", answers)
}
