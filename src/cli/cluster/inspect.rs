//! `inspect`: arguments and output. [`eraft_ops::inspect`] runs the checks.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use crate::cli::cluster::settings::is_switched_on;
use crate::cli::common::client::Reach;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::Output;
use crate::cli::common::target::{Fallback, TargetArgs};
use crate::cli::common::values::duration;
use eraft_env::Env;
use eraft_env::names::{one_dialable, written};
use eraft_ops::inspect::{Finding, Inspection, Verdict, data_lost, inspect, outsider};
use eraft_ops::rpc::{ANSWER_MAX, ask};
use eraft_ops::status::ClusterStatus;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Inspect {
    /// Report transient conditions, such as an election or a shard migration, only if they make no progress for this
    /// long.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    patience: Duration,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reach: Reach,
}

impl Inspect {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let target = self.target.resolve(&self.reach, Fallback::Silent).await?;
        let connection = self.reach.connect(&target)?;
        let Inspection { status, verdict, .. } = inspect(&connection, self.patience).await;
        let (mut findings, around) = (verdict.findings, &connection.surroundings);
        let endpoints = self.target.endpoints().into_iter().flat_map(|endpoints| endpoints.dialable());
        let outsiders = join_all(endpoints.map(|endpoint| check_endpoint(endpoint, &status, around)));
        findings.extend(outsiders.await.into_iter().flatten());
        findings.extend(check_data_lost(&status, around).await);
        findings.sort_by_key(|finding| finding.severity);
        let verdict = Verdict::new(&status, findings);
        if output.is_json() {
            output.json(&verdict)?;
        } else {
            output.line(&verdict.summary)?;
            verdict.findings.iter().try_for_each(|finding| output.lines(&describe(finding)))?;
        }
        match status.total_outage() {
            Some(first) => {
                Err(Failure::new(Code::Unavailable, format!("inspect: no node responds; {}", line(&first))))
            }
            None if verdict.is_healthy() => Ok(()),
            None => Err(Failure::new(Code::Refused, "")),
        }
    }
}

/// Reports a node at `endpoint` that was not `inspected`. Only the first endpoint to answer has named the members.
async fn check_endpoint(endpoint: SocketAddr, inspected: &ClusterStatus, around: &Env) -> Option<Finding> {
    let address = written(endpoint);
    if inspected.nodes.iter().any(|node| node.address == address) {
        return None;
    }
    outsider(&address, &ask(endpoint, ANSWER_MAX, around).await.ok()?, inspected)
}

/// Reports the shard nodes that run with `--data-lost`.
async fn check_data_lost(inspected: &ClusterStatus, around: &Env) -> Option<Finding> {
    let nodes = inspected.nodes.iter().filter(|node| node.group.is_some() && node.status().is_some());
    let addresses = nodes.filter_map(|node| one_dialable(&node.address)).collect();
    let answers = is_switched_on("data-lost", addresses, ANSWER_MAX, around).await;
    let addresses =
        answers.into_iter().filter(|(_, answer)| matches!(answer, Ok(true))).map(|(address, _)| address);
    data_lost(&Vec::from_iter(addresses))
}

/// Formats a finding as indented text.
fn describe(finding: &Finding) -> String {
    let mut text = format!("\n{}: {}", finding.severity.as_str(), line(&finding.what));
    for (name, value) in [("why", &finding.why), ("do ", &finding.remedy)] {
        if !value.is_empty() {
            text += &format!("\n  {name}  {}", line(value));
        }
    }
    if let Some(command) = &finding.command {
        text += &format!("\n       {}", line(command));
    }
    text
}

/// Replaces control characters with spaces, because the text may come from a node.
fn line(text: &str) -> String {
    text.replace(|c: char| c.is_control(), " ")
}
