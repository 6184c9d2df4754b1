//! `upgrade finish`: arguments and output. [`eraft_ops::upgrade`] finishes the upgrade.

use crate::cli::common::client::Reach;
use crate::cli::common::failure::Failure;
use crate::cli::common::operations::reporter;
use crate::cli::common::output::Output;
use crate::cli::common::target::{Fallback, TargetArgs};
use eraft_ops::upgrade::finish;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Upgrade {
    /// Finish a held upgrade. Afterwards no node can return to the previous release.
    #[command(after_help = "Examples:
  eraft upgrade finish --endpoints db1:5001
  eraft upgrade finish --cluster db7:6001,db8:6001,db9:6001    only this shard group, such as one that has not joined

Nodes hold an upgrade if they are started with --hold-upgrade or ERAFT_HOLD_UPGRADE=true. This command changes nothing
unless all members respond and run the new release. It is safe to run it again.
Exit codes: 0 no upgrade is left to finish, 1 a node runs an earlier release, 3 a node does not respond or a group
has no leader, 4 the outcome is unknown.")]
    Finish(Finish),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Finish {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reach: Reach,
}

impl Upgrade {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let Self::Finish(Finish { target, reach }) = self;
        let target = target.resolve(&reach, Fallback::Never).await?;
        let finished = finish(&reach.connect(&target)?, &reporter()).await?;
        if output.is_json() {
            return output.json(&finished);
        }
        let outcome = match finished.groups {
            0 => "the upgrade to the release that the nodes run was already finished".to_owned(),
            1 => "finished the upgrade in 1 group".to_owned(),
            groups => format!("finished the upgrade in {groups} groups"),
        };
        output.line(&format!("{outcome}; the log version is {}", finished.log_version))
    }
}
