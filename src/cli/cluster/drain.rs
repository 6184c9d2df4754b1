//! `member drain`: takes a running node out of service, or returns it to service.

use serde_json::json;

use crate::cli::cluster::group::GroupArgs;
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use eraft_base::types::NodeId;
use eraft_ops::Connection;
use eraft_ops::members::{drain, undrain};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Drain {
    /// ID of the member.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// End the drain and return the node to service.
    #[arg(long)]
    end: bool,
    #[command(flatten)]
    group: GroupArgs,
}

impl Drain {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let done =
            set_drained(&self.group.connect(Fallback::Never).await?, NodeId(self.id), self.end).await?;
        match output.is_json() {
            true => output.json(&json!({ "node": self.id, "drained": !self.end })),
            false => output.line(&done),
        }
    }
}

/// Drains `node`, or returns it to service if `end` is set. Returns a message that describes the result.
pub(crate) async fn set_drained(connection: &Connection, node: NodeId, end: bool) -> Result<String, Failure> {
    if end {
        undrain(connection, node).await?;
        return Ok(format!("{node} is in service"));
    }
    drain(connection, node).await?;
    Ok(format!("{node} is drained"))
}
