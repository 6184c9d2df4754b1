//! Checks which nodes are running at the addresses given to `join` or `update`.
//!
//! The controllers accept any address, because a group may be started later. If the address belongs to the wrong node,
//! shards assigned to the group never arrive, and removing the group again does not fix that.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use super::groups::GroupAt;
use crate::cli::cluster::status;
use crate::cli::common::client::Ctrlers;
use crate::cli::common::failure::{Code, Failure};
use eraft_base::types::GroupId;
use eraft_env::Env;
use eraft_env::names::{dialable, written};
use eraft_node::replica::Service;
use eraft_ops::foreign::OwnControllers;
use eraft_proto::admin::Status;

/// The flags that skip checks.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct VisitArgs {
    /// Skip the check that the nodes at these addresses belong to the group.
    #[arg(long)]
    force: bool,
    /// Accept a group that is fenced because the rest of the cluster was restored to a time before it joined. Its data replaces
    /// all writes to its shards since the restore.
    #[arg(long)]
    discard_restored_writes: bool,
}

/// Returns an error if a node of another group or cluster is at one of the addresses. Otherwise returns a warning for each
/// group of which no node answers. `command` names, for messages, the command that gives the groups their addresses.
pub(super) async fn visit(
    command: &str,
    groups: &[GroupAt],
    VisitArgs { force, discard_restored_writes }: VisitArgs,
    ctrlers: &Ctrlers,
) -> Result<Vec<String>, Failure> {
    let visitor = Visitor {
        around: ctrlers.reach.surroundings()?,
        within: status::ANSWER_MAX.min(ctrlers.reach.timeout),
    };
    let listed: Vec<SocketAddr> = ctrlers.addresses.nodes().into_values().collect();
    let answers = visitor.ask(listed.clone()).await;
    let Some(own) = OwnControllers::new(&listed, answers.iter().flat_map(|(_, answer)| answer)) else {
        return Ok(Vec::new()); // the change finds that out, and says it
    };
    // Ask all groups at the same time: where packets are dropped silently, each question takes the whole timeout.
    let asked = join_all(groups.iter().map(|at| visitor.ask(dialable(&at.addresses)))).await;
    let (visitor, own) = (&visitor, &own);
    let answering = groups.iter().zip(&asked).flat_map(|(at, asked)| {
        asked.iter().filter_map(move |(address, answer)| Some((at.group, *address, answer.as_ref().ok()?)))
    });
    if let Some((group, address, _)) = answering.clone().find(|(.., status)| status.is_rolled_back())
        && !discard_restored_writes
    {
        let message = format!(
            "{command} {group}: refused: {} is fenced, because a restored group serves one of its shards again. With \
             --discard-restored-writes, its data replaces the writes to that shard since the restore; see \"Restoring a sharded \
             cluster\" in docs/operate/RECOVERY.md",
            written(address)
        );
        return Err(Failure::new(Code::Refused, message));
    }
    if force {
        return Ok(Vec::new());
    }
    let others = join_all(answering.map(|(group, address, status)| async move {
        let other = match other_service(group, status) {
            Some(other) => other,
            None => own.check(status, visitor.within, &visitor.around).await?.to_string(),
        };
        Some((group, address, other))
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

/// Describes the node of `status` unless it belongs to a shard group with the ID `group`.
fn other_service(group: GroupId, status: &Status) -> Option<String> {
    (status.service != Service::Shard(group).to_string()).then(|| match &status.service[..] {
        "" => "not in a shard group".to_owned(),
        "ctrler" => "a controller".to_owned(),
        "kv" => "a node of an unsharded cluster".to_owned(),
        other => format!("a node of {}", other.replace("shard", "group")),
    })
}

struct Visitor {
    around: Env,
    /// The most time for an answer.
    within: Duration,
}

impl Visitor {
    /// Asks the nodes at all `addresses` at the same time.
    async fn ask(&self, addresses: Vec<SocketAddr>) -> Vec<(SocketAddr, Result<Status, String>)> {
        let ask = |address| async move { (address, status::ask(address, self.within, &self.around).await) };
        join_all(addresses.into_iter().map(ask)).await
    }
}
