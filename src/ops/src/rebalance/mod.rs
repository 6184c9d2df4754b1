//! Balances shards between groups by their requests and bytes.
//!
//! [`measure`] the load, make a [`Plan`] from it, and [`apply`] the plan. To balance continuously, pass each measurement to a
//! [`Balancer`], which ignores short bursts. A [`Scaler`] also adds and removes groups. A [`LeaderPlan`] spreads the groups'
//! leaders over the machines.

mod obstacles;
mod plan;
mod policy;
#[cfg(test)]
mod policy_tests;
mod scaler;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::plan::{Balancer, GroupShare, Metric, Plan, RebalanceOptions, ShardMove, Share};
pub use self::policy::ScaleOptions;
pub use self::scaler::{Action, Decision, GroupCommand, Scaler, ScalerExt};
use crate::Connection;
use crate::ConnectionExt as _;
use crate::error::{Error, ErrorKind, outcome};
pub use crate::leaders::{LeaderPlan, LeaderTransfer, MachineLeaders};
use crate::space::{Shortage, forecast};
use crate::status::{ClusterStatus, gather};
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::Client;
use eraft_client::internal::*;
use eraft_machine::ctrler::Config;
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::{Move, Reassign};

/// The load of all shards under one config.
#[derive(Clone, Debug)]
pub struct Load {
    config: Config,
    /// The requests per second and the stored bytes of each shard.
    shards: Vec<[f64; 2]>,
}

/// The counters of a cluster at one moment.
struct Sample {
    config: Config,
    /// The requests that each node has served for each shard, by shard and node.
    requests: BTreeMap<(usize, u64), u64>,
    bytes: Vec<u64>,
}

/// Counts the requests to each shard during `window`, and reads the shards' sizes.
///
/// Fails with [`ErrorKind::Unavailable`] while a group has no leader or a shard is migrating.
pub async fn measure(connection: &Connection, window: Duration) -> Result<Load, Error> {
    measure_from(connection, &gather(connection).await, window).await.map_err(advised)
}

/// Like [`measure`], beginning with a `status` that was gathered just now.
async fn measure_from(
    connection: &Connection,
    status: &ClusterStatus,
    window: Duration,
) -> Result<Load, Error> {
    let clock = &connection.surroundings.clock;
    let (first, begun) = (sample(status)?, clock.now());
    clock.sleep(window).await;
    let (last, seconds) =
        (sample(&gather(connection).await)?, clock.now().since(begun).as_secs_f64().max(1e-3));
    if first.config.num != last.config.num {
        return Err(unsettled("the shard config changed during the measurement"));
    }
    let mut shards: Vec<[f64; 2]> = last.bytes.iter().map(|bytes| [0.0, *bytes as f64]).collect();
    for (counter @ (shard, _), now) in &last.requests {
        // A counter restarts with its node.
        let requests = first.requests.get(counter).map_or(0, |then| now.checked_sub(*then).unwrap_or(*now));
        shards[*shard][0] += requests as f64 / seconds;
    }
    Ok(Load { config: last.config, shards })
}

fn not_sharded() -> Error {
    Error::invalid_input("rebalance: the cluster is not sharded")
}

fn unsettled(reason: &str) -> Error {
    Error::new(ErrorKind::Unavailable, reason)
}

/// Adds the advice to try again to an [`unsettled`] error, for a caller that does not retry automatically.
fn advised(error: Error) -> Error {
    match error.kind {
        ErrorKind::Unavailable => {
            Error::new(error.kind, format!("rebalance: {error}; check `eraft status` and try again later"))
        }
        _ => error,
    }
}

fn sample(cluster: &ClusterStatus) -> Result<Sample, Error> {
    let config = match (cluster.config.clone(), &cluster.config_error) {
        (Some(config), _) if !config.groups.is_empty() => config,
        (Some(_), _) => {
            return Err(Error::new(ErrorKind::Refused, "rebalance: no group has joined the cluster"));
        }
        (None, Some(reason)) => return Err(unsettled(reason)),
        (None, None) => return Err(not_sharded()),
    };
    let (mut requests, mut bytes) = (BTreeMap::new(), vec![None; config.shards.len()]);
    for (node, status) in cluster.nodes.iter().filter_map(|node| Some((node, node.status()?))) {
        for held in status.shards.iter().filter(|held| held.state == "Serving") {
            let shard = usize::try_from(held.shard).unwrap_or(usize::MAX);
            if config
                .shards
                .get(shard)
                .is_some_and(|placement| placement.owner == Some(GroupId(status.group)))
            {
                requests.insert((shard, node.id), held.requests_total);
                if status.role == "leader" && status.config == config.num.0 {
                    bytes[shard] = Some(held.bytes);
                }
            }
        }
    }
    if let Some(shard) = bytes.iter().position(Option::is_none) {
        let owner = config.shards[shard].owner.unwrap_or_default();
        return Err(unsettled(&match obstacles::leader(&cluster.nodes, owner) {
            None => format!("group {owner} has no leader that responds"),
            Some(leader) if leader.config != config.num.0 => {
                format!("group {owner} is at config {}, but the latest is {}", leader.config, config.num)
            }
            Some(leader) if !leader.no_room.is_empty() => {
                format!("shard {shard} is migrating to group {owner}, whose leader has {}", leader.no_room)
            }
            Some(_) => format!("shard {shard} is migrating to group {owner}"),
        }));
    }
    Ok(Sample { config, requests, bytes: bytes.into_iter().flatten().collect() })
}

/// Makes all moves of `plan` in one new config, and returns its number. The shards then migrate in the background.
///
/// The controllers refuse the plan if it is empty, or if the config has changed since the measurement. Fails with
/// [`ErrorKind::Unavailable`] while a rolling upgrade has reached only some groups, or a receiver lacks the space.
pub async fn apply(connection: &Connection, plan: &Plan) -> Result<ConfigNum, Error> {
    let ctrlers = connection.ctrlers().ok_or_else(not_sharded)?;
    let status = gather(connection).await;
    let bytes = sample(&status).map_or(0, |sample| sample.bytes.iter().sum::<u64>());
    obstacles::check_upgrade(&status)
        .and_then(|()| policy::check_plan(plan, bytes as f64, &scaler::space(&status.nodes)))
        .map_err(|why| advised(unsettled(&why)))?;
    connection.before_action.reached().await;
    let result = submit(&ctrlers, reassign(plan)).await;
    if !result.as_ref().is_err_and(|error| error.kind == ErrorKind::OutcomeUnknown) {
        ctrlers.close().await;
    }
    result
}

/// Returns the groups that cannot store the shards that `plan`, which was made for `load`, gives to them.
pub async fn shortages(connection: &Connection, load: &Load, plan: &Plan) -> Vec<Shortage> {
    if plan.moves.is_empty() {
        return Vec::new();
    }
    let mut after = load.config.clone();
    for moved in &plan.moves {
        after.shards[moved.shard.0 as usize].owner = Some(moved.to);
    }
    let involved = plan.moves.iter().flat_map(|moved| [moved.from, moved.to]).collect();
    forecast(connection, &after, &involved).await.shortages
}

fn reassign(plan: &Plan) -> Change {
    let moves = plan.moves.iter().map(|to| Move { shard: to.shard.0, group: to.to.0 }).collect();
    Change::Reassign(Reassign { config: plan.config.0, moves })
}

async fn submit(ctrlers: &Client, change: Change) -> Result<ConfigNum, Error> {
    outcome("rebalance", ctrlers.change_after_asking_groups(change, false).await, "check `eraft query`")
}
