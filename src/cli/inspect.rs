//! `inspect`: arguments and output. [`crate::ops::inspect`] runs the checks.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::Reach;
use super::failure::{Code, Failure};
use super::output::{Output, note};
use super::target::{Fallback, TargetArgs};
use super::values::duration;
use crate::env::Surroundings;
use crate::env::names::written;
use crate::ops::inspect::{Finding, Inspection, inspect};
use crate::ops::rpc::{ANSWER_MAX, ask};
use crate::ops::status::ClusterStatus;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Inspect {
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
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let target = self.target.resolve(&self.reach, Fallback::Silent).await?;
        let connection = self.reach.connect(&target)?;
        let Inspection { status, verdict, .. } = inspect(&connection, self.patience).await;
        for endpoint in self.target.endpoints().into_iter().flat_map(|endpoints| endpoints.dialable()) {
            warn_if_outside(endpoint, &status, &connection.surroundings).await;
        }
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

/// Warns if a node that was not `inspected` answers at `endpoint`. Only the first endpoint to answer has named the members.
async fn warn_if_outside(endpoint: SocketAddr, inspected: &ClusterStatus, around: &Surroundings) {
    let address = written(endpoint);
    if inspected.nodes.iter().any(|node| node.address == address) {
        return;
    }
    let Ok(found) = ask(endpoint, ANSWER_MAX, around).await else { return };
    let is_alias =
        inspected.nodes.iter().filter_map(|node| node.status()).any(|status| status.run == found.run);
    // Without the controllers, nothing says which shard nodes belong to the cluster.
    let may_be_member = found.group != 0 && inspected.config_error.is_some();
    if !is_alias && !may_be_member {
        let role = line(&found.role);
        note(&format!(
            "warning: the node at {address} (role: {role}) is not a member of this cluster; inspect that endpoint alone"
        ));
    }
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
