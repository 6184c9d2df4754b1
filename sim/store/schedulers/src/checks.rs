//! The options that select the oracles: `--no-premises` and `--skip`.

use clap::Args;
use eraft_sim_pure::scope::{Scope, UnknownOracle};

// A doc comment would become the description of each command that has these options.
#[allow(missing_docs)]
#[derive(Debug, Args)]
pub struct Premises {
    /// Check only safety and liveness, and not the premises: the rules of this design, such as pre-vote, the placement policy and
    /// bounds on time and space. Use it after a deliberate change to the protocol.
    #[arg(long)]
    no_premises: bool,
    /// Do not check these oracles, such as raft.read_index or 'resource.*'.
    #[arg(long, value_name = "ORACLE", value_delimiter = ',', value_parser = without)]
    skip: Vec<Scope>,
}

fn without(oracle: &str) -> Result<Scope, UnknownOracle> {
    Scope::ALL.skipping(oracle.trim())
}

impl Premises {
    /// The oracles that the options select.
    pub fn scope(&self) -> Scope {
        let classes = if self.no_premises { Scope::NO_PREMISES } else { Scope::ALL };
        self.skip.iter().copied().fold(classes, Scope::and)
    }
}
