//! `inspect`: arguments and output. [`crate::ops::inspect`] runs the checks.

use std::time::Duration;

use super::client::Reach;
use super::failure::{Code, Failure};
use super::output::Output;
use super::target::{Fallback, TargetArgs};
use super::values::duration;
use crate::ops::inspect::{Finding, Inspection, inspect};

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
        let Inspection { status, verdict, .. } = inspect(&self.reach.connect(&target)?, self.patience).await;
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
