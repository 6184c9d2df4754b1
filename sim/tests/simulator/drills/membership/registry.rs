//! Sends random claims and reports to a controller, and compares its record of group identities with a model.

use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Outcome, Which};
use eraft_node::replica::Service;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{self as pb, Claim, Registration};
use eraft_proto::raft::{GroupIdentity, Identities};
use futures_util::future::join;

use super::group::identity_in;
use super::node::{ID, Node};
use crate::drills::rig::Rig;
use crate::drills::{Checked, same, sleep_ms};

const REQUESTS: usize = 40;
/// The groups that send requests. One more group stays joined.
const GROUPS: [GroupId; 3] = [GroupId(100), GroupId(101), GroupId(102)];

/// What the controllers know of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Record {
    is_joined: bool,
    /// The group is joined, or has not yet reported that it holds no data.
    is_active: bool,
    identity: Option<GroupIdentity>,
    is_released: bool,
}

impl Record {
    /// Applies a claim by `sender`, and returns whether it is accepted.
    fn claim(&mut self, sender: GroupIdentity, is_data_lost: bool) -> bool {
        if !self.is_active || sender.id == 0 {
            return self.report(sender, true);
        }
        let epoch = match self.identity {
            None => sender.epoch,
            Some(recorded) if recorded.id != sender.id && (self.is_released || is_data_lost) => sender.epoch,
            Some(recorded) if recorded.id != sender.id => return false,
            Some(recorded) if recorded.nonce == sender.nonce => recorded.epoch.max(sender.epoch),
            Some(recorded) if recorded.epoch < sender.epoch => sender.epoch,
            Some(_) => return false,
        };
        (self.identity, self.is_released) = (Some(GroupIdentity { epoch, ..sender }), false);
        true
    }

    /// Applies a report that `sender` has reached the latest config, and returns whether it is accepted.
    fn report(&mut self, sender: GroupIdentity, holds_data: bool) -> bool {
        let is_accepted = self.identity.filter(|_| self.is_active).is_none_or(|recorded| {
            let is_successor = recorded.id != sender.id || recorded.epoch < sender.epoch;
            (recorded.id, recorded.nonce) == (sender.id, sender.nonce) || (self.is_released && is_successor)
        });
        if is_accepted && !holds_data && !self.is_joined {
            (self.is_active, self.is_released) = (false, self.identity.is_some());
        }
        is_accepted
    }
}

pub(super) fn client_of(rig: &Rig, controller: &Node) -> Client {
    Client::new(ClientOptions::new([(ID, controller.address)].into()), rig.env(), None)
}

/// Starts a controller group of one node, for a cluster with one shard.
pub(super) async fn start_controller(rig: &Rig) -> Checked<(Node, Client)> {
    let mut node = Node::new(rig, Service::Ctrler);
    node.enable_elections();
    node.start().await?;
    node.settle().await?;
    let client = client_of(rig, &node);
    client.change(Change::Create(pb::Create { shards: 1 })).await.into_result()?;
    Ok((node, client))
}

/// Joins `group`, with the address of the scripted peer that has the same number.
pub(super) async fn join_group(rig: &Rig, client: &Client, GroupId(group): GroupId) -> Checked<ConfigNum> {
    let groups = vec![pb::Group { group, addresses: vec![rig.peer_address(group).to_string()] }];
    client.change(Change::Join(pb::Groups { groups })).await.into_result()
}

pub(super) async fn leave_group(client: &Client, GroupId(group): GroupId) -> Checked<ConfigNum> {
    client.change(Change::Leave(pb::GroupIds { groups: vec![group] })).await.into_result()
}

fn is_accepted<T>(outcome: Outcome<T>) -> Checked<bool> {
    match outcome {
        Outcome::Ok(_) => Ok(true),
        Outcome::Refused(_) => Ok(false),
        Outcome::Unknown(error) => {
            Err(format!("a request to the controller has an unknown outcome: {error}"))
        }
    }
}

