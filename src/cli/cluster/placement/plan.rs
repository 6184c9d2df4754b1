//! `rebalance plan`: shows what a change would do, by the same pure function that the controllers use. It only queries
//! the controllers and the groups, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytesize::ByteSize;
use serde::Serialize;

use super::advice::with_advice;
use super::groups::{GroupAt, ids};
use super::query::ask;
use crate::cli::common::client::CtrlersArgs;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_client::Which;
use eraft_machine::ctrler::{Change, Config, Refusal};
use eraft_ops::space::{Forecast, forecast};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Plan {
    /// Simulate this group joining; can be repeated.
    #[arg(long, value_name = "GID=A,B,C")]
    join: Vec<GroupAt>,
    /// Simulate this group leaving; can be repeated.
    #[arg(long, value_name = "GID")]
    leave: Vec<u64>,
    /// Simulate moving this shard to this group; can be repeated.
    #[arg(long = "move", value_name = "SHARD=GID")]
    moves: Vec<Pin>,
    /// Simulate unpinning this shard; can be repeated.
    #[arg(long, value_name = "SHARD")]
    unpin: Vec<u64>,
    #[command(flatten)]
    ctrlers: CtrlersArgs,
}

/// A shard and the group to move it to, as `SHARD=GID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pin {
    shard: ShardId,
    group: GroupId,
}

impl FromStr for Pin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (shard, group) = text.split_once('=').ok_or("expected SHARD=GID, such as 3=100")?;
        let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a number"));
        Ok(Self { shard: ShardId(number(shard)?), group: GroupId(number(group)?) })
    }
}

/// The JSON output. Fields may be added but are never renamed.
#[derive(Debug, PartialEq, Serialize)]
struct Report {
    /// The config that the plan starts from.
    config: ConfigNum,
    /// The shards whose data would move from one group to another.
    moves: Vec<Moved>,
    groups: Vec<Share>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Moved {
    shard: ShardId,
    from: GroupId,
    to: GroupId,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Share {
    group: GroupId,
    shards: usize,
    shards_after: usize,
    pinned_after: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_after: Option<u64>,
    /// The most data that the group's disks and its quota allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    capacity_bytes: Option<u64>,
}

impl Plan {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let ctrlers = self.ctrlers.resolve(Fallback::Silent).await?;
        let (config, ..) = ask(&ctrlers.client()?, "rebalance plan", Which::Latest).await?;
        let mut after = self.after(&config)?;
        // After several changes, the config may no longer list a group that has the data.
        after
            .left
            .extend(config.groups.clone().into_iter().filter(|(group, _)| !after.groups.contains_key(group)));
        let groups = config.groups.keys().chain(after.groups.keys()).copied().collect();
        let forecast = forecast(&ctrlers.connection()?, &after, &groups).await;
        forecast.shortages.iter().for_each(|shortage| note(&shortage.warning()));
        let report = Report::new(&config, &after, &forecast);
        if output.is_json() {
            return output.json(&report);
        }
        let title = match report.moves.len() {
            0 => format!("config {}: nothing would move", report.config),
            moves => {
                format!("config {}: {moves} of {} shards would move", report.config, config.shards.len())
            }
        };
        output.line(&title)?;
        // The sizes are the last columns, which are omitted if no group has reported any.
        let table = |header: &[&str], size_columns: usize, mut rows: Vec<Vec<String>>| {
            let width = header.len() - if forecast.shard_bytes.is_empty() { size_columns } else { 0 };
            rows.iter_mut().for_each(|row| row.truncate(width));
            output.rows(&header[..width], rows)
        };
        let header = ["GROUP", "SHARDS", "AFTER", "PINNED", "SIZE", "SIZE_AFTER", "CAPACITY"];
        table(&header, 3, report.groups.iter().map(Share::row).collect())?;
        if report.moves.is_empty() {
            return Ok(());
        }
        table(&["SHARD", "FROM", "TO", "SIZE"], 1, report.moves.iter().map(Moved::row).collect())
    }

    /// Returns the config after the requested changes. Without any it stays the same: every config is as level as its
    /// pins allow, so rebalancing alone moves nothing.
    fn after(&self, config: &Config) -> Result<Config, Failure> {
        let mut changes = Vec::new();
        if !self.join.is_empty() {
            let groups: BTreeMap<_, _> =
                self.join.iter().map(|at| (at.group, at.addresses.clone())).collect();
            if groups.len() < self.join.len() {
                return Err(Failure::usage(format!("--join: duplicate group ID in: {}", ids(&self.join))));
            }
            changes.push(Change::Join(groups));
        }
        if !self.leave.is_empty() {
            let groups: BTreeSet<_> = self.leave.iter().copied().map(GroupId).collect();
            changes.push(Change::Leave(groups));
        }
        changes.extend(self.moves.iter().map(|pin| Change::Move { shard: pin.shard, group: pin.group }));
        changes.extend(self.unpin.iter().map(|shard| Change::Unpin { shard: ShardId(*shard) }));
        let refused = |refusal: Refusal| {
            let why = with_advice(refusal.code(), &refusal.to_string());
            Failure::new(Code::Refused, format!("rebalance plan: refused: {why}"))
        };
        changes.iter().try_fold(config.clone(), |config, change| change.apply(&config).map_err(refused))
    }
}

impl Report {
    fn new(before: &Config, after: &Config, forecast: &Forecast) -> Self {
        let places = before.placements().zip(&after.shards);
        let moves = places.filter_map(|((shard, before), after)| {
            let (from, to) = (before.home()?, after.owner?);
            (from != to).then_some(Moved {
                shard,
                from,
                to,
                bytes: forecast.shard_bytes.get(&shard).copied(),
            })
        });
        let share = |group: &GroupId| {
            let pins = after.placements().filter(|(_, at)| at.pinned && at.owner == Some(*group));
            Share {
                group: *group,
                shards: before.shards_of(*group).count(),
                shards_after: after.shards_of(*group).count(),
                pinned_after: pins.count(),
                bytes: forecast.group_bytes(before, *group),
                bytes_after: forecast.group_bytes(after, *group),
                capacity_bytes: forecast.capacity_bytes.get(group).copied(),
            }
        };
        let groups: BTreeSet<_> = before.groups.keys().chain(after.groups.keys()).collect();
        Self { config: before.num, moves: moves.collect(), groups: groups.into_iter().map(share).collect() }
    }
}

impl Share {
    fn row(&self) -> Vec<String> {
        let counts = [self.shards, self.shards_after, self.pinned_after].map(|count| count.to_string());
        let sizes = [self.bytes, self.bytes_after, self.capacity_bytes].map(size);
        std::iter::once(self.group.to_string()).chain(counts).chain(sizes).collect()
    }
}

impl Moved {
    fn row(&self) -> Vec<String> {
        vec![self.shard.to_string(), self.from.to_string(), self.to.to_string(), size(self.bytes)]
    }
}

fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), |bytes| ByteSize(bytes).to_string())
}
