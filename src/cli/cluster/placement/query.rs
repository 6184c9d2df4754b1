//! `query`: shows one shard config as a table or as JSON.

use crate::cli::common::client::CtrlersArgs;
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use eraft_base::types::ConfigNum;
use eraft_client::{Client, Found, Which};
use eraft_machine::ctrler::Config;
use eraft_ops::config_json::{Group, Report, groups};
use eraft_ops::text::ranges;

const HEADER: [&str; 6] = ["GROUP", "STATE", "SHARDS", "WHICH", "PINNED", "ADDRESSES"];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Query {
    /// Config number [default: the latest].
    num: Option<u64>,
    #[command(flatten)]
    ctrlers: CtrlersArgs,
}

impl Query {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let which = self.num.map_or(Which::Latest, |num| Which::Num(ConfigNum(num)));
        let client = self.ctrlers.resolve(Fallback::Silent).await?.client()?;
        let what = self.num.map_or_else(|| "query".to_owned(), |num| format!("query {num}"));
        let (config, latest, oldest) = ask(&client, &what, which).await?;
        if output.is_json() {
            return output.json(&Report::new(&config, latest, oldest));
        }
        let age =
            if config.num == latest { "the latest".to_owned() } else { format!("the latest is {latest}") };
        let mut title = format!("config {}, {age}: {} shards", config.num, config.shards.len());
        if config.groups.is_empty() {
            title.push_str(", no group is joined");
        }
        output.line(&title)?;
        output.rows(&HEADER, groups(&config).map(row).collect())
    }
}

/// Queries a config, which must exist. Also returns the numbers of the latest config and of the oldest that is kept.
pub(super) async fn ask(
    client: &Client,
    what: &str,
    which: Which,
) -> Result<(Config, ConfigNum, ConfigNum), Failure> {
    let Found { config, latest, oldest } = outcome(what, client.query(which).await, "check `eraft status`")?;
    let config = config.ok_or_else(|| {
        let message = format!("{what}: no such config; configs {oldest} to {latest} are available");
        Failure::new(Code::Refused, message)
    })?;
    Ok((config, latest, oldest))
}

fn row(group: Group<'_>) -> Vec<String> {
    vec![
        group.group.to_string(),
        if group.joined { "joined" } else { "left" }.to_owned(),
        group.shards.len().to_string(),
        ranges(group.shards),
        ranges(group.pinned),
        group.addresses.join(","),
    ]
}