pub(super) async fn run(rig: Rig) -> Checked {
    let (controller, client) = start_controller(&rig).await?;
    let cluster = identity_in(&controller.status().await?);
    let mut latest = join_group(&rig, &client, GroupId(103)).await?;
    let mut records = [Record::default(); 3];
    for _ in 0..REQUESTS {
        let index = rig.pick(&[0, 0, 0, 0, 0, 0, 1, 2]);
        let (group, before) = (GROUPS[index], records[index]);
        let record = &mut records[index];
        let (id, epoch, nonce) = (rig.pick(&[7, 7, 7, 8, 0]), rig.between(0, 2), rig.pick(&[0, 11, 12]));
        let sender =
            before.identity.filter(|_| rig.chance(0.3)).unwrap_or(GroupIdentity { id, epoch, nonce });
        let from = Identities { group: Some(sender), cluster, log_version: 0 };
        let (request, outcome, expected) = match rig.between(0, 9) {
            0..=5 if !before.is_active => {
                latest = join_group(&rig, &client, group).await?;
                (record.is_joined, record.is_active) = (true, true);
                continue;
            }
            0 | 1 if before.is_joined => {
                latest = leave_group(&client, group).await?;
                record.is_joined = false;
                continue;
            }
            0..=3 => {
                let (sender, holds) =
                    (before.identity.filter(|_| !before.is_joined).unwrap_or(sender), rig.chance(0.2));
                let from = Some(Identities { group: Some(sender), cluster, log_version: 0 });
                let report = pb::Report {
                    group: group.0,
                    reached: latest.0,
                    holds,
                    sender: from,
                    ..Default::default()
                };
                ("report", client.send_report(report).await, record.report(sender, holds))
            }
            4 => {
                let expected = record.report(GroupIdentity::default(), true);
                ("report without an identity", client.report(group, latest, true).await, expected)
            }
            5 => (
                "claim after a data loss",
                client.claim(group, ID, from, Claim::DataLost).await,
                record.claim(sender, true),
            ),
            _ => ("claim", client.claim(group, ID, from, Claim::Register).await, record.claim(sender, false)),
        };
        same(
            &format!("whether the {request} by {sender:?} for {before:?} is accepted"),
            is_accepted(outcome)?,
            expected,
        )?;
        check_registry(&rig, &client, from, &GROUPS[index..=index], &records[index..=index], latest).await?;
    }
    check_registry(&rig, &client, Identities::default(), &GROUPS, &records, latest).await?;
    check_queries(&rig, &client, cluster.unwrap_or_default(), latest).await
}

async fn check_registry(
    rig: &Rig,
    client: &Client,
    sender: Identities,
    groups: &[GroupId],
    records: &[Record],
    latest: ConfigNum,
) -> Checked {
    let (registry, found_latest) = client.registry(sender, groups).await?;
    let expected = groups.iter().zip(records).map(|(GroupId(group), record)| Registration {
        advertised: Vec::new(),
        relocated_in: 0,
        reporter: 0,
        reporter_address: String::new(),
        group: *group,
        identity: record.identity,
        // These groups never own the shard, so a config drops their addresses when they leave.
        addresses: record.is_joined.then(|| rig.peer_address(*group).to_string()).into_iter().collect(),
        released: record.is_released,
        active: record.is_active,
    });
    same("the registry and the latest config", (registry.groups, found_latest), (expected.collect(), latest))
}

/// Checks that the controller serves only groups that follow its own epoch or an earlier one, and that it ends a long poll.
async fn check_queries(rig: &Rig, client: &Client, own: GroupIdentity, latest: ConfigNum) -> Checked {
    let foreign = GroupIdentity { id: own.id ^ 1, ..own };
    let later = GroupIdentity { epoch: own.epoch + 1, nonce: 12, ..own };
    for cluster in [own, foreign, later] {
        let sender = Identities { group: None, cluster: Some(cluster), log_version: 0 };
        let is_served = is_accepted(client.query_as(sender, Which::Num(latest)).await)?;
        let found = (is_served, client.registry(sender, &GROUPS[..1]).await.is_ok());
        same(
            &format!("whether a group of the cluster {cluster:?} is served"),
            found,
            (cluster == own, cluster == own),
        )?;
    }
    let joining = async {
        sleep_ms(300).await;
        join_group(rig, client, GroupId(104)).await
    };
    let (found, joined) = join(client.await_config(latest), joining).await;
    same(
        "the config that ends a long poll",
        found.into_result()?.config.map(|config| config.num),
        Some(joined?),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_accepts_another_group_only_after_a_release() {
        let [first, second] = [7, 8].map(|id| GroupIdentity { id, epoch: 0, nonce: 0 });
        let mut record = Record { is_active: true, ..Record::default() };
        assert!(record.claim(first, false) && !record.claim(second, false) && !record.report(second, false));
        assert!(record.report(first, false) && record.is_released);
        record.is_active = true;
        assert!(record.claim(second, false) && record.identity == Some(second));
    }
}
