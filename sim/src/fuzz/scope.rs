//! Applies `--no-premises` to scenarios, and recognizes it afterwards.
//!
//! The flag removes oracles from a scenario's checks, and so from its plans and artifacts. The scenario's text still has them.

use eraft_sim_pure::scope::Scope;

use super::{Campaign, Source};
use crate::artifact::{Artifact, RunRequest};
use crate::scenario::Scenario;

/// The scope that turns the checks of the scenario `text` into `checks`.
fn scope_of(file: &str, text: &str, checks: &[String]) -> Scope {
    let has_premises = |checks: &[String]| checks.iter().any(|id| !Scope::NoPremises.includes(id));
    let had_premises = || Scenario::parse(file, text).is_ok_and(|written| has_premises(&written.checks));
    if !has_premises(checks) && had_premises() { Scope::NoPremises } else { Scope::All }
}

impl Source {
    /// Removes the oracles that are outside of `scope`.
    #[cfg(madsim)]
    pub(crate) fn within(mut self, scope: Scope) -> Self {
        self.scenario.checks.retain(|id| scope.includes(id));
        self
    }
}

impl RunRequest {
    pub(crate) fn scope(&self) -> Scope {
        scope_of(&self.scenario_file, &self.scenario_text, &self.plan.configuration.checks)
    }
}

impl Artifact {
    pub(crate) fn scope(&self) -> Scope {
        scope_of(&self.scenario_file, &self.scenario_text, &self.plan.configuration.checks)
    }
}

impl Campaign {
    pub(crate) fn scope(&self) -> Scope {
        let mut scopes =
            self.sources.iter().map(|source| scope_of(&source.file, &source.text, &source.scenario.checks));
        scopes.find(|scope| !scope.is_all()).unwrap_or_default()
    }
}
