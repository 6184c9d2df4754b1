//! Predicts whether the groups can store the shards that a config assigns to them.
//!
//! The commands that move shards, `inspect` and the autoscaler all take a group's capacity from `capacity.rs`. They differ only
//! in their margin: the autoscaler leaves space for a snapshot and for growth, and the others report what cannot fit at all.

mod capacity;
mod forecast;
mod freeze;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::pin::pin;

pub(crate) use self::capacity::{Demand, Growth, capacities, sharing_disk};
pub use self::forecast::{Forecast, Shortage};
pub use self::freeze::freezes_shard;
use crate::Connection;
use crate::rpc::ANSWER_MAX;
use crate::status::gather_promptly;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::{Client, Which};
use eraft_machine::ctrler::Config;

/// Queries the nodes, and predicts their state once all shards are where `config` assigns them.
///
/// The call waits only briefly, and mainly for the `awaited` groups. The forecast omits whatever no node has reported by then.
pub async fn forecast(connection: &Connection, config: &Config, awaited: &BTreeSet<GroupId>) -> Forecast {
    Forecast::new(config, &gather_promptly(connection, config, awaited).await)
}

/// Returns a warning for each group that cannot store its shards, if the new config `num` moves any.
///
/// `ctrlers` should be the client that has made the change, because it knows the controllers' leader.
pub async fn warnings_about(connection: &Connection, ctrlers: &Client, num: ConfigNum) -> Vec<String> {
    let answer = connection.surroundings.clock.within(ANSWER_MAX, pin!(ctrlers.query(Which::Num(num)))).await;
    let Some(config) = answer.and_then(|answer| answer.into_result().ok()?.config) else { return Vec::new() };
    let moved = config.shards.iter().filter(|placement| placement.epoch == num);
    let ends = moved.filter_map(|placement| Some([placement.source?.group, placement.owner?]));
    let involved: BTreeSet<GroupId> = ends.flatten().collect();
    if involved.is_empty() {
        return Vec::new();
    }
    let undo = format!("or undo the change with `eraft rollback {}`", num.0.saturating_sub(1));
    let shortages = forecast(connection, &config, &involved).await.shortages;
    shortages.iter().map(|shortage| format!("{}, {undo}", shortage.warning())).collect()
}
