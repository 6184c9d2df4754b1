//! `config show` and `config set`: display and change node settings.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;

use crate::cli::cluster::nodes::{Nodes, accepted, ask_each, first_failure};
use crate::cli::cluster::status;
use crate::cli::common::client::{Reach, surroundings};
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::common::tls::TlsArgs;
use crate::cli::common::values::Cluster;
use eraft_env::Env;
use eraft_ops::rpc::Answer;
use eraft_proto::admin::{Setting, SettingsReply, SettingsRequest};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Set {
    /// Name of the setting: its `eraft serve` flag without the leading dashes.
    #[arg(value_name = "SETTING")]
    setting: String,
    /// New value.
    #[arg(value_name = "VALUE")]
    to: String,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    reach: Reach,
}

/// Describes when a change to a setting takes effect.
pub(crate) fn changes(is_at_once: bool) -> &'static str {
    if is_at_once { "immediately" } else { "at the next start" }
}

/// Prints the settings of a node.
pub(crate) fn show(settings: Vec<Setting>, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let object = |Setting { name, value, from, at_once }| {
            (name, json!({ "value": value, "from": from, "at_once": at_once }))
        };
        return output.json(&settings.into_iter().map(object).collect::<serde_json::Map<_, _>>());
    }
    let row = |Setting { name, value, from, at_once }| {
        vec![name, value.unwrap_or_else(|| "-".to_owned()), from, changes(at_once).to_owned()]
    };
    output.rows(&["SETTING", "VALUE", "FROM", "CHANGES"], settings.into_iter().map(row).collect())
}

/// Shows the settings of the running node at the first address of `node`.
pub(crate) async fn show_running(node: &Cluster, tls: &TlsArgs, output: Output) -> Result<(), Failure> {
    let around = Env { link: tls.link()?, ..surroundings()? };
    let address = node.nodes().into_values().take(1).collect();
    let mut answers = ask_each(address, status::ANSWER_MAX, &around, |mut node| {
        Box::pin(async move { Ok(node.settings(SettingsRequest::default()).await?.into_inner()) })
    })
    .await;
    match answers.pop() {
        Some((_, Ok(SettingsReply { settings, .. }))) => show(settings, output),
        other => first_failure("config show", other.into_iter().collect()),
    }
}

/// Asks each of the `nodes` whether it runs with the flag `name`.
pub(crate) async fn is_switched_on(
    name: &'static str,
    nodes: Vec<SocketAddr>,
    within: Duration,
    around: &Env,
) -> Vec<Answer<bool>> {
    ask_each(nodes, within, around, |mut node| {
        Box::pin(async move {
            let settings = node.settings(SettingsRequest::default()).await?.into_inner().settings;
            let value =
                settings.into_iter().find(|setting| setting.name == name).and_then(|setting| setting.value);
            // A variable reports its own spelling.
            Ok(value.is_some_and(|value| {
                ["true", "t", "yes", "y", "on", "1"].contains(&value.to_lowercase().as_str())
            }))
        })
    })
    .await
}

impl Set {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let around = self.reach.surroundings()?;
        let nodes = self.nodes.addresses(&self.reach, &around, Fallback::Never).await?;
        let request = SettingsRequest {
            cluster_id: self.reach.cluster_id.clone().unwrap_or_default(),
            name: self.setting.clone(),
            value: self.to.clone(),
        };
        let answers = ask_each(nodes, self.reach.timeout, &around, |mut node| {
            let request = request.clone();
            Box::pin(async move { accepted(node.settings(request).await?, |reply| &reply.refused) })
        })
        .await;
        let changed = answers.iter().filter(|(_, answer)| answer.is_ok());
        let changed: Vec<String> = changed.map(|(node, _)| node.clone()).collect();
        if output.is_json() {
            output.json(&json!({ "setting": self.setting, "value": self.to, "nodes": changed }))?;
        } else if !changed.is_empty() {
            let (setting, to, nodes) = (&self.setting, &self.to, changed.join(", "));
            output.line(&format!("OK: {setting} is {to} on {nodes}, until the next restart"))?;
        }
        first_failure("config set", answers)
    }
}
