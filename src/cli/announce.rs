//! Publishes a group's new addresses after a membership change, or prints the command that does so.
//!
//! Running clients of a single group, and nodes that follow the controllers, discover new members automatically. Shard
//! groups are found through the controllers' config, which must be updated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::group::Group;
use super::output::note;
use super::values::Cluster;
use crate::addresses::Addresses;
use crate::client::{Client, ClientOptions, Found, Outcome, Which};
use crate::env::names::written;
use crate::machine::ctrler::Config;
use crate::proto::admin::Status;
use crate::proto::ctrler::change::Change;
use crate::proto::ctrler::{self as pb};
use crate::types::{ConfigNum, GroupId, NodeId};

/// What came of telling the controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// The controllers need no update, or know the addresses already.
    Nothing,
    /// The controllers have recorded the addresses in this config.
    Config(ConfigNum),
    /// They could not be told. Holds the command that tells them.
    Not(String),
}

impl Told {
    /// Adds to the JSON output of a command what there is to know.
    pub(super) fn add_to(&self, json: &mut Value) {
        match self {
            Told::Nothing => {}
            Told::Config(num) => json["config"] = json!(num),
            Told::Not(command) => json["update"] = json!(command),
        }
    }

    /// Formats the result as a suffix of the command's final output line.
    pub(super) fn in_words(&self) -> String {
        match self {
            Told::Nothing | Told::Not(_) => String::new(),
            Told::Config(num) => format!("; the controllers were updated (config {num})"),
        }
    }
}

/// The addresses of the voters, by their ids.
fn voters(status: &Status) -> BTreeMap<NodeId, String> {
    let voters = status.members.iter().filter(|member| member.role == "voter" && !member.address.is_empty());
    voters.map(|member| (NodeId(member.id), member.address.clone())).collect()
}

/// If a node that the command line names has left, prints the addresses that commands and nodes need from here on.
pub(super) fn tell_operator(group: &Group, given: &Cluster, status: &Status) {
    let members: BTreeSet<&str> = status.members.iter().map(|member| member.address.as_str()).collect();
    let is_gone = |address: SocketAddr| {
        let address = written(address);
        group.seen.contains(&address) && !members.contains(address.as_str())
    };
    // The list has ids if there are gaps in them: otherwise a node started with --id would take another node's address.
    let Ok(now) = Cluster::numbered(voters(status)) else { return };
    if !given.nodes().into_values().any(is_gone) {
        return;
    }
    match status.service.as_str() {
        "kv" => note(&format!(
            "the group's addresses changed; for future commands and node starts, use: export ERAFT_CLUSTER={now}"
        )),
        "ctrler" => note(&format!(
            "the controller addresses changed; for future commands and node starts, including shard nodes, \
             use: export ERAFT_CTRLERS={now}"
        )),
        _ => {}
    }
}

/// Tells the controllers where the members of the group in `status` are, if it is one of shards. `given` are the
/// controllers that the command line names. Those that the group itself follows are asked first.
pub(super) async fn tell_controllers(group: &Group, status: &Status, given: Option<&Cluster>) -> Told {
    let Some(gid) = status.service.strip_prefix("shard ").and_then(|gid| gid.parse().ok()).map(GroupId)
    else {
        return Told::Nothing;
    };
    let Ok(now) = Addresses::new(voters(status).into_values().collect()) else { return Told::Nothing };
    let followed = status.ctrlers.join(",").parse::<Cluster>().ok();
    let (mut why, mut command) =
        ("the group's nodes did not report the controller addresses".to_owned(), "eraft update");
    for ctrlers in followed.iter().chain(given) {
        let mut options = ClientOptions::new(ctrlers.nodes());
        // The ID also tells the controllers from those of another cluster with the same name.
        let cluster = status.identities.and_then(|identities| identities.cluster);
        options.cluster_id = cluster.map_or_else(|| status.cluster_id.clone(), |cluster| cluster.id_text());
        options.deadline_ms = u64::try_from(group.patience.as_millis()).unwrap_or(u64::MAX).max(1);
        options.attempt_ms = options.attempt_ms.min(options.deadline_ms);
        let client = Client::new(options, group.around.clone(), None);
        match tell(&client, gid, &now, &group.seen).await {
            Ok(told) => return told,
            Err(Untold::Left(known)) => {
                why = format!(
                    "the group has left the cluster, and other groups still pull its shards from {known}"
                );
                command = "eraft join";
                break;
            }
            Err(Untold::Failed(reason)) => why = reason,
        }
    }
    let ctrlers =
        given.cloned().or(followed).map_or_else(|| "A,B,C".to_owned(), |ctrlers| ctrlers.to_string());
    let mut command = format!("{command} {gid}={now} --ctrlers {ctrlers}");
    if command.starts_with("eraft join") {
        command += &format!(" && eraft leave {gid} --ctrlers {ctrlers}");
    }
    note(&format!("could not update the group's addresses in the controllers ({why}); run: {command}"));
    Told::Not(command)
}

