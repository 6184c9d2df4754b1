//! Balances shards between groups by their requests and bytes.
//!
//! [`measure`] the load, make a [`Plan`] from it, and [`apply`] the plan. To balance continuously, pass each measurement to a
//! [`Balancer`], which ignores short bursts. A [`Scaler`] also adds and removes groups.

mod plan;
mod policy;
#[cfg(test)]
mod policy_tests;
mod scaler;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::plan::{Balancer, GroupShare, Metric, Plan, RebalanceOptions, ShardMove, Share};
pub use self::policy::ScaleOptions;
pub use self::scaler::{Action, Decision, GroupCommand, Scaler};
use crate::Connection;
use crate::error::{Error, ErrorKind, outcome};
use crate::status::gather;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::Outcome;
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
    let clock = &connection.surroundings.clock;
    let (first, begun) = (sample(connection).await?, clock.now());
    clock.sleep(window).await;
    let (last, seconds) = (sample(connection).await?, clock.now().since(begun).as_secs_f64().max(1e-3));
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
    Error::new(
        ErrorKind::Unavailable,
        format!("rebalance: {reason}; check `eraft status` and try again later"),
    )
}

async fn sample(connection: &Connection) -> Result<Sample, Error> {
    let cluster = gather(connection).await;
    let config = match (cluster.config, cluster.config_error) {
        (Some(config), _) if !config.groups.is_empty() => config,
        (Some(_), _) => {
            return Err(Error::new(ErrorKind::Refused, "rebalance: no group has joined the cluster"));
        }
        (None, Some(reason)) => return Err(unsettled(&reason)),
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
                if held.requests > held.requests_total {
                    let message = format!(
                        "rebalance: {} runs an earlier version; finish the rolling upgrade",
                        node.name()
                    );
                    return Err(Error::new(ErrorKind::Refused, message));
                }
                requests.insert((shard, node.id), held.requests_total);
                if status.role == "leader" && status.config == config.num.0 {
                    bytes[shard] = Some(held.bytes);
                }
            }
        }
    }
    if let Some(shard) = bytes.iter().position(Option::is_none) {
        return Err(unsettled(&format!("shard {shard} is migrating, or its group has no leader")));
    }
    Ok(Sample { config, requests, bytes: bytes.into_iter().flatten().collect() })
}

/// Makes all moves of `plan` in one new config, and returns its number. The shards then migrate in the background.
///
/// The controllers refuse the plan if it is empty, or if the config has changed since the measurement.
pub async fn apply(connection: &Connection, plan: &Plan) -> Result<ConfigNum, Error> {
    let moves = plan.moves.iter().map(|to| Move { shard: to.shard.0, group: to.to.0 }).collect();
    submit(connection, Change::Reassign(Reassign { config: plan.config.0, moves })).await
}

async fn submit(connection: &Connection, change: Change) -> Result<ConfigNum, Error> {
    let ctrlers = connection.ctrlers().ok_or_else(not_sharded)?;
    let result = ctrlers.change(change).await;
    if !matches!(result, Outcome::Unknown(_)) {
        ctrlers.close().await;
    }
    outcome("rebalance", result, "check `eraft query`")
}
