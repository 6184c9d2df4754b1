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
use crate::Connection;
use crate::rpc::ANSWER_MAX;
use crate::status::gather_promptly;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_client::{Client, Which};
use eraft_machine::ctrler::{Change, Config, parse_change};
use eraft_proto::ctrler as pb;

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
    let involved = ends_of_moves(&config);
    if involved.is_empty() {
        return Vec::new();
    }
    forecast(connection, &config, &involved).await.warnings(num)
}

/// What a change of the config would cause.
#[derive(Debug)]
pub struct Preview {
    /// Why the change must not be made, if it would freeze a shard whose migration waits.
    pub freezes: Option<String>,
    /// The state after the change.
    pub forecast: Forecast,
}

/// Asks the nodes once about a `change` that moves shards, before it is made.
///
/// Nodes that do not respond promptly are ignored, and an invalid change is left for the controllers to refuse.
pub async fn preview(
    connection: &Connection,
    ctrlers: &Client,
    change: &pb::change::Change,
) -> Option<Preview> {
    let query = async |which| {
        let answer = connection.surroundings.clock.within(ANSWER_MAX, pin!(ctrlers.query(which))).await;
        answer?.into_result().ok()?.config
    };
    let change = match change {
        pb::change::Change::Rollback(num) => Change::Rollback(query(Which::Num(ConfigNum(*num))).await?),
        other => parse_change(&pb::Change { change: Some(other.clone()) }).ok()?,
    };
    let before = query(Which::Latest).await?;
    let after = change.apply(&before).ok()?;
    let involved = ends_of_moves(&after);
    if involved.is_empty() {
        return None;
    }
    // A group that has left may still serve a shard, although the change makes the config forget it.
    let mut asked = after.clone();
    asked.left.extend(before.left.clone().into_iter().filter(|(group, _)| !after.groups.contains_key(group)));
    let nodes = gather_promptly(connection, &asked, &involved).await;
    Some(Preview {
        freezes: freeze::frozen_shard(&before, &after, &nodes),
        forecast: Forecast::new(&after, &nodes),
    })
}

/// The sources and the destinations of the shards that `config` moves.
fn ends_of_moves(config: &Config) -> BTreeSet<GroupId> {
    let moved = config.shards.iter().filter(|placement| placement.epoch == config.num);
    moved.filter_map(|placement| Some([placement.source?.group, placement.owner?])).flatten().collect()
}

impl Forecast {
    /// Returns a warning for each shortage that the config `num` causes.
    pub fn warnings(&self, num: ConfigNum) -> Vec<String> {
        let undo = format!("or undo the change with `eraft rollback {}`", num.0.saturating_sub(1));
        self.shortages.iter().map(|shortage| format!("{}, {undo}", shortage.warning())).collect()
    }
}
