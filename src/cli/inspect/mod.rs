//! `inspect`: diagnoses problems in a cluster and suggests fixes.
//!
//! Each check is a function from the data that `status` gathers to a list of findings. The dashboard shows the same
//! findings.

mod epochs;
mod finding;
mod groups;
mod heat;
mod machines;
mod members;
mod shards;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::Serialize;

use self::finding::Finding;
pub(super) use self::finding::Patience;
use self::groups::RaftGroup;
pub(super) use self::heat::requests;
use super::client::Reach;
use super::failure::{Code, Failure};
use super::output::Output;
use super::status::{Gathered, gather};
use super::target::Target;
use super::values::duration;
use crate::types::{ConfigNum, GroupId};

/// The polling interval while a finding may still be transient.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Inspect {
    /// Report transient conditions, such as an election or a shard migration, only if they make no progress for this
    /// long.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    patience: Duration,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    reach: Reach,
}

/// The result of all checks, which is the JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
pub(super) struct Verdict {
    /// `healthy`, or the severity of the worst finding that needs an operator.
    pub verdict: &'static str,
    /// The verdict in one sentence.
    pub summary: String,
    /// How many nodes there are, and how many of them answer.
    pub nodes: usize,
    pub online: usize,
    /// The latest config, if there are controllers and they answer.
    pub config: Option<ConfigNum>,
    pub findings: Vec<Finding>,
}

/// The addresses of the members of a group, as `--cluster` takes them. `None` is the controllers' group, or the only one.
pub(super) fn cluster_of(found: &Gathered, group: Option<GroupId>) -> Option<String> {
    groups::groups(found).iter().find(|known| known.id == group).map(RaftGroup::cluster)
}

/// Runs all checks.
pub(super) fn check(found: &Gathered) -> Vec<Finding> {
    let groups = groups::groups(found);
    // A group that has left may be stopped. If its data is still needed, the shards that wait for it say so.
    let mut all: Vec<Finding> =
        groups.iter().filter(|group| !group.has_left).flat_map(members::check).collect();
    all.extend(shards::check(found, &groups));
    all.extend(heat::check(found, &groups));
    all.extend(machines::check(&found.nodes));
    all
}

/// As [`check`], for a node that speaks of itself alone.
pub(super) fn check_node(found: &Gathered) -> Vec<Finding> {
    let mut all: Vec<Finding> = groups::groups(found).iter().flat_map(members::check_own).collect();
    all.extend(machines::check(&found.nodes));
    all.sort_by_key(|finding| finding.severity);
    all
}

impl Verdict {
    /// Summarizes the reportable `findings`.
    pub(super) fn new(found: &Gathered, findings: Vec<Finding>) -> Self {
        let needing = findings.iter().filter(|finding| finding.severity.needs_somebody());
        let (worst, count) = (needing.clone().next(), needing.count());
        let online = found.nodes.iter().filter(|node| node.online()).count();
        let nodes = found.nodes.len();
        let there = match (online, nodes) {
            (0, 1) => "the node is offline".to_owned(),
            (_, 1) => "the node is online".to_owned(),
            _ => format!("{online} of {nodes} nodes online"),
        };
        let summary = match (&worst, &found.config) {
            (Some(_), _) if count == 1 => format!("1 finding needs attention; {there}"),
            (Some(_), _) => format!("{count} findings need attention; {there}"),
            (None, Some(config)) => {
                let (groups, shards) = (config.groups.len(), config.shards.len());
                format!(
                    "healthy: {there}, {groups} group{} {shards} shards",
                    if groups == 1 { " serves" } else { "s serve" }
                )
            }
            (None, None) => format!("healthy: {there}"),
        };
        let verdict = worst.map_or("healthy", |finding| finding.severity.in_words());
        let config = found.config.as_ref().map(|config| config.num);
        Self { verdict, summary, nodes, online, config, findings }
    }
}

/// Makes one line of a text that may come from another node.
fn line(text: &str) -> String {
    text.replace(|c: char| c.is_control(), " ")
}

impl Inspect {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let around = self.reach.surroundings()?;
        let mut patience = Patience::default();
        let mut begun = None;
        let (found, findings) = loop {
            let found = gather(&self.target, &self.reach, &around).await;
            let now = around.clock.now();
            let until = begun.get_or_insert(now).after(self.patience);
            let (findings, may_come) = patience.judge(check(&found), now, self.patience);
            if !may_come || now >= until {
                break (found, findings);
            }
            around.clock.sleep(LOOK_EVERY.min(until.since(now))).await;
        };
        let verdict = Verdict::new(&found, findings);
        if output.is_json() {
            output.json(&verdict)?;
        } else {
            output.line(&verdict.summary)?;
            verdict.findings.iter().try_for_each(|finding| output.lines(&in_words(finding)))?;
        }
        match found.silence() {
            Some(first) => {
                Err(Failure::new(Code::Unavailable, format!("inspect: no node responds; {}", line(&first))))
            }
            None if verdict.verdict == "healthy" => Ok(()),
            None => Err(Failure::new(Code::Refused, "")),
        }
    }
}

/// Formats a finding for people.
fn in_words(finding: &Finding) -> String {
    let mut text = format!("\n{}: {}", finding.severity.in_words(), line(&finding.what));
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
