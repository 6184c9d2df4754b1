//! Recognizes shard nodes that a config lists, but that belong to another cluster than its controllers.
//!
//! The config of a copied cluster lists the original's groups, until the copied groups have reported their addresses. An operation
//! that follows a config to a group therefore checks the group first. Requests for keys need no such check, because the node that
//! receives one refuses it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use eraft_base::types::GroupId;
use eraft_env::Env;
use eraft_env::names::{one_dialable, written};
use eraft_node::replica::cluster_name;
use eraft_proto::admin::Status;
use futures_util::future::{join, join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::Cluster;
use crate::Connection;
use crate::error::{Error, ErrorKind};
use crate::rpc::{ANSWER_MAX, ask};

/// What tells the controllers of a cluster from others.
pub struct OwnControllers {
    name: String,
    /// The random ID of the cluster, or 0. A copy has the same.
    id: u64,
    /// See [`marks`]. The first release does not report enough to tell its controllers from others.
    marks: Option<BTreeSet<String>>,
}

/// Why a shard node does not belong to the cluster. It is displayed as the end of a sentence "The node is ...".
#[derive(Debug, PartialEq, Eq)]
pub enum Foreign {
    /// The node has another cluster name.
    Name { theirs: String, own: String },
    /// The node's group has registered with controllers that had another cluster ID.
    Id { theirs: u64, own: u64 },
    /// The node follows other controllers, which answer.
    Controllers { group: GroupId, addresses: String, are_copies: bool },
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name { theirs, own } => {
                write!(f, "in cluster {theirs:?}, but the controllers are in cluster {own:?}")
            }
            Self::Id { theirs, own } => {
                write!(
                    f,
                    "in the cluster with the ID {theirs:016x}, but the controllers have the ID {own:016x}"
                )
            }
            Self::Controllers { group, addresses, .. } => {
                write!(f, "a node of group {group} that uses different controllers: {addresses}")
            }
        }
    }
}

impl OwnControllers {
    /// Describes the controllers at the `listed` addresses by the `statuses` of those that have answered, if any has.
    pub fn new<'a>(listed: &[SocketAddr], statuses: impl IntoIterator<Item = &'a Status>) -> Option<Self> {
        let is_controller = |status: &&Status| ["", "ctrler"].contains(&&status.service[..]);
        let statuses: Vec<&Status> = statuses.into_iter().filter(is_controller).collect();
        let first = statuses.first()?;
        let known = listed.iter().copied().map(written).chain(statuses.iter().flat_map(|it| marks(it)));
        let can_tell = statuses.iter().any(|status| status.service == "ctrler");
        Some(Self {
            name: first.cluster_id.clone(),
            id: cluster_uid(first),
            marks: can_tell.then(|| known.collect()),
        })
    }

    /// Returns why the shard node of `status` is foreign. Its controllers are asked only if it lists none of these.
    pub async fn check(&self, status: &Status, within: Duration, around: &Env) -> Option<Foreign> {
        if cluster_name(&status.cluster_id) != cluster_name(&self.name) {
            return Some(Foreign::Name { theirs: status.cluster_id.clone(), own: self.name.clone() });
        }
        let theirs = cluster_uid(status);
        let other_id = (theirs != 0 && self.id != 0 && theirs != self.id)
            .then_some(Foreign::Id { theirs, own: self.id });
        self.other_controllers(status, within, around).await.or(other_id)
    }

    async fn other_controllers(&self, status: &Status, within: Duration, around: &Env) -> Option<Foreign> {
        let known = self.marks.as_ref()?;
        if status.ctrlers.iter().any(|address| known.contains(address)) {
            return None;
        }
        // The same controllers may have several names, and from here an address may lead to some other node.
        let addresses = status.ctrlers.iter().filter_map(|address| one_dialable(address));
        let answers = join_all(addresses.map(|address| ask(address, within, around))).await;
        let theirs: Vec<&Status> = answers.iter().flatten().filter(|it| it.service == "ctrler").collect();
        let first = theirs.first()?;
        let are_own = theirs.iter().flat_map(|it| marks(it)).any(|mark| known.contains(&mark));
        (!are_own).then(|| Foreign::Controllers {
            group: GroupId(status.group),
            addresses: status.ctrlers.join(","),
            are_copies: self.id != 0 && cluster_uid(first) == self.id,
        })
    }

    /// Like [`Self::check`] for a node that the config lists, with the remedy. Controllers with another ID have replaced these or were
    /// replaced by them, and the operator must be able to reach the node during that recovery.
    pub(crate) async fn objection(&self, status: &Status, connection: &Connection) -> Option<String> {
        let within = ANSWER_MAX.min(connection.timeout);
        let foreign = self.check(status, within, &connection.surroundings).await?;
        let remedy = match foreign {
            Foreign::Name { .. } => {
                format!("give this cluster's addresses with `eraft update {}=HOST:PORT`", status.group)
            }
            Foreign::Controllers { are_copies: true, .. } => {
                "one cluster is a copy of the other, so stop the copy and run `eraft data clone` on its directories".to_owned()
            }
            Foreign::Id { .. } | Foreign::Controllers { .. } => return None,
        };
        Some(format!("the node is {foreign}; {remedy}"))
    }
}

/// Fails if the `nodes` that the config lists for a shard group belong to another cluster. If they or the controllers do not
/// answer, the operation finds that out and reports it.
pub async fn check_listed(connection: &Connection, nodes: Vec<SocketAddr>) -> Result<(), Error> {
    let listed = connection.addresses();
    let answers = join(connection.first_answer(&listed), connection.first_answer(&nodes)).await;
    let (Some((_, controller)), Some((address, status))) = answers else { return Ok(()) };
    let Some(own) = OwnControllers::new(&listed, [&controller]) else { return Ok(()) };
    match own.objection(&status, connection).await {
        Some(objection) => Err(Error::new(ErrorKind::Refused, format!("{}: {objection}", written(address)))),
        None => Ok(()),
    }
}

impl Connection {
    /// Returns the Raft groups of the cluster: the controllers followed by the joined groups, or the only group.
    pub async fn groups(&self) -> Result<Vec<Cluster>, Error> {
        let groups = self.listed_groups().await?;
        let joined = groups.iter().skip(1);
        try_join_all(joined.map(|group| check_listed(self, group.nodes().into_values().collect()))).await?;
        Ok(groups)
    }

    async fn first_answer(&self, nodes: &[SocketAddr]) -> Option<(SocketAddr, Status)> {
        let within = ANSWER_MAX.min(self.timeout);
        let ask = |&node| async move { Some((node, ask(node, within, &self.surroundings).await.ok()?)) };
        let answers: FuturesUnordered<_> = nodes.iter().map(ask).collect();
        answers.filter_map(std::future::ready).next().await
    }
}

fn cluster_uid(status: &Status) -> u64 {
    status.identities.unwrap_or_default().of_cluster().id
}

/// What tells the group of a node from others: the recorded addresses of its members. Copies share their store IDs, so the node's
/// serves only in a group that has recorded no address.
fn marks(status: &Status) -> Vec<String> {
    let addresses = status.members.iter().map(|member| member.address.clone());
    let mut marks: Vec<String> = addresses.filter(|address| !address.is_empty()).collect();
    if marks.is_empty() && status.store != 0 {
        marks.push(format!("{:x}", status.store));
    }
    marks
}
