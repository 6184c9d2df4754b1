//! `log`: shows and changes the log levels of running nodes.

use std::time::Duration;

use serde_json::json;

use crate::cli::cluster::nodes::{Nodes, accepted, ask_each, first_failure};
use crate::cli::common::client::Reach;
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::common::values::positive_ms;
use eraft_proto::admin::{LogLevelReply, LogLevelRequest};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Log {
    /// Show the log levels of running nodes, or override them temporarily.
    #[command(after_help = "Examples:
  eraft log level                                    show each node's log levels
  eraft log level raft=debug --for 10m               log elections and rejected entries for ten minutes
  eraft log level apply=debug --node 10.0.0.2:5001   on one node only
  eraft log level --revert                           remove the override now

The components are apply, client, node, process, raft, replica, request, service, settings and storage. A level
without a component applies to all of them. To change the levels until the next restart, use `eraft config set
log-level info`.
Exit codes: 1 a node refused the request, 3 a node does not respond.")]
    Level(Level),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Level {
    /// Level to apply: error, warn, info, debug, trace or off, optionally for one component, as in raft=debug.
    #[arg(value_name = "FILTER")]
    filter: Option<String>,
    /// Duration of the override.
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = positive_ms)]
    time_ms: u64,
    /// Remove the temporary override now.
    #[arg(long)]
    revert: bool,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    reach: Reach,
}

impl Log {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let Log::Level(level) = self;
        let around = level.reach.surroundings()?;
        let fallback =
            if level.filter.is_some() || level.revert { Fallback::Never } else { Fallback::Silent };
        let request = LogLevelRequest {
            cluster_id: level.reach.cluster_id.clone().unwrap_or_default(),
            filter: level.filter.unwrap_or_default(),
            for_ms: level.time_ms,
            revert: level.revert,
        };
        let nodes = level.nodes.addresses(&level.reach, &around, fallback).await?;
        let answers = ask_each(nodes, level.reach.timeout, &around, |mut node| {
            let request = request.clone();
            Box::pin(async move { accepted(node.log_level(request).await?, |reply| &reply.refused) })
        })
        .await;
        let counting = answers.iter().filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?)));
        if output.is_json() {
            let node = |(node, reply): (&String, &LogLevelReply)| {
                let left_ms = (reply.left_ms > 0).then_some(reply.left_ms);
                json!({ "node": node, "filter": reply.filter, "left_ms": left_ms })
            };
            output.json(&json!({ "nodes": counting.map(node).collect::<Vec<_>>() }))?;
        } else if answers.iter().any(|(_, answer)| answer.is_ok()) {
            let row = |(node, reply): (&String, &LogLevelReply)| {
                let left = Duration::from_secs(reply.left_ms.div_ceil(1000));
                let left = if left.is_zero() {
                    "-".to_owned()
                } else {
                    humantime::format_duration(left).to_string()
                };
                vec![node.clone(), reply.filter.clone(), left]
            };
            output.rows(&["NODE", "LEVELS", "FOR"], counting.map(row).collect())?;
        }
        first_failure("log level", answers)
    }
}
