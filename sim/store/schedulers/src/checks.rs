//! The `--no-premises` flag of the commands that check premises.

use clap::Args;
use eraft_sim_pure::scope::Scope;

// A doc comment would become the description of each command that has these options.
#[allow(missing_docs)]
#[derive(Debug, Args)]
pub struct Premises {
    /// Do not check the premises: this implementation's own rules, such as pre-vote. Use it after a deliberate change to
    /// the protocol. Safety and liveness are still checked.
    #[arg(long)]
    no_premises: bool,
}

impl Premises {
    /// The oracles that the options select.
    pub fn scope(&self) -> Scope {
        if self.no_premises { Scope::NoPremises } else { Scope::All }
    }
}
