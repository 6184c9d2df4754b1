//! `rebalance leaders`: spreads the groups' leaders over the machines.

use serde::Serialize;

use crate::cli::common::client::CtrlersArgs;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::operations::reporter;
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::{Fallback, Target};
use eraft_base::types::GroupId;
use eraft_ops::rebalance::LeaderPlan;
use eraft_ops::status::gather;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Leaders {
    /// Make the planned transfers. Without this flag, nothing changes.
    #[arg(long)]
    apply: bool,
    #[command(flatten)]
    ctrlers: CtrlersArgs,
}

/// The JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    plan: &'a LeaderPlan,
    applied: bool,
}

impl Leaders {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let ctrlers =
            self.ctrlers.resolve(if self.apply { Fallback::Never } else { Fallback::Silent }).await?;
        let connection = ctrlers.reach.connect(&Target::Ctrlers(ctrlers.addresses.clone()))?;
        let status = gather(&connection).await;
        if let Some(why) = status.total_outage().or_else(|| status.config_error.clone()) {
            let code =
                if status.nodes.iter().all(|node| node.refuses) { Code::Refused } else { Code::Unavailable };
            return Err(Failure::new(code, format!("rebalance leaders: {why}; check `eraft status`")));
        }
        let plan = LeaderPlan::new(&status);
        for group in &plan.leaderless {
            note(&format!("group {} has no leader, and is left out", name(*group)));
        }
        if self.apply {
            plan.apply(&connection, &reporter()).await?;
        }
        match output.is_json() {
            true => output.json(&Report { plan: &plan, applied: self.apply }),
            false => self.print(&plan, output),
        }
    }

    fn print(&self, plan: &LeaderPlan, output: Output) -> Result<(), Failure> {
        let machines =
            plan.machines.iter().map(|it| vec![it.host.clone(), it.now.to_string(), it.after.to_string()]);
        output.rows(&["MACHINE", "LEADERS", "AFTER"], machines.collect())?;
        if plan.transfers.is_empty() {
            return output
                .line("Nothing to transfer: the leaders are spread as evenly as the healthy voters allow.");
        }
        let transfers = plan.transfers.iter().map(|it| vec![name(it.group), it.from.clone(), it.to.clone()]);
        output.rows(&["GROUP", "FROM", "TO"], transfers.collect())?;
        output.line(match self.apply {
            true => "OK",
            false => "Nothing was changed. To transfer the leaders, run the command again with --apply.",
        })
    }
}

fn name(group: Option<GroupId>) -> String {
    group.map_or_else(|| "ctrler".to_owned(), |group| group.to_string())
}
