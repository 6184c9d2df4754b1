//! Publishes a group's new addresses after a membership change, or reports the command that does so.
//!
//! Running clients of a single group, and nodes that follow the controllers, discover new members automatically. Shard
//! groups are found through the controllers' config, which must be updated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::group::Group;
use crate::{Cluster, client_options};
use eraft_base::addresses::Addresses;
use eraft_base::errors::ErrorCode;
use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_client::internal::*;
use eraft_client::{Client, Found, Outcome, Which};
use eraft_env::names::written;
use eraft_machine::ctrler::Config;
use eraft_proto::admin::Status;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{self as pb};
use eraft_proto::status::MemberRole;

/// The result of recording a shard group's new addresses in the controllers' config.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControllerUpdate {
    /// The group is not a shard group, or the config already has its addresses.
    NotNeeded,
    /// The controllers have recorded the addresses in this config.
    Updated(ConfigNum),
    /// The membership change succeeded, but the config still has the old addresses.
    Failed {
        /// The shell command that updates the config.
        command: String,
    },
}

/// The addresses of the voters, by ID.
fn voters(status: &Status) -> BTreeMap<NodeId, String> {
    let voters =
        status.members.iter().filter(|member| member.is(MemberRole::Voter) && !member.address.is_empty());
    voters.map(|member| (NodeId(member.id), member.address.clone())).collect()
}

/// Warns with the new address list if one of the `given` nodes is no longer a member.
pub(super) fn warn_about_new_addresses(group: &Group, given: &Cluster, status: &Status) {
    let members: BTreeSet<&str> = status.members.iter().map(|member| member.address.as_str()).collect();
    let is_gone = |address: SocketAddr| {
        let address = written(address);
        group.seen.contains(&address) && !members.contains(address.as_str())
    };
    // The list includes the IDs if they have gaps. Otherwise a node started with --id would take another node's address.
    let Ok(now) = Cluster::numbered(voters(status)) else { return };
    if !given.nodes().into_values().any(is_gone) {
        return;
    }
    match status.service.as_str() {
        "kv" => group.reporter.warn(&format!(
            "the group's addresses changed; for future commands and node starts, use: export ERAFT_CLUSTER={now}"
        )),
        "ctrler" => group.reporter.warn(&format!(
            "the controller addresses changed; for future commands and node starts, including shard nodes, \
             use: export ERAFT_CTRLERS={now}"
        )),
        _ => {}
    }
}

/// Records the addresses of a shard group in the controllers' config. Tries the controllers that the group uses first,
/// and then the `given` ones.
pub(super) async fn update_controllers(
    group: &Group,
    status: &Status,
    given: Option<&Cluster>,
) -> ControllerUpdate {
    let Some(gid) = status.service.strip_prefix("shard ").and_then(|gid| gid.parse().ok()).map(GroupId)
    else {
        return ControllerUpdate::NotNeeded;
    };
    let Ok(now) = Addresses::new(voters(status).into_values().collect()) else {
        return ControllerUpdate::NotNeeded;
    };
    let followed = status.ctrlers.join(",").parse::<Cluster>().ok();
    let (mut why, mut command) =
        ("the group's nodes did not report the controller addresses".to_owned(), "eraft update");
    for ctrlers in followed.iter().chain(given) {
        // Unlike the name, the cluster ID excludes the controllers of another cluster with the same name.
        let cluster = status.identities.and_then(|identities| identities.cluster);
        let cluster_id = cluster.map_or_else(|| status.cluster_id.clone(), |cluster| cluster.id_text());
        let options = client_options(ctrlers.nodes(), cluster_id, group.patience);
        let client = Client::new(options, group.around.clone(), None);
        match update(&client, gid, &now, &group.seen).await {
            Ok(update) => return update,
            Err(UpdateError::Left(known)) => {
                why = format!(
                    "the group has left the cluster, and other groups still pull its shards from {known}"
                );
                command = "eraft join";
                break;
            }
            Err(UpdateError::Failed(reason)) => why = reason,
        }
    }
    let ctrlers =
        given.cloned().or(followed).map_or_else(|| "A,B,C".to_owned(), |ctrlers| ctrlers.to_string());
    let mut command = format!("{command} {gid}={now} --ctrlers {ctrlers}");
    if command.starts_with("eraft join") {
        command += &format!(" && eraft leave {gid} --ctrlers {ctrlers}");
    }
    group
        .reporter
        .warn(&format!("could not update the group's addresses in the controllers ({why}); run: {command}"));
    ControllerUpdate::Failed { command }
}

