//! Checks which nodes are running at the addresses given to `join` or `update`.
//!
//! The controllers accept any address, because a group may be started later. If the address belongs to the wrong node,
//! shards assigned to the group never arrive, and removing the group again does not fix that.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use super::super::client::Ctrlers;
use super::super::failure::{Code, Failure};
use super::super::status;
use super::groups::GroupAt;
use crate::env::Surroundings;
use crate::env::names::{dialable, one_dialable, written};
use crate::proto::admin::Status;
use crate::replica::{Service, cluster_name};
use crate::types::GroupId;

/// Returns an error if a node of another group or cluster is at one of the addresses. Otherwise returns a warning for each
/// group of which no node answers. `command` names, for messages, the command that gives the groups their addresses.
pub(super) async fn visit(
    command: &str,
    groups: &[GroupAt],
    ctrlers: &Ctrlers,
) -> Result<Vec<String>, Failure> {
    let visitor = Visitor {
        around: ctrlers.reach.surroundings()?,
        within: status::ANSWER_MAX.min(ctrlers.reach.timeout),
    };
    let listed: Vec<SocketAddr> = ctrlers.addresses.nodes().into_values().collect();
    let mut own = visitor.answers(listed.clone()).await;
    own.retain(|status| ["", "ctrler"].contains(&&status.service[..]));
    let Some(cluster) = own.first().map(|status| &status.cluster_id) else {
        return Ok(Vec::new()); // the change finds that out, and says it
    };
    // Controllers of the first release do not say enough to tell them from others.
    let can_tell = own.iter().any(|status| status.service == "ctrler");
    let known: BTreeSet<String> = listed.into_iter().map(written).chain(own.iter().flat_map(marks)).collect();
    // Ask all groups at the same time: where packets are dropped silently, each question takes the whole timeout.
    let asked = join_all(groups.iter().map(|at| visitor.ask(dialable(&at.addresses)))).await;
    let (visitor, known) = (&visitor, &known);
    let answering = groups.iter().zip(&asked).flat_map(|(at, asked)| {
        asked.iter().filter_map(move |(address, answer)| Some((at.group, *address, answer.as_ref().ok()?)))
    });
    let others = join_all(answering.map(|(group, address, status)| async move {
        let mut other = who_else(group, status, cluster);
        if other.is_none() && can_tell && visitor.follows_others(status, known).await {
            let theirs = status.ctrlers.join(",");
            other = Some(format!("a node of group {group} that uses different controllers: {theirs}"));
        }
        Some((group, address, other?))
    }));
    if let Some((group, address, other)) = others.await.into_iter().flatten().next() {
        let message = format!(
            "{command} {group}: refused: {} is {other}; use the addresses of this cluster's group {group}, or \
             pass --force if the cluster's nodes reach the correct node at that address",
            written(address)
        );
        return Err(Failure::new(Code::Refused, message));
    }
    let silent = groups.iter().zip(&asked).filter_map(|(at, asked)| match asked.first()? {
        (address, Err(reason)) if asked.iter().all(|(_, answer)| answer.is_err()) => Some(format!(
            "no node of group {group} is reachable from this machine ({}: {reason}); its shards cannot \
             migrate until its nodes are running. If the addresses are wrong, run: eraft update \
             {group}=HOST:PORT,…",
            written(*address),
            group = at.group
        )),
        _ => None,
    });
    Ok(silent.collect())
}

/// Describes the node of `status` unless it belongs to `group` in the cluster with the name `cluster`.
fn who_else(group: GroupId, status: &Status, cluster: &str) -> Option<String> {
    // Nodes of the first release do not tell their service.
    let service = match &status.service[..] {
        "" if status.group != 0 => Service::Shard(GroupId(status.group)).to_string(),
        service => service.to_owned(),
    };
    if service != Service::Shard(group).to_string() {
        return Some(match &service[..] {
            "" => "not in a shard group".to_owned(),
            "ctrler" => "a controller".to_owned(),
            "kv" => "a node of an unsharded cluster".to_owned(),
            other => format!("a node of {}", other.replace("shard", "group")),
        });
    }
    let is_other = cluster_name(&status.cluster_id) != cluster_name(cluster);
    is_other.then(|| {
        format!("in cluster {:?}, but the controllers are in cluster {cluster:?}", status.cluster_id)
    })
}

/// What tells the group of a node from others: the addresses of its members, and the data directory of the node.
fn marks(status: &Status) -> impl Iterator<Item = String> {
    let addresses = status.members.iter().map(|member| member.address.clone());
    let store = (status.store != 0).then(|| format!("{:x}", status.store));
    addresses.filter(|address| !address.is_empty()).chain(store)
}

struct Visitor {
    around: Surroundings,
    /// The most time for an answer.
    within: Duration,
}

impl Visitor {
    /// Asks the nodes at all `addresses` at the same time.
    async fn ask(&self, addresses: Vec<SocketAddr>) -> Vec<(SocketAddr, Result<Status, String>)> {
        let ask = |address| async move { (address, status::ask(address, self.within, &self.around).await) };
        join_all(addresses.into_iter().map(ask)).await
    }

    /// As [`Self::ask`], without the nodes that do not answer.
    async fn answers(&self, addresses: Vec<SocketAddr>) -> Vec<Status> {
        self.ask(addresses).await.into_iter().filter_map(|(_, answer)| answer.ok()).collect()
    }

    /// Whether a node follows other controllers than the `known` ones, and these answer.
    async fn follows_others(&self, status: &Status, known: &BTreeSet<String>) -> bool {
        if status.ctrlers.iter().any(|address| known.contains(address)) {
            return false;
        }
        // The same ones may have several names.
        let theirs = status.ctrlers.iter().filter_map(|address| one_dialable(address)).collect();
        let mut theirs = self.answers(theirs).await;
        theirs.retain(|status| status.service == "ctrler"); // from here somebody else may be there
        !theirs.is_empty() && !theirs.iter().flat_map(marks).any(|mark| known.contains(&mark))
    }
}
