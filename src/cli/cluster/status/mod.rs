//! `status`: shows the status of every node, including those that are offline.
//!
//! For a sharded cluster it shows the controllers and then the groups of the latest config, including those that have left
//! and may still hold shards.

mod rows;

use serde::Serialize;

use self::rows::{HEADER, SHARDS_HEADER, node_row, notice, shard_rows};
use crate::cli::common::client::Reach;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::{Fallback, Target, TargetArgs};
use eraft_base::types::ConfigNum;
use eraft_ops::inspect::{UpgradeState, hold_notice, upgrade_state};
pub(crate) use eraft_ops::rpc::{ANSWER_MAX, ask, leader};
use eraft_ops::status::{Node, gather, split_brain};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Also list the shards on each leader, with their state, key count and size.
    #[arg(long)]
    list_shards: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reach: Reach,
}

/// The JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
struct Report<'a> {
    /// The leader of the controllers, or of the only group.
    leader: Option<u64>,
    /// The number of the latest config, if there are controllers and they respond.
    config: Option<ConfigNum>,
    upgrade: UpgradeState,
    /// The description of a held upgrade, for the table's notices.
    #[serde(skip)]
    hold_notice: Option<String>,
    nodes: &'a [Node],
}

impl StatusArgs {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let target = self.target.resolve(&self.reach, Fallback::Silent).await?;
        let found = gather(&self.reach.connect(&target)?).await;
        let config = found.config.as_ref().map(|config| config.num);
        let report = Report {
            leader: found.leader(),
            config,
            upgrade: upgrade_state(&found),
            hold_notice: hold_notice(&found),
            nodes: &found.nodes,
        };
        self.print(&target, &report, output)?;
        if let Some(reason) = &found.config_error {
            return Err(Failure::new(Code::Unavailable, format!("status: {reason}")));
        }
        match found.total_outage() {
            Some(first) => Err(Failure::new(Code::Unavailable, format!("status: no node responds; {first}"))),
            None => Ok(()),
        }
    }

    fn print(&self, target: &Target, report: &Report<'_>, output: Output) -> Result<(), Failure> {
        if output.is_json() {
            return output.json(report);
        }
        let is_sharded = matches!(target, Target::Ctrlers(_));
        let columns = if is_sharded { HEADER.len() } else { HEADER.len() - SHARDED_COLUMNS };
        let cut = |mut row: Vec<String>| {
            row.truncate(columns);
            row
        };
        if let Some(config) = report.config {
            output.line(&format!("config {config}"))?;
        }
        output.rows(&HEADER[..columns], report.nodes.iter().map(node_row).map(cut).collect())?;
        // Notices go to standard error, because scripts may read the table.
        report
            .nodes
            .iter()
            .filter_map(notice)
            .chain(split_brain(report.nodes))
            .chain(report.hold_notice.clone())
            .for_each(|notice| note(&notice));
        match self.list_shards {
            true => output.rows(
                &SHARDS_HEADER,
                report.nodes.iter().flat_map(|node| shard_rows(node, report.nodes)).collect(),
            ),
            false => Ok(()),
        }
    }
}

/// The number of columns, at the end, that only sharded clusters have.
const SHARDED_COLUMNS: usize = 2;
