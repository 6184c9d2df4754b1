//! `status`: shows the status of every node, including those that are offline.
//!
//! For a sharded cluster it shows the controllers and then the groups of the latest config, including those that left
//! and still have shards to give away.

mod gather;
mod node;
mod twins;

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;

pub(super) use self::gather::{Gathered, gather};
pub(super) use self::node::Node;
use self::node::{HEADER, SHARDS_HEADER};
use self::twins::twins;
use super::client::Reach;
use super::failure::{Code, Failure};
use super::nodes::dial;
use super::output::{Output, note};
use super::target::Target;
use crate::env::Surroundings;
use crate::proto::admin::admin_client::AdminClient;
use crate::proto::admin::{Status, StatusRequest};
use crate::types::ConfigNum;

/// A node that has not answered within this time, or within `--timeout` if that is shorter, counts as offline.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub(super) struct StatusArgs {
    /// Also list the shards on each leader, with their state, key count and size.
    #[arg(long)]
    list_shards: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    reach: Reach,
}

/// The JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
struct Report<'a> {
    /// The node that leads the one group, or the controllers.
    leader: Option<u64>,
    /// The number of the latest config, if there are controllers and they answer.
    config: Option<ConfigNum>,
    nodes: &'a [Node],
}

/// Asks the node at `address` for its status, once.
pub(super) async fn ask(
    address: SocketAddr,
    within: Duration,
    around: &Surroundings,
) -> Result<Status, String> {
    answer(address, within, around).await.map_err(|status| status.message().to_owned())
}

/// As [`ask`]. The error says whether there is a node that refuses to answer.
pub(super) async fn answer(
    address: SocketAddr,
    within: Duration,
    around: &Surroundings,
) -> Result<Status, tonic::Status> {
    crate::env::names::await_first_lookup(address).await;
    let dialing = dial(address, around);
    let asking = async move {
        AdminClient::new(dialing.await?).get_status(StatusRequest {}).await.map(|answer| answer.into_inner())
    };
    let answer = around.clock.timeout(within, asking).await;
    let late = || format!("no response within {}", humantime::format_duration(within));
    let answer = answer.unwrap_or_else(|| Err(tonic::Status::deadline_exceeded(late())));
    answer.map_err(|status| tonic::Status::new(status.code(), crate::errors::for_display(status.message())))
}

/// Returns the node that leads in the highest term.
pub(super) fn leader<'a>(answers: impl Iterator<Item = &'a Status>) -> Option<u64> {
    let leaders = answers.filter(|status| status.role == "leader");
    leaders.max_by_key(|status| status.term).map(|status| status.node_id)
}

impl StatusArgs {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let found = gather(&self.target, &self.reach, &self.reach.surroundings()?).await;
        let config = found.config.as_ref().map(|config| config.num);
        self.print(&Report { leader: found.leader(), config, nodes: &found.nodes }, output)?;
        if let Some(reason) = &found.without_config {
            return Err(Failure::new(Code::Unavailable, format!("status: {reason}")));
        }
        match found.silence() {
            Some(first) => Err(Failure::new(Code::Unavailable, format!("status: no node responds; {first}"))),
            None => Ok(()),
        }
    }

    fn print(&self, report: &Report<'_>, output: Output) -> Result<(), Failure> {
        if output.is_json() {
            return output.json(report);
        }
        let is_sharded = matches!(self.target, Target::Ctrlers(_));
        let columns = if is_sharded { HEADER.len() } else { HEADER.len() - SHARDED_COLUMNS };
        let cut = |mut row: Vec<String>| {
            row.truncate(columns);
            row
        };
        if let Some(config) = report.config {
            output.line(&format!("config {config}"))?;
        }
        output.rows(&HEADER[..columns], report.nodes.iter().map(Node::row).map(cut).collect())?;
        // Notices go to standard error, because scripts may read the table.
        report
            .nodes
            .iter()
            .filter_map(Node::notice)
            .chain(twins(report.nodes))
            .for_each(|notice| note(&notice));
        match self.list_shards {
            true => output.rows(&SHARDS_HEADER, report.nodes.iter().flat_map(Node::shard_rows).collect()),
            false => Ok(()),
        }
    }
}

/// The number of columns, at the end, that only sharded clusters have.
const SHARDED_COLUMNS: usize = 2;