/// Why the controllers could not be told.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Untold {
    /// The group has left, and they have these addresses for it, at which other groups still fetch shards. Addresses are only
    /// updated for joined groups.
    Left(Addresses),
    /// The reason in words.
    Failed(String),
}

/// Updates the addresses of the group `gid` in the controllers' config to `now`, unless they are known or the group is
/// not joined. `seen` are the addresses of its members before.
async fn tell(
    client: &Client,
    gid: GroupId,
    now: &Addresses,
    seen: &BTreeSet<String>,
) -> Result<Told, Untold> {
    let found = client.query(Which::Latest).await.into_result().map_err(Untold::Failed)?;
    let Found { config: Some(config), .. } = found else {
        return Err(Untold::Failed("the controllers returned no config".to_owned()));
    };
    if !is_news(&config, gid, now, seen)? {
        return Ok(Told::Nothing);
    }
    let update = pb::Group { group: gid.0, addresses: now.as_slice().to_vec() };
    let made = client.change(Change::Update(pb::Groups { groups: vec![update] })).await;
    if !matches!(made, Outcome::Unknown(_)) {
        client.close().await; // a loop of commands must not fill the table of sessions
    }
    made.into_result().map(Told::Config).map_err(Untold::Failed)
}

/// Whether two lists have the same addresses, in whichever order.
fn is_same(one: &Addresses, other: &Addresses) -> bool {
    let set = |addresses: &Addresses| addresses.as_slice().iter().cloned().collect::<BTreeSet<_>>();
    set(one) == set(other)
}

/// Whether `config` has other addresses for the group `gid` than `now`. Returns an error if the group has left, or if none
/// of the config's addresses is in `seen`: clients may reach the nodes at other addresses than the nodes reach each other.
fn is_news(config: &Config, gid: GroupId, now: &Addresses, seen: &BTreeSet<String>) -> Result<bool, Untold> {
    let Some(known) = config.addresses(gid).filter(|known| !is_same(known, now)) else { return Ok(false) };
    if !config.groups.contains_key(&gid) {
        return Err(Untold::Left(known.clone()));
    }
    if !known.as_slice().iter().any(|address| seen.contains(address)) {
        return Err(Untold::Failed(format!(
            "the controllers list the group at {known}, but no member advertises any of these addresses"
        )));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::ctrler::Change;

    #[test]
    fn the_controllers_are_told_what_is_new_and_never_other_names_for_the_same_nodes() {
        let addresses = |text: &str| text.parse::<Addresses>().unwrap();
        let join = Change::Join([(GroupId(100), addresses("a:1,b:1,c:1"))].into());
        let config = join.apply(&Config::empty(10)).unwrap();
        let seen: BTreeSet<String> = ["a:1", "d:1"].map(str::to_owned).into();
        let is_news = |now: &str, seen| is_news(&config, GroupId(100), &addresses(now), seen);
        assert_eq!(is_news("a:1,c:1,b:1", &seen), Ok(false), "the order does not matter");
        assert_eq!(is_news("a:1,d:1", &seen), Ok(true));
        let Err(Untold::Failed(why)) = is_news("10.0.0.1:1", &["10.0.0.1:1".to_owned()].into()) else {
            panic!("these are other names of the same nodes")
        };
        assert!(why.contains("a:1,b:1,c:1"), "{why}");
        assert_eq!(super::is_news(&config, GroupId(101), &addresses("d:1"), &seen), Ok(false), "not joined");

        let other = Change::Join([(GroupId(101), addresses("e:1"))].into()).apply(&config).unwrap();
        let left = Change::Leave([GroupId(100)].into()).apply(&other).unwrap();
        let known = Untold::Left(addresses("a:1,b:1,c:1"));
        assert_eq!(super::is_news(&left, GroupId(100), &addresses("a:1,d:1"), &seen), Err(known));
    }
}
