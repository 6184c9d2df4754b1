//! The `--set` option of the commands that read a scenario.

use std::path::Path;

use clap::Args;
use eraft_sim_plan::scenario::Override;

use super::Failure;
use crate::artifact::shell_word;
use crate::fuzz::Source;

#[derive(Debug, Args)]
pub(super) struct Overrides {
    /// Override a setting of the scenario, as in cluster.nodes=5 or faults.0.target=follower. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Override::parse)]
    pub set: Vec<Override>,
}

impl Overrides {
    /// The options as a shell takes them.
    pub(super) fn words(&self) -> impl Iterator<Item = String> {
        self.set.iter().map(|it| format!("--set {}", shell_word(&it.to_string())))
    }

    /// Reads the scenario at `path`, and applies the overrides.
    pub(super) fn read(&self, path: &Path) -> Result<Source, Failure> {
        super::read_scenario(path)?.with(&self.set).map_err(Failure::usage)
    }
}