/// The reason why the controllers' config was not updated.
#[derive(Clone, Debug, PartialEq, Eq)]
enum UpdateError {
    /// The group has left, and other groups still pull its shards from these addresses. Only the addresses of joined groups
    /// can be updated.
    Left(Addresses),
    /// Any other error.
    Failed(String),
}

/// Updates the addresses of the group `gid` in the controllers' config to `now`, unless they are known or the group is
/// not joined. `seen` holds the addresses of its current and previous members.
async fn update(
    client: &Client,
    gid: GroupId,
    now: &Addresses,
    seen: &BTreeSet<String>,
) -> Result<ControllerUpdate, UpdateError> {
    let found = client.query(Which::Latest).await.into_result().map_err(UpdateError::Failed)?;
    let Found { config: Some(config), .. } = found else {
        return Err(UpdateError::Failed("the controllers returned no config".to_owned()));
    };
    if !needs_update(&config, gid, now, seen)? {
        return Ok(ControllerUpdate::NotNeeded);
    }
    let update = pb::Group { group: gid.0, addresses: now.as_slice().to_vec() };
    let made =
        client.change_after_asking_groups(Change::Update(pb::Groups { groups: vec![update] }), false).await;
    if !matches!(made, Outcome::Unknown(_)) {
        client.close().await; // repeated changes must not fill the session table
    }
    // The group has reported its addresses meanwhile.
    if made.code() == Some(ErrorCode::NoChange) {
        return Ok(ControllerUpdate::NotNeeded);
    }
    made.into_result().map(ControllerUpdate::Updated).map_err(UpdateError::Failed)
}

/// Whether two lists have the same addresses, in any order.
fn is_same(one: &Addresses, other: &Addresses) -> bool {
    let set = |addresses: &Addresses| addresses.as_slice().iter().cloned().collect::<BTreeSet<_>>();
    set(one) == set(other)
}

/// Whether `config` has other addresses for the group `gid` than `now`. Returns an error if the group has left, or if none
/// of the config's addresses is in `seen`: clients may reach the nodes at other addresses than the nodes reach each other.
fn needs_update(
    config: &Config,
    gid: GroupId,
    now: &Addresses,
    seen: &BTreeSet<String>,
) -> Result<bool, UpdateError> {
    let Some(known) = config.addresses(gid).filter(|known| !is_same(known, now)) else { return Ok(false) };
    if !config.groups.contains_key(&gid) {
        return Err(UpdateError::Left(known.clone()));
    }
    if !known.as_slice().iter().any(|address| seen.contains(address)) {
        return Err(UpdateError::Failed(format!(
            "the controllers list the group at {known}, but no member advertises any of these addresses"
        )));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_machine::ctrler::Change;

    /// Regression: if a departed group's members were replaced before its shards were pulled, other groups
    /// kept using the old addresses, and no command explained the fix.
    #[test]
    fn the_controllers_are_told_what_is_new_and_never_other_names_for_the_same_nodes() {
        let addresses = |text: &str| text.parse::<Addresses>().unwrap();
        let join = Change::Join([(GroupId(100), addresses("a:1,b:1,c:1"))].into());
        let config = join.apply(&Config::empty(10)).unwrap();
        let seen: BTreeSet<String> = ["a:1", "d:1"].map(str::to_owned).into();
        let needs_update = |now: &str, seen| needs_update(&config, GroupId(100), &addresses(now), seen);
        assert_eq!(needs_update("a:1,c:1,b:1", &seen), Ok(false), "the order does not matter");
        assert_eq!(needs_update("a:1,d:1", &seen), Ok(true));
        let Err(UpdateError::Failed(why)) = needs_update("10.0.0.1:1", &["10.0.0.1:1".to_owned()].into())
        else {
            panic!("these are other names of the same nodes")
        };
        assert!(why.contains("a:1,b:1,c:1"), "{why}");
        assert_eq!(
            super::needs_update(&config, GroupId(101), &addresses("d:1"), &seen),
            Ok(false),
            "not joined"
        );

        let other = Change::Join([(GroupId(101), addresses("e:1"))].into()).apply(&config).unwrap();
        let left = Change::Leave([GroupId(100)].into()).apply(&other).unwrap();
        let known = UpdateError::Left(addresses("a:1,b:1,c:1"));
        assert_eq!(super::needs_update(&left, GroupId(100), &addresses("a:1,d:1"), &seen), Err(known));
    }
}
